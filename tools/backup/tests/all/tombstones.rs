use flowstone_backup::{Doubt, Partition, PartitionKey, Topic, Writer};
use flowstone_client::at_once;

use crate::common::{FIRST, Memory, batch, configs, copy, log, see};

const SECOND: PartitionKey = PartitionKey { index: 1, ..FIRST };

/// The values are the broker's defaults, so the topic's own configs do not have them.
fn see_policy(writer: &mut Writer, policy: &str, retention_ms: &str, now: i64) {
    let effective = configs(&[("cleanup.policy", policy), ("delete.retention.ms", retention_ms)]);
    writer.see_configs(1, configs(&[]), &effective, now);
}

fn may_miss(writer: &Writer, now: i64) -> bool {
    writer.may_miss_tombstones(FIRST, &[batch(4), batch(8)].concat(), now)
}

/// A new backup of a topic whose tombstones expire after 100 ms.
fn with_policy(policy: &str) -> (Memory, Writer) {
    let store = Memory::default();
    let mut writer = store.writer().unwrap();
    see(&mut writer, "a", 0);
    see_policy(&mut writer, policy, "100", 0);
    (store, writer)
}

/// A first copy that began at 1000, and has 4 of 10 offsets.
fn first_copy() -> (Memory, Writer) {
    let (store, mut writer) = with_policy("compact");
    writer.see_source_end(FIRST, 10, 1000);
    copy(&mut writer, FIRST, 4, 1000).unwrap();
    (store, writer)
}

/// The next process after one that has caught up at 1000.
fn restarted(policy: &str) -> Writer {
    let (store, mut writer) = with_policy(policy);
    writer.see_caught_up(FIRST, 1000);
    copy(&mut writer, FIRST, 4, 1000).unwrap();
    store.writer().unwrap()
}

#[test]
fn tombstones_may_be_missed_only_in_a_gap_after_their_retention() {
    let mut writer = Memory::default().writer().unwrap();
    see(&mut writer, "a", 0);
    see_policy(&mut writer, "compact,delete", "100", 0);
    writer.see_caught_up(SECOND, 0);
    copy(&mut writer, FIRST, 4, 0).unwrap();
    assert!(!may_miss(&writer, 1000), "the first copy");
    assert!(!writer.may_miss_tombstones(SECOND, &batch(8), 1000));
    writer.see_caught_up(FIRST, 1000);
    assert!(!may_miss(&writer, 1099));
    assert!(may_miss(&writer, 1100));
    assert!(!writer.may_miss_tombstones(FIRST, &log(2..10), 1100));
}

#[test]
fn a_process_that_reads_no_configs_uses_those_of_the_manifest() {
    assert!(may_miss(&restarted("compact"), 1100));
    assert!(!may_miss(&restarted("delete"), 1100));
}

#[test]
fn earlier_settings_count_until_the_backup_has_caught_up() {
    for (policy, retention_ms, kept) in [("delete", "100", 0), ("compact", "9000", 1)] {
        let mut writer = restarted("compact");
        see_policy(&mut writer, policy, retention_ms, 2000);
        writer.see_caught_up(SECOND, 2001);
        see_policy(&mut writer, policy, retention_ms, 2002);
        assert!(may_miss(&writer, 2002));
        writer.see_caught_up(FIRST, 2003);
        assert!(!may_miss(&writer, 3000));
        see_policy(&mut writer, policy, retention_ms, 3000);
        assert_eq!(writer.manifest().topics[&1].compactions.len(), kept);
    }
}

#[test]
fn a_manifest_without_compactions_has_the_configs_of_the_topic() {
    let mut writer = Memory::default().writer().unwrap();
    let topic = Topic {
        configs: configs(&[("cleanup.policy", "compact")]),
        partitions: vec![Partition { caught_up: Some(0), ..Partition::default() }],
        ..Topic::default()
    };
    writer.see_topics(vec![topic], 0);
    copy(&mut writer, FIRST, 4, 0).unwrap();
    assert!(!may_miss(&writer, 86_399_999) && may_miss(&writer, 86_400_000));
    see_policy(&mut writer, "delete", "100", 50);
    assert!(!may_miss(&writer, 99) && may_miss(&writer, 100));
}

