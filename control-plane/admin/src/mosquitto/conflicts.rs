//! Reasons in the cluster's state to refuse an import before anything changes.

use std::collections::BTreeMap;

use revoq_credentials::limits::{
    AUTHORITIES_PER_TENANT_MAX, POLICIES_PER_TENANT_MAX, POLICY_BYTES_PER_TENANT_MAX,
};
use revoq_credentials::{Policy, TenantName};
use revoq_proto::v1;

use super::listeners::Login;
use super::policies::{ANONYMOUS, DEFAULT, attachment_of};
use super::steps::{ClusterState, settings};
use super::users::USER_LABEL;
use super::{Installation, trust};

/// Returns the conflicts that no option overrides.
pub(crate) fn find(source: &Installation, cluster: &ClusterState) -> Vec<String> {
    let tenant = &cluster.tenant;
    let in_use = other_use(source, cluster).map(|what| {
        format!(
            "tenant {tenant} has {what}, which the import did not create; choose a new tenant with --tenant"
        )
    });
    let lacks_role = cluster.surroundings.is_none() && !settings(source, cluster).is_empty();
    let role =
        lacks_role.then(|| "only a cluster administrator can change the settings in the plan".to_owned());
    in_use
        .into_iter()
        .chain(role)
        .chain(removed_authorities(source, cluster))
        .chain(limits(source, cluster))
        .collect()
}

/// Finds something that would change the rights of imported clients, or whose rights the import would change.
fn other_use(source: &Installation, cluster: &ClusterState) -> Option<String> {
    let replaced = cluster.built_in_policies();
    for (name, (_, clients)) in cluster.policies.iter().filter(|(name, _)| !replaced.contains(name)) {
        let own = attachment_of(name).as_ref().map(v1::PolicyClients::from);
        if clients.iter().any(|clients| Some(clients) != own.as_ref()) {
            return Some(format!("an attachment of policy {name}"));
        }
    }
    let is_first = !cluster.policies.contains_key(DEFAULT);
    let mut others = cluster.devices.keys().filter(|name| cluster.label(name, USER_LABEL).is_none());
    if let Some(name) = others.find(|name| is_first || source.users.contains_key(name.as_str())) {
        return Some(format!("the device {name}"));
    }
    for (device, user) in &source.users {
        if cluster.passwords.get(&user.name).is_some_and(|password| password.device != device.as_str()) {
            return Some(format!("a password for {}", user.name));
        }
    }
    let is_imported = |it: &v1::Authority| source.authorities.iter().any(|own| own.der == it.certificate);
    let mut others = cluster.authorities.values().filter(|it| !it.name.starts_with(trust::PREFIX));
    if let Some(authority) = others.find(|it| is_imported(it) || (is_first && it.first_use.is_some())) {
        return Some(format!("the authority {}", authority.name));
    }
    cluster.has_topic_maps.then(|| "a topic map".to_owned())
}

/// Denying an authority can also deny the certificates of its successor, so the operator has to decide.
fn removed_authorities(source: &Installation, cluster: &ClusterState) -> Vec<String> {
    let is_removed = |it: &&v1::Authority| {
        it.name.starts_with(trust::PREFIX)
            && it.first_use.is_some()
            && matches!(it.state(), v1::State::Active | v1::State::Inactive)
            && !source.authorities.iter().any(|own| own.name == it.name && own.first_use.is_some())
    };
    let removed = cluster.authorities.values().filter(is_removed).map(|it| &it.name);
    removed
        .map(|name| format!("the source does not accept authority {name}; suspend or delete it first"))
        .collect()
}

/// Old policies are deleted after the new ones are applied, so both count.
fn limits(source: &Installation, cluster: &ClusterState) -> Vec<String> {
    let size = |name: &str, text| Some(Policy::parse(name.parse().ok()?, text).ok()?.size());
    let mut sizes: BTreeMap<_, _> = cluster
        .policies
        .iter()
        .map(|(name, (text, _))| (name.as_str(), size(name, text.as_str()).unwrap_or(0)))
        .collect();
    sizes.extend(source.policies.all().map(|it| (it.policy.name.as_str(), it.policy.size())));
    let new = source.authorities.iter().filter(|it| !cluster.authorities.contains_key(&it.name)).count();
    let patterns = "replace `user` blocks by `pattern` lines";
    let limits = [
        ("policies", sizes.len() as u64, POLICIES_PER_TENANT_MAX as u64, patterns),
        ("bytes of policies", sizes.values().sum(), POLICY_BYTES_PER_TENANT_MAX, patterns),
        (
            "authorities",
            (cluster.authorities.len() + new) as u64,
            AUTHORITIES_PER_TENANT_MAX,
            "list only your clients' CAs",
        ),
    ];
    let exceeded = limits.into_iter().filter(|(_, count, limit, _)| count > limit);
    exceeded
        .map(|(what, count, limit, remedy)| {
            format!("the tenant needs {count} {what}, but the limit is {limit}; {remedy}")
        })
        .collect()
}

/// Returns the ways in which the import would widen access in other tenants, or on other listeners.
pub(crate) fn wider_access(source: &Installation, cluster: &ClusterState) -> Vec<&'static str> {
    let changes_settings = !settings(source, cluster).is_empty();
    let has_others = cluster.surroundings.is_some_and(|it| it.has_other_tenants);
    let has_nodes = cluster.surroundings.is_none_or(|it| it.has_broker_nodes);
    let has_anonymous = source.listeners.anonymous_acl.is_some();
    let is_default = cluster.tenant == TenantName::default();
    let adds_anonymous = changes_settings || cluster.policies_named(ANONYMOUS).next().is_none();
    let needs_both =
        source.listeners.imported.iter().any(|it| it.requires_certificate && it.login == Login::Required);
    let adds_certificates = cluster.authorities.values().all(|it| it.first_use.is_none());
    let risks = [
        (
            changes_settings && has_others,
            "the settings in the plan also apply to the cluster's other tenants",
        ),
        (
            has_anonymous && changes_settings && !is_default,
            "listeners without `tenant` would accept anonymous clients into the tenant default",
        ),
        (
            has_anonymous && is_default && has_nodes && adds_anonymous,
            "the listeners of the existing broker nodes would accept anonymous clients too",
        ),
        (
            needs_both && has_nodes && adds_certificates,
            "the listeners of the existing broker nodes would not require both a certificate and a password",
        ),
    ];
    risks.into_iter().filter_map(|(applies, risk)| applies.then_some(risk)).collect()
}
