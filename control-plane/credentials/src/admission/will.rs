//! Authorization of wills.
//!
//! A will is a PUBLISH on behalf of a disconnected client, and is authorized when it is published. Both
//! broker nodes and the leader of the message log call [`check`] first, and then evaluate the client's
//! policies.

use revoq_mqtt::Topic;

use super::AdmissionVerdict;
use super::view::View;
use crate::names::TenantName;

/// Why a will is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WillDenial {
    /// The topic is reserved for the server.
    ReservedTopic,
    /// The client's credential is denied, or it is rejected for another cause and `will_on_cut` is off.
    Credential,
    /// The client's policies do not allow the PUBLISH.
    Policy,
    /// The decision depends on client attributes that are no longer known.
    Undecidable,
}

impl WillDenial {
    /// Every cause.
    pub const ALL: [WillDenial; 4] =
        [WillDenial::ReservedTopic, WillDenial::Credential, WillDenial::Policy, WillDenial::Undecidable];

    /// The name used in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            WillDenial::ReservedTopic => "reserved_topic",
            WillDenial::Credential => "credential",
            WillDenial::Policy => "policy",
            WillDenial::Undecidable => "undecidable",
        }
    }
}

/// The client that left a will.
#[derive(Debug, Clone, Copy)]
pub struct WillOwner<'a> {
    /// The client identifier.
    pub id: &'a str,
    /// The verdict on the client's credentials now.
    pub verdict: AdmissionVerdict,
}

/// Checks everything except the policies. `client` is `None` if the client is unknown.
pub fn check(
    view: &View,
    tenant: &TenantName,
    topic: &Topic,
    client: Option<WillOwner<'_>>,
) -> Result<(), WillDenial> {
    let is_reserved = topic.is_system() || topic.is_renewal() || topic.is_event();
    if client.map_or(is_reserved, |client| topic.is_reserved_for(client.id.as_bytes())) {
        return Err(WillDenial::ReservedTopic);
    }
    // A deleted tenant has no policies, which would otherwise allow everything.
    view.tenant(tenant).ok_or(WillDenial::Credential)?;
    match client.map(|client| client.verdict) {
        // It would follow the fence of the denial.
        Some(AdmissionVerdict::Deny(cause)) if cause.is_denial() => Err(WillDenial::Credential),
        _ if view.settings().will_on_cut => Ok(()),
        Some(AdmissionVerdict::Allow) => Ok(()),
        Some(AdmissionVerdict::Deny(_)) => Err(WillDenial::Credential),
        None => Err(WillDenial::Undecidable),
    }
}
