//! Driver: runs the leader's state machine from this replica's election until it loses the leadership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use revoq_lease::Proof;
use revoq_message_log::leader::{Desk, Output};
use revoq_message_log::query::{Drops, Sums};
use revoq_message_log::{Command, Effect, Process};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};
use tonic::Status;
use tracing::{debug, warn};

use super::drops::DropLog;
use super::reads::{self, Filters, Look};
use super::streams::{Arrivals, Heard, Link};
use super::{Backing, Chore, LIMITS, Published, frames, purges, quotas, rules, wills};
use crate::blocking::off_the_workers;
use crate::error::Error;
use crate::lease::moment;

/// The maximum size of the commands that are queued for proposal, in bytes. Above it, no stream is read.
const BACKLOG_MAX: usize = 8 * 1024 * 1024;
/// The maximum number of the leader's own commands in flight. Each may need many entries, which are
/// interleaved with those of broker nodes.
const CHORES_MAX: usize = 4;
/// How often the leader checks the connection holders, the deadlines and the node rows.
const LOOK: Duration = Duration::from_secs(1);
/// How often the leader scans for messages that no session needs.
const SWEEP: Duration = Duration::from_secs(10);
/// A node that reads no pending frame for this long is disconnected, so that it reconnects and catches up.
const STALL: Duration = Duration::from_secs(30);
/// How long a broker node may take to report that it has published a will, in milliseconds. Longer than an
/// election.
const SPOKEN_WITHIN: u64 = 5_000;
/// The maximum number of nodes that are sent the persistent subscriptions concurrently. Each uses a thread.
const ANNOUNCED_AT_ONCE: usize = 8;
/// How long a new leader may take to apply the entries committed before its election.
const CATCH_UP: Duration = Duration::from_secs(10);

/// The result of a background task.
enum News {
    /// A proposed entry was applied, or its outcome is unknown.
    Landed(Result<(), Error>),
    Proved(Option<Proof>),
    /// The node on this stream was sent the subscriptions of persistent sessions.
    Announced {
        node: u64,
        stream: u64,
        told: Result<(), Error>,
    },
    Looked(Result<Look, Error>),
    /// The totals of each tenant.
    Swept(Result<Vec<Sums>, Error>),
    /// A task that issues the leader's own commands has ended.
    Followed(Result<(), Error>),
}

/// The driver's state for one stream.
struct Served {
    link: Link,
    /// When the stream's buffer became full.
    full_since: Option<Instant>,
    /// The subscriptions of persistent sessions, in parts that are read as the node consumes them.
    filters: Option<mpsc::Receiver<Filters>>,
    /// The node's row has been seen. If it disappears, the node was removed from the cluster.
    is_known: bool,
}

/// The leader's state machine and its dependencies. Dropping it cancels all its tasks.
pub(super) struct Driver {
    backing: Arc<Backing>,
    term: u64,
    desk: Desk,
    published: mpsc::UnboundedReceiver<Published>,
    applied: u64,
    /// The open streams, by node number.
    served: BTreeMap<u64, Served>,
    chores: (mpsc::Sender<Chore>, mpsc::Receiver<Chore>),
    /// Commands that bypass the ordinary queue, because connections wait for the decisions on wills.
    urgent_chores: mpsc::Receiver<Chore>,
    /// Notified when a will becomes pending.
    will_fired: Arc<Notify>,
    news: JoinSet<News>,
    announcing: Arc<Semaphore>,
    drops: DropLog,
    is_looking: bool,
    is_sweeping: bool,
}

