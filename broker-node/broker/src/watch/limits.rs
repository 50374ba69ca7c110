//! Finds the clients whose limits may have changed. Unlike statements, limits also affect idle and throttled
//! connections, which must therefore be woken.

use std::collections::HashSet;

use revoq_credentials::{Attachment, Change, Event, LabelChange, Policy, TenantName, View};
use revoq_proto::diagnostics::ClientKey;

#[derive(Default)]
pub(super) struct LimitedClients {
    pub(super) tenants: HashSet<TenantName>,
    pub(super) devices: Vec<ClientKey>,
}

impl LimitedClients {
    /// `views` are those before and after the events.
    pub(super) fn of(events: &[Event], views: [&View; 2]) -> LimitedClients {
        let mut found = LimitedClients::default();
        for change in events.iter().flat_map(|event| &event.changes) {
            let (tenant, name, clients) = match change {
                Change::Policy(tenant, policy) => (tenant, &policy.name, &Attachment::Tenant),
                Change::Attached(tenant, name, clients) | Change::Detached(tenant, name, clients) => {
                    (tenant, name, clients)
                }
                Change::Labels(LabelChange { device: Some((tenant, device)), .. }) => {
                    found.devices.push(ClientKey::new(tenant.as_str(), device.as_str(), ""));
                    continue;
                }
                _ => continue,
            };
            if views.iter().filter_map(|view| view.policies(tenant)?.get(name)).any(Policy::has_limits) {
                match clients {
                    Attachment::Device(device) => {
                        found.devices.push(ClientKey::new(tenant.as_str(), device.as_str(), ""));
                    }
                    Attachment::Label(..) | Attachment::Tenant => _ = found.tenants.insert(tenant.clone()),
                }
            }
        }
        found
    }
}
