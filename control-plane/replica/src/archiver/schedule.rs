//! Sans-IO: decides what the leader does to its archive, and when.

use std::sync::Arc;
use std::time::{Duration, Instant};

use revoq_archive::{ChainEnd, Segment, SegmentName};
use revoq_credentials::Millis;

/// A change waits this long for others to share its segment.
const SEGMENT_DELAY: Duration = Duration::from_millis(500); // limit: archive
/// How long a change waits for others while a caller waits for the archive.
///
/// It limits how fast callers can lengthen the chain.
const AWAITED_SEGMENT_DELAY: Duration = Duration::from_millis(50); // limit: archive
/// How often the leader checks that no file has disappeared or changed its size. If one has, a base backup
/// follows.
const SURVEY_INTERVAL: Duration = Duration::from_secs(60); // limit: archive
/// The same while a later epoch prevents confirmations, so that they resume soon after a repair.
const SUPERSEDED_SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a survey is at least this multiple of its duration, so that long listings leave the link free.
const SURVEY_PAUSE_FACTOR: u32 = 10;
/// The first pause after a failed job. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_millis(250); // limit: archive
/// The longest pause after a failed job.
const RETRY_MAX: Duration = Duration::from_secs(16); // limit: archive
/// The resolution of the schedule of base backups and surveys.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A base backup follows this many segments, which bounds the time of a restore.
const CHAIN_SEGMENTS_MAX: usize = 10_000; // limit: archive
/// A base backup also follows once the segments are larger than both this and the previous base backup.
const CHAIN_BYTES_MIN: u64 = 256 * 1024 * 1024; // limit: archive

/// The kinds of work, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// Lists the archive, and checks that it restores this cluster.
    Survey,
    /// Precedes `Base`, so that one base backup after another cannot fill the archive.
    Prune,
    Base,
    Segment,
}

const JOBS: [Job; 4] = [Job::Survey, Job::Prune, Job::Base, Job::Segment];

/// A base backup and the segments after it.
#[derive(Clone)]
pub(super) struct Chain {
    pub(super) base: String,
    pub(super) base_time: Millis,
    pub(super) base_bytes: u64,
    pub(super) segments: Arc<Vec<Segment>>,
    pub(super) end: Arc<ChainEnd>,
}

impl Chain {
    pub(super) fn last(&self) -> SegmentName {
        self.end.header.name
    }
}

/// The result of a [`Job`].
pub(super) enum JobOutcome {
    /// A survey found this chain. If the archive has a `later_epoch`, a restore would not select the chain.
    Surveyed {
        chain: Option<Chain>,
        later_epoch: Option<u64>,
        /// The reason why a restore needs the operator to select a history.
        fork: Option<String>,
    },
    BaseWritten(Chain),
    /// The new end of the chain, and the size of its file.
    SegmentWritten(Arc<ChainEnd>, u64),
    /// The entries or the keys that follow this revision are gone.
    Gap(u64),
    Pruned,
    /// The archive holds another history, and must not be written.
    Refused(String),
    Failed(String),
}

#[derive(Default)]
struct JobState {
    /// While the job runs, the time and the applied revision at its start.
    started: Option<(Instant, u64)>,
    failure: Option<JobFailure>,
}

struct JobFailure {
    error: String,
    pause: Duration,
    retry_at: Instant,
}

/// The archiving of one term of leadership.
///
/// After each `handle_*` call, and at [`Schedule::next_timeout`], drain [`Schedule::poll_job`]. A segment is
/// written beside at most one other job, so that neither a base backup nor a listing adds to the lag.
///
/// ```text
///   survey ─┬─ usable chain ─────────▶ segment, segment, …
///           └─ none ─▶ base ─▶ prune       │ gap, age or length
///                       ▲──────────────────┘
/// ```
pub(super) struct Schedule {
    base_interval: Duration,
    jobs: [JobState; JOBS.len()],
    chain: Option<Chain>,
    /// The chain can be restored, but not continued.
    has_gap: bool,
    later_epoch: Option<u64>,
    fork: Option<String>,
    /// No base backup or pruning starts while a survey is due.
    survey_at: Instant,
    needs_pruning: bool,
    applied: u64,
    /// The highest revision that a caller has waited for.
    awaited: u64,
    /// No later than the arrival of the oldest change that is not archived.
    behind_since: Option<Instant>,
}

