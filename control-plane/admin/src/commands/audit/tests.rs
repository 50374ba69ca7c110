//! Tests the verification of intact and tampered exports.
use std::path::PathBuf;

use revoq_credentials::audit::{GENESIS, PRUNE_ACTION, hash, prune_detail};
use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Millis, Revision};
use revoq_proto::v1;
use tempfile::TempDir;

use super::HashChainVerifier;
use crate::view::{AuditEntry as ExportedEntry, List};

/// A log of `count` entries, as the cluster would have written it.
fn log(count: u64) -> Vec<ExportedEntry> {
    let mut previous_hash = GENESIS;
    let entry = |number: u64| {
        let mut entry = AuditEntry {
            record: None,
            number,
            revision: Revision(number * 3),
            time: Millis(1_772_366_400_000 + number),
            actor: "alice".to_owned(),
            action: "suspend".to_owned(),
            subject: format!("device default/pump-{number}"),
            before: "active".to_owned(),
            after: "suspended".to_owned(),
            detail: "\"lost\" in Köln\n".to_owned(),
            outcome: "ok".to_owned(),
            previous_hash,
            hash: GENESIS,
            target: None,
        };
        entry.hash = hash(&entry);
        previous_hash = entry.hash;
        ExportedEntry::from(v1::AuditEntry::from(&entry))
    };
    (1..=count).map(entry).collect()
}

fn export(directory: &TempDir, name: &str, entries: &[ExportedEntry]) -> PathBuf {
    let path = directory.path().join(name);
    let list = List { revision: Some(9), items: entries.to_vec() };
    std::fs::write(&path, serde_json::to_string_pretty(&list).expect("serializable")).expect("written");
    path
}

fn verify(paths: &[PathBuf]) -> Result<u64, String> {
    let mut chain = HashChainVerifier::default();
    let added = paths.iter().try_for_each(|path| chain.add_file(path));
    added
        .and_then(|()| chain.finish(None))
        .map(|verified| verified.entries)
        .map_err(|error| error.to_string())
}

#[test]
fn intact_exports_verify() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let all = log(10);
    let one = export(&directory, "1.json", &all[..6]);
    let two = export(&directory, "2.json", &all[6..]);
    assert_eq!(verify(&[one.clone(), two.clone()]), Ok(10));
    assert_eq!(verify(std::slice::from_ref(&two)), Ok(4), "a contiguous part verifies on its own");
    let error = verify(&[two, one]).expect_err("the wrong order");
    assert!(error.contains("found entry 1 instead of entry 11"), "{error}");
}

#[test]
fn the_expected_last_hash_detects_truncation() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let all = log(5);
    let mut chain = HashChainVerifier::default();
    chain.add_file(&export(&directory, "cut.json", &all[..4])).expect("an intact prefix");
    chain.finish(Some(&all[3].hash.to_uppercase())).expect("the hash of its last entry");
    let error = chain.finish(Some(&all[4].hash)).expect_err("the last entry is gone").to_string();
    assert!(error.contains("missing at the end"), "{error}");
}

#[test]
fn every_kind_of_tampering_is_detected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let tampered = |change: &dyn Fn(&mut Vec<ExportedEntry>)| {
        let mut entries = log(5);
        change(&mut entries);
        verify(&[export(&directory, "t.json", &entries)]).expect_err("tampered with")
    };
    let fields: [fn(&mut ExportedEntry); 12] = [
        |e| e.number = 7,
        |e| e.revision += 1,
        |e| e.time = 5.into(),
        |e| e.actor.push('x'),
        |e| e.action.clear(),
        |e| e.subject.push(' '),
        |e| e.before.clear(),
        |e| e.after = "active".to_owned(),
        |e| e.detail.clear(),
        |e| e.outcome = "illegal".to_owned(),
        |e| e.previous_hash = "0".repeat(64),
        |e| e.hash = "1".repeat(64),
    ];
    for change in fields {
        let error = tampered(&|entries| change(&mut entries[2]));
        assert!(error.contains("entry 3") || error.contains("entry 7"), "{error}");
    }
    assert!(tampered(&|entries| drop(entries.remove(2))).contains("found entry 4 instead of entry 3"));
    assert!(tampered(&|entries| entries.swap(1, 2)).contains("found entry 3 instead of entry 2"));
    let moved_text = |entries: &mut Vec<ExportedEntry>| {
        let last = entries[1].subject.pop().expect("not empty");
        entries[1].before.insert(0, last);
    };
    assert!(tampered(&moved_text).contains("entry 2 was changed"));
    assert!(tampered(&|entries| entries[0].hash = "xyz".to_owned()).contains("64 hexadecimal digits"));
    assert!(tampered(&|entries| entries.clear()).contains("no entries"));
}

#[test]
fn files_that_are_not_exports_are_rejected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("x.json");
    for content in ["", "{}", "[]", "{\"items\":[{\"number\":1}]}"] {
        std::fs::write(&path, content).expect("written");
        let error = verify(std::slice::from_ref(&path)).expect_err(content);
        assert!(error.contains("x.json: not an export"), "{error}");
    }
}

#[test]
fn exports_with_a_bom_crlf_or_utf16_verify() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = export(&directory, "x.json", &log(3));
    let text = std::fs::read_to_string(&path).expect("own output");
    let marked = format!("\u{feff}{text}").replace('\n', "\r\n");
    for saved in [marked.clone().into_bytes(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        std::fs::write(&path, saved).expect("written");
        assert_eq!(verify(std::slice::from_ref(&path)), Ok(3));
    }
    let error = verify(&[PathBuf::from("/dev/zero")]).expect_err("endless input");
    assert!(error.contains("/dev/zero: this is a device"), "{error}");
}

#[test]
fn a_log_may_start_only_where_it_records_a_pruning() {
    let mut all: Vec<AuditEntry> = log(5).into_iter().map(|entry| entry.try_into().expect("valid")).collect();
    all[4].action = PRUNE_ACTION.to_owned();
    all[4].detail = prune_detail(AuditHead { number: 2, hash: all[1].hash });
    all[4].hash = hash(&all[4]);
    let is_accepted = |missing: usize| {
        let mut chain = HashChainVerifier::default();
        for entry in &all[missing..] {
            chain.add(v1::AuditEntry::from(entry).into(), "the cluster").expect("intact");
        }
        chain.require_first_entry("the cluster").is_ok()
    };
    assert_eq!([0, 1, 2, 3].map(is_accepted), [true, false, true, false]);
}
