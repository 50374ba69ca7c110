//! Policies, attachments and topic maps.

use revoq_credentials::{
    Attachment, Change, DeviceName, Feature, Policy, PolicyName, Refusal, TenantName, TopicMap,
};
use revoq_rows::ReadError;

use super::command::PolicyAttachment;
use super::{keys, query};
use crate::error::Error;
use crate::format::KeptDefault;
use crate::limits::{
    ATTACHMENTS_PER_TENANT_MAX, POLICIES_PER_ATTACHMENT_MAX, POLICIES_PER_TENANT_INITIAL,
    POLICIES_PER_TENANT_MAX, POLICY_BYTES_PER_TENANT_MAX, TOPIC_MAPS_PER_TENANT_MAX,
};
use crate::read::expect_found;
use crate::tenants;
use crate::transaction::{CommandTransaction, OperationResult, check_limit};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: &Policy,
    attachment: Option<&Attachment>,
    beside: Option<&PolicyAttachment>,
) -> Result<OperationResult, Error> {
    tenants::apply::expect_usable(transaction, tenant)?;
    transaction.choose(&KeptDefault::OpenTenant(tenant.clone(), policy.name.clone()))?;
    let before = query::policy(transaction, tenant, &policy.name)?;
    update_totals(transaction, tenant, before.as_ref(), Some(policy))?;
    let mut changed = before.as_ref() != Some(policy);
    if changed {
        transaction.put(keys::policy(tenant, &policy.name), policy);
        transaction.changes.push(Change::Policy(tenant.clone(), policy.clone()));
    }
    if let Some(attachment) = attachment {
        changed |= attach(transaction, tenant, &policy.name, attachment)?;
    }
    if let Some(PolicyAttachment { policy: other, attachment }) = beside {
        expect_policy(transaction, tenant, other)?;
        if attach(transaction, tenant, other, attachment)? {
            changed = true;
            transaction.audit(subject(tenant, other)).detail(format!("for {attachment}"));
        }
    }
    let detail = attachment.map_or_default(|attachment| format!("for {attachment}"));
    let before = before.as_ref().map_or_default(on_one_line);
    transaction.audit(subject(tenant, &policy.name)).before(before).after(on_one_line(policy)).detail(detail);
    Ok(OperationResult::one_if(changed))
}

/// Stores a new policy with one attachment, without an audit entry. No limit applies, because an upgrade must not fail.
pub(crate) fn insert(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: &Policy,
    attachment: &Attachment,
) -> Result<(), ReadError> {
    if transaction.uses(Feature::FilteredSubscriptions)? {
        let (count, bytes) = query::policy_totals(transaction, tenant)?;
        transaction.put(keys::policy_totals(tenant), &(count + 1, bytes + policy.size()));
    }
    transaction.put(keys::policy(tenant, &policy.name), policy);
    transaction.changes.push(Change::Policy(tenant.clone(), policy.clone()));
    insert_attachment(transaction, tenant, &policy.name, attachment)
}

