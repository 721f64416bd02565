use flowstone_backup::{Entry, Partition, Segment, Topic, cut, kept_configs, raised_limits};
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
        kept_configs(&topic, &configs(&[("a", ""), ("c", "3")])),
        configs(&[("b", "2"), ("c", "3"), ("cleanup.policy", "")])
    );
    let raised = |effective: &[_]| raised_limits(&topic, &configs(effective), 1000);
    let tight = [("retention.ms", "899"), ("retention.bytes", "499"), ("max.message.bytes", "89")];
    assert_eq!(
        raised(&tight),
        configs(&[("retention.ms", "-1"), ("retention.bytes", "-1"), ("max.message.bytes", "90")])
    );
    assert_eq!(raised(&[("retention.ms", "900"), ("retention.bytes", "-1")]), configs(&[]));
    assert_eq!(raised(&[("retention.ms", "1"), ("cleanup.policy", "compact")]), configs(&[]));
}
