//! The view: a broker's read model of the credentials at a revision.
//!
//! A broker node builds a view from a snapshot with a [`ViewBuilder`], then passes each [`Event`] to
//! [`apply`](View::apply), which returns the principals whose verdict may have changed. Clones share their
//! maps, so a broker node can publish a clone after each event and read it without a lock. The view has no
//! clock: `now` is an argument.
//!
//! The view holds denials, not all credentials. A certificate issued here is valid unless it, its device or
//! its [lineage](crate::lineage) is denied. The broker node looks up registered leaves and passwords before it
//! consults the view.

use std::sync::Arc;

use imbl::OrdMap;

use super::packed_denial::PackedDenial;
use super::packed_set::{PackedEntry, PackedSet, PackedSetBuilder};
use super::principal::{Principal, device_key};
use crate::authority_path::{AuthorityHierarchy, KnownIntermediate};
use crate::event::{Change, Denial, DeviceDenial, Event, Peer};
use crate::ids::{Fingerprint, Millis, NodeId, Revision};
use crate::lineage::{HistoryGap, LineageChange, LineageId, TenantLineages};
use crate::names::{DeviceName, NodeName, TenantName};
use crate::policy::TenantPolicies;
use crate::records::{AuthorityView, Drained, SealedTicketKeys};
use crate::settings::{ON, Setting, Settings, released};
use crate::state::{State, Status};

/// The principals whose verdict may have changed. Their sessions must be reevaluated and their cached lookups
/// invalidated.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AffectedPrincipals {
    /// All principals.
    All,
    /// The principals with this credential or device, or the lookups of a username whose password was set.
    Credential(Fingerprint),
    /// The principals of a tenant.
    Tenant(TenantName),
    /// A tenant's principals with a certificate, because an authority changed or a serial number was revoked.
    Certificates(TenantName),
    /// All principals, because a setting changed.
    Settings,
    /// Another node was removed.
    Node(NodeId),
}

impl AffectedPrincipals {
    /// Whether the verdict on a principal may have changed.
    pub fn concerns(&self, principal: &Principal) -> bool {
        match self {
            AffectedPrincipals::All | AffectedPrincipals::Settings => true,
            AffectedPrincipals::Credential(fingerprint) => {
                principal.index_keys().any(|own| own == *fingerprint)
            }
            AffectedPrincipals::Tenant(tenant) => principal.tenant == *tenant,
            AffectedPrincipals::Certificates(tenant) => {
                principal.tenant == *tenant && principal.certificate().is_some()
            }
            AffectedPrincipals::Node(_) => false,
        }
    }
}

/// The read model. Two views of the same state are equal, whether they were built from events or a snapshot.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct View {
    revision: Revision,
    tenants: OrdMap<TenantName, State>,
    /// Has entries only for tenants whose hierarchy is not empty.
    hierarchies: OrdMap<TenantName, Arc<AuthorityHierarchy>>,
    denied: PackedSet<PackedDenial>,
    /// The status and [`DeviceDenial::was_deleted`]. No inner map is empty.
    devices: OrdMap<TenantName, OrdMap<DeviceName, (Status, bool)>>,
    /// No entry is empty.
    lineages: OrdMap<TenantName, TenantLineages>,
    /// The lineage id of each certificate that has one.
    descendants: PackedSet<[u8; 8]>,
    gaps: Arc<[HistoryGap]>,
    /// Credentials that expired before this time may be missing from `denied`.
    horizon: Millis,
    settings: Settings,
    /// The values of all other settings, by [`Setting::scoped_key`].
    values: OrdMap<String, String>,
    ticket_keys: Option<SealedTicketKeys>,
    peers: OrdMap<NodeId, Peer>,
    /// Keyed by broker node name.
    drained: OrdMap<NodeName, Drained>,
    /// Has entries only for tenants that have policies or topic maps.
    policies: OrdMap<TenantName, Arc<TenantPolicies>>,
    denies_by_default: bool,
}

impl View {
    /// Creates the view of an empty cluster, which denies every principal.
    pub fn new() -> View {
        View::default()
    }

    /// Builds a view from the changes of a snapshot.
    pub fn from_snapshot(revision: Revision, changes: impl Iterator<Item = Change>) -> View {
        let mut view = ViewBuilder::new(&View::new());
        for change in changes {
            view.push(&change);
        }
        view.finish(revision)
    }

