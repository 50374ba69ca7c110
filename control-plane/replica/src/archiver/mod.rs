//! Driver: the leader copies its journal to the archive, and adds base backups.
//!
//! No commit or fence waits for this module. Its progress is not replicated: a new leader finds its position
//! in the archive itself.

mod confirmation;
mod jobs;
mod schedule;
#[cfg(test)]
mod schedule_test;

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_recursion::async_recursion as boxed;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use prometheus_client::metrics::counter::Counter;
use revoq_archive::{Archive, History};
use revoq_pki::Keyring;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_state::query;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, sleep_until};

use crate::clock::millis;
use crate::cluster::backup::{history, revisions};
use crate::error::Error;
use crate::state::CredentialState;
use jobs::ArchiveWriter;
use schedule::Schedule;

/// How often a leader checks whether its cluster has opened.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The archive of a replica.
pub struct ArchiveSettings {
    pub archive: Archive,
    pub secret: Secret,
    /// The minimum number of base backups to retain.
    pub keep: usize,
    /// The interval between base backups.
    pub every: Duration,
}

#[derive(Default)]
pub struct ArchiveCounters {
    pub segments: Counter,
    pub bases: Counter,
    pub bytes: Counter,
    pub errors: Counter,
    pub gaps: Counter,
}

/// Archives while this replica leads, and reports the leader's progress on every replica.
pub struct Archiver {
    state: Arc<CredentialState>,
    keyring: Arc<Keyring>,
    settings: Option<ArchiveSettings>,
    /// Present while this replica leads an open cluster.
    schedule: watch::Sender<Option<Schedule>>,
    /// Wakes the driver after a request has changed the schedule.
    requested: Notify,
    pub counters: ArchiveCounters,
}

impl Archiver {
    pub fn new(
        state: Arc<CredentialState>,
        keyring: Arc<Keyring>,
        settings: Option<ArchiveSettings>,
    ) -> Archiver {
        let schedule = watch::channel(None).0;
        let requested = Notify::new();
        Archiver { state, keyring, settings, schedule, requested, counters: ArchiveCounters::default() }
    }

    /// Returns the archive to write. A drill has none.
    fn settings(&self) -> Option<&ArchiveSettings> {
        self.settings.as_ref().filter(|_| !self.state.is_drill())
    }

    /// Returns the warning to show before a restored cluster is opened, if it will write to an archive.
    pub fn opening_warning(&self) -> Option<String> {
        let location = self.settings()?.archive.location();
        Some(format!(
            "once open, this cluster writes to the archive {location}, and supersedes any cluster that still uses \
             it. For a drill, restore with `--drill` instead"
        ))
    }

    /// Fails if a closed cluster would open without changes that the archive has, or may have.
    #[boxed]
    pub async fn check_restored(&self) -> Result<(), Error> {
        let restored = query::restored(&self.state.stale_read()?)?;
        let (Some(settings), Some(restored)) = (self.settings(), restored) else { return Ok(()) };
        let location = settings.archive.location();
        let kept = restored.revision.0;
        let problem = match settings.archive.catalog().await.map(|catalog| revisions(&catalog).max()) {
            Ok(Some(last)) if last > kept => {
                format!("the archive {location} reaches revision {last}, but the restore only {kept}")
            }
            Ok(_) => return Ok(()),
            Err(error) => format!("the archive cannot be checked for later changes: {error}"),
        };
        Err(Error::Precondition(format!(
            "{problem}. If this is a test copy, leave the original cluster running, and restore into empty data \
             directories with `--drill`. If the original is gone, restore its whole archive into empty data \
             directories or, to give up its later changes, including revocations, restart these replicas with \
             another `archive`, or none"
        )))
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(settings) = self.settings() else { return };
        let mut leadership = self.state.group.leadership();
        loop {
            let Ok(term) = leadership.wait_for(|now| now.is_leader).await.map(|now| now.term) else { return };
            tokio::select! {
                () = self.lead(settings) => return,
                _ = leadership.wait_for(|now| !now.is_leader || now.term != term) => {}
            }
            self.schedule.send_replace(None);
        }
    }

