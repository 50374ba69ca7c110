//! The HTTP status of an error.

use axum::http::StatusCode;
use revoq_api::ErrorCode;

/// Maps an error code to an HTTP status code.
pub(crate) fn http_code(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::InvalidArgument => StatusCode::BAD_REQUEST,
        ErrorCode::Unauthenticated => StatusCode::UNAUTHORIZED,
        ErrorCode::PermissionDenied => StatusCode::FORBIDDEN,
        ErrorCode::NotFound | ErrorCode::OutOfRange => StatusCode::NOT_FOUND,
        ErrorCode::AlreadyExists | ErrorCode::FailedPrecondition | ErrorCode::Aborted => StatusCode::CONFLICT,
        ErrorCode::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        ErrorCode::Unavailable | ErrorCode::DeadlineExceeded | ErrorCode::Cancelled => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        ErrorCode::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        // The request may have been executed. It can be retried with an idempotency key.
        ErrorCode::Unknown => StatusCode::GATEWAY_TIMEOUT,
        ErrorCode::Internal | ErrorCode::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
