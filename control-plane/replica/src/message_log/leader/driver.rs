//! Driver: runs the leader's state machine from this replica's election until it loses the leadership.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use revoq_lease::LeadershipProof;
use revoq_message_log::leader::{LeaderAction, LogLeader};
use revoq_message_log::query::{DropCounts, SweepFinder, TenantUsage};
use revoq_message_log::{Effect, LogCommand, Process, PurgeCursor};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};
use tonic::Status;
use tracing::{debug, warn};

use super::consumers::{self, Consumers};
use super::drops::DroppedMessageLogger;
use super::reads::{self, InitialStreamStatePart, PeriodicCheckResult};
use super::streams::{BrokerStreamEvent, BrokerStreamHandle, StreamEventReceiver};
use super::{
    AppliedEffects, LeaderCommand, LeaderContext, PRE_QUOTA_LIMITS, events, frames, purges, quotas, rules,
    wills,
};
use crate::blocking::{run_blocking, run_periodic_read};
use crate::clock::moment;
use crate::error::Error;
use crate::fence::lease::LeaseBackend as _;

/// The maximum size of the commands that are queued for proposal, in bytes. Above it, no stream is read.
const BACKLOG_MAX: usize = 8 * 1024 * 1024;
/// The maximum number of the leader's own commands that wait in the driver, and of its urgent ones in flight.
const OWN_COMMANDS_MAX: usize = 4;
/// How often the leader checks which broker nodes have client connections, the deadlines and the node rows.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader looks for messages that no session needs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// A node that reads no pending frame for this long is disconnected, so that it reconnects and catches up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of nodes that are sent the persistent subscriptions concurrently. Each uses a thread.
const CONCURRENT_ANNOUNCEMENTS_MAX: usize = 8;
/// How long a new leader may take to apply the entries committed before its election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a background task.
enum LeaderTaskResult {
    LeadershipConfirmed(Option<LeadershipProof>),
    /// The node on this stream was sent the subscriptions of persistent sessions.
    Announced {
        node: u64,
        stream: u64,
        outcome: Result<(), Error>,
    },
    Checked(Result<PeriodicCheckResult, Error>),
    /// The totals of each tenant.
    Swept(Result<(Vec<TenantUsage>, SweepFinder), Error>),
    /// A task that issues the leader's own commands has ended.
    TaskEnded(Result<(), Error>),
}

/// The driver's state for one stream.
struct BrokerStreamState {
    link: BrokerStreamHandle,
    is_resumed: bool,
    /// Whether a part of `filters` was sent since the last check.
    has_progressed: bool,
    /// When the stream's buffer became full.
    full_since: Option<Instant>,
    /// The subscriptions of persistent sessions, in parts that are read as the node consumes them.
    filters: Option<mpsc::Receiver<InitialStreamStatePart>>,
}

/// The leader's state machine and its dependencies. Dropping it cancels all its tasks.
pub(super) struct LeaderDriver {
    context: Arc<LeaderContext>,
    term: u64,
    leader: LogLeader,
    published: mpsc::UnboundedReceiver<AppliedEffects>,
    applied: u64,
    /// The open streams, by node number.
    served: BTreeMap<u64, BrokerStreamState>,
    own_commands: (mpsc::Sender<LeaderCommand>, mpsc::Receiver<LeaderCommand>),
    /// Commands that bypass the ordinary queue, because connections wait for the decisions on wills.
    urgent_commands: mpsc::Receiver<LeaderCommand>,
    /// Notified when a will becomes pending.
    will_fired: Arc<Notify>,
    /// Each resolves when its entry is applied, or fails if the outcome is unknown.
    in_flight: FuturesOrdered<BoxFuture<'static, Result<(), Error>>>,
    tasks: JoinSet<LeaderTaskResult>,
    announcing: Arc<Semaphore>,
    drops: DroppedMessageLogger,
    consumers: Arc<Consumers>,
    is_checking: bool,
    /// Absent while a sweep is running.
    sweep_finder: Option<SweepFinder>,
    /// The cursor to commit once the leader's earlier commands have finished.
    purge_cursor: Option<PurgeCursor>,
}

