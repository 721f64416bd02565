//! A deleted topic is undeleted while nodes fail, or is removed when its time is over or a disk fills up.

use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sleep;
use flowstone_simulator::client::{
    Client, delete_records_request, delete_request, list_offsets_request,
};
use flowstone_simulator::scenarios::cluster::Member;
use flowstone_wire::messages::CreateTopicsRequest;
use flowstone_wire::undelete::{BrokerLogs, Deleted, Undelete};

use super::cluster::{Cluster, PATIENCE};

const KEPT: Duration = Duration::from_mins(2);

async fn connect(cluster: &Cluster, broker: i32) -> Option<Client> {
    Client::connect(cluster.broker(broker)?.1, PATIENCE).await.ok()
}

/// Keeps deleted topics from now on. Writes records, so that the topic has the offsets 2 to 5.
async fn prepare(cluster: &Cluster) {
    assert!(cluster.configure(4, "flowstone.undelete.ms", &KEPT.as_millis().to_string()).await);
    while offsets(cluster).await != Some((0, 6)) {
        assert!(cluster.produce(1000).await);
    }
    let request = delete_records_request("t", 0, 2).with_timeout_ms(2_000);
    let mut client = connect(cluster, cluster.led().await.0).await.unwrap();
    assert_eq!(client.ask(1, &request).await.unwrap().topics[0].partitions[0].error_code, 0);
}

/// The log start offset and the high watermark of the leader.
async fn offsets(cluster: &Cluster) -> Option<(i64, i64)> {
    let mut client = connect(cluster, cluster.led().await.0).await?;
    let mut ask = async |timestamp| {
        let request = list_offsets_request("t", 0, timestamp);
        let found = client.ask(5, &request).await.ok()?.topics.remove(0).partitions.remove(0);
        (found.error_code == 0).then_some(found.offset)
    };
    Some((ask(-2).await?, ask(-1).await?))
}

async fn delete(cluster: &Cluster) {
    let request = delete_request("t").with_timeout_ms(2_000);
    let response = connect(cluster, 6).await.unwrap().ask(5, &request).await.unwrap();
    assert_eq!(response.responses[0].error_code, 0);
}

/// Undeletes the oldest kept topic with the answers of these brokers. Returns the controller's error message, which is empty after a
/// success, or `None` if a node is not ready.
async fn undelete(cluster: &Cluster, brokers: &[i32]) -> Option<String> {
    let mut field = Undelete::default();
    for id in brokers {
        let response = connect(cluster, *id).await?.ask(4, &Deleted::request(Some("t"))).await;
        let Deleted { broker_epoch, topics, .. } = Deleted::of(&response.ok()?)?;
        let topic =
            topics.into_iter().min_by_key(|it| it.deleted_ms).filter(|it| !it.is_closing)?;
        field.topic_id = topic.topic_id;
        field.deleted_ms = topic.deleted_ms;
        let logs =
            BrokerLogs { broker_id: *id, broker_epoch, logs: topic.logs, ..Default::default() };
        field.brokers.push(logs);
    }
    let request = CreateTopicsRequest::default().with_topics(vec![field.to_topic("t")]);
    let result = connect(cluster, 6).await?.ask(7, &request).await.ok()?.topics.remove(0);
    Some(result.error_message.as_deref().unwrap_or_default().to_owned())
}

async fn until_undeleted(cluster: &Cluster, brokers: &[i32]) {
    let is_done =
        async |it: &Cluster| undelete(it, brokers).await.is_some_and(|why| why.is_empty());
    cluster.until("it is undeleted", is_done).await;
    cluster.until("it is served", async |it| offsets(it).await.is_some()).await;
}

/// The batches of the topic on a broker, in kept directories too.
fn segments(cluster: &Cluster, member: &Member) -> Vec<u8> {
    let files = cluster.control.files(member.machine).into_iter();
    let of_topic = files.filter(|(path, _)| {
        path.to_string_lossy().starts_with("/data/t-0") && path.extension() == Some("log".as_ref())
    });
    of_topic.flat_map(|(_, bytes)| bytes).collect()
}

fn has_files(cluster: &Cluster) -> bool {
    (1..=6)
        .flat_map(|id| cluster.paths(id))
        .any(|path| path.to_string_lossy().starts_with("/data/t-0"))
}

/// Stops the brokers, so that their segments are complete.
async fn assert_equal_replicas(cluster: &Cluster) {
    cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
    for member in &cluster.members[3..] {
        cluster.control.terminate(member.machine);
        cluster.until("it stops", async |it| !it.control.is_running(member.machine)).await;
    }
    let all: Vec<_> = cluster.members[3..].iter().map(|it| segments(cluster, it)).collect();
    assert!(all[0].len() > 5000 && all[0] == all[1] && all[1] == all[2]);
}

