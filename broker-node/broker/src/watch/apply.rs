//! Applies events: update the view, then sweep the affected sessions to shut their gates, then acknowledge.

use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use revoq_credentials::{
    AffectedPrincipals, Change, Event, LabelChange, Revision, State, TransportCredential, View, ViewBuilder,
};
use revoq_proto::{NO_LINK_TO_MAX, v1};
use v1::broker_message::Cut;

use super::limits::LimitedClients;
use super::lockouts::ChangedPolicies;
use super::{Sweep, WatchContext};
use crate::clock::since_boot;
use crate::gate::DisconnectCause;
use crate::mesh;
use crate::registry::ConnectionSweepResult;

/// The result of applying a batch of events or a snapshot. The gates are shut, but the connections are not
/// yet closed.
pub(super) struct AppliedChanges {
    /// The view's revision, for the acknowledgement.
    pub(super) revision: u64,
    pub(super) cuts: Vec<Cut>,
    /// Whether this node was removed from the cluster.
    pub(super) is_removed: bool,
    /// Whether the changes may admit certificates that they do not name, as a tenant's reactivation does.
    may_admit: bool,
    sweeps: Vec<ConnectionSweepResult>,
    /// The credentials affected by the changes.
    credentials: Vec<AffectedPrincipals>,
    limited: LimitedClients,
}

/// Applies events that arrived at `received`.
pub(super) fn events(context: &WatchContext, events: &[Event], received: Instant) -> AppliedChanges {
    let mut view = View::clone(&context.access.view.load());
    let affected: Vec<_> = events.iter().map(|event| (event.revision, view.apply(event))).collect();
    let is_removed =
        affected.iter().any(|(_, affected)| affected.contains(&AffectedPrincipals::Node(context.node)));
    if is_removed {
        // This must precede the acknowledgement, after which no fence waits for this node.
        let sessions = context.access.remove();
        tracing::error!(sessions, "this node was removed from the cluster; its sessions are closed");
    }
    context.access.record_label_changes(events.iter().flat_map(|event| &event.changes));
    let limited = LimitedClients::of(events, [&context.access.view.load(), &view]);
    context.publish(view);
    let mut applied =
        AppliedChanges { is_removed, limited, ..AppliedChanges::new(context.access.view.load().revision()) };
    for (revision, affected) in affected {
        applied.sweep(context, revision, affected, received);
    }
    let mut policies = ChangedPolicies::default();
    if let Some(last) = events.iter().filter(|event| policies.add(event)).map(|event| event.revision).max() {
        applied.record(context, last, policies.sweep(&context.access), received);
    }
    applied.notify(context);
    if events.iter().flat_map(|event| &event.changes).any(may_change_quotas) {
        context.router.follow_quotas();
    }
    applied.may_admit = events.iter().any(Event::is_awaited);
    for change in events.iter().flat_map(|event| &event.changes) {
        if let Change::Rebalance(rebalance) = change {
            context.access.commands.rebalance(*rebalance);
        }
    }
    applied
}

fn may_change_quotas(change: &Change) -> bool {
    matches!(change, Change::Setting { .. } | Change::Tenant { state: State::Deleted, .. })
}

/// The part of a snapshot that has arrived. It has no effect until the snapshot is complete.
pub(super) struct PartialSnapshot {
    view: ViewBuilder,
    label_changes: Vec<Change>,
    changes: usize,
}

impl PartialSnapshot {
    pub(super) fn new(context: &WatchContext) -> PartialSnapshot {
        let view = ViewBuilder::new(&context.access.view.load());
        PartialSnapshot { view, label_changes: Vec::new(), changes: 0 }
    }

    pub(super) fn push(&mut self, change: Change) {
        self.changes += 1;
        self.view.push(&change);
        if matches!(change, Change::Labels(_)) {
            self.label_changes.push(change);
        }
    }
}

/// Replaces the view with a snapshot, and re-evaluates every session.
pub(super) fn snapshot(
    context: &WatchContext,
    revision: Revision,
    snapshot: PartialSnapshot,
    received: Instant,
) -> AppliedChanges {
    tracing::info!(revision = revision.0, changes = snapshot.changes, "received a snapshot");
    context.access.record_label_changes(&snapshot.label_changes);
    let view = snapshot.view.finish(revision);
    let affected = view.affected_by_snapshot();
    context.publish(view);
    let mut applied = AppliedChanges::new(revision);
    applied.sweep(context, revision, affected, received);
    applied.notify(context);
    context.router.follow_quotas();
    applied
}

/// Advances the view to a revision up to which no relevant event occurred.
pub(super) fn progress(context: &WatchContext, revision: u64) {
    let mut view = View::clone(&context.access.view.load());
    view.advance(Revision(revision));
    context.access.view.store(Arc::new(view));
}

