//! A share group while the replicas, the log and the partitions of its topic change.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::{CONTROLLERS, Cluster};
use super::producer::{Producer, Protocol};
use super::requests::ONE_COORDINATOR;
use super::share_consumer::{Session, ShareConsumer, start_offset};
use flowstone_runtime::sleep;
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS};
use flowstone_simulator::share_requests::{ACCEPT, REJECT, RELEASE};
use flowstone_types::{CONSUMER_OFFSETS, SHARE_GROUP_STATE};
use flowstone_wire::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use flowstone_wire::messages::{BrokerId, CreatePartitionsRequest};
use flowstone_wire::topic_name;

fn play(story: impl AsyncFnOnce(Rc<Cluster>) + 'static) {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], story);
}

/// Returns a share session on the partition's leader, which then gets no metadata. Its broker session lasts 9 s.
async fn session_on_a_leader_without_controllers(cluster: &Cluster) -> Session {
    cluster.place("t", &[4, 5, 6]).await;
    let partition = ShareConsumer::default().assigned(cluster, 0).await;
    cluster.set_cut(CONTROLLERS, &[4], true);
    Session::new(cluster, 4, partition).await
}

#[test]
fn a_leader_that_learns_late_of_the_reset_to_earliest_skips_no_record() {
    Cluster::with_properties(&[ONE_COORDINATOR], async |cluster| {
        let mut session = session_on_a_leader_without_controllers(&cluster).await;
        assert!(cluster.configure(32, "share.auto.offset.reset", "earliest").await);
        assert!(session.fetch().await.is_empty());
        cluster.set_cut(CONTROLLERS, &[4], false);
        assert_eq!(session.fetch_through(0).await, [0]);
    });
}

/// The record is produced while the leader waits for metadata.
#[test]
fn without_controllers_a_group_begins_at_the_end_that_its_first_fetch_found() {
    Cluster::with_properties(&[ONE_COORDINATOR], async |cluster| {
        let mut session = session_on_a_leader_without_controllers(&cluster).await;
        cluster.control.keep_trace(usize::MAX);
        assert!(session.fetch().await.is_empty());
        assert!(cluster.produce(10).await);
        assert_eq!(session.fetch_through(1).await, [1]);
        assert!(cluster.control.trace().contains("the last known share.auto.offset.reset"));
    });
}

/// The leader waits 5 s for metadata.
#[test]
fn a_reset_by_duration_counts_back_from_the_first_fetch() {
    Cluster::with_properties(&[ONE_COORDINATOR], async |cluster| {
        assert!(cluster.configure(32, "share.auto.offset.reset", "by_duration:PT3S").await);
        sleep(Duration::from_secs(4)).await;
        let mut session = session_on_a_leader_without_controllers(&cluster).await;
        assert!(cluster.produce(10).await);
        assert_eq!(session.fetch_through(1).await, [1]);
    });
}

/// A reassignment that removes a follower raises the leader epoch. Kafka keeps the locks too.
#[test]
fn a_leader_keeps_its_locks_in_its_next_epoch() {
    play(async |cluster| {
        assert!(cluster.configure(32, "share.auto.offset.reset", "earliest").await);
        let partition = ShareConsumer::default().assigned(&cluster, 0).await;
        let (leader, in_sync) = cluster.led().await;
        let mut session = Session::new(&cluster, leader, partition).await;
        let locked = session.fetch_through(0).await;

        let follower = in_sync.into_iter().find(|id| *id != leader).unwrap();
        assert!(cluster.assign(&[leader, follower]).await);
        sleep(Duration::from_secs(1)).await;
        session.acknowledge(&locked, ACCEPT).await;
    });
}