impl LeaderDriver {
    /// Creates the driver of a replica that was elected in `term`. On return, the state includes everything
    /// that earlier leaders committed, and the rows of all nodes that they may have granted a lease.
    pub(super) async fn begin(context: Arc<LeaderContext>, term: u64) -> Result<LeaderDriver, Error> {
        let published = context.machine.subscribe();
        let group = &context.group;
        let cluster = &context.cluster;
        cluster.state.group.read_barrier().await?;
        cluster.state.verify_time().await;
        // Deadlines computed from a slow clock would all expire at once when a majority corrects the time.
        if cluster.state.clock.verified().is_none() && !cluster.state.is_only_voter() {
            return Err(Error::Unavailable("no majority has reported its clock yet".to_owned()));
        }
        let proof = group.prove_leadership().await?;
        if proof.term != term {
            return Err(Error::Unavailable("the leader has changed".to_owned()));
        }
        // Also wait for the proposals of an earlier driver in this term, because the new driver must not see
        // their responses.
        group.wait_applied(proof.index.max(group.status().last_log), CATCH_UP_TIMEOUT).await?;
        let applied = group.reader()?.applied();
        let leader = LogLeader::new(
            moment(),
            term,
            applied,
            cluster.fencing.leases.lease(),
            cluster.state.group.brokers()?.1,
        );
        let own_commands = mpsc::channel(OWN_COMMANDS_MAX);
        let (urgent, urgent_commands) = mpsc::channel(1);
        let will_fired = Arc::new(Notify::new());
        let mut tasks = JoinSet::new();
        let ended = LeaderTaskResult::TaskEnded;
        tasks.spawn(purges::follow(Arc::clone(&context), own_commands.0.clone()).boxed().map(ended));
        tasks.spawn(quotas::commit_limits(Arc::clone(&context), urgent.clone()).map(Ok).boxed().map(ended));
        tasks.spawn(quotas::evict(Arc::clone(&context), own_commands.0.clone()).boxed().map(ended));
        tasks.spawn(events::follow(Arc::clone(&context), own_commands.0.clone()).boxed().map(ended));
        tasks.spawn(rules::enable(Arc::clone(&context), urgent.clone()).boxed().map(ended));
        tasks.spawn(
            wills::authorize(Arc::clone(&context), Arc::clone(&will_fired), urgent).boxed().map(ended),
        );
        let consumers = Consumers::new();
        let senders = consumers::run(Arc::clone(&context), Arc::clone(&consumers), own_commands.0.clone());
        tasks.spawn(senders.boxed().map(ended));
        Ok(LeaderDriver {
            context,
            term,
            leader,
            published,
            applied,
            served: BTreeMap::new(),
            own_commands,
            urgent_commands,
            will_fired,
            in_flight: FuturesOrdered::new(),
            tasks,
            announcing: Arc::new(Semaphore::new(CONCURRENT_ANNOUNCEMENTS_MAX)),
            drops: DroppedMessageLogger::default(),
            consumers,
            is_checking: false,
            sweep_finder: Some(SweepFinder::default()),
            purge_cursor: None,
        })
    }