impl WatchContext {
    /// Installs a view. From here on, all verdicts use it, and traffic from nodes that are not in it is
    /// ignored.
    fn publish(&self, view: View) {
        self.access.commands.set_drained(view.drained(&self.name));
        self.access.publish(view);
        self.sessions.prepare();
        if let Some(gateway) = &self.gateway {
            let view = self.access.view.load();
            let is_waiting = mesh::must_wait(&view, self.node, self.access.awaits_mesh());
            self.access.set_awaits_mesh(is_waiting);
            gateway.update(&view, is_waiting);
        }
    }

    /// Returns the broker nodes that this node has no link to. The list is for display, so it is truncated.
    pub(super) fn no_link_to(&self) -> Vec<u64> {
        let mut missing = self.gateway.as_ref().map_or_default(|gateway| gateway.unlinked_peers());
        missing.truncate(NO_LINK_TO_MAX);
        missing
    }
}

impl AppliedChanges {
    fn new(revision: Revision) -> AppliedChanges {
        AppliedChanges {
            revision: revision.0,
            cuts: Vec::new(),
            is_removed: false,
            may_admit: false,
            sweeps: Vec::new(),
            credentials: Vec::new(),
            limited: LimitedClients::default(),
        }
    }

    fn sweep(
        &mut self,
        context: &WatchContext,
        revision: Revision,
        affected: Vec<AffectedPrincipals>,
        received: Instant,
    ) {
        if affected.is_empty() {
            return;
        }
        self.record(context, revision, context.access.sweep(&affected), received);
        self.credentials.extend(affected);
    }

    fn record(
        &mut self,
        context: &WatchContext,
        revision: Revision,
        swept: ConnectionSweepResult,
        received: Instant,
    ) {
        let took = received.elapsed();
        if swept.sessions > 0 {
            context.metrics.gate_seconds.observe(took.as_secs_f64());
            let gate_micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            self.cuts.push(Cut { revision: revision.0, sessions: swept.sessions, gate_micros });
        }
        self.sweeps.push(swept);
    }

    /// Drops what was looked up in another epoch, and shuts the gates that rely on it. The rows of those
    /// credentials may be lost, and no later denial would find their sessions.
    pub(super) fn forget_lookups(&mut self, context: &WatchContext) {
        let access = &context.access;
        access.lookups.invalidate_all();
        access.record_label_changes([&Change::Labels(LabelChange {
            revision: Revision(self.revision),
            device: None,
        })]);
        self.sweeps.push(access.registry.sweep(&[AffectedPrincipals::All], |principal| {
            let is_registered =
                matches!(principal.credential, TransportCredential::Certificate { chain: Some(_), .. });
            (is_registered || principal.secret.is_some()).then_some(DisconnectCause::LogReplaced)
        }));
    }

    /// Notifies subscribers that the gates are shut, so that they can measure the latency.
    fn notify(&self, context: &WatchContext) {
        if context.sweeps.receiver_count() > 0 {
            // The receiver may have been dropped since the check.
            let _ = context.sweeps.send(Sweep { revision: self.revision, at: since_boot() });
        }
    }

    /// Does the work that can wait until after the acknowledgement: closing connections, and updating state
    /// derived from the view.
    pub(super) fn finish(mut self, context: &WatchContext) {
        for swept in self.sweeps {
            context.access.finish(swept);
        }
        for affected in &self.credentials {
            match affected {
                AffectedPrincipals::Credential(fingerprint) => {
                    context.access.lookups.invalidate(fingerprint);
                    context.access.usage.forget(fingerprint);
                    context.sessions.discard(Some(fingerprint));
                }
                AffectedPrincipals::All => {
                    context.access.lookups.invalidate_all();
                    context.sessions.discard(None);
                }
                AffectedPrincipals::Tenant(_) | AffectedPrincipals::Certificates(_) => {
                    self.may_admit = true;
                    context.sessions.discard(None);
                }
                AffectedPrincipals::Settings | AffectedPrincipals::Node(_) => {}
            }
        }
        context.access.registry.wake(&self.limited.tenants, &self.limited.devices);
        context.access.lookups.note_event();
        if self.may_admit {
            context.access.lookups.invalidate_rejections();
        }
        let view = context.access.view.load();
        context.trust.update(&view);
        update_tickets(context, &view);
        for cut in &self.cuts {
            tracing::info!(cut.revision, cut.sessions, cut.gate_micros, "sessions cut");
        }
    }
}

/// Updates the ticket keys. A broker's view holds them in wire format, unencrypted.
fn update_tickets(context: &WatchContext, view: &View) {
    context.tickets.set_rotation(view.settings().ticket_rotation);
    let Some(keys) = view.ticket_keys() else { return };
    let Ok(keys) = v1::TicketKeys::decode(keys.0.as_slice()) else {
        tracing::warn!("cannot decode the session ticket keys");
        return;
    };
    let refused = context.tickets.set(keys.keys.iter().map(|key| (&key.name[..], &key.key[..])));
    if refused > 0 {
        tracing::warn!(refused, "ignoring session ticket keys of the wrong length");
    }
}
