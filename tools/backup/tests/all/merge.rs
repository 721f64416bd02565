use flowstone_backup::{Action, Error, MANIFESTS_KEPT, Partition, Sizes, Topic, Writer};
use flowstone_client::at_once;
use flowstone_protect::Keys;

use crate::common::{FIRST, Memory, TINY, batch, copy, log, see};

/// Each batch is stored at once, and so many batches fit into a merged segment.
fn sizes(batches: usize) -> Sizes {
    Sizes { segment_bytes: batches * batch(0).len(), buffered_bytes_max: 0, ..TINY }
}

fn backup(store: &Memory, sizes: Sizes, end: i64) -> Writer {
    let mut writer = store.writer_with(sizes).unwrap();
    see(&mut writer, "a", 0);
    copy(&mut writer, FIRST, end, 0).unwrap();
    writer
}

fn merge(writer: &mut Writer) -> Result<(), Error> {
    for _ in 0..=MANIFESTS_KEPT {
        while at_once(writer.merge_step(FIRST))? {}
        at_once(writer.commit(0))?;
    }
    Ok(())
}

#[test]
fn small_segments_are_merged_also_deep_in_old_indexes() {
    for (batches, segments, indexes) in [(1, 32, 31), (4, 8, 7), (100, 1, 0)] {
        let store = Memory::default();
        let mut writer = backup(&store, sizes(batches), 64);
        merge(&mut writer).unwrap();
        assert_eq!(store.read(FIRST), Ok(log(0..64)));
        assert_eq!(
            (store.names(".log").len(), store.names("topics/").len()),
            (segments, segments + indexes)
        );
        assert_eq!(writer.manifest().partition(FIRST).replaced, []);
    }
}

#[test]
fn a_fault_at_any_step_of_a_merge_leaves_the_kept_manifests_whole() {
    for (takes_effect, is_killed) in [(false, false), (true, false), (false, true), (true, true)] {
        for step in 0.. {
            let store = Memory { keys: (step % 2 == 0).then(Keys::generate), ..Memory::default() };
            let mut writer = backup(&store, sizes(2), 8);
            let small = store.names("topics/");
            store.fault.set(Some((step, takes_effect)));
            if merge(&mut writer).is_ok() {
                assert!(step > 20, "the merge has {step} steps");
                break;
            }
            let newest = at_once(store.archive().newest()).unwrap();
            for number in (1..=newest).rev().take(MANIFESTS_KEPT as usize) {
                let mut manifest = at_once(store.archive().manifest(number)).unwrap();
                manifest.id.clear(); // So no newer manifest stands in.
                let end = manifest.partition(FIRST).end.unwrap();
                assert_eq!(store.read_in(&manifest, &[FIRST]), Ok(log(0..end)), "step {step}");
            }
            merge(&mut if is_killed { store.writer_with(sizes(2)).unwrap() } else { writer })
                .unwrap();
            assert_eq!(store.read(FIRST), Ok(log(0..8)), "step {step}");
            assert!(store.names("topics/").iter().all(|name| !small.contains(name)), "step {step}");
        }
    }
}

#[test]
fn a_reader_gets_the_records_of_its_manifest_after_a_merge_but_not_after_their_expiry() {
    let store = Memory::default();
    let mut writer = backup(&store, sizes(100), 6);
    let old = store.manifest().unwrap();
    copy(&mut writer, FIRST, 16, 0).unwrap();
    merge(&mut writer).unwrap();
    assert_eq!((store.names("topics/").len(), store.read_in(&old, &[FIRST])), (1, Ok(log(0..6))));
    writer.see_log_start(FIRST, 2, 0, 0);
    at_once(writer.expire(0, 0)).unwrap();
    assert!(matches!(store.read_in(&old, &[FIRST]), Err(Error::Missing(_))));
}

