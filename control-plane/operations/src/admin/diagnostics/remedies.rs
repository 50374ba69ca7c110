//! Decides whether the cause of a past event has been removed, so that its remedy is not advised again.

use revoq_credentials::policy::{ClientLimits, QoS};
use revoq_credentials::{AdmissionVerdict, CompiledPolicyRules, DeviceCredential, Millis, TenantPolicies};
use revoq_proto::cause::{Cause, CauseCode, CauseField};
use revoq_proto::v1;
use revoq_replica::diagnostics::reports::ip;
use revoq_rows::Reader;

use crate::admin::policies::evaluation::StoredClient;

/// The credentials, policies and limits that a client has at the time of its diagnosis.
pub(super) struct CurrentRules<'a> {
    pub(super) reader: &'a dyn Reader,
    pub(super) client: &'a v1::ClientName,
    /// `None` if its attributes cannot be read.
    pub(super) stored: Option<StoredClient<'a>>,
    pub(super) verdicts: &'a [(DeviceCredential, AdmissionVerdict)],
    pub(super) policies: &'a TenantPolicies,
    pub(super) limits: &'a ClientLimits,
    pub(super) now: Millis,
}

impl CurrentRules<'_> {
    /// Returns `false` in case of doubt.
    pub(super) fn have_remedied(&self, event: &v1::ClientEvent) -> bool {
        let Some(cause) = &event.typed_cause else { return false };
        let limit = cause.field(CauseField::Limit);
        match cause.kind() {
            _ if event.kind == "refused" => is_lifted(event, self.verdicts),
            CauseCode::LimitRate => limit != self.limits.rates(),
            CauseCode::LimitAddresses => {
                ip(&event.address).is_some_and(|address| self.limits.allows_address(address))
            }
            CauseCode::LimitConnections => self.limits.connections != limit.parse().ok(),
            CauseCode::NoStatement | CauseCode::Statement => self.stored.as_ref().is_some_and(|client| {
                is_allowed(event, cause, &client.rules_with_id(self.policies, &event.client_id))
            }),
            _ => false,
        }
    }
}

/// Returns whether a refusal was for a suspension or a pending approval that has ended.
pub(super) fn is_lifted(
    refusal: &v1::ClientEvent,
    verdicts: &[(DeviceCredential, AdmissionVerdict)],
) -> bool {
    let Some(cause) = &refusal.typed_cause else { return false };
    let denials = verdicts.iter().filter_map(|(_, verdict)| match verdict {
        AdmissionVerdict::Deny(cause) => Some(Cause::from(*cause)),
        AdmissionVerdict::Allow => None,
    });
    let has_ended = if is_denied_in_handshake(refusal) {
        denials.clone().count() == 0
    } else {
        cause.is_suspension() && !denials.clone().any(|denial| denial.is_suspension())
    };
    has_ended && denials.count() < verdicts.len()
}

/// A TLS handshake does not say in which way a certificate is denied.
pub(super) fn is_denied_in_handshake(refusal: &v1::ClientEvent) -> bool {
    let cause = refusal.typed_cause.as_ref();
    cause.is_some_and(|cause| cause.kind() == CauseCode::Denied && cause.field(CauseField::State).is_empty())
}

/// An event has no QoS or RETAIN flag. Its request counts as allowed if some combination of them is, and none is
/// denied for the recorded cause.
fn is_allowed(event: &v1::ClientEvent, cause: &Cause, rules: &CompiledPolicyRules) -> bool {
    let topic = event.topic.as_str();
    if event.reason == "subscribe" && rules.accepts_filtered(topic) {
        return true;
    }
    // A long statement is shortened.
    let recorded = cause.field(CauseField::Statement).trim_end_matches('…');
    let mut is_any_allowed = false;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for retain in [false, true] {
            let decision = match event.reason.as_str() {
                "connect" => rules.connect(),
                "subscribe" => rules.subscribe(topic, qos),
                _ => rules.publish(topic, qos, retain),
            };
            let statement = decision.by.and_then(|index| rules.statement(index));
            let is_recorded =
                statement.map_or(cause.kind() == CauseCode::NoStatement, |(policy, statement)| {
                    policy.name.as_str() == cause.field(CauseField::Policy)
                        && statement.to_string().starts_with(recorded)
                });
            if !decision.allowed && is_recorded {
                return false;
            }
            is_any_allowed |= decision.allowed;
        }
    }
    is_any_allowed
}