    async fn lead(&self, settings: &ArchiveSettings) {
        let history = loop {
            match self.history_if_open() {
                Some(history) => break history,
                None => sleep(OPEN_POLL_INTERVAL).await,
            }
        };
        let Archiver { state, keyring, counters, .. } = self;
        let writer = ArchiveWriter { state, keyring, settings, counters, history };
        let mut applied = state.group.applied();
        let mut jobs = FuturesUnordered::new();
        let mut finished = None;
        loop {
            let now = Instant::now();
            let mut wake_at = now;
            let mut is_caught_up = false;
            self.schedule.send_modify(|schedule| {
                let schedule = schedule.get_or_insert_with(|| Schedule::new(now, settings.every));
                schedule.handle_applied(now, *applied.borrow_and_update());
                if let Some((job, outcome)) = finished.take() {
                    schedule.handle_outcome(now, job, outcome);
                }
                while let Some(job) = schedule.poll_job(now, state.clock.now()) {
                    jobs.push(writer.run(job, schedule.chain().cloned()));
                }
                wake_at = schedule.next_timeout(now);
                is_caught_up = schedule.segment_at().is_none();
            });
            tokio::select! {
                Some(outcome) = jobs.next() => finished = Some(outcome),
                Ok(()) = applied.changed(), if is_caught_up => {}
                () = self.requested.notified() => {}
                () = sleep_until(wake_at.into()) => {}
            }
        }
    }

    /// An unfinished bootstrap or restore may be abandoned, and its files would obstruct the next attempt.
    fn history_if_open(&self) -> Option<History> {
        // A replica that joins may learn only after its start that the cluster is a drill.
        self.settings()?;
        let reader = self.state.stale_read().ok()?;
        query::cluster(&reader).ok()??;
        // From format 4 on, segments also cover a migration.
        let is_closed = query::restored(&reader).ok()?.is_some() || query::needs_migration(&reader).ok()?;
        history(&reader, &self.keyring).ok().filter(|_| !is_closed && self.state.data.is_established())
    }

    fn request(&self, change: impl FnOnce(&mut Schedule)) {
        self.schedule.send_modify(|schedule| {
            if let Some(schedule) = schedule {
                change(schedule);
            }
        });
        self.requested.notify_one();
    }

    /// Returns this replica's own status. Only the leader's has more than the location.
    pub fn local_status(&self) -> v1::ArchiveStatus {
        self.local_progress().status.unwrap_or_default()
    }

    fn local_progress(&self) -> v1::ArchiveProgress {
        let settings = self.settings();
        let guard = self.schedule.borrow();
        let schedule = guard.as_ref();
        let chain = schedule.and_then(Schedule::restorable);
        let status = v1::ArchiveStatus {
            location: settings.map_or_default(|settings| settings.archive.location().to_string()),
            revision: chain.map_or(0, |chain| chain.last().last),
            lag_ms: schedule.map_or(0, |schedule| millis(schedule.lag(Instant::now()))),
            base_time_ms: chain.map_or(0, |chain| chain.base_time.0),
            error: schedule.and_then(Schedule::error).unwrap_or_default(),
        };
        let files = chain.map(|chain| vec![chain.base.clone(), chain.last().to_string()]);
        v1::ArchiveProgress { status: Some(status), files: files.unwrap_or_default() }
    }

    /// Hastens the next segment, and waits until this replica, as the leader, has archived `revision`.
    pub(crate) async fn written(&self, revision: u64) {
        self.request(|schedule| schedule.handle_waiter(revision));
        let is_reached = |schedule: &Option<Schedule>| {
            schedule.as_ref().and_then(Schedule::restorable).map_or(0, |chain| chain.last().last) >= revision
        };
        // The channel cannot close while `self` exists.
        let _ = self.schedule.subscribe().wait_for(is_reached).await;
    }
}
