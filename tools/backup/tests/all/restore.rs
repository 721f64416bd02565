use flowstone_backup::restore::{
    SchemasUntil, cut, overrides_at, raised_limits, restored_configs, without_records_before,
};
use flowstone_backup::{Compaction, Entry, Manifest, Partition, Segment, Topic};
use flowstone_batch::{BatchBuilder, Limits, batches, records};
use flowstone_types::{Offset, Timestamp};

use crate::common::{Memory, configs, log, see};

#[test]
fn a_restore_ends_before_the_first_later_record() {
    let segment = Segment { entry: Entry::default(), batches: log(0..6).into() };
    let restored = |until| {
        let cut = cut(&segment, until).unwrap()?;
        let all = batches(&cut.batches).map(|batch| cut.batches.slice_ref(batch.unwrap().2));
        let all = all.flat_map(|batch| records(&batch, &Limits::default()).unwrap());
        Some((all.map(|record| record.unwrap().offset.0).collect::<Vec<_>>(), cut.end))
    };
    assert_eq!(restored(-1), Some((vec![], 0)));
    assert_eq!(restored(19), Some((vec![0, 1], 2)));
    assert_eq!(restored(20), Some((vec![0, 1, 2], 3)));
    assert_eq!(restored(50), None);
}

#[test]
fn a_restore_begins_at_the_log_start_also_within_a_batch() {
    let segment = Segment { entry: Entry::default(), batches: log(0..6).into() };
    for start in 0..=6 {
        let kept = without_records_before(&segment, start).unwrap();
        let all = batches(&kept).map(|batch| kept.slice_ref(batch.unwrap().2));
        let all = all.flat_map(|batch| records(&batch, &Limits::default()).unwrap());
        let offsets: Vec<i64> = all.map(|record| record.unwrap().offset.0).collect();
        assert_eq!(offsets, Vec::from_iter(start..6));
    }
}

