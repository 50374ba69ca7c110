//! From an event to the gates: the view first, then the sweep, then the acknowledgement.

use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use revoq_credentials::{Affected, Change, Event, Revision, View};
use revoq_proto::{NO_LINK_TO_MAX, v1};
use v1::broker_message::Cut;

use super::{Governed, Sweep};
use crate::access::Swept;
use crate::clock::since_boot;

/// What was done about a batch of events or a snapshot. The gates are shut; the connections are not closed yet.
pub(super) struct Applied {
    /// For the acknowledgement: the revision of the view.
    pub(super) revision: u64,
    pub(super) cuts: Vec<Cut>,
    /// This node was removed from the cluster.
    pub(super) is_removed: bool,
    sweeps: Vec<Swept>,
    /// Certificates about which something is new.
    credentials: Vec<Affected>,
}

/// Applies events that came at `received`.
pub(super) fn events(governed: &Governed, events: &[Event], received: Instant) -> Applied {
    let mut view = View::clone(&governed.access.view.load());
    let affected: Vec<_> = events.iter().map(|event| (event.revision, view.apply(event))).collect();
    let is_removed = affected.iter().any(|(_, affected)| affected.contains(&Affected::Node(governed.node)));
    if is_removed {
        // Before the acknowledgement: after it no fence counts this node.
        let sessions = governed.access.remove();
        tracing::error!(sessions, "this node was removed from the cluster; its sessions are closed");
    }
    governed.publish(view);
    let mut applied = Applied { is_removed, ..Applied::new(governed.access.view.load().revision()) };
    for (revision, affected) in affected {
        applied.sweep(governed, revision, affected, received);
    }
    applied.tell(governed);
    for change in events.iter().flat_map(|event| &event.changes) {
        if let Change::Rebalance(rebalance) = change {
            governed.access.orders.rebalance(*rebalance);
        }
    }
    applied
}

/// Replaces the view by a snapshot: every session is judged again.
pub(super) fn snapshot(
    governed: &Governed,
    revision: Revision,
    changes: Vec<Change>,
    received: Instant,
) -> Applied {
    let view = View::from_snapshot(revision, changes.into_iter());
    let affected = view.affected_by_snapshot();
    governed.publish(view);
    let mut applied = Applied::new(revision);
    applied.sweep(governed, revision, affected, received);
    applied.tell(governed);
    applied
}

/// Nothing of concern happened up to this revision.
pub(super) fn progress(governed: &Governed, revision: u64) {
    let mut view = View::clone(&governed.access.view.load());
    view.advance(Revision(revision));
    governed.access.view.store(Arc::new(view));
}

impl Governed {
    /// From here on every verdict is by this view, and nothing more is heard of nodes that are not in it.
    fn publish(&self, view: View) {
        self.access.orders.set_drained(view.drained(&self.name));
        self.access.publish(view);
        self.sessions.prepare();
        if let Some(gateway) = &self.gateway {
            gateway.update(&self.access.view.load());
        }
    }

    /// Other broker nodes, for people: the first are enough.
    pub(super) fn no_link_to(&self) -> Vec<u64> {
        let mut missing = self.gateway.as_ref().map(|gateway| gateway.missing()).unwrap_or_default();
        missing.truncate(NO_LINK_TO_MAX);
        missing
    }
}

impl Applied {
    fn new(revision: Revision) -> Applied {
        Applied {
            revision: revision.0,
            cuts: Vec::new(),
            is_removed: false,
            sweeps: Vec::new(),
            credentials: Vec::new(),
        }
    }

    fn sweep(&mut self, governed: &Governed, revision: Revision, affected: Vec<Affected>, received: Instant) {
        if affected.is_empty() {
            return;
        }
        let swept = governed.access.sweep(&affected);
        let took = received.elapsed();
        if swept.sessions > 0 {
            governed.metrics.gate_seconds.observe(took.as_secs_f64());
            let gate_micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            self.cuts.push(Cut { revision: revision.0, sessions: swept.sessions, gate_micros });
        }
        self.sweeps.push(swept);
        self.credentials.extend(affected);
    }

    /// The gates are shut: for who measures that moment.
    fn tell(&self, governed: &Governed) {
        if governed.sweeps.receiver_count() > 0 {
            // A receiver that went away in between needs nothing.
            let _ = governed.sweeps.send(Sweep { revision: self.revision, at: since_boot() });
        }
    }

    /// What can wait until after the acknowledgement: closing, and what is derived from the view.
    pub(super) fn finish(self, governed: &Governed) {
        for swept in self.sweeps {
            governed.access.finish(swept);
        }
        for affected in &self.credentials {
            match affected {
                Affected::Credential(fingerprint) => {
                    governed.access.lookups.void(fingerprint);
                    governed.access.usage.forget(fingerprint);
                    governed.sessions.discard(Some(fingerprint));
                }
                Affected::All => {
                    governed.access.lookups.void_all();
                    governed.sessions.discard(None);
                }
                Affected::Tenant(_) | Affected::Certificates(_) => governed.sessions.discard(None),
                Affected::Settings | Affected::Node(_) => {}
            }
        }
        let view = governed.access.view.load();
        governed.trust.update(&view);
        update_tickets(governed, &view);
        for cut in &self.cuts {
            tracing::info!(cut.revision, cut.sessions, cut.gate_micros, "sessions cut");
        }
    }
}

/// In a broker's view the keys are as the wire has them: a broker holds them in the clear.
fn update_tickets(governed: &Governed, view: &View) {
    governed.tickets.set_rotation(view.settings().ticket_rotation);
    let Some(keys) = view.ticket_keys() else { return };
    let Ok(keys) = v1::TicketKeys::decode(keys.0.as_slice()) else {
        tracing::warn!("ticket keys cannot be read");
        return;
    };
    let refused = governed.tickets.set(keys.keys.iter().map(|key| (&key.name[..], &key.key[..])));
    if refused > 0 {
        tracing::warn!(refused, "ticket keys of a wrong length");
    }
}
