//! The audit log.

use revoq_credentials::query::{self, Page};
use revoq_credentials::{AuditEntry, Revision, TenantName, audit};
use revoq_rows::{ReadError, Reader};

use super::pages::{self, Item};
use super::{Operations, conflicts};
use crate::access::{Action, Caller, Reach};
use crate::error::Error;

/// Entries that are read at a time where those about one tenant are looked for, ...
const PAGE: usize = 1_000;
/// ... and how often at most: the rest is for the next call.
const PAGES_MAX: usize = 50;

/// Entries of one command that are shown.
const ENTRIES_AT_MAX: usize = 20;

/// Entries of the audit log.
pub(crate) struct AuditEntries {
    pub(crate) entries: Vec<AuditEntry>,
    pub(crate) revision: Revision,
    /// The number of the last entry there is.
    pub(crate) last: u64,
    /// Entries up to this number were looked at: the next call goes on after it.
    pub(crate) until: u64,
    /// Only entries about this tenant are here.
    pub(crate) tenant: Option<TenantName>,
}

impl Operations {
    /// The newest entries first that contain a text as their actor, action or subject; only those with a number below `before`, if that is
    /// not 0.
    pub(crate) async fn latest_audit(
        &self,
        caller: &Caller,
        before: u64,
        rows: usize,
        text: &str,
    ) -> Result<AuditEntries, Error> {
        let permit = self.access.permit(caller, Action::ListAudit, Reach::Visible)?;
        let reader = self.read(permit).await?;
        let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
        let before = if before == 0 { last + 1 } else { before.min(last + 1) };
        let has_text = |entry: &AuditEntry| {
            [&entry.actor, &entry.action, &entry.subject].iter().any(|part| part.contains(text))
        };
        let wanted = |entry| visible(entry, permit.tenant()).filter(has_text);
        let (entries, until) = latest(&reader, before, rows, wanted)?;
        let revision = Revision(reader.applied());
        Ok(AuditEntries { entries, revision, last, until, tenant: permit.tenant().cloned() })
    }

    /// What the command at a revision did.
    pub(crate) async fn audit_at(
        &self,
        caller: &Caller,
        revision: Revision,
    ) -> Result<Vec<AuditEntry>, Error> {
        let permit = self.access.permit(caller, Action::ListAudit, Reach::Visible)?;
        let entries = entries_at(&self.read(permit).await?, revision)?;
        Ok(entries.into_iter().filter_map(|entry| visible(entry, permit.tenant())).collect())
    }

    /// The entries with a number above `after`, about a tenant or about anything; 0 rows are as many as is usual.
    pub(crate) async fn list_audit(
        &self,
        caller: &Caller,
        after: u64,
        rows: u32,
        tenant: Option<&TenantName>,
    ) -> Result<AuditEntries, Error> {
        let reach = tenant.map_or(Reach::Visible, Reach::Tenant);
        let permit = self.access.permit(caller, Action::ListAudit, reach)?;
        let reader = self.read(permit).await?;
        let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
        let tenant = tenant.or(permit.tenant());
        let (entries, until) = match tenant {
            Some(tenant) => about(&reader, after, pages::rows(rows), tenant)?,
            None => {
                // Entries are numbered: the next page begins after the last number.
                let read = |rows| Ok(Page { items: query::audit(&reader, after, rows)?, next: None });
                let entries = pages::fit(rows, read)?.items;
                let until = entries.last().map_or(last, |entry| entry.number);
                (entries, until)
            }
        };
        Ok(AuditEntries {
            entries,
            revision: Revision(reader.applied()),
            last,
            until,
            tenant: tenant.cloned(),
        })
    }
}

/// The entry as a call with this scope may see it, if at all.
fn visible(mut entry: AuditEntry, scope: Option<&TenantName>) -> Option<AuditEntry> {
    if scope.is_some() {
        if audit::tenant(&entry).as_ref() != scope {
            return None;
        }
        conflicts::redact_entry(&mut entry);
    }
    Some(entry)
}

/// Whether the command at `revision` concerned `tenant` and nothing else.
pub(super) fn is_revision_of(
    reader: &dyn Reader,
    revision: Revision,
    tenant: &TenantName,
) -> Result<bool, ReadError> {
    let entries = entries_at(reader, revision)?;
    Ok(!entries.is_empty() && entries.iter().all(|entry| audit::tenant(entry).as_ref() == Some(tenant)))
}

/// The first entries of the command at `revision`, by binary search: revisions grow with entry numbers.
fn entries_at(reader: &dyn Reader, revision: Revision) -> Result<Vec<AuditEntry>, ReadError> {
    let (mut low, mut high) = (0, query::audit_head(reader)?.map_or(0, |head| head.number));
    while low < high {
        let middle = low.midpoint(high);
        let entry = query::audit(reader, middle, 1)?.pop();
        match entry.is_some_and(|entry| entry.revision < revision) {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    let mut entries = query::audit(reader, low, ENTRIES_AT_MAX)?;
    entries.retain(|entry| entry.revision == revision);
    Ok(entries)
}

/// The newest entries below `before` that are wanted, and down to which one was looked.
fn latest(
    reader: &dyn Reader,
    mut before: u64,
    rows: usize,
    wanted: impl Fn(AuditEntry) -> Option<AuditEntry>,
) -> Result<(Vec<AuditEntry>, u64), ReadError> {
    let mut found = Vec::new();
    for _ in 0..PAGES_MAX {
        let after = before.saturating_sub(PAGE as u64 + 1);
        let page = usize::try_from(before.saturating_sub(after + 1)).unwrap_or(PAGE);
        for entry in query::audit(reader, after, page)?.into_iter().rev() {
            before = entry.number;
            if let Some(entry) = wanted(entry) {
                found.push(entry);
                if found.len() == rows {
                    return Ok((found, before));
                }
            }
        }
        if after == 0 {
            return Ok((found, 0));
        }
    }
    Ok((found, before))
}

/// The entries about a tenant, and up to which one was looked.
fn about(
    reader: &dyn Reader,
    after: u64,
    rows: usize,
    tenant: &TenantName,
) -> Result<(Vec<AuditEntry>, u64), ReadError> {
    let (mut found, mut until, mut bytes) = (Vec::new(), after, 0);
    for _ in 0..PAGES_MAX {
        let entries = query::audit(reader, until, PAGE)?;
        if entries.is_empty() {
            break;
        }
        for entry in entries {
            let number = entry.number;
            if let Some(entry) = visible(entry, Some(tenant)) {
                bytes += entry.bytes();
                if found.len() == rows || bytes > pages::BYTES_MAX {
                    return Ok((found, until));
                }
                found.push(entry);
            }
            until = number;
        }
    }
    Ok((found, until))
}
