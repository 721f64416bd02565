//! Consumer groups of the built daemon, as clients see them.

use crate::daemon::client::{batch, create_topic, produce, produce_body};
use crate::daemon::{Daemon, PATIENCE, ask, fresh_dir};
use rustix::process::{Signal, kill_process};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const METADATA: i16 = 3;
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const HEARTBEAT: i16 = 12;
const SYNC_GROUP: i16 = 14;

/// What a coordinator answers to a member that it does not know. While it reads its log, it answers every heartbeat
/// with 0, as Kafka does.
const UNKNOWN_MEMBER_ID: i16 = 25;

/// A request's body, field by field.
#[derive(Default, Clone)]
struct Body(Vec<u8>);

impl Body {
    fn text(mut self, text: &str) -> Self {
        self.0.extend((text.len() as i16).to_be_bytes());
        self.0.extend(text.as_bytes());
        self
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend((bytes.len() as i32).to_be_bytes());
        self.0.extend(bytes);
        self
    }

    fn int(mut self, number: i32) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    fn long(mut self, number: i64) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }
}

fn short_at(answer: &[u8], at: usize) -> i16 {
    i16::from_be_bytes(answer[at..at + 2].try_into().unwrap())
}

/// Waits until the group's coordinator answers.
fn find_coordinator(stream: &mut TcpStream, group: &str) {
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        ask(stream, FIND_COORDINATOR, 0, &Body::default().text(group).0).unwrap();
        let heartbeat = Body::default().text(group).int(1).text("nobody").0;
        let answer = ask(stream, HEARTBEAT, 0, &heartbeat).unwrap();
        if short_at(&answer, 0) == UNKNOWN_MEMBER_ID {
            return;
        }
        sleep(Duration::from_millis(20));
    }
    panic!("no coordinator");
}

/// Joins a new group. Returns the member's id.
fn join_alone(stream: &mut TcpStream, group: &str, session_ms: i32) -> String {
    let join =
        Body::default().text(group).int(session_ms).int(session_ms).text("").text("consumer");
    let answer = ask(stream, JOIN_GROUP, 1, &join.int(1).text("range").bytes(b"").0);
    let answer = answer.unwrap();
    // Error, generation, protocol, leader, member.
    assert_eq!((short_at(&answer, 0), &answer[6..13]), (0, &b"\0\x05range"[..]));
    let len = short_at(&answer, 13) as usize;
    String::from_utf8(answer[15..15 + len].to_vec()).unwrap()
}

/// A virtual machine that is moved stands still for longer than a session; the heartbeats of its
/// clients lie in its sockets when it goes on.
#[test]
fn timing_a_pause_of_the_process_ends_no_session() {
    const SESSION_MS: i32 = 3_000;
    let set = ["group.min.session.timeout.ms=100", "group.initial.rebalance.delay.ms=0"];
    let daemon = Daemon::dev(&fresh_dir("pause"), &set);
    let mut members = Vec::new();
    for group in 0..10 {
        let group = format!("g{group}");
        let mut stream = daemon.connect();
        find_coordinator(&mut stream, &group);
        let member = join_alone(&mut stream, &group, SESSION_MS);
        let place = Body::default().text(&group).int(1).text(&member);
        let sync = place.clone().int(1).text(&member).bytes(b"all");
        assert_eq!(short_at(&ask(&mut stream, SYNC_GROUP, 0, &sync.0).unwrap(), 0), 0);
        members.push((stream, place));
        for (stream, place) in &mut members {
            assert_eq!(short_at(&ask(stream, HEARTBEAT, 0, &place.0).unwrap(), 0), 0);
        }
    }
    kill_process(daemon.pid(), Signal::STOP).unwrap();
    for (stream, place) in &mut members {
        let mut frame = Vec::from((place.0.len() as i32 + 10).to_be_bytes());
        frame.extend([0, HEARTBEAT as u8, 0, 0, 0, 0, 0, 7, 0xff, 0xff]);
        frame.extend(&place.0);
        stream.write_all(&frame).unwrap();
    }
    sleep(Duration::from_millis(SESSION_MS as u64 + 2_000));
    kill_process(daemon.pid(), Signal::CONT).unwrap();
    for (stream, _) in &mut members {
        let mut answer = [0; 10];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(short_at(&answer, 8), 0, "thrown out");
    }
}

