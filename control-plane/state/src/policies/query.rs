//! Policy queries.

use std::collections::BTreeSet;

use revoq_credentials::policy::built_in;
use revoq_credentials::{
    Attachment, DeviceName, Labels, Policy, PolicyName, TenantName, TenantPolicies, TopicMap,
};
use revoq_rows::{ReadError, Reader};

use super::keys;
use crate::format;
use crate::limits::{POLICIES_PER_TENANT_MAX, TOPIC_MAPS_PER_TENANT_MAX};
use crate::read::{row, rows};

/// The number of rows that a search reads before it resorts to a full scan.
const SAMPLE_ROWS: usize = 8;

/// Looks up a policy.
pub fn policy(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &PolicyName,
) -> Result<Option<Policy>, ReadError> {
    row(reader, &keys::policy(tenant, name))
}

/// The policies of a tenant, ordered by name. The number of policies per tenant is limited.
pub fn policies(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Policy>, ReadError> {
    rows(reader, keys::policies(tenant), usize::MAX)
}

/// The number of a tenant's policies, and their total [size](Policy::size).
pub fn policy_totals(reader: &dyn Reader, tenant: &TenantName) -> Result<(u64, u64), ReadError> {
    if let Some(totals) = row(reader, &keys::policy_totals(tenant))? {
        return Ok(totals);
    }
    let all = policies(reader, tenant)?;
    Ok((all.len() as u64, all.iter().map(Policy::size).sum()))
}

/// Whether any client of a tenant may connect.
pub fn is_connect_allowed(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(find_attached(reader, tenant, Policy::allows_connect)?.is_some() || awaits_allow_all(reader, tenant)?)
}

/// Whether a policy other than `allow-all` is in force.
pub fn is_restricted(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(find_attached(reader, tenant, restricts)?.is_some())
}

pub(super) fn restricts(policy: &Policy) -> bool {
    policy.has_statements() && !built_in::is_allow_all(policy)
}

/// Whether a tenant is open because the upgrade to 0.8.0 is unfinished. Queries give it the `allow-all` that it will get.
fn awaits_allow_all(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(!format::has_safe_defaults(reader)? && !are_policies_in_force(reader, tenant)?)
}

fn add_awaited(
    policies: &mut TenantPolicies,
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    if !policies.are_in_force() && awaits_allow_all(reader, tenant)? {
        let policy = built_in::allow_all();
        policies.attach(policy.name.clone(), Attachment::Tenant);
        policies.set(policy);
    }
    Ok(())
}

/// See [`TenantPolicies::are_in_force`].
pub fn are_policies_in_force(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(find_attached(reader, tenant, Policy::has_statements)?.is_some())
}

/// Finds an attached policy. The likeliest policies are read first, so that the usual cost does not grow with
/// their number.
fn find_attached(
    reader: &dyn Reader,
    tenant: &TenantName,
    is_wanted: fn(&Policy) -> bool,
) -> Result<Option<(Attachment, Policy)>, ReadError> {
    if attachment_count(reader, tenant)? == 0 {
        return Ok(None);
    }
    // A few policies can have thousands of attachments.
    let sample: Vec<Policy> = rows(reader, keys::policies(tenant), SAMPLE_ROWS)?;
    if sample.len() < SAMPLE_ROWS && !sample.iter().any(is_wanted) {
        return Ok(None);
    }
    let of_tenant = keys::attached(tenant, &Attachment::Tenant);
    let all = keys::attachments(tenant);
    let mut seen = BTreeSet::new();
    for (prefix, limit) in [(of_tenant, usize::MAX), (all.clone(), SAMPLE_ROWS), (all, usize::MAX)] {
        let attached: Vec<(Attachment, PolicyName)> = rows(reader, prefix, limit)?;
        // Labels sort after devices.
        for (attachment, name) in attached.into_iter().rev() {
            if seen.insert(name.clone())
                && let Some(found) = policy(reader, tenant, &name)?.filter(is_wanted)
            {
                return Ok(Some((attachment, found)));
            }
        }
    }
    Ok(None)
}

/// The attachments of a tenant's policies, or of one policy. A limit bounds their number.
pub fn attachments(
    reader: &dyn Reader,
    tenant: &TenantName,
    policy: Option<&PolicyName>,
) -> Result<Vec<(Attachment, PolicyName)>, ReadError> {
    let mut all: Vec<(Attachment, PolicyName)> = rows(reader, keys::attachments(tenant), usize::MAX)?;
    all.retain(|(_, name)| policy.is_none_or(|policy| policy == name));
    Ok(all)
}

/// The names of the policies with this attachment, sorted.
pub fn attached(
    reader: &dyn Reader,
    tenant: &TenantName,
    attachment: &Attachment,
) -> Result<Vec<PolicyName>, ReadError> {
    let found: Vec<(Attachment, PolicyName)> =
        rows(reader, keys::attached(tenant, attachment), POLICIES_PER_TENANT_MAX)?;
    Ok(found.into_iter().map(|(_, policy)| policy).collect())
}

/// The number of policy attachments in a tenant.
pub fn attachment_count(reader: &dyn Reader, tenant: &TenantName) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::attachment_count(tenant))?.unwrap_or_default())
}

/// A tenant's topic maps, ordered by client-side prefix. A limit bounds their number.
pub fn topic_maps(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<TopicMap>, ReadError> {
    rows(reader, keys::topic_maps(tenant), TOPIC_MAPS_PER_TENANT_MAX)
}

/// A tenant's policies, attachments and topic maps, as broker nodes see them.
pub fn policies_in_force(reader: &dyn Reader, tenant: &TenantName) -> Result<TenantPolicies, ReadError> {
    let mut all = TenantPolicies::default();
    for policy in policies(reader, tenant)? {
        all.set(policy);
    }
    for (attachment, policy) in attachments(reader, tenant, None)? {
        all.attach(policy, attachment);
    }
    for map in topic_maps(reader, tenant)? {
        all.set_map(map);
    }
    add_awaited(&mut all, reader, tenant)?;
    Ok(all)
}

/// The part of [`policies_in_force`] that decides for one client.
pub fn policies_of_client(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: Option<&DeviceName>,
    labels: &Labels,
) -> Result<TenantPolicies, ReadError> {
    let mut part = TenantPolicies::default();
    add_policies_of_client(&mut part, reader, tenant, device, labels)?;
    Ok(part)
}

/// Extends a result of [`policies_of_client`] so that it decides for another client of the tenant too. It reads no
/// policy that `part` already has.
pub fn add_policies_of_client(
    part: &mut TenantPolicies,
    reader: &dyn Reader,
    tenant: &TenantName,
    device: Option<&DeviceName>,
    labels: &Labels,
) -> Result<(), ReadError> {
    for map in topic_maps(reader, tenant)? {
        part.set_map(map);
    }
    for attachment in TenantPolicies::attachments_of(device, labels) {
        for name in attached(reader, tenant, &attachment)? {
            if part.get(&name).is_none()
                && let Some(policy) = policy(reader, tenant, &name)?
            {
                part.set(policy);
            }
            part.attach(name, attachment.clone());
        }
    }
    add_awaited(part, reader, tenant)
}

/// The [condition](crate::Command::condition) for replacing this policy, or for creating one.
pub fn policy_digest(stored: Option<&Policy>) -> revoq_credentials::Fingerprint {
    revoq_credentials::Fingerprint::of(&revoq_rows::encode(&stored))
}