impl Driver {
    /// Creates the driver of a replica that was elected in `term`. On return, the state includes everything
    /// that earlier leaders committed, and the rows of all nodes that they may have granted a lease.
    pub(super) async fn begin(backing: Arc<Backing>, term: u64) -> Result<Driver, Error> {
        let published = backing.machine.subscribe();
        let (group, plane) = (&backing.group, &backing.plane);
        plane.group.read_barrier().await?;
        plane.verify_time().await;
        // Deadlines computed from a slow clock would all expire at once when a majority corrects the time.
        if plane.clock.verified().is_none() && !plane.is_only_voter() {
            return Err(Error::Unavailable("no majority has reported its clock yet".to_owned()));
        }
        let proof = group.prove_leadership().await?;
        if proof.term != term {
            return Err(Error::Unavailable("the leader has changed".to_owned()));
        }
        // Also wait for the proposals of an earlier driver in this term, whose responses this one must not
        // see.
        group.wait_applied(proof.index.max(group.status().last_log), CATCH_UP).await?;
        let applied = group.reader()?.applied();
        let desk = Desk::new(moment(), term, applied, plane.leases.lease());
        let chores = mpsc::channel(CHORES_MAX);
        let mut news = JoinSet::new();
        news.spawn(purges::follow(Arc::clone(&backing), chores.0.clone()).map(News::Followed));
        let ((urgent, urgent_chores), will_fired) = (mpsc::channel(1), Arc::new(Notify::new()));
        news.spawn(
            quotas::commit_limits(Arc::clone(&backing), urgent.clone()).map(|()| News::Followed(Ok(()))),
        );
        news.spawn(quotas::evict(Arc::clone(&backing), chores.0.clone()).map(News::Followed));
        news.spawn(rules::enable(Arc::clone(&backing), urgent.clone()).map(News::Followed));
        news.spawn(
            wills::authorize(Arc::clone(&backing), Arc::clone(&will_fired), urgent).map(News::Followed),
        );
        Ok(Driver {
            backing,
            term,
            desk,
            published,
            applied,
            served: BTreeMap::new(),
            chores,
            urgent_chores,
            will_fired,
            news,
            announcing: Arc::new(Semaphore::new(ANNOUNCED_AT_ONCE)),
            drops: DropLog::default(),
            is_looking: false,
            is_sweeping: false,
        })
    }

    /// Runs until this replica loses the leadership.
    ///
    /// # Errors
    /// An entry was lost, or the state cannot be read. The caller starts over with a new driver.
    pub(super) async fn run(&mut self, arrivals: &mut Arrivals) -> Result<(), Error> {
        let (term, mut leadership) = (self.term, self.backing.group.leadership());
        let (mut looks, mut sweeps) = (every(LOOK), every(SWEEP));
        loop {
            self.drain(&arrivals.room).await?;
            let timeout = self.desk.next_timeout().map(|at| at.saturating_sub(moment()));
            tokio::select! {
                _ = leadership.wait_for(|now| !now.is_leader || now.term != term) => return Ok(()),
                published = self.published.recv() => match published {
                    Some(published) => self.handle_published(&published),
                    None => return Err(Error::Unavailable("a snapshot replaced the state".to_owned())),
                },
                Some(news) = self.news.join_next() => self.handle_news(news)?,
                Some(heard) = arrivals.heard.recv(), if self.desk.backlog() <= BACKLOG_MAX => {
                    self.handle_heard(heard);
                }
                Some(chore) = self.chores.1.recv(), if self.desk.chores() < CHORES_MAX => {
                    self.desk.command(&chore.command());
                }
                // The higher limit leaves room for urgent commands after the ordinary ones and a tick.
                Some(chore) = self.urgent_chores.recv(), if self.desk.chores() < 2 * CHORES_MAX => {
                    self.desk.command(&chore.command());
                }
                () = arrivals.room.notified() => {}
                () = sleep(timeout.unwrap_or_default()), if timeout.is_some() => {
                    self.desk.handle_timeout(moment());
                }
                _ = looks.tick() => self.look(),
                _ = sweeps.tick() => self.sweep(),
            }
        }
    }

    /// Executes the outputs of the state machine.
    async fn drain(&mut self, room: &Arc<Notify>) -> Result<(), Error> {
        while let Some(entry) = self.desk.next_entry(self.backing.plane.clock.stamp().0, LIMITS) {
            let landing = self.backing.group.submit(entry.into()).await?;
            self.news.spawn(async { News::Landed(landing.await.map(drop).map_err(Error::from)) });
        }
        while let Some(output) = self.desk.poll() {
            match output {
                Output::Prove => self.prove(),
                Output::Announce(node) => self.announce(node, Arc::clone(room)),
            }
        }
        for (node, served) in &mut self.served {
            served.send(&mut self.desk, *node);
        }
        Ok(())
    }

