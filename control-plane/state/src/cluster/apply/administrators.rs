//! Administrators.

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{Administrator, AdministratorName, Feature, Refusal, Role, TenantName};

use super::share::{Holdings, SharedLimit};
use crate::cluster::rows::audit_credential_label;
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::ADMINISTRATORS_MAX;
use crate::read::expect_found;
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult};
use crate::{read, tenants};

/// From format 7 on, expired administrators do not count, and a full table loses one of them before an addition.
const LIMIT: SharedLimit<'_> = SharedLimit {
    name: "administrators_max",
    capacity: ADMINISTRATORS_MAX,
    has_cluster_rows: true,
    remedy: "remove administrators that are not needed",
};

/// Adds an administrator whose name must be unique in the cluster.
pub(crate) fn add(
    transaction: &mut CommandTransaction<'_>,
    administrator: &Administrator,
) -> Result<OperationResult, Error> {
    let same_name = query::administrators_named(transaction, &administrator.name)?.pop();
    insert(transaction, administrator, same_name.as_ref())
}

/// Adds an administrator whose name must be unique within its tenant.
pub(crate) fn add_within(
    transaction: &mut CommandTransaction<'_>,
    administrator: &Administrator,
) -> Result<OperationResult, Error> {
    let same_name =
        query::administrator_within(transaction, administrator.tenant.as_ref(), &administrator.name)?;
    insert(transaction, administrator, same_name.as_ref())
}

fn insert(
    transaction: &mut CommandTransaction<'_>,
    administrator: &Administrator,
    conflict: Option<&Administrator>,
) -> Result<OperationResult, Error> {
    let Administrator { name, role, fingerprint, not_after, tenant, shows } = administrator;
    if conflict.is_some() {
        let remedy = "remove it first, or give another name";
        return Err(Refusal::exists("administrator", name, remedy).into());
    }
    if transaction.exists(&keys::administrator_fingerprint(fingerprint))? {
        let remedy = "give each administrator a certificate of its own";
        return Err(Refusal::exists("administrator with fingerprint", fingerprint, remedy).into());
    }
    if let Some(tenant) = tenant {
        tenants::apply::expect_usable(transaction, tenant)?;
    }
    let mut counted = query::administrators(transaction)?;
    if transaction.uses(Feature::Format7)? {
        counted.retain(|one| one.not_after >= transaction.time);
    }
    LIMIT.check(
        transaction,
        &Holdings::count(tenant.as_ref(), counted.iter().map(|one| one.tenant.as_ref())),
    )?;
    let key = match transaction.exists(&keys::administrator(name))? {
        false => keys::administrator(name),
        true => keys::administrator_within(name, tenant.as_ref()),
    };
    transaction.put(key, administrator);
    transaction.put(keys::administrator_fingerprint(fingerprint), name);
    transaction.count(|counts| counts.administrators += 1)?;
    transaction
        .audit(format!("administrator {}", administrator.full_name()))
        .after(role.to_string())
        .detail(format!("{} {fingerprint}, until {not_after}", audit_credential_label(*shows)));
    Ok(OperationResult::one())
}

/// Removes an administrator by its cluster-wide name.
pub(crate) fn remove(
    transaction: &mut CommandTransaction<'_>,
    name: &AdministratorName,
) -> Result<OperationResult, Error> {
    let found = read::row(transaction, &keys::administrator(name))?;
    delete(transaction, &expect_found(found, "administrator", name.as_str())?)
}

pub(crate) fn remove_in(
    transaction: &mut CommandTransaction<'_>,
    tenant: Option<&TenantName>,
    name: &AdministratorName,
) -> Result<OperationResult, Error> {
    let found = query::administrator_within(transaction, tenant, name)?;
    delete(transaction, &expect_found(found, "administrator", name.as_str())?)
}

fn delete(
    transaction: &mut CommandTransaction<'_>,
    administrator: &Administrator,
) -> Result<OperationResult, Error> {
    let name = &administrator.name;
    let others = query::administrators(transaction)?;
    let able = |other: &&Administrator| {
        has_full_access(other) && other.not_after >= transaction.time && other.name != *name
    };
    if has_full_access(administrator) && !others.iter().any(|other| able(&other)) {
        return Err(Refusal::precondition(
            format!("administrator {name}"),
            "is the last of its role with a valid certificate",
            "add another one first",
        )
        .into());
    }
    erase(transaction, administrator)?;
    Ok(OperationResult::one())
}

/// Deletes the rows of an administrator, and returns the audit entry.
pub(crate) fn erase<'a>(
    transaction: &'a mut CommandTransaction<'_>,
    administrator: &Administrator,
) -> Result<&'a mut AuditEntryDraft, Error> {
    let key = row_key(transaction, administrator)?;
    transaction.delete(key);
    transaction.delete(keys::administrator_fingerprint(&administrator.fingerprint));
    transaction.count(|counts| counts.administrators -= 1)?;
    let before = administrator.role.to_string();
    let subject = format!("administrator {}", administrator.full_name());
    Ok(transaction.audit(subject).target(AuditTarget::tenant(&administrator.tenant)).before(before))
}

/// The key under which an existing administrator is stored.
pub(crate) fn row_key(
    transaction: &CommandTransaction<'_>,
    administrator: &Administrator,
) -> Result<Vec<u8>, Error> {
    let qualified = keys::administrator_within(&administrator.name, administrator.tenant.as_ref());
    Ok(if transaction.exists(&qualified)? { qualified } else { keys::administrator(&administrator.name) })
}

/// Whether an administrator has full access to the cluster, including from the command line.
fn has_full_access(administrator: &Administrator) -> bool {
    administrator.role == Role::Administrator
        && administrator.tenant.is_none()
        && administrator.shows.is_none()
}
