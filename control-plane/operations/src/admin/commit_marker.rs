//! `UNAVAILABLE` promises that nothing changed, so clients retry it. A request that has committed must not return it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use revoq_api::{ApiError, ErrorCode};

const INTERRUPTED: &str =
    "a change is committed, but the replicas became unavailable before the request had finished";

/// Records whether a request has changed the state. Clones share the record.
#[derive(Clone, Debug, Default)]
pub(super) struct CommitMarker(Arc<AtomicBool>);

impl CommitMarker {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Replaces `UNAVAILABLE` with `UNKNOWN` if the request has committed a change.
    pub(super) fn report_outcome(&self, error: ApiError) -> ApiError {
        if self.0.load(Ordering::Relaxed) { after_commit(error) } else { error }
    }
}

/// The error to report for a request that has committed a change.
pub(super) fn after_commit(error: ApiError) -> ApiError {
    if error.code() == ErrorCode::Unavailable {
        ApiError::new(ErrorCode::Unknown, INTERRUPTED)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unavailability_after_a_commit_becomes_an_unknown_outcome() {
        let marker = CommitMarker::default();
        let codes = || {
            [ErrorCode::Unavailable, ErrorCode::NotFound]
                .map(|code| marker.report_outcome(ApiError::new(code, "")).code())
        };
        assert_eq!(codes(), [ErrorCode::Unavailable, ErrorCode::NotFound]);
        marker.set();
        assert_eq!(codes(), [ErrorCode::Unknown, ErrorCode::NotFound]);
    }
}