    /// The current revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Advances to a revision that has no relevant changes.
    pub fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// Applies an event and returns the principals to sweep. An event older than the view is ignored. An
    /// event at the view's revision is applied, because events may arrive in parts.
    pub fn apply(&mut self, event: &Event) -> Vec<AffectedPrincipals> {
        if event.revision < self.revision {
            return Vec::new();
        }
        self.revision = event.revision;
        event.changes.iter().filter_map(|change| self.change(change)).collect()
    }

    /// The principals to sweep after a snapshot replaces the view: all of them.
    pub fn affected_by_snapshot(&self) -> Vec<AffectedPrincipals> {
        vec![AffectedPrincipals::All]
    }

    /// Applies one change without advancing the revision.
    pub fn change(&mut self, change: &Change) -> Option<AffectedPrincipals> {
        match change {
            Change::Denied(denial) => {
                self.denied.insert(*denial);
                debug_assert!(
                    self.denied.get::<Denial>(&denial.fingerprint).is_some(),
                    "a denial takes effect"
                );
                Some(AffectedPrincipals::Credential(denial.fingerprint))
            }
            Change::Allowed(fingerprint) => {
                self.denied.remove(fingerprint);
                Some(AffectedPrincipals::Credential(*fingerprint))
            }
            Change::Registered(fingerprint) => Some(AffectedPrincipals::Credential(*fingerprint)),
            Change::Device(device) => self.change_device(device),
            Change::Lineage(change) => self.change_lineage(change),
            Change::Tenant { name, state: State::Deleted, .. } => Some(self.remove_tenant(name)),
            Change::Tenant { name, state, .. } => {
                self.tenants.insert(name.clone(), *state);
                Some(AffectedPrincipals::Tenant(name.clone()))
            }
            Change::Authority(authority) => self
                .change_hierarchy(&authority.tenant, |hierarchy| hierarchy.set_authority(authority.clone())),
            Change::SerialRevoked(revoked) => {
                self.change_hierarchy(&revoked.tenant, |hierarchy| hierarchy.revoke_serial(revoked.clone()))
            }
            Change::IssuerHold(hold) => self.change_hierarchy(&hold.tenant, |paths| paths.set_hold(hold)),
            Change::Intermediate(ca) => {
                self.change_hierarchy(&ca.tenant, |all| all.add_intermediate(&ca.der))
            }
            Change::DenialByDefault => {
                affects_no_principal(std::mem::replace(&mut self.denies_by_default, true))
            }
            Change::Horizon(time) => affects_no_principal(std::mem::replace(&mut self.horizon, *time)),
            Change::Setting { key, value } if released::field(key).is_none() => self.change_value(key, value),
            Change::Setting { key, value } => {
                // Ignore a value that only a newer control plane supports.
                let before = self.settings.clone();
                let _ = self.settings.set(key, Some(value));
                (self.settings != before).then_some(AffectedPrincipals::Settings)
            }
            Change::NodeRemoved(node) => {
                self.peers.remove(node);
                Some(AffectedPrincipals::Node(*node))
            }
            Change::TicketKeys(keys) => affects_no_principal(self.ticket_keys.replace(keys.clone())),
            Change::Peer(peer) => affects_no_principal(self.peers.insert(peer.node, peer.clone())),
            Change::PeerGone(node) => affects_no_principal(self.peers.remove(node)),
            Change::Drained(drained) => {
                affects_no_principal(self.drained.insert(drained.name.clone(), drained.clone()))
            }
            Change::Undrained(name) => affects_no_principal(self.drained.remove(name)),
            // A rebalance is a one-time request, and the view holds no labels.
            Change::Rebalance(_) | Change::Labels(_) => None,
            Change::Policy(tenant, policy) => {
                self.change_policies(tenant, |policies| policies.set_compiled(policy.clone()))
            }
            Change::PolicyGone(tenant, name) => self.change_policies(tenant, |all| all.remove(name)),
            Change::TopicMap(tenant, map) => self.change_policies(tenant, |all| all.set_map(map.clone())),
            Change::TopicMapGone(tenant, map) => {
                self.change_policies(tenant, |policies| policies.remove_map(map.key()))
            }
            Change::Attached(tenant, name, attachment) => {
                self.change_policies(tenant, |policies| policies.attach(name.clone(), attachment.clone()))
            }
            Change::Detached(tenant, name, attachment) => {
                self.change_policies(tenant, |policies| policies.detach(name, attachment))
            }
        }
    }

