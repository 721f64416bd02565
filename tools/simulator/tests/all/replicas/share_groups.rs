//! The locks of a share group while the replicas of its partition change.

use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use flowstone_runtime::sleep;
use flowstone_simulator::client::Client;
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_wire::messages::{GroupId, ShareGroupHeartbeatRequest};
use flowstone_wire::share::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
    ShareFetchRequest,
};
use flowstone_wire::{string, topic_name, uuid_from_wire};

/// A reassignment that removes a follower raises the leader epoch. Kafka keeps the locks too.
#[test]
fn a_leader_keeps_its_locks_in_its_next_epoch() {
    let properties = [SHORT_SESSIONS, "share.coordinator.state.topic.num.partitions=1\n"].concat();
    Cluster::with_properties(&properties, |cluster, _| async move {
        cluster.until("it has a coordinator", async |it| it.coordinator().await.is_some()).await;
        let coordinator = cluster.addresses[cluster.coordinator().await.unwrap()];
        let mut client = Client::connect(coordinator, Duration::from_secs(30)).await.unwrap();
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(string("g")))
            .with_member_id(string("m"))
            .with_subscribed_topic_names(Some(vec![topic_name("t")]));
        let topic_id = loop {
            let assignment = client.ask(1, &join).await.unwrap().assignment;
            match assignment.and_then(|mut it| it.topic_partitions.pop()) {
                Some(topic) => break uuid_from_wire(topic.topic_id),
                None => sleep(Duration::from_millis(200)).await,
            }
        };
        let topics = |batches| {
            let partitions = vec![AcknowledgedPartition { batches, ..Default::default() }];
            vec![AcknowledgedTopic { topic_id, partitions, ..Default::default() }]
        };

        let (leader, in_sync) = cluster.led().await;
        let mut client =
            Client::connect(cluster.broker(leader).unwrap().1, PATIENCE).await.unwrap();
        let mut fetch = ShareFetchRequest {
            group_id: Some("g".into()),
            member_id: Some("m".into()),
            session_epoch: 0,
            max_wait_ms: 200,
            max_records: 1,
            topics: topics(Vec::new()),
            ..Default::default()
        };
        let offset = loop {
            assert!(cluster.produce(10).await);
            let fetched = client.ask(2, &fetch).await.unwrap();
            fetch.session_epoch += 1;
            let partitions = fetched.responses.iter().flat_map(|it| &it.partitions);
            if let Some(range) = partitions.flat_map(|it| &it.acquired_records).next() {
                break range.first_offset;
            }
        };

        let follower = in_sync.into_iter().find(|id| *id != leader).unwrap();
        assert!(cluster.assign(&[leader, follower]).await);
        sleep(Duration::from_secs(1)).await;
        let accepted = AcknowledgementBatch {
            first_offset: offset,
            last_offset: offset,
            types: vec![1],
            ..Default::default()
        };
        let acknowledge = ShareAcknowledgeRequest {
            group_id: fetch.group_id,
            member_id: fetch.member_id,
            session_epoch: fetch.session_epoch,
            topics: topics(vec![accepted]),
            ..Default::default()
        };
        let answer = client.ask(2, &acknowledge).await.unwrap();
        assert_eq!(answer.responses[0].partitions[0].error_code, 0);
    });
}
