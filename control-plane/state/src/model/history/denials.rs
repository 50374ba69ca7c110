//! Steps that deny and reactivate: transitions, revoked serial numbers and CRLs.

use std::sync::Arc;

use super::certificates::{CAS, LINE, OWN, REKEYED, ROOT};
use super::clients::Held;
use super::{DEVICES, History, tenant};
use crate::crl_import::CrlImport;
use crate::logins::JwtStep;
use crate::model::cluster::READ_SUCCEEDS;
use crate::model::fixtures;
use crate::model::promises::{Ban, Basis};
use crate::model::steps::name;
use crate::revocation::crl::{CrlHeader, CrlNumber, CrlSourceConfig, CrlStep, RevocationList};
use crate::*;
use revoq_credentials::*;

const REVOCATIONS: [Ban; 4] = [Ban::Superseded, Ban::Superseded, Ban::Revoked, Ban::Compromised];

fn reason(ban: Ban) -> RevocationReason {
    match ban {
        Ban::HeldBy(_) => RevocationReason::CertificateHold,
        Ban::Superseded => RevocationReason::Superseded,
        Ban::Compromised => RevocationReason::KeyCompromise,
        _ => RevocationReason::Unspecified,
    }
}

/// A transition, and the ban that it imposes. A reactivation imposes none.
#[derive(Clone, Copy)]
pub(super) struct ModelTransition {
    pub(super) transition: Transition,
    pub(super) ban: Option<Ban>,
}

impl History {
    pub(super) fn transition(&mut self) {
        let change = self.draw_transition();
        if let Some((how, operation, selected)) = self.select(change.transition) {
            self.commit_transition(change, &how, operation, selected);
        }
    }

    pub(super) fn draw_transition(&mut self) -> ModelTransition {
        let revocation = REVOCATIONS[self.random.below(REVOCATIONS.len())];
        let (transition, ban) = match self.random.below(10) {
            0..3 => (Transition::Suspend, Some(Ban::Suspended)),
            3..6 => (Transition::Reactivate, None),
            6..8 => (Transition::Revoke(reason(revocation)), Some(revocation)),
            _ => (Transition::Delete, Some(Ban::Deleted)),
        };
        ModelTransition { transition, ban }
    }

    pub(super) fn commit_transition(
        &mut self,
        ModelTransition { transition, ban }: ModelTransition,
        how: &str,
        operation: Operation,
        selected: Vec<Basis>,
    ) {
        let retired = self.credentials(|index| {
            let row = self.clients[index].row(&self.cluster);
            row.is_some_and(|row| row.status().reason == Some(RevocationReason::Superseded))
        });
        if self.cluster.change_state(operation).is_err() {
            return;
        }
        self.trace.push(format!("{transition:?} {selected:?} by {how}"));
        for basis in selected {
            match ban {
                Some(Ban::Deleted) if retired.contains(&basis) => self.promises.deny(basis, Ban::Superseded),
                Some(ban) => self.promises.deny(basis, ban),
                None => self.reactivate(basis),
            }
        }
    }

    /// A successor of a lost external certificate awaits approval. Reactivating it is a new grant, after which it
    /// no longer depends on that predecessor.
    fn reactivate(&mut self, basis: Basis) {
        self.promises.lift(basis, Ban::Suspended);
        let Basis::Credential(index) = basis else { return };
        let ancestry: Vec<usize> = self.promises.ancestry(index).collect();
        if let [.., successor, first] = ancestry[..]
            && self.promises.credentials[successor].is_in_doubt
            && self.certificate_id(first).is_none()
        {
            self.promises.credentials[successor].predecessor = None;
        }
    }

