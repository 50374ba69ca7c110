//! Authorizes a client's actions by the policies of its tenant.

use std::net::IpAddr;
use std::sync::Arc;

use revoq_credentials::policy::{self, ClientLimits, Value};
use revoq_credentials::{
    Cause, CompiledPolicyRules, DeviceName, Policy, Principal, SecretKind, Subject, TenantPolicies, View,
};
use revoq_mqtt::{ClientId, QoS, TopicFilter};
use revoq_session::{Delivery, Message, TopicMaps};

use crate::config::TopicToken;
use crate::history::Explanation;
use crate::lookup::ClientDetails;

/// The compiled policies that apply to one client.
#[derive(Clone, Default)]
pub(crate) struct ClientRights {
    /// `None` allows everything except reading events. That is the case only in a tenant without policies, while the
    /// view does not [deny by default](View::denies_by_default).
    rules: Option<Arc<CompiledPolicyRules>>,
    /// The tenant's policies from which `rules` was compiled.
    policies: Option<Arc<TenantPolicies>>,
    /// `None` if the client has none.
    pub(crate) limits: Option<Arc<ClientLimits>>,
    /// The topic maps, resolved for this client.
    topic_maps: TopicMaps,
    /// The client's details, if they have been looked up.
    details: Option<Arc<ClientDetails>>,
    /// Whether `details` were set after `rules` was compiled.
    has_new_details: bool,
    /// Set by a listener's `topic_token_required`, or by the setting `topic_token`.
    pub(crate) own_token: Option<Arc<TopicTokenRestriction>>,
}

/// Restricts a client to its own token, in the topics that hold one.
pub(crate) struct TopicTokenRestriction {
    pub(crate) pattern: TopicToken,
    /// `None` if the client did not authenticate with a token.
    pub(crate) token: Option<String>,
}

impl TopicTokenRestriction {
    pub(crate) fn allows(&self, topic: &str) -> bool {
        self.pattern.token(topic).is_none_or(|token| Some(token) == self.token.as_deref())
    }
}

/// The result of recomputing a client's rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RightsUpdate {
    /// The client's rules, limits and topic maps have not changed.
    Same,
    /// They have changed.
    Changed,
    /// The policies have changed, and the client's subscriptions would map to other topics, so its session
    /// ends.
    TopicsRemapped,
    /// The policies need the client's current details. The old rights apply until the details are set.
    NeedDetails,
}

