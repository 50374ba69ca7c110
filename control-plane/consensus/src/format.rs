//! The formats in which Raft's values are stored and sent.
//!
//! openraft's types change between its releases, but these formats must not: every release reads the data of
//! earlier ones, and runs beside the previous one. Each value is therefore converted to a layout of our own.
//! The order of a layout's fields and the names of its variants are part of the format, and
//! `format_test.rs` pins them. A replica rejects a layout with an additional field, but ignores an
//! [extension](encode_extended) after it.
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, EntryPayload};
use revoq_rows::share_if_large;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::types::{
    LogEntry, LogId, Membership, OpaquePayload, SnapshotMeta, TypeConfig, Vote, decode, decode_extended,
    encode, encode_extended,
};

/// A type of openraft that is stored or sent. Conversions share the bytes of commands, and never copy them.
pub(crate) trait Format: Sized {
    type Layout: Serialize + DeserializeOwned;

    fn to_layout(&self) -> Self::Layout;

    /// Fails if a membership names a voter that is not a member.
    fn from_layout(layout: Self::Layout) -> io::Result<Self>;

    fn encode(&self) -> io::Result<Vec<u8>> {
        encode(&self.to_layout())
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Self::from_layout(decode(bytes)?)
    }

    /// Like [`Format::decode`], but large commands may remain in `bytes`.
    fn decode_shared(bytes: &Bytes) -> io::Result<Self> {
        Self::decode(bytes)
    }
}

/// For `#[serde(with)]`, on a field whose type implements [`Format`].
pub(crate) mod field {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use super::Format;

