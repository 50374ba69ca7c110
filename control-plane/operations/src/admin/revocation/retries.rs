//! A suspension that its caller repeats is the same change, so that one undo lifts it.
//!
//! A suspension by another caller or with another selector is a change of its own. So is one that follows a reactivation.

use revoq_credentials::audit::is_broker_node;
use revoq_credentials::{Fingerprint, Revision, Selector, TenantName, Transition};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, SelectorMatches, suspensions};
use revoq_state::recovery::replay;
use revoq_state::revocation::suspension::{ChangeCounts, ChangeId, SuspensionTarget};
use revoq_state::{Error, Operation};

/// Returns the id for the batches of a suspension, and one of their revisions if an earlier call has begun that change.
///
/// The ids follow from the request, so that concurrent calls choose the same one.
pub(super) fn change_id(
    reader: &dyn Reader,
    tenant: &TenantName,
    actor: &str,
    request: &[u8],
) -> Result<(u64, Option<Revision>), ReadError> {
    let holding = suspensions::holding_batches(reader, tenant)?;
    let mut digest = Fingerprint::of(&[actor.as_bytes(), request].join(&0));
    loop {
        let id = u64::from_le_bytes(*digest.0.first_chunk().expect("a digest has 32 bytes"));
        let counts = suspensions::change_counts(reader, tenant, id)?;
        let is_recorded = counts != ChangeCounts::default();
        match holding.get(&id) {
            None if !is_recorded => return Ok((id, None)),
            Some(&(held, revision))
                if is_recorded
                    && held >= counts.changed
                    && !suspensions::precedes_recovery(reader, revision)? =>
            {
                return Ok((id, Some(revision)));
            }
            _ => digest = Fingerprint::of(&digest.0),
        }
    }
}

/// Returns the revision of a single command by which `actor` has suspended `selector`, if it still holds a match.
pub(super) fn earlier_command(
    reader: &dyn Reader,
    actor: &str,
    selector: &Selector,
) -> Result<Option<Revision>, ReadError> {
    for (tenant, target) in targets(reader, selector)? {
        let Some(suspension) = suspensions::suspension(reader, &tenant, &target)? else { continue };
        for holder in suspension.holders.iter().filter(|holder| matches!(holder.change, ChangeId::Command(_)))
        {
            let entry =
                query::audit_at(reader, holder.revision, 1)?.pop().filter(|entry| entry.actor == actor);
            let operation = entry.and_then(|entry| revoq_rows::decode(&entry.record?).ok());
            if matches!(operation, Some(Operation::Transition { selector: of, transition: Transition::Suspend, .. }) if of == *selector)
            {
                return Ok(Some(holder.revision));
            }
        }
        break;
    }
    Ok(None)
}

fn targets(
    reader: &dyn Reader,
    selector: &Selector,
) -> Result<Vec<(TenantName, SuspensionTarget)>, ReadError> {
    if let Selector::Tenant(tenant) | Selector::Authority { tenant, .. } | Selector::Device { tenant, .. } =
        selector
    {
        return Ok(vec![(tenant.clone(), SuspensionTarget::Selected(selector.clone()))]);
    }
    match query::select(reader, selector) {
        Ok(SelectorMatches::Credentials { credentials, .. }) => {
            Ok(credentials.iter().map(|one| (one.tenant().clone(), one.into())).collect())
        }
        Err(Error::Read(error)) => Err(error),
        _ => Ok(Vec::new()),
    }
}

/// Whether the command at `revision` has repeated a lost suspension, which may stand for several.
pub(super) fn is_recovered(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    let entry = query::audit_at(reader, revision, 1)?.pop();
    Ok(entry.is_some_and(|entry| is_broker_node(&entry.actor) || replay::original_time(&entry) != entry.time))
}
