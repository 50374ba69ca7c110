//! Steps that publish and import revocation lists. Imports run a few commands at a time, interleaved with
//! each other and with all other steps.

use std::collections::BTreeMap;

use super::{CheckResult, ModelTestRun, name, tenant_name};
use crate::crl_import::CrlImport;
use crate::model::cluster::READ_SUCCEEDS;
use crate::model::fixtures::config;
use crate::model::list_issuer::{ListIssuer, PublishedList};
use crate::model::pki::{FIRST_OWN_CA, PKI};
use crate::model::reference_lifecycle::{HOLD, ModelSourceId, ReferenceEntries, ReferenceSource};
use crate::query::crls;
use crate::revocation::crl::CrlStep;
use crate::{Operation, plan};
use revoq_credentials::{CrlSourceName, Outcome, Refusal, RevocationReason};

#[derive(Default)]
pub(super) struct ListActivity {
    issuers: BTreeMap<ModelSourceId, ListIssuer>,
    imports: Vec<(ModelSourceId, PublishedList, CrlImport)>,
    /// Commands of a former leader, which may still be committed.
    delayed: Vec<(ModelSourceId, PublishedList, Operation)>,
}

impl ModelSourceId {
    pub(super) fn name(self) -> CrlSourceName {
        name("l", 2 * self.ca + usize::from(self.partition))
    }

    pub(super) fn operation(self, step: CrlStep) -> Operation {
        step.on(&tenant_name(self.tenant), &self.name())
    }
}

impl ModelTestRun {
    pub(super) fn lifecycle_step(&mut self, tenant: usize) -> CheckResult {
        let source = self.random.pick(&self.reference.lifecycle.sources.keys().copied().collect::<Vec<_>>());
        match (self.random.below(100), source) {
            (0..20, _) => self.renew()?,
            (20..24, _) => self.connect_with_successor(),
            (24..28, _) | (_, None) => self.add_source(tenant),
            (28..30, Some(id)) => self.remove_source(id),
            (30, Some(id)) => self.restart_numbering(id),
            (31..35, _) => self.maintain_lists(),
            (35..41, _) => self.change_leader(),
            (41..45, _) => self.commit_delayed()?,
            (45..65, Some(id)) => self.publish_list(id),
            (65..70, Some(id)) => self.import_old_list(id),
            (70..78, Some(id)) => self.poll_source(id)?,
            _ => (0..self.random.below(12)).try_for_each(|_| self.advance_any_import())?,
        }
        self.check()
    }

    fn add_source(&mut self, tenant: usize) {
        let id = ModelSourceId {
            tenant,
            ca: self.random.below(FIRST_OWN_CA),
            partition: self.random.one_in(2).into(),
        };
        if self.cluster.commit(id.operation(CrlStep::Configure { config: config(id.ca) })).is_ok() {
            self.trace.push(format!("{id:?} is configured"));
            let source = ReferenceSource { created: self.reference.step, ..ReferenceSource::default() };
            self.reference.lifecycle.sources.entry(id).or_insert(source);
            self.lists.issuers.entry(id).or_default();
        }
    }

    fn remove_source(&mut self, id: ModelSourceId) {
        self.trace.push(format!("{id:?} is removed"));
        self.cluster.commit(id.operation(CrlStep::Remove {})).expect("the source exists");
        self.reference.lifecycle.sources.remove(&id);
        self.maintain_lists();
    }

    fn restart_numbering(&mut self, id: ModelSourceId) {
        self.trace.push(format!("{id:?} is reset"));
        self.cluster.commit(id.operation(CrlStep::Reset {})).expect("the source exists");
        let source = self.reference.source(id);
        source.newest = source.newest.map(|_| 0);
        source.awaited = 0;
        self.lists.issuers.entry(id).or_default().published.clear();
        self.lists.imports.retain(|(of, ..)| *of != id);
        self.lists.delayed.retain(|(of, ..)| *of != id);
    }

    pub(super) fn maintain_lists(&mut self) {
        let now = self.cluster.time;
        while let Some(due) = plan::due_operations(&self.cluster.store, now).expect(READ_SUCCEEDS).pop() {
            self.cluster.commit(due).expect("maintenance is never refused");
        }
        for source in self.reference.lifecycle.sources.values_mut() {
            source.is_locked_out = source.next_update.is_some_and(|due| now > due);
        }
    }

