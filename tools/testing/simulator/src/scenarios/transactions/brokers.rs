//! Sends a request to one broker after the other, until one gives an answer that no client would retry.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_runtime::sleep;
use flowstone_wire::client::Request;
use flowstone_wire::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::offset_fetch_request::OffsetFetchRequestTopic;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::messages::{
    CreateTopicsRequest, FindCoordinatorRequest, GroupId, MetadataRequest, OffsetFetchRequest,
    ProduceRequest, TransactionalId,
};
use flowstone_wire::{ErrorCode, string, topic_name};

use crate::client::{CLIENT_ID, Client};

pub const TOPIC: &str = "t";
pub const PARTITIONS: i32 = 3;
/// A request that takes longer is sent again. The first one may still arrive.
const TIME_LIMIT: Duration = Duration::from_secs(2);

const RETRIED: [ErrorCode; 14] = [
    ErrorCode::OffsetNotAvailable,
    ErrorCode::OffsetOutOfRange, // From a former leader that has not heard of its successor.
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RequestTimedOut,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::NotCoordinator,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::NotController,
    ErrorCode::InvalidReplicationFactor,
    ErrorCode::ConcurrentTransactions,
    ErrorCode::KafkaStorageError,
    ErrorCode::UnstableOffsetCommit,
];

/// The connections of one client.
pub struct Brokers {
    pub client_id: &'static str,
    addresses: Rc<[SocketAddr]>,
    connections: BTreeMap<SocketAddr, Client>,
    /// The broker that last answered, by API key and partition.
    answered: BTreeMap<(i16, i32), usize>,
    /// Whether a request without an answer may still be on its way.
    pub has_lost_request: bool,
}

impl Brokers {
    pub fn new(addresses: Rc<[SocketAddr]>) -> Self {
        let (connections, answered) = (BTreeMap::new(), BTreeMap::new());
        Self { client_id: CLIENT_ID, addresses, connections, answered, has_lost_request: false }
    }

    /// Each request tries the next broker first.
    pub fn move_on(&mut self) {
        for at in self.answered.values_mut() {
            *at = (*at + 1) % self.addresses.len();
        }
    }

    /// Returns the response, or its error. `partition` only tells which broker is tried first.
    pub async fn ask<R: Request>(
        &mut self,
        (version, partition): (i16, i32),
        request: &R,
        code_of: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ErrorCode> {
        let mut at = self.answered.get(&(R::KEY, partition)).copied().unwrap_or(0);
        loop {
            if let Some(response) = self.ask_once(self.addresses[at], version, request).await {
                let code = ErrorCode::from_number(code_of(&response)).expect("a known error");
                if !RETRIED.contains(&code) {
                    self.answered.insert((R::KEY, partition), at);
                    return if code == ErrorCode::None { Ok(response) } else { Err(code) };
                }
            }
            at = (at + 1) % self.addresses.len();
            sleep(Duration::from_millis(if at == 0 { 100 } else { 1 })).await;
        }
    }

    async fn ask_once<R: Request>(
        &mut self,
        address: SocketAddr,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let mut client = match self.connections.remove(&address) {
            Some(client) => client,
            None => Client::connect_as(self.client_id, address, TIME_LIMIT).await.ok()?,
        };
        let response = client.ask(version, request).await.ok();
        match response {
            Some(_) => drop(self.connections.insert(address, client)),
            None => self.has_lost_request = true,
        }
        response
    }

    /// Writes a batch with `acks=all`. Returns its offset.
    pub async fn produce(
        &mut self,
        version: i16,
        transactional_id: Option<TransactionalId>,
        (topic, partition): (&str, i32),
        batch: Bytes,
    ) -> Result<i64, ErrorCode> {
        let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
        let data = TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(transactional_id)
            .with_acks(-1)
            .with_timeout_ms(1_500)
            .with_topic_data(vec![data]);
        loop {
            let written = self.ask((version, partition), &request, |it| {
                it.responses[0].partition_responses[0].error_code
            });
            let written =
                written.await.map(|it| it.responses[0].partition_responses[0].base_offset);
            let key = (ProduceRequest::KEY, partition);
            let at = self.answered[&key];
            // A former leader lacks the batches that its successor has acknowledged. Kafka's clients never go back to one.
            if written != Err(ErrorCode::OutOfOrderSequenceNumber)
                || self.is_leader(at, topic, partition).await
            {
                return written;
            }
            self.answered.insert(key, (at + 1) % self.addresses.len());
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Whether all brokers name the broker at `at` as the leader.
    async fn is_leader(&mut self, at: usize, topic: &str, partition: i32) -> bool {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let addresses = Rc::clone(&self.addresses);
        let host = addresses[at].ip().to_string();
        for address in &*addresses {
            let Some(told) = self.ask_once(*address, 9, &request).await else { return false };
            let found = told.topics[0].partitions.iter().find(|it| it.partition_index == partition);
            let leader = found
                .and_then(|found| told.brokers.iter().find(|it| it.node_id == found.leader_id));
            if leader.is_none_or(|leader| *leader.host != host) {
                return false;
            }
        }
        true
    }

    /// Creates a topic with three replicas.
    pub async fn create(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let config = |(name, value): &(&str, &str)| {
            CreatableTopicConfig::default()
                .with_name(string(*name))
                .with_value(Some(string(*value)))
        };
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(partitions)
            .with_replication_factor(3)
            .with_configs(configs.iter().map(config).collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let request = request.with_timeout_ms(1_000);
        let created = self.ask((5, 0), &request, |it| it.topics[0].error_code).await;
        assert!(matches!(created, Ok(_) | Err(ErrorCode::TopicAlreadyExists)), "{created:?}");
    }

    /// Creates the topic, and the two internal ones.
    pub async fn create_topics(mut self) {
        self.create(TOPIC, PARTITIONS, &[]).await;
        for key_type in [0, 1] {
            let request = FindCoordinatorRequest::default().with_key(string("a"));
            let request = request.with_key_type(key_type);
            self.ask((3, 0), &request, |it| it.error_code).await.expect("it has a coordinator");
        }
    }

    /// A group's offset for partition 0, once no transaction is open for it.
    pub async fn committed_offset(mut self, group: &str) -> i64 {
        let topic = OffsetFetchRequestTopic::default().with_name(topic_name(TOPIC));
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(string(group)))
            .with_topics(Some(vec![topic.with_partition_indexes(vec![0])]))
            .with_require_stable(true);
        let response = self.ask((7, 0), &request, |it| match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        });
        response.await.expect("offsets are served").topics[0].partitions[0].committed_offset
    }
}
