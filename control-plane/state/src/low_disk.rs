//! Dry runs of commands on a low disk, and estimates of each tenant's disk usage.

use revoq_credentials::{Outcome, Refusal, Revision, TenantName};
use revoq_rows::{ReadError, Reader, Write};

use crate::apply::apply;
use crate::command::{Command, Growth, Operation};
use crate::limits::PAGE_SIZE_MAX;
use crate::{audit, tenants};

/// The number of devices from which the size of a tenant's devices is estimated.
const SAMPLE_DEVICES: usize = 16;
/// The labels of a device are stored in its row, in the index, and in its audit entry.
const DEVICE_COPIES: u64 = 3;
/// The approximate size of a certificate or password, with its indexes and audit entry.
const CREDENTIAL_BYTES: u64 = 1_000;

/// The writes of a command, according to its dry run.
#[derive(Debug)]
pub enum Effect {
    /// At most audit entries. The result, with the revision of the dry run, can be returned without a commit.
    None(Result<Outcome, Refusal>),
    /// Other rows, or an audit entry that is the command's purpose.
    Some(Growth),
}

/// Performs a dry run of a command on the state at revision `applied`.
pub fn effect(reader: &dyn Reader, applied: Revision, command: &Command) -> Result<Effect, ReadError> {
    let operation = &command.operation;
    if matches!(operation, Operation::RecordRefusal { code, .. } if code == "ok") {
        return Ok(Effect::Some(operation.growth()));
    }
    // Storing the idempotency key is no effect.
    let command = Command { idempotency: None, ..command.clone() };
    let dry_run = apply(reader, Revision(applied.0 + 1), &command)?;
    for write in &dry_run.writes {
        let (key, value) = match write {
            Write::Put(key, value) => (key, Some(value)),
            Write::Delete(key) | Write::DeleteOnce(key) => (key, None),
        };
        let is_audit = key.starts_with(&audit::keys::AUDIT) || *key == audit::keys::audit_head();
        if !is_audit && reader.get(key)?.as_ref() != value {
            let is_only_rule =
                operation.selects_by_rule() && dry_run.result.is_ok_and(|outcome| outcome.changed == 0);
            let least = if is_only_rule { Growth::Repeatable } else { Growth::Upkeep };
            return Ok(Effect::Some(operation.growth().max(least)));
        }
    }
    Ok(Effect::None(dry_run.result.map(|outcome| Outcome { revision: applied, ..outcome })))
}

/// The tenant whose share of the disks a command uses: the one that it changes, or else that of its administrator.
pub fn charged_tenant(command: &Command) -> Option<TenantName> {
    command.operation.target().tenant.or_else(|| command.actor.split_once('/')?.0.parse().ok())
}

/// Estimates the uncompressed bytes of a tenant's devices and credentials.
pub fn device_bytes(reader: &dyn Reader, tenant: &TenantName) -> Result<u64, ReadError> {
    let counts = tenants::query::tenant_counts(reader, tenant)?;
    if counts.devices == 0 {
        return Ok(0);
    }
    let sample = reader.scan_prefix(tenants::keys::devices(tenant), SAMPLE_DEVICES)?;
    let sample_bytes: usize = sample.iter().map(|(key, row)| key.len() + row.len()).sum();
    let per_device = DEVICE_COPIES * (sample_bytes / sample.len().max(1)) as u64;
    Ok(counts.devices * per_device + (counts.certificates + counts.passwords) * CREDENTIAL_BYTES)
}

/// Returns the [`device_bytes`] of each tenant, largest first.
pub fn tenant_sizes(reader: &dyn Reader) -> Result<Vec<(TenantName, u64)>, ReadError> {
    let mut sizes = Vec::new();
    let mut next = None;
    loop {
        let page = tenants::query::list_tenants(reader, PAGE_SIZE_MAX, next.as_ref())?;
        for tenant in page.items {
            let bytes = device_bytes(reader, &tenant.name)?;
            sizes.push((tenant.name, bytes));
        }
        next = page.next;
        if next.is_none() {
            sizes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
            return Ok(sizes);
        }
    }
}
