//! The audit log.

mod retention;

use revoq_api::{AdminAction, AuditVerification};
use revoq_credentials::audit::{self, AuditChainVerifier, GENESIS};
use revoq_credentials::{AuditEntry, Revision, TenantName};
use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, Page};

use super::AdminOperations;
use super::pages::{self, PageItem};
use super::tenants::conflicts;
use crate::access::AccessTarget;

/// The number of entries per read in a filtered search.
const SCAN_BATCH_SIZE: usize = 1_000;
/// The maximum number of reads per search. The next call continues from there.
const SCAN_BATCHES_MAX: usize = 10;

/// The maximum number of entries returned for one command.
const ENTRIES_PER_COMMAND_MAX: usize = 20;

const VERIFY_PAGE_SIZE: usize = 1_000;

/// Actions that occur in normal operation without anyone's decision, or that change nothing for devices.
const ROUTINE_ACTIONS: &[&str] = &[
    "activate",
    "authority.crl",
    "authority.link",
    "console.link",
    "console.sign-in",
    "console.sign-out",
    "crl.begin",
    "crl.sweep",
    "feature.use",
    "initialize",
    "jwt.first-use",
    "messages.found",
    "node.address",
    "node.join",
    "node.renew",
    "renew",
    "ticket-keys.rotate",
];

impl AdminOperations {
    /// Returns the newest entries that are not routine, newest first.
    pub(super) async fn notable_changes(&self, rows: usize) -> Result<Vec<v1::AuditEntry>, Error> {
        let permit = self.permit(AdminAction::ListAudit)?;
        let reader = self.read(permit).await?;
        let scope = permit.tenant().cloned();
        run_blocking(move || {
            let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
            let filter = |entry| visible(entry, scope.as_ref()).filter(|entry| !is_routine(entry));
            let (entries, until) = latest_entries(&reader, last + 1, rows, filter)?;
            Ok(page(&entries, reader.applied(), last, until, scope.as_ref()).entries)
        })
        .await
    }

    /// Returns the entries whose actor, action, subject or detail contains `text`, newest first. Unless `before` is
    /// 0, only entries with a lower number are returned.
    pub(crate) async fn latest_audit(
        &self,
        before: u64,
        rows: usize,
        text: &str,
    ) -> Result<v1::ListAuditResponse, Error> {
        let permit = self.permit(AdminAction::ListAudit)?;
        let reader = self.read(permit).await?;
        let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
        let before = if before == 0 { last + 1 } else { before.min(last + 1) };
        let has_text = |entry: &AuditEntry| {
            [&entry.actor, &entry.action, &entry.subject, &entry.detail]
                .iter()
                .any(|part| part.contains(text))
        };
        let filter = |entry| visible(entry, permit.tenant()).filter(has_text);
        let (entries, until) = latest_entries(&reader, before, rows, filter)?;
        Ok(page(&entries, reader.applied(), last, until, permit.tenant()))
    }

    /// Returns the number of entries, unless the caller is limited to a tenant.
    pub(crate) async fn count_audit(&self) -> Result<Option<u64>, Error> {
        let permit = self.permit(AdminAction::ListAudit)?;
        if permit.tenant().is_some() {
            return Ok(None);
        }
        let reader = self.read(permit).await?;
        let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
        Ok(Some(last.saturating_sub(query::audit_pruned(&reader)?.number)))
    }

    /// Verifies the hash chain of at most `limit` of the newest entries.
    pub(crate) async fn verify_audit(&self, limit: u64) -> Result<AuditVerification, Error> {
        let permit = self.permit(AdminAction::ListAudit)?;
        if permit.tenant().is_some() {
            let text = "verification requires cluster-wide access, because the hash chain spans all tenants";
            return Err(Error::Forbidden(text.to_owned()));
        }
        let reader = self.read(permit).await?;
        run_blocking(move || {
            let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
            let pruned = query::audit_pruned(&reader)?;
            let first = last.saturating_sub(limit).max(pruned.number);
            let mut verifier = match first == pruned.number {
                true => AuditChainVerifier::after(pruned.number, pruned.hash),
                false => AuditChainVerifier::new(),
            };
            let mut after = first;
            let mut hash = GENESIS;
            while let entries @ [_, ..] = &query::audit(&reader, after, VERIFY_PAGE_SIZE)?[..] {
                for entry in entries {
                    after = entry.number;
                    hash = entry.hash;
                    if let Err(fault) = verifier.check(entry) {
                        return Ok(AuditVerification::Broken(fault.to_string()));
                    }
                }
            }
            Ok(AuditVerification::Intact { entries: last - first, last: after, hash })
        })
        .await
    }

    /// Returns the entries of the command at `revision`.
    pub(crate) async fn audit_at(&self, revision: Revision) -> Result<Vec<AuditEntry>, Error> {
        let permit = self.permit(AdminAction::ListAudit)?;
        let entries = query::audit_at(&self.read(permit).await?, revision, ENTRIES_PER_COMMAND_MAX)?;
        Ok(entries.into_iter().filter_map(|entry| visible(entry, permit.tenant())).collect())
    }

