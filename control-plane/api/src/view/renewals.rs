//! Renewal settings and enrolment tokens.
use std::time::Duration;

use revoq_credentials::settings::format_duration;
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, from_wire, non_empty};

/// A tenant's renewal settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RenewalSettings {
    /// The tenant.
    pub tenant: String,
    /// Whether devices can renew and enrol.
    pub enabled: bool,
    /// The issuing authority. Null selects that of the old certificate, or else the tenant's only one.
    pub authority: Option<String>,
    /// The maximum lifetime of new certificates. Null if renewal is disabled.
    pub ttl: Option<String>,
    /// Whether a registered certificate can be exchanged for an issued one.
    pub accept_external: bool,
}

impl From<v1::ShowRenewalResponse> for RenewalSettings {
    fn from(wire: v1::ShowRenewalResponse) -> RenewalSettings {
        let ttl = wire.enabled.then(|| format_duration(Duration::from_millis(wire.ttl_ms)));
        from_wire!(wire => RenewalSettings {
            tenant, enabled, accept_external;
            authority: non_empty(wire.authority),
            ttl,
        })
    }
}

impl Tabular for RenewalSettings {
    const COLUMNS: &'static [&'static str] = &["tenant", "enabled"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: tenant, enabled, [authority], [ttl], accept_external)
    }
}

/// An enrolment token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct EnrolmentToken {
    /// The tenant.
    pub tenant: String,
    /// The device that can enrol.
    pub device: String,
    /// The expiry time.
    pub not_after: Timestamp,
    /// The id of the certificate that was issued for the token. Null while it is unused.
    pub certificate: Option<String>,
}

impl From<v1::EnrolmentToken> for EnrolmentToken {
    fn from(wire: v1::EnrolmentToken) -> EnrolmentToken {
        from_wire!(wire => EnrolmentToken {
            tenant, device;
            not_after: wire.not_after_ms.into(),
            certificate: non_empty(wire.certificate),
        })
    }
}

impl Tabular for EnrolmentToken {
    const COLUMNS: &'static [&'static str] = &["device", "not_after", "certificate"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: tenant, device, not_after, [certificate])
    }
}

/// A new enrolment token.
#[derive(Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct EnrolmentTokenCreated {
    /// The token, which is not shown again.
    pub text: String,
    /// The expiry time.
    pub not_after: Timestamp,
    /// The revision of the change.
    pub revision: u64,
}

impl From<v1::CreateEnrolmentTokenResponse> for EnrolmentTokenCreated {
    fn from(wire: v1::CreateEnrolmentTokenResponse) -> EnrolmentTokenCreated {
        from_wire!(wire => EnrolmentTokenCreated { text, revision; not_after: wire.not_after_ms.into(), })
    }
}
