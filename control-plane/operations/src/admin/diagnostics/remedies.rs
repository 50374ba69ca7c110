//! Decides whether the cause of a past event has been removed, so that its remedy is not advised again.

use revoq_credentials::policy::{ClientLimits, QoS};
use revoq_credentials::{
    AdmissionVerdict, Cause, CompiledPolicyRules, DeviceCredential, Millis, TenantPolicies,
};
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
        match event.known_cause() {
            _ if event.kind == "refused" => is_lifted(event, self.verdicts),
            Cause::LimitRate { limit } => limit != self.limits.rates(),
            Cause::LimitAddresses => {
                ip(&event.address).is_some_and(|address| self.limits.allows_address(address))
            }
            Cause::LimitConnections { limit } => self.limits.connections != Some(limit),
            Cause::NoStatement | Cause::Statement { .. } => self.stored.as_ref().is_some_and(|client| {
                is_allowed(event, &client.rules_with_id(self.policies, &event.client_id))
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
    let denials = verdicts.iter().filter_map(|(_, verdict)| match verdict {
        AdmissionVerdict::Deny(cause) => Some(Cause::from(*cause)),
        AdmissionVerdict::Allow => None,
    });
    let has_ended = if is_denied_in_handshake(refusal) {
        denials.clone().count() == 0
    } else {
        refusal.known_cause().is_suspension() && !denials.clone().any(|denial| denial.is_suspension())
    };
    has_ended && denials.count() < verdicts.len()
}

/// A TLS handshake does not say in which way a certificate is denied.
pub(super) fn is_denied_in_handshake(refusal: &v1::ClientEvent) -> bool {
    matches!(refusal.known_cause(), Cause::Denied { state: None, .. })
}

/// An event has no QoS or RETAIN flag. Its request counts as allowed if some combination of them is, and none is
/// denied for the recorded cause.
fn is_allowed(event: &v1::ClientEvent, rules: &CompiledPolicyRules) -> bool {
    let topic = event.topic.as_str();
    if event.reason == "subscribe" && rules.accepts_filtered(topic) {
        return true;
    }
    let mut is_any_allowed = false;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for retain in [false, true] {
            let decision = match event.reason.as_str() {
                "connect" => rules.connect(),
                "subscribe" => rules.subscribe(topic, qos),
                _ => rules.publish(topic, qos, retain),
            };
            let statement = decision.by.and_then(|index| rules.statement(index));
            let cause = statement.map_or(Cause::NoStatement, |(policy, statement)| Cause::Statement {
                policy: policy.name.to_string(),
                statement: statement.to_string(),
            });
            // The conversion shortens a long statement, as it did the recorded one.
            let is_recorded = event.typed_cause == Some(cause.into());
            if !decision.allowed && is_recorded {
                return false;
            }
            is_any_allowed |= decision.allowed;
        }
    }
    is_any_allowed
}