/// Accounts for a policy that is about to be added, replaced or deleted, and enforces the tenant's limits.
fn update_totals(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    before: Option<&Policy>,
    after: Option<&Policy>,
) -> Result<(), Error> {
    let remedy = "delete policies of the tenant that are not used";
    let has_totals = transaction.uses(Feature::FilteredSubscriptions)?;
    let (count, bytes) = query::policy_totals(transaction, tenant)?;
    if before.is_none() {
        let limit = if has_totals { POLICIES_PER_TENANT_MAX } else { POLICIES_PER_TENANT_INITIAL };
        check_limit("policies_per_tenant_max", count, limit as u64, remedy)?;
    }
    if has_totals {
        let removed = before.map_or(0, Policy::size);
        let added = after.map_or(0, Policy::size);
        let bytes = (bytes + added).saturating_sub(removed);
        if added > removed && bytes > POLICY_BYTES_PER_TENANT_MAX {
            return Err(
                Refusal::limit("policy_bytes_per_tenant_max", POLICY_BYTES_PER_TENANT_MAX, remedy).into()
            );
        }
        let count = (count + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        transaction.put(keys::policy_totals(tenant), &(count, bytes));
    }
    Ok(())
}

pub(crate) fn set_attachment(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: &PolicyName,
    attachment: &Attachment,
    attached: bool,
) -> Result<OperationResult, Error> {
    expect_policy(transaction, tenant, policy)?;
    transaction.choose(&KeptDefault::OpenTenant(tenant.clone(), policy.clone()))?;
    let changed = if attached {
        attach(transaction, tenant, policy, attachment)?
    } else {
        detach(transaction, tenant, policy, attachment)?
    };
    transaction.audit(subject(tenant, policy)).detail(format!("for {attachment}"));
    Ok(OperationResult::one_if(changed))
}

pub(crate) fn delete(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &PolicyName,
) -> Result<OperationResult, Error> {
    let policy = expect_policy(transaction, tenant, name)?;
    transaction.choose(&KeptDefault::OpenTenant(tenant.clone(), name.clone()))?;
    for (attachment, _) in query::attachments(transaction, tenant, Some(name))? {
        detach(transaction, tenant, name, &attachment)?;
    }
    update_totals(transaction, tenant, Some(&policy), None)?;
    remove(transaction, tenant, name);
    transaction.audit(subject(tenant, name)).before(on_one_line(&policy));
    Ok(OperationResult::one())
}

pub(crate) fn set_topic_map(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    map: &TopicMap,
    set: bool,
) -> Result<OperationResult, Error> {
    tenants::apply::expect_usable(transaction, tenant)?;
    let maps = query::topic_maps(transaction, tenant)?;
    let before = maps.iter().find(|other| other.key() == map.key());
    let key = keys::topic_map(tenant, map);
    let changed = match (before, set) {
        (None, false) => return Err(Refusal::not_found("topic map", &map.theirs()).into()),
        (Some(before), false) => {
            transaction.delete(key);
            transaction.changes.push(Change::TopicMapGone(tenant.clone(), before.clone()));
            true
        }
        (Some(before), true) if before == map => false,
        (_, true) => {
            let others = (maps.len() - usize::from(before.is_some())) as u64;
            let remedy = "delete topic maps that are not used";
            check_limit("topic_maps_per_tenant_max", others, TOPIC_MAPS_PER_TENANT_MAX as u64, remedy)?;
            transaction.put(key, map);
            transaction.changes.push(Change::TopicMap(tenant.clone(), map.clone()));
            true
        }
    };
    transaction
        .audit(format!("topic map {tenant}/{}", map.theirs()))
        .before(before.map_or_default(TopicMap::ours))
        .after(if set { map.ours() } else { String::new() });
    Ok(OperationResult::one_if(changed))
}

/// Detaches a deleted device's policies, so that a later device with its name does not inherit them.
pub(crate) fn detach_all_from_device(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<(), ReadError> {
    let attachment = Attachment::Device(device.clone());
    for policy in query::attached(transaction, tenant, &attachment)? {
        detach(transaction, tenant, &policy, &attachment)?;
    }
    Ok(())
}

/// Removes a deleted tenant's policies, attachments and topic maps. Broker nodes infer these removals from
/// the event that deletes the tenant.
pub(crate) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for (attachment, policy) in query::attachments(transaction, tenant, None)? {
        transaction.delete(keys::attachment(tenant, &attachment, &policy));
    }
    for policy in query::policies(transaction, tenant)? {
        transaction.delete(keys::policy(tenant, &policy.name));
    }
    for map in query::topic_maps(transaction, tenant)? {
        transaction.delete(keys::topic_map(tenant, &map));
    }
    transaction.delete(keys::attachment_count(tenant));
    if transaction.uses(Feature::FilteredSubscriptions)? {
        transaction.delete(keys::policy_totals(tenant));
    }
    if transaction.exists(&keys::last_configured(tenant))? {
        transaction.delete(keys::last_configured(tenant));
    }
    Ok(())
}

/// Returns `false` if the policy was already attached.
fn attach(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: &PolicyName,
    attachment: &Attachment,
) -> Result<bool, Error> {
    if let Attachment::Device(device) = attachment {
        expect_found(
            tenants::query::device(transaction, tenant, device)?,
            "device",
            &format!("{tenant}/{device}"),
        )?;
    }
    let key = keys::attachment(tenant, attachment, policy);
    if transaction.exists(&key)? {
        return Ok(false);
    }
    let existing = query::attachment_count(transaction, tenant)?;
    let remedy = "attach policies to labels, which many devices have in common";
    check_limit("attachments_per_tenant_max", existing, ATTACHMENTS_PER_TENANT_MAX, remedy)?;
    let others = query::attached(transaction, tenant, attachment)?.len() as u64;
    let remedy = "merge some of the policies that are attached there";
    check_limit("policies_per_attachment_max", others, POLICIES_PER_ATTACHMENT_MAX as u64, remedy)?;
    insert_attachment(transaction, tenant, policy, attachment)?;
    Ok(true)
}

fn insert_attachment(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: &PolicyName,
    attachment: &Attachment,
) -> Result<(), ReadError> {
    let existing = query::attachment_count(transaction, tenant)?;
    transaction.put(keys::attachment(tenant, attachment, policy), &(attachment, policy));
    transaction.put(keys::attachment_count(tenant), &(existing + 1));
    transaction.changes.push(Change::Attached(tenant.clone(), policy.clone(), attachment.clone()));
    Ok(())
}

/// Returns `false` if the policy was not attached.
fn detach(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    policy: &PolicyName,
    attachment: &Attachment,
) -> Result<bool, ReadError> {
    let key = keys::attachment(tenant, attachment, policy);
    if !transaction.exists(&key)? {
        return Ok(false);
    }
    let existing = query::attachment_count(transaction, tenant)?;
    transaction.delete(key);
    transaction.put(keys::attachment_count(tenant), &existing.saturating_sub(1));
    transaction.changes.push(Change::Detached(tenant.clone(), policy.clone(), attachment.clone()));
    Ok(true)
}

fn remove(transaction: &mut CommandTransaction<'_>, tenant: &TenantName, name: &PolicyName) {
    transaction.delete(keys::policy(tenant, name));
    transaction.changes.push(Change::PolicyGone(tenant.clone(), name.clone()));
}

fn expect_policy(
    transaction: &CommandTransaction<'_>,
    tenant: &TenantName,
    name: &PolicyName,
) -> Result<Policy, Error> {
    Ok(expect_found(query::policy(transaction, tenant, name)?, "policy", &format!("{tenant}/{name}"))?)
}

fn subject(tenant: &TenantName, name: &PolicyName) -> String {
    format!("policy {tenant}/{name}")
}

/// Formats a policy on one line for the audit log.
fn on_one_line(policy: &Policy) -> String {
    policy.lines().collect::<Vec<_>>().join("; ")
}
