//! An in-memory control plane. It calls the crate's functions in the same order as a replica does.

use revoq_credentials::ObjectKind;
use revoq_rows::MemoryStore;

use super::DisabledBugFix;
use super::fixtures::replica;
use super::pki::START;
use super::stability::Transcript;
use crate::limits::LINKED_PER_AUTHORITY_MAX;
use crate::plan::MissingLinkScan;
use crate::read::KeyRange;
use crate::recovery::replay;
use crate::recovery::{RecoveryStep, epoch, reports};
use crate::{crl_import, *};
use revoq_credentials::records::AuditHead;
use revoq_credentials::*;

pub(super) const READ_SUCCEEDS: &str = "rows in memory are readable";

#[derive(Clone)]
pub(super) struct ModelCluster {
    pub(super) store: MemoryStore,
    pub(super) revision: Revision,
    /// The timestamp for the next commands.
    pub(super) time: Millis,
    /// During a replay, when the current entry first took effect.
    original_time: Option<Millis>,
    /// Events that have not been delivered to the broker node yet.
    pub(super) events: Vec<Event>,
    /// Whether every node supports format 4.
    pub(super) may_use_format_4: bool,
    pub(super) reverted: Option<DisabledBugFix>,
    pub(super) transcript: Transcript,
}

pub(super) fn snapshot_changes(store: &MemoryStore) -> impl Iterator<Item = Change> {
    let (mut changes, mut cursor) = query::snapshot(store, None, 2).expect(READ_SUCCEEDS);
    while cursor.is_some() {
        let (part, next) = query::snapshot(store, cursor, 2).expect(READ_SUCCEEDS);
        changes.extend(part);
        cursor = next;
    }
    changes.into_iter()
}

/// The certificates of a tenant whose sessions must end.
fn ended_certificates(store: &MemoryStore, tenant: &TenantName) -> Vec<Fingerprint> {
    let all = certificates::query::rows_of_index(
        store,
        &KeyRange::prefix(certificates::keys::of_tenant(tenant)),
        usize::MAX,
    );
    let mut admissions = query::AdmissionEvaluator::new(store).expect(READ_SUCCEEDS);
    let has_ended = |fingerprint: &Fingerprint| {
        let owner = admissions.session_owner(tenant, fingerprint).expect(READ_SUCCEEDS);
        admissions.view().ends_session(&owner)
    };
    all.expect(READ_SUCCEEDS).into_iter().map(|one| one.fingerprint).filter(has_ended).collect()
}

/// Checks that the purge after these changes finds every certificate whose sessions they end.
fn check_dependents(store: &MemoryStore, tenant: &TenantName, changes: &[Change], before: Vec<Fingerprint>) {
    let mut unlisted = changes.to_vec();
    unlisted.retain(|change| query::dependents::tenant(change) == Some(tenant));
    let found = query::dependents::certificates(store, tenant, &unlisted).expect(READ_SUCCEEDS);
    let Some(mut found) = found else { return };
    found.extend(before);
    for ended in ended_certificates(store, tenant) {
        let lists = |change: &Change| matches!(change, Change::Denied(denial) if denial.fingerprint == ended);
        // Pruning forgets that an expired certificate was superseded. That need not end its sessions.
        let is_pruned = changes.contains(&Change::Allowed(ended));
        assert!(
            found.contains(&ended) || changes.iter().any(lists) || is_pruned,
            "{ended} keeps its sessions"
        );
    }
}

/// Checks that the typed target of each new audit entry is the one that its text names.
fn check_audit_targets(store: &MemoryStore, revision: Revision) {
    for mut entry in query::audit_at(store, revision, 1_000).expect(READ_SUCCEEDS) {
        let mut typed = entry.target.take().expect("format 5 stores the target");
        typed.node_certificate.take_if(|_| entry.outcome != "ok");
        assert_eq!(typed, query::audit_target(&entry), "{entry:?}");
    }
}

