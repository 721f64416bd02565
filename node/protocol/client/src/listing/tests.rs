//! Two brokers, one partition of `__consumer_offsets`, and one group. Each request takes a millisecond.

use std::cell::Cell;
use std::future::ready;

use bytes::Bytes;
use flowstone_types::Instant;
use flowstone_wire::messages::api_versions_response::ApiVersion;
use flowstone_wire::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use flowstone_wire::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use flowstone_wire::messages::{
    ApiVersionsResponse, GroupId, ListGroupsResponse, MetadataResponse,
    OffsetForLeaderEpochResponse, list_groups_response,
};
use flowstone_wire::{Api, RequestBody, ResponseBody, string};

use super::*;
use crate::{Connection, Socket, Software, at_once};

const NOBODY: i32 = -1;
/// Longer than any listing.
const NEVER: u64 = 1_000_000;

#[derive(Default, Debug)]
struct Brokers {
    /// The millisecond at which each leader epoch begins, and its leader.
    epochs: Vec<(u64, i32)>,
    /// So many milliseconds after the start of a later epoch, its leader takes over, has loaded, and is in the metadata.
    takes_over_after: u64,
    loads_until: u64,
    metadata_lag: u64,
    /// The errors of Metadata for the topic, and of OffsetForLeaderEpoch.
    topic_error: i16,
    epoch_error: i16,
    elapsed: Cell<Duration>,
    topic_requests: Cell<u32>,
}

impl Brokers {
    fn with(epochs: &[(u64, i32)]) -> Self {
        Self { epochs: epochs.to_vec(), ..Self::default() }
    }

    fn cluster(&self) -> Cluster<At<'_>> {
        Cluster::new(At(self, 1), "b:1", Duration::from_secs(30)).unwrap()
    }

    /// The last epoch that has begun `ago` milliseconds before now, and its leader.
    fn epoch(&self, ago: u64) -> (i32, i32) {
        let then = (self.elapsed.get().as_millis() as u64).saturating_sub(ago);
        let at = self.epochs.iter().rposition(|it| it.0 <= then).unwrap();
        (at as i32, self.epochs[at].1)
    }

    fn leads(&self, broker: i32, since: u64) -> bool {
        self.epoch(0).1 == broker && self.epoch(since) == self.epoch(0)
    }

    fn answer(&self, broker: i32, request: &RequestBody) -> ResponseBody {
        let leads = self.leads(broker, self.takes_over_after);
        let response = match request {
            RequestBody::ApiVersions(_) => {
                let version = |api: &Api| {
                    let key = ApiVersion::default().with_api_key(*api as i16);
                    key.with_max_version(api.row().highest)
                };
                let keys = Api::ALL.iter().map(version).collect();
                return ApiVersionsResponse::default().with_api_keys(keys).into();
            }
            RequestBody::Metadata(asked) => {
                self.metadata(asked.topics.as_ref().is_some_and(|it| !it.is_empty())).into()
            }
            RequestBody::OffsetForLeaderEpoch(asked) => {
                let is_current =
                    asked.topics[0].partitions[0].current_leader_epoch == self.epoch(0).0;
                let code = match (is_current, leads) {
                    (true, true) => self.epoch_error,
                    (true, false) => ErrorCode::NotLeaderOrFollower as i16,
                    (false, _) => ErrorCode::FencedLeaderEpoch as i16,
                };
                let partitions = vec![EpochEndOffset::default().with_error_code(code)];
                let topic = OffsetForLeaderTopicResult::default().with_partitions(partitions);
                OffsetForLeaderEpochResponse::default().with_topics(vec![topic]).into()
            }
            RequestBody::ListGroups(_) if !leads => ListGroupsResponse::default().into(),
            RequestBody::ListGroups(_) if !self.leads(broker, self.loads_until) => {
                let code = ErrorCode::CoordinatorLoadInProgress as i16;
                ListGroupsResponse::default().with_error_code(code).into()
            }
            RequestBody::ListGroups(_) => {
                let group = list_groups_response::ListedGroup::default();
                let groups = vec![group.with_group_id(GroupId(string("g")))];
                ListGroupsResponse::default().with_groups(groups).into()
            }
            other => panic!("{other:?}"),
        };
        self.elapsed.update(|it| it + Duration::from_millis(1));
        response
    }

    fn metadata(&self, has_topic: bool) -> MetadataResponse {
        let broker = |id| {
            let broker = MetadataResponseBroker::default().with_node_id(BrokerId(id));
            broker.with_host(string("b")).with_port(id)
        };
        let (epoch, leader) = self.epoch(self.metadata_lag);
        let partition = MetadataResponsePartition::default()
            .with_leader_id(BrokerId(leader))
            .with_leader_epoch(epoch);
        let topic = MetadataResponseTopic::default()
            .with_name(Some(topic_name(CONSUMER_OFFSETS)))
            .with_error_code(self.topic_error)
            .with_partitions(vec![partition]);
        self.topic_requests.update(|it| it + u32::from(has_topic));
        MetadataResponse::default()
            .with_brokers(vec![broker(1), broker(2)])
            .with_topics(has_topic.then_some(topic).into_iter().collect())
    }
}

