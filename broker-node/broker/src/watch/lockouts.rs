//! Shuts the gates of the clients that changed policies do not allow to connect, so that the fence counts them.
//!
//! This only anticipates what each connection checks before its next step. It can therefore skip a client whose labels
//! it does not know, or whose evaluation would delay the acknowledgement.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use revoq_credentials::{Attachment, Change, Event, Labels, TenantName, TenantPolicies, View};
use revoq_proto::diagnostics::ClientKey;

use crate::access::{AccessControl, ClientRights, RightsUpdate};
use crate::gate::DisconnectCause;
use crate::registry::{ConnectionEntry, ConnectionSweepResult};

/// The number of combinations of policies that one sweep compiles.
const COMBINATIONS_MAX: usize = 64;

/// The clients that share the same policies: their tenant, their attachments, and whether they have a device and details.
type Combination = (TenantName, Vec<Attachment>, [bool; 2]);

/// The clients whose policies some events change.
#[derive(Default)]
pub(super) struct ChangedPolicies {
    tenants: HashSet<TenantName>,
    devices: HashSet<ClientKey>,
}

impl ChangedPolicies {
    /// Returns whether the event changes a policy or an attachment.
    pub(super) fn add(&mut self, event: &Event) -> bool {
        let mut is_changed = false;
        for change in &event.changes {
            match change {
                Change::Attached(tenant, _, Attachment::Device(device))
                | Change::Detached(tenant, _, Attachment::Device(device)) => {
                    self.devices.insert(ClientKey::new(tenant.as_str(), device.as_str(), ""));
                }
                Change::Policy(tenant, _) | Change::Attached(tenant, ..) | Change::Detached(tenant, ..) => {
                    self.tenants.insert(tenant.clone());
                }
                _ => continue,
            }
            is_changed = true;
        }
        is_changed
    }

    /// The view must already include the events.
    pub(super) fn sweep(&self, access: &AccessControl) -> ConnectionSweepResult {
        let mut entries: Vec<_> =
            self.devices.iter().flat_map(|key| access.registry.of_client(*key)).collect();
        if !self.tenants.is_empty() {
            access
                .registry
                .each(|entry| entries.extend(self.tenants.contains(&entry.tenant).then(|| entry.clone())));
        }
        let view = access.view.load();
        let mut known = BTreeMap::new();
        let mut swept = ConnectionSweepResult::default();
        for entry in entries.iter().filter(|entry| entry.activity.lock().is_served) {
            if rights_of(&view, entry, &mut known)
                .is_some_and(|rights| !rights.may_connect() || !rights.allows_address(entry.address.ip()))
            {
                swept.shut(entry, DisconnectCause::Policy);
            }
        }
        swept
    }
}

/// Returns the rights of a client with the same policies, whose variables do not affect the permission to connect.
fn rights_of<'a>(
    view: &View,
    entry: &Arc<ConnectionEntry>,
    known: &'a mut BTreeMap<Combination, Option<ClientRights>>,
) -> Option<&'a ClientRights> {
    let policies = view.policies(&entry.tenant);
    let details = entry.details.lock().clone().filter(|details| details.revision.is_current());
    let unlabelled = Labels::new();
    let labels = details.as_ref().map_or(&unlabelled, |details| &details.labels);
    let attachments = TenantPolicies::attachments_of(entry.device.as_ref(), labels)
        .filter(|attachment| policies.is_some_and(|policies| policies.has_attachment(attachment)));
    let combination =
        (entry.tenant.clone(), attachments.collect(), [entry.device.is_some(), details.is_some()]);
    if known.len() >= COMBINATIONS_MAX && !known.contains_key(&combination) {
        return None;
    }
    let compile = || {
        let mut rights = ClientRights::default();
        details.into_iter().for_each(|details| rights.set_details(details));
        (rights.renew(view, &entry.principal(), &entry.client_id) != RightsUpdate::NeedDetails)
            .then_some(rights)
    };
    known.entry(combination).or_insert_with(compile).as_ref()
}
