//! Orders the changes that turn a tenant into the imported installation.
//!
//! An import can stop after any step, so no prefix of the steps may grant more than the source. The first
//! matching statement decides, so the beginning of a client's statements never allows more than all of them.
//! Policies are therefore added in evaluation order, and removed in the opposite order. A device moves from one
//! complete `user` block to another by a single label change.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::TenantName;
use revoq_credentials::policy::built_in;
use revoq_proto::v1;
use serde::Serialize;

use super::Installation;
use super::policies::{ANONYMOUS, AttachedPolicy, BLOCK, PATTERNS, attachment_of};
use super::users::{ACL_LABEL, PASSWORD_LABEL, USER_LABEL};

/// The values of [`PASSWORD_LABEL`] while a password is being replaced, and after it is disabled.
const CHANGING: &str = "changing";
const REMOVED: &str = "removed";

/// Labels by key.
pub(crate) type LabelTexts = BTreeMap<String, String>;

/// The state of the target tenant and its cluster. Maps are keyed by name.
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    pub(crate) tenant: TenantName,
    pub(crate) has_tenant: bool,
    pub(crate) has_topic_maps: bool,
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) devices: BTreeMap<String, v1::Device>,
    pub(crate) passwords: BTreeMap<String, v1::Password>,
    /// The text and the attachments of each policy.
    pub(crate) policies: BTreeMap<String, (String, Vec<v1::PolicyClients>)>,
    pub(crate) authorities: BTreeMap<String, v1::Authority>,
    pub(crate) bridges: BTreeSet<String>,
    /// Why the bridges could not be listed.
    pub(crate) bridge_error: Option<String>,
    /// `None` for a tenant's administrator, who cannot see them or change cluster settings.
    pub(crate) surroundings: Option<Surroundings>,
}

/// The parts of the cluster that an import can affect outside its tenant and listeners.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Surroundings {
    pub(crate) has_other_tenants: bool,
    pub(crate) has_broker_nodes: bool,
}

impl ClusterState {
    pub(super) fn setting(&self, key: &str) -> &str {
        self.settings.get(key).map_or("", String::as_str)
    }

    /// The value of a device's label.
    pub(super) fn label(&self, device: &str, key: &str) -> Option<&str> {
        let label = self.devices.get(device)?.labels.iter().find(|label| label.key == key)?;
        Some(&label.value)
    }

    /// Whether the text of this policy must be known, because an import manages it.
    pub(crate) fn needs_text(policy: &str) -> bool {
        attachment_of(policy).is_some() || built_in::NAMES.contains(&policy)
    }

    /// The names of the built-in policies that the tenant has, or gets when it is created. The import replaces them.
    pub(super) fn built_in_policies(&self) -> Vec<String> {
        if !self.has_tenant {
            return built_in::initial().iter().map(|it| it.policy.name.to_string()).collect();
        }
        let is_unchanged = |name: &&str| {
            let (Some(usual), Some((text, clients))) = (built_in::find(name), self.policies.get(*name))
            else {
                return false;
            };
            *text == usual.policy.to_string() && clients.iter().all(|it| *it == (&usual.clients).into())
        };
        built_in::NAMES.into_iter().filter(is_unchanged).map(String::from).collect()
    }

    fn is_revoked(&self, device: &str) -> bool {
        self.devices.get(device).is_some_and(|it| it.state() == v1::State::Revoked)
    }

    pub(super) fn has(&self, wanted: &AttachedPolicy) -> bool {
        let found = self.policies.get(wanted.policy.name.as_str());
        found.is_some_and(|(text, clients)| !clients.is_empty() && *text == wanted.policy.to_string())
    }

    /// The names of the policies with this prefix, the last one first.
    pub(super) fn policies_named<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        self.policies.keys().rev().filter(move |name| name.starts_with(prefix))
    }
}

/// One change.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub(crate) enum Step {
    CreateTenant,
    ApplyPolicy {
        name: String,
        text: String,
        #[serde(skip)]
        clients: v1::PolicyClients,
    },
    DeletePolicy {
        name: String,
    },
    CreateDevice {
        name: String,
        labels: LabelTexts,
    },
    LabelDevice {
        name: String,
        set: LabelTexts,
        remove: Vec<String>,
    },
    SetPassword {
        username: String,
        device: String,
        #[serde(skip)]
        verifier: Box<v1::Verifier>,
    },
    DeletePassword {
        username: String,
    },
    /// Replaces a password by one that nothing matches, and keeps its state.
    DisablePassword {
        username: String,
        device: String,
    },
    TrustAuthority {
        name: String,
        #[serde(skip)]
        certificate: Vec<u8>,
    },
    ImportCrl {
        name: String,
        #[serde(skip)]
        crl: Vec<u8>,
        #[serde(skip)]
        issuer: Vec<u8>,
    },
    RegisterOnFirstUse {
        name: String,
        #[serde(skip)]
        rule: v1::FirstUse,
    },
    SetSetting {
        key: &'static str,
        before: String,
        value: &'static str,
    },
    ConfigureBridge {
        name: String,
        url: String,
        topics: Vec<String>,
        /// As flags of `bridge create`.
        options: String,
        is_new: bool,
        #[serde(skip)]
        request: Box<(v1::ConfigureBridgeRequest, v1::BridgeOptions)>,
    },
    /// Waits until the earlier steps are in force on every broker node.
    Fence,
}

