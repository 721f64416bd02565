//! Clients of the consumer protocol, and a model of Kafka's loader.

use crate::harness::{Coordinator, GROUP, TOPIC_ID};
use flowstone_coordinators::{
    Answer, Beat, Config, ConsumerConfig, ConsumerHeartbeat, DescribedConsumerGroup, Error,
    Failure, Record, Request, ResolvedRegex, Text, TopicPartitions,
};
use flowstone_types::Uuid;
use std::collections::BTreeSet;

/// The defaults, but each change gets its target assignment at once.
pub fn config() -> Config {
    let consumer = ConsumerConfig { assignment_interval_ms: 0, ..ConsumerConfig::default() };
    Config { consumer, ..Config::default() }
}

/// A coordinator with a topic "t" of so many partitions.
pub fn with_topic(partitions: i32) -> Coordinator {
    with_config(partitions, |_| {})
}

pub fn with_config(partitions: i32, change: impl FnOnce(&mut ConsumerConfig)) -> Coordinator {
    let mut config = config();
    change(&mut config.consumer);
    let mut c = Coordinator::with(config);
    c.cluster.add("t", TOPIC_ID, partitions);
    c
}

/// A heartbeat that changes nothing.
pub fn beat(member: &str, epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        version: 1,
        group: GROUP.into(),
        member: member.into(),
        epoch,
        instance: None,
        rack: None,
        rebalance_timeout_ms: None,
        topics: None,
        regex: None,
        assignor: None,
        owned: None,
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        fresh: 0x1234,
    }
}

pub fn joining(member: &str, topics: &[&str]) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        rebalance_timeout_ms: Some(300_000),
        topics: Some(names(topics)),
        owned: Some(Vec::new()),
        ..beat(member, 0)
    }
}

pub fn names(topics: &[&str]) -> BTreeSet<Text> {
    topics.iter().map(|name| Text::from(*name)).collect()
}

/// The requests of consumer groups.
pub trait Consumers {
    fn beat(&mut self, request: ConsumerHeartbeat) -> Result<Beat, Failure>;
    fn resolve(&mut self, regex: &str, topics: &[&str]);
    fn describe_consumers(&mut self) -> Result<DescribedConsumerGroup, Failure>;

    fn beat_error(&mut self, request: ConsumerHeartbeat) -> Error {
        self.beat(request).expect_err("should be refused").error
    }

    fn consumer_group(&mut self) -> DescribedConsumerGroup {
        self.describe_consumers().expect("a consumer group")
    }
}

impl Consumers for Coordinator {
    fn beat(&mut self, request: ConsumerHeartbeat) -> Result<Beat, Failure> {
        let id = self.ask(Request::ConsumerHeartbeat(request.into()));
        match self.take(id) {
            Some(Answer::ConsumerHeartbeat(result)) => result,
            other => panic!("no answer to a ConsumerGroupHeartbeat: {other:?}"),
        }
    }

    fn resolve(&mut self, regex: &str, topics: &[&str]) {
        let group = GROUP.into();
        let regex = regex.into();
        let version = self.cluster.version;
        self.ask(Request::ResolveRegex(ResolvedRegex {
            group,
            regex,
            topics: names(topics),
            version,
        }));
    }

    fn describe_consumers(&mut self) -> Result<DescribedConsumerGroup, Failure> {
        let id = self.ask(Request::DescribeConsumers(vec![GROUP.into()]));
        match self.take(id) {
            Some(Answer::DescribeConsumers(mut groups)) => groups.remove(0),
            other => panic!("no answer to a ConsumerGroupDescribe: {other:?}"),
        }
    }
}

/// A client that takes and revokes partitions at once, and reports that in its next heartbeat.
#[derive(Clone, Debug)]
pub struct Consumer {
    /// The request with which it joins.
    pub join: ConsumerHeartbeat,
    pub epoch: i32,
    pub owned: TopicPartitions,
}

impl Consumer {
    pub fn new(join: ConsumerHeartbeat) -> Self {
        Self { join, epoch: 0, owned: Vec::new() }
    }

    pub fn join(c: &mut Coordinator, member: &str, topics: &[&str]) -> Self {
        Self::join_with(c, joining(member, topics))
    }

    pub fn join_with(c: &mut Coordinator, join: ConsumerHeartbeat) -> Self {
        let mut consumer = Self::new(join);
        consumer.beat(c).expect("joins");
        consumer
    }

    /// A heartbeat with all fields.
    pub fn request(&self) -> ConsumerHeartbeat {
        ConsumerHeartbeat {
            epoch: self.epoch,
            owned: Some(self.owned.clone()),
            ..self.join.clone()
        }
    }

    pub fn beat(&mut self, c: &mut Coordinator) -> Result<Beat, Failure> {
        c.beat(self.request()).inspect(|answer| self.obey(answer))
    }

    pub fn obey(&mut self, answer: &Beat) {
        self.epoch = answer.epoch;
        self.owned = answer.assignment.clone().expect("a full request gets the assignment");
    }

    /// The indexes of its partitions, topic by topic.
    pub fn indexes(&self) -> Vec<i32> {
        self.partitions().map(|(_, index)| index).collect()
    }

    pub fn partitions(&self) -> impl Iterator<Item = (Uuid, i32)> {
        self.owned.iter().flat_map(|(topic, indexes)| indexes.iter().map(|index| (*topic, *index)))
    }
}

/// All send heartbeats until the group is stable: one round to get a target, one to revoke, one to take over.
pub fn settle(c: &mut Coordinator, consumers: &mut [&mut Consumer]) {
    for _ in 0..4 {
        for consumer in consumers.iter_mut() {
            consumer.beat(c).expect("a member");
        }
    }
    assert_eq!(c.consumer_group().state, "Stable");
}

/// Makes the checks of Kafka's `GroupMetadataManager.replay` on the records of one group.
pub fn assert_kafka_loads(log: &[Record]) {
    let mut live: BTreeSet<&[u8]> = BTreeSet::new();
    let mut is_consumer = false;
    for (at, Record { key, value }) in log.iter().enumerate() {
        let has = |kind: u8| live.iter().any(|key| key[1] == kind);
        let of_member = |kind: u8| live.contains([&[0, kind], &key[2..]].concat().as_slice());
        let allowed = match (key[1], value.is_some()) {
            (1, _) => true,
            (2, _) => !is_consumer,
            _ if has(2) => false,
            (5, false) => !of_member(8) && !of_member(7),
            (6, false) => !has(7),
            (3, false) => !has(5) && !has(6) && !has(7),
            _ => true,
        };
        assert!(allowed, "Kafka refuses record {at}, of type {}", key[1]);
        if value.is_some() {
            is_consumer |= key[1] > 2;
            live.insert(key);
        } else {
            is_consumer &= key[1] != 3;
            live.remove(&key[..]);
        }
    }
}
