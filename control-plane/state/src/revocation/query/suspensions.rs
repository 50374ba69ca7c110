//! Reads the changes that hold suspensions in place.

use std::collections::BTreeMap;

use revoq_credentials::ids::PageToken;
use revoq_credentials::{Revision, TenantName};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::limits::PAGE_SIZE_MAX;
use crate::read::{self, Page, page, row};
use crate::recovery;
use crate::revocation::keys;
use crate::revocation::suspension::{ChangeCounts, ChangeId, Suspension, SuspensionTarget};

/// The change that a tenant's command at `revision` belongs to.
pub fn change_at(
    reader: &dyn Reader,
    tenant: &TenantName,
    revision: Revision,
) -> Result<ChangeId, ReadError> {
    let part: Option<(TenantName, u64)> = row(reader, &keys::batch_change(revision))?;
    Ok(part
        .filter(|(of, _)| of == tenant)
        .map_or(ChangeId::Command(revision), |(_, id)| ChangeId::Batches(id)))
}

/// The sums over the committed batches of the change `id`.
pub fn change_counts(reader: &dyn Reader, tenant: &TenantName, id: u64) -> Result<ChangeCounts, ReadError> {
    Ok(row(reader, &keys::change_counts(tenant, id))?.unwrap_or_default())
}

/// The revisions with an event that belong to the change `id`, in order.
pub fn parts(reader: &dyn Reader, tenant: &TenantName, id: u64) -> Result<Vec<Revision>, ReadError> {
    read::rows(reader, keys::change_batches(tenant, id), usize::MAX)
}

/// The earlier revisions with an event that belong to the same change as `revision`.
pub fn earlier_parts(reader: &dyn Reader, revision: Revision) -> Result<Vec<Revision>, ReadError> {
    let Some((tenant, id)) = row::<(TenantName, u64)>(reader, &keys::batch_change(revision))? else {
        return Ok(Vec::new());
    };
    let mut parts = parts(reader, &tenant, id)?;
    parts.retain(|part| *part < revision);
    Ok(parts)
}

/// Whether a recovery may have lost a repetition of a suspension that was made at `revision`.
pub fn precedes_recovery(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(recovery::query::gaps(reader)?.last().is_some_and(|gap| revision < gap.revision))
}

/// A page of the suspensions that a change holds.
pub fn held_by(
    reader: &dyn Reader,
    tenant: &TenantName,
    change: ChangeId,
    token: Option<&PageToken>,
) -> Result<Page<Suspension>, ReadError> {
    page::list(reader, keys::suspensions(tenant), PAGE_SIZE_MAX, token, |key, bytes| {
        decode_row(key, bytes).map(|one: Suspension| one.is_held_by(change).then_some(one))
    })
}

/// Why an object is suspended, if an undo can lift that.
pub fn suspension(
    reader: &dyn Reader,
    tenant: &TenantName,
    target: &SuspensionTarget,
) -> Result<Option<Suspension>, ReadError> {
    row(reader, &keys::suspension(tenant, target))
}

/// For each change in batches that holds a suspension, how many it was the first to hold, and one of its revisions.
pub fn holding_batches(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<BTreeMap<u64, (u64, Revision)>, ReadError> {
    let mut found = BTreeMap::new();
    let mut token = None;
    loop {
        let page: Page<Suspension> =
            page::list(reader, keys::suspensions(tenant), PAGE_SIZE_MAX, token.as_ref(), |key, bytes| {
                decode_row(key, bytes).map(Some)
            })?;
        for (position, holder) in page.items.iter().flat_map(|one| one.holders.iter().enumerate()) {
            if let ChangeId::Batches(id) = holder.change {
                found.entry(id).or_insert((0, holder.revision)).0 += u64::from(position == 0);
            }
        }
        token = page.next;
        if token.is_none() {
            return Ok(found);
        }
    }
}

/// Counts suspended objects by the bulk change that alone holds them.
#[derive(Debug, Default)]
pub struct SuspensionOrigins {
    /// The number of objects.
    pub total: u64,
    by_change: BTreeMap<ChangeId, (u64, Revision)>,
}

impl SuspensionOrigins {
    /// Adds an object that is suspended.
    pub fn add(
        &mut self,
        reader: &dyn Reader,
        tenant: &TenantName,
        target: &SuspensionTarget,
    ) -> Result<(), ReadError> {
        self.total += 1;
        if let Some(suspension) = suspension(reader, tenant, target)?
            && let [holder] = suspension.holders[..]
            && holder.is_bulk
            && !suspension.is_repeated
        {
            self.by_change.entry(holder.change).or_insert((0, holder.revision)).0 += 1;
        }
        Ok(())
    }

    /// The number of objects of the largest change, and one of its revisions.
    pub fn largest(&self) -> Option<(u64, Revision)> {
        self.by_change.values().copied().max()
    }
}
