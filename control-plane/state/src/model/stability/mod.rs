//! Pins the bytes that replicas store and exchange, because replicas of different releases apply the same log.
//!
//! `tests/fixtures/stability.txt` has a digest for each of the [`samples`], and for seeded runs of the model. Each
//! command builds on the earlier ones, so the first line that differs shows the cause. `REVOQ_REWRITE=1` rewrites
//! the file. That is right only if the workload or the behavior of an unreleased feature has changed.

mod samples;

use revoq_rows::Write;
use sha2::{Digest, Sha256};

use super::cluster::{ModelCluster, READ_SUCCEEDS};
use super::history::Script;
use super::steps::ModelTestRun;
use super::{STEPS, fixtures, pki, run_steps};
use crate::command::declarations::Replay;
use crate::{AppliedCommand, Command, IdempotentRequest, apply};
use revoq_credentials::{Event, Revision};

/// A hash of commands and of all their effects.
#[derive(Clone, Default)]
pub(super) struct Transcript(Sha256);

impl Transcript {
    pub(super) fn record(&mut self, command: &Command, applied: &AppliedCommand) {
        let operation = &command.operation;
        let features: std::collections::BTreeSet<_> =
            command.features().map(revoq_credentials::Feature::name).collect();
        self.0.update(command.encode());
        // The pinned digests cover the records of renewals only through the writes.
        let is_replayable = matches!(operation.replay(), Replay::Itself)
            && !matches!(operation, crate::Operation::Renewal { .. });
        let declared = (operation.action(), operation.subject(), is_replayable, features);
        self.0.update(revoq_rows::encode(&(declared, &applied.result)));
        self.0.update(applied.event.as_ref().map_or_default(Event::encode));
        for write in &applied.writes {
            let (kind, key, value) = match write {
                Write::Put(key, value) => (0u8, key, &value[..]),
                Write::Delete(key) => (1, key, &[][..]),
                Write::DeleteOnce(key) => (2, key, &[][..]),
            };
            self.0.update(revoq_rows::encode(&(kind, key.len(), value.len())));
            self.0.update(key);
            self.0.update(value);
        }
    }

    fn digest(&self) -> String {
        hex::encode(&self.0.clone().finalize()[..6])
    }
}

/// Applies the samples to clusters that begin in the first format, in format 3 and in format 4.
fn sample_lines() -> Vec<String> {
    let mut columns = [1, 3, 4].map(|format| {
        let mut cluster = ModelCluster::initialized(None);
        cluster.may_use_format_4 = format == 4;
        while format > 1 && cluster.upkeep() {}
        cluster
    });
    let line = |(revision, operation): (u64, crate::Operation)| {
        let cells = columns.each_mut().map(|cluster| {
            cluster.revision = Revision(revision - 1);
            cluster.time = cluster.time.plus(1_000);
            let result = cluster.commit(operation.clone());
            // An uncommitted repetition covers refusals, and the optional fields of a command.
            let again = Command {
                idempotency: Some(IdempotentRequest { key: [1; 32], request: [2; 32], tenant: None }),
                original_time: Some(cluster.time),
                ..Command::new("again", cluster.time, operation.clone())
            };
            let applied = apply(&cluster.store, Revision(revision + 1), &again).expect(READ_SUCCEEDS);
            cluster.transcript.record(&again, &applied);
            let code = result.as_ref().map_or_else(revoq_credentials::Refusal::code, |_| "ok");
            format!("{} {code}", std::mem::take(&mut cluster.transcript).digest())
        });
        format!("{:24} {}", operation.action(), cells.join("  "))
    };
    samples::all().map(line).collect()
}

fn model_line(seed: u64) -> String {
    let mut run = match seed % 8 {
        0 => ModelTestRun::new(seed, None).with_jwts(),
        1 | 2 => ModelTestRun::new(seed, None).with_lifecycle(),
        _ => ModelTestRun::new(seed, None),
    };
    run_steps(&mut run, seed, STEPS).expect("the run matches the reference");
    let histories = [Script::new(seed), Script::around_recovery(seed)].map(|one| one.transcript().digest());
    format!("seed {seed:<19} {}  {}", run.transcript().digest(), histories.join("  "))
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the digests are in a file")]
fn stored_bytes_do_not_change() {
    let mut lines = sample_lines();
    // The added seeds start on an earlier release.
    lines.extend((0..19).chain((19..80).step_by(4)).map(model_line));
    let path = "tests/fixtures/stability.txt";
    if std::env::var("REVOQ_REWRITE").is_ok() {
        std::fs::write(path, lines.join("\n") + "\n").expect("the file is writable");
    }
    let pinned = std::fs::read_to_string(path).expect("the file is readable");
    for (index, (line, pinned)) in lines.iter().zip(pinned.lines()).enumerate() {
        assert_eq!(line, pinned, "{path}:{}", index + 1);
    }
    assert_eq!(lines.len(), pinned.lines().count());
}

#[test]
fn every_operation_gives_its_audit_entries_the_target_that_their_text_names() {
    let mut cluster = ModelCluster::initialized(None);
    while cluster.upkeep() {}
    let name = revoq_credentials::Feature::Format5.name().to_owned();
    cluster.commit(crate::Operation::UseFeature { name }).expect("finalizes");
    for (revision, operation) in samples::all() {
        // Its proposer chooses both the text and the target.
        if matches!(operation, crate::Operation::RecordRefusal { .. }) {
            continue;
        }
        cluster.revision = Revision(revision - 1);
        // `commit` compares them, also for a refusal.
        _ = cluster.commit(operation);
    }
}
