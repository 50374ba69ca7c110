//! Error metadata about repeated requests.
//!
//! A `Credentials.Transition` is rejected if it repeats an earlier one, but a caller that lost the first response still
//! needs a revision whose fence it can wait for. A change that exceeds a quota's rate can be repeated later.

use std::num::NonZeroU32;

use prost::Message as _;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::v1::TransitionResponse;

const REVISION: &str = "revoq-revision";
const UNCHANGED: &str = "revoq-unchanged-bin";
const RETRY_AFTER: &str = "retry-after";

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

/// Marks the request as safe to repeat after this many seconds.
#[must_use]
pub fn with_retry_after(mut status: Status, seconds: NonZeroU32) -> Status {
    status.metadata_mut().insert(RETRY_AFTER, seconds.get().into());
    status
}

/// Returns the seconds that [`with_retry_after`] added.
#[must_use]
pub fn retry_after_s(status: &Status) -> Option<NonZeroU32> {
    status.metadata().get(RETRY_AFTER)?.to_str().ok()?.parse().ok()
}
