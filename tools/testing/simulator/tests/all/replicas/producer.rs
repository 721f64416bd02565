//! A producer of the topic, whose tests choose each sequence number. Its transactional id is `a`.

use super::cluster::Cluster;
use flowstone_batch::BatchBuilder;
use flowstone_runtime::wall_clock;
use flowstone_simulator::client::{
    Transactor, add_error, init_request, produce_error, produce_request, transactional_id,
};
use flowstone_simulator::workload::code;
use flowstone_types::Offset;
use flowstone_wire::messages::describe_producers_request::TopicRequest;
use flowstone_wire::messages::describe_producers_response::ProducerState;
use flowstone_wire::messages::{
    DescribeProducersRequest, InitProducerIdRequest, ProduceRequest, ProduceResponse, ProducerId,
    WriteTxnMarkersRequest,
};
use flowstone_wire::{ErrorCode, topic_name};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Idempotent,
    /// Transaction version 1: the producer adds its partitions.
    V1,
    /// Transaction version 2: leaders add the partitions, and each transaction has its own epoch.
    V2,
}

#[derive(Clone, Copy, Debug)]
pub struct Producer {
    pub protocol: Protocol,
    pub id: ProducerId,
    pub epoch: i16,
    pub partition: i32,
}

impl Protocol {
    fn name(self) -> Option<&'static str> {
        (self != Self::Idempotent).then_some("a")
    }

    /// No transaction of a test times out.
    pub fn init_request(self) -> InitProducerIdRequest {
        init_request(self.name(), 600_000)
    }

    fn produce_version(self) -> i16 {
        if self == Self::V2 { 12 } else { 11 }
    }
}

impl Producer {
    pub async fn init(cluster: &Cluster, protocol: Protocol) -> Self {
        if protocol != Protocol::Idempotent {
            cluster.transaction_coordinator().await;
        }
        let given = cluster.have_done(4, &protocol.init_request(), |it| it.error_code).await;
        Self { protocol, id: given.producer_id, epoch: given.producer_epoch, partition: 0 }
    }

    pub const fn transactor(self) -> Transactor<'static> {
        Transactor("a", self.id.0, self.epoch)
    }

    /// Adds the partition to the transaction, if the protocol leaves that to the producer.
    pub async fn begin(self, cluster: &Cluster) {
        if self.protocol == Protocol::V1 {
            cluster.have_done(3, &self.transactor().add(&["t"], self.partition), add_error).await;
        }
    }

    /// One batch with a record for each key.
    fn produce_request(self, sequence: i32, keys: &[&str], value: &[u8]) -> ProduceRequest {
        let id = flowstone_types::ProducerId(self.id.0);
        let mut batch = BatchBuilder::new(Offset::ZERO).producer(id, self.epoch, sequence);
        if self.protocol != Protocol::Idempotent {
            batch = batch.transactional();
        }
        for key in keys {
            batch.push(wall_clock(), Some(key.as_bytes()), Some(value), &[]);
        }
        produce_request("t", self.partition, batch.build())
            .with_transactional_id(self.protocol.name().map(transactional_id))
            .with_timeout_ms(5_000)
    }

    /// Sends a batch as often as a client would. Returns its offset.
    pub async fn write_batch(
        self,
        cluster: &Cluster,
        sequence: i32,
        keys: &[&str],
        value: &[u8],
    ) -> Result<i64, ErrorCode> {
        let request = self.produce_request(sequence, keys, value);
        offset_of(&cluster.ask_any(self.protocol.produce_version(), &request, produce_error).await)
    }

    /// The same with any one record.
    pub async fn write(self, cluster: &Cluster, sequence: i32) -> Result<i64, ErrorCode> {
        self.write_batch(cluster, sequence, &["key"], b"value").await
    }

    /// Sends one record to this broker, once.
    pub async fn write_to(
        self,
        cluster: &Cluster,
        broker: i32,
        sequence: i32,
    ) -> Result<i64, ErrorCode> {
        let request = self.produce_request(sequence, &["key"], b"value");
        offset_of(&cluster.ask(broker, self.protocol.produce_version(), &request).await)
    }

    /// Ends a transaction of version 2, and takes the epoch for the next one.
    pub async fn end(&mut self, cluster: &Cluster, is_commit: bool) {
        let request = self.transactor().end(is_commit);
        let ended = cluster.have_done(5, &request, |it| it.error_code).await;
        self.id = ended.producer_id;
        self.epoch = ended.producer_epoch;
    }

    /// The marker with which a coordinator of this epoch ends its transaction.
    pub fn marker(self, is_commit: bool, coordinator_epoch: i32) -> WriteTxnMarkersRequest {
        let mut request = self.transactor().marker("t", self.partition, is_commit);
        request.markers[0].coordinator_epoch = coordinator_epoch;
        request.markers[0].transaction_version = if self.protocol == Protocol::V2 { 2 } else { 0 };
        request
    }

    /// What the partition's leader knows of it.
    pub async fn state(self, cluster: &Cluster) -> Option<ProducerState> {
        let topic = TopicRequest::default().with_name(topic_name("t"));
        let topics = vec![topic.with_partition_indexes(vec![self.partition])];
        let request = DescribeProducersRequest::default().with_topics(topics);
        let described = cluster.have_done(0, &request, |it| it.topics[0].partitions[0].error_code);
        let active = described.await.topics.remove(0).partitions.remove(0).active_producers;
        active.into_iter().find(|it| it.producer_id == self.id)
    }
}

pub fn offset_of(response: &ProduceResponse) -> Result<i64, ErrorCode> {
    let partition = &response.responses[0].partition_responses[0];
    match code(partition.error_code) {
        ErrorCode::None => Ok(partition.base_offset),
        error => Err(error),
    }
}
