//! Deleting old files.

use std::fs::File;
use std::time::{Duration, SystemTime};

use proptest::collection::vec;
use proptest::proptest;

use super::*;

/// Checks that every remaining base keeps its segments, and that a writer deletes only its own past.
fn check_expiry(before: &Catalog, history: History, keep: usize) {
    let (bases, segments) = before.expired(history, Retention::newest(keep)).expect("one cluster");
    let mut after = before.clone();
    after.bases.retain(|base| !bases.contains(&base));
    after.segments.retain(|segment| !segments.contains(&segment.name));
    for base in &after.bases {
        assert_eq!(after.segments_after(base), before.segments_after(base));
    }
    assert_eq!(after.plan(Some(history.epoch)), before.plan(Some(history.epoch)));
    assert_eq!(after.plan(None), before.plan(None));

    let is_forked = matches!(before.plan(None), Err(Error::Forked { .. }));
    let is_own = |revision: &u64| {
        let epoch = before.epoch_at(*revision);
        epoch == history.epoch || (epoch < history.epoch && !is_forked)
    };
    assert!(
        bases.iter().all(|base| is_own(&base.revision())) && segments.iter().all(|name| is_own(&name.last))
    );
    let kept: Vec<u64> = after.bases.iter().map(crate::Base::revision).filter(is_own).collect();
    assert_eq!(kept.len(), keep.min(kept.len() + bases.len()));
    assert!(
        after.segments.iter().map(|segment| segment.name.last).filter(is_own).all(|last| last >= kept[0])
    );
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn kept_backups_keep_their_segments_across_gaps_recoveries_and_forks(
        steps in vec((0..10_u8, 0..4_u64), 0..30),
        keep in 1..5_usize,
    ) {
        let test = TestArchive::new();
        let mut log = Log::new(ORIGINAL, 100);
        let mut revision = 0;
        let mut histories = vec![ORIGINAL];
        for (step, count) in [(1, 1)].into_iter().chain(steps) {
            if step == 0 {
                let history = History { epoch: log.history.epoch + 1_000, kept: revision - count / 3, ..ORIGINAL };
                log = Log::new(history, 100);
                revision = history.epoch + 1;
                histories.push(history);
            }
            revision += count;
            if step < 4 {
                test.base(revision);
            }
            test.segment(&log, if step < 2 { revision } else { revision - count }, revision);
        }
        for history in histories {
            check_expiry(&test.catalog(), history, keep);
        }
    }
}

#[test]
fn other_files_and_the_segments_of_a_manual_backup_stay() -> std::io::Result<()> {
    let test = TestArchive::new();
    let log = Log::new(ORIGINAL, 9);
    let expired = [test.base(1), test.segment(&log, 1, 3), ".revoq-partial-old".to_owned()];
    File::create(test.path(&expired[2]))?.set_modified(SystemTime::UNIX_EPOCH)?;
    test.write("before-upgrade.backup", &test.take(&test.base(4)));
    let mut kept = vec![test.segment(&log, 3, 6), test.segment(&log, 6, 9), test.base(9)];
    kept.push("before-upgrade.backup".to_owned());
    std::fs::create_dir(test.path("old.backup"))?;
    let nested = format!("old.backup/{}", expired[1]);
    for name in ["notes", "db.backup", "1.segment", "._x.backup", ".revoq-partial-new", nested.as_str()] {
        test.write(name, b"other");
        kept.push(name.to_owned());
    }

    let foreign = test
        .runtime
        .block_on(test.archive.prune(History { cluster: ClusterId(2), ..ORIGINAL }, Retention::newest(1)));
    assert!(matches!(foreign, Err(Error::Foreign { .. })) && test.path(&expired[0]).exists());
    test.runtime.block_on(test.archive.prune(ORIGINAL, Retention::newest(1))).expect("prunes");
    assert_eq!(expired.iter().find(|name| test.path(name).exists()), None);
    assert_eq!(kept.iter().find(|name| !test.path(name).exists()), None);
    assert_eq!(test.restore(None), Ok(log.expected(9, 9)));
    Ok(())
}

#[test]
fn a_base_without_a_segment_displaces_no_other() {
    let test = TestArchive::new();
    test.base(1);
    test.segment(&Log::new(ORIGINAL, 3), 1, 3);
    test.base(50);
    assert_eq!(test.catalog().expired(ORIGINAL, Retention::newest(1)), Ok((Vec::new(), Vec::new())));
}

#[test]
fn unscheduled_backups_do_not_shorten_the_history() {
    let week = Retention { keep: 7, every: Duration::from_secs(86_400) };
    // At one change a second, a backup follows every 10,000 s. Six days are 51.84 such intervals.
    for (interval_s, retained) in [(1, 100), (10_000, 53), (86_400, 7), (200_000, 7)] {
        let times: Vec<_> = (0..100_u64).map(|n| Millis(n * interval_s * 1_000)).collect();
        assert_eq!(times.len() - week.expired(&times), retained, "a backup every {interval_s} s");
    }
}

#[test]
fn later_epochs_are_moved_only_if_the_rest_restores_the_cluster() {
    let test = TestArchive::new();
    let log = Log::new(ORIGINAL, 3);
    let drill = Log::new(History { epoch: 100, kept: 2, ..ORIGINAL }, 1);
    // The last file is from a second drill, which ended before its first segment.
    let later = [test.base(100), test.segment(&drill, 100, 101), test.base(200)];
    let reclaim = |revision| test.runtime.block_on(test.archive.reclaim(test.catalog(), revision));
    assert!(matches!(reclaim(3), Err(Error::NoBase { .. })));
    test.base(1);
    test.segment(&log, 1, 3);
    assert!(matches!(reclaim(2), Err(Error::Unusable { .. })));
    assert!(later.iter().all(|name| test.path(name).exists()));

    assert_eq!(reclaim(3), Ok(Some(test.path("abandoned").display().to_string())));
    assert!(later.iter().all(|name| test.path("abandoned").join(name).exists()));
    assert_eq!(test.restore(None), Ok(log.expected(1, 3)));
    assert_eq!(reclaim(3), Ok(None));
}
