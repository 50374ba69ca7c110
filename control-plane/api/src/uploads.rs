//! Limits on requests that carry a large file. A transport applies them before it reads the request.

use std::time::Duration;

/// The number of uploads that a replica handles at once over gRPC, and over REST. A tenant's administrators get
/// one. Further ones get `UNAVAILABLE` over gRPC, and wait over REST.
pub const UPLOADS_MAX: usize = 2; // limit: crls

/// The time limit for an upload, so that a stalled client cannot block the others indefinitely.
pub const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600); // limit: crls
