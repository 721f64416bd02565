//! The offset commits of a consumer that does not wait for each answer.

use std::net::SocketAddr;
use std::time::Duration;

use flowstone_links::Link;
use flowstone_runtime::local::{Receiver, oneshot};
use flowstone_runtime::{now, sleep, spawn};
use flowstone_simulator::client::{
    CLIENT_ID, commit_request, link_to, one_record, produce_error, produce_request,
};
use flowstone_wire::client::Request;
use flowstone_wire::messages::{GroupId, OffsetFetchRequest};
use flowstone_wire::string;

use super::cluster::{Cluster, PATIENCE};

async fn connect(address: SocketAddr) -> Link {
    let link = link_to(address, CLIENT_ID);
    link.connect(PATIENCE).await.unwrap();
    link
}

/// Sends a request behind the earlier ones. The result has its response, and how long that took.
async fn send<R: Request + 'static>(
    link: &Link,
    version: i16,
    request: R,
) -> Receiver<(R::Response, Duration)> {
    let (done, outcome) = oneshot();
    let link = link.clone();
    spawn(async move {
        let sent = now();
        let response = link.call_in(version..=version, &request, PATIENCE).await.unwrap();
        drop(done.send((response, now().since(sent))));
    });
    sleep(Duration::from_micros(1)).await;
    outcome
}

/// Lets each write and flush take this long. Returns the member that coordinates the group, which has the offset 0.
async fn coordinator(cluster: &Cluster, disk: Duration) -> usize {
    let at = cluster.store_offset(0).await;
    (1..=6).for_each(|id| cluster.set_latency(id, disk));
    at
}

#[test]
fn the_commits_of_a_connection_overlap_and_keep_their_order() {
    Cluster::with(async |cluster| {
        const DISK: Duration = Duration::from_millis(5);
        const COMMITS: u32 = 60;
        let link = connect(cluster.addresses[coordinator(&cluster, DISK).await]).await;
        let mut commits = Vec::new();
        for offset in 1..=COMMITS {
            commits.push(send(&link, 8, commit_request("g", "t", 0, offset.into())).await);
        }
        let fetch = OffsetFetchRequest::default().with_group_id(GroupId(string("g")));
        let fetched = send(&link, 5, fetch.with_topics(None)).await;
        for commit in commits {
            let (response, took) = commit.await.unwrap();
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
            assert!(took >= DISK, "it is answered once it is durable");
            assert!(took < DISK * COMMITS / 3, "it has waited for the others: {took:?}");
        }
        let (response, _) = fetched.await.unwrap();
        assert_eq!(response.topics[0].partitions[0].committed_offset, i64::from(COMMITS));
    });
}

/// A client may commit an offset behind the produce of its result, and rely on Kafka's order.
#[test]
fn a_commit_waits_for_an_earlier_produce_of_its_connection() {
    Cluster::with(async |cluster| {
        const DISK: Duration = Duration::from_millis(20);
        let at = coordinator(&cluster, DISK).await;
        let id = cluster.members[at].id;
        cluster.until("it has the only replica", async |it| it.assign(&[id]).await).await;
        cluster.until("it leads", async |it| it.led().await == (id, vec![id])).await;
        let link = connect(cluster.addresses[at]).await;
        let produced = send(&link, 8, produce_request("t", 0, one_record(b"result"))).await;
        let committed = send(&link, 8, commit_request("g", "t", 0, 1)).await;
        let (response, of_produce) = produced.await.unwrap();
        assert_eq!(produce_error(&response), 0);
        let (_, of_commit) = committed.await.unwrap();
        assert!(of_commit > of_produce + DISK * 3 / 4, "{of_produce:?}, {of_commit:?}");
    });
}

/// The median time of the last 100 of 300 commits on a new connection. One is sent after each `pause`, or without one after each answer.
async fn median_time(coordinator: SocketAddr, pause: Option<Duration>) -> Duration {
    let link = connect(coordinator).await;
    let mut outcomes = Vec::new();
    let mut unanswered = Vec::new();
    for offset in 0..300 {
        let commit = send(&link, 8, commit_request("g", "t", 0, offset)).await;
        if let Some(pause) = pause {
            unanswered.push(commit);
            sleep(pause).await;
        } else {
            outcomes.push(commit.await.unwrap());
        }
    }
    for commit in unanswered {
        outcomes.push(commit.await.unwrap());
    }
    assert!(outcomes.iter().all(|(it, _)| it.topics[0].partitions[0].error_code == 0));
    outcomes.drain(..200); // The broker may need so many to know the client.
    outcomes.sort_by_key(|(_, took)| *took);
    outcomes[outcomes.len() / 2].1
}

/// A round is 10 ms after the one before. A commit that does not wait for it takes about 1 ms here.
#[test]
fn only_asynchronous_commits_wait_for_a_round_and_only_while_records_flow() {
    Cluster::with(async |cluster| {
        const PAUSE: Option<Duration> = Some(Duration::from_micros(400));
        const QUICK: Duration = Duration::from_millis(4);
        let address = cluster.addresses[coordinator(&cluster, Duration::from_micros(100)).await];
        sleep(Duration::from_millis(100)).await;
        let took = median_time(address, PAUSE).await;
        assert!(took < QUICK, "no records flow: {took:?}");

        let producer = connect(cluster.broker(cluster.led().await.0).unwrap().1).await;
        spawn(async move {
            for _ in 0..8_000 {
                send(&producer, 8, produce_request("t", 0, one_record(b"v"))).await.await;
            }
        });
        let took = median_time(address, None).await;
        assert!(took < QUICK, "the client waits for each answer: {took:?}");
        let took = median_time(address, PAUSE).await;
        assert!((QUICK..QUICK * 3).contains(&took), "they share their rounds: {took:?}");
        let took = median_time(address, Some(Duration::from_millis(2))).await;
        assert!(took >= QUICK, "also if each answer could come before the next commit: {took:?}");
        assert_eq!(cluster.committed(address).await, Some(299));
    });
}
