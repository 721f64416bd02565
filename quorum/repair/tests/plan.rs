//! The plan of a repair, from state files that the tests make up. The simulator tests the reading of real disks.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use flowstone_config::Config;
use flowstone_log::{FileKind, names};
use flowstone_metadata::features::{ELR_VERSION, bootstrap_records};
use flowstone_metadata::kept::keep_record;
use flowstone_metadata::records::{
    AccessControlEntryRecord, ConfigRecord, ProducerIdsRecord, RegisterBrokerRecord,
    RemoveTopicRecord, TopicRecord, UserScramCredentialRecord,
};
use flowstone_metadata::{
    ConfigResource, Delta, Image, MetadataRecord, MetadataVersion, Partition, raw, snapshot_file,
};
use flowstone_raft::SnapshotId;
use flowstone_raft::control::{KraftVoter, KraftVoters, VoterEndpoint};
use flowstone_repair::{
    Backup, Change, Choices, Disk, DiskError, Entry, InternalTopic, ItemKind, Metadata, NodeState,
    Outcome, Plan, PlanError, Registration, Replica, Saved, SavedError, SegmentSummary,
    TopicChange, TopicDefault,
};
use flowstone_types::{
    CONSUMER_OFFSETS, LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid,
};

const T: Uuid = Uuid(500);

fn plan(
    backup: Option<&Backup>,
    nodes: &[NodeState],
    without: &[NodeId],
) -> Result<Plan, PlanError> {
    flowstone_repair::plan(
        backup,
        nodes,
        &Choices { without: without.into(), ..Choices::default() },
    )
}

fn ids(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn with(mut image: Image, records: impl IntoIterator<Item = MetadataRecord>) -> Image {
    for record in records {
        image.apply(record, &mut Delta::default()).unwrap();
    }
    image
}

fn topic(name: &str, id: Uuid, replicas: &[i32], isr: &[i32], epoch: i32) -> [MetadataRecord; 2] {
    let partition = Partition::new(ids(replicas), vec![Uuid::ZERO; replicas.len()], ids(isr));
    let partition = Partition { leader_epoch: LeaderEpoch(epoch), ..partition };
    let partition =
        partition.to_record(PartitionId { topic: id, index: 0 }, MetadataVersion::LATEST);
    [TopicRecord { name: name.into(), topic_id: id, ..Default::default() }.into(), partition.into()]
}

fn config(topic: &str, key: &str, value: &str) -> MetadataRecord {
    let resource_name = topic.into();
    let name = key.into();
    let value = Some(value.into());
    ConfigRecord { resource_type: 2, resource_name, name, value, ..Default::default() }.into()
}

/// Brokers 4 to 7, and the topic `t`.
fn cluster(replicas: &[i32], isr: &[i32], epoch: i32) -> Image {
    let features = bootstrap_records(MetadataVersion::LATEST, &[]).unwrap();
    let broker = |broker_id| RegisterBrokerRecord { broker_id, ..Default::default() }.into();
    let records = features.into_iter().map(Into::into).chain((4..=7).map(broker));
    with(Image::default(), records.chain(topic("t", T, replicas, isr, epoch)))
}

fn metadata(image: &Image, epoch: i32, end: i64) -> Metadata {
    with_voters(image, (epoch, end), &[])
}

/// The metadata of a quorum that is dynamic if it has voters.
fn with_voters(image: &Image, (epoch, end): (i32, i64), voters: &[i32]) -> Metadata {
    let id = SnapshotId { end: Offset(end), epoch: LeaderEpoch(epoch) };
    let voters = voters.iter().map(|id| KraftVoter { voter_id: *id, ..KraftVoter::default() });
    let voters = KraftVoters { voters: voters.collect(), ..KraftVoters::default() };
    let quorum = (i16::from(!voters.voters.is_empty()), &voters);
    let mut file = BytesMut::new();
    let time = Timestamp(0);
    snapshot_file::write(image, id, time, quorum, time, |it| file.extend(it)).unwrap();
    Metadata { epoch, end, snapshot: file.freeze(), ..Metadata::default() }
}

fn backup(image: &Image) -> Backup {
    Backup { metadata: metadata(image, 1, 10), ..Backup::default() }
}

/// Controller 1 and brokers 4 to 7, without metadata and logs.
fn nodes() -> Vec<NodeState> {
    let node = |id: i32| {
        let mut node = NodeState::default();
        node.config.node_id = id;
        node.config.is_broker = id > 1;
        node.config.controller_listeners.extend((id == 1).then(VoterEndpoint::default));
        node.metadata_directory = Uuid(1_000 + id as u128);
        node.directories.extend((id > 1).then_some(node.metadata_directory));
        node
    };
    [1, 4, 5, 6, 7].map(node).into()
}

/// A broker, the start offset of each epoch in its log, and the log's end.
type Log<'a> = (i32, &'a [(i32, i64)], i64);

fn add_log(nodes: &mut [NodeState], name: &str, topic_id: Uuid, (broker, epochs, end): Log<'_>) {
    let node = nodes.iter_mut().find(|node| node.config.node_id == broker).unwrap();
    let mut text = format!("0\n{}\n", epochs.len());
    for (epoch, start) in epochs {
        writeln!(text, "{epoch} {start}").unwrap();
    }
    node.replicas.push(Replica {
        topic: name.into(),
        topic_id,
        directory: node.metadata_directory,
        start: epochs.first().map_or(end, |(_, start)| *start),
        end,
        last_epoch: epochs.last().map_or(-1, |(epoch, _)| *epoch),
        epochs: text,
        ..Replica::default()
    });
}

fn image_of(plan: &Plan) -> Image {
    snapshot_file::read(&plan.snapshot).unwrap().1
}

