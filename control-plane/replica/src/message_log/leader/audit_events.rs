//! Derives credential and fence events from the audit log and the stored fences.
//!
//! Both are durable already, so a credential change does no extra work, and never waits for its event.

use revoq_credentials::settings::events::EventSettings;
use revoq_credentials::{AuditEntry, Millis, Revision};
use revoq_message_log::events::{
    AuditCursor, CompletedFence, CredentialChange, EVENTS_MAX, EventBatch, EventBody, TenantEvent,
};
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

/// The audit entries that one batch examines for each kind of event.
const ENTRIES_MAX: usize = EVENTS_MAX / 2;

/// Returns the next events after a cursor, from the credential state and its `settings`. The batch starts later if
/// events were not enabled at the cursor. Fences are reported up to the revision `completed`.
pub(super) fn next_events(
    state: &dyn Reader,
    settings: &EventSettings,
    cursor: AuditCursor,
    completed: Revision,
    now: Millis,
) -> Result<EventBatch, ReadError> {
    let Some(first) = settings.values().flatten().min() else {
        return Ok(EventBatch { from: cursor, to: cursor, events: Vec::new() });
    };
    // The audit log of a restored cluster may end before the cursor.
    let last = query::audit_head(state)?.map_or(0, |head| head.number);
    let [credentials, fences] =
        [cursor.credentials, cursor.fences].map(|number| number.max(*first).min(last));
    let from = AuditCursor { credentials, fences };
    let mut batch = EventBatch { from, to: from, events: Vec::new() };
    add_credential_changes(state, &mut batch)?;
    add_fences(state, &mut batch, completed, now)?;
    Ok(batch)
}

/// The last audit entry that was pruned, or whose stored fence may have been deleted.
pub(super) fn last_incomplete_entry(state: &dyn Reader) -> Result<u64, ReadError> {
    match query::deleted_fences_before(state)? {
        Some(oldest) => query::last_audit_where(state, |entry| entry.revision < oldest),
        None => Ok(query::audit_pruned(state)?.number),
    }
}

fn add_credential_changes(state: &dyn Reader, batch: &mut EventBatch) -> Result<(), ReadError> {
    for entry in query::audit(state, batch.to.credentials, ENTRIES_MAX)? {
        batch.to.credentials = entry.number;
        if is_about_credentials(&entry.action)
            && let Some(tenant) = recipient(state, &entry)?
        {
            let device = query::audit_target(&entry).device.map(|name| name.to_string());
            let AuditEntry { revision, time, actor, action, subject, before, after, detail, .. } = entry;
            let revision = revision.0;
            let change = CredentialChange { revision, action, subject, device, before, after, detail, actor };
            batch.events.push(TenantEvent { tenant, time: time.0, body: EventBody::Credential(change) });
        }
    }
    Ok(())
}

/// Adds a fence at the last audit entry of its revision, so that it follows all of its credential events.
fn add_fences(
    state: &dyn Reader,
    batch: &mut EventBatch,
    completed: Revision,
    now: Millis,
) -> Result<(), ReadError> {
    let entries = query::audit(state, batch.to.fences, ENTRIES_MAX + 1)?;
    // Release 0.4.0 has stored its fence, which belongs to no tenant's change.
    let migration_end = query::migration_end(state)?;
    for (index, entry) in entries.iter().enumerate().take(ENTRIES_MAX) {
        if entry.revision > completed || entry.number > batch.to.credentials {
            break;
        }
        batch.to.fences = entry.number;
        if entries.get(index + 1).is_none_or(|next| next.revision != entry.revision)
            && Some(entry.revision) != migration_end
            && let Some(tenant) = recipient(state, entry)?
            && let Some(fence) = query::kept_fence(state, entry.revision)?
        {
            let sessions_cut = fence.nodes.iter().map(|node| node.sessions_cut).sum();
            let fence =
                CompletedFence { revision: entry.revision.0, action: entry.action.clone(), sessions_cut };
            batch.events.push(TenantEvent { tenant, time: now.0, body: EventBody::Fence(fence) });
        }
    }
    Ok(())
}

