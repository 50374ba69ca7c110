//! The type configuration for openraft, and the encoding of values.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

use bytes::Bytes;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::impls::leader_id_std;
use openraft::{BasicNode, EntryPayload};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

openraft::declare_raft_types!(
    /// Uses standard Raft leader ids, with at most one leader per term, so that an index identifies an entry.
    pub(crate) TypeConfig:
        D = OpaquePayload,
        R = OpaquePayload,
        NodeId = u64,
        Node = BasicNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
);

pub(crate) type LogEntry = EntryOf<TypeConfig>;
pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
pub(crate) type Membership = StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// Returns the membership of a group with one replica at `address`.
pub(crate) fn single_member(node: u64, address: &str) -> openraft::Membership<u64, BasicNode> {
    let nodes = BTreeMap::from([(node, BasicNode::new(address))]);
    openraft::Membership::new(vec![BTreeSet::from([node])], nodes).expect("the voter is a member")
}

/// A command or response, opaque to this crate.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct OpaquePayload(pub(crate) Bytes);

impl fmt::Debug for OpaquePayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for OpaquePayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for OpaquePayload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for OpaquePayload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(OpaquePayloadVisitor)
    }
}

struct OpaquePayloadVisitor;

impl serde::de::Visitor<'_> for OpaquePayloadVisitor {
    type Value = OpaquePayload;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, value: &[u8]) -> Result<OpaquePayload, E> {
        Ok(OpaquePayload(Bytes::copy_from_slice(value)))
    }

    fn visit_byte_buf<E: serde::de::Error>(self, value: Vec<u8>) -> Result<OpaquePayload, E> {
        Ok(OpaquePayload(value.into()))
    }
}

/// Encodes a value as `MessagePack` with positional fields, the format used on disk and on the wire.
pub(crate) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    rmp_serde::to_vec(value).map_err(io::Error::other)
}

/// Like [`encode`], for a value that contains `entries`. Their commands are copied only once.
pub(crate) fn encode_with_entries<T: Serialize>(value: &T, entries: &[LogEntry]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(encoded_bytes_hint(entries));
    rmp_serde::encode::write(&mut bytes, value).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Returns a capacity that usually suffices for a request or write batch with these entries.
pub(crate) fn encoded_bytes_hint(entries: &[LogEntry]) -> usize {
    const HEADER_BYTES: usize = 128;
    HEADER_BYTES + entries.iter().map(|entry| HEADER_BYTES + command_bytes(entry)).sum::<usize>()
}

pub(crate) fn command_bytes(entry: &LogEntry) -> usize {
    if let EntryPayload::Normal(command) = &entry.payload { command.0.len() } else { 0 }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(bytes).map_err(io::Error::other)
}

/// Encodes `value`, followed by an optional `extension`. [`decode`] ignores whatever follows a value, in every
/// release, so this is how a message can grow without a feature.
pub(crate) fn encode_extended<T: Serialize, E: Serialize>(
    value: &T,
    extension: Option<&E>,
) -> io::Result<Vec<u8>> {
    let mut bytes = encode(value)?;
    if let Some(extension) = extension {
        bytes.extend(encode(extension)?);
    }
    Ok(bytes)
}

/// Reverses [`encode_extended`].
pub(crate) fn decode_extended<T: DeserializeOwned, E: DeserializeOwned>(
    mut bytes: &[u8],
) -> io::Result<(T, Option<E>)> {
    let value = rmp_serde::from_read(&mut bytes).map_err(io::Error::other)?;
    let extension = (!bytes.is_empty()).then(|| decode(bytes)).transpose()?;
    Ok((value, extension))
}

/// Converts a RocksDB error, which carries only a message.
pub(crate) fn io_error(error: rocksdb::Error) -> io::Error {
    io::Error::other(error.into_string())
}