impl Schedule {
    pub(super) fn new(now: Instant, base_interval: Duration) -> Schedule {
        Schedule {
            base_interval,
            jobs: Default::default(),
            chain: None,
            has_gap: false,
            later_epoch: None,
            fork: None,
            survey_at: now,
            needs_pruning: true,
            applied: 0,
            awaited: 0,
            behind_since: Some(now),
        }
    }

    pub(super) fn handle_applied(&mut self, now: Instant, applied: u64) {
        self.applied = applied;
        self.behind_since = (self.revision() < applied).then_some(self.behind_since.unwrap_or(now));
    }

    pub(super) fn handle_waiter(&mut self, revision: u64) {
        self.awaited = self.awaited.max(revision);
    }

    /// Records that a file of the chain was not found.
    pub(super) fn handle_missing_file(&mut self, now: Instant) {
        self.survey_at = now;
    }

    pub(super) fn handle_outcome(&mut self, now: Instant, job: Job, outcome: JobOutcome) {
        let JobState { started, failure } = std::mem::take(&mut self.jobs[job as usize]);
        let pause = failure.map_or(RETRY_MIN, |failure| RETRY_MAX.min(2 * failure.pause));
        match outcome {
            JobOutcome::Surveyed { chain, later_epoch, fork } => {
                self.has_gap &= chain.is_some();
                // Segments may have extended a known chain during the survey.
                self.chain = chain.map(|found| self.chain.take().unwrap_or(found));
                let duration =
                    started.map_or(Duration::ZERO, |(time, _)| now.saturating_duration_since(time));
                let interval =
                    if later_epoch.is_some() { SUPERSEDED_SURVEY_INTERVAL } else { SURVEY_INTERVAL };
                self.survey_at = now + interval.max(SURVEY_PAUSE_FACTOR * duration);
                self.later_epoch = later_epoch;
                self.fork = fork;
            }
            JobOutcome::BaseWritten(mut chain) => {
                if self.chain.is_none() {
                    // The first files of an epoch can fork the archive.
                    self.survey_at = now;
                }
                match self.chain.take().filter(|old| old.last().last > chain.last().last) {
                    Some(old) => {
                        let revision = chain.last().last;
                        let later = old.segments.iter().filter(|segment| segment.name.last > revision);
                        Arc::make_mut(&mut chain.segments).extend(later);
                        chain.end = old.end;
                    }
                    None => {
                        self.has_gap = false;
                        self.jobs[Job::Segment as usize].failure = None;
                    }
                }
                self.chain = Some(chain);
                self.needs_pruning = true;
            }
            JobOutcome::SegmentWritten(end, bytes) => {
                let covered = end.header.name.after..end.header.name.last;
                if let Some(chain) = self.chain.as_mut().filter(|chain| covered.contains(&chain.last().last))
                {
                    Arc::make_mut(&mut chain.segments).push(Segment { name: end.header.name, bytes });
                    chain.end = end;
                }
            }
            JobOutcome::Gap(after) => self.has_gap = after == self.revision(),
            JobOutcome::Pruned => self.needs_pruning = false,
            JobOutcome::Refused(error) => {
                self.chain = None;
                self.fail(now, job, error, pause);
            }
            JobOutcome::Failed(error) => self.fail(now, job, error, pause),
        }
        if let Some((time, _)) = started.filter(|(_, applied)| *applied <= self.revision()) {
            self.behind_since = self.behind_since.map(|since| since.max(time));
        }
        self.handle_applied(now, self.applied);
    }

