//! Error metadata for a `Credentials.Transition` that is rejected because it repeats an earlier one.
//!
//! A caller that lost the first response still needs a revision whose fence it can wait for.

use prost::Message as _;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::v1::TransitionResponse;

const REVISION: &str = "revoq-revision";
const UNCHANGED: &str = "revoq-unchanged-bin";

/// Adds a revision whose fence also guarantees that the earlier change is effective.
#[must_use]
pub fn with_revision(mut status: Status, revision: u64) -> Status {
    status.metadata_mut().insert(REVISION, revision.into());
    status
}

/// Returns the revision that [`with_revision`] or [`with_unchanged`] added.
#[must_use]
pub fn revision(status: &Status) -> Option<u64> {
    status.metadata().get(REVISION)?.to_str().ok()?.parse().ok()
}

/// Marks the error as "already in the requested state", and adds the response that describes that state.
#[must_use]
pub fn with_unchanged(mut status: Status, response: &TransitionResponse) -> Status {
    status.metadata_mut().insert_bin(UNCHANGED, MetadataValue::from_bytes(&response.encode_to_vec()));
    match response.revision {
        0 => status,
        revision => with_revision(status, revision),
    }
}

/// Returns the response that [`with_unchanged`] added.
#[must_use]
pub fn unchanged(status: &Status) -> Option<TransitionResponse> {
    TransitionResponse::decode(status.metadata().get_bin(UNCHANGED)?.to_bytes().ok()?).ok()
}
