//! An in-memory control plane. It calls the crate's functions in the same order as a replica does.

use revoq_rows::MemoryStore;

use super::DisabledBugFix;
use crate::outcome::{Outcome, Refusal};
use crate::plan::{self, MissingLinkScan};
use crate::query;
use crate::records::AuditHead;
use crate::{
    AuditEntry, Authority, Command, Event, Feature, Fingerprint, Millis, Node, NodeId, NodeKind, Operation,
    Revision, SealedTicketKeys, Selector, TenantName, Transition, apply, replay,
};

pub(super) const READ_SUCCEEDS: &str = "rows in memory are readable";

#[derive(Clone)]
pub(super) struct ModelCluster {
    pub(super) store: MemoryStore,
    pub(super) revision: Revision,
    /// The timestamp for the next commands.
    pub(super) time: Millis,
    /// Events that have not been delivered to the broker node yet.
    pub(super) events: Vec<Event>,
    pub(super) reverted: Option<DisabledBugFix>,
}

pub(super) fn replica(number: u8) -> Node {
    Node {
        id: NodeId(1),
        name: "replica".parse().expect("a name"),
        kind: NodeKind::Replica,
        address: Some("127.0.0.1:7000".to_owned()),
        fingerprint: Fingerprint([number; 32]),
        joined: Millis(0),
        revision: None,
    }
}

impl ModelCluster {
    pub(super) fn commit(&mut self, operation: Operation) -> Result<Outcome, Refusal> {
        self.revision.0 += 1;
        let command = Command::decode(&Command::new("model", self.time, operation).encode())
            .expect("the command decodes");
        let applied = apply(&self.store, self.revision, &command).expect(READ_SUCCEEDS);
        self.store.commit(&applied.writes);
        self.events.extend(applied.event);
        applied.result
    }

    pub(super) fn is_upgraded(&self) -> bool {
        query::is_in_use(&self.store, Feature::DurableRevocation).expect(READ_SUCCEEDS)
    }

    /// One step of the leader's background work; false if there is none.
    pub(super) fn upkeep(&mut self) -> bool {
        if self.reverted == Some(DisabledBugFix::AuthorityPaths) {
            return false;
        }
        if query::needs_repair(&self.store, self.time).expect(READ_SUCCEEDS) {
            return self.commit(Operation::Repair {}).is_ok();
        }
        self.link_next(None)
    }

    fn link_next(&mut self, tenant: Option<&TenantName>) -> bool {
        let Some(authority) = query::next_to_link(&self.store, tenant).expect(READ_SUCCEEDS) else {
            return false;
        };
        self.link(&authority);
        self.commit(Operation::FinishLinking {
            tenant: authority.tenant,
            authority: authority.name,
            scanned: None,
        })
        .is_ok()
    }

    /// Returns whether every link was written.
    fn link(&mut self, authority: &Authority) -> bool {
        let mut scan = MissingLinkScan::new(&self.store, authority).expect(READ_SUCCEEDS);
        let mut is_complete = true;
        while let Some(links) = scan.next_page(&self.store).expect(READ_SUCCEEDS) {
            is_complete &= self.write_links(links);
        }
        is_complete
    }

    pub(super) fn write_links(&mut self, mut links: Vec<plan::MissingAuthorityLink>) -> bool {
        links.retain(|link| self.is_upgraded() || !link.is_overlap());
        let refused =
            plan::link_operations(&links).into_iter().filter_map(|operation| self.commit(operation).err());
        refused.count() == 0
    }

    /// Suspends, reactivates, revokes or deletes.
    pub(super) fn change_state(&mut self, operation: Operation) -> Result<Outcome, Refusal> {
        if let Operation::Transition { selector, .. } = &operation {
            self.prepare(selector);
        }
        if self.reverted != Some(DisabledBugFix::Replay) {
            for certificate in plan::precautions(&self.store, &operation).expect(READ_SUCCEEDS) {
                let (selector, transition) = (Selector::Id(certificate.id), Transition::Suspend);
                // The certificate may already be suspended.
                let _ = self.commit(Operation::Transition { selector, transition, comment: String::new() });
            }
        }
        self.commit(operation)
    }

