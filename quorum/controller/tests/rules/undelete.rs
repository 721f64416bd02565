//! Deleted topics are kept for `flowstone.undelete.ms`, and come back only with all committed records.

use crate::common::{Cluster, after, apply, broker_without_compaction, config, nodes, topic};
use flowstone_controller::{
    Allowance, ApiError, ConfigChange, ConfigOp, Confirmation, Decision, ErrorKind, Sender,
    TopicChoice, Undelete, alter_configs, delete_topics, end_kept, keep_deleted, to_release,
    undelete_topic,
};
use flowstone_metadata::records::ConfigRecord;
use flowstone_metadata::{ConfigResource, Delta, Image, MetadataRecord};
use flowstone_types::{LeaderEpoch, NodeId, Timestamp, Uuid};

const DELETED: Timestamp = Timestamp(5_000);
const KEEP_MS: i64 = 1_000;

/// Brokers 1 to 3, and topic `t` on all of them with `min.insync.replicas=2`.
fn cluster() -> (Cluster, Uuid) {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let id = cluster.create(topic("t", &[&[1, 2, 3]]));
    cluster.configure("t", "min.insync.replicas", "2");
    (cluster, id)
}

fn delete(cluster: &mut Cluster, name: &str, at: Timestamp, keep_ms: i64) {
    let choices = [TopicChoice { name: Some(name.into()), id: Uuid::ZERO }];
    cluster.decide(|active| {
        keep_deleted(active.image(), delete_topics(active.image(), &choices), at, keep_ms)
    });
}

/// These brokers confirm a whole log.
fn request(cluster: &Cluster, id: Uuid, brokers: &[i32]) -> Undelete {
    let confirmation = |broker: &i32| {
        (NodeId(*broker), Confirmation { epoch: cluster.epoch(*broker), logs: [(0, true)].into() })
    };
    let confirmed = brokers.iter().map(confirmation).collect();
    Undelete { name: "t".into(), id, deleted: DELETED, confirmed }
}

fn undelete(cluster: &mut Cluster, request: &Undelete, now: Timestamp) -> Result<(), ApiError> {
    let unbounded = &mut Allowance::unbounded();
    cluster.try_decide(|active| undelete_topic(active.image(), request, now, false, unbounded))?;
    Ok(())
}

fn end(cluster: &mut Cluster, expired: &[Uuid], released: &[Uuid], now: Timestamp) {
    let broker = (NodeId(2), cluster.epoch(2));
    cluster.try_decide(|active| end_kept(active.image(), broker, expired, released, now)).unwrap();
}

#[test]
fn a_topic_comes_back_with_its_id_and_configs_in_a_new_leader_epoch() {
    let (mut cluster, id) = cluster();
    let before = cluster.controller.image().clone();
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    let mut records = cluster.last.clone();
    assert!(cluster.controller.image().topics.is_empty());
    let request = request(&cluster, id, &[1, 2, 3]);
    undelete(&mut cluster, &request, DELETED).unwrap();
    let image = cluster.controller.image().clone();
    assert_eq!((&image.configs, image.kept.count()), (&before.configs, 0));
    assert_eq!(cluster.led(id, 0), (1, vec![1, 2, 3], vec![]));
    assert_eq!(cluster.partition(id, 0).leader_epoch, LeaderEpoch(1));
    // A broker that applies both at once keeps its log open.
    records.extend(cluster.last.clone());
    let mut late = before;
    let mut delta = Delta::default();
    for record in records {
        late.apply(record, &mut delta).unwrap();
    }
    assert!(delta.topics_deleted.is_empty() && delta.topics_created.is_empty());
    assert_eq!((late, delta.partitions), (image, [(id, 0)].into()));
    let again = undelete(&mut cluster, &request, DELETED).unwrap_err();
    assert_eq!(again.kind, ErrorKind::TopicAlreadyExists);
}