#[test]
fn a_restore_at_a_time_has_each_later_schema_and_no_later_deletion() {
    // The type and the subject of each key, and whether the record has a value. The restore ends after the third.
    let log = [
        ("SCHEMA", "a", true),
        ("SCHEMA", "b", true),
        ("SCHEMA", "b", false),
        ("SCHEMA", "a", true),
        ("DELETE_SUBJECT", "a", true),
        ("SCHEMA", "a", false),
        ("SCHEMA", "a", true),
        ("SCHEMA", "b", true),
        ("SCHEMA", "c", true),
        ("SCHEMA", "c", false),
    ];
    let mut schemas = SchemasUntil::new(2);
    let mut offsets = Vec::new();
    for (base, pair) in (0..).step_by(2).zip(log.chunks(2)) {
        let mut batch = BatchBuilder::new(Offset(base));
        for (time, (kind, subject, has_value)) in (base..).zip(pair) {
            let key = format!(r#"{{"keytype":"{kind}","subject":"{subject}","version":1}}"#);
            batch.push(Timestamp(time), Some(key.as_bytes()), has_value.then_some(b"{}"), &[]);
        }
        let kept = schemas.filter(&Segment { entry: Entry::default(), batches: batch.build() });
        let kept = records(&kept.unwrap(), &Limits::default()).unwrap();
        offsets.extend(kept.map(|record| record.unwrap().offset.0));
    }
    assert_eq!(offsets, [0, 1, 2, 7, 8]);
}

#[test]
fn a_restored_topic_keeps_its_records() {
    let entries = vec![Entry { bytes: 500, oldest: Some(100), ..Entry::default() }];
    let topic = Topic {
        configs: configs(&[
            ("a", "1"),
            ("b", "2"),
            ("cleanup.policy", ""),
            ("flowstone.mirror.state", "promoted"),
        ]),
        batch_bytes_max: 90,
        partitions: vec![Partition { entries, ..Partition::default() }],
        ..Topic::default()
    };
    assert_eq!(
        restored_configs(&topic, &configs(&[]), &configs(&[("a", ""), ("c", "3")]), 0).configs,
        configs(&[("b", "2"), ("c", "3"), ("cleanup.policy", "")])
    );
    let raised =
        |effective: &[_]| raised_limits(&topic, &configs(effective), &configs(&[]), 1000).configs;
    let tight = [("retention.ms", "899"), ("retention.bytes", "499"), ("max.message.bytes", "89")];
    assert_eq!(
        raised(&tight),
        configs(&[("retention.ms", "-1"), ("retention.bytes", "-1"), ("max.message.bytes", "90")])
    );
    assert_eq!(raised(&[("retention.ms", "900"), ("retention.bytes", "-1")]), configs(&[]));
    assert_eq!(raised(&[("retention.ms", "1"), ("cleanup.policy", "compact")]), configs(&[]));
}

#[test]
fn the_defaults_of_the_source_are_set_where_the_target_has_others() {
    let topic = Topic {
        configs: configs(&[("message.format.version", "2.8-IV1"), ("segment.bytes", "524288")]),
        defaults: configs(&[
            ("cleanup.policy", "compact"),
            ("retention.ms", "5"),
            ("retention.bytes", "-1"),
            ("min.insync.replicas", "2"),
            ("of.a.later.kafka", "1"),
        ]),
        ..Topic::default()
    };
    let target = configs(&[
        ("cleanup.policy", "delete"),
        ("retention.ms", "9"),
        ("retention.bytes", "-1"),
        ("min.insync.replicas", "1"),
        ("segment.bytes", "1073741824"),
    ]);
    let restored = |overrides: &[_]| restored_configs(&topic, &target, &configs(overrides), 0);
    let expected =
        [("cleanup.policy", "compact"), ("retention.ms", "5"), ("segment.bytes", "1048576")];
    assert_eq!((restored(&[]).configs, restored(&[]).warnings.len()), (configs(&expected), 5));
    assert_eq!(restored(&[("cleanup.policy", "")]).configs, configs(&expected[1..]));
}

#[test]
fn a_manifest_without_defaults_tells_the_cleanup_policy() {
    let compaction = Compaction { delete_retention_ms: 7, until: None, is_mirrored: false };
    for (compactions, source, target) in
        [(vec![compaction], "compact", "delete"), (vec![], "delete", "compact")]
    {
        let topic = Topic { compactions, ..Topic::default() };
        let restored =
            restored_configs(&topic, &configs(&[("cleanup.policy", target)]), &configs(&[]), 0);
        assert_eq!(restored.configs, configs(&[("cleanup.policy", source)]));
    }
}

#[test]
fn a_restore_at_a_time_before_the_compaction_does_not_compact() {
    let mut writer = Memory::default().writer().unwrap();
    let generation = see(&mut writer, "id", 0);
    let mut policy_at = |policy, now, until, overrides: &[_]| {
        let own = configs(&[("cleanup.policy", policy)]);
        writer.see_configs(generation, own.clone(), &own, now);
        let topic = &writer.manifest().topics[&generation];
        let overrides = overrides_at(topic, &configs(overrides), until).configs;
        restored_configs(topic, &configs(&[]), &overrides, now).configs["cleanup.policy"].clone()
    };
    assert_eq!(policy_at("compact", 10, Some(5), &[]), "compact");
    assert_eq!(policy_at("delete", 20, Some(25), &[]), "delete");
    assert_eq!(policy_at("compact", 30, Some(25), &[]), "delete");
    assert_eq!(policy_at("compact", 40, Some(25), &[]), "delete");
    assert_eq!(policy_at("compact", 40, Some(25), &[("cleanup.policy", "compact")]), "compact");
    assert_eq!(policy_at("compact", 40, Some(35), &[]), "compact");
    assert_eq!(policy_at("compact", 40, None, &[]), "compact");
}

#[test]
fn all_topics_are_restored_in_the_generation_of_their_time() {
    let topic = |oldest, caught_up, ended| {
        let entries = vec![Entry { oldest: Some(oldest), ..Entry::default() }];
        let partition = Partition { entries, caught_up: Some(caught_up), ..Partition::default() };
        Topic { ended, partitions: vec![partition], ..Topic::default() }
    };
    // The first is deleted, and the second is created at 30. The third has old records again.
    let topics = [(1, topic(10, 20, Some(40))), (2, topic(30, 50, None)), (3, topic(10, 50, None))];
    let manifest = Manifest { topics: topics.into(), ..Manifest::default() };
    for (generations, until, chosen) in [
        (&[1, 2][..], None, Some(2)),
        (&[1, 2], Some(5), Some(2)),
        (&[1, 2], Some(15), Some(1)),
        (&[1, 2], Some(25), Some(1)),
        (&[1, 2], Some(35), Some(2)),
        (&[1, 2], Some(60), Some(2)),
        (&[1, 3], Some(15), Some(1)),
        (&[1], Some(25), Some(1)),
        (&[1], Some(45), None),
        (&[1], None, None),
    ] {
        assert_eq!(manifest.generation_at(generations, until), chosen, "{generations:?} {until:?}");
    }
}
