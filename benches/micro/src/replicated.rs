//! The whole way of records with three replicas: from the producer through the followers to the consumer.

use std::time::Instant;

use anyhow::{Result, ensure};
use flowstone_wire::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use flowstone_wire::messages::{GroupId, OffsetCommitRequest};
use flowstone_wire::{Uuid, string};

use crate::broker::{Broker, OFFSET_COMMIT_VERSION, until};
use crate::daemon::Daemon;
use crate::load::{COUNTED_REQUESTS, Load, Shape};

/// The requests of one count, for nodes that run at their own speed.
const NATIVE_REQUESTS: usize = 3_000;
const GROUP: &str = "micro";
/// The consumer reads the answer to a commit once it has sent so many more.
const COMMITS_IN_FLIGHT: usize = 60;

const PARTITION_READS: [&str; 2] =
    ["brokertopicmetrics_totalfetchrequests_total", "{topic=\"counted-"];
const FOLLOWER_FETCHES: [&str; 2] = ["requestmetrics_requests_total", "\"FetchFollower\""];

/// What all brokers do for one record.
#[derive(Clone, Copy)]
pub struct Counts {
    pub instructions: u64,
    pub allocations: u64,
    /// How often a fetch looks at a partition, with or without records to read.
    pub reads: u64,
}

/// Counts under callgrind.
pub fn count(daemon: &mut Daemon, shape: Shape) -> Result<Counts> {
    let mut load = Load::new(daemon, shape)?;
    let reads = daemon.metric(&PARTITION_READS)?;
    let fetches = daemon.metric(&FOLLOWER_FETCHES)?;
    let instructions = daemon.count(|| load.repeat(COUNTED_REQUESTS))?.instructions;
    let reads = daemon.metric(&PARTITION_READS)? - reads;
    let fetches = (daemon.metric(&FOLLOWER_FETCHES)? - fetches) / COUNTED_REQUESTS as f64;
    // A follower whose flush takes more than 5 ms fetches twice. That raises all counts.
    println!("# {fetches:.1} fetches of followers and voters for a request; at least 2 are needed");
    let all = (COUNTED_REQUESTS * shape.records) as u64;
    Ok(Counts {
        instructions: instructions / all,
        allocations: daemon.allocations()? / all,
        reads: (reads / all as f64).round() as u64,
    })
}

/// See [`Load::nanos`]. It also prints the reads and fetches, which depend on the timers at this speed.
pub fn nanos(daemon: &mut Daemon, shape: Shape) -> Result<u64> {
    let mut load = Load::new(daemon, shape)?;
    let nanos = load.nanos(daemon)?;
    let records = load.sent() as f64;
    let reads = daemon.metric(&PARTITION_READS)? / records;
    let fetches = daemon.metric(&FOLLOWER_FETCHES)? / records * shape.records as f64;
    println!("# {reads:.1} reads of a partition for a record; {fetches:.1} fetches for a request");
    Ok(nanos)
}

/// The followers' fetches with an offset commit after each fetch of the consumer, in percent of those without commits.
pub fn fetches_with_commits(daemon: &mut Daemon, shape: Shape) -> Result<u64> {
    let mut load = Load::new(daemon, shape)?;
    let mut committer = Committer::new(daemon.connect()?.coordinator(GROUP)?, load.topic())?;
    let first = daemon.metric(&FOLLOWER_FETCHES)?;
    load.repeat(NATIVE_REQUESTS)?;
    let second = daemon.metric(&FOLLOWER_FETCHES)?;
    let began = Instant::now();
    for _ in 0..NATIVE_REQUESTS {
        load.repeat(1)?;
        committer.commit(load.first_offset())?;
    }
    let rate = NATIVE_REQUESTS as f64 / began.elapsed().as_secs_f64();
    let third = daemon.metric(&FOLLOWER_FETCHES)?;
    println!("# {rate:.0} requests a second; commits share a round every 10 ms");
    Ok(((third - second) * 100.0 / (second - first)).round() as u64)
}

/// Commits the offset of one partition, and does not wait for the answers.
struct Committer {
    broker: Broker,
    topic: Uuid,
    unanswered: usize,
}

impl Committer {
    fn new(broker: Broker, topic: Uuid) -> Result<Self> {
        let mut committer = Self { broker, topic, unanswered: 0 };
        until("the coordinator has loaded", || {
            committer.send(0)?;
            Ok((committer.receive()? == 0).then_some(()))
        })?;
        Ok(committer)
    }

    fn commit(&mut self, offset: i64) -> Result<()> {
        self.send(offset)?;
        if self.unanswered > COMMITS_IN_FLIGHT {
            let code = self.receive()?;
            ensure!(code == 0, "a commit failed with error {code}");
        }
        Ok(())
    }

    fn send(&mut self, offset: i64) -> Result<()> {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_topic_id(self.topic);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(string(GROUP)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        self.unanswered += 1;
        self.broker.send(&request, OFFSET_COMMIT_VERSION)
    }

    /// Returns the error code of the oldest commit.
    fn receive(&mut self) -> Result<i16> {
        self.unanswered -= 1;
        let response = self.broker.receive::<OffsetCommitRequest>(OFFSET_COMMIT_VERSION)?;
        Ok(response.topics[0].partitions[0].error_code)
    }
}