    fn prove(&mut self) {
        let group = self.backing.group.clone();
        self.news.spawn(async move {
            let proof = group.prove_leadership().await;
            News::Proved(proof.ok().map(|proof| Proof { term: proof.term, commit: proof.index }))
        });
    }

    /// Sends a node the subscriptions of persistent sessions.
    fn announce(&mut self, node: u64, room: Arc<Notify>) {
        let Some(process) = self.desk.process(node) else { return };
        let Some(served) = self.served.get_mut(&node) else { return };
        let (parts, filters) = mpsc::channel(1);
        served.filters = Some(filters);
        let (stream, backing) = (served.link.stream, Arc::clone(&self.backing));
        let turn = Arc::clone(&self.announcing).acquire_owned();
        self.news.spawn(async move {
            let _turn = turn.await;
            let told = off_the_workers(move || reads::filters(&backing.group, &process, &parts, &room)).await;
            News::Announced { node, stream, told }
        });
    }

    /// Starts the periodic check.
    fn look(&mut self) {
        self.drops.flush_if_due();
        self.desk.handle_lease(moment(), self.backing.plane.leases.lease());
        if !std::mem::replace(&mut self.is_looking, true) {
            let backing = Arc::clone(&self.backing);
            self.news.spawn(off_the_workers(move || reads::look(&backing)).map(News::Looked));
        }
    }

    fn sweep(&mut self) {
        if !std::mem::replace(&mut self.is_sweeping, true) {
            let (backing, chores) = (Arc::clone(&self.backing), self.chores.0.clone());
            self.news.spawn(off_the_workers(move || reads::sweep(&backing.group, &chores)).map(News::Swept));
        }
    }

    /// Passes the effects of applied entries to the state machine, and updates the metrics.
    fn handle_published(&mut self, Published { applied, entries }: &Published) {
        let (now, figures) = (moment(), &self.backing.plane.counts().messages);
        for (index, effects) in entries.iter().filter(|(index, _)| *index > self.applied) {
            self.desk.handle_applied(now, *index, effects);
            let is_answer = |effect: &&Effect| matches!(effect, Effect::Answer { to: Some(_), .. });
            for effect in effects {
                match effect {
                    Effect::WillPending(_) => self.will_fired.notify_one(),
                    Effect::Dropped { tenant, evicted, rejected } => {
                        figures.evicted.inc_by(*evicted);
                        figures.rejected.inc_by(*rejected);
                        self.drops.add(tenant, Drops { evicted: *evicted, rejected: *rejected });
                    }
                    _ => {}
                }
            }
            figures.entries.inc();
            figures.commands.inc_by(effects.iter().filter(is_answer).count() as u64);
        }
        // Entries without commands also advance the index, and grants may be waiting for it.
        if *applied > entries.last().map_or(self.applied, |(last, _)| *last) {
            self.desk.handle_applied(now, *applied, &[]);
        }
        self.applied = self.applied.max(*applied);
    }

    fn handle_news(&mut self, news: Result<News, JoinError>) -> Result<(), Error> {
        match news.map_err(|error| Error::Unavailable(error.to_string()))? {
            News::Landed(landed) => {
                // Nodes resend lost commands on their new streams.
                landed?;
                self.desk.handle_landed();
            }
            News::Proved(proof) => self.desk.proved(moment(), proof),
            News::Announced { node, stream, told } => {
                if let Err(error) = told {
                    warn!(node, %error, "cannot send the persistent subscriptions to a broker node");
                    self.end(node, stream, Status::unavailable("this replica cannot read its state"));
                }
            }
            News::Looked(look) => {
                self.is_looking = false;
                self.handle_look(look?);
            }
            News::Swept(tenants) => {
                self.is_sweeping = false;
                self.backing.plane.counts().messages.set_stored(&tenants?);
            }
            News::Followed(followed) => followed?,
        }
        Ok(())
    }

