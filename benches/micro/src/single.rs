//! Produces and fetches on one broker, one at a time: socket, handler, group commit and response.

use anyhow::{Result, ensure};
use bytes::Bytes;
use flowstone_micro::produce_request;
use flowstone_wire::Uuid;
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};

use crate::broker::{Broker, FETCH_VERSION, until};
use crate::daemon::Daemon;

/// Requests before the count. The journal and the memory pools are then in use.
const WARM_UP_REQUESTS: u64 = 300;

/// What is repeated: [`produce`] or [`fetch`].
pub type Api = fn(&mut Broker, Uuid, &Bytes) -> Result<()>;

/// The instructions of so many requests, to a topic of their own.
pub fn count(daemon: &mut Daemon, api: Api, batch: &Bytes, requests: u64) -> Result<u64> {
    let mut broker = daemon.connect()?;
    let topic = broker.create_topic(1, 1)?;
    let first = produce_request(topic, batch);
    until("the topic has a leader", || Ok((broker.produce(&first)? == 0).then_some(())))?;
    let mut repeat = |requests| (0..requests).try_for_each(|_| api(&mut broker, topic, batch));
    repeat(WARM_UP_REQUESTS)?;
    Ok(daemon.count(|| repeat(requests))?.instructions)
}

/// Appends the batch with `acks=all`.
pub fn produce(broker: &mut Broker, topic: Uuid, batch: &Bytes) -> Result<()> {
    let code = broker.produce(&produce_request(topic, batch))?;
    ensure!(code == 0, "a produce failed with error {code}");
    Ok(())
}

/// Reads the batch from memory, without a fetch session.
pub fn fetch(broker: &mut Broker, topic: Uuid, batch: &Bytes) -> Result<()> {
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic_id(topic).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_min_bytes(1).with_topics(vec![topic]);
    let response = broker.ask(&request, FETCH_VERSION)?;
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let bytes: usize = partitions.filter_map(|it| it.records.as_ref()).map(Bytes::len).sum();
    ensure!(bytes == batch.len(), "a fetch returned {bytes} bytes");
    Ok(())
}
