//! Pins the bytes of every Raft value that is stored, sent to another replica, or part of a snapshot.
//!
//! Every release has written these bytes, and must be able to read them. Never change one.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;

use openraft::raft::{
    AppendEntriesRequest, AppendError, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, EntryPayload};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::format::{AppendResponse, Format, SnapshotHeader};
use crate::store::StateMachineMetadata;
use crate::types::{
    LogEntry, LogId, Membership, OpaquePayload, SnapshotMeta, TypeConfig, Vote, decode, encode,
};

const NIL: &[u8] = b"\xc0";
const LOG_ID: &[u8] = b"\x92\x03\xcd\x01\x2c";
const LATER_LOG_ID: &[u8] = b"\x92\x04\xcf\x00\x00\x00\x01\x00\x00\x00\x00";
const LEADER: &[u8] = b"\x92\x92\x05\x02\xc3";
const CANDIDATE: &[u8] = b"\x92\x92\x06\x01\xc2";
const MEMBERS: &[u8] = b"\x92\x92\x92\x01\x02\x91\x02\x83\x01\x91\xa3a:1\x02\x91\xa3b:2\x03\x91\xa3c:3";

fn log_id() -> LogId {
    LogId::new_term_index(3, 300)
}

fn later_log_id() -> LogId {
    LogId::new_term_index(4, 1 << 32)
}

fn leader() -> Vote {
    Vote::new_committed(5, 2)
}

fn candidate() -> Vote {
    Vote::new(6, 1)
}

/// A joint configuration with a learner.
fn members() -> openraft::Membership<u64, BasicNode> {
    let nodes = [(1, "a:1"), (2, "b:2"), (3, "c:3")].map(|(node, address)| (node, BasicNode::new(address)));
    let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([2])];
    openraft::Membership::new(voters, BTreeMap::from(nodes)).expect("the voters are members")
}

fn command() -> LogEntry {
    LogEntry { log_id: later_log_id(), payload: EntryPayload::Normal(OpaquePayload(vec![0, 0xff].into())) }
}

/// Asserts that `value` is encoded as the concatenation of `parts`, and decoded from it.
#[track_caller]
fn pin<T: Format + Debug>(value: &T, parts: &[&[u8]]) {
    pin_with(value, parts, T::encode, T::decode);
}

/// Like [`pin`], for a type of our own.
#[track_caller]
fn pin_own<T: Serialize + DeserializeOwned + Debug>(value: &T, parts: &[&[u8]]) {
    pin_with(value, parts, encode, decode);
}

#[track_caller]
fn pin_with<T: Debug>(
    value: &T,
    parts: &[&[u8]],
    encode: fn(&T) -> io::Result<Vec<u8>>,
    decode: fn(&[u8]) -> io::Result<T>,
) {
    let bytes = parts.concat();
    assert_eq!(hex::encode(encode(value).expect("encoded")), hex::encode(&bytes), "{value:?}");
    let decoded: T = decode(&bytes).expect("decoded");
    assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
    assert_eq!(encode(&decoded).expect("encoded"), bytes);
}

#[test]
fn the_log_keeps_its_bytes() {
    pin(&leader(), &[LEADER]);
    pin(&candidate(), &[CANDIDATE]);
    pin(&log_id(), &[LOG_ID]);
    pin(&Some(later_log_id()), &[LATER_LOG_ID]);
    pin(&None::<LogId>, &[NIL]);
    pin(&LogEntry { log_id: log_id(), payload: EntryPayload::Blank }, &[b"\x92", LOG_ID, b"\xa5Blank"]);
    pin(&command(), &[b"\x92", LATER_LOG_ID, b"\x81\xa6Normal\xc4\x02\x00\xff"]);
    let change = LogEntry { log_id: log_id(), payload: EntryPayload::Membership(members()) };
    pin(&change, &[b"\x92", LOG_ID, b"\x81\xaaMembership", MEMBERS]);
}

#[test]
fn the_state_keeps_its_bytes() {
    pin(&Membership::new(Some(log_id()), members()), &[b"\x92", LOG_ID, MEMBERS]);
    pin(&Membership::default(), &[b"\x92", NIL, b"\x92\x90\x80"]);
    let state = StateMachineMetadata { applied: Some(log_id()), digest: [7; 32], changes_floor: 9 };
    pin_own(&state, &[b"\x93", LOG_ID, b"\xdc\x00\x20", &[7; 32], b"\x09"]);
    pin_own(&StateMachineMetadata::default(), &[b"\x93", NIL, b"\xdc\x00\x20", &[0; 32], b"\x00"]);
}

