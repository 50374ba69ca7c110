//! Removes expired administrators when their rows are needed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use revoq_credentials::audit::CONTROL_PLANE_ACTOR;
use revoq_credentials::{Administrator, Feature};

use crate::cluster::apply::administrators::erase;
use crate::command::{Command, Operation};
use crate::error::Error;
use crate::limits::ADMINISTRATORS_MAX;
use crate::transaction::CommandTransaction;
use crate::{cluster, counts};

/// If the table is full, removes the longest expired administrator of the tenant that has the most expired ones.
///
/// The removal is audited as the control plane's, because the caller may belong to another tenant.
pub(crate) fn make_room(transaction: &mut CommandTransaction<'_>) -> Result<(), Error> {
    if counts::counts(transaction)?.administrators < ADMINISTRATORS_MAX
        || !transaction.uses(Feature::Format7)?
    {
        return Ok(());
    }
    let mut expired = cluster::query::administrators(transaction)?;
    expired.retain(|one| one.not_after < transaction.time);
    let mut by_tenant = BTreeMap::<_, u64>::new();
    for one in &expired {
        *by_tenant.entry(&one.tenant).or_default() += 1;
    }
    let Some(oldest) = expired.iter().max_by_key(|one| (by_tenant[&one.tenant], Reverse(one.not_after)))
    else {
        return Ok(());
    };
    erase(transaction, oldest)?.detail(format!("expired at {}", oldest.not_after));
    let Administrator { tenant, name, .. } = oldest.clone();
    let operation = Operation::RemoveAdministratorWithin { tenant, name };
    let command = Command::new(CONTROL_PLANE_ACTOR, transaction.time, operation);
    transaction.consequences.push((command, std::mem::take(&mut transaction.entries)));
    Ok(())
}
