//! Share groups of the built daemon, with raw requests.

use crate::daemon::client::{batch, call, create_topic, produce};
use crate::daemon::{Daemon, PATIENCE, fresh_dir};
use crate::quotas::{AT_ONCE, USER, set_quota};
use flowstone_types::Uuid;
use flowstone_wire::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use flowstone_wire::messages::share::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, AskedGroup,
};
use flowstone_wire::messages::{self as m, GroupId};
use flowstone_wire::{ErrorCode, string, topic_name};
use rustix::process::Signal;
use std::net::TcpStream;
use std::ops::RangeInclusive;
use std::thread::sleep;
use std::time::{Duration, Instant};

const KEYS: [&str; 4] = [
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "share.coordinator.state.topic.prune.interval.ms=50",
    "group.share.max.share.sessions=2",
];
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

fn until<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        if let Some(done) = attempt() {
            return done;
        }
        assert!(Instant::now() < end, "it never happens");
        sleep(Duration::from_millis(10));
    }
}

fn group() -> GroupId {
    GroupId(string("g"))
}

/// Sets the start offset of "t"-0. Returns the topic's id.
fn reset(stream: &mut TcpStream, offset: i64) -> Uuid {
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
    let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name("t"));
    let request = m::AlterShareGroupOffsetsRequest::default()
        .with_group_id(group())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    until(|| {
        call(stream, 0, &m::FindCoordinatorRequest::default().with_key(string("g")));
        let topic = call(stream, 0, &request).unwrap().responses.pop()?;
        (topic.partitions[0].error_code == 0).then_some(topic.topic_id)
    })
}

/// The start offset and the lag of the group's first partition.
fn progress(stream: &mut TcpStream) -> Option<(i64, i64)> {
    let groups = vec![AskedGroup { group_id: "g".into(), topics: None, ..Default::default() }];
    let request = m::DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    let group =
        until(|| call(stream, 1, &request).unwrap().groups.pop().filter(|it| it.error_code == 0));
    group.topics.first().map(|topic| (topic.partitions[0].start_offset, topic.partitions[0].lag))
}

/// A consumer of "t"-0 with a connection of its own.
struct Consumer {
    stream: TcpStream,
    member: &'static str,
    topic: Uuid,
    epoch: i32,
}

impl Consumer {
    fn new(daemon: &Daemon, member: &'static str, topic: Uuid) -> Self {
        Self { stream: daemon.connect(), member, topic, epoch: 0 }
    }

    fn topics(&self, batches: Vec<AcknowledgementBatch>) -> Vec<AcknowledgedTopic> {
        let partitions = vec![AcknowledgedPartition { batches, ..Default::default() }];
        vec![AcknowledgedTopic { topic_id: self.topic, partitions, ..Default::default() }]
    }

    fn ask(&mut self, max_records: i32, max_wait_ms: i32) -> m::ShareFetchResponse {
        let request = m::ShareFetchRequest {
            group_id: Some("g".into()),
            member_id: Some(self.member.into()),
            session_epoch: self.epoch,
            max_wait_ms,
            max_records,
            topics: self.topics(Vec::new()),
            ..Default::default()
        };
        let response = call(&mut self.stream, 2, &request).unwrap();
        self.epoch += i32::from(response.error_code == 0);
        response
    }

    /// Waits for records. Returns their offsets and delivery counts.
    fn fetch(&mut self, max_records: i32) -> Vec<(RangeInclusive<i64>, i16)> {
        let partition = until(|| {
            let partition = self.ask(max_records, 600_000).responses.pop()?.partitions.pop()?;
            Some(partition).filter(|it| it.error_code == 0)
        });
        let ranges = partition.acquired_records.iter();
        let ranges: Vec<_> =
            ranges.map(|it| (it.first_offset..=it.last_offset, it.delivery_count)).collect();
        let batches = ranges[ranges.len() - 1].0.end() - ranges[0].0.start() + 1;
        assert_eq!(
            partition.records.len(),
            batches as usize * batch(600).len(),
            "no batch beyond them"
        );
        ranges
    }

    fn acknowledge(&mut self, offsets: RangeInclusive<i64>, kind: i8) -> i16 {
        let (first_offset, last_offset) = offsets.into_inner();
        let batch = AcknowledgementBatch {
            first_offset,
            last_offset,
            types: vec![kind],
            ..Default::default()
        };
        let request = m::ShareAcknowledgeRequest {
            group_id: Some("g".into()),
            member_id: Some(self.member.into()),
            session_epoch: self.epoch,
            topics: self.topics(vec![batch]),
            ..Default::default()
        };
        self.epoch += 1;
        call(&mut self.stream, 2, &request).unwrap().responses[0].partitions[0].error_code
    }
}