/// Returns the steps in batches. The steps of one batch may run in any order.
pub(crate) fn plan(source: &Installation, cluster: &ClusterState) -> Vec<Vec<Step>> {
    let policies = &source.policies;
    let missing = |wanted: &AttachedPolicy| (!cluster.has(wanted)).then(|| apply(wanted));
    let old_shared: Vec<_> =
        cluster.policies_named(ANONYMOUS).chain(cluster.policies_named(PATTERNS)).collect();
    let replaces_shared =
        old_shared.len() != policies.shared.len() || !policies.shared.iter().all(|it| cluster.has(it));
    let blocks: BTreeSet<_> = policies.blocks.iter().map(|it| it.policy.name.as_str()).collect();

    let mut batches = one_by_one((!cluster.has_tenant).then_some(Step::CreateTenant));
    batches.extend(one_by_one(missing(&policies.default)));
    batches.extend(one_by_one(cluster.built_in_policies().iter().map(|name| delete(name))));
    batches.extend(removed_passwords(source, cluster));
    batches.extend(one_by_one(authorities(source, cluster)));
    batches.extend(one_by_one(old_shared.into_iter().filter(|_| replaces_shared).map(|name| delete(name))));
    batches.push(policies.blocks.iter().filter_map(missing).collect());
    // A broker node looks up passwords and labels at a replica, which can be ahead of the node's policies.
    batches.push(vec![Step::Fence]);
    batches.extend(devices(source, cluster));
    let unused = cluster.policies_named(BLOCK).filter(|name| !blocks.contains(name.as_str()));
    // Each deletion scans all attachments, so concurrent ones would delay other commands.
    batches.extend(one_by_one(unused.map(|name| delete(name))));
    batches.extend(one_by_one(policies.shared.iter().filter(|_| replaces_shared).map(apply)));
    batches.push(first_use_rules(source, cluster));
    batches.extend(one_by_one(settings(source, cluster)));
    batches.push(vec![Step::Fence]);
    batches.retain(|batch| !batch.is_empty());
    batches
}

fn one_by_one(steps: impl IntoIterator<Item = Step>) -> Vec<Vec<Step>> {
    steps.into_iter().map(|step| vec![step]).collect()
}

pub(super) fn apply(AttachedPolicy { policy, clients }: &AttachedPolicy) -> Step {
    Step::ApplyPolicy { name: policy.name.to_string(), text: policy.to_string(), clients: clients.into() }
}

fn delete(name: &str) -> Step {
    Step::DeletePolicy { name: name.to_owned() }
}

/// Withdraws the passwords of imported users that have left the password file, in three batches.
///
/// Deleting a denied password would forget its denial, so it is kept. A suspended one is replaced by one that
/// nothing matches, so that a reactivation does not admit a removed user.
fn removed_passwords(source: &Installation, cluster: &ClusterState) -> [Vec<Step>; 3] {
    let mut before = Vec::new();
    let mut passwords = Vec::new();
    let mut after = Vec::new();
    for password @ v1::Password { username, device, .. } in cluster.passwords.values() {
        let is_removed = source.users.get(device.as_str()).is_none_or(|user| user.verifier.is_none());
        let Some(label) = cluster.label(device, PASSWORD_LABEL).filter(|_| is_removed) else { continue };
        match password.state() {
            v1::State::Revoked => {}
            v1::State::Suspended if label == REMOVED || cluster.is_revoked(device) => {}
            v1::State::Suspended => {
                before.push(label_password(device, CHANGING));
                passwords.push(Step::DisablePassword { username: username.clone(), device: device.clone() });
                after.push(label_password(device, REMOVED));
            }
            _ => passwords.push(Step::DeletePassword { username: username.clone() }),
        }
    }
    [before, passwords, after]
}

fn label_password(device: &str, value: &str) -> Step {
    let set = [(PASSWORD_LABEL.to_owned(), value.to_owned())].into();
    Step::LabelDevice { name: device.to_owned(), set, remove: Vec::new() }
}

