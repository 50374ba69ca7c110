//! On every replica, the audit log is one unbroken hash chain and contains every change that was acknowledged
//! or rejected.

use std::collections::BTreeSet;

use revoq_credentials::AuditEntry;
use revoq_credentials::audit::verify;
use revoq_rows::MemoryStore;
use revoq_state::query;

use super::Invariant;
use crate::oracle::{InvariantContext, ObservedClusterEvent, ObservedOutcome};

/// The number of entries to read at a time.
const PAGE_SIZE: usize = 500;

#[derive(Debug, Default)]
pub(super) struct AuditChainInvariant;

fn entries(store: &MemoryStore) -> Vec<AuditEntry> {
    let mut entries: Vec<AuditEntry> = Vec::new();
    loop {
        let after = entries.last().map_or(0, |entry| entry.number);
        let page = query::audit(store, after, PAGE_SIZE).expect("the rows are valid");
        if page.is_empty() {
            return entries;
        }
        entries.extend(page);
    }
}

impl Invariant for AuditChainInvariant {
    fn name(&self) -> &'static str {
        "audit_chain"
    }

    fn check(&mut self, _: &ObservedClusterEvent, _: &InvariantContext<'_>) -> Result<(), String> {
        Ok(())
    }

    fn check_final(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        for replica in context.replicas {
            let store = &replica.machine.store;
            let entries = entries(store);
            verify(&entries).map_err(|fault| format!("replica {}: {fault}", replica.slot))?;
            let last = entries.last().map_or(0, |entry| entry.number);
            let head = query::audit_head(store).expect("the rows are valid").map_or(0, |head| head.number);
            if (entries.first().map(|entry| entry.number), head) != (Some(1), last) {
                return Err(format!("replica {}: audit log ends at {last}, head is {head}", replica.slot));
            }
            let revisions: BTreeSet<u64> = entries.iter().map(|entry| entry.revision.0).collect();
            for (operation, asked) in context.history.iter() {
                let (Some(ObservedOutcome::Done(_)) | Some(ObservedOutcome::Refused { .. })) = asked.known
                else {
                    continue;
                };
                let revision = match asked.known {
                    Some(ObservedOutcome::Done(outcome)) => outcome.revision.0,
                    Some(ObservedOutcome::Refused { index }) => index,
                    _ => continue,
                };
                if !revisions.contains(&revision) {
                    return Err(format!("change {operation} at {revision} is not audited: {:?}", asked.what));
                }
            }
        }
        Ok(())
    }
}