    /// Runs until this replica loses the leadership.
    ///
    /// # Errors
    /// An entry was lost, or the state cannot be read. The caller starts over with a new driver.
    pub(super) async fn run(&mut self, stream_events: &mut StreamEventReceiver) -> Result<(), Error> {
        let term = self.term;
        let mut leadership = self.context.group.leadership();
        let mut checks = every(CHECK_INTERVAL);
        let mut sweeps = every(SWEEP_INTERVAL);
        let mut deposed = pin!(leadership.wait_for(|now| !now.is_leader || now.term != term).map(|_| ()));
        let mut nodes = self.context.cluster.fencing.leases.watch_nodes();
        let mut timer = pin!(sleep(Duration::ZERO));
        let mut timer_at = None;
        loop {
            self.drain(&stream_events.room).await?;
            let due = self.leader.next_timeout();
            if std::mem::replace(&mut timer_at, due) != due
                && let Some(due) = due
            {
                timer.as_mut().reset(Instant::now() + due.saturating_sub(moment()));
            }
            tokio::select! {
                () = &mut deposed => return Ok(()),
                Some(completed) = self.in_flight.next() => {
                    // Nodes resend lost commands on their new streams.
                    completed?;
                    self.leader.handle_entry_completed(moment());
                }
                published = self.published.recv() => match published {
                    Some(published) => self.handle_applied_effects(&published),
                    None => return Err(Error::Unavailable("a snapshot replaced the state".to_owned())),
                },
                Some(result) = self.tasks.join_next() => self.handle_task_result(result)?,
                Some(event) = stream_events.events.recv(), if self.leader.backlog() <= BACKLOG_MAX => {
                    self.handle_stream_event(event)?;
                    self.handle_queued_stream_events(stream_events)?;
                }
                Some(command) = self.own_commands.1.recv(), if self.leader.accepts_command() => {
                    match command {
                        LeaderCommand::SetPurgeCursor(cursor) => self.purge_cursor = Some(cursor),
                        command => self.leader.command(&command.to_log_command()),
                    }
                }
                Some(command) = self.urgent_commands.recv(), if self.leader.urgent_commands_pending() < OWN_COMMANDS_MAX => {
                    self.leader.urgent_command(&command.to_log_command());
                }
                Some((process, sequence)) = stream_events.renewals.recv() => {
                    self.leader.handle_urgent_renewal(moment(), process, sequence);
                }
                () = stream_events.room.notified() => {}
                () = &mut timer, if due.is_some() => {
                    timer_at = None;
                    self.leader.handle_timeout(moment());
                }
                // The stream of a removed node stays open until the next check, for its last reports.
                Ok(()) = nodes.changed() => self.leader.handle_nodes(moment(), self.context.cluster.state.group.brokers()?.1),
                _ = checks.tick() => self.start_check()?,
                _ = sweeps.tick() => self.sweep(),
            }
        }
    }

    /// Executes the outputs of the state machine.
    async fn drain(&mut self, room: &Arc<Notify>) -> Result<(), Error> {
        if let Some(cursor) = self.purge_cursor.take_if(|_| self.leader.own_commands_pending() == 0) {
            self.leader.command(&LogCommand::SetPurgeCursor(cursor));
        }
        // A timer would round a deadline that has passed up to the next millisecond.
        if self.leader.next_timeout().is_some_and(|due| due <= moment()) {
            self.leader.handle_timeout(moment());
        }
        let timeouts = self.leader.take_takeover_timeouts();
        if timeouts > 0 {
            self.context.cluster.state.counts.messages.takeover_timeouts.inc_by(timeouts);
        }
        while let Some(entry) =
            self.leader.next_entry(self.context.cluster.state.clock.stamp().0, PRE_QUOTA_LIMITS)
        {
            let completion = self.context.group.submit(entry.into()).await?;
            self.in_flight.push_back(async { completion.await.map(drop).map_err(Error::from) }.boxed());
        }
        while let Some(output) = self.leader.poll() {
            match output {
                LeaderAction::ConfirmLeadership => self.prove(),
                LeaderAction::Announce(node) => self.announce(node, Arc::clone(room)),
            }
        }
        self.leader.checkpoint(&self.context.machine.history.lock());
        for (node, served) in &mut self.served {
            served.send(&mut self.leader, *node);
        }
        Ok(())
    }

    fn prove(&mut self) {
        let group = self.context.group.clone();
        self.tasks.spawn(async move {
            let proof = group.prove_leadership().await;
            LeaderTaskResult::LeadershipConfirmed(
                proof.ok().map(|proof| LeadershipProof { term: proof.term, commit: proof.index }),
            )
        });
    }

    /// Sends a node the subscriptions of persistent sessions.
    fn announce(&mut self, node: u64, room: Arc<Notify>) {
        let Some(process) = self.leader.process(node) else { return };
        let Some(served) = self.served.get_mut(&node) else { return };
        let (parts, filters) = mpsc::channel(1);
        served.filters = Some(filters);
        let stream = served.link.stream;
        let context = Arc::clone(&self.context);
        let is_resumed = served.is_resumed;
        let turn = Arc::clone(&self.announcing).acquire_owned();
        self.tasks.spawn(async move {
            let _turn = turn.await;
            let outcome =
                run_blocking(move || reads::filters(&context.group, &process, is_resumed, &parts, &room))
                    .await;
            LeaderTaskResult::Announced { node, stream, outcome }
        });
    }

