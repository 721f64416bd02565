//! A rejected record while its dead-letter topic has no leader.

use std::time::Duration;

use super::cluster::Cluster;
use super::requests::ONE_COORDINATOR;
use super::share_consumer::{Session, ShareConsumer, start_offset};
use flowstone_runtime::sleep;
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_simulator::share_requests::{REJECT, enable_dead_letters};
use flowstone_types::{CONSUMER_OFFSETS, PartitionId, SHARE_GROUP_STATE};

const PROPERTIES: [&str; 3] =
    [SHORT_SESSIONS, ONE_COORDINATOR, "errors.deadletterqueue.auto.create.topics.enable=true\n"];

/// Offset 0 gets its dead letter. Offset 1 is rejected on broker 5, after the only replica of the dead-letter topic has crashed.
async fn reject_without_a_leader(cluster: &Cluster) -> PartitionId {
    let request = enable_dead_letters();
    let is_raised =
        async |it: &Cluster| it.ask_any(2, &request, |it| it.error_code).await.error_code == 0;
    cluster.until("the feature level is raised", is_raised).await;
    assert!(cluster.configure(32, "share.auto.offset.reset", "earliest").await);
    assert!(cluster.configure(32, "errors.deadletterqueue.topic.name", "dlq.t").await);
    assert!(cluster.configure(32, "errors.deadletterqueue.copy.record.enable", "true").await);
    let partition = ShareConsumer::default().assigned(cluster, 0).await;
    cluster.place("t", &[5, 6, 4]).await;
    cluster.place(CONSUMER_OFFSETS, &[6]).await;
    cluster.place(SHARE_GROUP_STATE, &[6]).await;
    assert!(cluster.produce(77).await);
    let mut session = Session::new(cluster, 5, partition).await;
    session.fetch_through(1).await;
    session.acknowledge(&[0], REJECT).await;
    cluster.until("the first is archived", async |it| start_offset(it).await == 1).await;
    cluster.place("dlq.t", &[4]).await;
    cluster.crash(4);
    session.acknowledge(&[1], REJECT).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(start_offset(cluster).await, 1);
    partition
}

#[test]
fn a_new_leader_writes_the_dead_letters_of_a_crashed_one() {
    Cluster::with_properties(&PROPERTIES, async |cluster| {
        let partition = reject_without_a_leader(&cluster).await;
        cluster.crash(5);
        cluster.until("another leads", async |it| it.led().await.0 == 6).await;
        assert!(Session::new(&cluster, 6, partition).await.fetch().await.is_empty());
        cluster.members[3].boot(&cluster.control);
        cluster.until("it is back", async |it| it.brokers().await.contains(&4)).await;
        cluster.until("the second is archived", async |it| start_offset(it).await == 2).await;
        let letters = cluster.read("dlq.t").await;
        assert_eq!((letters.len(), letters[1].value.as_ref().unwrap().len()), (2, 77));
    });
}

#[test]
fn a_leader_gives_up_after_three_minutes() {
    // Short sessions would fill the time with heartbeats.
    Cluster::with_properties(&PROPERTIES[1..], async |cluster| {
        reject_without_a_leader(&cluster).await;
        for (seconds, start) in [(160, 1), (40, 2)] {
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(start_offset(&cluster).await, start);
        }
    });
}