/// Its members join again and again, and their clients do not say why.
#[test]
fn a_group_whose_record_is_too_large_is_named_in_the_log() {
    let set = ["message.max.bytes=2000", "group.initial.rebalance.delay.ms=0"];
    let mut daemon = Daemon::dev(&fresh_dir("large-group"), &set);
    let mut stream = daemon.connect();
    find_coordinator(&mut stream, "g");
    let member = join_alone(&mut stream, "g", 10_000);
    let sync =
        Body::default().text("g").int(1).text(&member).int(1).text(&member).bytes(&[0; 3000]);
    assert_eq!(short_at(&ask(&mut stream, SYNC_GROUP, 0, &sync.0).unwrap(), 0), -1);
    let line = daemon.line("a record of this group does not fit");
    assert_eq!((line["group"].as_str(), line["limit"].as_u64()), (Some("g"), Some(2000)));
}

fn bytes_of(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap();
    files.map(|file| file.unwrap().metadata().map_or(0, |metadata| metadata.len())).sum()
}

/// Each start reads the whole log of offsets, so it must not grow with the commits.
#[test]
fn the_log_of_offsets_stays_short_and_loses_none() {
    const PARTITIONS: i32 = 30;
    let data = fresh_dir("offsets");
    let set = [
        "offsets.topic.num.partitions=1",
        "offsets.topic.segment.bytes=1048576",
        "num.partitions=30",
        "log.retention.check.interval.ms=500",
        "log.segment.delete.delay.ms=0",
    ];
    let daemon = Daemon::dev(&data, &set);
    let mut stream = daemon.connect();
    find_coordinator(&mut stream, "g");
    let commit = |group: &str, offset: i64, note: &str| {
        let body = Body::default().text(group).int(-1).text("").long(-1).int(1).text("t");
        let one = |body: Body, partition| body.int(partition).long(offset).text(note);
        (0..PARTITIONS).fold(body.int(PARTITIONS), one).0
    };
    let code = |answer: &[u8]| short_at(answer, answer.len() - 2);
    // The first ones ask for the topic, which is made meanwhile.
    while code(&ask(&mut stream, OFFSET_COMMIT, 2, &commit("quiet", 5, "")).unwrap()) != 0 {
        ask(&mut stream, METADATA, 1, &Body::default().int(1).text("t").0).unwrap();
        sleep(Duration::from_millis(20));
    }
    let note = "n".repeat(4_000);
    for offset in 1..=400 {
        let answer = ask(&mut stream, OFFSET_COMMIT, 2, &commit("busy", offset, &note)).unwrap();
        assert_eq!(code(&answer), 0);
    }
    // 48 MB of commits; what counts is 120 KB.
    let log = data.join("__consumer_offsets-0");
    let until = Instant::now() + PATIENCE;
    while bytes_of(&log) > 12 << 20 {
        assert!(Instant::now() < until, "{} bytes are left", bytes_of(&log));
        sleep(Duration::from_millis(100));
    }
    daemon.end_by(Signal::KILL);

    let daemon = Daemon::dev(&data, &set);
    let mut stream = daemon.connect();
    for (group, offset) in [("quiet", 5_i64), ("busy", 400)] {
        find_coordinator(&mut stream, group);
        let body = Body::default().text(group).int(1).text("t").int(PARTITIONS);
        let answer = ask(&mut stream, OFFSET_FETCH, 1, &(0..PARTITIONS).fold(body, Body::int).0);
        // Behind the lengths and the topic's name: partition, offset, note, error.
        let mut rest = &answer.unwrap()[4 + 3 + 4..];
        for partition in 0..PARTITIONS {
            let len = short_at(rest, 12) as usize;
            let found = i64::from_be_bytes(rest[4..12].try_into().unwrap());
            assert_eq!((found, short_at(rest, 14 + len)), (offset, 0), "{group} {partition}");
            rest = &rest[16 + len..];
        }
    }
}

