//! Why a CONNECT is rejected, and what the client is told.

use revoq_credentials::settings::table::SUSPENDED_CLIENTS;
use revoq_credentials::{Cause, QualifiedDevice, RejectionCause, TenantName, View};
use revoq_mqtt::ReasonCode;
use revoq_overload::Bottleneck;
use revoq_session::AdmissionDecision;

use crate::history::Explanation;
use crate::overload;

/// The reason for rejecting a client, reported in CONNACK.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConnectRejection {
    pub(super) reason: ReasonCode,
    pub(super) why: Box<Explanation>,
    /// The client's device, if known.
    pub(super) device: Option<QualifiedDevice>,
}

impl ConnectRejection {
    /// Creates a rejection whose cause is no more specific than its reason code.
    pub(super) fn new(reason: ReasonCode, text: impl Into<String>) -> ConnectRejection {
        let cause = match reason {
            ReasonCode::NotAuthorized | ReasonCode::BadUserNameOrPassword => Cause::InvalidCredential,
            ReasonCode::ClientIdentifierNotValid => Cause::InvalidClientId,
            ReasonCode::QuotaExceeded => Cause::QuotaReached,
            ReasonCode::ServerBusy => Cause::Overloaded,
            _ => Cause::Unavailable,
        };
        ConnectRejection::explained(reason, Explanation::new(cause, text))
    }

    pub(super) fn explained(reason: ReasonCode, why: Explanation) -> ConnectRejection {
        ConnectRejection { reason, why: Box::new(why), device: None }
    }

    /// Replaces the cause with a more specific one.
    pub(super) fn because(mut self, cause: Cause) -> ConnectRejection {
        self.why.cause = cause;
        self
    }

    /// Creates the rejection of a tenant that holds its share of a limit. Another node may have room.
    pub(super) fn share_used(limit: &str) -> ConnectRejection {
        let summary = format!("the tenant has used its share of {limit} on this node");
        let why =
            Explanation::new(Cause::Overloaded, summary).detailed("raise the limit, or add broker nodes");
        ConnectRejection::explained(ReasonCode::ServerBusy, why)
    }

    pub(super) fn denied(cause: RejectionCause) -> ConnectRejection {
        let is_temporary = cause == RejectionCause::Unrecorded;
        let reason = if is_temporary { ReasonCode::ServerUnavailable } else { ReasonCode::NotAuthorized };
        ConnectRejection::explained(reason, Explanation::new(cause, cause.to_string()))
    }

    /// Decides how to turn away a client of `tenant`.
    pub(super) fn into_decision(self, view: &View, tenant: Option<&TenantName>) -> AdmissionDecision {
        let closes = |tenant| view.setting(&SUSPENDED_CLIENTS, tenant) != SUSPENDED_CLIENTS.default;
        if self.why.cause.is_suspension() && tenant.is_some_and(closes) {
            return AdmissionDecision::Close;
        }
        self.into()
    }
}

impl From<Bottleneck> for ConnectRejection {
    fn from(bottleneck: Bottleneck) -> ConnectRejection {
        ConnectRejection::new(ReasonCode::ServerBusy, overload::describe(bottleneck))
    }
}

impl From<ConnectRejection> for AdmissionDecision {
    fn from(rejection: ConnectRejection) -> AdmissionDecision {
        // A client that guesses should learn how long to wait.
        let Explanation { cause, summary, text } = *rejection.why;
        let text = if matches!(cause, Cause::TooManyGuesses { .. }) { text } else { summary };
        AdmissionDecision::Refuse { reason: rejection.reason, text: Some(text) }
    }
}