    fn publish_list(&mut self, id: ModelSourceId) {
        let issuer = self.lists.issuers.entry(id).or_default();
        let is_delta = self.random.one_in(2);
        for (index, made) in PKI.leaves.iter().chain(&PKI.cas).enumerate() {
            let serial = made.parsed.serial.clone();
            let is_in_scope = made.issuer == Some(id.ca) && serial.as_bytes()[0] % 2 == id.partition;
            let is_published = issuer
                .last_full()
                .is_some_and(|full| full.truth.get(&serial).is_some_and(|old| *old != HOLD));
            match (issuer.entries.get(&serial).copied(), self.random.below(16)) {
                _ if !is_in_scope || self.reference.lifecycle.dropped.contains(&index) => {}
                (None, 0..5) => _ = issuer.entries.insert(serial, HOLD),
                (Some(HOLD), 0..8) => _ = issuer.entries.remove(&serial),
                (None | Some(HOLD), 8) => _ = issuer.entries.insert(serial, RevocationReason::Superseded),
                (_, 9) => _ = issuer.entries.insert(serial, RevocationReason::KeyCompromise),
                (Some(_), 0..5) if is_published && !is_delta && index < PKI.leaves.len() => {
                    issuer.entries.remove(&serial);
                    self.reference.lifecycle.dropped.insert(index);
                }
                _ => {}
            }
        }
        let now = self.clocks.now();
        issuer.publish(id, is_delta, now, self.random.one_in(6).then(|| now.plus(10_000)));
        let published = issuer.published.last().cloned().expect("a list was just published");
        self.trace.push(format!("{id:?} publishes {}: {:?}", published.list.header(), published.truth));
        self.start_import(id, published);
    }

    fn import_old_list(&mut self, id: ModelSourceId) {
        if let Some(published) = self.random.pick(&self.lists.issuers[&id].published) {
            self.start_import(id, published);
        }
    }

    fn start_import(&mut self, id: ModelSourceId, published: PublishedList) {
        let import = CrlImport::new(&tenant_name(id.tenant), &id.name(), published.list.clone());
        self.lists.imports.push((id, published, import));
    }

    /// Imports the current full and delta lists without interruption, which must bring the source up to date.
    fn poll_source(&mut self, id: ModelSourceId) -> CheckResult {
        let issuer = &self.lists.issuers[&id];
        let Some((full, last)) = issuer.last_full().cloned().zip(issuer.published.last().cloned()) else {
            return Ok(());
        };
        for published in [full, last.clone()] {
            self.start_import(id, published);
            while self.advance_import(self.lists.imports.len() - 1)? {}
        }
        let source = self.reference.source(id);
        if source.awaits_reload || source.newest != Some(last.number) {
            return Err(format!("{id:?} does not catch up: {source:?}"));
        }
        check_includes(&source.entries, &last.truth)
    }

    /// Each import loses track of its next command, and then either retries or dies with its replica.
    fn change_leader(&mut self) {
        self.trace.push("the leader changes".to_owned());
        self.lists.imports.retain_mut(|(id, published, import)| {
            self.lists.delayed.extend(import.poll_operation().map(|lost| (*id, published.clone(), lost)));
            import.handle_unknown_result();
            self.random.one_in(2)
        });
    }

    fn commit_delayed(&mut self) -> CheckResult {
        for (id, published, operation) in std::mem::take(&mut self.lists.delayed) {
            if self.commit_import_step(id, &published, operation)?.is_ok() {
                self.trace.push("a former leader's command is committed".to_owned());
            }
        }
        Ok(())
    }

    fn advance_any_import(&mut self) -> CheckResult {
        if self.lists.imports.is_empty() {
            return Ok(());
        }
        let index = self.random.below(self.lists.imports.len().min(2));
        self.advance_import(index).map(drop)
    }

    /// Plans or commits once, and returns whether the import continues.
    fn advance_import(&mut self, index: usize) -> Result<bool, String> {
        let (id, published, mut import) = self.lists.imports.remove(index);
        let continues = match import.poll_operation() {
            Some(operation) => {
                import.handle_result(self.commit_import_step(id, &published, operation)?).is_ok()
            }
            None => matches!(import.plan(&self.cluster.store), Ok(None)),
        };
        if continues {
            self.lists.imports.insert(index, (id, published, import));
        }
        Ok(continues)
    }

