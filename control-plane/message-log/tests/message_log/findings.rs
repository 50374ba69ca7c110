//! Stored findings.

use revoq_message_log::findings::{LIFETIME_MS, STORED_BYTES_MAX, STORED_PER_KIND_MAX, StoredFinding};
use revoq_message_log::{LogCommand, MAINTENANCE_BATCH_MAX, Outcome, UpgradeRule, query};

use crate::harness::TestLog;

const ENABLE: LogCommand<'static> = LogCommand::Enable(UpgradeRule::DeviceOversight);

fn finding(tenant: &str, kind: &str, device: &str, last_ms: u64) -> StoredFinding {
    let [tenant, kind, device] = [tenant, kind, device].map(str::to_owned);
    StoredFinding { tenant, kind, device, last_ms, ..Default::default() }
}

fn stored(log: &TestLog, tenant: Option<&str>) -> Vec<StoredFinding> {
    query::findings(&log.store, tenant, &["clone", "noise"], 10_000).expect("the read succeeds")
}

#[test]
fn a_finding_lasts_for_a_day_after_its_latest_evidence() {
    let mut log = TestLog::new();
    let first = finding("t", "clone", "d", log.time);
    let latest = finding("t", "clone", "d", log.time + 5_000);
    assert_eq!(log.apply_as_leader(LogCommand::StoreFindings(vec![first.clone()])), Outcome::Unknown);
    log.apply_as_leader(ENABLE);
    log.apply_as_leader(LogCommand::StoreFindings(vec![first.clone(), latest.clone(), first]));
    log.time += LIFETIME_MS;
    log.apply_as_leader(LogCommand::Tick);
    assert_eq!(stored(&log, None), [latest]);
    log.time += 5_000;
    log.apply_as_leader(LogCommand::Tick);
    assert!(stored(&log, None).is_empty());
}

#[test]
fn noise_displaces_only_older_noise_of_its_own_tenant() {
    let mut log = TestLog::new();
    log.apply_as_leader(ENABLE);
    let large = StoredFinding { evidence: "x".repeat(STORED_BYTES_MAX), ..finding("t", "clone", "large", 1) };
    let mut all = vec![finding("t", "clone", "d", 1), finding("t2", "noise", "d", 1), large];
    all.extend((0..=STORED_PER_KIND_MAX as u64).map(|n| finding("t", "noise", &n.to_string(), 2 + n)));
    for batch in all.chunks(MAINTENANCE_BATCH_MAX) {
        assert_eq!(log.apply_as_leader(LogCommand::StoreFindings(batch.to_vec())), Outcome::Done);
    }
    let kept = stored(&log, None);
    assert_eq!((kept.len(), &kept[0]), (STORED_PER_KIND_MAX + 2, &all[0]));
    assert!(kept.iter().all(|finding| finding.device != "0"));
    assert_eq!(stored(&log, Some("t2")), [all[1].clone()]);
    let next = [("t", "new"), ("t", "new"), ("t", "1"), ("t2", "new")]
        .map(|(tenant, device)| finding(tenant, "noise", device, 5_000));
    assert_eq!(query::displaced_findings(&log.store, &next), Ok(1));
}