    fn handle_look(&mut self, look: Look) {
        let now = moment();
        let is_there = |node: u64| look.nodes.iter().any(|row| row.node == node);
        let mut gone = Vec::new();
        for (node, served) in &mut self.served {
            match is_there(*node) {
                true => served.is_known = true,
                false if served.is_known => gone.push((*node, served.link.stream)),
                false => {}
            }
            if served.full_since.is_some_and(|since| since.elapsed() > STALL) {
                gone.push((*node, served.link.stream));
            }
        }
        for (node, stream) in gone {
            self.end(node, stream, Status::aborted("the node was removed, or does not read its stream"));
        }
        self.desk.handle_nodes(now, look.nodes);
        self.desk.handle_holders(now, look.holders);
        let before = self.backing.plane.clock.stamp().0.saturating_sub(SPOKEN_WITHIN);
        self.desk.handle_unspoken(now, &look.unspoken, look.unspoken_until, before);
        // A tick may exceed the limit, because the leader's other commands can be slow.
        if look.is_due && self.desk.chores() <= CHORES_MAX {
            self.desk.command(&Command::Tick);
        }
    }

    fn handle_heard(&mut self, heard: Heard) {
        match heard {
            Heard::Opened(process, link) => self.open(process, link),
            Heard::Frame { node, stream, items } => {
                if self.served.get(&node).is_some_and(|served| served.link.stream == stream) {
                    let heard = frames::fitting(&items, &self.backing.plane)
                        .and_then(|items| self.desk.handle_frame(moment(), node, &items));
                    if let Err(error) = heard {
                        self.end(node, stream, Status::invalid_argument(format!("items: {error}")));
                    }
                }
            }
            Heard::Closed { node, stream } => self.end(node, stream, Status::cancelled("closed by the node")),
        }
    }

    fn open(&mut self, process: Process, link: Link) {
        let node = process.node;
        self.desk.open(moment(), process);
        let served = Served { link, full_since: None, filters: None, is_known: false };
        if let Some(before) = self.served.insert(node, served) {
            before.link.end(Status::aborted("the node has opened another stream"));
        }
        self.count_streams();
        // The node may have just joined, and gets no lease until its row is seen.
        self.look();
    }

    fn end(&mut self, node: u64, stream: u64, why: Status) {
        if self.served.get(&node).is_some_and(|served| served.link.stream == stream)
            && let Some(served) = self.served.remove(&node)
        {
            debug!(node, reason = why.message(), "closing the message stream of a broker node");
            self.desk.close(moment(), node);
            served.link.end(why);
            self.count_streams();
        }
    }

    fn count_streams(&self) {
        let streams = i64::try_from(self.served.len()).unwrap_or(i64::MAX);
        self.backing.plane.counts().messages.streams.set(streams);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let figures = &self.backing.plane.counts().messages;
        figures.streams.set(0);
        figures.set_stored(&[]);
        figures.set_usage(0, 0.0);
    }
}

impl Served {
    /// Sends frames until the stream's buffer is full.
    fn send(&mut self, desk: &mut Desk, node: u64) {
        loop {
            let Ok(room) = self.link.frames.try_reserve() else {
                self.full_since.get_or_insert_with(Instant::now);
                return;
            };
            self.full_since = None;
            if let Some(Filters { index, filters, shared, claims, is_last }) =
                self.filters.as_mut().and_then(|filters| filters.try_recv().ok())
            {
                if !claims.is_empty() {
                    desk.announce_claims(node, claims);
                }
                desk.announce_groups(node, shared.iter().map(|(tenant, shared)| (&**tenant, shared)));
                let filters = filters.iter().map(|(tenant, filter)| (&**tenant, &**filter));
                desk.announce(node, index, filters, is_last);
            }
            match desk.take_frame(node) {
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
