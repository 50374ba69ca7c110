//! Records requests and responses.

use std::time::Instant;

use parking_lot::Mutex;

use super::{HistoryTime, OperationOutcome, OperationRecord, OperationRequest};

/// A history that is being recorded. An operation's number is its index.
pub struct HistoryRecorder {
    start: Instant,
    records: Mutex<Vec<OperationRecord>>,
}

impl Default for HistoryRecorder {
    fn default() -> HistoryRecorder {
        HistoryRecorder { start: Instant::now(), records: Mutex::default() }
    }
}

impl HistoryRecorder {
    fn now(&self) -> HistoryTime {
        HistoryTime(u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 584 years"))
    }

    /// Records an invocation, and returns its number. The outcome is unknown until a response is recorded.
    pub fn invoke(&self, process: u32, credential: u32, action: OperationRequest) -> usize {
        let invoked = self.now();
        let responded = HistoryTime::NEVER;
        let outcome = OperationOutcome::Unknown;
        let mut records = self.records.lock();
        records.push(OperationRecord { process, credential, action, invoked, responded, outcome });
        records.len() - 1
    }

    /// Records a response. Only the first conclusive response to an operation counts.
    pub fn respond(&self, number: usize, outcome: OperationOutcome) {
        let responded = self.now();
        let mut records = self.records.lock();
        let record = &mut records[number];
        // A delivery proves that the client was served, even if the session ended without an acknowledgement.
        let late_evidence = record.outcome == OperationOutcome::Denied && outcome == OperationOutcome::Served;
        if outcome != OperationOutcome::Unknown
            && (record.outcome == OperationOutcome::Unknown || late_evidence)
        {
            record.responded = responded;
            record.outcome = outcome;
        }
    }

    /// Records the delivery of a message whose payload is an operation number. Returns whether the number is
    /// known.
    pub fn deliver(&self, payload: &[u8]) -> bool {
        let number = std::str::from_utf8(payload).ok().and_then(|text| text.parse::<usize>().ok());
        let known = number.filter(|number| *number < self.records.lock().len());
        known.inspect(|number| self.respond(*number, OperationOutcome::Served)).is_some()
    }

    /// Returns all records so far.
    pub fn records(&self) -> Vec<OperationRecord> {
        self.records.lock().clone()
    }
}