    fn change_value(&mut self, key: &str, value: &str) -> Option<AffectedPrincipals> {
        affects_no_principal(match value {
            "" => self.values.remove(key),
            value => self.values.insert(key.to_owned(), value.to_owned()),
        })
    }

    fn remove_tenant(&mut self, name: &TenantName) -> AffectedPrincipals {
        self.tenants.remove(name);
        self.policies.remove(name);
        self.hierarchies.remove(name);
        self.devices.remove(name);
        self.lineages.remove(name);
        AffectedPrincipals::Tenant(name.clone())
    }

    fn change_device(&mut self, device: &DeviceDenial) -> Option<AffectedPrincipals> {
        let DeviceDenial { tenant, name, status, was_deleted } = device;
        self.tenants.get(tenant)?;
        let mut devices = self.devices.remove(tenant).unwrap_or_default();
        match device.is_empty() {
            true => devices.remove(name),
            false => devices.insert(name.clone(), (*status, *was_deleted)),
        };
        if !devices.is_empty() {
            self.devices.insert(tenant.clone(), devices);
        }
        Some(AffectedPrincipals::Credential(device_key(tenant, name)))
    }

    fn change_lineage(&mut self, change: &LineageChange) -> Option<AffectedPrincipals> {
        match change {
            LineageChange::Certificate(fingerprint, Some(id)) => {
                self.descendants.insert(descendant(*fingerprint, *id));
                Some(AffectedPrincipals::Credential(*fingerprint))
            }
            LineageChange::Certificate(fingerprint, None) => {
                self.descendants.remove(fingerprint);
                None
            }
            LineageChange::Definition(tenant, id, lineage) => {
                self.change_lineages(tenant, |lineages| lineages.define(*id, lineage.as_deref()));
                None
            }
            LineageChange::Exemption(tenant, subject, exemption) => {
                self.change_lineages(tenant, |lineages| lineages.exempt(subject, *exemption));
                Some(AffectedPrincipals::Certificates(tenant.clone()))
            }
            LineageChange::Gaps(gaps) => {
                self.gaps = gaps.as_slice().into();
                Some(AffectedPrincipals::All)
            }
        }
    }

    fn change_lineages(&mut self, tenant: &TenantName, change: impl FnOnce(&mut TenantLineages)) {
        let mut lineages = self.lineages.remove(tenant).unwrap_or_default();
        change(&mut lineages);
        if !lineages.is_empty() && self.tenants.contains_key(tenant) {
            self.lineages.insert(tenant.clone(), lineages);
        }
    }

    /// Affects no verdict, because policies are evaluated on each operation.
    fn change_policies(
        &mut self,
        tenant: &TenantName,
        change: impl FnOnce(&mut TenantPolicies),
    ) -> Option<AffectedPrincipals> {
        let mut policies = self.policies.remove(tenant).unwrap_or_default();
        change(Arc::make_mut(&mut policies));
        if !policies.is_empty() {
            self.policies.insert(tenant.clone(), policies);
        }
        None
    }

    /// Ignores changes for deleted tenants, because a snapshot also contains the rows of such tenants.
    pub fn change_hierarchy(
        &mut self,
        tenant: &TenantName,
        change: impl FnOnce(&mut AuthorityHierarchy),
    ) -> Option<AffectedPrincipals> {
        self.tenants.get(tenant)?;
        let hierarchy = Arc::make_mut(self.hierarchies.entry(tenant.clone()).or_default());
        change(hierarchy);
        if *hierarchy == AuthorityHierarchy::default() {
            self.hierarchies.remove(tenant);
        }
        Some(AffectedPrincipals::Certificates(tenant.clone()))
    }

    /// The authorities and revoked serial numbers of a tenant.
    pub fn hierarchy(&self, tenant: &TenantName) -> Option<&AuthorityHierarchy> {
        self.hierarchies.get(tenant).map(Arc::as_ref)
    }

    pub(crate) fn lineages(&self, tenant: &TenantName) -> Option<&TenantLineages> {
        self.lineages.get(tenant)
    }