#[test]
fn acknowledgements_and_delivery_counts_survive_a_kill() {
    let dir = fresh_dir("share-groups");
    let daemon = Daemon::dev(&dir, &KEYS);
    let mut admin = daemon.connect();
    create_topic(&mut admin, "t", 1);
    (0..8).for_each(|_| produce(&mut admin, "t", &[(0, batch(600))]).unwrap());
    let topic = reset(&mut admin, 0);
    let [mut anna, mut ben, mut third] =
        ["anna", "ben", "third"].map(|id| Consumer::new(&daemon, id, topic));
    assert_eq!((anna.fetch(4), ben.fetch(2)), (vec![(0..=3, 1)], vec![(4..=5, 1)]));
    assert_eq!(third.ask(1, 0).error_code, ErrorCode::ShareSessionLimitReached as i16);
    assert_eq!(ben.acknowledge(3..=4, ACCEPT), ErrorCode::InvalidRecordState as i16);
    for (offsets, kind) in [(0..=0, ACCEPT), (1..=1, RELEASE), (2..=3, ACCEPT)] {
        assert_eq!(anna.acknowledge(offsets, kind), 0);
    }
    assert_eq!(progress(&mut admin), Some((1, 5)));
    assert_eq!(
        daemon.count(
            "kafka_server_sharegroupmetrics_recordacknowledgements_total{acktype=\"Accept\"}"
        ),
        3
    );

    // A fetch that waits gets the records of a connection that ends, and then a new record.
    assert_eq!(anna.fetch(9), [(1..=1, 2), (6..=7, 1)]);
    drop(ben);
    assert_eq!(anna.fetch(9), [(4..=5, 2)]);
    assert_eq!(anna.acknowledge(4..=6, ACCEPT), 0);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| third.fetch(9));
        daemon.wait_for_metric("kafka_server_sharesessioncache_sharesessionscount", |count| {
            count > 1.0
        });
        produce(&mut admin, "t", &[(0, batch(600))]).unwrap();
        assert_eq!(waiting.join().unwrap(), [(8..=8, 1)]);
    });

    let log_start = "kafka_log_log_logstartoffset{topic=\"__share_group_state\",partition=\"0\"}";
    daemon.wait_for_metric(log_start, |offset| offset > 0.0);
    daemon.end_by(Signal::KILL);
    let daemon = Daemon::dev(&dir, &KEYS);
    let mut admin = daemon.connect();
    let mut anna = Consumer::new(&daemon, "anna", topic);
    assert_eq!(anna.fetch(9), [(1..=1, 2), (7..=8, 1)]);

    // A reset takes effect although a lost member keeps its session.
    reset(&mut admin, 6);
    assert_eq!(Consumer::new(&daemon, "ben", topic).fetch(9), [(6..=8, 1)]);
    let delete = m::DeleteGroupsRequest::default().with_groups_names(vec![group()]);
    assert_eq!(call(&mut admin, 1, &delete).unwrap().results[0].error_code, 0);
    assert_eq!(progress(&mut admin), None);
    drop(anna);
    daemon.wait_for_metric("kafka_server_sharesessioncache_sharepartitionscount", |count| {
        count < 1.0
    });
}

#[test]
fn a_new_connection_acquires_nothing_above_the_quota() {
    let keys = [&KEYS[..], &[AT_ONCE, "quota.window.size.seconds=3600"]].concat();
    let daemon = Daemon::dev(&fresh_dir("share-quota"), &keys);
    let mut admin = daemon.connect();
    create_topic(&mut admin, "t", 1);
    (0..2).for_each(|_| produce(&mut admin, "t", &[(0, batch(600))]).unwrap());
    let topic = reset(&mut admin, 0);
    set_quota(&daemon, USER, "consumer_byte_rate", 1.0);
    let [mut anna, mut ben] = ["anna", "ben"].map(|id| Consumer::new(&daemon, id, topic));
    assert_eq!(anna.fetch(9), [(0..=0, 1)], "a first batch may exceed the quota");
    let refused = ben.ask(9, 600_000);
    assert!(refused.responses[0].partitions[0].acquired_records.is_empty(), "{refused:?}");
    assert!(refused.throttle_time_ms > 0);
    set_quota(&daemon, USER, "consumer_byte_rate", 1e9);
    assert_eq!(ben.fetch(9), [(1..=1, 1)], "no delivery was lost");
}