/// Commits an offset for each partition of `t`.
fn commit(stream: &mut TcpStream, group: &str, offsets: &[i64]) {
    find_coordinator(stream, group);
    let body = Body::default().text(group).int(-1).text("").long(-1);
    let mut body = body.int(1).text("t").int(offsets.len() as i32);
    for (partition, offset) in offsets.iter().enumerate() {
        body = body.int(partition as i32).long(*offset).text("");
    }
    let answer = ask(stream, OFFSET_COMMIT, 2, &body.0).unwrap();
    assert_eq!(short_at(&answer, answer.len() - 2), 0);
}

/// kafka_exporter's names, so that its boards and alerts work without it.
#[test]
fn metrics_tell_how_far_a_group_is_behind() {
    let daemon = Daemon::dev(&fresh_dir("lag"), &["flowstone.shards=2"]);
    let mut stream = daemon.connect();
    create_topic(&mut stream, "t", 2);
    for _ in 0..3 {
        produce(&mut stream, "t", &[(0, batch(10)), (1, batch(10))]).unwrap();
    }
    commit(&mut stream, "g", &[1, 3]);
    let of = |name: &str, labels: &str| daemon.count(&format!("kafka_{name}{{{labels}}}"));
    let group = r#"consumergroup="g",topic="t""#;
    assert_eq!(of("consumergroup_lag", &format!(r#"{group},partition="0""#)), 2);
    assert_eq!(of("consumergroup_lag", &format!(r#"{group},partition="1""#)), 0);
    assert_eq!(of("consumergroup_current_offset", &format!(r#"{group},partition="1""#)), 3);
    assert_eq!(of("consumergroup_lag_sum", group), 2);
    assert_eq!(of("consumergroup_current_offset_sum", group), 4);
    assert_eq!(of("consumergroup_members", r#"consumergroup="g""#), 0);
    assert_eq!(of("topic_partition_current_offset", r#"topic="t",partition="0""#), 3);
}

/// Clients that choose a new group id at each start would fill each scrape.
#[test]
fn too_many_committed_offsets_are_told_by_their_sums() {
    const PARTITIONS: usize = 500;
    const GROUPS: usize = 101;
    let daemon = Daemon::dev(&fresh_dir("many-offsets"), &["flowstone.shards=2"]);
    let mut stream = daemon.connect();
    create_topic(&mut stream, "t", PARTITIONS as i32);
    for group in 1..GROUPS {
        commit(&mut stream, &format!("g{group}"), &[1; PARTITIONS]);
    }
    // 50,000: as many as have series of their own.
    let series =
        r#"kafka_consumergroup_current_offset{consumergroup="g1",topic="t",partition="7"}"#;
    assert_eq!(daemon.count(series), 1);
    assert_eq!(daemon.count("flowstone_consumergroup_offsets_left_out"), 0);

    commit(&mut stream, "last", &[1; PARTITIONS]);
    let (_, text) = daemon.http("GET", "/metrics");
    assert!(!text.contains("\nkafka_consumergroup_current_offset{"));
    assert!(!text.contains("\nkafka_consumergroup_lag{"));
    let sum = r#"kafka_consumergroup_current_offset_sum{consumergroup="last",topic="t"}"#;
    assert_eq!(daemon.count(sum), PARTITIONS as u64);
    let left_out = daemon.count("flowstone_consumergroup_offsets_left_out");
    assert_eq!(left_out, (GROUPS * PARTITIONS) as u64);
}

/// Each group has series of its own, however few its offsets are.
#[test]
fn of_too_many_groups_only_those_with_members_have_series() {
    const GROUPS_MAX: u64 = 2_000;
    let set = ["offsets.topic.num.partitions=1", "group.initial.rebalance.delay.ms=0"];
    let daemon = Daemon::dev(&fresh_dir("many-groups"), &set);
    let mut stream = daemon.connect();
    create_topic(&mut stream, "t", 1);
    commit(&mut stream, "live", &[0]);
    let join = Body::default().text("live").int(600_000).int(600_000).text("").text("consumer");
    let answer = ask(&mut stream, JOIN_GROUP, 1, &join.int(1).text("range").bytes(b"").0).unwrap();
    assert_eq!(short_at(&answer, 0), 0);
    for group in 1..GROUPS_MAX {
        commit(&mut stream, &format!("gone{group}"), &[0]);
    }
    assert_eq!(daemon.count(r#"kafka_consumergroup_members{consumergroup="gone1"}"#), 0);
    assert_eq!(daemon.count("flowstone_consumergroups_left_out"), 0);

    commit(&mut stream, "gone", &[0]);
    let (_, text) = daemon.http("GET", "/metrics");
    assert!(!text.contains(r#"consumergroup="gone"#));
    assert!(text.contains(r#"kafka_consumergroup_lag{consumergroup="live","#));
    assert_eq!(daemon.count("flowstone_consumergroups_left_out"), GROUPS_MAX);
    let groups = "kafka_coordinator_group_groupmetadatamanager_numgroups";
    assert_eq!(daemon.count(groups), GROUPS_MAX + 1);
    assert_eq!(daemon.count(&format!("{groups}empty")), GROUPS_MAX);
}

/// The coordinator of a group leads few of the group's partitions, and asks the other brokers where theirs end.
#[test]
fn lag_includes_partitions_of_other_brokers() {
    const PRODUCE: i16 = 0;
    let dir = fresh_dir("lag-coordinator");
    let other = fresh_dir("lag-other");
    let first = Daemon::dev(&dir, &["offsets.topic.num.partitions=1"]);
    let mut stream = first.connect();
    find_coordinator(&mut stream, "g");
    let meta = std::fs::read_to_string(dir.join("meta.properties")).unwrap();
    let cluster = meta.lines().find(|line| line.starts_with("cluster.id=")).unwrap();
    let meta = format!("version=1\n{cluster}\nnode.id=2\ndirectory.id=vzCCK9tqRTSCejcJnN-61w\n");
    std::fs::write(other.join("meta.properties"), meta).unwrap();
    let mut command = crate::daemon::flowstoned(["--config"]);
    let file = format!(
        "process.roles=broker\nnode.id=2\ncontroller.listener.names=CONTROLLER\nlog.dirs={}\n\
         controller.quorum.bootstrap.servers={}\nlisteners=PLAINTEXT://127.0.0.1:0\n\
         flowstone.metrics.listener=127.0.0.1:0\nflowstone.shards=1\n",
        other.display(),
        first.controllers
    );
    std::fs::write(other.join("server.properties"), file).unwrap();
    command.arg(other.join("server.properties"));
    let second = Daemon::start(command);

    create_topic(&mut stream, "t", 2);
    let mut led = Vec::new();
    for partition in [0, 1] {
        let until = Instant::now() + PATIENCE;
        let mut brokers = [&first, &second].into_iter().enumerate().cycle();
        let leader = brokers.find(|(_, daemon)| {
            assert!(Instant::now() < until, "nobody leads partition {partition}");
            let body = produce_body("t", &[(partition, batch(10))]);
            let answer = ask(&mut daemon.connect(), PRODUCE, 3, &body).unwrap();
            short_at(&answer, 15) == 0 // Behind the counts, the name and the partition.
        });
        led.push(leader.unwrap().0);
    }
    assert_ne!(led[0], led[1], "each broker leads one");

    commit(&mut stream, "g", &[0, 0]);
    let group = r#"consumergroup="g",topic="t""#;
    assert_eq!(first.count(&format!("kafka_consumergroup_lag_sum{{{group}}}")), 2);
    let scrapes = [&first, &second].map(|daemon| daemon.http("GET", "/metrics").1).concat();
    for partition in [0, 1] {
        let lag = format!(r#"kafka_consumergroup_lag{{{group},partition="{partition}"}} 1"#);
        assert_eq!(scrapes.matches(&lag).count(), 1, "{lag}");
        let end = format!(r#"_partition_current_offset{{topic="t",partition="{partition}"}} 1"#);
        assert_eq!(scrapes.matches(&end).count(), 1, "{end}");
    }

    assert!(second.end_by(Signal::KILL).code().is_none());
    let (_, text) = first.http("GET", "/metrics");
    assert!(!text.contains("kafka_consumergroup_lag_sum{"), "it would be too small");
    assert_eq!(first.count(&format!("kafka_consumergroup_current_offset_sum{{{group}}}")), 0);
}