/// The network, and a connection to one broker.
#[derive(Clone, Copy)]
struct At<'a>(&'a Brokers, i32);

impl Socket for At<'_> {
    async fn send(&self, frame: Bytes) -> Result<(), String> {
        self.exchange(frame).await.map(drop)
    }

    fn exchange(&self, frame: Bytes) -> impl Future<Output = Result<Bytes, String>> {
        let request = flowstone_wire::decode(frame.slice(4..)).unwrap();
        let response = self.0.answer(self.1, &request.body);
        let mut parts = Vec::new();
        request.header.reply_to().encode(&response, &mut parts).unwrap();
        ready(Ok(Bytes::from(parts.concat()).slice(4..)))
    }
}

impl Network for At<'_> {
    type Socket = Self;

    async fn connect(&self, address: &str, _: Duration) -> Result<Connection<Self>, Error> {
        let socket = At(self.0, address[2..].parse().unwrap());
        Connection::new(socket, address, "test", Software { name: "test", version: "1" }).await
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.0.elapsed.update(|it| it + duration);
        ready(())
    }

    fn now(&self) -> Instant {
        Instant(0).after(self.0.elapsed.get())
    }
}

fn has_group(brokers: &Brokers) -> Result<bool, Error> {
    Ok(!at_once(brokers.cluster().groups()).complete()?.is_empty())
}

#[test]
fn a_group_that_moves_between_two_answers_is_in_neither() {
    let brokers = Brokers::with(&[(0, 2), (2, 1)]);
    let mut cluster = brokers.cluster();
    assert_eq!([1, 2].map(|id| at_once(cluster.groups_of(id)).unwrap().len()), [0, 0]);
}

#[test]
fn a_group_is_listed_whenever_its_coordinator_moves() {
    let denied = ErrorCode::TopicAuthorizationFailed as i16;
    let only_for_brokers = ErrorCode::ClusterAuthorizationFailed as i16;
    for (topic_error, epoch_error) in [(0, 0), (denied, 0), (0, only_for_brokers)] {
        for at in (1..10).chain(100..115) {
            for [from, to] in [[1, 2], [2, 1]] {
                for [takes_over_after, loads_until, metadata_lag] in
                    [[0, 0, 0], [20, 20, 0], [0, 0, 20], [20, 500, 50]]
                {
                    let brokers = Brokers {
                        takes_over_after,
                        loads_until,
                        metadata_lag,
                        topic_error,
                        epoch_error,
                        ..Brokers::with(&[(0, from), (at, to)])
                    };
                    assert_eq!(has_group(&brokers), Ok(true), "{brokers:?}");
                }
            }
        }
    }
}

#[test]
fn a_coordinator_that_leaves_and_returns_is_noticed_despite_old_metadata() {
    for at in 1..10 {
        let brokers =
            Brokers { metadata_lag: 500, ..Brokers::with(&[(0, 1), (at, 2), (at + 1, 1)]) };
        assert_eq!(has_group(&brokers), Ok(true), "{brokers:?}");
    }
}

#[test]
fn a_partition_without_a_coordinator_fails_the_listing() {
    let leaderless = Brokers::with(&[(0, NOBODY)]);
    assert!(has_group(&leaderless).unwrap_err().is(ErrorCode::LeaderNotAvailable));
    assert!(leaderless.elapsed.get() < RETRY_EVERY);
    let stuck = Brokers { takes_over_after: NEVER, ..Brokers::with(&[(0, 2), (1, 1)]) };
    assert!(has_group(&stuck).unwrap_err().may_pass());
    assert!(stuck.elapsed.get() < 2 * SETTLES_WITHIN);
}

#[test]
fn a_healthy_cluster_is_listed_without_a_pause() {
    let absent = ErrorCode::UnknownTopicOrPartition as i16;
    for (topic_error, leader) in [(0, 1), (0, 2), (absent, NOBODY)] {
        let brokers = Brokers { topic_error, ..Brokers::with(&[(0, leader)]) };
        assert_eq!(has_group(&brokers), Ok(leader != NOBODY));
        assert!(brokers.elapsed.get() < RETRY_EVERY);
    }
}

#[test]
fn a_client_that_may_not_describe_the_topic_causes_one_denial() {
    let topic_error = ErrorCode::TopicAuthorizationFailed as i16;
    let brokers = Brokers { topic_error, ..Brokers::with(&[(0, 2)]) };
    let mut cluster = brokers.cluster();
    for _ in 0..3 {
        assert_eq!(at_once(cluster.groups()).complete().unwrap().len(), 1);
    }
    assert_eq!(brokers.topic_requests.get(), 1);
}