/// The replicas of `t-0`, those that may lead, and the outcome.
fn placed(told: &Image, logs: &[Log<'_>], absent: &[i32]) -> (Vec<i32>, Vec<i32>, Outcome) {
    placed_on(nodes(), told, logs, absent)
}

fn placed_on(
    mut nodes: Vec<NodeState>,
    told: &Image,
    logs: &[Log<'_>],
    absent: &[i32],
) -> (Vec<i32>, Vec<i32>, Outcome) {
    for log in logs {
        add_log(&mut nodes, "t", T, *log);
    }
    nodes.retain(|node| !absent.contains(&node.config.node_id));
    let plan = plan(Some(&backup(told)), &nodes, &ids(absent)).unwrap();
    let image = image_of(&plan);
    let partition = image.topics.partition(PartitionId { topic: T, index: 0 }).unwrap();
    assert_eq!((partition.leader, partition.isr.len()), (NodeId::NONE, 0));
    let outcome = plan.partitions.first().map_or(Outcome::Unchanged, |it| it.outcome);
    (raw(&partition.replicas), raw(&partition.eligible), outcome)
}

#[test]
fn replicas_are_where_their_logs_are() {
    let told = cluster(&[4, 5], &[4, 5], 3);
    let (old, new): (&[_], &[_]) = (&[(2, 0)], &[(2, 0), (8, 50)]);
    let check = |logs: &[Log<'_>], replicas: &[i32], eligible: &[i32], outcome| {
        assert_eq!(
            placed(&told, logs, &[]),
            (replicas.into(), eligible.into(), outcome),
            "{logs:?}"
        );
    };
    check(&[(4, old, 50), (5, old, 50)], &[4, 5], &[4, 5], Outcome::Unchanged);
    check(&[(4, old, 50), (5, new, 60)], &[4, 5], &[5], Outcome::Unchanged);
    check(&[(6, new, 100), (7, new, 90)], &[6, 7], &[6], Outcome::Moved);
    // It has moved, and no record was written since.
    check(&[(5, old, 50), (6, old, 50)], &[6, 5], &[5, 6], Outcome::Moved);
    // A replica was added.
    check(&[(4, new, 60), (5, new, 60), (6, new, 60)], &[4, 5, 6], &[4, 5, 6], Outcome::Moved);
    // Broker 6 was down when its replica was removed, before the backup.
    check(&[(4, old, 50), (5, old, 50), (6, old, 50)], &[4, 5], &[4, 5], Outcome::Unchanged);
    check(&[], &[4, 5], &[4, 5], Outcome::Empty);
}

#[test]
fn only_the_most_complete_log_may_lead() {
    let eligible = |isr: &[i32], epoch, logs: &[Log<'_>]| {
        placed(&cluster(&[4, 5, 6], isr, epoch), logs, &[]).1
    };
    // A former leader has more records, which were never committed.
    assert_eq!(eligible(&[4], 1, &[(4, &[(1, 0)], 90), (5, &[(1, 0), (2, 50)], 60)]), [5]);
    // Figure 8 of the Raft paper: broker 4 has committed a record of epoch 1 in epoch 3.
    assert_eq!(eligible(&[4, 6], 3, &[(4, &[(1, 0)], 11), (5, &[(1, 0), (2, 10)], 12)]), [4]);
    // The in-sync replica has lost records that were not flushed.
    assert_eq!(eligible(&[4], 3, &[(4, &[(1, 0)], 8), (5, &[(1, 0), (2, 10)], 12)]), [5]);
    // Retention has deleted all records. Offsets must not go back.
    assert_eq!(eligible(&[4], 1, &[(4, &[(1, 0)], 50), (5, &[], 1_000)]), [5]);
}

/// Broker 4 was down while the first 60 records were trimmed.
#[test]
fn the_highest_log_start_holds() {
    let check = |logs: &[Log<'_>], eligible: &[i32], raised: &[i32], lost: &[i64]| {
        let mut nodes = nodes();
        for log in logs {
            add_log(&mut nodes, "t", T, *log);
        }
        let plan = plan(Some(&backup(&cluster(&[4, 5], &[5], 2))), &nodes, &[]).unwrap();
        let image = image_of(&plan);
        let partition = image.topics.partition(PartitionId { topic: T, index: 0 }).unwrap();
        assert_eq!(raw(&partition.eligible), eligible, "{logs:?}");
        let starts = plan.log_starts.iter().map(|it| (it.broker.0, it.start.0));
        assert!(starts.eq(raised.iter().map(|id| (*id, 60))), "{:?}", plan.log_starts);
        assert_eq!(raw(&plan.nodes)[1..], *raised);
        assert_eq!(plan.changes.iter().filter_map(|it| it.offsets).collect::<Vec<_>>(), lost);
    };
    check(&[(4, &[(1, 0)], 100), (5, &[(1, 60)], 100)], &[5], &[], &[60]);
    // Broker 4 was the leader, and has further records.
    check(&[(4, &[(1, 0)], 101), (5, &[(1, 60)], 100)], &[4], &[4], &[60]);
    // After an unclean election, broker 5 has new records at offsets that broker 4 had trimmed.
    check(&[(4, &[(1, 60)], 70), (5, &[(1, 0), (2, 50)], 100)], &[5], &[], &[10]);
}

/// Broker 4 has deleted all its records, up to offset 60. Broker 5 has the offsets from 40 on from `epoch`.
#[test]
fn an_empty_log_trims_no_records_of_an_unclean_election() {
    let raised = |isr: &[i32], told_epoch, epoch| {
        let mut nodes = nodes();
        add_log(&mut nodes, "t", T, (4, &[], 60));
        add_log(&mut nodes, "t", T, (5, &[(0, 0), (epoch, 40)], 100));
        let plan = plan(Some(&backup(&cluster(&[4, 5], isr, told_epoch))), &nodes, &[]).unwrap();
        plan.log_starts.iter().map(|it| (it.broker.0, it.start.0)).collect::<Vec<_>>()
    };
    assert_eq!(raised(&[5], 2, 2), []);
    // The metadata is older than the election.
    assert_eq!(raised(&[4], 1, 2), []);
    // There was no such election, and broker 5 has missed the trim.
    assert_eq!(raised(&[4, 5], 1, 1), [(5, 60)]);
}

/// Broker 4 has deleted its records below offset 1,000. Broker 5 has then led in epoch 2, from offset 40 to 100.
#[test]
fn the_leader_of_an_unclean_election_may_end_below_the_start_of_another_log() {
    let elected: Log<'_> = (5, &[(0, 0), (2, 40)], 100);
    let empty: Log<'_> = (4, &[], 1_000);
    let trimmed: Log<'_> = (4, &[(1, 1_000)], 1_100);
    let latest = cluster(&[4, 5], &[5], 2);
    for outdated in [empty, trimmed] {
        let mut nodes = nodes();
        for node in &mut nodes {
            node.metadata = metadata(&latest, 2, 20);
        }
        for log in [outdated, elected] {
            add_log(&mut nodes, "t", T, log);
        }
        let plan = plan(None, &nodes, &[]).unwrap();
        let image = image_of(&plan);
        let partition = image.topics.partition(PartitionId { topic: T, index: 0 }).unwrap();
        assert_eq!((raw(&partition.replicas), raw(&partition.eligible)), (vec![4, 5], vec![5]));
        assert!(plan.log_starts.is_empty(), "{:?}", plan.log_starts);
    }
    // The metadata is older than the election.
    let earlier = cluster(&[4, 5], &[4], 1);
    assert_eq!(
        placed(&earlier, &[trimmed, elected], &[]),
        (vec![4, 5], vec![5], Outcome::Diverged)
    );
}

/// Figure 8 of the Raft paper, and no metadata knows the last election. Broker 4 wrote a record in epoch 2. Broker 5 may have led
/// after that, and committed its records of epoch 1.
#[test]
fn records_that_an_unknown_leader_has_committed_are_kept() {
    let later: &[_] = &[(1, 0), (2, 10)];
    let earlier: &[_] = &[(1, 0)];
    let check = |min_isr: &str, logs: &[(Log<'_>, i64)], eligible: &[i32], outcome| {
        let told = cluster(&[4, 5, 6], &[4, 5, 6], 0);
        let told = with(told, [config("t", "min.insync.replicas", min_isr)]);
        let mut nodes = nodes();
        for (log, high_watermark) in logs {
            add_log(&mut nodes, "t", T, *log);
            nodes[log.0 as usize - 3].replicas[0].high_watermark = *high_watermark;
        }
        let plan = plan(Some(&backup(&told)), &nodes, &[]).unwrap();
        let image = image_of(&plan);
        let partition = image.topics.partition(PartitionId { topic: T, index: 0 }).unwrap();
        let found = plan.partitions.first().map_or(Outcome::Unchanged, |it| it.outcome);
        assert_eq!((raw(&partition.eligible), found), (eligible.into(), outcome), "{logs:?}");
    };
    let (a, b, c) = ((4, later, 11), (5, earlier, 12), (6, earlier, 12));
    // A stored high watermark proves it. Without its log, broker 6 may have been the only in-sync replica later.
    check("1", &[(a, 10), (b, 12)], &[5], Outcome::Incomplete);
    check("1", &[(a, 11), (b, 10)], &[4], Outcome::Incomplete);
    check("1", &[(a, 10), (b, 10), ((6, earlier, 11), 11)], &[5], Outcome::Unchanged);
    // A record on one of three replicas was not committed.
    check("2", &[(a, 10), (b, 10), (c, 10)], &[5, 6], Outcome::Diverged);
    check("2", &[(a, 10), (b, 10), ((6, later, 11), 10)], &[4, 6], Outcome::Unchanged);
    // Nothing tells: the operator is warned.
    check("2", &[(a, 10), (b, 10)], &[4], Outcome::Diverged);
    check("1", &[(a, 10), (b, 10), (c, 10)], &[4], Outcome::Diverged);
    check("1", &[(a, 11), (b, 12)], &[4], Outcome::Diverged);
}

/// After the backup, the partition has moved from broker 6 to broker 7, and got no more records.
#[test]
fn a_backup_does_not_make_an_absent_broker_the_leader() {
    let told = cluster(&[6, 4, 5], &[6, 5], 3);
    let logs: [Log<'_>; 2] = [(4, &[(3, 0)], 20), (7, &[(3, 0)], 21)];
    assert_eq!(placed(&told, &logs, &[6]), (vec![7, 6, 4], vec![], Outcome::Undecided));
    // Nothing on the disks shows that replicas were only removed.
    assert_eq!(placed(&told, &logs[..1], &[6]), (vec![4, 6, 5], vec![], Outcome::Undecided));
    assert_eq!(placed(&told, &logs, &[]), (vec![7, 4, 5], vec![7], Outcome::Incomplete));
}

#[test]
fn a_partition_waits_for_an_absent_broker_that_alone_has_all_records() {
    let told = cluster(&[4, 5], &[4], 3);
    let behind: Log<'_> = (5, &[(2, 0)], 50);
    let informed =
        nodes().into_iter().map(|node| NodeState { metadata: metadata(&told, 1, 10), ..node });
    assert_eq!(
        placed_on(informed.collect(), &told, &[behind], &[4]),
        (vec![4, 5], vec![4], Outcome::Waits)
    );
    assert_eq!(placed(&told, &[], &[4]), (vec![4, 5], vec![4], Outcome::Waits));
    assert_eq!(placed(&told, &[behind], &[]), (vec![4, 5], vec![5], Outcome::Incomplete));
    assert_eq!(
        placed(&told, &[(5, &[(4, 0)], 50)], &[4]),
        (vec![4, 5], vec![5], Outcome::Incomplete)
    );
}

#[test]
fn the_plan_warns_if_all_logs_may_have_been_out_of_sync() {
    let told = with(cluster(&[4, 5, 6], &[4, 5, 6], 3), [config("t", "min.insync.replicas", "2")]);
    let logs: [Log<'_>; 2] = [(4, &[(2, 0), (3, 9)], 20), (5, &[(2, 0), (3, 9)], 20)];
    assert_eq!(placed(&told, &logs, &[6]).2, Outcome::Unchanged);
    for absent in [&[][..], &[5, 6]] {
        assert_eq!(placed(&told, &logs[..1], absent).2, Outcome::Incomplete);
    }
    assert_eq!(placed(&told, &[logs[0], (7, &[(2, 0)], 9)], &[5, 6]).2, Outcome::Incomplete);
    let left_over = placed(&cluster(&[4], &[4], 3), &[(7, &[(2, 0)], 20)], &[]);
    assert_eq!(left_over, (vec![7], vec![7], Outcome::Incomplete));
}

#[test]
fn no_epoch_offset_or_producer_id_is_used_again() {
    let ids = ProducerIdsRecord { next_producer_id: 7_000, ..Default::default() };
    let told = with(cluster(&[4], &[4], 3), [ids.into()]);
    let mut nodes = nodes();
    add_log(&mut nodes, "t", T, (4, &[(200_000, 0)], 5));
    (nodes[1].quorum_epoch, nodes[2].broker_epoch) = (300_000, 5_000_000_000);
    let first = plan(Some(&backup(&told)), &nodes, &[]).unwrap();
    let image = image_of(&first);
    let partition = image.topics.partition(PartitionId { topic: T, index: 0 }).unwrap();
    assert_eq!((partition.leader_epoch.0, partition.partition_epoch), (300_000, 300_000));
    assert_eq!((first.id.epoch.0, image.next_producer_id), (400_000, 1_000_007_000));
    let is_new =
        |it: &RegisterBrokerRecord| (5_000_000_001..first.id.end.0).contains(&it.broker_epoch);
    assert!(image.brokers.values().all(|broker| broker.fenced && is_new(broker)));
    // The same backup is restored a second time.
    nodes[0].saved_at_ms = 1_800_000_000_000;
    let second = plan(Some(&backup(&told)), &nodes, &[]).unwrap();
    assert_eq!(second.next_producer_id, 1_800_000_000_000_000);
    nodes[1].quorum_epoch = i32::MAX - 5;
    assert_eq!(plan(Some(&backup(&told)), &nodes, &[]), Err(PlanError::Exhausted));
}

#[test]
fn the_most_complete_metadata_log_is_taken_from_any_node() {
    let old = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    let new = with(old.clone(), topic("new", Uuid(501), &[5], &[5], 0));
    nodes[0].metadata = metadata(&old, 4, 90); // Its last records were never committed.
    nodes[2].metadata = metadata(&new, 5, 80);
    nodes[3].metadata = metadata(&old, 5, 70);
    let first = plan(None, &nodes, &[]).unwrap();
    assert_eq!((first.latest_node, image_of(&first).topics.len()), (Some(NodeId(5)), 2));
    nodes.reverse();
    assert_eq!(plan(None, &nodes, &[]).unwrap(), first, "the order of the files does not matter");
    add_log(&mut nodes, "t", T, (5, &[(0, 0)], 1));
    assert_ne!(plan(None, &nodes, &[]).unwrap().id, first.id, "another snapshot has another id");
}

#[test]
fn a_restore_keeps_topics_and_retention_and_returns_the_rest() {
    let acl = AccessControlEntryRecord { id: Uuid(9), ..Default::default() };
    let told = cluster(&[4], &[4], 0);
    let then = [acl.into(), config("t", "retention.ms", "1"), config("t", "segment.ms", "9")];
    let now = [config("t", "retention.bytes", "7"), config("new", "segment.ms", "8")];
    let now = with(told.clone(), topic("new", Uuid(501), &[5], &[5], 0).into_iter().chain(now));
    let mut nodes = nodes();
    nodes[1].metadata = metadata(&now, 2, 20);
    add_log(&mut nodes, "deleted", Uuid(502), (4, &[(0, 0)], 5));
    let plan = plan(Some(&backup(&with(told, then))), &nodes, &[]).unwrap();
    let changes = [
        ("deleted".to_owned(), TopicChange::Unused),
        ("new".to_owned(), TopicChange::Newer),
        ("t".to_owned(), TopicChange::OtherRetention),
    ];
    assert_eq!(plan.topics, changes);
    let image = image_of(&plan);
    let configs = |name| format!("{:?}", image.configs[&ConfigResource::topic(name)]);
    assert_eq!(configs("t"), r#"{"retention.bytes": "7", "segment.ms": "9"}"#);
    assert_eq!((&*configs("new"), image.acls.len()), (r#"{"segment.ms": "8"}"#, 1));
}

#[test]
fn a_newer_topic_keeps_its_acls_under_an_old_name_and_under_a_prefix() {
    let literal = 3;
    let prefixed = 4;
    let acl = |id, name: &str, pattern_type| -> MetadataRecord {
        let id = Uuid(id);
        let resource_name = name.into();
        AccessControlEntryRecord {
            id,
            resource_type: 2,
            resource_name,
            pattern_type,
            ..Default::default()
        }
        .into()
    };
    let told = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    let then = with(told.clone(), topic("tax", Uuid(501), &[5], &[5], 0));
    let then = with(then, [acl(11, "tax", literal), acl(12, "t", prefixed)]);
    let now = with(told, topic("tax", Uuid(502), &[5], &[5], 0));
    let now = with(now, [acl(13, "ta", prefixed), acl(14, "ta", literal)]);
    nodes[1].metadata = metadata(&now, 2, 20);
    let image = image_of(&plan(Some(&backup(&then)), &nodes, &[]).unwrap());
    assert_eq!(image.acls.values().map(|it| it.id.0).collect::<Vec<_>>(), [12, 13]);
}

#[test]
fn a_broker_without_a_state_file_may_have_had_later_metadata() {
    let mut nodes = nodes();
    nodes[1].metadata = metadata(&cluster(&[4], &[4], 0), 2, 20);
    assert!(!plan(None, &nodes, &[]).unwrap().may_be_outdated);
    assert!(plan(None, &nodes[..2], &ids(&[5, 6, 7])).unwrap().may_be_outdated);
}

#[test]
fn a_broker_without_partitions_may_have_lost_later_metadata() {
    let mut nodes = nodes();
    nodes[1].metadata = metadata(&cluster(&[4], &[4], 0), 2, 20);
    nodes[2].broker_epoch = 7;
    assert!(plan(None, &nodes, &[]).unwrap().may_be_outdated);
}

#[test]
fn a_restore_keeps_the_retention_and_the_drains_of_the_brokers() {
    let of_broker = |broker: &str, key: &str, value: &str| {
        let resource_name = broker.into();
        let name = key.into();
        let value = Some(value.into());
        ConfigRecord { resource_type: 4, resource_name, name, value, ..Default::default() }.into()
    };
    let own = topic("own", Uuid(501), &[5], &[5], 0).into_iter();
    let own =
        own.chain([config("own", "retention.ms", "5"), config("own", "retention.bytes", "6")]);
    let told = with(cluster(&[4], &[4], 0), own);
    let mut nodes = nodes();
    let then = [
        of_broker("", "log.retention.ms", "1"),
        of_broker("", "max.connections", "2"),
        of_broker("4", "log.retention.bytes", "3"),
        of_broker("4", Image::DRAINED, "true"),
        of_broker("4", "cordoned.log.dirs", "*"),
    ];
    let now = with(told.clone(), [of_broker("", "log.retention.ms", "-1")]);
    nodes[1].metadata = metadata(&now, 2, 20);
    let plan = plan(Some(&backup(&with(told, then))), &nodes, &[]).unwrap();
    let image = image_of(&plan);
    let defaults = format!("{:?}", image.configs[&ConfigResource::all_brokers()]);
    assert_eq!(
        defaults,
        r#"{"flowstone.repair.pending": "true", "log.retention.ms": "-1", "max.connections": "2"}"#
    );
    assert_eq!(image.configs.get(&ConfigResource::broker(NodeId(4))), None);
    assert_eq!(plan.topics, [("t".to_owned(), TopicChange::OtherRetention)]);
}

#[test]
fn a_restore_neither_compacts_sooner_nor_allows_unclean_elections_again() {
    let told = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    let then = [
        config("t", "unclean.leader.election.enable", "true"),
        config("t", "delete.retention.ms", "1"),
    ];
    nodes[1].metadata =
        metadata(&with(told.clone(), [config("t", "min.compaction.lag.ms", "9")]), 2, 20);
    let plan = plan(Some(&backup(&with(told, then))), &nodes, &[]).unwrap();
    let configs = format!("{:?}", image_of(&plan).configs[&ConfigResource::topic("t")]);
    assert_eq!(configs, r#"{"min.compaction.lag.ms": "9"}"#);
    assert_eq!(plan.topics, [("t".to_owned(), TopicChange::OtherRetention)]);
}

#[test]
fn a_shorter_log_cannot_lead_by_an_unclean_election() {
    let changes = |allowed: &str, shorter_end: i64, has_elr: bool| {
        let allows = config("t", "unclean.leader.election.enable", allowed);
        let mut told = with(cluster(&[4, 5], &[4], 0), [allows]);
        let mut nodes = nodes();
        if !has_elr {
            told.features.remove(ELR_VERSION);
        }
        nodes[1].metadata = metadata(&told, 2, 20);
        add_log(&mut nodes, "t", T, (4, &[(0, 0)], 110));
        add_log(&mut nodes, "t", T, (5, &[(0, 0)], shorter_end));
        let plan = plan(None, &nodes, &[]).unwrap();
        let configs = &image_of(&plan).configs[&ConfigResource::topic("t")];
        (configs["unclean.leader.election.enable"] == "true", plan.topics)
    };
    for has_elr in [true, false] {
        let forbidden = vec![("t".to_owned(), TopicChange::UncleanElection)];
        assert_eq!(changes("true", 10, has_elr), (false, forbidden));
        assert_eq!(changes("true", 110, has_elr), (true, vec![]));
        assert_eq!(changes("false", 10, has_elr), (false, vec![]));
    }
}

#[test]
fn a_topic_that_was_promoted_after_the_backup_stays_writable() {
    let key = "flowstone.mirror.state";
    let mut nodes = nodes();
    let in_state = |state| with(cluster(&[4], &[4], 0), [config("t", key, state)]);
    nodes[1].metadata = metadata(&in_state("promoted"), 2, 20);
    let plan = plan(Some(&backup(&in_state("following"))), &nodes, &[]).unwrap();
    assert_eq!(image_of(&plan).config(&ConfigResource::topic("t"), key), Some("promoted"));
}

#[test]
fn controllers_that_were_formatted_again_do_not_replace_the_metadata_of_the_brokers() {
    let features = bootstrap_records(MetadataVersion::LATEST, &[]).unwrap();
    let empty = with(Image::default(), features.into_iter().map(Into::into));
    let real = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    add_log(&mut nodes, "t", T, (4, &[(0, 0)], 5));
    nodes[1].metadata = metadata(&real, 2, 90);
    let refused = Err(PlanError::FormattedAgain(ids(&[1])));
    for (end, log_end) in [(9, 5), (99, 5), (99, 0)] {
        (nodes[0].metadata, nodes[1].replicas[0].end) = (metadata(&empty, 3, end), log_end);
        assert_eq!(plan(None, &nodes, &[]).map(drop), refused, "{end}, {log_end}");
        let mut only_backup = nodes.clone();
        only_backup[1].metadata = Metadata::default();
        assert_eq!(plan(Some(&backup(&real)), &only_backup, &[]).map(drop), refused);
    }
    // The topic was deleted while the broker was down, and the operator has removed its directory.
    let logs = std::mem::take(&mut nodes[1].replicas);
    assert_eq!(plan(None, &nodes, &[]).unwrap().partition_count, 0);
    nodes[1].replicas = logs;
    nodes[0].metadata = Metadata::default();
    assert_eq!(plan(None, &nodes, &[]).unwrap().partition_count, 1);
}

#[test]
fn topics_that_only_the_disks_have_are_kept() {
    let mut nodes = nodes();
    add_log(&mut nodes, "t", Uuid(501), (5, &[(0, 0)], 5)); // It was deleted and created again.
    add_log(&mut nodes, CONSUMER_OFFSETS, Uuid(502), (6, &[(0, 0)], 5));
    let configs =
        vec![TopicDefault { key: "segment.bytes".into(), value: "7".into(), ..Default::default() }];
    let internal = InternalTopic {
        name: CONSUMER_OFFSETS.into(),
        partitions: 3,
        configs,
        ..Default::default()
    };
    nodes[3].config.internal_topics.push(internal);
    let image = image_of(&plan(Some(&backup(&cluster(&[4], &[4], 0))), &nodes, &[]).unwrap());
    assert_eq!(image.topics.named("t").unwrap().id, Uuid(501));
    assert_eq!(image.config(&ConfigResource::topic("t"), "retention.ms"), Some("-1"));
    let offsets = image.topics.named(CONSUMER_OFFSETS).unwrap();
    let replicas: Vec<_> = offsets.partitions().map(|(_, it)| raw(&it.replicas)).collect();
    assert_eq!(replicas, [[6], [6], [6]]);
    let policy = image.config(&ConfigResource::topic(CONSUMER_OFFSETS), "cleanup.policy");
    assert_eq!(policy, Some("compact"));
    assert_eq!(image.config(&ConfigResource::topic(CONSUMER_OFFSETS), "segment.bytes"), Some("7"));
}

#[test]
fn the_file_of_a_controller_does_not_let_a_replica_that_is_behind_lead() {
    let mut nodes = nodes();
    let key = "unclean.leader.election.enable";
    let default = TopicDefault { key: key.into(), value: "true".into(), ..Default::default() };
    nodes[0].config.topic_defaults.push(default);
    add_log(&mut nodes, "t", T, (4, &[(0, 0)], 5));
    add_log(&mut nodes, "t", T, (5, &[(0, 3)], 5));
    let image = image_of(&plan(Some(&backup(&cluster(&[4, 5], &[4, 5], 0))), &nodes, &[]).unwrap());
    assert_eq!(image.config(&ConfigResource::topic("t"), key), Some("false"));
}

#[test]
fn further_partitions_are_found_but_no_copy_with_a_date() {
    let mut nodes = nodes();
    for index in [0, 2, 20_260_301] {
        add_log(&mut nodes, "t", T, (4, &[(0, 0)], 5));
        nodes[1].replicas.last_mut().unwrap().index = index;
    }
    let plan = plan(Some(&backup(&cluster(&[4], &[4], 0))), &nodes, &[]).unwrap();
    assert_eq!((plan.partition_count, plan.topics), (3, vec![("t".into(), TopicChange::Unused)]));
}

#[test]
fn files_that_do_not_make_a_cluster_are_refused() {
    let backup = backup(&cluster(&[4], &[4], 0));
    let all = nodes();
    let refusal = |nodes: &[NodeState]| plan(Some(&backup), nodes, &[]).unwrap_err().to_string();
    assert_eq!(plan(None, &all, &[]), Err(PlanError::NoMetadata));
    assert!(refusal(&all[..3]).contains("add --without 6,7 if"));
    assert!(refusal(&all[1..]).contains("none of these nodes is a controller"));
    assert!(refusal(&[&all[..], &all[4..]].concat()).contains("two state files of node 7"));
    let mut changed = all.clone();
    changed[0].config.static_voters = vec![1, 2, 3];
    assert!(refusal(&changed).contains("a majority of controller.quorum.voters (1,2,3)"));
    changed[2].cluster_id = "other".into();
    assert!(refusal(&changed).contains("node 5 is from cluster other"));
}

#[test]
fn a_backup_of_format_0_is_read_and_a_damaged_one_is_refused() {
    let metadata = Metadata { epoch: 2, end: 3, snapshot: "s".into(), ..Metadata::default() };
    let backup = Backup { cluster_id: "c".into(), saved_at_ms: 1, metadata, ..Backup::default() };
    let file = Bytes::from(backup.to_file().unwrap());
    let body = b"flowstone metadata backup\n\0\0\x02c\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\x02s\0\0\0";
    assert_eq!(file[..file.len() - 4], body[..]);
    assert_eq!(Backup::from_file(&file), Ok(backup));
    assert!(matches!(NodeState::from_file(&file), Err(SavedError::OtherKind(_))));
    for len in Backup::FIRST_LINE.len()..file.len() {
        assert_eq!(Backup::from_file(&file.slice(..len)), Err(SavedError::Checksum), "{len}");
    }
}

fn choose(
    backup: &Backup,
    nodes: &[NodeState],
    id: Option<Uuid>,
) -> Result<Option<Uuid>, PlanError> {
    let choices = Choices { topics: [("t".into(), id)].into(), ..Choices::default() };
    let plan = flowstone_repair::plan(Some(backup), nodes, &choices)?;
    Ok(image_of(&plan).topics.named("t").map(|topic| topic.id))
}

#[test]
fn the_operator_chooses_between_two_topics_of_one_name() {
    let backup = backup(&cluster(&[4, 5], &[4, 5], 0));
    let mut nodes = nodes();
    add_log(&mut nodes, "t", T, (4, &[(0, 0)], 100));
    add_log(&mut nodes, "t", Uuid(501), (5, &[(0, 0)], 500));
    let Err(PlanError::Ambiguous(all)) = plan(Some(&backup), &nodes, &[]) else { panic!() };
    let shown: Vec<_> = all.iter().map(|it| (it.id, raw(&it.brokers), it.records)).collect();
    assert_eq!(shown, [(T, vec![4], 100), (Uuid(501), vec![5], 500)]);
    for id in [Some(T), Some(Uuid(501)), None] {
        assert_eq!(choose(&backup, &nodes, id), Ok(id));
    }
    assert_eq!(choose(&backup, &nodes, Some(Uuid(9))), Err(PlanError::UnknownTopic("t".into())));
}

#[test]
fn a_deletion_after_the_backup_holds() {
    let told = cluster(&[4, 5], &[4, 5], 0);
    let mut nodes = nodes();
    let removal = RemoveTopicRecord { topic_id: T, ..Default::default() };
    nodes[0].metadata = metadata(&with(told.clone(), [removal.into()]), 2, 20);
    nodes[0].metadata.deleted_topics.push(T);
    add_log(&mut nodes, "t", T, (4, &[(0, 0)], 100));
    let backup = backup(&told);
    for backup in [Some(&backup), None] {
        let plan = plan(backup, &nodes, &[]).unwrap();
        assert_eq!(
            (plan.partition_count, plan.topics),
            (0, vec![("t".into(), TopicChange::Deleted(T))])
        );
    }
    assert_eq!(choose(&backup, &nodes, Some(T)), Ok(Some(T)));
}

#[test]
fn a_state_file_from_before_the_last_start_of_its_broker_is_refused() {
    let again = RegisterBrokerRecord {
        broker_id: 6,
        broker_epoch: 15,
        incarnation_id: Uuid(9),
        ..Default::default()
    };
    let mut nodes = nodes();
    nodes[0].metadata = metadata(&with(cluster(&[4], &[4], 0), [again.into()]), 2, 20);
    let start = Registration { broker_epoch: 15, time_ms: 1_000, ..Default::default() };
    nodes[0].metadata.registrations.push(start);
    // An old file; the same after a crash; a new disk; a clock that is behind.
    for (epoch, time, is_old) in
        [(7, 900, true), (-1, 900, true), (-1, 1_100, false), (15, 900, false)]
    {
        (nodes[3].broker_epoch, nodes[3].saved_at_ms) = (epoch, time);
        assert_eq!(plan(None, &nodes, &[]).err(), is_old.then(|| PlanError::Outdated(ids(&[6]))));
    }
}

#[test]
fn a_restore_keeps_the_latest_credentials_unless_asked() {
    let user = |name: &str, key: &'static str| {
        UserScramCredentialRecord {
            name: name.into(),
            stored_key: key.into(),
            ..Default::default()
        }
        .into()
    };
    let acl = |id, user: &str| {
        let principal = format!("User:{user}");
        AccessControlEntryRecord { id: Uuid(id), principal, ..Default::default() }.into()
    };
    let told = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    let then = [user("admin", "hunter1"), user("gone", "x"), acl(1, "admin"), acl(2, "gone")];
    let now = [user("admin", "hunter2"), user("new", "x"), acl(3, "new")];
    nodes[0].metadata = metadata(&with(told.clone(), now), 2, 20);
    let backup = backup(&with(told, then));
    let rows = |restores_credentials, kind| -> Vec<Change> {
        let choices = Choices { restores_credentials, ..Choices::default() };
        let rows = flowstone_repair::plan(Some(&backup), &nodes, &choices).unwrap().differences;
        assert!(!format!("{rows:?}").contains("hunter"));
        rows.iter().filter(|it| it.item.kind == kind).map(|it| it.change).collect()
    };
    use Change::{Added, Changed, NotRestored, Removed};
    assert_eq!(rows(false, ItemKind::User), [NotRestored; 3]);
    assert_eq!(rows(false, ItemKind::Acl), [Added, NotRestored, NotRestored]);
    assert_eq!(rows(true, ItemKind::User), [Changed, Added, Removed]);
    assert_eq!(rows(true, ItemKind::Acl), [Added, Added, Removed]);
}

#[test]
fn the_plan_counts_the_records_that_expire_or_are_truncated() {
    let mut nodes = nodes();
    add_log(&mut nodes, "t", T, (4, &[(1, 0), (2, 50)], 60));
    add_log(&mut nodes, "t", T, (5, &[(1, 0)], 57));
    let segment =
        |base| SegmentSummary { base, bytes: 10, max_timestamp: base, ..Default::default() };
    (nodes[1].replicas[0].segments, nodes[1].saved_at_ms) = ([0, 20, 40].map(segment).into(), 100);
    for (key, value, expired) in [
        ("retention.ms", "-1", 0),
        ("retention.ms", "70", 40),
        ("retention.ms", "5", 60),
        ("retention.bytes", "15", 20),
    ] {
        let told = with(cluster(&[4, 5], &[4], 2), [config("t", key, value)]);
        let row = plan(Some(&backup(&told)), &nodes, &[]).unwrap().deletions.remove(0);
        assert_eq!((row.records, row.expired, row.truncated), (60, expired, 7), "{key}={value}");
    }
    for (node, ms) in [(1, "-1"), (2, "70")] {
        let default =
            TopicDefault { key: "retention.ms".into(), value: ms.into(), ..Default::default() };
        nodes[node].config.topic_defaults.push(default);
    }
    let row =
        plan(Some(&backup(&cluster(&[4, 5], &[4], 2))), &nodes, &[]).unwrap().deletions.remove(0);
    assert_eq!(
        (row.expired, row.configs[1].as_deref()),
        (40, Some("70")),
        "by the follower's file"
    );
}

/// Files by their paths.
struct Files(BTreeMap<String, Vec<u8>>);

impl Disk for Files {
    fn list(&self, dir: &str) -> Result<Vec<Entry>, DiskError> {
        let entry = |(path, file): (&String, &Vec<u8>)| {
            let rest = path.strip_prefix(dir)?.strip_prefix('/')?;
            let name = rest.split('/').next()?.to_owned();
            Some(Entry { is_dir: name != rest, name, bytes: file.len() as u64 })
        };
        let mut entries: Vec<Entry> = self.0.iter().filter_map(entry).collect();
        entries.dedup_by(|a, b| a.name == b.name);
        Ok(entries)
    }

    fn read(&self, path: &str, at: u64, len: usize) -> Result<Bytes, DiskError> {
        Ok(self.0[path].iter().copied().skip(at as usize).take(len).collect())
    }
}

/// The inspected log `t-0`. It starts at offset 10, and has segments of 10 bytes at 40 and 50. It ends at 60.
fn inspected(has_store: bool, files: &[(&str, &str)]) -> Replica {
    let of_dir = [
        (names::META_PROPERTIES, "version=1\nnode.id=4\ncluster.id=c\n"),
        (names::CLEAN_SHUTDOWN, ""),
        (names::RECOVERY_POINTS, "0\n1\nt 0 60\n"),
        (names::LOG_STARTS, "0\n1\nt 0 10\n"),
    ];
    let segments = [40, 50].map(|base| names::segment_file(Offset(base), FileKind::Log));
    let of_log = segments.iter().map(|name| (&**name, "0123456789")).chain(files.iter().copied());
    let of_log = of_log.map(|(name, text)| (format!("/d/t-0/{name}"), text.into()));
    let of_dir = of_dir.map(|(name, text)| (format!("/d/{name}"), text.into()));
    let mut config = Config::dev("/d", 9092, &[]).unwrap().config;
    config.settings.node_id = 4;
    config.settings.remote_storage_enable = has_store;
    let disk = Files(of_log.chain(of_dir).collect());
    let mut state = flowstone_repair::inspect(&disk, &config, "host", Timestamp(0)).unwrap();
    Replica { topic_id: T, directory: Uuid(1_004), ..state.replicas.remove(0) }
}

#[test]
fn the_plan_counts_the_records_in_tiered_storage() {
    let local_epochs = (names::EPOCHS, "0\n1\n2 40\n");
    let all_epochs = (names::EPOCHS, "0\n2\n0 10\n2 30\n");
    let remote_part = (names::TIERED, "0\n10 40\n0\n2\n0 10\n2 30\n");
    let counts = |log: &Replica, key, value| {
        let mut nodes = nodes();
        nodes[1].replicas.push(log.clone());
        // This log differs from offset 30 on, where the leader has only remote records.
        add_log(&mut nodes, "t", T, (5, &[(0, 10), (1, 30)], 35));
        let told = with(cluster(&[4, 5], &[4], 2), [config("t", key, value)]);
        let row = plan(Some(&backup(&told)), &nodes, &[]).unwrap().deletions.remove(0);
        (row.records, row.expired, row.may_expire, row.truncated)
    };
    // Apache Kafka has no file for the remote part.
    for log in [inspected(false, &[local_epochs, remote_part]), inspected(true, &[all_epochs])] {
        assert_eq!(counts(&log, "retention.bytes", "10"), (50, 40, 0, 5));
        assert_eq!(counts(&log, "retention.bytes", "15"), (50, 0, 30, 5));
        assert_eq!(counts(&log, "retention.ms", "-1"), (50, 0, 0, 5));
    }
    for log in [inspected(true, &[local_epochs]), inspected(false, &[all_epochs])] {
        assert_eq!(counts(&log, "retention.bytes", "15"), (20, 0, 0, 0), "the checkpoint is old");
    }
}

#[test]
fn kept_logs_do_not_come_back_if_the_last_metadata_batch_is_lost() {
    let mut nodes = nodes();
    nodes[1].metadata = metadata(&cluster(&[4], &[4], 0), 2, 20);
    add_log(&mut nodes, "t", T, (4, &[(0, 0)], 5));
    nodes[1].kept_logs = std::mem::take(&mut nodes[1].replicas);
    assert!(matches!(plan(None, &nodes, &[]), Err(PlanError::Ambiguous(_))));
    let choices = Choices { topics: [("t".into(), None)].into(), ..Choices::default() };
    let image = image_of(&flowstone_repair::plan(None, &nodes, &choices).unwrap());
    assert_eq!((image.topics.len(), image.kept.undeletable(T).is_some()), (0, true));
}

#[test]
fn a_log_that_ends_below_its_recovery_point_is_noticed_behind_a_snapshot() {
    let id = SnapshotId { end: Offset(10), epoch: LeaderEpoch(1) };
    let time = Timestamp(0);
    let mut snapshot = Vec::new();
    let quorum = (0, &KraftVoters::default());
    let append = |part: Bytes| snapshot.extend_from_slice(&part);
    snapshot_file::write(&Image::default(), id, time, quorum, time, append).unwrap();
    let mut batch = flowstone_batch::BatchBuilder::new(Offset(0));
    batch.push(time, None, Some(b"record"), &[]);
    let batch = batch.build();
    let segment = names::segment_file(Offset(0), FileKind::Log);
    let config = Config::dev("/d", 9092, &[]).unwrap().config;
    let owner = format!("version=1\nnode.id={}\ncluster.id=c\n", config.settings.node_id);
    for (flushed, has_unreadable_end) in [(1, false), (10, true)] {
        let points = format!("0\n1\n__cluster_metadata 0 {flushed}\n");
        let disk = Files(BTreeMap::from([
            (format!("/d/{}", names::META_PROPERTIES), owner.clone().into()),
            (format!("/d/{}", names::RECOVERY_POINTS), points.into()),
            (format!("/d/__cluster_metadata-0/{id}"), snapshot.clone()),
            (format!("/d/__cluster_metadata-0/{segment}"), batch.to_vec()),
        ]));
        let found = flowstone_repair::inspect(&disk, &config, "host", time).unwrap().metadata;
        assert_eq!((found.is_damaged, found.has_unreadable_end), (false, has_unreadable_end));
    }
}

#[test]
fn a_broker_whose_snapshot_covers_the_damage_gets_the_repair() {
    let mut nodes = nodes();
    let whole = metadata(&cluster(&[4, 5], &[4, 5], 3), 1, 10);
    nodes[1].metadata = whole.clone();
    nodes[2].metadata = Metadata { has_unreadable_end: true, ..whole };
    assert_eq!(plan(None, &nodes, &[]).unwrap().nodes, ids(&[1, 5]));
}

#[test]
fn controllers_that_lack_each_others_files_get_no_quorums_of_their_own() {
    let mut nodes = nodes();
    nodes[1].metadata = with_voters(&cluster(&[4], &[4], 0), (2, 20), &[1, 2, 3]);
    assert_eq!(plan(None, &nodes, &[]), Err(PlanError::MissingVoters(ids(&[2, 3]))));
    assert_eq!(plan(None, &nodes, &ids(&[3])), Err(PlanError::MissingVoters(ids(&[2]))));
    assert_eq!(plan(None, &nodes, &ids(&[2, 3])).unwrap().voters, ids(&[1]));
    nodes.push(nodes[0].clone());
    nodes[5].config.node_id = 2;
    let of_majority = plan(None, &nodes, &[]).unwrap();
    assert_eq!((of_majority.voters, of_majority.may_be_outdated), (ids(&[1, 2]), true));
}

/// Allows anna an operation.
fn allow(
    id: u128,
    resource_type: i8,
    name: &str,
    pattern_type: i8,
    operation: i8,
) -> MetadataRecord {
    AccessControlEntryRecord {
        id: Uuid(id),
        resource_type,
        resource_name: name.into(),
        pattern_type,
        principal: "User:anna".into(),
        host: "*".into(),
        operation,
        permission_type: 3,
        ..Default::default()
    }
    .into()
}

#[test]
fn a_restore_says_what_it_opens_to_everybody() {
    let acl = |id, resource_type, name: &str, pattern| allow(id, resource_type, name, pattern, 2);
    let then = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    let now = with(then.clone(), topic("tax", Uuid(501), &[5], &[5], 0));
    let now = with(now, [acl(11, 2, "t", 4), acl(12, 4, "kafka-cluster", 3)]);
    nodes[1].metadata = metadata(&now, 2, 20);
    for (is_open, exposed) in [(true, &["t", "tax", "Cluster kafka-cluster"][..]), (false, &[])] {
        for node in &mut nodes {
            node.config.denies_without_acls = !is_open;
        }
        let plan = plan(Some(&backup(&then)), &nodes, &[]).unwrap();
        let rows = plan.changes.iter().filter(|row| row.effect.name() == "exposes");
        assert_eq!(rows.map(|row| &*row.topic).collect::<Vec<_>>(), exposed);
        assert_eq!(plan.topics, [("tax".to_owned(), TopicChange::NewerWithOtherAcls)]);
    }
}

/// Allows anna to read.
fn reader(id: u128, name: &str, pattern_type: i8) -> MetadataRecord {
    allow(id, 2, name, pattern_type, 3)
}

#[test]
fn a_topic_that_can_be_undeleted_keeps_its_acls_or_is_in_the_plan() {
    for (acl, kept, exposed) in
        [(reader(11, "tax", 3), 1, &[][..]), (reader(11, "t", 4), 0, &["t", "tax"][..])]
    {
        let then = cluster(&[4], &[4], 0);
        let mut nodes = nodes();
        let now = with(then.clone(), topic("tax", Uuid(501), &[5], &[5], 0));
        let now = with(now, [acl, keep_record(Uuid(501), Timestamp(0), Timestamp(9))]);
        nodes[1].metadata = metadata(&now, 2, 20);
        let plan = plan(Some(&backup(&then)), &nodes, &[]).unwrap();
        let rows = plan.changes.iter().filter(|row| row.effect.name() == "exposes");
        assert_eq!(rows.map(|row| &*row.topic).collect::<Vec<_>>(), exposed);
        assert_eq!(image_of(&plan).acls.len(), kept);
    }
}

#[test]
fn a_mirror_topic_does_not_get_a_revoked_acl_back() {
    for (state, acls) in [("following", 0), ("promoted", 1)] {
        let now = with(cluster(&[4], &[4], 0), [config("t", "flowstone.mirror.state", state)]);
        let then = with(now.clone(), [reader(11, "t", 3)]);
        let mut nodes = nodes();
        nodes[1].metadata = metadata(&now, 2, 20);
        let image = image_of(&plan(Some(&backup(&then)), &nodes, &[]).unwrap());
        assert_eq!(image.acls.len(), acls, "{state}");
    }
}

#[test]
fn a_backup_of_another_history_deletes_no_topic() {
    let told = cluster(&[4], &[4], 0);
    let mut nodes = nodes();
    let backup = Backup { metadata: metadata(&told, 4, 90), ..Backup::default() };
    let removal = RemoveTopicRecord { topic_id: T, ..Default::default() };
    let rebuilt = with(told.clone(), [removal.into()]);
    nodes[1].metadata = metadata(&with(rebuilt, topic("t", Uuid(501), &[4], &[4], 0)), 1, 20);
    add_log(&mut nodes, "t", Uuid(501), (4, &[(0, 0)], 150));
    assert_eq!(plan(Some(&backup), &nodes, &[]), Err(PlanError::BuiltAgain(ids(&[4]))));
    assert_eq!(choose(&backup, &nodes, Some(Uuid(501))), Ok(Some(Uuid(501))));
    // The disks were restored from a copy that is older than the backup, and a topic was created then.
    nodes[1].metadata = metadata(&with(told, topic("new", Uuid(501), &[4], &[4], 0)), 2, 20);
    nodes[1].replicas[0].topic = "new".into();
    let Err(PlanError::Ambiguous(all)) = plan(Some(&backup), &nodes, &[]) else { panic!() };
    assert_eq!(all.iter().map(|it| (&*it.topic, it.records)).collect::<Vec<_>>(), [("new", 150)]);
    // A node that has followed the same log shows that the broker has only missed the deletion.
    nodes[2].metadata = backup.metadata.clone();
    let deleted = [("new".to_owned(), TopicChange::Deleted(Uuid(501)))];
    assert_eq!(plan(Some(&backup), &nodes, &[]).unwrap().topics, deleted);
}
