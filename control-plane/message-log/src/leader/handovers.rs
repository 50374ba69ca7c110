//! Holds the response to a claim until the client's previous connection has ended and its will is published.
//!
//! The state machine decides when that is the case. This module only stores the responses, and times out
//! the nodes that do not report how a connection ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoq_lease::MonotonicTime;

use super::CommandResponse;
use crate::{ClientKey, Position, Process, TAKEOVERS_MAX, Takeover};

/// How long to wait for a previous node that is silent. Without its report, the will is published, and the
/// client may receive messages again under different packet identifiers.
const SILENT_TIMEOUT: Duration = Duration::from_millis(250); // limit: takeover
/// How long to wait for a previous node that has been heard from since the takeover.
const RESPONSIVE_TIMEOUT: Duration = Duration::from_secs(1); // limit: takeover

/// The claim responses that are being held, and the takeovers that they wait for.
#[derive(Debug, Default)]
pub(super) struct PendingHandovers {
    /// Each client's latest claim, with its response.
    held: BTreeMap<ClientKey, (Position, CommandResponse)>,
    /// The client of each held claim.
    clients: BTreeMap<Position, ClientKey>,
    /// Keyed by the claim of the previous connection.
    takeovers: BTreeMap<Position, PendingTakeover>,
    deadlines: BTreeSet<(MonotonicTime, Position)>,
}

#[derive(Debug)]
struct PendingTakeover {
    client: ClientKey,
    from: Process,
    since: MonotonicTime,
    deadline: MonotonicTime,
}

impl PendingHandovers {
    /// Holds the response to a claim. Returns the response to an earlier claim of the client, if one was held.
    pub(super) fn hold(
        &mut self,
        client: ClientKey,
        claim: Position,
        response: CommandResponse,
    ) -> Option<CommandResponse> {
        let is_resent = self.clients.contains_key(&claim);
        let earlier = self.release(&client).filter(|_| !is_resent);
        self.clients.insert(claim, client.clone());
        self.held.insert(client, (claim, response));
        earlier
    }

    /// Returns the response that is held for a client.
    pub(super) fn release(&mut self, client: &ClientKey) -> Option<CommandResponse> {
        let (claim, response) = self.held.remove(client)?;
        self.clients.remove(&claim);
        Some(response)
    }

    /// Returns the response that is held for a claim.
    pub(super) fn release_claim(&mut self, claim: Position) -> Option<CommandResponse> {
        let client = self.clients.get(&claim)?.clone();
        self.release(&client)
    }

    /// Returns the node to which a client is connecting.
    pub(super) fn claimant(&self, client: &ClientKey) -> Option<u64> {
        self.held.get(client).map(|(_, response)| response.to.node)
    }

    /// Starts to wait for a report from `from`, which could not have sent it before `since`.
    pub(super) fn begin_takeover(
        &mut self,
        Takeover { client, claim }: Takeover,
        from: Process,
        since: MonotonicTime,
    ) {
        let deadline = since + SILENT_TIMEOUT;
        self.takeovers.insert(claim, PendingTakeover { client, from, since, deadline });
        self.deadlines.insert((deadline, claim));
    }

    pub(super) fn end_takeover(&mut self, claim: Position) {
        if let Some(takeover) = self.takeovers.remove(&claim) {
            self.deadlines.remove(&(takeover.deadline, claim));
        }
    }

    /// Drops the responses to a process whose stream has ended. The process resends its claims.
    pub(super) fn close(&mut self, process: &Process) {
        for (_, (claim, _)) in self.held.extract_if(.., |_, (_, response)| response.to == *process) {
            self.clients.remove(&claim);
        }
    }

    /// Takes the takeovers that have timed out. `heard` returns when a process with a stream last sent a
    /// frame.
    pub(super) fn take_expired(
        &mut self,
        now: MonotonicTime,
        heard: impl Fn(&Process) -> Option<MonotonicTime>,
    ) -> Vec<Takeover> {
        let mut expired = Vec::new();
        while expired.len() < TAKEOVERS_MAX
            && self.next_timeout().is_some_and(|deadline| deadline <= now)
            && let Some((_, claim)) = self.deadlines.pop_first()
            && let Some(takeover) = self.takeovers.remove(&claim)
        {
            let deadline = takeover.since + RESPONSIVE_TIMEOUT;
            if now < deadline && heard(&takeover.from) > Some(takeover.since) {
                self.takeovers.insert(claim, PendingTakeover { deadline, ..takeover });
                self.deadlines.insert((deadline, claim));
            } else {
                expired.push(Takeover { client: takeover.client, claim });
            }
        }
        expired
    }

    pub(super) fn next_timeout(&self) -> Option<MonotonicTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }
}
