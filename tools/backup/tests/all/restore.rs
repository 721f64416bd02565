use flowstone_backup::restore::{cut, raised_limits, restored_configs};
use flowstone_backup::{Compaction, Entry, Partition, Segment, Topic};
use flowstone_batch::{Limits, batches, records};

use crate::common::{configs, log};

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
    let compaction = Compaction { delete_retention_ms: 7, until: None };
    for (compactions, source, target) in
        [(vec![compaction], "compact", "delete"), (vec![], "delete", "compact")]
    {
        let topic = Topic { compactions, ..Topic::default() };
        let restored =
            restored_configs(&topic, &configs(&[("cleanup.policy", target)]), &configs(&[]), 0);
        assert_eq!(restored.configs, configs(&[("cleanup.policy", source)]));
    }
}