    fn commit_import_step(
        &mut self,
        id: ModelSourceId,
        published: &PublishedList,
        operation: Operation,
    ) -> Result<Result<Outcome, Refusal>, String> {
        let result = self.cluster.commit(operation.clone());
        let (Ok(outcome), Operation::Crl { step, .. }) = (&result, operation) else { return Ok(result) };
        let source = self.reference.source(id);
        match *step {
            CrlStep::Begin { .. } if outcome.changed > 0 => {
                self.trace.push(format!("{id:?} begins list {}", published.number));
                source.newest = source.newest.max(Some(published.number));
                source.is_importing = true;
                source.has_restored_import = false;
            }
            CrlStep::Write { batch, .. } => {
                let may_be_outdated = source.has_restored_import && source.awaits_reload;
                let newest = &self.lists.issuers[&id].published[source.newest.unwrap_or_default() - 1].truth;
                for (serial, reason) in
                    batch.entries.iter().map(|entry| (entry.serial.unsigned(), entry.reason))
                {
                    self.trace
                        .push(format!("{id:?} writes {serial} as {reason:?}, changing {}", outcome.changed));
                    if reason.is_none() && newest.contains_key(&serial) && !may_be_outdated {
                        return Err(format!(
                            "list {} removes {serial}, which the newest list has",
                            published.number
                        ));
                    }
                    self.reference.write_entry(id, &serial, reason);
                }
            }
            CrlStep::Finish { .. } => self.finish_import(id, published)?,
            _ => {}
        }
        self.check().map(|()| result)
    }

    fn finish_import(&mut self, id: ModelSourceId, published: &PublishedList) -> CheckResult {
        self.trace.push(format!("{id:?} finishes list {}", published.number));
        self.reference.revoke_listed_cas(id);
        let stored = crls::expect_source(&self.cluster.store, &tenant_name(id.tenant), &id.name());
        let source = self.reference.source(id);
        let header = published.list.header();
        source.is_loaded = true;
        source.is_importing = false;
        // After a restore, a delta list may extend the full list of the backup.
        source.next_update = stored.expect("the source exists").full.and_then(|full| full.next_update);
        source.is_locked_out = source.next_update.is_some_and(|due| self.cluster.time > due);
        source.awaits_reload &= published.number < source.awaited;
        if source.newest != Some(published.number) {
            return Ok(());
        }
        let mut lifted = published.list.entries().iter().filter(|entry| entry.reason.is_none());
        if (header.base.is_none() && source.entries != published.truth)
            || lifted.any(|entry| source.entries.get(&entry.serial.unsigned()) == Some(&HOLD))
        {
            return Err(format!("{id:?} has {:?} instead of {:?}", source.entries, published.truth));
        }
        check_includes(&source.entries, &published.truth)
    }

    /// A restore ends all imports and loses entries, but none that holds a registered leaf.
    pub(super) fn restore_lists(&mut self) {
        self.lists.imports = Vec::new();
        self.lists.delayed = Vec::new();
        self.maintain_lists();
        let is_held = |run: &ModelTestRun, leaf| run.reference.is_listed(leaf, |reason| reason == HOLD);
        let held: Vec<_> = (0..PKI.leaves.len()).filter(|leaf| is_held(self, *leaf)).collect();
        for (id, source) in &mut self.reference.lifecycle.sources {
            let store = &self.cluster.store;
            let stored = crls::expect_source(store, &tenant_name(id.tenant), &id.name())
                .expect("sources are replayed");
            source.awaits_reload = source.newest.is_some() || source.created <= self.backup.1.step;
            source.awaited = source.newest.unwrap_or_default();
            source.has_restored_import = stored.pending.is_some();
            source.entries.clear();
            let mut after = None;
            while let Some(entry) = crls::entries_after(store, stored.id, after).expect(READ_SUCCEEDS).first()
            {
                source.entries.extend(entry.reason.map(|reason| (entry.serial.unsigned(), reason)));
                after = Some(entry.serial);
            }
        }
        assert!(
            held.iter().all(|leaf| is_held(self, *leaf)),
            "{}\nthe restore lost a hold",
            self.trace.join("\n")
        );
    }
}

fn check_includes(stored: &ReferenceEntries, truth: &ReferenceEntries) -> CheckResult {
    let missing = truth.iter().find(|(serial, reason)| stored.get(serial) != Some(reason));
    missing.map_or(Ok(()), |entry| Err(format!("the import lost {entry:?}")))
}