    /// The lineage of the principal's certificate, if it has one or is marked as recorded.
    pub fn lineage_of(&self, principal: &Principal) -> Option<LineageId> {
        let mut fingerprints = principal.certificate().into_iter().chain(principal.twin());
        let entry: PackedEntry<[u8; 8]> = fingerprints.find_map(|one| self.descendants.get(&one))?;
        Some(LineageId(u64::from_ne_bytes(entry.value)))
    }

    /// The status of the principal's device, and [`DeviceDenial::was_deleted`].
    pub(crate) fn device(&self, principal: &Principal) -> (Status, bool) {
        let find = || self.devices.get(&principal.tenant)?.get(principal.device.as_ref()?).copied();
        find().unwrap_or((Status::ACTIVE, false))
    }

    /// The devices that are suspended or revoked, or were deleted after a recovery.
    pub fn denied_devices(&self) -> impl Iterator<Item = DeviceDenial> {
        self.devices.iter().flat_map(|(tenant, devices)| {
            devices.iter().map(|(name, &(status, was_deleted))| DeviceDenial {
                tenant: tenant.clone(),
                name: name.clone(),
                status,
                was_deleted,
            })
        })
    }

    pub(crate) fn gaps(&self) -> &[HistoryGap] {
        &self.gaps
    }

    /// The pruning horizon; see [`Change::Horizon`].
    pub fn horizon(&self) -> Millis {
        self.horizon
    }

    /// The authorities that are not deleted, by tenant and name.
    pub fn authorities(&self) -> impl Iterator<Item = &AuthorityView> {
        self.hierarchies.values().flat_map(|hierarchy| hierarchy.authorities())
    }

    /// Whether [`Change::DenialByDefault`] has taken effect.
    pub fn denies_by_default(&self) -> bool {
        self.denies_by_default
    }

    /// The policies of a tenant; `None` if it has none.
    pub fn policies(&self, tenant: &TenantName) -> Option<&Arc<TenantPolicies>> {
        self.policies.get(tenant)
    }

    /// Whether both views share the same policy storage: one is a clone of the other, and no policy has
    /// changed since.
    pub fn shares_policies(&self, other: &View) -> bool {
        self.policies.ptr_eq(&other.policies)
    }

    /// Like [`View::shares_policies`], for the values that [`View::setting`] reads.
    pub fn shares_settings(&self, other: &View) -> bool {
        self.values.ptr_eq(&other.values)
    }

    /// The effective value of a setting in a tenant. Nodes must enforce it, and it must not be a field of [`Settings`].
    pub fn setting(&self, setting: &Setting, tenant: &TenantName) -> &str {
        let own = self.values.get(&setting.scoped_key(Some(tenant)));
        own.or_else(|| self.values.get(setting.key)).map_or(setting.default, String::as_str)
    }

    /// Whether a [setting](View::setting) differs from its default in the cluster or in any tenant.
    pub fn is_changed_anywhere(&self, setting: &Setting) -> bool {
        let mut values = self.values.iter();
        values.any(|(key, value)| key.split('/').next() == Some(setting.key) && value != setting.default)
    }

    /// Whether a [setting](View::setting) is on.
    pub fn is_on(&self, setting: &Setting, tenant: &TenantName) -> bool {
        self.setting(setting, tenant) == ON
    }

    /// The value of a [setting](View::setting) that is a count or a size; `None` if it is unlimited.
    pub fn limit(&self, setting: &Setting, tenant: &TenantName) -> Option<u64> {
        setting.value_type.number(self.setting(setting, tenant))
    }

    /// The effective settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The TLS session ticket keys, as received.
    pub fn ticket_keys(&self) -> Option<&SealedTicketKeys> {
        self.ticket_keys.as_ref()
    }

    /// The broker nodes in the mesh, including this one, ordered by id.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    /// The drain request for broker nodes with this name, if any.
    pub fn drained(&self, name: &str) -> Option<&Drained> {
        self.drained.get(name)
    }

    /// The state of a tenant; `None` if it does not exist.
    pub fn tenant(&self, name: &TenantName) -> Option<State> {
        self.tenants.get(name).copied()
    }

    /// The number of tenants.
    pub fn tenant_count(&self) -> usize {
        self.tenants.len()
    }