impl ModelCluster {
    /// A new cluster, as the first release would have written it.
    pub(super) fn initialized(reverted: Option<DisabledBugFix>) -> ModelCluster {
        let mut new = ModelCluster {
            store: MemoryStore::new(),
            revision: Revision(0),
            time: START,
            original_time: None,
            events: Vec::new(),
            may_use_format_4: reverted.is_none(),
            reverted,
            transcript: Transcript::default(),
        };
        let cluster =
            Cluster { name: "model".to_owned(), authority_der: vec![1], sealed_authority_key: vec![2] };
        let role = Role::Administrator;
        let fingerprint = Fingerprint([2; 32]);
        let not_after = Millis(u64::MAX);
        let administrator = Administrator {
            name: "root".parse().expect("a name"),
            role,
            fingerprint,
            not_after,
            tenant: None,
            shows: None,
        };
        let node = replica(1);
        let ticket_keys = SealedTicketKeys(vec![3]);
        new.commit(Operation::Initialize { cluster, node, administrator, ticket_keys })
            .expect("the cluster initializes");
        let key = "client_certificate".to_owned();
        let value = Some("optional".to_owned());
        new.commit(Operation::SetSetting { key, value, before: None }).expect("the setting is valid");
        new
    }

    /// The view that a newly started broker node would load.
    pub(super) fn snapshot(&self) -> View {
        View::from_snapshot(self.revision, snapshot_changes(&self.store))
    }

    pub(super) fn commit(&mut self, operation: Operation) -> Result<Outcome, Refusal> {
        self.revision.0 += 1;
        let is_dated = matches!(operation, Operation::Transition { .. }) && self.derives_denials();
        let original_time = self.original_time.filter(|_| is_dated);
        let command = Command { original_time, ..Command::new("model", self.time, operation) };
        let command = Command::decode(&command.encode()).expect("the command decodes");
        let applied = apply(&self.store, self.revision, &command).expect(READ_SUCCEEDS);
        self.transcript.record(&command, &applied);
        let changes = applied.event.as_ref().map_or(&[][..], |event| &event.changes);
        let tenant = changes.iter().find_map(query::dependents::tenant);
        let before = tenant.map(|tenant| (tenant, ended_certificates(&self.store, tenant)));
        self.store.commit(&applied.writes);
        if query::has_format_5(&self.store).expect(READ_SUCCEEDS) {
            check_audit_targets(&self.store, self.revision);
        }
        if let Some((tenant, ended)) = before {
            check_dependents(&self.store, tenant, changes, ended);
        }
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
        if self.may_use_format_4 && !query::has_format_4(&self.store).expect(READ_SUCCEEDS) {
            return self.commit(Operation::MigrateToFormat4 { has_unknown_brokers: false }).is_ok();
        }
        if epoch::awaits_confirmed_time(&self.store).expect(READ_SUCCEEDS) {
            return self.commit(RecoveryStep::ConfirmTime.into()).is_ok();
        }
        let rematch = crl_import::due_rematches(&self.store).expect(READ_SUCCEEDS).pop();
        rematch.is_some_and(|operation| self.commit(operation).is_ok()) || self.link_next(None)
    }

    fn derives_denials(&self) -> bool {
        query::is_in_use(&self.store, Feature::DerivedDenials).expect(READ_SUCCEEDS)
    }

    /// Completes every migration that the nodes support.
    fn migrate(&mut self) {
        let is_done = if self.may_use_format_4 { query::has_format_4 } else { query::is_migrated };
        while !is_done(&self.store).expect(READ_SUCCEEDS) && self.upkeep() {}
    }