/// Returns three batches: the devices, their passwords, and their final labels.
fn devices(source: &Installation, cluster: &ClusterState) -> [Vec<Step>; 3] {
    let mut before = Vec::new();
    let mut passwords = Vec::new();
    let mut after = Vec::new();
    let suspended = cluster.passwords.values().filter(|it| it.state() == v1::State::Suspended);
    let kept: BTreeSet<_> = suspended.map(|it| it.device.as_str()).collect();
    let relabel = |name: &str, labels| relabel(cluster, name, labels, kept.contains(name));
    for (device, user) in &source.users {
        let name = device.to_string();
        let labels: LabelTexts =
            user.labels.iter().map(|(key, value)| ((*key).into(), value.clone())).collect();
        let existing = cluster.devices.get(&name);
        let password = cluster.passwords.get(&user.name);
        let is_revoked =
            cluster.is_revoked(&name) || password.is_some_and(|it| it.state() == v1::State::Revoked);
        let is_current = password.is_some()
            && cluster.label(&name, PASSWORD_LABEL) == labels.get(PASSWORD_LABEL).map(String::as_str);
        if let Some(verifier) = user.verifier.as_ref().filter(|_| !is_revoked && !is_current) {
            let username = user.name.clone();
            let verifier = Box::new(verifier.into());
            passwords.push(Step::SetPassword { username, device: name.clone(), verifier });
            if password.is_some() {
                // The old password must not get the new rights, and the label must not vouch for either.
                before.push(label_password(&name, CHANGING));
                after.extend(relabel(&name, labels));
                continue;
            }
        }
        match existing {
            Some(_) => before.extend(relabel(&name, labels)),
            None => before.push(Step::CreateDevice { name, labels }),
        }
    }
    let others = cluster.devices.keys().filter(|name| !source.users.contains_key(name.as_str()));
    let imported = others.filter(|name| cluster.label(name, USER_LABEL).is_some());
    after.extend(imported.filter_map(|name| relabel(name, LabelTexts::new())));
    [before, passwords, after]
}

fn relabel(cluster: &ClusterState, name: &str, mut set: LabelTexts, keeps_password: bool) -> Option<Step> {
    let is_obsolete = |key: &&str| cluster.label(name, key).is_some() && !set.contains_key(*key);
    let remove: Vec<_> = [ACL_LABEL]
        .into_iter()
        .chain((!keeps_password).then_some(PASSWORD_LABEL))
        .filter(is_obsolete)
        .map(String::from)
        .collect();
    set.retain(|key, value| cluster.label(name, key) != Some(value.as_str()));
    (!set.is_empty() || !remove.is_empty()).then(|| Step::LabelDevice { name: name.to_owned(), set, remove })
}

/// Trusts the CAs and imports their CRLs. No certificate is accepted before [`first_use_rules`].
fn authorities(source: &Installation, cluster: &ClusterState) -> Vec<Step> {
    let new = source.authorities.iter().filter(|it| !cluster.authorities.contains_key(&it.name));
    let trust = new.map(|it| Step::TrustAuthority { name: it.name.clone(), certificate: it.der.clone() });
    let crls = source.authorities.iter().filter_map(|it| {
        Some(Step::ImportCrl { name: it.name.clone(), crl: it.crl.clone()?, issuer: it.der.clone() })
    });
    trust.chain(crls).collect()
}

fn first_use_rules(source: &Installation, cluster: &ClusterState) -> Vec<Step> {
    let changed = source.authorities.iter().filter(|wanted| {
        cluster.authorities.get(&wanted.name).is_none_or(|found| found.first_use != wanted.first_use)
    });
    changed
        .filter_map(|it| {
            Some(Step::RegisterOnFirstUse { name: it.name.clone(), rule: it.first_use.clone()? })
        })
        .collect()
}

/// The smallest change of the cluster settings that lets the listeners accept their clients.
pub(super) fn settings(source: &Installation, cluster: &ClusterState) -> Vec<Step> {
    let listeners = &source.listeners;
    let certificate = cluster.setting("client_certificate");
    let anonymous = cluster.setting("anonymous");
    let relaxes = certificate == "required" && listeners.imported.iter().any(|it| !it.requires_certificate);
    let requests = certificate == "off" && !listeners.trust.is_empty();
    let wanted = match (anonymous, listeners.anonymous_acl.is_some()) {
        ("refuse", true) => Some("allow"),
        ("allow" | "unchecked", false) if relaxes => Some("refuse"),
        ("unchecked", _) if listeners.password_file.is_some() => Some("allow"),
        _ => None,
    };
    let set = |key, value| Step::SetSetting { key, before: cluster.setting(key).to_owned(), value };
    let optional = (relaxes || requests).then(|| set("client_certificate", "optional"));
    wanted.map(|value| set("anonymous", value)).into_iter().chain(optional).collect()
}