    /// Lists the entries numbered above `after`, optionally for one tenant.
    pub(super) async fn list_audit(
        &self,
        request: v1::ListAuditRequest,
    ) -> Result<v1::ListAuditResponse, Error> {
        let v1::ListAuditRequest { after, page_size, tenant } = request;
        let tenant = parse_optional("tenant", &tenant)?;
        let reach = tenant.as_ref().map_or(AccessTarget::Visible, AccessTarget::Tenant);
        let permit = self.permit_on(AdminAction::ListAudit, reach)?;
        let reader = self.read(permit).await?;
        let last = query::audit_head(&reader)?.map_or(0, |head| head.number);
        let tenant = tenant.as_ref().or(permit.tenant());
        let (entries, until) = match tenant {
            Some(tenant) => entries_of_tenant(&reader, after, pages::rows(page_size), tenant)?,
            None => {
                // Entries are numbered: the next page begins after the last number.
                let read = |rows| Ok(Page { items: query::audit(&reader, after, rows)?, next: None });
                let entries = pages::read_page(page_size, read)?.items;
                let until = entries.last().map_or(last, |entry| entry.number);
                (entries, until)
            }
        };
        Ok(page(&entries, reader.applied(), last, until, tenant))
    }
}

fn is_routine(entry: &AuditEntry) -> bool {
    match entry.action.as_str() {
        // The control plane writes the initial settings, and creates join tokens for its own nodes.
        "setting.set" | "token.create" => entry.actor == audit::CONTROL_PLANE_ACTOR,
        // A broker node leaves and joins at every restart.
        "node.remove" => audit::is_broker_node(&entry.actor),
        action => ROUTINE_ACTIONS.contains(&action),
    }
}

/// Returns the entry redacted for `scope`, or `None` if it does not concern that tenant.
fn visible(mut entry: AuditEntry, scope: Option<&TenantName>) -> Option<AuditEntry> {
    if scope.is_some() {
        if query::audit_target(&entry).tenant.as_ref() != scope {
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
    let entries = query::audit_at(reader, revision, ENTRIES_PER_COMMAND_MAX)?;
    Ok(!entries.is_empty()
        && entries.iter().all(|entry| query::audit_target(entry).tenant.as_ref() == Some(tenant)))
}

/// Returns the newest entries below `before` that `filter` accepts, and the number at which the scan stopped.
fn latest_entries(
    reader: &dyn Reader,
    mut before: u64,
    rows: usize,
    filter: impl Fn(AuditEntry) -> Option<AuditEntry>,
) -> Result<(Vec<AuditEntry>, u64), ReadError> {
    let mut found = Vec::new();
    let pruned = query::audit_pruned(reader)?.number;
    for _ in 0..SCAN_BATCHES_MAX {
        let after = before.saturating_sub(SCAN_BATCH_SIZE as u64 + 1).max(pruned);
        let page = usize::try_from(before.saturating_sub(after + 1)).unwrap_or(SCAN_BATCH_SIZE);
        for entry in query::audit(reader, after, page)?.into_iter().rev() {
            before = entry.number;
            if let Some(entry) = filter(entry) {
                found.push(entry);
                if found.len() == rows {
                    return Ok((found, before));
                }
            }
        }
        if after == pruned {
            return Ok((found, 0));
        }
    }
    Ok((found, before))
}

/// Returns the entries about a tenant, and the number at which the scan stopped.
fn entries_of_tenant(
    reader: &dyn Reader,
    after: u64,
    rows: usize,
    tenant: &TenantName,
) -> Result<(Vec<AuditEntry>, u64), ReadError> {
    let mut found = Vec::new();
    let mut until = after;
    let mut bytes = 0;
    for _ in 0..SCAN_BATCHES_MAX {
        let entries = query::audit(reader, until, SCAN_BATCH_SIZE)?;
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

/// Builds a response. `last` is the last entry of the log, and `until` is the one at which the scan stopped.
fn page(
    entries: &[AuditEntry],
    revision: u64,
    last: u64,
    until: u64,
    tenant: Option<&TenantName>,
) -> v1::ListAuditResponse {
    let tenant = tenant.map_or_default(ToString::to_string);
    v1::ListAuditResponse { entries: entries.iter().map(Into::into).collect(), revision, last, until, tenant }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use revoq_credentials::Millis;
    use revoq_rows::MemoryStore;
    use revoq_state::{Command, Operation, apply};

    use super::*;

    #[test]
    fn a_search_without_matches_stops_after_ten_thousand_entries_and_can_continue() -> Result<(), ReadError> {
        let mut store = MemoryStore::new();
        // The cluster is not initialized, so each command writes only the entry of its refusal.
        let command =
            Command::new("test", Millis(1), Operation::CreateTenant { name: TenantName::default() });
        for revision in 1..=10_500 {
            let applied = apply(&store, Revision(revision), &command)?;
            store.commit(&applied.writes);
        }
        let examined = Cell::new(0);
        let reject = |_| {
            examined.set(examined.get() + 1);
            None
        };
        assert_eq!((latest_entries(&store, 10_501, 50, reject)?.1, examined.take()), (501, 10_000));
        assert_eq!((latest_entries(&store, 501, 50, reject)?.1, examined.take()), (0, 500));
        let other = "other".parse().expect("a name");
        assert_eq!(entries_of_tenant(&store, 0, 100, &other)?, (Vec::new(), 10_000));
        assert_eq!(entries_of_tenant(&store, 10_000, 100, &other)?, (Vec::new(), 10_500));
        Ok(())
    }
}
