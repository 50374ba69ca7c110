//! Keeps the [holders](crate::revocation::suspension) of suspensions, from format 7 on.

use revoq_credentials::{Feature, Revision, RevocationReason, Selector, TenantName, Transition};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::admission::select::{SelectorMatches, select};
use crate::error::Error;
use crate::read::row;
use crate::revocation::keys;
use crate::revocation::query::suspensions::change_counts;
use crate::revocation::suspension::{
    ChangeId, SUSPENSION_HOLDERS_MAX, Suspension, SuspensionHolder, SuspensionTarget,
};
use crate::transaction::{CommandTransaction, OperationResult};

/// An object that a transition has reached.
pub(crate) struct Reached<'a> {
    pub(crate) tenant: &'a TenantName,
    pub(crate) target: SuspensionTarget,
    /// Whether the selector can match several objects.
    pub(crate) is_one_of_several: bool,
}

impl<'a> Reached<'a> {
    /// The only object of a selector.
    pub(crate) fn alone(tenant: &'a TenantName, selector: Selector) -> Reached<'a> {
        Reached { tenant, target: SuspensionTarget::Selected(selector), is_one_of_several: false }
    }

    /// Records that a transition has changed the object.
    pub(crate) fn changed(
        self,
        transaction: &mut CommandTransaction<'_>,
        transition: Transition,
    ) -> Result<(), ReadError> {
        match transition {
            Transition::Suspend => self.suspended(transaction, false),
            // The successors stay suspended.
            Transition::Revoke(RevocationReason::Superseded) => Ok(()),
            Transition::Reactivate | Transition::Revoke(_) | Transition::Delete => {
                let key = keys::suspension(self.tenant, &self.target);
                if transaction.uses(Feature::Format7)? && transaction.exists(&key)? {
                    transaction.delete(key);
                }
                Ok(())
            }
        }
    }

    /// Records a new suspension.
    pub(crate) fn suspended(
        self,
        transaction: &mut CommandTransaction<'_>,
        awaited_approval: bool,
    ) -> Result<(), ReadError> {
        if transaction.uses(Feature::Format7)? {
            let key = keys::suspension(self.tenant, &self.target);
            let holders = vec![self.holder(transaction)];
            transaction
                .put(key, &Suspension { target: self.target, holders, is_repeated: false, awaited_approval });
        }
        Ok(())
    }

    /// Records that a transition has left the object unchanged, which for a suspension is a repetition.
    pub(crate) fn unchanged(
        self,
        transaction: &mut CommandTransaction<'_>,
        transition: Transition,
    ) -> Result<(), ReadError> {
        if transition != Transition::Suspend {
            return Ok(());
        }
        let key = keys::suspension(self.tenant, &self.target);
        let holder = self.holder(transaction);
        let stored = row::<Suspension>(transaction, &key)?;
        if let Some(mut suspension) = stored.filter(|of| !of.is_held_by(holder.change)) {
            match holder.is_bulk && suspension.holders.len() < SUSPENSION_HOLDERS_MAX {
                true => suspension.holders.push(holder),
                false if suspension.is_repeated => return Ok(()),
                false => suspension.is_repeated = true,
            }
            transaction.put(key, &suspension);
        }
        Ok(())
    }

    fn holder(&self, transaction: &CommandTransaction<'_>) -> SuspensionHolder {
        let CommandTransaction { revision, part_of, .. } = *transaction;
        let change = part_of.map_or(ChangeId::Command(revision), ChangeId::Batches);
        SuspensionHolder { change, revision, is_bulk: self.is_one_of_several || part_of.is_some() }
    }
}

/// Records a suspension that was refused because of the state of its only object.
pub(crate) fn note_refused(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
) -> Result<(), ReadError> {
    if let Selector::Tenant(tenant) | Selector::Authority { tenant, .. } | Selector::Device { tenant, .. } =
        selector
    {
        return Reached::alone(tenant, selector.clone()).unchanged(transaction, Transition::Suspend);
    }
    match select(transaction, selector) {
        Ok(SelectorMatches::Credentials { credentials, .. }) => credentials.iter().try_for_each(|one| {
            Reached { tenant: one.tenant(), target: one.into(), is_one_of_several: false }
                .unchanged(transaction, Transition::Suspend)
        }),
        Err(Error::Read(error)) => Err(error),
        _ => Ok(()),
    }
}

/// Removes a change from the holders of a suspension, and returns what remains. `None` if it was not a holder.
pub(crate) fn release(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    target: &SuspensionTarget,
    change: ChangeId,
) -> Result<Option<Suspension>, ReadError> {
    let key = keys::suspension(tenant, target);
    let Some(mut suspension) = row::<Suspension>(transaction, &key)?.filter(|of| of.is_held_by(change))
    else {
        return Ok(None);
    };
    suspension.holders.retain(|holder| holder.change != change);
    match suspension.holders.is_empty() {
        true => transaction.delete(key),
        false => transaction.put(key, &suspension),
    }
    Ok(Some(suspension))
}

/// Records that the current batch is part of the change `id`.
pub(crate) fn note_part(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    id: u64,
    done: &OperationResult,
) -> Result<(), ReadError> {
    let revision = transaction.revision;
    transaction.put(keys::batch_change(revision), &(tenant, id));
    if done.announce {
        transaction.put(keys::change_batch(tenant, id, revision), &revision);
    }
    let mut counts = change_counts(transaction, tenant, id)?;
    counts.changed += done.changed;
    counts.unchanged += done.unchanged;
    transaction.put(keys::change_counts(tenant, id), &counts);
    Ok(())
}

/// Forgets the batches before a revision, whose audit entries were pruned. Each has had at least one.
pub(crate) fn prune_parts(
    transaction: &mut CommandTransaction<'_>,
    before: Revision,
) -> Result<(), ReadError> {
    let [from, to] = [Revision(0), before].map(keys::batch_change);
    for (key, bytes) in transaction.scan(&from, &to, usize::MAX)? {
        let (tenant, id): (TenantName, u64) = decode_row(&key, &bytes)?;
        let revision = key.last_chunk().copied().map(u64::from_be_bytes).expect("the key ends in a revision");
        transaction.delete(keys::change_batch(&tenant, id, Revision(revision)));
        transaction.delete(keys::change_counts(&tenant, id));
        transaction.delete(key);
    }
    Ok(())
}