/// All nodes lose their power at some moment after the deletion, and again after the undelete.
#[test]
fn records_and_offsets_come_back_through_power_failures() {
    async fn story(cluster: Rc<Cluster>, pause: Duration) {
        let restart = async || {
            sleep(pause).await;
            for it in &cluster.members {
                cluster.control.power_loss(it.machine);
            }
            for it in &cluster.members {
                it.boot(&cluster.control);
            }
            cluster.until("all brokers serve", async |it| it.brokers().await.len() == 3).await;
        };
        prepare(&cluster).await;
        let coordinator = async || Some(cluster.addresses[cluster.coordinator().await?]);
        cluster.store_offset(4).await;
        delete(&cluster).await;
        restart().await;
        assert_eq!(cluster.led().await.0, -1);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.led().await.0, -1, "a Metadata request has not created it");
        until_undeleted(&cluster, &[4, 5, 6]).await;
        restart().await;
        cluster.until("it has its records", async |it| offsets(it).await == Some((2, 6))).await;
        let is_committed = async |it: &Cluster| match coordinator().await {
            Some(address) => it.committed(address).await == Some(4),
            None => false,
        };
        cluster.until("the group has its offset", is_committed).await;
        cluster.until("it takes records", async |it| it.produce(10).await).await;
        assert_equal_replicas(&cluster).await;
    }
    Cluster::with(|cluster| story(cluster, Duration::ZERO));
    Cluster::with(|cluster| story(cluster, Duration::from_secs(1)));
}

/// Broker 4 misses a record and the deletion. Broker 5 misses the undelete. A new topic has the name for a while.
#[test]
fn a_replica_that_lacks_records_only_follows() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let [behind, away] = [3, 4].map(|at| &cluster.members[at]);
        prepare(&cluster).await;
        control.crash(behind.machine);
        cluster.until("its session ends", async |it| it.led().await.1.len() == 2).await;
        cluster.until("it takes a record", async |it| it.produce(10).await).await;
        let written = offsets(&cluster).await;
        delete(&cluster).await;
        behind.boot(control);
        cluster.until("it serves", async |it| it.brokers().await.len() == 3).await;
        cluster.until("it answers", async |it| undelete(it, &[4]).await.is_some()).await;
        let refused = undelete(&cluster, &[4]).await.unwrap();
        assert!(refused.starts_with("No running broker has all records"), "{refused}");
        assert!(cluster.create("t").await);
        cluster.until("the new topic takes a record", async |it| it.produce(10).await).await;
        assert_eq!(offsets(&cluster).await, Some((0, 1)));
        delete(&cluster).await;
        control.crash(away.machine);
        until_undeleted(&cluster, &[4, 6]).await;
        assert_eq!(offsets(&cluster).await, written);
        away.boot(control);
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
        assert!(cluster.configure(4, "flowstone.undelete.ms", "0").await);
        sleep(Duration::from_secs(4)).await; // The logs of the new topic go.
        assert_equal_replicas(&cluster).await;
    });
}

#[test]
fn a_clock_that_jumps_ahead_removes_no_kept_topic() {
    Cluster::with(async |cluster| {
        prepare(&cluster).await;
        delete(&cluster).await;
        sleep(Duration::from_secs(2)).await;
        cluster.control.keep_trace(usize::MAX);
        for member in &cluster.members {
            cluster.control.set_wall_clock_skew(member.machine, 30 * 86_400_000);
        }
        sleep(Duration::from_secs(4)).await;
        assert!(cluster.control.trace().contains("the system clock jumped ahead"));
        until_undeleted(&cluster, &[4, 5, 6]).await;
        assert_eq!(offsets(&cluster).await, Some((2, 6)));
    });
}

/// Broker 4 is down when the time ends.
#[test]
fn the_files_go_when_the_time_is_over() {
    Cluster::with(async |cluster| {
        prepare(&cluster).await;
        assert!(cluster.configure(4, "flowstone.undelete.ms", "5000").await);
        delete(&cluster).await;
        sleep(Duration::from_secs(4)).await;
        assert!(cluster.members[3..].iter().all(|it| segments(&cluster, it).len() > 5000));
        cluster.control.crash(cluster.members[3].machine);
        sleep(Duration::from_secs(4)).await;
        assert!(cluster.members[4..].iter().all(|it| segments(&cluster, it).is_empty()));
        cluster.members[3].boot(&cluster.control);
        cluster.until("nothing is left", async |it| !has_files(it)).await;
    });
}

#[test]
fn a_disk_that_fills_up_ends_the_time_on_all_brokers() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let machine = cluster.members[3].machine;
        prepare(&cluster).await;
        delete(&cluster).await;
        sleep(Duration::from_secs(2)).await;
        assert!(has_files(&cluster));
        control.set_capacity(machine, Some(control.disk_used(machine) * 105 / 100));
        cluster.until("nothing is left", async |it| !has_files(it)).await;
        let refused = undelete(&cluster, &[4, 5, 6]).await.unwrap();
        assert!(refused.contains("because broker 4 had less free disk space"), "{refused}");
    });
}
