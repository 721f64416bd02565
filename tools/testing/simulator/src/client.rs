//! A client for scenarios and tests: the daemon's own link, with the version of each request chosen by the caller.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_links::{Address, CallError, Link, Security};
use flowstone_runtime::wall_clock;
use flowstone_types::Offset;
use flowstone_wire::client::Request;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::messages::{FetchRequest, ProduceRequest};
use flowstone_wire::topic_name;

/// The usual `client.id`.
pub const CLIENT_ID: &str = "simulator";

/// A connection to a broker.
pub struct Client {
    link: Link,
    time_limit: Duration,
}

impl Client {
    /// Connects; `time_limit` is for that, and for each request.
    pub async fn connect(address: SocketAddr, time_limit: Duration) -> Result<Self, CallError> {
        Self::connect_as(CLIENT_ID, address, time_limit).await
    }

    /// The same with this `client.id`.
    pub async fn connect_as(
        id: &'static str,
        address: SocketAddr,
        time_limit: Duration,
    ) -> Result<Self, CallError> {
        let to = Address { host: address.ip().to_string(), port: address.port() };
        let link = Link::new(to, id, &Security::default());
        link.connect(time_limit).await?;
        Ok(Self { link, time_limit })
    }

    /// Sends `request` and waits for its response. After an error, the request may or may not have been carried out.
    pub async fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, CallError> {
        match self.link.call_in(version..=version, request, self.time_limit).await {
            Err(error @ CallError::Unsupported { .. }) => panic!("a wrong request: {error}"),
            response => response,
        }
    }
}

/// A batch with one record that has no key.
pub fn one_record(value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    batch.push(wall_clock(), None, Some(value), &[]);
    batch.build()
}

/// Writes one batch with `acks=all` and a timeout of 3 s.
pub fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(topic_name(topic));
    let topics = vec![topic.with_partition_data(vec![data])];
    ProduceRequest::default().with_acks(-1).with_timeout_ms(3_000).with_topic_data(topics)
}

/// Reads up to 1 MiB of one partition, without a session and without waiting.
pub fn fetch_request(topic: &str, partition: i32, offset: i64) -> FetchRequest {
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(topic_name(topic));
    FetchRequest::default().with_topics(vec![topic.with_partitions(vec![wanted])])
}
