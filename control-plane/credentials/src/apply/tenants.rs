//! Creating tenants, authorities and devices.

use crate::event::Change;
use crate::features::Feature;
use crate::ids::Fingerprint;
use crate::keys;
use crate::limits::{
    AUTHORITIES_PER_TENANT_MAX, AUTHORITIES_WITH_DELETED_MAX, CERTIFICATE_BYTES_MAX, LABELS_PER_DEVICE_MAX,
    SEALED_BYTES_MAX, TENANTS_MAX,
};
use crate::names::{AuthorityName, DeviceName, Labels, TenantName};
use crate::outcome::{Error, Refusal};
use crate::query::{self, expect_found, row};
use crate::records::{Authority, AuthorityView, Device, Tenant};
use crate::state::{State, Status};
use crate::transaction::CommandTransaction;
use revoq_rows::{ReadError, Reader};

use super::{
    OperationResult, check_length, check_limit, compromised, crls, enrolment_tokens, first_use, links,
    policies,
};

const NAMES_ARE_NOT_USED_TWICE: &str = "it was deleted, and names are not used twice; give another name";

pub(super) fn create_tenant(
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
    let existing = query::counts(transaction)?.tenants;
    check_limit("tenants_max", existing, TENANTS_MAX, "delete tenants that are not used")?;
    let tenant = Tenant { name: name.clone(), status: Status::ACTIVE, created: transaction.time };
    transaction.put(keys::tenant(name), &tenant);
    transaction.count(|counts| counts.tenants += 1)?;
    let change = Change::Tenant { name: name.clone(), state: State::Active, created: tenant.created };
    transaction.changes.push(change);
    created(transaction, format!("tenant {name}"), String::new());
    Ok(OperationResult::one())
}

pub(super) fn create_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<OperationResult, Error> {
    check_authority(transaction, authority)?;
    crls::admit_authority(transaction, authority)?;
    let Authority { tenant, name, fingerprint, .. } = authority;
    let changed = transaction.uses(Feature::DurableRevocation)?.then_some(transaction.revision);
    let authority =
        Authority { status: Status::ACTIVE, created: transaction.time, changed, ..authority.clone() };
    transaction.put(keys::authority(tenant, name), &authority);
    transaction.put(keys::authority_fingerprint(fingerprint), &(tenant, name));
    transaction.count(|counts| counts.authorities += 1)?;
    transaction.count_tenant(tenant, |counts| counts.authorities += 1)?;
    first_use::confirm_rule(transaction, &authority)?;
    links::queue(transaction, &authority)?;
    transaction.changes.push(Change::Authority(AuthorityView::from(&authority)));
    created(transaction, format!("authority {tenant}/{name}"), format!("fingerprint {fingerprint}"));
    Ok(OperationResult::one())
}

fn check_authority(transaction: &CommandTransaction<'_>, authority: &Authority) -> Result<(), Error> {
    let Authority { tenant, name, fingerprint, .. } = authority;
    check_length("authority certificate", authority.der.len(), CERTIFICATE_BYTES_MAX)?;
    check_length("sealed key", authority.sealed_key.as_ref().map_or(0, Vec::len), SEALED_BYTES_MAX)?;
    if let Some(sealed) = &authority.sealed_key {
        super::key_rotation::check_sealed(transaction, sealed)?;
    }
    first_use::check_rule(authority)?;
    if *fingerprint != Fingerprint::of(&authority.der) {
        return Err(Refusal::invalid(
            "fingerprint",
            fingerprint,
            "give the SHA-256 of the certificate's DER",
        )
        .into());
    }
    if authority.not_after < transaction.time {
        let remedy = "it has passed; give a certificate that is valid";
        return Err(Refusal::invalid("notAfter", &authority.not_after, remedy).into());
    }
    expect_usable(transaction, tenant)?;
    if let Some(other) = row::<Authority>(transaction, &keys::authority(tenant, name))? {
        let remedy = match other.status.state {
            State::Deleted => NAMES_ARE_NOT_USED_TWICE,
            _ => "give another name",
        };
        return Err(Refusal::exists("authority", &format!("{tenant}/{name}"), remedy).into());
    }
    if let Some(other) = query::authority_by_fingerprint(transaction, fingerprint)? {
        let remedy =
            format!("it is authority {}/{}; a certificate decides the tenant", other.tenant, other.name);
        return Err(Refusal::exists("authority with fingerprint", fingerprint, remedy).into());
    }
    compromised::check(transaction, tenant, &authority.der)?;
    if transaction.uses(Feature::DurableRevocation)? {
        let existing_with_deleted =
            transaction.scan_prefix(keys::authorities(tenant), AUTHORITIES_WITH_DELETED_MAX)?.len() as u64;
        let remedy = "deleted authorities count too, so use another tenant";
        check_limit(
            "authorities_with_deleted_max",
            existing_with_deleted,
            AUTHORITIES_WITH_DELETED_MAX as u64,
            remedy,
        )?;
    }
    let existing = query::tenant_counts(transaction, tenant)?.authorities;
    let remedy = "delete authorities of the tenant that are not used";
    Ok(check_limit("authorities_per_tenant_max", existing, AUTHORITIES_PER_TENANT_MAX, remedy)?)
}

pub(super) fn create_device(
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
pub(super) fn check_labels(labels: &Labels) -> Result<(), Refusal> {
    if labels.len() > LABELS_PER_DEVICE_MAX {
        let limit = LABELS_PER_DEVICE_MAX as u64;
        return Err(Refusal::limit("labels_per_device_max", limit, "give fewer labels"));
    }
    Ok(())
}

/// Writes a new device. For `made_by`, see [`Device`].
pub(super) fn add_device(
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
    Ok(device)
}

/// Removes a device whose certificates are deleted.
pub(super) fn remove_device(
    transaction: &mut CommandTransaction<'_>,
    device: &Device,
) -> Result<(), ReadError> {
    let Device { tenant, name, labels, .. } = device;
    policies::detach_all_from_device(transaction, tenant, name)?;
    enrolment_tokens::remove(transaction, tenant, name)?;
    transaction.delete(keys::device(tenant, name));
    for (key, value) in labels {
        transaction.delete(keys::label(tenant, key, value, name));
    }
    transaction.count(|counts| counts.devices -= 1)?;
    transaction.count_tenant(tenant, |counts| counts.devices -= 1)
}

/// Refuses a tenant that does not exist or no longer accepts additions.
pub(super) fn expect_usable(transaction: &CommandTransaction<'_>, name: &TenantName) -> Result<(), Error> {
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

fn created(transaction: &mut CommandTransaction<'_>, subject: String, detail: String) {
    let after = State::Active.to_string();
    transaction.audit(subject).after(after).detail(detail);
}
