//! A broker loses its replica of a compacted partition, and gets the replica again before it has heard of the loss.

use std::path::Path;
use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use flowstone_batch::BatchBuilder;
use flowstone_runtime::{sleep, wall_clock};
use flowstone_simulator::client::Client;
use flowstone_simulator::scenarios::cluster::{Member, SHORT_SESSIONS};
use flowstone_types::Offset;
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::topic_name;

const EAGER_CLEANER: &str = "log.cleaner.backoff.ms=0\nlog.cleaner.max.compaction.lag.ms=300\nlog.cleaner.delete.retention.ms=100\n";
const DELETED: &[u8] = b"a deleted key";

async fn write(cluster: &Cluster, key: &[u8], value: Option<&[u8]>) {
    let is_stored = async |it: &Cluster| {
        let mut batch = BatchBuilder::new(Offset::ZERO);
        batch.push(wall_clock(), Some(key), value, &[]);
        let data = PartitionProduceData::default().with_records(Some(batch.build()));
        let topic = TopicProduceData::default().with_name(topic_name("t"));
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(1_000);
        let request = request.with_topic_data(vec![topic.with_partition_data(vec![data])]);
        let (_, leader) = it.broker(it.led().await.0)?;
        let response = Client::connect(leader, PATIENCE).await.ok()?.ask(8, &request).await.ok()?;
        (response.responses[0].partition_responses[0].error_code == 0).then_some(())
    };
    cluster.until("it is stored", async |it| is_stored(it).await.is_some()).await;
}

fn has_deleted_key(cluster: &Cluster, member: &Member) -> bool {
    cluster.control.files(member.machine).iter().any(|(path, bytes)| {
        path.parent() == Some(Path::new("/data/t-0"))
            && path.extension().is_some_and(|it| it == "log")
            && bytes.windows(DELETED.len()).any(|it| it == DELETED)
    })
}

/// `leave` and `come_back` get the cluster and broker 4.
async fn misses_a_tombstone(
    cluster: &Cluster,
    leave: fn(&Cluster, &Member),
    come_back: fn(&Cluster, &Member),
) {
    let (away, others) = (&cluster.members[3], &cluster.members[4..]);
    assert!(cluster.configure(2, "cleanup.policy", "compact").await);
    write(cluster, DELETED, Some(b"value")).await;
    cluster.until("it is in a segment", async |it| has_deleted_key(it, away)).await;
    leave(cluster, away);
    cluster.until("it is fenced", async |it| it.brokers().await == [5, 6]).await;
    cluster.until("it moves away", async |it| it.assign(&[5, 6]).await).await;
    sleep(Duration::from_secs(1)).await;
    write(cluster, DELETED, None).await;
    write(cluster, b"another key", Some(b"value")).await;
    let is_gone = async |it: &Cluster| others.iter().all(|other| !has_deleted_key(it, other));
    cluster.until("the tombstone expires", is_gone).await;
    cluster.until("it is added", async |it| it.assign(&[5, 6, 4]).await).await;
    come_back(cluster, away);
    cluster.until("it is in sync", async |it| it.led().await.1.len() == 3).await;
    assert!(!has_deleted_key(cluster, away));
}

#[test]
fn a_stopped_broker_brings_no_deleted_key_back() {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER].concat(), |cluster, _| async move {
        let crash = |it: &Cluster, away: &Member| it.control.crash(away.machine);
        misses_a_tombstone(&cluster, crash, |it, away| away.boot(&it.control)).await;
    });
}

#[test]
fn a_broker_that_was_cut_off_brings_no_deleted_key_back() {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER].concat(), |cluster, _| async move {
        let cut = |it: &Cluster, away: &Member| {
            it.members.iter().for_each(|other| it.control.cut(away.machine, other.machine));
        };
        let heal = |it: &Cluster, away: &Member| {
            for other in &it.members {
                it.control.reset_connections(away.machine, other.machine);
                it.control.heal(away.machine, other.machine);
            }
        };
        misses_a_tombstone(&cluster, cut, heal).await;
    });
}