    /// Starts the periodic check.
    fn start_check(&mut self) -> Result<(), Error> {
        self.drops.flush_if_due();
        // A node that waits for its turn would otherwise time out, although the transfers are making progress.
        if self.served.values().any(|served| served.has_progressed) {
            for (node, served) in &mut self.served {
                if !std::mem::take(&mut served.has_progressed) && served.filters.is_some() {
                    self.leader.announce_claims(*node, Vec::new());
                }
            }
        }
        self.leader.handle_lease(moment(), self.context.cluster.fencing.leases.lease());
        if !std::mem::replace(&mut self.is_checking, true) {
            let context = Arc::clone(&self.context);
            self.tasks.spawn(
                run_periodic_read(move || reads::periodic_check(&context)).map(LeaderTaskResult::Checked),
            );
        }
        self.check_nodes()
    }

    /// Reads the node rows, and ends the streams of nodes that have none or are stalled.
    fn check_nodes(&mut self) -> Result<(), Error> {
        let (_, rows) = self.context.cluster.state.group.brokers()?;
        let is_gone = |(node, served): &(&u64, &BrokerStreamState)| {
            rows.binary_search_by_key(*node, |row| row.node).is_err()
                || served.full_since.is_some_and(|since| since.elapsed() > STALL_TIMEOUT)
        };
        let gone = self.served.iter().filter(is_gone).map(|(node, served)| (*node, served.link.stream));
        for (node, stream) in gone.collect::<Vec<_>>() {
            self.end(node, stream, Status::aborted("the node is unknown, or does not read its stream"));
        }
        self.leader.handle_nodes(moment(), rows);
        Ok(())
    }

    fn sweep(&mut self) {
        if let Some(mut finder) = self.sweep_finder.take() {
            let context = Arc::clone(&self.context);
            let own_commands = self.own_commands.0.clone();
            self.tasks.spawn(
                run_blocking(move || Ok((reads::sweep(&context, &mut finder, &own_commands)?, finder)))
                    .map(LeaderTaskResult::Swept),
            );
        }
    }

    /// Passes the effects of applied entries to the state machine, and updates the metrics.
    fn handle_applied_effects(&mut self, AppliedEffects { applied, entries }: &AppliedEffects) {
        let now = moment();
        let metrics = &self.context.cluster.state.counts.messages;
        for (index, effects) in entries.iter().filter(|(index, _)| *index > self.applied) {
            self.leader.handle_applied(now, *index, effects);
            self.consumers.handle_effects(effects);
            let is_answer = |effect: &&Effect| matches!(effect, Effect::Answer { to: Some(_), .. });
            for effect in effects {
                match effect {
                    Effect::WillPending(_) => self.will_fired.notify_one(),
                    Effect::Dropped { tenant, evicted, rejected } => {
                        metrics.evicted.inc_by(*evicted);
                        metrics.rejected.inc_by(*rejected);
                        self.drops.add(tenant, DropCounts { evicted: *evicted, rejected: *rejected });
                    }
                    _ => {}
                }
            }
            metrics.entries.inc();
            metrics.commands.inc_by(effects.iter().filter(is_answer).count() as u64);
        }
        // Entries without commands also advance the index, and grants may be waiting for it.
        if *applied > entries.last().map_or(self.applied, |(last, _)| *last) {
            self.leader.handle_applied(now, *applied, &[]);
        }
        self.applied = self.applied.max(*applied);
    }

    fn handle_task_result(&mut self, result: Result<LeaderTaskResult, JoinError>) -> Result<(), Error> {
        match result.map_err(|error| Error::Unavailable(error.to_string()))? {
            LeaderTaskResult::LeadershipConfirmed(proof) => self.leader.handle_proof(moment(), proof),
            LeaderTaskResult::Announced { node, stream, outcome } => {
                if let Err(error) = outcome {
                    warn!(node, %error, "cannot send the persistent subscriptions to a broker node");
                    self.end(node, stream, Status::unavailable("this replica cannot read its state"));
                }
            }
            LeaderTaskResult::Checked(check) => {
                self.is_checking = false;
                self.handle_check(check?);
            }
            LeaderTaskResult::Swept(swept) => {
                let (tenants, finder) = swept?;
                self.sweep_finder = Some(finder);
                self.context.cluster.state.counts.messages.set_stored(&tenants);
            }
            LeaderTaskResult::TaskEnded(ended) => ended?,
        }
        Ok(())
    }

    fn handle_check(&mut self, check: PeriodicCheckResult) {
        let now = moment();
        self.leader.handle_holders(now, check.holders);
        self.leader.handle_unconfirmed_wills(
            now,
            &check.unconfirmed_wills,
            check.unconfirmed_until,
            check.overdue_before,
        );
        if check.is_due {
            self.leader.command(&LogCommand::Tick);
        }
    }