    /// Returns the kind of a selector, its operation, and what the operator means by it.
    fn select(&mut self, transition: Transition) -> Option<(String, Operation, Vec<Basis>)> {
        self.favor_same_target();
        let tenant = tenant();
        let comment = String::new();
        let device = self.random.below(DEVICES);
        let ca = [ROOT, ROOT, ROOT, LINE, LINE, REKEYED, OWN][self.random.below(7)];
        let (selector, selected) = match self.random.below(24) {
            0 if matches!(transition, Transition::Suspend | Transition::Reactivate) => {
                (Selector::Tenant(tenant), vec![Basis::Tenant])
            }
            1 => {
                let operation = JwtStep::Transition { transition, comment }.on(&tenant, &name("i", 0));
                return Some(("name".to_owned(), operation, vec![Basis::JwtIssuer]));
            }
            2..7 => (Selector::Device { tenant, name: name("d", device) }, vec![Basis::Device(device)]),
            7..12 => (Selector::Authority { tenant, name: name("a", ca) }, vec![Basis::Ca(ca)]),
            12 => self.labelled(),
            13..15 => self.issued_before(ca, transition)?,
            _ => {
                let index = self.pick(|_| true)?;
                let selector = match (self.clients[index].holds.clone(), transition) {
                    (Held::Certificate(..), _) if self.random.one_in(2) => {
                        Selector::Id(self.certificate_id(index)?)
                    }
                    (Held::Certificate(_, own), _) => Selector::Fingerprint(own.fingerprint),
                    (Held::Token(fingerprint), _) => Selector::Fingerprint(fingerprint),
                    (Held::Password(username), _) => Selector::Password { tenant, username },
                    (Held::Jwt(_), Transition::Revoke(reason)) => {
                        let step = JwtStep::RevokeId { id: index.to_string(), reason, comment };
                        return Some((
                            "jti".to_owned(),
                            step.on(&tenant, &name("i", 0)),
                            vec![Basis::Credential(index)],
                        ));
                    }
                    (Held::Jwt(_), _) => return None,
                };
                (selector, vec![Basis::Credential(index)])
            }
        };
        Some((selector.to_string(), Operation::Transition { selector, transition, comment }, selected))
    }

    pub(super) fn labelled(&self) -> (Selector, Vec<Basis>) {
        let owner = |index: usize| self.device(self.promises.credentials[index].device);
        let selected = self.credentials(|index| owner(index).is_some_and(|of| !of.labels.is_empty()));
        (Selector::Label { tenant: tenant(), key: name("key", 0), value: name("value", 0) }, selected)
    }

    fn issued_before(&mut self, ca: usize, transition: Transition) -> Option<(Selector, Vec<Basis>)> {
        let last = self.pick(|_| true)?;
        let time = self.clients[last].issued.plus(1);
        let ca = self.random.one_in(2).then_some(ca);
        let selected = self.credentials(|index| {
            let client = &self.clients[index];
            let origin = &self.promises.credentials[index];
            let is_below = |ca| {
                origin.signers.contains(&ca)
                    || (transition == Transition::Reactivate && origin.possible.contains(&ca))
            };
            client.certificate().is_some() && client.issued < time && ca.map(Basis::Ca).is_none_or(is_below)
        });
        Some((
            Selector::IssuedBefore { tenant: tenant(), authority: ca.map(|ca| name("a", ca)), time },
            selected,
        ))
    }

    fn credentials(&self, is_selected: impl Fn(usize) -> bool) -> Vec<Basis> {
        (0..self.clients.len()).filter(|index| is_selected(*index)).map(Basis::Credential).collect()
    }

    /// Picks a leaf or an intermediate of an external CA.
    fn pick_external(&mut self) -> Option<Basis> {
        self.favor_same_target();
        match self.random.below(8) {
            0..2 => Some(Basis::Ca(LINE)),
            2 => Some(Basis::Ca(REKEYED)),
            _ => {
                self.pick(|client| matches!(client.holds, Held::Certificate(..OWN, _))).map(Basis::Credential)
            }
        }
    }

    fn issuer_and_serial(&self, basis: Basis) -> (usize, Serial) {
        let found = match basis {
            Basis::Ca(ca) => Some((ROOT, CAS[ca].parsed.serial.clone())),
            Basis::Credential(index) => {
                self.clients[index].certificate().map(|(ca, own)| (ca, own.serial.clone()))
            }
            _ => None,
        };
        found.expect("only certificates are listed")
    }

    /// Records the denial of a serial number. The cluster cannot tell which intermediate it has never seen.
    fn deny_serial(&mut self, basis: Basis, ban: Ban) {
        if matches!(basis, Basis::Credential(_)) || self.promises.confirmed.issuers.contains_key(&basis) {
            self.promises.deny(basis, ban);
        }
    }

