//! The prediction of the rows that an entry reads.

use std::cell::RefCell;
use std::collections::BTreeSet;

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{ClaimCommand, DetachCommand, LogCommand, WillAuthorization, apply, prefetch};
use revoq_mqtt::QoS;
use revoq_rows::{MemoryStore, ReadError, Reader, Rows};

use crate::harness::*;
use crate::recording::{RecordingLog, names, publish};

struct KeyRecorder<'a>(&'a MemoryStore, RefCell<BTreeSet<Vec<u8>>>);

impl Reader for KeyRecorder<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.1.borrow_mut().insert(key.to_vec());
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.0.scan(from, to, limit)
    }
}

/// Applies commands, and checks that only rows that they share were not predicted.
fn send_predicted<'a>(log: &mut RecordingLog, commands: impl Iterator<Item = LogCommand<'a>>) {
    let commands = Vec::from_iter(commands);
    let entry = log.log.entry(&[(Some(A), log.next_number, &encoded(&commands))]);
    let reader = KeyRecorder(&log.log.store, RefCell::default());
    apply(&reader, log.log.index + 1, &entry).expect("the read succeeds");
    let mut missed = reader.1.take();
    assert!(missed.len() >= 200);
    prefetch(&entry, &mut |keys, visit| {
        for key in keys {
            missed.remove(&key);
            reader.visit(&key, &mut |row| visit(&key, row)).expect("the read succeeds");
        }
    });
    assert!(
        missed.len() < 20,
        "{:?}",
        Vec::from_iter(missed.iter().map(|key| key.escape_ascii().to_string()))
    );
    log.send(&commands);
}

#[test]
fn the_rows_of_a_reconnect_are_predicted() {
    let mut log = RecordingLog::new(QueueOverflowPolicy::DropOldest, 1 << 30);
    let ids = names("c", 100);
    let sessions = log.connect(&ids);
    let backend = log.connect(&names("backend", 1));
    log.subscribe(&sessions, &names("command", 100), None);
    log.subscribe(&backend, &["wills".to_owned()], None);
    let statuses = Vec::from_iter(ids.iter().map(|id| message(id, QoS::AtLeastOnce, true, "online")));
    send_predicted(
        &mut log,
        sessions.iter().zip(&statuses).map(|(session, status)| publish(*session, status, None)),
    );
    let detaches = ids.iter().zip(&sessions).map(|(id, session)| {
        LogCommand::Detach(DetachCommand {
            client: claim(id).client,
            claim: session.claim,
            expiry_s: 60,
            is_will_void: false,
            will_check: Some(WillAuthorization::AuthorizedUntil(u64::MAX)),
            reason: None,
            detail: None,
            cause: None,
            streams_opened: 0,
        })
    });
    send_predicted(&mut log, detaches);
    let wills = std::mem::take(&mut log.stored);
    send_predicted(&mut log, wills.into_iter().map(|(_, will)| LogCommand::ConfirmWill(will)));
    let claims =
        ids.iter().zip(&statuses).map(|(id, status)| ClaimCommand { will: will(status, 0), ..claim(id) });
    send_predicted(&mut log, claims.map(LogCommand::Claim));
}