#[test]
fn a_generation_takes_records_once_its_configs_were_read() {
    let store = Memory::default();
    let mut writer = store.writer().unwrap();
    see(&mut writer, "a", 0);
    at_once(writer.commit(0)).unwrap();
    assert!(!store.manifest().unwrap().topics[&1].takes_records());
    see_policy(&mut writer, "delete", "100", 0);
    see(&mut writer, "a", 0);
    assert!(writer.manifest().topics[&1].takes_records());
}

#[test]
fn a_first_copy_that_another_process_continues_may_miss_tombstones() {
    let (store, writer) = first_copy();
    let next = store.writer().unwrap();
    assert_eq!(
        [may_miss(&writer, 1100), may_miss(&next, 1099), may_miss(&next, 1100)],
        [false, false, true]
    );
}

#[test]
fn a_slow_first_copy_continues_and_the_manifest_keeps_the_doubt() {
    let (store, mut writer) = first_copy();
    assert_eq!(writer.see_slow_first_copy(FIRST, &log(4..10), 1100), None, "nothing is missing");
    let seen = [1099, 1100].map(|now| writer.see_slow_first_copy(FIRST, &batch(8), now));
    assert_eq!(seen, [None, Some(Doubt { end: 4, records: 4 })]);
    at_once(writer.commit(1101)).unwrap();
    assert_eq!(store.manifest().unwrap().partition(FIRST).may_lack_tombstones_from, Some(4));
}

#[test]
fn a_first_copy_without_the_time_of_its_beginning_may_miss_tombstones() {
    let (store, mut writer) = with_policy("compact");
    copy(&mut writer, FIRST, 4, 1000).unwrap();
    let mut next = store.writer().unwrap();
    next.see_source_end(FIRST, 10, 1100);
    assert!(may_miss(&next, 1100));
}

#[test]
fn a_compacted_topic_does_not_continue_after_deleted_offsets() {
    assert!(!restarted("compact,delete").skip_to(FIRST, 10));
    assert!(restarted("delete").skip_to(FIRST, 10));
}

/// Offsets 4 to 7 were compacted away when the source ended at 12. The timestamp of each record is ten times its offset.
#[test]
fn a_restore_that_ends_before_the_successors_of_compacted_records_may_have_wrong_keys() {
    for is_noted in [true, false] {
        let (store, mut writer) = with_policy("compact");
        for (offsets, high_watermark) in [(0..4, 4), (8..12, 12), (12..16, 16)] {
            if is_noted {
                writer.see_compacted(FIRST, &log(offsets.clone()), high_watermark);
            }
            writer.append(FIRST, &log(offsets)).unwrap();
            at_once(writer.commit(0)).unwrap();
        }
        let manifest = store.manifest().unwrap();
        let is_wrong = |until| {
            let ends = at_once(store.archive().end_at(&manifest, FIRST, until))?;
            manifest.wrong_keys_from(FIRST, &ends).map(|(_, is_noted)| is_noted)
        };
        if is_noted {
            assert_eq!([25, 110, 150].map(is_wrong), [None; 3]);
        }
        assert_eq!([50, 105].map(is_wrong), [Some(is_noted); 2]);
    }
}

/// The last record of the backup has the timestamp 30.
#[test]
fn a_tombstone_of_a_mirror_topic_may_have_aged_in_its_source() {
    let (_, mut writer) = with_policy("compact");
    let state = ("flowstone.mirror.state", "following");
    let mirrored = configs(&[("cleanup.policy", "compact"), ("delete.retention.ms", "100"), state]);
    writer.see_configs(1, configs(&[state]), &mirrored, 0);
    copy(&mut writer, FIRST, 4, 120).unwrap();
    writer.see_caught_up(FIRST, 120);
    assert_eq!([129, 130].map(|now| may_miss(&writer, now)), [false, true]);
    writer.see_caught_up(FIRST, 135);
    assert!(!may_miss(&writer, 135), "the backup keeps up, so the gap is the source's");
    see_policy(&mut writer, "compact", "100", 140);
    assert!(may_miss(&writer, 140), "the promotion changes nothing for the unread records");
    writer.see_caught_up(FIRST, 150);
    assert!(!may_miss(&writer, 160));
}
