//! Conversions between errors and gRPC statuses. The details of an error travel as metadata.

use revoq_proto::cause;
use revoq_proto::repeat;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::error::{ApiError, ErrorCode, ErrorDetails};

/// Metadata key: the resource is already in the requested state.
const ALREADY: &str = "already-bin";

/// Metadata key: the outcome of a request that was already executed.
const REPEATED: &str = "repeated-bin";

/// Metadata key: a stable code that is more specific than the status code.
const REASON: &str = "revoq-code";

/// Metadata key: the invalid field of a request.
const FIELD: &str = "field-bin";

/// Metadata key: the expected value of the invalid field.
const REMEDY: &str = "remedy-bin";

macro_rules! convert_codes {
    ($($Name:ident)*) => {
        impl From<Code> for ErrorCode {
            fn from(code: Code) -> ErrorCode {
                match code { $(Code::$Name => ErrorCode::$Name,)* Code::Ok => ErrorCode::Internal }
            }
        }

        fn grpc_code(code: ErrorCode) -> Code {
            match code { $(ErrorCode::$Name => Code::$Name,)* }
        }
    };
}

convert_codes! {
    Cancelled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists PermissionDenied
    ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented Internal Unavailable DataLoss
    Unauthenticated
}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        let bytes = |key: &str| status.metadata().get_bin(key)?.to_bytes().ok();
        let text = |key: &str| String::from_utf8(bytes(key)?.to_vec()).ok();
        let mut error = ApiError::new(status.code(), status.message());
        *error.details = ErrorDetails {
            reason: status.metadata().get(REASON).and_then(|value| value.to_str().ok()).map(str::to_owned),
            cause: cause::of_status(&status),
            field: text(FIELD),
            remedy: text(REMEDY),
            existing_state: text(ALREADY),
            outcome: bytes(REPEATED).and_then(|outcome| revoq_rows::decode(&outcome).ok()),
            revision: repeat::revision(&status),
            unchanged: repeat::unchanged(&status),
            lacks_room_for_key: false,
            retry_after_s: repeat::retry_after_s(&status),
        };
        error
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Status {
        let mut status = Status::new(grpc_code(error.code()), error.message());
        let ErrorDetails {
            reason,
            cause,
            field,
            remedy,
            existing_state,
            outcome,
            revision,
            unchanged,
            retry_after_s,
            ..
        } = *error.details;
        for (key, value) in [
            (FIELD, field.map(String::into_bytes)),
            (REMEDY, remedy.map(String::into_bytes)),
            (ALREADY, existing_state.map(String::into_bytes)),
            (REPEATED, outcome.map(|outcome| revoq_rows::encode(&outcome))),
        ] {
            if let Some(value) = value {
                status.metadata_mut().insert_bin(key, MetadataValue::from_bytes(&value));
            }
        }
        if let Some(reason) = reason.and_then(|reason| reason.parse().ok()) {
            status.metadata_mut().insert(REASON, reason);
        }
        if let Some(cause) = cause {
            status = cause::attach(&cause, status);
        }
        if let Some(response) = unchanged {
            status = repeat::with_unchanged(status, &response);
        }
        if let Some(seconds) = retry_after_s {
            status = repeat::with_retry_after(status, seconds);
        }
        if let Some(revision) = revision {
            status = repeat::with_revision(status, revision);
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_error_keeps_its_details() {
        let response = revoq_proto::v1::TransitionResponse { revision: 7, ..Default::default() };
        let error =
            ApiError::invalid("name", "ü", "use ASCII").with_existing_state("revoked").with_reason("odd");
        let error = error.with_retry_after(5);
        for error in [error.clone().with_revision(3), error.with_unchanged(&response)] {
            assert_eq!(ApiError::from(Status::from(error.clone())), error);
        }
    }
}