    pub(super) fn revoke_serial(&mut self) {
        let ban = REVOCATIONS[self.random.below(REVOCATIONS.len())];
        let Some(basis) = self.pick_external() else { return };
        let (ca, serial) = self.issuer_and_serial(basis);
        let issuer = Issuer::Text(CAS[ca].parsed.subject_text.clone());
        let found = plan::serial_issuers(&self.cluster.store, Some(&tenant()), &issuer, Some(&CAS[ca].der));
        let Some(found) = found.expect(READ_SUCCEEDS).pop() else { return };
        let serial = RevokedSerial {
            tenant: tenant(),
            issuer: found.name,
            serial,
            issuer_key: found.key,
            reason: reason(ban),
        };
        if self.cluster.change_state(Operation::RevokeSerial { serial, comment: String::new() }).is_ok() {
            self.trace.push(format!("revoke the serial number of {basis:?} as {ban:?}"));
            self.deny_serial(basis, ban);
        }
    }

    /// A CA changes one entry of its CRL, and the operator imports the list.
    pub(super) fn publish_list(&mut self) {
        let choice = self.random.below(8);
        let Some(basis) = self.pick_external() else { return };
        let (issuer, _) = self.issuer_and_serial(basis);
        let ca = if self.random.one_in(3) && issuer == LINE { REKEYED } else { issuer };
        let entries = self.lists.entry(ca).or_default();
        match (entries.get(&basis), choice) {
            (None | Some(Ban::HeldBy(_)), 0..4) => entries.insert(basis, REVOCATIONS[choice]),
            (None, _) => entries.insert(basis, Ban::HeldBy(ca)),
            (Some(Ban::HeldBy(_)), _) => entries.remove(&basis),
            (Some(_), _) => entries.insert(basis, Ban::Compromised),
        };
        self.import_list(ca);
    }

    pub(super) fn import_list(&mut self, ca: usize) {
        let source =
            query::crls::source(&self.cluster.store, &tenant(), &name("l", ca)).expect(READ_SUCCEEDS);
        if source.is_some_and(|source| source.holds().any(|hold| hold.lockout.is_some())) {
            self.promises.grant(Basis::Tenant);
        }
        let result = self.run_import(ca);
        let entries = self.lists[&ca].clone();
        self.trace.push(format!("import the CRL of CA {ca}: {entries:?}, {result:?}"));
        let ever_held = self.ever_held.entry(ca).or_default();
        ever_held.extend(entries.iter().filter(|(_, ban)| **ban == Ban::HeldBy(ca)).map(|(basis, _)| *basis));
        ever_held
            .iter()
            .filter(|basis| !entries.contains_key(basis))
            .for_each(|basis| self.promises.grant(*basis));
        self.promises
            .confirmed
            .bans
            .retain(|(basis, ban)| *ban != Ban::HeldBy(ca) || entries.get(basis) == Some(ban));
        if result.is_err() {
            return;
        }
        self.learn(ca);
        // The list of a new key covers the old one if both chain to the same anchor.
        let covers_old_key = self.authority_state(ROOT) == Some(State::Active)
            && self.promises.confirmed.issuers.contains_key(&Basis::Ca(LINE));
        for (basis, ban) in entries {
            if self.issuer_and_serial(basis).0 == ca || covers_old_key {
                self.deny_serial(basis, ban);
            }
        }
    }

    fn run_import(&mut self, ca: usize) -> Result<(), Error> {
        let source = name("l", ca);
        let now = self.cluster.time;
        self.cluster.finish_migration();
        let config = CrlSourceConfig { issuer: CAS[ca].der.clone(), ..fixtures::config(0) };
        self.cluster.commit(CrlStep::Configure { config }.on(&tenant(), &source))?;
        let header = CrlHeader {
            digest: Fingerprint::of(&now.0.to_be_bytes()),
            signer: CAS[ca].parsed.fingerprint,
            scope: None,
            number: CrlNumber::from_bytes(&now.0.to_be_bytes()),
            base: None,
            this_update: now,
            next_update: None,
        };
        let entry = |(basis, ban): (&Basis, &Ban)| {
            fixtures::entry(&self.issuer_and_serial(*basis).1, Some(reason(*ban)))
        };
        let list = RevocationList::new(header, self.lists[&ca].iter().map(entry).collect());
        let mut import = CrlImport::new(&tenant(), &source, Arc::new(list));
        loop {
            while let Some(operation) = import.poll_operation() {
                import.handle_result(self.cluster.commit(operation))?;
            }
            if import.plan(&self.cluster.store)?.is_some() {
                return Ok(());
            }
        }
    }
}