    /// Handles the events that have already arrived, so that their commands share an entry.
    fn handle_queued_stream_events(&mut self, receiver: &mut StreamEventReceiver) -> Result<(), Error> {
        for _ in 0..receiver.events.len() {
            if self.leader.backlog() <= BACKLOG_MAX
                && let Ok(event) = receiver.events.try_recv()
            {
                self.handle_stream_event(event)?;
            }
        }
        Ok(())
    }

    fn handle_stream_event(&mut self, event: BrokerStreamEvent) -> Result<(), Error> {
        match event {
            BrokerStreamEvent::Opened(process, link, items) => {
                let node = process.node;
                let stream = link.stream;
                self.open(process, link, &items)?;
                self.handle_stream_event(BrokerStreamEvent::Frame { node, stream, items })?;
            }
            BrokerStreamEvent::Frame { node, stream, items } => {
                if self.served.get(&node).is_some_and(|served| served.link.stream == stream) {
                    let event = frames::check(items)
                        .and_then(|items| self.leader.handle_frame(moment(), node, &items));
                    if let Err(error) = event {
                        self.end(node, stream, Status::invalid_argument(format!("items: {error}")));
                    }
                }
            }
            BrokerStreamEvent::Closed { node, stream } => {
                self.end(node, stream, Status::cancelled("closed by the node"));
            }
        }
        Ok(())
    }

    fn open(&mut self, process: Process, link: BrokerStreamHandle, first_frame: &[u8]) -> Result<(), Error> {
        let node = process.node;
        self.leader.open(moment(), process);
        let is_resumed = self.leader.resume(node, first_frame, &self.context.machine.history.lock());
        self.context.cluster.state.counts.messages.full_transfers.inc_by(u64::from(!is_resumed));
        let served =
            BrokerStreamState { link, is_resumed, has_progressed: false, full_since: None, filters: None };
        if let Some(before) = self.served.insert(node, served) {
            before.link.end(Status::aborted("the node has opened another stream"));
        }
        self.count_streams();
        self.leader.handle_lease(moment(), self.context.cluster.fencing.leases.lease());
        // A node that has just joined gets no lease until its row is read.
        if self.leader.knows_node(node) { Ok(()) } else { self.check_nodes() }
    }

    fn end(&mut self, node: u64, stream: u64, why: Status) {
        if self.served.get(&node).is_some_and(|served| served.link.stream == stream)
            && let Some(served) = self.served.remove(&node)
        {
            debug!(node, reason = why.message(), "closing the message stream of a broker node");
            self.leader.close(moment(), node);
            served.link.end(why);
            self.count_streams();
        }
    }

    fn count_streams(&self) {
        let streams = i64::try_from(self.served.len()).unwrap_or(i64::MAX);
        self.context.cluster.state.counts.messages.streams.set(streams);
    }
}

impl Drop for LeaderDriver {
    fn drop(&mut self) {
        let metrics = &self.context.cluster.state.counts.messages;
        metrics.streams.set(0);
        metrics.set_stored(&[]);
        metrics.set_usage(0, 0.0);
    }
}

impl BrokerStreamState {
    /// Sends frames until the stream's buffer is full.
    fn send(&mut self, leader: &mut LogLeader, node: u64) {
        while self.filters.is_some() || leader.has_frame(node) {
            let Ok(room) = self.link.frames.try_reserve() else {
                self.full_since.get_or_insert_with(Instant::now);
                return;
            };
            self.full_since = None;
            if let Some(InitialStreamStatePart { index, filters, shared, claims, is_last }) =
                self.filters.as_mut().and_then(|filters| filters.try_recv().ok())
            {
                self.has_progressed = true;
                if !claims.is_empty() {
                    leader.announce_claims(node, claims);
                }
                leader.announce_groups(node, shared.iter().map(|(tenant, shared)| (&**tenant, shared)));
                let filters = filters.iter().map(|(tenant, filter)| (&**tenant, &**filter));
                leader.announce(node, index, filters, is_last);
                if is_last {
                    self.filters = None;
                }
            }
            match leader.take_frame(node) {
                Some(frame) => room.send(frame),
                None => return,
            }
        }
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
