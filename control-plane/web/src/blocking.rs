//! Parses large inputs off the async runtime, whose workers also renew the leases of broker nodes.

use revoq_api::{ApiError, ErrorCode};
use tokio::task::spawn_blocking;

pub(crate) async fn run_blocking<T: Send + 'static>(
    parse: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let interrupted =
        |_| ApiError::new(ErrorCode::Unavailable, "the request was interrupted; nothing changed");
    spawn_blocking(parse).await.map_err(interrupted)
}
