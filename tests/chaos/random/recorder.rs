//! Records requests and responses.

use std::time::Instant;

use parking_lot::Mutex;
use revoq_tests::history::{Action, Outcome, Record, Time};

/// A history that is being recorded. An operation's number is its index.
pub(super) struct Recorder {
    start: Instant,
    records: Mutex<Vec<Record>>,
}

impl Recorder {
    pub(super) fn new() -> Recorder {
        Recorder { start: Instant::now(), records: Mutex::default() }
    }

    fn now(&self) -> Time {
        Time(u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 584 years"))
    }

    /// Records an invocation, and returns its number. The outcome is unknown until a response is recorded.
    pub(super) fn ask(&self, process: u32, credential: u32, action: Action) -> usize {
        let invoked = self.now();
        let (responded, outcome) = (Time::NEVER, Outcome::Unknown);
        let mut records = self.records.lock();
        records.push(Record { process, credential, action, invoked, responded, outcome });
        records.len() - 1
    }

    /// Records a response. The first conclusive one counts.
    pub(super) fn answer(&self, number: usize, outcome: Outcome) {
        let responded = self.now();
        let mut records = self.records.lock();
        let record = &mut records[number];
        // A delivery proves service even if the session ended without an acknowledgement.
        let late_evidence = record.outcome == Outcome::Denied && outcome == Outcome::Served;
        if outcome != Outcome::Unknown && (record.outcome == Outcome::Unknown || late_evidence) {
            (record.responded, record.outcome) = (responded, outcome);
        }
    }

    /// Records the delivery of a message whose payload is an operation number. Returns whether the number is
    /// known.
    pub(super) fn deliver(&self, payload: &[u8]) -> bool {
        let number = std::str::from_utf8(payload).ok().and_then(|text| text.parse::<usize>().ok());
        let known = number.filter(|number| *number < self.records.lock().len());
        known.inspect(|number| self.answer(*number, Outcome::Served)).is_some()
    }

    /// Returns all records so far.
    pub(super) fn records(&self) -> Vec<Record> {
        self.records.lock().clone()
    }
}
