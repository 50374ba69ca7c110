//! One measurement: proposes entries for a fixed time, with several in flight.

use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::{Either, select};
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use serde::Serialize;

use super::ConsensusArguments;
use super::load::ConsensusWorkload;
use super::messages::count_remaining;
use super::replicas::InProcessReplicas;
use crate::report::statistics::LatencySummary;
use crate::system::usage::UsageMeter;

/// The maximum number of messages per entry, which keeps it below the command size limit.
pub(super) const MESSAGES_MAX: usize = 3_500;

/// How entries are filled.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) enum ProposalLoadMode {
    /// This many messages per entry, as fast as the replicas accept them.
    Full(usize),
    /// Messages arrive at this rate per second, and each entry takes those that are pending.
    Steady(usize),
}

/// The results of one measurement.
#[derive(Debug, Serialize)]
pub(super) struct ConsensusRun {
    pub(super) pace: ProposalLoadMode,
    pub(super) messages_per_s: f64,
    pub(super) entries_per_s: f64,
    /// CPU time per message of all replicas and the proposer, in microseconds.
    pub(super) cpu_us: f64,
    /// Time from the arrival of an entry's first message until the leader has applied the entry.
    pub(super) latency: LatencySummary,
}

/// Starts replicas with empty stores in `folder`, runs one measurement, and stops them.
pub(super) async fn run(
    arguments: &ConsensusArguments,
    pace: ProposalLoadMode,
    directory: &Path,
) -> Result<ConsensusRun> {
    let replicas = InProcessReplicas::start(directory, arguments.threads, arguments.reads).await?;
    let mut proposer = EntryProposer {
        arguments,
        pace,
        replicas: &replicas,
        load: ConsensusWorkload::new(arguments.sessions),
        newest: 0,
    };
    proposer.propose(Duration::from_millis(arguments.warm_ms)).await?;
    let run = proposer.propose(Duration::from_secs(arguments.seconds)).await?;
    let kept = count_remaining(&replicas.leader().reader()?)?;
    let unfinished = proposer.load.unfinished();
    ensure!(kept == unfinished, "{kept} messages are stored, but {unfinished} are unfinished");
    replicas.stop().await;
    Ok(run)
}

struct EntryProposer<'a> {
    arguments: &'a ConsensusArguments,
    pace: ProposalLoadMode,
    replicas: &'a InProcessReplicas,
    load: ConsensusWorkload,
    /// Index of the last entry.
    newest: u64,
}

impl EntryProposer<'_> {
    /// Proposes entries for `time`, then waits until all are applied.
    async fn propose(&mut self, time: Duration) -> Result<ConsensusRun> {
        let usage = UsageMeter::start(&[std::process::id()])?;
        let begun = Instant::now();
        let mut sent = 0;
        let mut messages = 0;
        let mut latencies = Vec::new();
        let mut next = begun;
        let mut in_flight = FuturesOrdered::new();
        loop {
            let over = begun.elapsed() >= time;
            let count = if over || in_flight.len() == self.arguments.in_flight || Instant::now() < next {
                0
            } else {
                self.due(begun, sent)
            };
            if count > 0 {
                let since = self.since(begun, sent);
                let (command, sessions) = self.load.command(count);
                let outcome = self.replicas.leader().submit(command).await?;
                in_flight.push_back(async move { (outcome.await, since.elapsed(), sessions) });
                sent += count;
                next = Instant::now() + Duration::from_millis(self.arguments.gap_ms);
                continue;
            }
            let Some((outcome, latency, sessions)) = self.next(&mut in_flight, over).await else {
                if over { break } else { continue }
            };
            let index = outcome?.index;
            ensure!(index > self.newest, "entry {index} was applied after entry {}", self.newest);
            self.newest = index;
            self.load.stored(index, &sessions);
            messages += sessions.len();
            latencies.push(u64::try_from(latency.as_nanos()).context("the latency overflows u64")?);
        }
        let seconds = begun.elapsed().as_secs_f64();
        let cpu = usage.read()?.cpu_us();
        Ok(ConsensusRun {
            pace: self.pace,
            messages_per_s: messages as f64 / seconds,
            entries_per_s: latencies.len() as f64 / seconds,
            cpu_us: cpu / messages as f64,
            latency: LatencySummary::of(latencies),
        })
    }

    /// Waits for the next outcome. Returns `None` if no entry is in flight or it is time to poll for
    /// messages.
    async fn next<F: Future>(&self, in_flight: &mut FuturesOrdered<F>, over: bool) -> Option<F::Output> {
        if over || (matches!(self.pace, ProposalLoadMode::Full(_)) && !in_flight.is_empty()) {
            return in_flight.next().await;
        }
        let moment = pin!(tokio::time::sleep(Duration::from_millis(1)));
        if in_flight.is_empty() {
            moment.await;
            return None;
        }
        match select(in_flight.next(), moment).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right(_) => None,
        }
    }

    /// Returns the number of messages for the next entry.
    fn due(&self, begun: Instant, sent: usize) -> usize {
        match self.pace {
            ProposalLoadMode::Full(messages) => messages,
            ProposalLoadMode::Steady(rate) => {
                let come = begun.elapsed().as_micros() * rate as u128 / 1_000_000;
                usize::try_from(come).unwrap_or(usize::MAX).saturating_sub(sent).min(MESSAGES_MAX)
            }
        }
    }

    /// Returns the arrival time of the oldest message in the next entry.
    fn since(&self, begun: Instant, sent: usize) -> Instant {
        match self.pace {
            ProposalLoadMode::Full(_) => Instant::now(),
            ProposalLoadMode::Steady(rate) => {
                begun + Duration::from_secs_f64((sent + 1) as f64 / rate as f64)
            }
        }
    }
}