    pub(crate) fn serialize<T: Format, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        value.to_layout().serialize(serializer)
    }

    pub(crate) fn deserialize<'de, T: Format, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        T::from_layout(T::Layout::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl<T: Format> Format for Option<T> {
    type Layout = Option<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().map(T::to_layout)
    }

    fn from_layout(layout: Self::Layout) -> io::Result<Self> {
        layout.map(T::from_layout).transpose()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogIdLayout {
    term: u64,
    index: u64,
}

impl Format for LogId {
    type Layout = LogIdLayout;

    fn to_layout(&self) -> LogIdLayout {
        LogIdLayout { term: self.committed_leader_id().term, index: self.index }
    }

    fn from_layout(layout: LogIdLayout) -> io::Result<Self> {
        Ok(Self::new_term_index(layout.term, layout.index))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteLayout {
    term_and_node: (u64, u64),
    committed: bool,
}

impl Format for Vote {
    type Layout = VoteLayout;

    fn to_layout(&self) -> VoteLayout {
        VoteLayout {
            term_and_node: (self.leader_id.term, self.leader_id.voted_for),
            committed: self.committed,
        }
    }

    fn from_layout(VoteLayout { term_and_node: (term, node), committed }: VoteLayout) -> io::Result<Self> {
        Ok(Self { committed, ..Self::new(term, node) })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MembersLayout {
    voter_sets: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, NodeLayout>,
}

#[derive(Serialize, Deserialize)]
struct NodeLayout {
    address: String,
}

impl Format for openraft::Membership<u64, BasicNode> {
    type Layout = MembersLayout;

    fn to_layout(&self) -> MembersLayout {
        let nodes = self.nodes().map(|(node, at)| (*node, NodeLayout { address: at.addr.clone() }));
        MembersLayout { voter_sets: self.get_joint_config().clone(), nodes: nodes.collect() }
    }

    fn from_layout(layout: MembersLayout) -> io::Result<Self> {
        let nodes = layout.nodes.into_iter().map(|(node, at)| (node, BasicNode { addr: at.address }));
        Self::new(layout.voter_sets, nodes.collect::<BTreeMap<_, _>>()).map_err(io::Error::other)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipLayout {
    log_id: Option<LogIdLayout>,
    members: MembersLayout,
}

impl Format for Membership {
    type Layout = MembershipLayout;

    fn to_layout(&self) -> MembershipLayout {
        MembershipLayout { log_id: self.log_id().to_layout(), members: self.membership().to_layout() }
    }

    fn from_layout(layout: MembershipLayout) -> io::Result<Self> {
        Ok(Self::new(Format::from_layout(layout.log_id)?, Format::from_layout(layout.members)?))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EntryLayout<Command = OpaquePayload> {
    log_id: LogIdLayout,
    payload: PayloadLayout<Command>,
}

#[derive(Serialize, Deserialize)]
enum PayloadLayout<Command> {
    Blank,
    Normal(Command),
    Membership(MembersLayout),
}

impl<Command> EntryLayout<Command> {
    fn into_entry(self, own: impl FnOnce(Command) -> OpaquePayload) -> io::Result<LogEntry> {
        let payload = match self.payload {
            PayloadLayout::Blank => EntryPayload::Blank,
            PayloadLayout::Normal(command) => EntryPayload::Normal(own(command)),
            PayloadLayout::Membership(members) => EntryPayload::Membership(Format::from_layout(members)?),
        };
        Ok(LogEntry { log_id: Format::from_layout(self.log_id)?, payload })
    }
}

impl Format for LogEntry {
    type Layout = EntryLayout;

    fn to_layout(&self) -> EntryLayout {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadLayout::Blank,
            EntryPayload::Normal(command) => PayloadLayout::Normal(command.clone()),
            EntryPayload::Membership(members) => PayloadLayout::Membership(members.to_layout()),
        };
        EntryLayout { log_id: self.log_id.to_layout(), payload }
    }

    fn from_layout(layout: EntryLayout) -> io::Result<Self> {
        layout.into_entry(|command| command)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendRequestLayout<Command> {
    vote: VoteLayout,
    previous: Option<LogIdLayout>,
    entries: Vec<EntryLayout<Command>>,
    committed: Option<LogIdLayout>,
}

impl<Command> AppendRequestLayout<Command> {
    fn into_request(
        self,
        own: impl Fn(Command) -> OpaquePayload,
    ) -> io::Result<AppendEntriesRequest<TypeConfig>> {
        Ok(AppendEntriesRequest {
            vote: Format::from_layout(self.vote)?,
            prev_log_id: Format::from_layout(self.previous)?,
            entries: self
                .entries
                .into_iter()
                .map(|entry| entry.into_entry(&own))
                .collect::<io::Result<_>>()?,
            leader_commit: Format::from_layout(self.committed)?,
        })
    }
}

impl Format for AppendEntriesRequest<TypeConfig> {
    type Layout = AppendRequestLayout<OpaquePayload>;

    fn to_layout(&self) -> Self::Layout {
        AppendRequestLayout {
            vote: self.vote.to_layout(),
            previous: self.prev_log_id.to_layout(),
            entries: self.entries.iter().map(Format::to_layout).collect(),
            committed: self.leader_commit.to_layout(),
        }
    }

    fn from_layout(layout: Self::Layout) -> io::Result<Self> {
        layout.into_request(|command| command)
    }

    fn decode_shared(bytes: &Bytes) -> io::Result<Self> {
        let layout: AppendRequestLayout<&[u8]> = rmp_serde::from_slice(bytes).map_err(io::Error::other)?;
        layout.into_request(|command| OpaquePayload(share_if_large(bytes, command)))
    }
}

/// The response to an append request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(#[serde(with = "field")] Option<LogId>),
    Conflict,
    HigherVote(#[serde(with = "field")] Vote),
}

impl AppendResponse {
    /// Encodes a result. The hint of a conflict is an extension, without which the leader finds the last matching
    /// entry by binary search.
    pub(crate) fn encode_result(result: &AppendResult<TypeConfig>) -> io::Result<Vec<u8>> {
        match result {
            Ok(_) => encode(&Self::Success),
            Err(AppendError::Conflict { hint, .. }) => {
                let hint: Option<Vec<LogIdLayout>> =
                    hint.as_ref().map(|hint| hint.log_ids.iter().map(Format::to_layout).collect());
                encode_extended(&Self::Conflict, hint.as_ref())
            }
            Err(AppendError::HigherVote(vote)) => encode(&Self::HigherVote(*vote)),
        }
    }

    /// Decodes the result of a request for the entries after `previous`, up to `last`.
    pub(crate) fn decode_result(
        bytes: &[u8],
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> io::Result<AppendResult<TypeConfig>> {
        let (response, hint) = decode_extended::<Self, Vec<LogIdLayout>>(bytes)?;
        Ok(match response {
            Self::Success => Ok(last),
            Self::PartialSuccess(matching) => Ok(matching),
            Self::Conflict => {
                let impossible =
                    || io::Error::other("the replica reported a conflict before the first entry");
                let log_ids =
                    hint.map(|hint| hint.into_iter().map(LogId::from_layout).collect::<io::Result<_>>());
                let hint = log_ids.transpose()?.map(ConflictHint::new);
                Err(AppendError::Conflict { log_id: previous.ok_or_else(impossible)?, hint })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteRequestLayout {
    vote: VoteLayout,
    last_log_id: Option<LogIdLayout>,
    /// Whether the leader asked the candidate to take over.
    is_transfer: bool,
}

impl Format for VoteRequest<TypeConfig> {
    type Layout = VoteRequestLayout;

    fn to_layout(&self) -> VoteRequestLayout {
        VoteRequestLayout {
            vote: self.vote.to_layout(),
            last_log_id: self.last_log_id.to_layout(),
            is_transfer: self.leadership_transfer_from.is_some(),
        }
    }

    fn from_layout(layout: VoteRequestLayout) -> io::Result<Self> {
        let vote = Vote::from_layout(layout.vote)?;
        let last_log_id = Format::from_layout(layout.last_log_id)?;
        // The layout does not name that leader. `Group::handle_vote` replaces this placeholder.
        Ok(Self { vote, last_log_id, leadership_transfer_from: layout.is_transfer.then_some(vote) })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteResponseLayout {
    vote: VoteLayout,
    is_granted: bool,
    last_log_id: Option<LogIdLayout>,
}

impl Format for VoteResponse<TypeConfig> {
    type Layout = VoteResponseLayout;

    fn to_layout(&self) -> VoteResponseLayout {
        VoteResponseLayout {
            vote: self.vote.to_layout(),
            is_granted: self.vote_granted,
            last_log_id: self.last_log_id.to_layout(),
        }
    }

    fn from_layout(layout: VoteResponseLayout) -> io::Result<Self> {
        let vote = Vote::from_layout(layout.vote)?;
        let last_log_id = Format::from_layout(layout.last_log_id)?;
        Ok(Self { vote, vote_granted: layout.is_granted, last_log_id })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TransferRequestLayout {
    from: VoteLayout,
    to: u64,
    last_log_id: Option<LogIdLayout>,
}

impl Format for TransferLeaderRequest<TypeConfig> {
    type Layout = TransferRequestLayout;

    fn to_layout(&self) -> TransferRequestLayout {
        TransferRequestLayout {
            from: self.from_leader().to_layout(),
            to: *self.to_node_id(),
            last_log_id: self.last_log_id().map(Format::to_layout),
        }
    }

    fn from_layout(layout: TransferRequestLayout) -> io::Result<Self> {
        Ok(Self::new(Format::from_layout(layout.from)?, layout.to, Format::from_layout(layout.last_log_id)?))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferErrorLayout {
    VoteChanged { expected: VoteLayout, actual: VoteLayout },
    LogNotFlushed { expected: Option<LogIdLayout>, actual: Option<LogIdLayout> },
}

impl Format for TransferLeaderResponse<TypeConfig> {
    type Layout = Result<(), TransferErrorLayout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().copied().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => TransferErrorLayout::VoteChanged {
                expected: expected.to_layout(),
                actual: actual.to_layout(),
            },
            TransferLeaderError::LogNotFlushed { expected, actual } => TransferErrorLayout::LogNotFlushed {
                expected: expected.to_layout(),
                actual: actual.to_layout(),
            },
        })
    }

    fn from_layout(layout: Self::Layout) -> io::Result<Self> {
        Ok(match layout {
            Ok(()) => Ok(()),
            Err(TransferErrorLayout::VoteChanged { expected, actual }) => {
                Err(TransferLeaderError::VoteChanged {
                    expected: Format::from_layout(expected)?,
                    actual: Format::from_layout(actual)?,
                })
            }
            Err(TransferErrorLayout::LogNotFlushed { expected, actual }) => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: Format::from_layout(expected)?,
                    actual: Format::from_layout(actual)?,
                })
            }
        })
    }
}

/// The header in the first chunk of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    /// The recipient.
    pub(crate) node: u64,
    #[serde(with = "field")]
    pub(crate) vote: Vote,
    #[serde(with = "field")]
    pub(crate) meta: SnapshotMeta,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMetaLayout {
    last_log_id: Option<LogIdLayout>,
    membership: MembershipLayout,
    /// Always empty.
    reserved: String,
}

impl Format for SnapshotMeta {
    type Layout = SnapshotMetaLayout;

    fn to_layout(&self) -> SnapshotMetaLayout {
        SnapshotMetaLayout {
            last_log_id: self.last_log_id.to_layout(),
            membership: self.last_membership.to_layout(),
            reserved: String::new(),
        }
    }

    fn from_layout(layout: SnapshotMetaLayout) -> io::Result<Self> {
        Ok(Self {
            last_log_id: Format::from_layout(layout.last_log_id)?,
            last_membership: Format::from_layout(layout.membership)?,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotResponseLayout {
    vote: VoteLayout,
}

impl Format for SnapshotResponse<TypeConfig> {
    type Layout = SnapshotResponseLayout;

    fn to_layout(&self) -> SnapshotResponseLayout {
        SnapshotResponseLayout { vote: self.vote.to_layout() }
    }

    fn from_layout(layout: SnapshotResponseLayout) -> io::Result<Self> {
        Ok(Self::new(Format::from_layout(layout.vote)?))
    }
}
