//! The policies of a tenant, and the selection of those that apply to a client.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use revoq_mqtt::TopicMaps;

use super::built_in::is_allow_all;
use super::compiled::SharedPolicy;
use super::subject::VariableValues;
use super::{Attachment, CompiledPolicyRules, Effect, Pattern, Policy, Subject, TopicMap};
use crate::names::{DeviceName, LabelKey, Labels, PolicyName};

/// A tenant's policies, attachments and topic maps, which determine the topics that a client can use. Clones
/// share structure.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TenantPolicies {
    policies: OrdMap<PolicyName, Arc<SharedPolicy>>,
    attached: OrdMap<Attachment, BTreeSet<PolicyName>>,
    /// The number of attachments of each attached policy.
    attachment_counts: OrdMap<PolicyName, usize>,
    /// The attached policies, except those that have only limits.
    in_force: OrdSet<PolicyName>,
    /// Keyed by the client-side topic prefix.
    maps: OrdMap<String, Arc<TopicMap>>,
}

impl TenantPolicies {
    /// Adds a policy, replacing any with the same name.
    pub fn set(&mut self, policy: Policy) {
        let name = policy.name.clone();
        self.policies.insert(name.clone(), Arc::new(SharedPolicy::new(policy)));
        self.update_in_force(name);
    }

    /// Like [`set`](Self::set), but compiles the policy at once, so that its first client does not have to.
    pub(crate) fn set_compiled(&mut self, policy: Policy) {
        let name = policy.name.clone();
        self.set(policy);
        self.policies[&name].compiled();
    }

    /// Adds the instance of a policy that `other` has, if any. Comparing the two then takes one step.
    pub fn share(&mut self, other: &TenantPolicies, name: &PolicyName) {
        if let Some(policy) = other.policies.get(name) {
            self.policies.insert(name.clone(), policy.clone());
            self.update_in_force(name.clone());
        }
    }

    /// [Shares](Self::share) each policy that is equal in `other`.
    pub fn share_equal(&mut self, other: &TenantPolicies) {
        for (name, policy) in &other.policies {
            if self.policies.get(name) == Some(policy) {
                self.share(other, name);
            }
        }
    }

    /// Looks up a policy.
    pub fn get(&self, name: &PolicyName) -> Option<&Policy> {
        self.policies.get(name).map(|shared| &shared.policy)
    }

    /// Removes a policy. It must already be detached.
    pub fn remove(&mut self, name: &PolicyName) {
        self.policies.remove(name);
    }

    /// Attaches a policy.
    pub fn attach(&mut self, name: PolicyName, attachment: Attachment) {
        if self.attached.entry(attachment).or_default().insert(name.clone()) {
            *self.attachment_counts.entry(name.clone()).or_default() += 1;
            self.update_in_force(name);
        }
    }

    /// Whether any policy has this attachment.
    pub fn has_attachment(&self, attachment: &Attachment) -> bool {
        self.attached.contains_key(attachment)
    }

    /// Removes one attachment.
    pub fn detach(&mut self, name: &PolicyName, attachment: &Attachment) {
        let Some(names) = self.attached.get_mut(attachment) else { return };
        if !names.remove(name) {
            return;
        }
        if names.is_empty() {
            self.attached.remove(attachment);
        }
        if let Some(count) = self.attachment_counts.remove(name).filter(|count| *count > 1) {
            self.attachment_counts.insert(name.clone(), count - 1);
        }
        self.update_in_force(name.clone());
    }

    /// Fails closed: an attached policy is in force until it is known to have no statement.
    fn update_in_force(&mut self, name: PolicyName) {
        if self.attachment_counts.contains_key(&name) && self.get(&name).is_none_or(Policy::has_statements) {
            self.in_force.insert(name);
        } else {
            self.in_force.remove(&name);
        }
    }

    /// Adds a topic map, replacing any with the same client-side prefix.
    pub fn set_map(&mut self, map: TopicMap) {
        self.maps.insert(map.key().to_owned(), Arc::new(map));
    }

    /// Removes a topic map, by its [key](TopicMap::key).
    pub fn remove_map(&mut self, key: &str) {
        self.maps.remove(key);
    }

    /// The topic maps, longer prefixes first. The first map that matches a topic applies.
    pub fn maps(&self) -> impl Iterator<Item = &TopicMap> {
        self.maps.values().rev().map(|map| &**map)
    }

