//! Which failures of a call allow another attempt.
use std::error::Error as _;
use std::time::Duration;

use tokio::time::timeout;
use tonic::{Code, ConnectError, Status};

/// The retry policy of [`ControlChannel::call`](super::ControlChannel::call).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Persistence {
    /// Whether the request is idempotent, so that it can be sent again even if its outcome is unknown or
    /// an earlier attempt is still open.
    pub repeatable: bool,
    /// How long to keep starting new rounds over all replicas. Zero means a single round.
    pub patience: Duration,
    /// How long to wait for one replica's response, or zero for no limit. On timeout, a repeatable request
    /// moves to the next replica, and any other request fails with `DEADLINE_EXCEEDED`.
    pub answer_timeout: Duration,
}

impl Persistence {
    /// The policy for reads: one round, failing over on any transient error.
    pub const READ: Persistence =
        Persistence { repeatable: true, patience: Duration::ZERO, answer_timeout: Duration::ZERO };
    /// The policy for changes: one round, failing over only if the request certainly had no effect.
    pub const CHANGE: Persistence = Persistence { repeatable: false, ..Persistence::READ };

    /// Keeps starting new rounds until `patience` has elapsed.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Persistence {
        Persistence { patience, ..self }
    }

    /// Limits the wait for each replica's response.
    #[must_use]
    pub fn with_answer_timeout(self, answer_timeout: Duration) -> Persistence {
        Persistence { answer_timeout, ..self }
    }

    pub(super) fn should_fail_over(self, status: &Status) -> bool {
        is_unsent(status) || (self.repeatable && is_transient(status))
    }

    pub(super) async fn limit<T>(self, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        if self.answer_timeout.is_zero() {
            return answer.await;
        }
        timeout(self.answer_timeout, answer).await.unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(format!("no response within {:?}", self.answer_timeout)))
        })
    }
}

/// Returns whether the request certainly had no effect: either no connection was established, or the replica
/// itself responded with `UNAVAILABLE`.
#[must_use]
pub fn is_unsent(status: &Status) -> bool {
    status.code() == Code::Unavailable && (status.source().is_none() || has_connect_error(status))
}

/// A status that has a source was created locally, from a broken connection.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) || status.source().is_some()
}

fn has_connect_error(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}
