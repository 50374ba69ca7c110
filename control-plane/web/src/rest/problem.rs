//! Problem details (RFC 9457).

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use revoq_api::{ApiError, ErrorCode, ErrorDetails};
use serde::Serialize;
use utoipa::ToSchema;

use crate::status::http_code;

/// An error and its remedy.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Problem {
    /// The reason phrase of `status`.
    title: &'static str,
    /// The HTTP status code.
    status: u16,
    /// A stable name for the kind of error, such as `not_found`. The manual lists them, and releases may add more.
    code: Box<str>,
    /// A description of the error.
    detail: Box<str>,
    /// The invalid field, parameter or header.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    /// The values that `detail` names, such as `what` and `value` of a missing object.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[expect(clippy::box_collection, reason = "every handler returns this type")]
    fields: Option<Box<BTreeMap<String, String>>>,
    /// How to fix the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<Box<str>>,
    /// When there is nothing to delete: a revision whose fence covers any earlier deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// The header `Retry-After`.
    #[serde(skip)]
    retry_after_s: Option<NonZeroU32>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Problem {
        let title = status.canonical_reason().unwrap_or_default();
        Problem {
            title,
            status: status.as_u16(),
            code: code_of_status(status).into(),
            detail: detail.into().into_boxed_str(),
            field: None,
            fields: None,
            remedy: None,
            revision: None,
            retry_after_s: None,
        }
    }

    /// Sets the invalid field.
    pub(super) fn about(self, field: Option<String>) -> Problem {
        Problem { field, ..self }
    }

    pub(super) fn with_status(self, status: StatusCode) -> Problem {
        Problem { title: status.canonical_reason().unwrap_or_default(), status: status.as_u16(), ..self }
    }

    /// Returns a 400 for a parameter, field or header that the route does not have.
    pub(super) fn unknown_field(field: &str, remedy: &str) -> Problem {
        Problem::invalid_field(field, format!("nothing changed; {remedy}")).about_unknown_field()
    }

    pub(super) fn about_unknown_field(self) -> Problem {
        Problem { code: "unknown_field".into(), ..self }
    }

    /// Returns a 400 for an invalid field.
    pub(super) fn invalid_field(field: &str, remedy: impl Into<String>) -> Problem {
        let field = field.to_owned();
        let remedy = remedy.into();
        let detail = format!("{field} is not valid: {remedy}");
        Problem {
            field: Some(field),
            remedy: Some(remedy.into()),
            ..Problem::new(StatusCode::BAD_REQUEST, detail)
        }
    }

    /// Returns a 404 for a resource that was deleted after its creation.
    pub(super) fn gone() -> Problem {
        Problem::not_found("the resource was created, but has since been deleted")
    }

    pub(super) fn not_found(detail: &str) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, detail)
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Problem {
        let plain = Problem::new(http_code(error.code()), error.message());
        let general = code_of_error(error.code());
        let ErrorDetails { reason, cause, field, remedy, revision, retry_after_s, .. } = *error.details;
        Problem {
            code: reason.as_deref().unwrap_or(general).into(),
            field,
            fields: cause
                .map(|cause| Box::new(revoq_proto::v1::Cause::from(cause).fields))
                .filter(|fields| !fields.is_empty()),
            remedy: remedy.map(Into::into),
            revision,
            retry_after_s,
            ..plain
        }
    }
}

fn code_of_error(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::AlreadyExists => "already_exists",
        ErrorCode::OutOfRange => "out_of_range",
        code => code_of_status(http_code(code)),
    }
}

fn code_of_status(status: StatusCode) -> &'static str {
    match status.as_u16() {
        400 | 422 => "invalid_argument",
        401 => "unauthenticated",
        403 => "permission_denied",
        404 => "not_found",
        405 => "method_not_allowed",
        408 => "request_timeout",
        409 => "failed_precondition",
        412 => "etag_mismatch",
        413 => "body_too_large",
        415 => "unsupported_media_type",
        429 => "resource_exhausted",
        501 => "unimplemented",
        503 => "unavailable",
        504 => "outcome_unknown",
        _ => "internal",
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let retry_after_s = self.retry_after_s;
        let mut response = (status, Json(self)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.extend(retry_after_s.map(|seconds| (header::RETRY_AFTER, HeaderValue::from(seconds.get()))));
        match status {
            StatusCode::UNAUTHORIZED => {
                headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
            }
            _ => {}
        }
        response
    }
}
