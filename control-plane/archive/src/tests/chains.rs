//! Selecting and reading segments.

use proptest::collection::vec;
use proptest::proptest;

use super::*;

/// A base at revision 1, and three segments up to revision 9.
fn three_segments() -> (TestArchive, Log, [String; 3]) {
    let test = TestArchive::new();
    let log = Log::new(ORIGINAL, 9);
    test.base(1);
    let names = [0, 3, 6].map(|after| test.segment(&log, after, after + 3));
    assert_eq!(test.restore(None), Ok(log.expected(1, 9)));
    (test, log, names)
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn overlapping_segments_restore_exactly_or_name_the_first_gap(
        base in 0..12_u64,
        ranges in vec((0..16_u64, 0..8_u64), 0..14),
    ) {
        let test = TestArchive::new();
        let log = Log::new(ORIGINAL, 24);
        test.base(base);
        for (after, count) in &ranges {
            test.segment(&log, *after, after + count);
        }
        let end = ranges.iter().map(|(after, count)| after + count).max().filter(|end| *end >= base);
        let is_missing = |n: &u64| !ranges.iter().any(|(after, count)| after < n && *n <= after + count);
        match ((base + 1..=end.unwrap_or(0)).find(is_missing), test.restore(None)) {
            (None, Ok(restored)) => assert_eq!(restored, end.map_or_default(|end| log.expected(base, end))),
            (Some(gap), Err(Error::Missing { first, .. })) => assert_eq!(first, gap),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn every_truncation_and_every_changed_byte_names_the_segment() {
    let (test, _, [_, _, last]) = three_segments();
    let whole = test.take(&last);
    for at in 0..whole.len() {
        test.write(&last, &whole[..at]);
        test.expect_error(&last, "truncated");
        test.take(&last);
        let mut changed = whole.clone();
        changed[at] ^= 1;
        test.write(&last, &changed);
        test.expect_error(&last, "");
        test.take(&last);
    }
    test.write(&last, &[whole, vec![b'\n']].concat());
    test.expect_error(&last, "after the end");
}

#[test]
fn a_missing_renamed_or_reordered_segment_is_named() {
    let (test, log, [_, middle, last]) = three_segments();
    let second = test.take(&middle);
    test.expect_error(&middle, "is missing (revisions 4 to 6");
    let third = test.take(&last);
    test.write(&middle, &third);
    test.write(&last, &second);
    test.expect_error(&middle, &format!("reordered: its name must be {last}"));

    test.write(&middle, &test.take(&last));
    for name in [format!("{last}.bak"), last.to_uppercase(), last.replace('.', " (1).")] {
        test.write(&name, &third);
        test.expect_error(&name, &format!("its name must be {last}"));
        test.write(&last, &third);
        assert_eq!(test.restore(None), Ok(log.expected(1, 9)), "a spare copy is harmless");
        test.take(&name);
        test.take(&last);
    }
}

#[test]
fn a_compressed_last_segment_or_a_broken_link_is_named() {
    let (test, _, [_, _, last]) = three_segments();
    let compressed = format!("{last}.gz");
    test.take(&last);
    test.write(&compressed, b"\x1f\x8b");
    test.expect_error(&compressed, "renamed");
    std::os::unix::fs::symlink(test.path("gone"), test.path(&last)).expect("links");
    test.expect_error(&last, "truncated");
}

#[test]
fn a_segment_of_another_cluster_or_history_is_named() {
    let (test, log, [_, middle, _]) = three_segments();
    let foreign = test.segment(&Log::new(History { cluster: ClusterId(2), ..ORIGINAL }, 9), 3, 6);
    test.expect_error(&foreign, "from another cluster");
    test.write(&middle, &test.take(&foreign));
    test.expect_error(&middle, "from another cluster");

    let mut entries = log.entries;
    entries[2].change = Some(Vec::new());
    let diverged = Log::of(ORIGINAL, entries);
    test.expect_error(&test.segment(&diverged, 3, 6), "another history");
    test.expect_error(&test.segment(&diverged, 2, 9), "another history");
}

#[test]
fn digests_are_recomputed_and_compared_with_the_survivor() {
    let (test, mut log, _) = three_segments();
    let chain = test.catalog().chain(ORIGINAL, 4).expect("is complete");
    for (digest, is_valid) in [(log.digests[4], true), (log.digests[3], false)] {
        let _runtime = test.runtime.enter();
        let first = test.archive.changes(&chain, 4, Some(digest), &[secret(0)]).next();
        assert_eq!(first.map(|write| write.is_ok()), Some(is_valid));
    }
    log.entries[7].writes.pop();
    test.expect_error(&test.segment(&log, 6, 9), "do not lead to the revision and digest");
}

#[test]
fn a_restore_can_stop_at_any_revision() {
    let (test, log, _) = three_segments();
    test.segment(&log, 2, 8);
    for (count, revision) in (1..=9_u64).enumerate() {
        let mut catalog = test.catalog();
        assert!(catalog.truncate(revision));
        let plan = catalog.plan(None).expect("is complete");
        let _runtime = test.runtime.enter();
        let mut changes = test.archive.changes(&plan.segments, 1, None, &[secret(0)]).until(revision);
        let writes = changes.by_ref().collect::<Result<Vec<_>, _>>().expect("reads");
        let expected: usize = log.entries.iter().skip(1).take(count).map(|entry| entry.writes.len()).sum();
        let end = changes.end().expect("has an end").header;
        assert_eq!((writes.len(), end.name.last, end.digest), (expected, revision, log.digests[count + 1]));
    }
    assert!(!test.catalog().truncate(10));
}

#[test]
fn each_segment_may_have_its_own_secret() {
    let (test, mut log, [_, middle, _]) = three_segments();
    log.secret = secret(1);
    test.segment(&log, 3, 6);
    assert_eq!(test.restore(None), Ok(log.expected(1, 9)));
    let opens = [0, 1].map(|n| test.runtime.block_on(test.archive.can_open(&middle, &secret(n))));
    assert_eq!(opens, [Ok(false), Ok(true)]);
    log.secret = secret(2);
    test.expect_error(&test.segment(&log, 3, 6), "restore_secret");
}

#[test]
fn a_lost_or_damaged_base_never_selects_an_older_state() {
    let (test, _, _) = three_segments();
    let newest = test.base(20);
    test.write(&newest, b"");
    test.expect_error(&newest, "damaged");
    test.take(&newest);
    test.segment(&Log::new(ORIGINAL, 20), 20, 20);
    assert!(matches!(test.restore(None), Err(Error::Missing { first: 10, last: 20, .. })));
    test.segment(&Log::new(History { epoch: 100, kept: 20, ..ORIGINAL }, 0), 100, 100);
    assert!(matches!(test.restore(None), Err(Error::NoBase { epoch: Some(100), .. })));
}

#[test]
fn the_latest_epoch_is_restored_unless_an_earlier_one_continued() {
    let (test, _, _) = three_segments();
    let original = Log::new(ORIGINAL, 10);
    let drill = Log::new(History { epoch: 100, kept: 9, ..ORIGINAL }, 5);
    test.base(101);
    test.segment(&drill, 101, 105);
    assert_eq!(test.restore(None), Ok(drill.expected(101, 105)));
    test.segment(&original, 9, 10);
    assert!(matches!(test.restore(None), Err(Error::Forked { older: 0, reached: 10, newer: 100, .. })));
    assert_eq!(test.restore(Some(0)), Ok(original.expected(1, 10)));
    assert_eq!(test.restore(Some(100)), Ok(drill.expected(101, 105)));
    assert!(matches!(test.restore(Some(5)), Err(Error::NoBase { .. })));
}

#[test]
fn an_entry_may_end_anywhere_in_a_chunk_and_exceed_the_largest_chunk() {
    let test = TestArchive::new();
    test.base(0);
    for bytes in (256 * 1024 - 50..256 * 1024).chain([33 * 1024 * 1024]) {
        let writes = vec![Write::Put(vec![1], vec![2; bytes])];
        let log = Log::of(ORIGINAL, vec![Entry { index: 1, writes, change: Some(Vec::new()) }]);
        test.segment(&log, 0, 1);
        let is_equal = test.restore(None) == Ok(log.expected(0, 1));
        assert!(is_equal, "a value of {bytes} bytes");
    }
}

#[test]
fn many_small_segments_are_restored_and_pruned() {
    let count = if is_long() { 100_000 } else { 2_500 };
    let test = TestArchive::new();
    let log = Log::new(ORIGINAL, count);
    test.base(0);
    for after in 0..count {
        test.segment(&log, after, after + 1);
    }
    let start = std::time::Instant::now();
    assert_eq!(test.restore(None), Ok(log.expected(0, count)));
    println!("listed and read {count} segments in {:?}", start.elapsed());
    test.base(count);
    test.runtime.block_on(test.archive.prune(ORIGINAL, Retention::newest(1))).expect("prunes");
    assert_eq!(test.catalog().segments.len(), 1);
}

/// Later releases must read today's archives.
#[test]
fn the_format_never_changes() {
    let writes = vec![Write::Put(b"k".into(), b"v".into()), Write::DeleteOnce(b"x".into())];
    let entry = Entry { index: 6, writes, change: Some(b"!".into()) };
    let mut log = Log::of(History { epoch: 5, kept: 3, ..ORIGINAL }, vec![entry]);
    log.digests[1] = [8; 32];
    let test = TestArchive::new();
    test.segment(&log, 5, 6);
    let file = test.take("00000000000000c1-5-3-0000000000000005-0000000000000006.segment");
    let line = format!(
        "revoq-segment 1 cluster=00000000000000c1 epoch=5 kept=3 after=5 revision=6 \
         time=1970-01-01T00:00:00.006Z previous={} digest={}\n",
        "07".repeat(32),
        "08".repeat(32)
    );
    let audited = line.replace('\n', " audit=9");
    let header = SegmentHeader::parse(audited.as_bytes()).expect("parses");
    assert_eq!((header.audit, header.to_string()), (Some(9), audited));
    let rest = file.strip_prefix(line.as_bytes()).expect("starts with the line");
    let mut chunks = crate::Decryptor::new("segment", &[secret(0)], line.into(), rest).expect("opens");
    chunks.next_chunk().expect("has a keyring");
    let fields = "e_\x06p_\x01kv_\x01vd_\x01xc_\x01!._\0".replace('_', &"\0".repeat(7));
    assert_eq!(chunks.next_chunk(), Ok(Some(fields.into_bytes())));
}