/// The stored ranges begin and end inside of batches. Compaction removes a whole batch, and parts of the two beside it.
#[test]
fn a_new_leader_delivers_exactly_the_unacknowledged_records_of_a_compacted_log() {
    let properties = [SHORT_SESSIONS, ONE_COORDINATOR, EAGER_CLEANER];
    Cluster::with_properties(&properties, async |cluster| {
        assert!(cluster.configure(32, "share.auto.offset.reset", "earliest").await);
        cluster.place("t", &[4, 5, 6]).await;
        let producer = Producer::init(&cluster, Protocol::Idempotent).await;
        // Each key is the offset of its first record.
        let write = async |sequence, keys: &[&str], value: &str| {
            let written = producer.write_batch(&cluster, sequence, keys, value.as_bytes()).await;
            assert_eq!(written, Ok(i64::from(sequence) + 1));
        };
        write(0, &["1", "2", "3", "4"], "first batch").await;
        write(4, &["5", "6", "7", "8"], "second batch").await;
        write(8, &["9", "10", "11", "12", "13", "14"], "third batch").await;
        let partition = ShareConsumer::default().assigned(&cluster, 0).await;
        let mut session = Session::new(&cluster, 4, partition).await;
        assert_eq!(session.fetch_through(14).await, (0..=14).collect::<Vec<_>>());
        session.acknowledge(&[0, 1, 3, 6, 7, 10, 11], ACCEPT).await;
        session.acknowledge(&[13], REJECT).await;
        session.acknowledge(&[4, 5], RELEASE).await;
        assert_eq!(start_offset(&cluster).await, 2);

        write(14, &["2", "5", "6", "7", "8", "9", "11", "14"], "fourth batch").await;
        cluster.until_stored_by(3, "t", b"fourth batch").await;
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        cluster.until_stored_by(0, "t", b"second batch").await;
        cluster.crash(4);
        cluster.until("another leads", async |it| it.led().await.0 == 5).await;
        let fourth: Vec<_> = (15..=22).collect();
        assert_eq!(
            cluster.keyed_offsets("t").await,
            [&[1, 3, 4, 10, 12, 13], &fourth[..]].concat()
        );

        let mut session = Session::new(&cluster, 5, partition).await;
        assert_eq!(session.fetch_through(22).await, [&[4, 12], &fourth[..]].concat());
        cluster.until("it passes a gap", async |it| start_offset(it).await == 4).await;
        for (accepted, start) in [(&[4][..], 12), (&[12], 15), (&fourth, 23)] {
            session.acknowledge(accepted, ACCEPT).await;
            assert_eq!(start_offset(&cluster).await, start, "after {accepted:?}");
        }
        assert!(session.fetch().await.is_empty());
    });
}

/// The group begins at the end of the first partition, as `share.auto.offset.reset` is `latest`. Only the share
/// coordinator is on broker 4.
async fn subscribe(cluster: &Cluster) -> ShareConsumer {
    let mut member = ShareConsumer::default();
    let first = member.assigned(cluster, 0).await;
    cluster.place("t", &[5, 6]).await;
    cluster.place(CONSUMER_OFFSETS, &[6, 5]).await;
    cluster.place(SHARE_GROUP_STATE, &[4, 5, 6]).await;
    let mut session = Session::new(cluster, 5, first).await;
    assert!(session.fetch().await.is_empty());
    assert!(cluster.produce(10).await);
    assert_eq!(session.fetch_through(1).await, [1]);
    member
}

/// Adds a partition that broker 6 leads, and writes two records to it before the member's next heartbeat.
async fn add_partition(cluster: &Cluster) {
    let replicas =
        CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(6), BrokerId(5)]);
    let topic = CreatePartitionsTopic::default().with_name(topic_name("t")).with_count(2);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic.with_assignments(Some(vec![replicas]))])
        .with_timeout_ms(1_000);
    cluster.have_done(2, &request, |it| it.results[0].error_code).await;
    let producer = Producer { partition: 1, ..Producer::init(cluster, Protocol::Idempotent).await };
    assert_eq!(producer.write_batch(cluster, 0, &["x", "y"], b"value").await, Ok(0));
}