#[test]
fn without_a_time_the_record_is_kafkas_and_nothing_is_kept() {
    let (mut cluster, _) = cluster();
    delete(&mut cluster, "t", DELETED, 0);
    let [MetadataRecord::RemoveTopicRecord(record)] = &cluster.last[..] else { panic!() };
    assert!(record.unknown_tags.all().is_empty());
    assert_eq!(cluster.controller.image().kept.count(), 0);
}

#[test]
fn only_replicas_that_had_all_records_and_are_confirmed_join_the_isr() {
    // The brokers that were fenced at the deletion, those that confirm, and the ISR afterwards.
    let cases: [(&[i32], &[i32], &[i32]); 6] = [
        (&[], &[2, 3], &[2, 3]),
        (&[], &[], &[]),
        (&[3], &[1, 2, 3], &[1, 2]),
        (&[3], &[3], &[]),
        (&[3, 2], &[2, 3], &[2]), // It is an eligible leader replica.
        (&[3, 2], &[1, 2, 3], &[1]),
    ];
    for (fenced, confirming, isr) in cases {
        let (mut cluster, id) = cluster();
        for broker in fenced {
            cluster.fence(*broker);
        }
        delete(&mut cluster, "t", DELETED, KEEP_MS);
        for broker in fenced {
            cluster.start(*broker);
        }
        let request = request(&cluster, id, confirming);
        let done = undelete(&mut cluster, &request, DELETED);
        if let Some(leader) = isr.first() {
            assert_eq!(cluster.led(id, 0), (*leader, isr.to_vec(), vec![]), "{fenced:?}");
        } else {
            assert!(done.unwrap_err().message.contains("all records of partition 0"));
            assert!(cluster.controller.image().topics.is_empty());
        }
    }
}

#[test]
fn a_confirmation_of_a_crashed_log_or_of_another_process_does_not_count() {
    let (mut cluster, id) = cluster();
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    let mut request = request(&cluster, id, &[1, 2, 3]);
    request.confirmed.get_mut(&NodeId(1)).unwrap().logs.insert(0, false);
    request.confirmed.get_mut(&NodeId(2)).unwrap().epoch -= 1;
    let earlier = Undelete { deleted: Timestamp(1), ..request.clone() };
    assert!(undelete(&mut cluster, &earlier, DELETED).is_err());
    undelete(&mut cluster, &request, DELETED).unwrap();
    assert_eq!(*cluster.partition(id, 0).isr, *nodes(&[3]));
}

#[test]
fn a_new_topic_of_the_name_and_an_old_broker_are_named() {
    let (mut cluster, id) = cluster();
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    let request = request(&cluster, id, &[1, 2, 3]);
    cluster.create(topic("t", &[&[1]]));
    let refused = undelete(&mut cluster, &request, DELETED).unwrap_err();
    assert!(refused.message.starts_with("A new topic has the name 't'."), "{refused}");
    delete(&mut cluster, "t", DELETED, KEEP_MS);

    let mut mixed = cluster.controller.image().clone();
    apply(&mut mixed, [broker_without_compaction(4)]);
    let refused = undelete_topic(&mixed, &request, DELETED, true, &mut Allowance::unbounded());
    assert!(refused.unwrap_err().message.contains("while broker 4 does not support that"));
    let (key, value) = ("flowstone.undelete.ms".into(), Some("1000".into()));
    let set =
        [(ConfigResource::all_brokers(), vec![ConfigChange { key, op: ConfigOp::Set, value }])];
    let sets = |image: &Image| {
        !alter_configs(image, &set, false, &config(), Sender::Broker).records.is_empty()
    };
    assert_eq!([&mixed, cluster.controller.image()].map(sets), [false, true]);

    undelete(&mut cluster, &request, DELETED).unwrap();
    assert_eq!(cluster.partition(id, 0).replicas.len(), 3);
}

