//! The administrative API, independent of its transports and of its implementation.
//!
//! ```text
//!   gRPC ────┐
//!   REST ────┼─▶ Operations (this crate) ─▶ revoq-operations
//!   console ─┘
//! ```
//!
//! [`for_each_operation`] declares every operation once. Requests and responses are the messages of the
//! `.proto` files, and [`view`] has their forms for JSON and text.

mod backend;
mod caller;
mod device_queries;
mod error;
#[cfg(feature = "grpc")]
mod grpc;
mod nodes;
mod operation;
mod operator_queries;
mod sso;
mod stream;
mod table;
mod tenant;
mod uploads;
pub mod view;

pub use backend::{AuditVerification, BrowserSession, HeldSlot, WebBackend};
pub use caller::{AuthenticatedCaller, has_role, person_actor};
pub use device_queries::{DeviceCriteria, DeviceQueries, Total};
pub use error::{ApiError, ErrorCode, ErrorDetails, shortened};
pub use nodes::is_replaced;
pub use operation::{
    AdminAction, Api, ApiFuture, IDEMPOTENCY_KEY, IDEMPOTENCY_KEY_MAX, Operations, Route, Scope,
};
pub use operator_queries::{
    InspectedClients, OfflineSessions, OperatorQueries, PolicyChange, PolicyEffect, PolicyPreview, Traffic,
};
pub use sso::{SSO_ATTEMPT_TTL_S, SSO_WHOLE_CLUSTER, SsoBackend, SsoCallback, SsoOutcome};
pub use stream::ResponseStream;
pub use tenant::TenantField;
pub use uploads::{UPLOAD_TIMEOUT, UPLOADS_MAX};
