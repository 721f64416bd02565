//! Single records in partition 0 of a topic, for scenarios that must know where each one is.

use std::time::Duration;

use anyhow::{Context, ensure};
use flowstone_batch::{Limits, batches, records};
use flowstone_client::Error;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::ProduceRequest;

use super::admin;
use crate::client::{
    Client, PRODUCE_VERSION, Produced, Wanted, fetch, offsets, plain_batch, produce_request,
    produced,
};
use crate::stage::Cluster;

/// Who must have a record before it is acknowledged.
#[derive(Clone, Copy, Debug)]
pub enum Acks {
    Leader = 1,
    All = -1,
}

/// A produce of one record, which the broker answers within a second.
pub fn request(topic: &str, value: &str, acks: Acks) -> ProduceRequest {
    let records = plain_batch(&[value.as_bytes()]);
    produce_request(topic, 0, records).with_acks(acks as i16).with_timeout_ms(1_000)
}

/// Sends one record, once.
pub fn send(client: &mut Client, topic: &str, value: &str, acks: Acks) -> Result<Produced, Error> {
    Ok(produced(&client.ask(PRODUCE_VERSION, &request(topic, value, acks))?))
}

/// Sends one record to the leader until it is acknowledged. Returns its offset.
pub fn write(cluster: &mut Cluster, topic: &str, value: &str, acks: Acks) -> anyhow::Result<i64> {
    cluster.until(&format!("{topic}-0 to take {value:?}"), |cluster| {
        let answer = send(&mut to_leader(cluster, topic)?, topic, value, acks)?;
        ensure!(answer.code == ErrorCode::None, "{}", answer.code);
        Ok(answer.base_offset)
    })
}

/// A connection to the leader, if it is awake.
pub fn to_leader(cluster: &Cluster, topic: &str) -> anyhow::Result<Client> {
    let state = admin::state(cluster, topic)?;
    let leader = state.leader.filter(|id| cluster.is_awake(*id));
    admin::connect(cluster, leader.with_context(|| format!("{state:?}"))?)
}

/// A record as consumers get it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// Of the leader that appended it.
    pub epoch: i32,
    pub value: String,
}

/// All committed records, by their offset.
pub fn read(cluster: &mut Cluster, topic: &str) -> anyhow::Result<Vec<Stored>> {
    cluster.until(&format!("{topic}-0 to be read"), |cluster| {
        let mut client = to_leader(cluster, topic)?;
        let (_, end) = offsets(&mut client, topic, 0)?.map_err(anyhow::Error::msg)?;
        let mut log = Vec::new();
        while (log.len() as i64) < end {
            let offset = log.len() as i64;
            let wait = Duration::ZERO;
            let wanted = Wanted { partition: 0, offset, bytes_max: 1 << 20, wait };
            let answer = fetch(&mut client, topic, wanted)?;
            ensure!(!answer.records.is_empty(), "nothing at {offset} of {end}: {}", answer.code);
            for batch in batches(&answer.records) {
                let (_, header, bytes) = batch?;
                let batch = answer.records.slice_ref(bytes);
                for record in records(&batch, &Limits::default())? {
                    let record = record?;
                    ensure!(record.offset.0 == log.len() as i64, "offset {} is missing", log.len());
                    let value = String::from_utf8_lossy(&record.value.unwrap_or_default()).into();
                    log.push(Stored { epoch: header.leader_epoch.0, value });
                }
            }
        }
        Ok(log)
    })
}

/// Records that were acknowledged with acks=all.
pub struct Promised {
    topic: &'static str,
    records: Vec<(i64, String)>,
}

impl Promised {
    /// None yet.
    pub fn new(topic: &'static str) -> Self {
        Self { topic, records: Vec::new() }
    }

    /// One more.
    pub fn write(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let value = format!("promised {}", self.records.len());
        self.records.push((write(cluster, self.topic, &value, Acks::All)?, value));
        Ok(())
    }

    /// Writes one more, so that all in-sync replicas have the whole log. Each must be at its offset then. Returns the log.
    pub fn check(&mut self, cluster: &mut Cluster) -> anyhow::Result<Vec<Stored>> {
        self.write(cluster)?;
        let log = read(cluster, self.topic)?;
        for (offset, value) in &self.records {
            let found = log.get(*offset as usize);
            let is_there = found.is_some_and(|found| found.value == *value);
            ensure!(
                is_there,
                "{}-0: {value:?} was acknowledged at {offset}; there is {found:?}",
                self.topic
            );
        }
        Ok(log)
    }
}