    /// Completes the migration to format 4 if it has begun.
    pub(super) fn finish_migration(&mut self) {
        if self.derives_denials() {
            self.migrate();
        }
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
        self.finish_migration();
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
        self.finish_migration();
        if let Operation::Transition { selector, .. } = &operation {
            self.prepare(selector);
        }
        if self.reverted != Some(DisabledBugFix::Replay) {
            for certificate in plan::precautions(&self.store, &operation).expect(READ_SUCCEEDS) {
                let selector = Selector::Id(certificate.id);
                let transition = Transition::Suspend;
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
            if !is_linked || self.linked(&authority).len() > LINKED_PER_AUTHORITY_MAX {
                self.upkeep();
            }
        }
        if matches!(selector, Selector::IssuedBefore { .. })
            && (self.is_upgraded()
                || self.linked(&authority).iter().any(|one| one.authority.as_ref() != Some(name)))
        {
            while !query::is_migrated(&self.store).expect(READ_SUCCEEDS) && self.upkeep() {}
            while self.link_next(Some(tenant)) {}
        }
    }

    fn linked(&self, authority: &Authority) -> Vec<Certificate> {
        let range = KeyRange::prefix(authorities::keys::linked(&authority.tenant, &authority.name));
        certificates::query::rows_of_index(&self.store, &range, usize::MAX).expect(READ_SUCCEEDS)
    }

    /// Goes back to earlier rows. The next command has the first revision of an epoch.
    fn rewind(&mut self, earlier: &ModelCluster) {
        self.store = earlier.store.clone();
        self.events.clear();
        let first = epoch::first_revision(&self.store, earlier.revision, self.time).expect(READ_SUCCEEDS);
        self.revision = Revision(first.0 - 1);
    }

    /// Continues from a replica that was behind.
    pub(super) fn force_recovery(&mut self, survivor: &ModelCluster) {
        self.rewind(survivor);
        self.commit(RecoveryStep::Force { kept: survivor.revision }.into()).expect("the recovery succeeds");
        self.migrate();
    }

    /// Repeats the denials that a broker node reports. Returns false if the operator is told of a failure.
    pub(super) fn repeat_denials_of(&mut self, view: &View, later: &reports::ChangesSinceRecovery) -> bool {
        if !epoch::awaits_report(&self.store, view.revision()).expect(READ_SUCCEEDS) {
            return true;
        }
        let mut is_complete = true;
        for denial in view.denials(&reports::kept_tenants(&self.store).expect(READ_SUCCEEDS)) {
            is_complete &= (0..=reports::STEPS_PER_DENIAL_MAX).any(|_| {
                let next = later.repeat(&self.store, &denial).expect(READ_SUCCEEDS);
                next.map(|operation| self.commit(operation)).is_none()
            });
        }
        is_complete
    }

    /// Replays the audit log in `lost` after a forced recovery. Returns false if the operator is told of a
    /// denial that failed.
    pub(super) fn replay_denials(&mut self, lost: &MemoryStore) -> bool {
        let pending = epoch::current(&self.store).expect(READ_SUCCEEDS).and_then(|epoch| epoch.lost_log);
        let mut last = pending.expect("the recovery was forced").replayed.number;
        let mut is_complete = true;
        while let Some(entry) = query::audit(lost, last, 1).expect(READ_SUCCEEDS).pop() {
            last = entry.number;
            let is_deletion = entry.action == "delete";
            is_complete &= match self.redo(entry) {
                Ok(()) | Err(Refusal::Illegal { .. } | Refusal::Exists { .. }) => true,
                Err(Refusal::NotFound { what, .. }) => is_deletion && what != ObjectKind::Authority,
                Err(_) => false,
            };
        }
        self.commit(RecoveryStep::NoteReplay(None).into()).expect("the replay finishes");
        is_complete
    }

    /// Loses all rows, restores `backup`, and replays the audit log in `lost`.
    pub(super) fn restore_with_log(&mut self, backup: &ModelCluster, lost: &MemoryStore) {
        self.rewind(backup);
        let revision = backup.revision;
        let time = backup.time;
        let node = replica(9);
        let ticket_keys = SealedTicketKeys(vec![4]);
        self.commit(Operation::Restore {
            node,
            replicas: Vec::new(),
            ticket_keys,
            revision,
            time,
            archive: None,
        })
        .expect("the restore succeeds");
        self.migrate();
        let mut until =
            query::restored(&self.store).expect(READ_SUCCEEDS).expect("the cluster was restored").replayed;
        while let Some(entry) = query::audit(lost, until.number, 1).expect(READ_SUCCEEDS).pop() {
            until = AuditHead { number: entry.number, hash: entry.hash };
            self.trust_again(lost, &entry);
            // A refusal means that the change was already applied, or that its credential is lost. The checks
            // after the step verify this.
            let _ = self.redo(entry);
        }
        self.commit(Operation::NoteReplay { until, is_complete: true, progress: None })
            .expect("the replay finishes");
    }

    /// An entry without a record lacks the authority's certificate. The replay lists it, and the operator
    /// trusts it again.
    fn trust_again(&mut self, lost: &MemoryStore, entry: &AuditEntry) {
        if entry.action != "authority.trust" || entry.outcome != "ok" || entry.record.is_some() {
            return;
        }
        let (tenant, name) =
            entry.subject.trim_start_matches("authority ").split_once('/').expect("the subject has a tenant");
        let key =
            authorities::keys::authority(&tenant.parse().expect("a name"), &name.parse().expect("a name"));
        let authority = read::row(lost, &key).expect(READ_SUCCEEDS).expect("authorities keep their rows");
        self.commit(Operation::CreateAuthority { authority }).expect("the authority was trusted before");
    }

    /// During a replay, a selector can match more certificates than it originally did, because a precaution
    /// suspends certificates that were deleted. If it then exceeds the limit, the replay lists the entry, and
    /// the operator repeats it in parts.
    fn change_one_by_one(&mut self, operation: Operation) {
        let Operation::Transition { selector, transition, .. } = operation else { return };
        let Selector::IssuedBefore { tenant, authority, time } = selector else { return };
        let (from, _) = revoq_rows::prefix(match &authority {
            Some(name) => certificates::keys::of_authority(&tenant, Some(name)),
            None => certificates::keys::of_tenant(&tenant),
        });
        let range = KeyRange { from: from.clone(), to: certificates::keys::issued(from, time) };
        for certificate in
            certificates::query::rows_of_index(&self.store, &range, usize::MAX).expect(READ_SUCCEEDS)
        {
            let selector = Selector::Id(certificate.id);
            // The certificate may already be in that state.
            let _ = self.commit(Operation::Transition { selector, transition, comment: String::new() });
        }
    }

    fn redo(&mut self, mut entry: AuditEntry) -> Result<(), Refusal> {
        if self.reverted == Some(DisabledBugFix::Replay) {
            entry.record = None;
        }
        let mut action = replay::action_for(&entry).expect("the record is intact");
        if let Some(create) = replay::missing_device(&self.store, &entry).expect(READ_SUCCEEDS) {
            self.commit(create)?;
        }
        if query::restored(&self.store).expect(READ_SUCCEEDS).is_none() {
            for operation in replay::lost_intermediates(&self.store, &action).expect(READ_SUCCEEDS) {
                self.commit(operation)?;
            }
            action = replay::only_denial(&self.store, &entry, action).expect(READ_SUCCEEDS);
        }
        self.original_time = Some(replay::original_time(&entry));
        let result = match action.operation {
            Some(operation @ (Operation::Transition { .. } | Operation::RevokeSerial { .. })) => {
                let result = self.change_state(operation.clone());
                if let Err(Refusal::Limit { .. }) = result {
                    self.change_one_by_one(operation);
                }
                result.map(drop)
            }
            Some(operation) => self.commit(operation).map(drop),
            None => Ok(()),
        };
        self.original_time = None;
        result
    }
}
