//! Decides which replica receives the next attempt of a call, and when.
//!
//! No call waits for a silent replica while another one responds:
//!
//! - A repeatable request goes to the preferred replica at once. If that replica is silent and another responds to a
//!   probe, the request is sent there too, and the first response counts.
//! - Any other request cannot be withdrawn, so it goes to a replica only after that has responded to a probe.
use std::error::Error as _;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use revoq_limits::Backoff;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::persistence::Persistence;
use super::replica::{ReplicaChannel, SILENCE};
use super::rotation::Rotation;

/// The pauses between rounds over all replicas. An election lasts a few of the first.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// The part of one replica in the current round.
enum Attempt {
    Untried,
    Probing,
    /// The request was sent.
    Open,
    Failed(Status),
}

/// The attempts of one call. Replicas are identified by their index in the rotation.
pub(super) struct Attempts<'a> {
    rotation: &'a Rotation,
    persistence: Persistence,
    deadline: Instant,
    backoff: Backoff,
    pause: Duration,
    attempts: Vec<Attempt>,
    probes: FuturesUnordered<BoxFuture<'a, (usize, Result<(), Status>)>>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(rotation: &'a Rotation, persistence: Persistence) -> Attempts<'a> {
        let mut backoff = BACKOFF;
        Attempts {
            rotation,
            persistence,
            deadline: Instant::now() + persistence.patience,
            pause: backoff.fail(rand::random()),
            backoff,
            attempts: rotation.replicas.iter().map(|_| Attempt::Untried).collect(),
            probes: FuturesUnordered::new(),
        }
    }

    /// Waits until the request is due at a further replica, which becomes the preferred one. Fails once all replicas
    /// have failed and the patience has run out. It is safe to cancel.
    pub(super) fn next(&mut self) -> BoxFuture<'_, Result<usize, Status>> {
        Box::pin(async move {
            let index = self.choose().await?;
            self.opened(index);
            self.rotation.prefer(index);
            Ok(index)
        })
    }

    /// Records that the request was sent to a replica.
    pub(super) fn opened(&mut self, index: usize) {
        self.attempts[index] = Attempt::Open;
    }

    /// Records the failure of a request. Returns an error if that ends the call.
    pub(super) fn failed(&mut self, index: usize, status: Status) -> Result<(), Status> {
        if self.persistence.should_fail_over(&status) {
            self.record_failure(index, status);
            return Ok(());
        }
        if status.source().is_none() {
            return Err(status);
        }
        self.rotation.failed(index);
        Err(outcome_unknown(&self.rotation.replicas[index].address, &status))
    }

    fn record_failure(&mut self, index: usize, status: Status) {
        self.rotation.failed(index);
        self.attempts[index] = Attempt::Failed(status);
    }

    async fn choose(&mut self) -> Result<usize, Status> {
        let open = self.open_replicas();
        if open.is_empty() {
            return self.find_replica(self.persistence.repeatable || self.attempts.len() == 1).await;
        }
        if !self.persistence.repeatable || open.len() == self.attempts.len() {
            return pending().await;
        }
        let reads = || open.iter().map(|replica| replica.reads.count()).sum::<u64>();
        loop {
            join_all(open.iter().map(|replica| replica.until_silent())).await;
            let before = reads();
            let index = self.find_replica(false).await?;
            // Behind a slow link, all replicas seem silent for a while.
            if reads() == before {
                return Ok(index);
            }
            self.attempts[index] = Attempt::Untried;
        }
    }

    fn open_replicas(&self) -> Vec<&'a Arc<ReplicaChannel>> {
        let all = self.rotation.replicas.iter().zip(&self.attempts);
        all.filter(|(_, attempt)| matches!(attempt, Attempt::Open)).map(|(replica, _)| replica).collect()
    }

    /// Returns the first untried replica if `skips_probe`, and otherwise the first that responds to a probe.
    async fn find_replica(&mut self, skips_probe: bool) -> Result<usize, Status> {
        loop {
            match self.first_untried() {
                Some(index) if skips_probe => return Ok(index),
                Some(index) => self.start_probe(index),
                None => self.check_patience()?,
            }
            let has_untried = self.first_untried().is_some();
            tokio::select! {
                biased;
                Some((index, result)) = self.probes.next() => match result {
                    Ok(()) => return Ok(index),
                    Err(status) => self.record_failure(index, status),
                },
                () = sleep(if has_untried { SILENCE } else { self.pause }) => {
                    if !has_untried {
                        self.begin_round();
                    }
                }
            }
        }
    }

    fn first_untried(&self) -> Option<usize> {
        self.rotation.order().find(|index| matches!(self.attempts[*index], Attempt::Untried))
    }

    fn start_probe(&mut self, index: usize) {
        let replica = &self.rotation.replicas[index];
        let persistence = self.persistence;
        self.attempts[index] = Attempt::Probing;
        self.probes.push(Box::pin(async move {
            replica.wait_for_lookup().await;
            (index, persistence.limit(replica.probe()).await)
        }));
    }

    /// Fails if every replica has failed, and no further round may start.
    fn check_patience(&self) -> Result<(), Status> {
        let failure = |(replica, attempt): (&Arc<ReplicaChannel>, &Attempt)| match attempt {
            Attempt::Failed(status) => Some(format!("{}: {}", replica.address, root_cause(status))),
            Attempt::Untried | Attempt::Probing | Attempt::Open => None,
        };
        let failures: Option<Vec<String>> =
            self.rotation.replicas.iter().zip(&self.attempts).map(failure).collect();
        match failures {
            Some(failures) if Instant::now() + self.pause >= self.deadline => Err(all_unavailable(&failures)),
            _ => Ok(()),
        }
    }

    /// Lets the replicas that failed be tried again, even if the round is still waiting for a silent one.
    fn begin_round(&mut self) {
        let is_last = Instant::now() >= self.deadline;
        self.pause = self.backoff.fail(rand::random());
        for attempt in &mut self.attempts {
            if !is_last && matches!(attempt, Attempt::Failed(_)) {
                *attempt = Attempt::Untried;
            }
        }
    }
}

/// Builds the status for a connection that broke during a request. The transport's own code would mislead: it
/// reports an unresponsive peer as `UNAVAILABLE`, but callers take that code to be a replica's statement that
/// nothing was changed.
fn outcome_unknown(address: &str, status: &Status) -> Status {
    let reason = root_cause(status);
    Status::unknown(format!("{address}: {reason}; the change may have happened: read before you try again"))
}

/// Combines the failures of all replicas into one status. Nothing was changed, because a request that may
/// have had an effect is not retried and its status is returned directly.
fn all_unavailable(failures: &[String]) -> Status {
    let each = failures.join("; ");
    Status::unavailable(if failures.len() == 1 { each } else { format!("no replica answered: {each}") })
}

/// Returns the root cause, since "Connection refused" is more useful than "transport error".
fn root_cause(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}
