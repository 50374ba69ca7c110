use std::sync::Arc;
use std::time::{Duration, Instant};

use revoq_archive::{ChainEnd, ClusterId, History, SegmentHeader, SegmentName};
use revoq_credentials::Millis;

use super::schedule::Job::{self, Base, Prune, Segment, Survey};
use super::schedule::{Chain, JobOutcome, Schedule};

fn end(after: u64, last: u64) -> Arc<ChainEnd> {
    let name = SegmentName { history: History { cluster: ClusterId(1), epoch: 0, kept: 0 }, after, last };
    let header =
        SegmentHeader { name, time: Millis(0), digest_before: [0; 32], digest: [0; 32], audit: None };
    Arc::new(ChainEnd { header, keyring: Vec::new().into() })
}

fn chain(revision: u64, time: u64) -> Chain {
    let end = end(revision, revision);
    Chain { base: String::new(), base_time: Millis(time), base_bytes: 1, segments: Arc::default(), end }
}

fn found(chain: Option<Chain>) -> JobOutcome {
    JobOutcome::Surveyed { chain, later_epoch: None, fork: None }
}

fn segment(after: u64, last: u64) -> JobOutcome {
    JobOutcome::SegmentWritten(end(after, last), 1)
}

/// Each step checks the jobs that start after it.
struct Leader {
    schedule: Schedule,
    now: Instant,
    time: u64,
}

impl Leader {
    /// Starts a survey at revision 10. A base backup is due every 50 s.
    fn elected() -> Leader {
        let now = Instant::now();
        let mut leader = Leader { schedule: Schedule::new(now, Duration::from_secs(50)), now, time: 0 };
        leader.apply(10, &[Survey]);
        leader
    }

    fn caught_up() -> Leader {
        let mut leader = Leader::elected();
        leader.finish(Survey, found(Some(chain(10, 0))), &[Prune]);
        leader.finish(Prune, JobOutcome::Pruned, &[]);
        leader
    }

    #[track_caller]
    fn pass(&mut self, ms: u64, expected: &[Job]) {
        self.now += Duration::from_millis(ms);
        self.time += ms;
        let jobs: Vec<_> =
            std::iter::from_fn(|| self.schedule.poll_job(self.now, Millis(self.time))).collect();
        assert_eq!(jobs, expected);
        assert!(self.schedule.next_timeout(self.now) > self.now);
    }

    #[track_caller]
    fn apply(&mut self, revision: u64, expected: &[Job]) {
        self.schedule.handle_applied(self.now, revision);
        self.pass(0, expected);
    }

    #[track_caller]
    fn finish(&mut self, job: Job, outcome: JobOutcome, expected: &[Job]) {
        self.schedule.handle_outcome(self.now, job, outcome);
        self.pass(0, expected);
    }

    fn revision_and_lag(&self) -> (Option<u64>, u128) {
        (self.schedule.restorable().map(|chain| chain.last().last), self.schedule.lag(self.now).as_millis())
    }
}

#[test]
fn changes_share_a_segment_unless_a_caller_waits() {
    let mut leader = Leader::caught_up();
    leader.apply(11, &[]);
    leader.pass(499, &[]);
    leader.pass(1, &[Segment]);
    leader.apply(12, &[]);
    leader.pass(30, &[]);
    assert_eq!(leader.revision_and_lag(), (Some(10), 530));
    leader.finish(Segment, segment(10, 11), &[]);
    assert_eq!(leader.revision_and_lag(), (Some(11), 30));
    leader.schedule.handle_waiter(12);
    leader.pass(19, &[]);
    leader.pass(1, &[Segment]);
    leader.finish(Segment, segment(11, 12), &[]);
    leader.pass(5_000, &[]);
    assert_eq!(leader.revision_and_lag(), (Some(12), 0));
}

