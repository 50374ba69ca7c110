//! Creates tenants and devices.

pub(crate) mod labels;

use revoq_credentials::{
    AuthorityName, Change, Device, DeviceName, Labels, Refusal, State, Status, Tenant, TenantName,
};
use revoq_rows::ReadError;

use super::rows::TenantRowCounts;
use super::{keys, query};
use crate::counts;
use crate::error::Error;
use crate::limits::{LABELS_PER_DEVICE_MAX, TENANTS_MAX};
use crate::read::{expect_found, row};
use crate::transaction::{CommandTransaction, OperationResult, check_limit};

pub(crate) const NAMES_ARE_NOT_USED_TWICE: &str =
    "it was deleted, and names are not used twice; give another name";

pub(crate) fn create_tenant(
    transaction: &mut CommandTransaction<'_>,
    name: &TenantName,
) -> Result<OperationResult, Error> {
    if let Some(tenant) = row::<Tenant>(transaction, &keys::tenant(name))? {
        let remedy = match tenant.status.state {
            State::Deleted => NAMES_ARE_NOT_USED_TWICE,
            _ => "give another name",
        };
        return Err(Refusal::exists("tenant", name, remedy).into());
    }
    let existing = counts::counts(transaction)?.tenants;
    check_limit("tenants_max", existing, TENANTS_MAX, "delete tenants that are not used")?;
    let tenant = Tenant { name: name.clone(), status: Status::ACTIVE, created: transaction.time };
    transaction.put(keys::tenant(name), &tenant);
    transaction.count(|counts| counts.tenants += 1)?;
    let change = Change::Tenant { name: name.clone(), state: State::Active, created: tenant.created };
    transaction.changes.push(change);
    created(transaction, format!("tenant {name}"), String::new());
    Ok(OperationResult::one())
}

pub(crate) fn create_device(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &DeviceName,
    labels: &Labels,
) -> Result<OperationResult, Error> {
    expect_usable(transaction, tenant)?;
    if transaction.exists(&keys::device(tenant, name))? {
        return Err(Refusal::exists("device", &format!("{tenant}/{name}"), "give another name").into());
    }
    check_labels(labels)?;
    add_device(transaction, tenant, name, labels, None)?;
    let labels: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    created(transaction, format!("device {tenant}/{name}"), labels.join(" "));
    Ok(OperationResult::one())
}

/// Refuses more labels than a device may have.
pub(crate) fn check_labels(labels: &Labels) -> Result<(), Refusal> {
    if labels.len() > LABELS_PER_DEVICE_MAX {
        let limit = LABELS_PER_DEVICE_MAX as u64;
        return Err(Refusal::limit("labels_per_device_max", limit, "give fewer labels"));
    }
    Ok(())
}

/// Writes a new device. For `made_by`, see [`Device`].
pub(crate) fn add_device(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &DeviceName,
    labels: &Labels,
    made_by: Option<&AuthorityName>,
) -> Result<Device, ReadError> {
    let device = Device {
        tenant: tenant.clone(),
        name: name.clone(),
        labels: labels.clone(),
        status: Status::ACTIVE,
        created: transaction.time,
        certificates: 0,
        made_by: made_by.cloned(),
    };
    transaction.put(keys::device(tenant, name), &device);
    for (key, value) in labels {
        transaction.put(keys::label(tenant, key, value, name), name);
    }
    transaction.count(|counts| counts.devices += 1)?;
    transaction.count_tenant(tenant, |counts| counts.devices += 1)?;
    transaction.grown_tenant = Some(tenant.clone());
    Ok(device)
}

/// Refuses a tenant that does not exist or no longer accepts additions.
pub(crate) fn expect_usable(transaction: &CommandTransaction<'_>, name: &TenantName) -> Result<(), Error> {
    let tenant = expect_found(query::tenant(transaction, name)?, "tenant", name.as_str())?;
    if tenant.status.state == State::Revoked {
        return Err(Refusal::precondition(
            format!("tenant {name}"),
            "is revoked",
            "create another one; nothing can be added to this one",
        )
        .into());
    }
    Ok(())
}

pub(crate) fn created(transaction: &mut CommandTransaction<'_>, subject: String, detail: String) {
    let after = State::Active.to_string();
    transaction.audit(subject).after(after).detail(detail);
}

impl CommandTransaction<'_> {
    /// Changes the counts of a tenant.
    pub(crate) fn count_tenant(
        &mut self,
        tenant: &TenantName,
        change: impl FnOnce(&mut TenantRowCounts),
    ) -> Result<(), ReadError> {
        let mut counts = query::tenant_counts(self, tenant)?;
        change(&mut counts);
        self.put(keys::tenant_counts(tenant), &counts);
        Ok(())
    }
}
