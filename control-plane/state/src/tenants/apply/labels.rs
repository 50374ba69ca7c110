//! Changing the labels of a device.

use revoq_credentials::{Change, DeviceName, LabelChange, LabelKey, Labels, Refusal, TenantName};

use crate::error::Error;
use crate::read::expect_found;
use crate::tenants::{keys, query};
use crate::transaction::{CommandTransaction, OperationResult};

pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &DeviceName,
    set: &Labels,
    remove: &[LabelKey],
) -> Result<OperationResult, Error> {
    if let Some(key) = remove.iter().find(|key| set.contains_key(*key)) {
        return Err(Refusal::invalid("label key", key, "either set it or remove it").into());
    }
    let mut device =
        expect_found(query::device(transaction, tenant, name)?, "device", &format!("{tenant}/{name}"))?;
    let before = device.labels.clone();
    device.labels.retain(|key, _| !remove.contains(key));
    device.labels.extend(set.clone());
    super::check_labels(&device.labels)?;
    if device.labels == before {
        return Ok(OperationResult::one_if(false));
    }
    for (key, value) in &before {
        transaction.delete(keys::label(tenant, key, value, name));
    }
    for (key, value) in &device.labels {
        transaction.put(keys::label(tenant, key, value, name), name);
    }
    transaction.put(keys::device(tenant, name), &device);
    let revision = transaction.revision;
    transaction.put(keys::labels_changed(), &revision);
    transaction
        .changes
        .push(Change::Labels(LabelChange { revision, device: Some((tenant.clone(), name.clone())) }));
    transaction
        .audit(format!("device {tenant}/{name}"))
        .before(difference(&before, &device.labels))
        .after(difference(&device.labels, &before));
    Ok(OperationResult::one())
}

/// Lists the labels that `other` lacks, or has with another value.
fn difference(labels: &Labels, other: &Labels) -> String {
    let differing = labels.iter().filter(|(key, value)| other.get(*key) != Some(*value));
    differing.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
}