#[test]
fn segments_continue_during_a_scheduled_base() {
    let mut leader = Leader::caught_up();
    leader.pass(50_000, &[Base]);
    leader.apply(11, &[]);
    leader.pass(500, &[Segment]);
    leader.finish(Segment, segment(10, 11), &[]);
    leader.finish(Base, JobOutcome::BaseWritten(chain(10, 50_000)), &[Prune]);
    assert_eq!(leader.revision_and_lag(), (Some(11), 0));
}

#[test]
fn a_base_overtakes_a_slow_segment() {
    for late in [segment(10, 15), JobOutcome::Gap(10)] {
        let mut leader = Leader::caught_up();
        leader.apply(20, &[]);
        leader.pass(50_000, &[Base, Segment]);
        leader.finish(Base, JobOutcome::BaseWritten(chain(20, 50_000)), &[Prune]);
        leader.finish(Prune, JobOutcome::Pruned, &[]);
        leader.finish(Segment, late, &[]);
        assert_eq!(leader.revision_and_lag(), (Some(20), 0));
    }
}

#[test]
fn an_outage_backs_off_and_a_gap_is_closed_by_a_base() {
    let mut leader = Leader::caught_up();
    leader.apply(11, &[]);
    leader.pass(500, &[Segment]);
    for pause in [250, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 16_000] {
        leader.finish(Segment, JobOutcome::Failed("full".into()), &[Survey]);
        leader.finish(Survey, found(Some(chain(10, 0))), &[]);
        leader.pass(pause - 1, &[]);
        leader.pass(1, &[Segment]);
        assert_eq!(leader.schedule.error().as_deref(), Some("full"));
    }
    leader.finish(Segment, JobOutcome::Gap(10), &[Base]);
    assert_eq!(leader.revision_and_lag(), (Some(10), 48_250));
    leader.finish(Base, JobOutcome::BaseWritten(chain(11, 48_250)), &[Prune]);
    assert_eq!((leader.revision_and_lag(), leader.schedule.error()), ((Some(11), 0), None));
}

#[test]
fn a_long_chain_gets_a_base_even_if_pruning_fails() {
    for (count, bytes) in [(10_000, 1), (1, 256 << 20)] {
        let mut leader = Leader::elected();
        let file = revoq_archive::Segment { name: end(10, 10).header.name, bytes };
        let long = Chain { segments: Arc::new(vec![file; count]), ..chain(10, 0) };
        leader.finish(Survey, found(Some(long)), &[Prune]);
        leader.finish(Prune, JobOutcome::Failed("denied".into()), &[Base]);
    }
}

#[test]
fn a_replaced_archive_is_neither_confirmed_nor_written() {
    let mut leader = Leader::caught_up();
    leader.apply(11, &[]);
    leader.pass(60_000, &[Survey, Segment]);
    leader.finish(Survey, JobOutcome::Refused("foreign".into()), &[]);
    leader.finish(Segment, segment(10, 11), &[]);
    assert_eq!(leader.revision_and_lag().0, None);
    leader.pass(250, &[Survey]);
    leader.finish(Survey, found(None), &[Base]);
}

#[test]
fn a_later_epoch_stops_confirmations_but_not_segments() {
    let mut leader = Leader::elected();
    leader.finish(
        Survey,
        JobOutcome::Surveyed { chain: Some(chain(9, 0)), later_epoch: Some(77), fork: None },
        &[Prune],
    );
    leader.pass(500, &[Segment]);
    assert_eq!(leader.revision_and_lag().0, None);
    assert!(leader.schedule.error().is_some_and(|error| error.contains("revision 77")));
}

#[test]
fn a_slow_survey_is_repeated_less_often() {
    let mut leader = Leader::elected();
    leader.pass(7_000, &[]);
    leader.finish(Survey, found(Some(chain(10, 40_000))), &[Prune]);
    leader.finish(Prune, JobOutcome::Pruned, &[]);
    leader.pass(69_999, &[]);
    leader.pass(1, &[Survey]);
}