/// Returns the tenant of a successful change, if it still exists and had events enabled by then.
fn recipient(state: &dyn Reader, entry: &AuditEntry) -> Result<Option<String>, ReadError> {
    let Some(tenant) = query::audit_target(entry).tenant.filter(|_| entry.outcome == "ok") else {
        return Ok(None);
    };
    let is_enabled = query::events_since(state, Some(&tenant))?.is_some_and(|since| since < entry.number);
    Ok((is_enabled && query::tenant(state, &tenant)?.is_some()).then(|| tenant.to_string()))
}

fn is_about_credentials(action: &str) -> bool {
    let (kind, step) = action.split_once('.').unwrap_or((action, ""));
    match kind {
        "issue" | "register" | "renew" | "enrol" | "recall" | "activate" => true,
        "suspend" | "reactivate" | "revoke" | "delete" => true,
        "device" | "password" | "token" => true,
        "jwt" => step != "failure",
        "authority" => matches!(step, "create" | "trust" | "complete"),
        "crl" => matches!(step, "entries" | "import" | "lockout"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::limits::KEPT_FENCE_NODES_MAX;
    use revoq_credentials::{NodeId, TenantName};
    use revoq_state::{FenceEnd, KeptFence, KeptFenceNode, Operation};

    use super::*;
    use crate::state::fixture::TestState;

    fn with_events() -> TestState {
        let mut state = TestState::new();
        state.run(Operation::KeepFences { fences: Vec::new(), until: Revision(0) });
        state.run(Operation::FoundMessages { replica: NodeId(1) });
        for (key, value) in [("sessions", "replicated"), ("events", "on")] {
            state.run(Operation::set_setting(key.to_owned(), Some(value.to_owned()), None));
        }
        state
    }

    /// Commits a change, stores a fence with this many nodes for it, and returns its revision.
    fn change(state: &mut TestState, nodes: u64) -> u64 {
        let name = format!("pump-{}", state.revision).parse().expect("a name");
        state.run(Operation::CreateDevice { tenant: TenantName::default(), name, labels: [].into() });
        let node = |id| KeptFenceNode {
            node: NodeId(id),
            name: String::new(),
            end: FenceEnd::Confirmed,
            sessions_cut: 0,
            gate_micros: 0,
            confirmed_micros: 0,
            until: None,
            declared_dead_by: None,
        };
        let revision = state.revision;
        let fences = vec![KeptFence { revision, nodes: (0..nodes).map(node).collect() }];
        state.run(Operation::KeepFences { fences, until: revision });
        revision.0
    }

    fn last_entry(state: &TestState) -> u64 {
        query::audit_head(&state.store).expect("reads").expect("has entries").number
    }

    /// The revisions of the fence events after an audit entry.
    fn fences_after(state: &TestState, after: u64) -> Vec<u64> {
        let settings = query::event_settings(&state.store).expect("reads");
        let mut revisions = Vec::new();
        let mut cursor = AuditCursor { credentials: last_entry(state), fences: after };
        while cursor.fences < cursor.credentials {
            let batch =
                next_events(&state.store, &settings, cursor, state.revision, Millis(0)).expect("reads");
            revisions.extend(batch.events.into_iter().map(|event| match event.body {
                EventBody::Fence(fence) => fence.revision,
                other => panic!("{other:?}"),
            }));
            cursor = batch.to;
        }
        revisions
    }

    #[test]
    fn fence_events_are_read_in_pages() {
        let mut state = with_events();
        let start = last_entry(&state);
        let revisions = Vec::from_iter((0..=2 * ENTRIES_MAX).map(|_| change(&mut state, 1)));
        assert_eq!(fences_after(&state, start), revisions);
    }

    #[test]
    fn the_entry_of_a_deleted_fence_is_incomplete() {
        let mut state = with_events();
        let start = last_entry(&state);
        change(&mut state, 1);
        let deleted = last_entry(&state);
        assert_eq!(last_incomplete_entry(&state.store).expect("reads"), 0);
        let kept = change(&mut state, KEPT_FENCE_NODES_MAX);
        assert_eq!(fences_after(&state, start), [kept]);
        assert_eq!(last_incomplete_entry(&state.store).expect("reads"), deleted);
    }
}
