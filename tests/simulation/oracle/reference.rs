//! The reference model: the state, view and settings that the committed log produces at each revision.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::{
    AdmissionVerdict, DeviceName, Event, Fingerprint, LeaseGracePeriod, Millis, NodeKind, Principal,
    Revision, TenantName, TransportCredential, View,
};
use revoq_state::{Command, Operation, query};

use super::StoreDigest;
use super::history::operation_id;
use crate::fault::InjectedFault;
use crate::raft::{EntryPayload, LogEntry};
use crate::replica::{CommandResult, StateMachine, StateSnapshot};

/// The owner of each leaf certificate. A certificate that is registered again may belong to another device.
type CertificateOwners = BTreeMap<Fingerprint, (TenantName, DeviceName)>;

/// A committed log entry and the state that results from it.
#[derive(Clone, Debug)]
pub(crate) struct CommittedRevision {
    pub(crate) entry: Option<LogEntry>,
    /// The operation ID, if an administrator requested the change.
    pub(crate) operation: Option<u64>,
    pub(crate) answer: Option<CommandResult>,
    pub(crate) has_event: bool,
    pub(crate) digest: StoreDigest,
    pub(crate) view: View,
    /// The registered broker nodes.
    pub(crate) nodes: Rc<BTreeSet<u64>>,
    owners: Rc<CertificateOwners>,
}

/// The committed log and the correct state at each revision.
#[derive(Debug)]
pub(crate) struct ReferenceModel {
    machine: StateMachine,
    first: u64,
    changes: Vec<CommittedRevision>,
    /// All certificates without an authority, whether or not they are still registered.
    leaves: BTreeSet<Fingerprint>,
}

impl ReferenceModel {
    /// Creates the model from the initial state of the run.
    pub(crate) fn new(
        initial_state: &Rc<StateSnapshot>,
        leaves: BTreeSet<Fingerprint>,
        fault: Option<InjectedFault>,
    ) -> ReferenceModel {
        // A fault that affects every replica identically must affect the reference model too.
        let fault = fault.filter(|fault| *fault == InjectedFault::AuditGap);
        let machine = StateMachine::new(initial_state, 1, 1, fault);
        let index = machine.at.index;
        let mut reference = ReferenceModel { machine, first: index, changes: Vec::new(), leaves };
        let view = View::from_snapshot(Revision(index), snapshot(&reference.machine));
        let initial = CommittedRevision {
            entry: None,
            operation: None,
            answer: None,
            has_event: false,
            digest: reference.machine.digest,
            view,
            nodes: Rc::new(reference.nodes()),
            owners: Rc::new(reference.owners()),
        };
        reference.changes.push(initial);
        reference
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.first + self.changes.len() as u64 - 1
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn at(&self, index: u64) -> Option<&CommittedRevision> {
        self.changes.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Returns the last revision up to `index` that has an event.
    pub(crate) fn last_event(&self, index: u64) -> u64 {
        let mut upto = (self.first..=index).rev();
        upto.find(|index| self.at(*index).is_some_and(|change| change.has_event)).unwrap_or(self.first)
    }

    pub(crate) fn latest(&self) -> &CommittedRevision {
        self.changes.last().expect("the initial state is always present")
    }

    pub(crate) fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Returns the revisions after the initial state, with their indices.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (u64, &CommittedRevision)> {
        (self.first..).zip(&self.changes).skip(1)
    }

    /// Records an entry that a leader considers committed. Fails if it conflicts with an earlier commit or
    /// leaves a gap.
    pub(crate) fn commit(&mut self, index: u64, entry: &LogEntry) -> Result<(), String> {
        if let Some(known) = self.at(index) {
            let same = known.entry.as_ref().is_none_or(|known| known == entry);
            return if same {
                Ok(())
            } else {
                Err(format!("index {index} was committed as {:?} and is now {entry:?}", known.entry))
            };
        }
        if index != self.last() + 1 {
            return Err(format!("index {index} was committed before index {}", self.last() + 1));
        }
        let operation = self.note(entry);
        let answer = self.machine.apply(0, entry);
        let event = self.event(index);
        let before = self.latest();
        let mut view = before.view.clone();
        let mut nodes = Rc::clone(&before.nodes);
        let mut owners = Rc::clone(&before.owners);
        if let Some(event) = &event {
            view.apply(event);
            if matches!(event.action.as_str(), "node.join" | "node.remove") {
                nodes = Rc::new(self.nodes());
            } else {
                owners = Rc::new(self.owners());
            }
        }
        view.advance(Revision(index));
        let digest = self.machine.digest;
        let has_event = event.is_some();
        let entry = Some(entry.clone());
        self.changes.push(CommittedRevision {
            entry,
            operation,
            answer,
            has_event,
            digest,
            view,
            nodes,
            owners,
        });
        Ok(())
    }

    /// Records the leaf certificate that a command adds, if any, and returns the command's operation ID.
    fn note(&mut self, entry: &LogEntry) -> Option<u64> {
        let EntryPayload::Command(bytes) = &entry.payload else { return None };
        let command = Command::decode(bytes).expect("the log holds valid commands");
        if let Operation::AddCertificate { certificate } = &command.operation
            && certificate.authority.is_none()
        {
            self.leaves.insert(certificate.fingerprint);
        }
        operation_id(&command.actor)
    }

    fn event(&self, index: u64) -> Option<Rc<Event>> {
        let events = self.machine.changes(index - 1);
        events.into_iter().flatten().next()
    }

    fn nodes(&self) -> BTreeSet<u64> {
        let nodes = query::nodes(&self.machine.store).expect("the rows are valid");
        nodes.into_iter().filter(|node| node.kind == NodeKind::Broker).map(|node| node.id.0).collect()
    }

    fn owners(&self) -> CertificateOwners {
        let owner = |fingerprint: &Fingerprint| {
            let row = query::certificate_by_fingerprint(&self.machine.store, fingerprint)
                .expect("the rows are valid");
            row.map(|certificate| (*fingerprint, (certificate.tenant, certificate.device)))
        };
        self.leaves.iter().filter_map(owner).collect()
    }

    /// Returns whether the state at `index` allows a principal to have a session, ignoring expiry.
    pub(crate) fn allows(&self, index: u64, principal: &Principal) -> bool {
        let Some(change) = self.at(index) else { return false };
        if change.view.verdict(principal, Millis(0)) != AdmissionVerdict::Allow {
            return false;
        }
        let TransportCredential::Certificate { fingerprint, authority: None, .. } = &principal.credential
        else {
            return true;
        };
        let owner = change.owners.get(fingerprint);
        owner.is_none_or(|(tenant, device)| {
            *tenant == principal.tenant && Some(device) == principal.device.as_ref()
        })
    }

    /// Returns whether the state at `since`, or any later state, allows a principal to have a session.
    pub(crate) fn allows_since(&self, since: u64, principal: &Principal) -> bool {
        (since.max(self.first)..=self.last()).rev().any(|index| self.allows(index, principal))
    }

    /// Returns whether the grace period was `never` at any revision.
    pub(crate) fn had_unlimited_grace(&self) -> bool {
        self.changes.iter().any(|change| change.view.settings().stale_grace == LeaseGracePeriod::Never)
    }
}

fn snapshot(machine: &StateMachine) -> impl Iterator<Item = revoq_credentials::Change> {
    let mut changes = Vec::new();
    let mut cursor = None;
    loop {
        let (part, next) = query::snapshot(&machine.store, cursor, 1_000).expect("the rows are valid");
        changes.extend(part);
        cursor = next;
        if cursor.is_none() {
            return changes.into_iter();
        }
    }
}
