//! Sends a request to one broker after the other, until one gives an answer that no client would retry.
//! A produce goes only to the leader with the newest known epoch, as with Kafka's clients (KIP-320).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_runtime::{deadline, now, sleep};
use flowstone_wire::ErrorCode;
use flowstone_wire::client::Request;
use flowstone_wire::messages::TransactionalId;

use crate::client::{
    CLIENT_ID, Client, create_request, find_coordinator_request, leader_in, metadata_request,
    offset_fetch_request, produce_request,
};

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

/// After the faults, each transaction has ended or timed out within this time.
pub const OPEN_MAX: Duration = Duration::from_mins(2);

/// What a producer knows of a partition.
#[derive(Clone, Copy, Default)]
struct Route {
    /// The newest leader epoch, and its leader.
    newest: Option<(i32, SocketAddr)>,
    /// The broker that has acknowledged the last batch.
    acknowledged_by: Option<SocketAddr>,
}

/// The connections of one client.
#[derive(Default)]
pub struct Brokers {
    pub client_id: &'static str,
    addresses: Rc<[SocketAddr]>,
    connections: BTreeMap<SocketAddr, Client>,
    /// The broker that last answered, by API key and partition.
    answered: BTreeMap<(i16, i32), usize>,
    routes: BTreeMap<(String, i32), Route>,
    /// Whether a request without an answer may still be on its way.
    pub has_lost_request: bool,
}

impl Brokers {
    pub fn new(addresses: Rc<[SocketAddr]>) -> Self {
        Self { client_id: CLIENT_ID, addresses, ..Self::default() }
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
        let request = produce_request(topic, partition, batch)
            .with_transactional_id(transactional_id)
            .with_timeout_ms(1_500);
        let key = (topic.to_owned(), partition);
        let mut route = self.routes.get(&key).copied().unwrap_or_default();
        let mut asked = 0;
        let written = loop {
            if let Some((_, leader)) = route.newest
                && let Some(response) = self.ask_once(leader, version, &request).await
            {
                let answer = &response.responses[0].partition_responses[0];
                match ErrorCode::from_number(answer.error_code).expect("a known error") {
                    ErrorCode::None => {
                        route.acknowledged_by = Some(leader);
                        break Ok(answer.base_offset);
                    }
                    ErrorCode::OutOfOrderSequenceNumber
                        if self.has_gone_back(route, &key).await => {}
                    code if RETRIED.contains(&code) => {}
                    code => break Err(code),
                }
            }
            asked = (asked + 1) % self.addresses.len();
            sleep(Duration::from_millis(if asked == 0 { 100 } else { 1 })).await;
            route.newest = route.newest.max(self.leader_told_by(self.addresses[asked], &key).await);
        };
        self.routes.insert(key, route);
        written
    }

    /// Whether the last batch may have been acknowledged in a later epoch than the newest known one. A response does not tell
    /// its epoch, so a client can go back to a broker that led between two terms of another. No other leader may lack a batch.
    async fn has_gone_back(&mut self, route: Route, partition: &(String, i32)) -> bool {
        if route.newest.map(|(_, leader)| leader) == route.acknowledged_by {
            return false;
        }
        for address in &*Rc::clone(&self.addresses) {
            if self.leader_told_by(*address, partition).await > route.newest {
                return true;
            }
        }
        false
    }

    /// The leader epoch and the leader in one broker's metadata.
    async fn leader_told_by(
        &mut self,
        broker: SocketAddr,
        (topic, index): &(String, i32),
    ) -> Option<(i32, SocketAddr)> {
        let request = metadata_request(topic).with_allow_auto_topic_creation(false);
        let told = self.ask_once(broker, 9, &request).await?;
        leader_in(&told, *index).and_then(|(epoch, leader)| Some((epoch, leader?)))
    }

    /// Creates a topic, unless it exists.
    pub async fn create(
        &mut self,
        name: &str,
        count: i32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) {
        let request = create_request(name, count, replicas, configs).with_timeout_ms(1_000);
        let created = self.ask((5, 0), &request, |it| it.topics[0].error_code).await;
        assert!(matches!(created, Ok(_) | Err(ErrorCode::TopicAlreadyExists)), "{created:?}");
    }

    /// Creates the topic, and the two internal ones.
    pub async fn create_topics(mut self) {
        self.create(TOPIC, PARTITIONS, 3, &[]).await;
        for key_type in [0, 1] {
            let request = find_coordinator_request("a").with_key_type(key_type);
            self.ask((3, 0), &request, |it| it.error_code).await.expect("it has a coordinator");
        }
    }

    /// A group's offset for partition 0, once no transaction is open for it.
    pub async fn committed_offset(mut self, group: &str) -> i64 {
        let request = offset_fetch_request(group, TOPIC, 0).with_require_stable(true);
        let response = self.ask((7, 0), &request, |it| match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        });
        let response = deadline(now().after(OPEN_MAX), response).await;
        let response = response.expect("a transaction stays open in the offsets of a group");
        response.expect("offsets are served").topics[0].partitions[0].committed_offset
    }
}