    /// If a selector could miss certificates, completes the upgrade and the linking first.
    fn prepare(&mut self, selector: &Selector) {
        let (Selector::Authority { tenant, name }
        | Selector::IssuedBefore { tenant, authority: Some(name), .. }) = selector
        else {
            return;
        };
        let Some(authority) = query::authority(&self.store, tenant, name).expect(READ_SUCCEEDS) else {
            return;
        };
        if !self.is_upgraded() {
            let is_linked = self.link(&authority);
            if !is_linked || plan::exceeds_listed_denials(&self.store, &authority, 0).expect(READ_SUCCEEDS) {
                self.upkeep();
            }
        }
        if matches!(selector, Selector::IssuedBefore { .. })
            && (self.is_upgraded() || plan::has_indirect_links(&self.store, &authority).expect(READ_SUCCEEDS))
        {
            while !query::is_migrated(&self.store).expect(READ_SUCCEEDS) && self.upkeep() {}
            while self.link_next(Some(tenant)) {}
        }
    }

    /// Loses all rows, restores `backup`, and replays the lost audit log.
    pub(super) fn restore(&mut self, backup: &ModelCluster) {
        let lost = std::mem::replace(&mut self.store, backup.store.clone());
        let (revision, time) = (backup.revision, backup.time);
        let (node, ticket_keys) = (replica(9), SealedTicketKeys(vec![4]));
        self.commit(Operation::Restore { node, replicas: Vec::new(), ticket_keys, revision, time })
            .expect("the restore succeeds");
        while !query::is_migrated(&self.store).expect(READ_SUCCEEDS) && self.upkeep() {}
        let mut until =
            query::restored(&self.store).expect(READ_SUCCEEDS).expect("the cluster was restored").replayed;
        while let Some(entry) = query::audit(&lost, until.number, 1).expect(READ_SUCCEEDS).pop() {
            until = AuditHead { number: entry.number, hash: entry.hash };
            self.trust_again(&lost, &entry);
            self.redo(entry);
        }
        self.commit(Operation::NoteReplay { until, is_complete: true, progress: None })
            .expect("the replay finishes");
        self.events.clear();
    }

    /// An entry without a record lacks the authority's certificate. The replay lists it, and the operator
    /// trusts it again.
    fn trust_again(&mut self, lost: &MemoryStore, entry: &AuditEntry) {
        if entry.action != "authority.trust" || entry.outcome != "ok" || entry.record.is_some() {
            return;
        }
        let (tenant, name) =
            entry.subject.trim_start_matches("authority ").split_once('/').expect("the subject has a tenant");
        let key = crate::keys::authority(&tenant.parse().expect("a name"), &name.parse().expect("a name"));
        let authority = query::row(lost, &key).expect(READ_SUCCEEDS).expect("authorities keep their rows");
        self.commit(Operation::CreateAuthority { authority }).expect("the authority was trusted before");
    }

    /// During a replay, a selector can match more certificates than it originally did, because a precaution
    /// suspends certificates that were deleted. If it then exceeds the limit, the replay lists the entry, and
    /// the operator repeats it in parts.
    fn change_one_by_one(&mut self, operation: Operation) {
        let Operation::Transition { selector, transition, .. } = operation else { return };
        let Selector::IssuedBefore { tenant, authority, time } = selector else { return };
        let (from, _) = revoq_rows::prefix(match &authority {
            Some(name) => crate::keys::of_authority(&tenant, Some(name)),
            None => crate::keys::of_tenant(&tenant),
        });
        let range = (from.clone(), crate::keys::issued(from, time));
        for certificate in query::rows_of_index(&self.store, range, usize::MAX).expect(READ_SUCCEEDS) {
            let selector = Selector::Id(certificate.id);
            // The certificate may already be in that state.
            let _ = self.commit(Operation::Transition { selector, transition, comment: String::new() });
        }
    }

    fn redo(&mut self, mut entry: AuditEntry) {
        if self.reverted == Some(DisabledBugFix::Replay) {
            entry.record = None;
        }
        // A refusal means that the change was already applied, or that its credential is lost. The comparison
        // with the reference model verifies this.
        match replay::action_for(&entry).expect("the record is intact").operation {
            Some(operation @ (Operation::Transition { .. } | Operation::RevokeSerial { .. })) => {
                if let Err(Refusal::Limit { .. }) = self.change_state(operation.clone()) {
                    self.change_one_by_one(operation);
                }
            }
            Some(operation) => drop(self.commit(operation)),
            None => {}
        }
    }
}
