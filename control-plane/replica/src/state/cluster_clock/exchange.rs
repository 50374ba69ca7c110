//! Queries the clocks of the other voters.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use revoq_consensus::Member;
use revoq_credentials::Millis;
use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1;
use revoq_state::cluster::time::{PeerClockReading, VoterMembership};
use revoq_state::query;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::skew::ClockSkewLogger;
use crate::clock::next_tick;
use crate::error::Error;
use crate::state::CredentialState;

/// The interval between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while all clocks agree. Cluster time then follows the monotonic clock, so a round changes nothing.
const STEADY_INTERVAL: Duration = Duration::from_secs(5);
/// A slower response is too imprecise, and is discarded.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(SKEW_TOLERANCE_MS / 2);
/// The checkpoint is rewritten when cluster time has moved by this much.
const CHECKPOINT_INTERVAL_MS: u64 = 60_000;

/// Keeps cluster time current, stores it and logs skew, until `stop`.
#[boxed]
pub async fn run(state: Arc<CredentialState>, stop: CancellationToken) {
    let mut log = ClockSkewLogger::default();
    let mut saved = Millis(0);
    while stop.run_until_cancelled(state.exchange_clocks()).await.is_some() {
        log.report(&state);
        if let Some(time) = state.clock.verified()
            && time.0.abs_diff(saved.0) >= CHECKPOINT_INTERVAL_MS
        {
            saved = time;
            if let Err(error) = state.clock.save(&state.data).await {
                warn!(%error, "cluster time could not be stored");
            }
        }
        stop.run_until_cancelled(state.until_next_round()).await;
    }
}

impl CredentialState {
    /// Tries to verify the time immediately if it is not verified yet, as after a reboot. Takes at most
    /// [`ROUND_TRIP_MAX`].
    pub(crate) async fn verify_time(&self) {
        if self.clock.verified().is_none() {
            self.exchange_clocks().await;
        }
    }

    /// Whether no other replica votes.
    pub fn is_only_voter(&self) -> bool {
        self.voters().0 == VoterMembership { count: 1, includes_self: true }
    }

    /// The response to another replica's query.
    pub(crate) fn clock_for_peer(&self) -> v1::PeerClockReply {
        let verified_ms = self.clock.verified().unwrap_or_default().0;
        v1::PeerClockReply { wall_ms: self.clock.local().now().0, verified_ms }
    }

    /// A jump of this replica's clock, or a change of the voters, ends a long interval early.
    async fn until_next_round(&self) {
        let unsteady = async {
            next_tick(INTERVAL).await;
            while self.clock.is_steady(self.voters().1.iter().map(|member| member.node)) {
                next_tick(INTERVAL).await;
            }
        };
        tokio::select! {
            () = unsteady => {}
            () = next_tick(STEADY_INTERVAL) => {}
        }
    }

    async fn exchange_clocks(&self) {
        let (voters, others) = self.voters();
        let responses = join_all(others.iter().map(|member| self.read_clock(member))).await;
        let peers: Vec<(u64, PeerClockReading)> = responses.into_iter().flatten().collect();
        let readings: Vec<PeerClockReading> = peers.iter().map(|(_, reading)| *reading).collect();
        self.clock.with(|time, local| time.update(local, voters, &readings));
        self.clock.state.lock().peers = peers;
        if self.clock.verified().is_none()
            && let Ok(Some(committed)) = self.last_committed_time()
        {
            self.clock.with(|time, _| time.handle_committed(committed));
        }
    }

    /// Returns a summary of the voters, and the voters other than this replica.
    fn voters(&self) -> (VoterMembership, Vec<Member>) {
        let status = self.group.status();
        let mut others = status.members;
        others.retain(|member| member.voter);
        let count = others.len();
        others.retain(|member| member.node != status.node);
        (VoterMembership { count, includes_self: others.len() < count }, others)
    }

    async fn read_clock(&self, member: &Member) -> Option<(u64, PeerClockReading)> {
        let mut client = self.peers.client(&member.address).ok()?;
        let sent = self.clock.tick();
        let response = timeout(ROUND_TRIP_MAX, client.clock(v1::PeerClockRequest {})).await.ok()?;
        let round_trip = self.clock.tick() - sent;
        let reply = response.ok()?.into_inner();
        let wall = Millis(reply.wall_ms);
        let verified = optional_time(reply.verified_ms);
        // The timeout does not fire if this process was stopped after the response had arrived.
        let is_precise = Duration::from_millis(round_trip) <= ROUND_TRIP_MAX;
        is_precise
            .then_some((member.node, PeerClockReading { wall, verified, monotonic: sent + round_trip / 2 }))
    }

    fn last_committed_time(&self) -> Result<Option<Millis>, Error> {
        let reader = self.stale_read()?;
        let Some(head) = query::audit_head(&reader)? else { return Ok(None) };
        Ok(query::audit(&reader, head.number.saturating_sub(1), 1)?.first().map(|entry| entry.time))
    }
}