async fn delivered_from_added(cluster: &Cluster, mut member: ShareConsumer) -> Vec<i64> {
    let added = member.assigned(cluster, 1).await;
    Session::new(cluster, 6, added).await.fetch_through(1).await
}

/// Kafka 4.3.1 skips the records from before the first fetch.
#[test]
fn an_added_partition_is_delivered_from_its_beginning() {
    play(async |cluster| {
        let member = subscribe(&cluster).await;
        add_partition(&cluster).await;
        assert_eq!(delivered_from_added(&cluster, member).await, [0, 1]);
    });
}

#[test]
fn an_added_partition_is_delivered_from_its_beginning_if_its_initialization_meets_a_crash() {
    play(async |cluster| {
        let mut member = subscribe(&cluster).await;
        add_partition(&cluster).await;
        cluster.crash(4);
        assert_eq!(member.beat(&cluster, 1).await, None);
        assert_eq!(cluster.led_of(SHARE_GROUP_STATE).await.0, 4, "it has no successor yet");
        assert_eq!(delivered_from_added(&cluster, member).await, [0, 1]);
    });
}

#[test]
fn an_added_partition_is_delivered_from_its_beginning_after_a_crash_before_its_first_fetch() {
    play(async |cluster| {
        let mut member = subscribe(&cluster).await;
        add_partition(&cluster).await;
        member.assigned(&cluster, 1).await;
        cluster.crash(4);
        assert_eq!(delivered_from_added(&cluster, member).await, [0, 1]);
    });
}

/// Broker 4 loses the leadership and the replica in one change.
#[test]
fn a_share_coordinator_is_unloaded_when_its_replica_is_reassigned() {
    play(async |cluster| {
        subscribe(&cluster).await;
        cluster.control.keep_trace(100_000);
        cluster.place(SHARE_GROUP_STATE, &[5]).await;
        sleep(Duration::from_millis(100)).await;
        let trace = cluster.control.trace();
        assert!(trace.contains("another broker coordinates the share partitions"));
    });
}

/// The session has acquired offset 0 of a partition that changes its shard by chance.
fn with_moving_partition(story: impl AsyncFnOnce(&Cluster, Session) + 'static) {
    let moving = "flowstone.shards=3\nflowstone.shard.placement=random\n";
    Cluster::with_properties(&[ONE_COORDINATOR, moving], async |cluster| {
        cluster.place("t", &[4]).await;
        assert!(cluster.configure(32, "share.auto.offset.reset", "earliest").await);
        let partition = ShareConsumer::default().assigned(&cluster, 0).await;
        let mut session = Session::new(&cluster, 4, partition).await;
        assert_eq!(session.fetch_through(0).await, [0]);
        cluster.control.keep_trace(usize::MAX);
        story(&cluster, session).await;
    });
}

#[test]
fn records_keep_their_locks_when_their_partition_changes_its_shard() {
    with_moving_partition(async |cluster, mut session| {
        // The moves are random, and only one round in five moves exactly one partition.
        for offset in 1..30 {
            assert!(cluster.produce(10).await);
            assert_eq!(session.fetch().await, [offset]);
            sleep(Duration::from_millis(300)).await;
            session.acknowledge(&[offset - 1], ACCEPT).await;
        }
        assert_eq!(start_offset(cluster).await, 29);
        assert!(cluster.control.trace().matches("moved=1").count() > 1);
    });
}

/// A move is due at any time, also while a request waits for the share coordinator.
#[test]
fn a_share_partition_that_is_always_in_use_changes_its_shard_between_requests() {
    with_moving_partition(async |cluster, mut session| {
        for offset in 1..=1_500 {
            assert!(cluster.produce(10).await);
            assert_eq!(session.fetch().await, [offset]);
            session.acknowledge(&[offset - 1], ACCEPT).await;
            if offset % 100 == 0 && cluster.control.trace().contains("moved=1") {
                break;
            }
        }
        assert!(cluster.control.trace().contains("moved=1"));
    });
}