impl ClientRights {
    /// Recomputes the rights from the policies in `view`, if they or the device's labels have changed.
    pub(crate) fn renew(&mut self, view: &View, principal: &Principal, client_id: &ClientId) -> RightsUpdate {
        let policies = view.policies(&principal.tenant);
        let is_same = match (policies, &self.policies) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            _ => false,
        };
        let needs_details =
            || principal.device.as_ref().zip(policies).is_some_and(|(of, all)| all.need_details(of));
        let lacks_details = self.details.as_ref().map_or(!is_same, |details| !details.revision.is_current());
        if lacks_details && needs_details() {
            return RightsUpdate::NeedDetails;
        }
        let is_restricted = || view.denies_by_default() || policies.is_some_and(|all| all.are_in_force());
        if is_same && !self.has_new_details && (self.rules.is_some() || !is_restricted()) {
            return RightsUpdate::Same;
        }
        self.has_new_details = false;
        self.policies = policies.cloned();
        let (rules, limits, topic_maps) = match policies {
            None => self.compile(&TenantPolicies::default(), principal, client_id),
            Some(policies) => self.compile(policies, principal, client_id),
        };
        let rules = is_restricted().then(|| Arc::new(rules));
        let has_same_rules = match (&rules, &self.rules) {
            (Some(new), Some(old)) => new.is_same(old),
            (new, old) => new.is_none() && old.is_none(),
        };
        // A change for other clients must not make this one authorize its subscriptions and messages again.
        if has_same_rules && limits == self.limits && topic_maps == self.topic_maps {
            return RightsUpdate::Same;
        }
        self.rules = rules;
        self.limits = limits;
        self.topic_maps = topic_maps;
        RightsUpdate::Changed
    }

    /// Sets the client's details, as returned by the control plane.
    pub(crate) fn set_details(&mut self, details: Arc<ClientDetails>) {
        self.details = Some(details);
        self.has_new_details = true;
    }

    /// Returns the details from which the rights were compiled.
    pub(crate) fn details(&self) -> Option<Arc<ClientDetails>> {
        self.details.clone()
    }

    /// Returns whether `limit addresses` allows an address.
    pub(crate) fn allows_address(&self, address: IpAddr) -> bool {
        self.limits.as_ref().is_none_or(|limits| limits.allows_address(address))
    }

    fn compile(
        &self,
        policies: &TenantPolicies,
        principal: &Principal,
        client_id: &ClientId,
    ) -> (CompiledPolicyRules, Option<Arc<ClientLimits>>, TopicMaps) {
        let details = self.details.clone().unwrap_or_default();
        let has_token = principal.secret.as_ref().is_some_and(|secret| secret.kind == SecretKind::Token);
        let subject = Subject {
            device: principal.device.as_ref().map(DeviceName::as_str).into(),
            client_id: Value::Known(client_id.as_str()),
            username: if has_token { Value::Secret } else { details.username.as_deref().into() },
            tenant: Value::Known(principal.tenant.as_str()),
            labels: &details.labels,
            certificate_name: details.common_name.as_deref().into(),
            certificate_uri: details.uri.as_deref().into(),
        };
        let device = principal.device.as_ref();
        let rules = policies.rules(device, &details.labels, &subject);
        let maps = policies.maps_of(&subject);
        let limits =
            ClientLimits::of(policies.of(device, &details.labels).into_iter().map(|(_, policy)| policy));
        (rules, (limits != ClientLimits::default()).then(|| Arc::new(limits)), maps)
    }

    /// Returns the topic maps, resolved for this client.
    pub(crate) fn topic_maps(&self) -> &TopicMaps {
        &self.topic_maps
    }

    fn allow(&self, may: impl FnOnce(&CompiledPolicyRules) -> policy::AuthorizationDecision) -> bool {
        self.rules.as_ref().is_none_or(|rules| may(rules).allowed)
    }

    /// Names the statement that denies a request, or returns `None` if the statements allow it.
    pub(crate) fn denying_statement(
        &self,
        decide: impl FnOnce(&CompiledPolicyRules) -> policy::AuthorizationDecision,
    ) -> Option<Explanation> {
        let rules = self.rules.as_ref()?;
        let decision = Some(decide(rules)).filter(|decision| !decision.allowed)?;
        let Some(index) = decision.by else {
            return Some(Explanation::new(Cause::NoStatement, "no statement allows it"));
        };
        let (Policy { name, .. }, statement) = rules.statement(index)?;
        let cause = Cause::Statement { policy: name.to_string(), statement: statement.to_string() };
        Some(Explanation::new(cause, format!("policy {name}: `{statement}`")))
    }

    /// Names the limits that can slow the client down.
    pub(crate) fn rate_limits(&self) -> Explanation {
        let own = self.limits.as_deref().map(ClientLimits::rates).filter(|rates| !rates.is_empty());
        match own {
            Some(rates) => Explanation::new(Cause::LimitRate { limit: rates.clone() }, rates),
            None => Explanation::new(Cause::NodeRate, "the node's publish rate"),
        }
    }

    pub(crate) fn may_connect(&self) -> bool {
        self.allow(CompiledPolicyRules::connect)
    }

    #[inline]
    pub(crate) fn may_publish(&self, message: &Message) -> bool {
        self.own_token.as_ref().is_none_or(|own| own.allows(message.topic().as_str()))
            && self.allow(|rules| {
                rules.publish(message.topic().as_bytes(), message.qos().into(), message.retain())
            })
    }

    pub(crate) fn may_subscribe(&self, filter: &TopicFilter, qos: QoS) -> bool {
        let Some(rules) = &self.rules else { return !policy::names_events(filter.as_bytes()) };
        rules.subscribe(filter.as_bytes(), qos.into()).allowed || rules.accepts_filtered(filter.as_bytes())
    }

    /// Returns whether a message must not be delivered although it matches an accepted subscription.
    #[inline]
    pub(crate) fn filters_out(&self, delivery: &Delivery) -> bool {
        let is_filtered = self.rules.as_ref().is_some_and(|rules| rules.filters_deliveries());
        (is_filtered || delivery.message().topic().is_event()) && !self.may_receive(delivery)
    }

    /// Returns whether the client may receive a queued message, which requires the right to subscribe to its
    /// topic.
    pub(crate) fn may_receive(&self, delivery: &Delivery) -> bool {
        // Events are never retained, so a client stored such a message before the topic was reserved.
        if delivery.message().topic().is_event() && (self.rules.is_none() || delivery.message().retain()) {
            return false;
        }
        self.allow(|rules| rules.receive(delivery.message().topic().as_bytes(), delivery.qos().into()))
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Attachment, Change, Event, Millis, Revision, TenantName, TransportCredential};

    use super::*;

    fn view(text: &str, attachment: Attachment) -> View {
        let tenant = TenantName::default();
        let policy = Policy::parse("p".parse().expect("a name"), text).expect("a policy");
        let name = policy.name.clone();
        let changes = [Change::Policy(tenant.clone(), policy), Change::Attached(tenant, name, attachment)];
        let mut view = View::new();
        let actor = String::new();
        let action = String::new();
        view.apply(&Event { revision: Revision(1), time: Millis(1), actor, action, changes: changes.into() });
        view
    }

    fn principal(device: Option<&str>) -> Principal {
        let device = device.map(|device| device.parse().expect("a name"));
        Principal {
            tenant: TenantName::default(),
            device,
            credential: TransportCredential::Anonymous,
            secret: None,
        }
    }

    fn filter(text: &str) -> TopicFilter {
        text.parse().expect("a filter")
    }

    #[test]
    fn rights_follow_policy_changes() {
        let client_id = "c".parse().expect("a client id");
        let mut rights = ClientRights::default();
        let pump = principal(Some("pump"));
        let may = |rights: &ClientRights, text: &str| rights.may_subscribe(&filter(text), QoS::AtMostOnce);
        assert_eq!(rights.renew(&View::new(), &pump, &client_id), RightsUpdate::Same);
        assert!(rights.may_connect() && may(&rights, "#"), "before the upgrade");
        let mut upgraded = View::new();
        upgraded.change(&Change::DenialByDefault);
        assert_eq!(rights.renew(&upgraded, &pump, &client_id), RightsUpdate::Changed);
        assert!(!rights.may_connect() && !may(&rights, "x"), "without any policy");
        let own = view("allow subscribe ${device}/${client_id}/#", Attachment::Tenant);
        assert_eq!(rights.renew(&own, &pump, &client_id), RightsUpdate::Changed);
        assert_eq!(rights.renew(&own.clone(), &pump, &client_id), RightsUpdate::Same);
        assert!(!rights.may_connect() && may(&rights, "pump/c/+") && !may(&rights, "pump/#"));
        let other = view("allow connect", Attachment::Device("valve".parse().expect("a name")));
        assert_eq!(rights.renew(&other, &pump, &client_id), RightsUpdate::Changed);
        assert!(!rights.may_connect() && !may(&rights, "x"), "only others have a policy");
    }

    #[test]
    fn a_change_for_other_clients_leaves_the_rights_as_they_are() {
        let client_id = "c".parse().expect("a client id");
        let pump = principal(Some("pump"));
        let mut view = view("allow subscribe ${device}/#", Attachment::Tenant);
        let mut rights = ClientRights::default();
        assert_eq!(rights.renew(&view, &pump, &client_id), RightsUpdate::Changed);
        for (revision, device, expected) in
            [(2, "valve", RightsUpdate::Same), (3, "pump", RightsUpdate::Changed)]
        {
            let policy =
                Policy::parse(device.parse().expect("a name"), "deny subscribe #").expect("a policy");
            let attachment = Attachment::Device(device.parse().expect("a name"));
            let attached = Change::Attached(TenantName::default(), policy.name.clone(), attachment);
            view.apply(&Event {
                revision: Revision(revision),
                time: Millis(1),
                actor: String::new(),
                action: String::new(),
                changes: [Change::Policy(TenantName::default(), policy), attached].into(),
            });
            assert_eq!(rights.renew(&view, &pump, &client_id), expected, "{device}");
            assert_eq!(
                rights.may_subscribe(&filter("pump/a"), QoS::AtMostOnce),
                expected == RightsUpdate::Same
            );
        }
    }

    #[test]
    fn details_are_requested_only_if_the_policies_need_them() {
        let client_id = "c".parse().expect("a client id");
        let labelled =
            view("allow subscribe ${label.site}/#", Attachment::Label("site".parse().expect("a key"), None));
        let mut rights = ClientRights::default();
        assert_eq!(
            rights.renew(&labelled, &principal(None), &client_id),
            RightsUpdate::Changed,
            "an anonymous client has no labels"
        );
        let mut rights = ClientRights::default();
        let pump = principal(Some("pump"));
        assert_eq!(rights.renew(&labelled, &pump, &client_id), RightsUpdate::NeedDetails);
        let site = ("site".parse().expect("a key"), "north".parse().expect("a value"));
        rights.set_details(Arc::new(ClientDetails { labels: [site].into(), ..ClientDetails::default() }));
        assert_eq!(rights.renew(&labelled, &pump, &client_id), RightsUpdate::Changed);
        let may = |text: &str| rights.may_subscribe(&filter(text), QoS::AtMostOnce);
        assert!(may("north/#") && may("$share/g/north/1") && !may("south/#") && !may("#"));
    }
}