#[test]
fn appends_keep_their_bytes() {
    let request = |prev_log_id, entries, leader_commit| AppendEntriesRequest::<TypeConfig> {
        vote: leader(),
        prev_log_id,
        entries,
        leader_commit,
    };
    pin(&request(None, Vec::new(), Some(log_id())), &[b"\x94", LEADER, NIL, b"\x90", LOG_ID]);
    pin(
        &request(Some(log_id()), vec![command()], None),
        &[b"\x94", LEADER, LOG_ID, b"\x91\x92", LATER_LOG_ID, b"\x81\xa6Normal\xc4\x02\x00\xff", NIL],
    );
    pin_own(&AppendResponse::Success, &[b"\xa7Success"]);
    pin_own(&AppendResponse::PartialSuccess(Some(log_id())), &[b"\x81\xaePartialSuccess", LOG_ID]);
    pin_own(&AppendResponse::PartialSuccess(None), &[b"\x81\xaePartialSuccess", NIL]);
    pin_own(&AppendResponse::Conflict, &[b"\xa8Conflict"]);
    pin_own(&AppendResponse::HigherVote(candidate()), &[b"\x81\xaaHigherVote", CANDIDATE]);
}

#[test]
fn a_large_command_remains_in_its_append_request() -> io::Result<()> {
    for (size, is_shared) in [(100, false), (100_000, true)] {
        let payload = EntryPayload::Normal(OpaquePayload(vec![7; size].into()));
        let entries = vec![LogEntry { log_id: log_id(), payload }];
        let sent = AppendEntriesRequest::<TypeConfig> {
            vote: leader(),
            prev_log_id: None,
            entries,
            leader_commit: None,
        };
        let bytes = sent.encode()?.into();
        let received = AppendEntriesRequest::<TypeConfig>::decode_shared(&bytes)?;
        assert_eq!(received.encode()?, bytes);
        let EntryPayload::Normal(command) = &received.entries[0].payload else { panic!("not a command") };
        assert_eq!(bytes.as_ptr_range().contains(&command.0.as_ptr()), is_shared);
    }
    Ok(())
}

#[test]
fn a_conflict_hint_is_optional_and_can_be_ignored() -> io::Result<()> {
    let hint = ConflictHint::new(vec![log_id()]);
    for (hint, extension) in [(None, Vec::new()), (Some(hint), [b"\x91", LOG_ID].concat())] {
        let conflict = Err(AppendError::Conflict { log_id: later_log_id(), hint });
        let bytes = AppendResponse::encode_result(&conflict)?;
        assert_eq!(bytes, [b"\xa8Conflict".as_slice(), &extension].concat());
        assert_eq!(AppendResponse::decode_result(&bytes, Some(later_log_id()), None)?, conflict);
        assert!(matches!(decode::<AppendResponse>(&bytes)?, AppendResponse::Conflict));
    }
    Ok(())
}

#[test]
fn elections_keep_their_bytes() {
    let mut request = VoteRequest::<TypeConfig>::new(candidate(), None);
    pin(&request, &[b"\x93", CANDIDATE, NIL, b"\xc2"]);
    request.last_log_id = Some(log_id());
    request.leadership_transfer_from = Some(candidate());
    pin(&request, &[b"\x93", CANDIDATE, LOG_ID, b"\xc3"]);
    let granted = VoteResponse::<TypeConfig>::new(candidate(), Some(log_id()), true);
    pin(&granted, &[b"\x93", CANDIDATE, b"\xc3", LOG_ID]);
    pin(&VoteResponse::<TypeConfig>::new(leader(), None, false), &[b"\x93", LEADER, b"\xc2", NIL]);
}

#[test]
fn leadership_transfers_keep_their_bytes() {
    let request = TransferLeaderRequest::<TypeConfig>::new(leader(), 1, Some(log_id()));
    pin(&request, &[b"\x93", LEADER, b"\x01", LOG_ID]);
    let respond = |response: TransferLeaderResponse<TypeConfig>| response;
    pin(&respond(Ok(())), &[b"\x81\xa2Ok", NIL]);
    let changed = TransferLeaderError::VoteChanged { expected: leader(), actual: candidate() };
    pin(&respond(Err(changed)), &[b"\x81\xa3Err\x81\xabVoteChanged\x92", LEADER, CANDIDATE]);
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(log_id()), actual: None };
    pin(&respond(Err(behind)), &[b"\x81\xa3Err\x81\xadLogNotFlushed\x92", LOG_ID, NIL]);
}

#[test]
fn snapshots_keep_their_bytes() {
    let last_membership = Membership::new(Some(log_id()), members());
    let meta = SnapshotMeta { last_log_id: Some(later_log_id()), last_membership };
    pin_own(
        &SnapshotHeader { node: 3, vote: leader(), meta },
        &[b"\x93\x03", LEADER, b"\x93", LATER_LOG_ID, b"\x92", LOG_ID, MEMBERS, b"\xa0"],
    );
    pin(&SnapshotResponse::<TypeConfig>::new(leader()), &[b"\x91", LEADER]);
}