    /// The topic maps of one client. They share their text with those of other clients.
    pub fn maps_of(&self, subject: &Subject<'_>) -> TopicMaps {
        if self.maps.is_empty() {
            return TopicMaps::default();
        }
        let values = VariableValues::of(subject, |variable| self.maps().any(|map| map.uses(variable)));
        self.maps().map(|map| map.resolve(&values)).collect()
    }

    /// Whether there are no policies, attachments or topic maps.
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.attached.is_empty() && self.maps.is_empty()
    }

    /// Whether any attached policy has a statement.
    pub fn are_in_force(&self) -> bool {
        !self.in_force.is_empty()
    }

    /// Whether the only statements in force are those of [`allow-all`](super::built_in::ALLOW_ALL).
    pub fn are_only_allow_all(&self) -> bool {
        self.in_force.len() == 1 && self.in_force.iter().filter_map(|name| self.get(name)).any(is_allow_all)
    }

    /// The keys of a device's labels that select an `allow`, or whose values it or a topic map contains.
    pub fn granting_labels(&self, device: &DeviceName, labels: &Labels) -> BTreeSet<LabelKey> {
        let mut keys: BTreeSet<_> =
            labels.keys().filter(|key| self.maps().any(|map| map.uses_label(key))).cloned().collect();
        for (attachment, policy) in self.of(Some(device), labels) {
            for statement in policy.statements().iter().filter(|statement| statement.effect == Effect::Allow)
            {
                keys.extend(statement.filter.iter().flat_map(Pattern::label_keys));
                if let Attachment::Label(key, _) = &attachment {
                    keys.insert(key.clone());
                }
            }
        }
        keys
    }

    /// The policies of a device with these labels, in evaluation order: first those attached to the device,
    /// then those attached to its labels, then those attached to the tenant. Label attachments are ordered by
    /// key, with an exact value before a match on any value. Policies with the same attachment are ordered by
    /// name. A policy attached several times appears only at its first position, since a later occurrence
    /// could never be the first match. Clients without a device get the tenant's policies.
    pub fn of<'a>(&'a self, device: Option<&DeviceName>, labels: &Labels) -> Vec<(Attachment, &'a Policy)> {
        let mut found = Vec::new();
        self.visit(device, labels, |attachment, shared| found.push((attachment.clone(), &shared.policy)));
        found
    }

    /// The rules of a client that has the policies [of](Self::of) this device and these labels.
    pub fn rules(
        &self,
        device: Option<&DeviceName>,
        labels: &Labels,
        subject: &Subject<'_>,
    ) -> CompiledPolicyRules {
        let mut found = Vec::new();
        self.visit(device, labels, |_, shared| found.push(shared.clone()));
        CompiledPolicyRules::new(found.into(), subject)
    }

    fn visit<'a>(
        &'a self,
        device: Option<&DeviceName>,
        labels: &Labels,
        mut visit: impl FnMut(&Attachment, &'a Arc<SharedPolicy>),
    ) {
        let mut names = BTreeSet::new();
        for attachment in TenantPolicies::attachments_of(device, labels) {
            for name in self.attached.get(&attachment).into_iter().flatten() {
                if let Some(policy) = self.policies.get(name).filter(|_| names.insert(name)) {
                    visit(&attachment, policy);
                }
            }
        }
    }

    /// The attachments that select a client, in evaluation order.
    pub fn attachments_of(device: Option<&DeviceName>, labels: &Labels) -> impl Iterator<Item = Attachment> {
        let labels = labels.iter().flat_map(|(key, value)| {
            [Attachment::Label(key.clone(), Some(value.clone())), Attachment::Label(key.clone(), None)]
        });

        device.cloned().map(Attachment::Device).into_iter().chain(labels).chain([Attachment::Tenant])
    }

    /// Whether authorizing a device's clients needs its labels or credential fields, in addition to the
    /// device, client and tenant names.
    pub fn need_details(&self, device: &DeviceName) -> bool {
        let last = self.attached.range(..Attachment::Tenant).next_back();
        let mut is_needed =
            matches!(last, Some((Attachment::Label(..), _))) || self.maps().any(TopicMap::needs_details);
        if !is_needed {
            self.visit(Some(device), &Labels::new(), |_, shared| {
                is_needed |= shared.compiled().needs_details;
            });
        }
        is_needed
    }
}