    fn fail(&mut self, now: Instant, job: Job, error: String, pause: Duration) {
        self.jobs[job as usize].failure = Some(JobFailure { error, pause, retry_at: now + pause });
        if job != Job::Prune {
            // The storage may come back with other contents.
            self.survey_at = now;
        }
    }

    /// Returns a job to start. `time` is the cluster time.
    pub(super) fn poll_job(&mut self, now: Instant, time: Millis) -> Option<Job> {
        let job = JOBS.into_iter().find(|job| self.may_start(now, *job) && self.is_due(now, time, *job))?;
        self.jobs[job as usize].started = Some((now, self.applied));
        Some(job)
    }

    fn may_start(&self, now: Instant, job: Job) -> bool {
        let mut rivals = JOBS.into_iter().filter(|other| (*other == Job::Segment) == (job == Job::Segment));
        rivals.all(|rival| self.jobs[rival as usize].started.is_none())
            && self.jobs[job as usize].failure.as_ref().is_none_or(|failure| failure.retry_at <= now)
    }

    fn is_due(&self, now: Instant, time: Millis, job: Job) -> bool {
        let is_surveyed = now < self.survey_at;
        let open_chain = self.chain.as_ref().filter(|_| !self.has_gap);
        // A failed job is repeated even if it is no longer needed, because only that clears its error.
        let has_failed = self.jobs[job as usize].failure.is_some();
        match job {
            Job::Survey => !is_surveyed,
            Job::Base => {
                is_surveyed && (has_failed || open_chain.is_none_or(|chain| self.is_complete(chain, time)))
            }
            Job::Segment => {
                open_chain.is_some() && (has_failed || self.segment_at().is_some_and(|at| at <= now))
            }
            Job::Prune => is_surveyed && self.needs_pruning && self.chain.is_some(),
        }
    }

    /// Returns `None` if every applied change is archived.
    pub(super) fn segment_at(&self) -> Option<Instant> {
        let delay = if self.awaited > self.revision() { AWAITED_SEGMENT_DELAY } else { SEGMENT_DELAY };
        self.behind_since.map(|since| since + delay)
    }

    fn is_complete(&self, chain: &Chain, time: Millis) -> bool {
        Duration::from_millis(time.0.abs_diff(chain.base_time.0)) >= self.base_interval
            || chain.segments.len() >= CHAIN_SEGMENTS_MAX
            || chain.segments.iter().map(|segment| segment.bytes).sum::<u64>()
                >= chain.base_bytes.max(CHAIN_BYTES_MIN)
    }

    pub(super) fn next_timeout(&self, now: Instant) -> Instant {
        let retries = self.jobs.iter().filter_map(|job| Some(job.failure.as_ref()?.retry_at));
        let times = retries.chain(self.segment_at());
        times.filter(|time| *time > now).fold(now + POLL_INTERVAL, Instant::min)
    }

    pub(super) fn chain(&self) -> Option<&Chain> {
        self.chain.as_ref()
    }

    /// Returns the chain, if a restore would select it.
    pub(super) fn restorable(&self) -> Option<&Chain> {
        self.chain().filter(|_| self.later_epoch.is_none())
    }

    fn revision(&self) -> u64 {
        self.chain().map_or(0, |chain| chain.last().last)
    }

    pub(super) fn lag(&self, now: Instant) -> Duration {
        self.behind_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    pub(super) fn error(&self) -> Option<String> {
        let superseded = |epoch| {
            format!(
                "a recovered copy of this cluster has archived to the same location, from revision {epoch}. If it is \
                 a test copy, stop the copy and run `revoqctl cluster backup --reclaim LOCATION`. Stop this cluster \
                 only if the copy has replaced it and serves its devices"
            )
        };
        let failure = self.jobs.iter().find_map(|job| job.failure.as_ref());
        failure
            .map(|failure| failure.error.clone())
            .or_else(|| self.later_epoch.map(superseded))
            .or_else(|| self.fork.clone())
    }
}