#[test]
fn a_merged_object_is_no_damage_if_the_newest_manifest_cannot_be_found() {
    let store = Memory::default();
    let mut writer = backup(&store, sizes(100), 4);
    let old = store.manifest().unwrap();
    merge(&mut writer).unwrap();
    let failing = Memory { refused: Some(Action::List { after: None, token: None }), ..store };
    assert!(matches!(failing.read_in(&old, &[FIRST]), Err(Error::Store(_))));
}

#[test]
fn segments_of_a_removed_key_are_reported_once_and_are_not_merged() {
    let mut keys = Keys::generate();
    let old = keys.ids().next().unwrap();
    let store = Memory { keys: Some(keys.clone()), ..Memory::default() };
    backup(&store, sizes(100), 4);
    keys.rotate();
    let text = keys.to_text();
    let lines: Vec<_> = text.lines().filter(|it| !it.starts_with(&format!("key.{old}"))).collect();
    let store = Memory { keys: Some(keys), ..store };
    backup(&store, sizes(100), 4);
    let newest = Memory { keys: Keys::parse(lines.join("\n").as_bytes()).ok(), ..store.clone() };
    let mut writer = backup(&newest, sizes(100), 6);
    assert_eq!([merge(&mut writer), merge(&mut writer)], [Err(Error::UnknownKey(old)), Ok(())]);
    assert_eq!(store.read(FIRST), Ok(log(0..6)));
}

#[test]
fn a_merged_segment_expires_batch_by_batch() {
    let store = Memory::default();
    let mut writer = backup(&store, sizes(100), 8);
    assert_eq!(at_once(writer.merge_step(FIRST)), Ok(true));
    // The rest has the name of the last small segment, which waits for its deletion.
    writer.see_log_start(FIRST, 7, 0, 0);
    assert_eq!(at_once(writer.expire(0, 0)), Ok(log(0..6).len() as u64));
    merge(&mut writer).unwrap();
    assert_eq!((store.names("topics/").len(), store.read(FIRST)), (1, Ok(log(6..8))));
}

#[test]
fn a_damaged_segment_is_reported_once_and_is_not_merged() {
    let store = Memory::default();
    let mut writer = backup(&store, sizes(100), 12);
    let first = store.names(".log").remove(0);
    let whole = store.objects.borrow_mut().insert(first.clone(), Vec::new()).unwrap();
    assert_eq!(merge(&mut writer), Err(Error::Damaged(first.clone())));
    merge(&mut writer).unwrap();
    store.objects.borrow_mut().insert(first, whole);
    assert_eq!((store.names(".log").len(), store.read(FIRST)), (5, Ok(log(0..12))));
}

/// 100,000 objects in five minutes would be 3 ms for each.
#[test]
fn a_slow_store_costs_little_for_each_object() {
    for (partitions, segments) in [(1, 1000), (25, 40), (500, 2)] {
        let store = Memory::default();
        let mut writer = store.writer_with(Sizes { index_entries: 16, ..TINY }).unwrap();
        writer.see_topics(
            vec![Topic { partitions: vec![Partition::default(); partitions], ..Topic::default() }],
            0,
        );
        let keys = writer.manifest().partition_keys();
        for number in 0..segments {
            for key in &keys {
                writer.append(*key, &batch(2 * number)).unwrap();
            }
            at_once(writer.make_room()).unwrap();
        }
        store.now_ms.set(0);
        assert_eq!(
            store.read_in(writer.manifest(), &keys),
            Ok(log(0..2 * segments).repeat(partitions))
        );
        assert!(store.now_ms.get() <= 1500, "{partitions} partitions: {:?}", store.now_ms);
    }
}

#[test]
fn merges_pause_while_too_many_bytes_wait_for_their_deletion() {
    let store = Memory::default();
    let mut writer = backup(&store, sizes(2), 520);
    while at_once(writer.merge_step(FIRST)).unwrap() {}
    assert_eq!(store.names(".log").len(), 260 + 128);
    merge(&mut writer).unwrap();
    merge(&mut writer).unwrap();
    assert_eq!((store.names(".log").len(), store.read(FIRST)), (130, Ok(log(0..520))));
}