    /// The denial of a credential, caused by its own state or its device's.
    pub fn denied(&self, fingerprint: &Fingerprint) -> Option<Denial> {
        self.denied.get(fingerprint)
    }

    /// Everything that the view denies, causes before their effects. The view keeps no deleted tenants, so only
    /// those in `tenants` are considered.
    pub fn denials(&self, tenants: &[TenantName]) -> impl Iterator<Item = Change> {
        let tenants = tenants.iter().filter_map(|name| {
            let state = self.tenant(name).unwrap_or(State::Deleted);
            state.is_denied().then(|| Change::Tenant { name: name.clone(), state, created: Millis(0) })
        });
        let paths =
            || self.hierarchies.iter().flat_map(|(tenant, hierarchy)| path_denials(tenant, hierarchy));
        let exemptions = paths().filter_map(|change| {
            let Change::Authority(AuthorityView { tenant, name, state, .. }) = change else { return None };
            let subject = format!("authority {tenant}/{name}");
            let exemption = self.lineages(&tenant).and_then(|lineages| lineages.exemption_of(&subject));
            (state >= State::Revoked)
                .then_some(Change::Lineage(LineageChange::Exemption(tenant, subject, exemption)))
        });
        let devices =
            self.denied_devices().filter(|device| device.status.state.is_denied()).map(Change::Device);
        let credentials = self.denied.iter().map(|entry| Change::Denied((*entry).into()));
        tenants.chain(exemptions).chain(paths()).chain(devices).chain(credentials)
    }

    /// The size of the denied set.
    pub fn denied_len(&self) -> usize {
        self.denied.len()
    }
}

/// Builds a view while its snapshot arrives, so that the changes need not be buffered.
#[derive(Debug)]
pub struct ViewBuilder {
    view: View,
    denied: PackedSetBuilder<PackedDenial>,
    descendants: PackedSetBuilder<[u8; 8]>,
}

impl ViewBuilder {
    /// Starts an empty view, which will share the memory of unchanged denials with `previous`.
    pub fn new(previous: &View) -> ViewBuilder {
        ViewBuilder {
            view: View::new(),
            denied: PackedSetBuilder::new(previous.denied.clone()),
            descendants: PackedSetBuilder::new(previous.descendants.clone()),
        }
    }

    /// Applies the next change of the snapshot.
    pub fn push(&mut self, change: &Change) {
        match change {
            Change::Denied(denial) => self.denied.insert(*denial),
            Change::Allowed(fingerprint) => self.denied.remove(fingerprint),
            Change::Lineage(LineageChange::Certificate(fingerprint, id)) => match id {
                Some(id) => self.descendants.insert(descendant(*fingerprint, *id)),
                None => self.descendants.remove(fingerprint),
            },
            other => _ = self.view.change(other),
        }
    }

    /// Returns the view, at the revision of the snapshot.
    pub fn finish(self, revision: Revision) -> View {
        View { revision, denied: self.denied.finish(), descendants: self.descendants.finish(), ..self.view }
    }
}

fn descendant(fingerprint: Fingerprint, id: LineageId) -> PackedEntry<[u8; 8]> {
    PackedEntry { fingerprint, value: id.0.to_ne_bytes() }
}

/// The denials in a hierarchy, after the intermediates through which they pass.
fn path_denials(tenant: &TenantName, hierarchy: &AuthorityHierarchy) -> impl Iterator<Item = Change> {
    let known = move |der: &[u8]| KnownIntermediate { tenant: tenant.clone(), der: der.to_vec() };
    // A lost authority may have been the only link between a denied CA and the certificates below it.
    let trusted = hierarchy.authorities().filter(|authority| !authority.signs);
    hierarchy
        .intermediates()
        .chain(trusted.map(|authority| &authority.der[..]))
        .map(known)
        .map(Change::Intermediate)
        .chain(hierarchy.denied_authorities().cloned().map(Change::Authority))
        .chain(hierarchy.revoked_serials().cloned().map(Change::SerialRevoked))
        .chain(hierarchy.issuer_holds().cloned().map(Box::new).map(Change::IssuerHold))
}

/// Discards the previous value of a change that affects no principal.
fn affects_no_principal<T>(_: T) -> Option<AffectedPrincipals> {
    None
}