#[test]
fn the_controllers_clock_ends_a_topic_and_so_does_a_shorter_time() {
    let (mut cluster, id) = cluster();
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    let request = request(&cluster, id, &[1, 2, 3]);
    let last = Timestamp(DELETED.0 + KEEP_MS - 1);
    let over = Timestamp(DELETED.0 + KEEP_MS);
    end(&mut cluster, &[id], &[], last);
    let mut image = cluster.controller.image().clone();
    assert_eq!(image.kept.count(), 1, "the broker's clock is ahead");
    assert_eq!(
        undelete(&mut cluster, &request, over).unwrap_err().kind,
        ErrorKind::ResourceNotFound
    );
    end(&mut cluster, &[id], &[], over);
    assert_eq!(cluster.controller.image().kept.ended_since(&image.kept), [id]);

    let name = "flowstone.undelete.ms".into();
    let value = Some("0".into());
    apply(
        &mut image,
        [ConfigRecord { resource_type: 4, name, value, ..Default::default() }.into()],
    );
    let ended = end_kept(&image, (NodeId(2), cluster.epoch(2)), &[id], &[], DELETED).unwrap();
    assert_eq!(after(&image, &ended).kept.count(), 0);

    let name = "flowstone.repair.pending".into();
    let value = Some("true".into());
    apply(
        &mut image,
        [ConfigRecord { resource_type: 4, name, value, ..Default::default() }.into()],
    );
    let ended = end_kept(&image, (NodeId(2), cluster.epoch(2)), &[id], &[], over).unwrap();
    assert_eq!(ended.records, [], "no time ends while a repair is pending");
}

#[test]
fn a_release_for_disk_space_and_an_undelete_exclude_each_other() {
    let (mut cluster, id) = cluster();
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    let request = request(&cluster, id, &[1, 2, 3]);
    undelete(&mut cluster, &request, DELETED).unwrap();
    end(&mut cluster, &[id], &[id], DELETED);
    assert_eq!(cluster.last, []);
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    end(&mut cluster, &[], &[id], DELETED);
    let refused = undelete(&mut cluster, &request, DELETED).unwrap_err();
    assert!(refused.message.contains("because broker 2 had less free disk space"), "{refused}");
}

#[test]
fn the_oldest_deletions_are_released_until_there_is_space() {
    let mut cluster = Cluster::new(&[1]);
    let [new, old, ended] =
        [("new", 2, 9), ("old", 1, 9), ("ended", 0, 0)].map(|(name, at, keep_ms)| {
            let id = cluster.create(topic(name, &[&[1]]));
            delete(&mut cluster, name, Timestamp(at), keep_ms);
            id
        });
    let held = [(new, 10), (old, 10), (ended, 5)].into();
    let released = |missing| to_release(cluster.controller.image(), &held, missing);
    assert_eq!([5, 6, 15, 16].map(released), [vec![], vec![old], vec![old], vec![old, new]]);
}

/// Apache Kafka and older releases skip the tagged fields. They must get the same topics and configs.
#[test]
fn a_snapshot_has_the_kept_topics_in_tagged_fields_only() {
    let (mut cluster, id) = cluster();
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    end(&mut cluster, &[], &[id], DELETED);
    cluster.create(topic("t", &[&[1], &[2]]));
    delete(&mut cluster, "t", DELETED, KEEP_MS);
    cluster.create(topic("t", &[&[3]]));
    cluster.configure("t", "retention.ms", "5");
    let image = cluster.controller.image();
    let load = |records: Vec<MetadataRecord>| {
        after(&Image::default(), &Decision { records, atomic: false, response: () })
    };
    let mut records: Vec<MetadataRecord> = image.to_records().collect();
    assert_eq!((&load(records.clone()), image.kept.count()), (image, 2));
    for record in &mut records {
        match record {
            MetadataRecord::RemoveTopicRecord(record) => record.unknown_tags = Vec::new().into(),
            MetadataRecord::NoOpRecord(record) => record.unknown_tags = Vec::new().into(),
            MetadataRecord::ConfigRecord(record) => assert_eq!(record.name, "retention.ms"),
            _ => {}
        }
    }
    assert_eq!(load(records), Image { kept: Image::default().kept, ..image.clone() });
}
