//! The audit log of the built daemon: what is in it, and that it can be proved after a kill and in several files.

use crate::daemon::client::{Fetch, batch, create_topic, produce};
use crate::daemon::{Daemon, PATIENCE, ask, complaint, flowstoned, fresh_dir, run};
use flowstone_audit::{Check, FileName, Found};
use flowstone_raft::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};
use flowstone_schema::Message;
use rustix::process::Signal;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DELETE_TOPICS: i16 = 20;
const DELETE_RECORDS: i16 = 21;
const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
const ALTER_CLIENT_QUOTAS: i16 = 49;
const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const LAST_LINE: &str = "flowstone_audit_last_line";

struct Log(PathBuf);

impl Log {
    fn start(&self, more: &[&str]) -> Daemon {
        let dir = format!("flowstone.audit.dir={}", self.0.join("audit").display());
        // The second interval since 1970. It ends in 2033.
        let long = "flowstone.audit.access.interval.ms=1000000000000";
        Daemon::dev(&self.0.join("data"), &[&[&*dir, long], more].concat())
    }

    /// Oldest first.
    fn files(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.0.join("audit")).unwrap();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        let name = |path: &Path| path.file_name().unwrap().to_str().unwrap().parse::<FileName>();
        assert!(paths.iter().all(|path| name(path).is_ok()), "{paths:?}");
        paths
    }

    /// Proves that the log is whole, and returns its lines.
    fn read(&self) -> (Found, Vec<Value>) {
        let mut check = Check::new(&[]);
        let mut lines = Vec::new();
        for (at, path) in self.files().into_iter().enumerate() {
            if at > 0 {
                check.next_file();
            }
            let text = std::fs::read_to_string(path).unwrap();
            for (place, line) in (1..).zip(text.lines()) {
                check.line(place, line.as_bytes()).unwrap();
                lines.extend(serde_json::from_str::<Value>(line));
            }
        }
        (check.finish().unwrap().unwrap(), lines)
    }
}

/// Waits until the log has so many lines.
fn wait_for(daemon: &Daemon, lines: u64) {
    let until = Instant::now() + PATIENCE;
    while daemon.count(LAST_LINE) < lines {
        assert!(Instant::now() < until, "{} lines", daemon.count(LAST_LINE));
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn of<'a>(lines: &'a [Value], field: &str) -> Vec<&'a str> {
    lines.iter().map(|line| line[field].as_str().unwrap_or_default()).collect()
}

#[test]
fn who_did_what_is_in_the_log() {
    let log = Log(fresh_dir("audit"));
    let daemon = log.start(&[]);
    let mut client = daemon.connect();
    create_topic(&mut client, "orders", 2);
    for _ in 0..3 {
        produce(&mut client, "orders", &[(0, batch(10)), (1, batch(10))]).unwrap();
        let from = &[("orders", 0, 0), ("orders", 1, 0)];
        assert_eq!(Fetch { from, ..Fetch::default() }.ask(&mut client).len(), 2);
    }
    // After the first second, the node looks at the clock, and connections forget their permissions.
    std::thread::sleep(Duration::from_millis(1500));
    produce(&mut daemon.connect(), "orders", &[(0, batch(10))]).unwrap();
    produce(&mut client, "orders", &[(0, batch(10))]).unwrap();
    assert_eq!(daemon.count("flowstone_audit_lost_total"), 0);
    drop(client);
    assert!(daemon.end_by(Signal::TERM).success());

    let (found, lines) = log.read();
    assert_eq!(of(&lines, "event"), ["start", "change", "access", "access", "stop"], "{lines:#?}");
    assert_eq!((found.first, found.last.number, found.torn), (1, 5, 0));
    let change = &lines[1];
    assert_eq!((&change["api"], &change["name"]), (&"CreateTopics".into(), &"orders".into()));
    assert!(change["details"].as_str().unwrap().starts_with("partitions=2"), "{change}");
    for line in &lines[1..4] {
        let who = ["principal", "address", "listener"].map(|field| line[field].as_str().unwrap());
        assert_eq!(who, ["User:ANONYMOUS", "127.0.0.1", "PLAINTEXT"]);
    }
    assert_eq!(of(&lines[2..4], "operation"), ["WRITE", "READ"]);
}

#[test]
fn denials_are_in_the_log() {
    let log = Log(fresh_dir("audit-denials"));
    let daemon = log.start(&[AUTHORIZER, "flowstone.audit.events=denials"]);
    let from = &[("a\"\n{", 0, 0)];
    let fetched = Fetch { from, max_wait_ms: 0, ..Fetch::default() }.ask(&mut daemon.connect());
    assert_eq!(fetched[0].error, 29, "TOPIC_AUTHORIZATION_FAILED");
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    let denied: Vec<&Value> = lines.iter().filter(|line| line["name"] == "a\"\n{").collect();
    assert_eq!(denied.len(), 1, "{lines:#?}");
    let what = ["event", "api", "operation", "resource"].map(|field| denied[0][field].as_str());
    assert_eq!(what, ["denied", "Fetch", "READ", "TOPIC"].map(Some));
}

/// The writer takes them in several turns.
#[test]
fn each_event_of_a_burst_is_counted() {
    const DENIALS: u64 = 1000;
    let log = Log(fresh_dir("audit-burst"));
    let daemon = log.start(&[AUTHORIZER, "flowstone.audit.events=denials"]);
    let from: Vec<_> = (0..DENIALS).map(|index| ("t", index as i32, 0)).collect();
    Fetch { from: &from, max_wait_ms: 0, ..Fetch::default() }.ask(&mut daemon.connect());
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    let denied = lines.iter().filter(|line| line["name"] == "t");
    let denied: Vec<&Value> = denied.map(|line| &line["number"]).collect();
    let repeated = lines.iter().filter(|line| denied.contains(&&line["line"]));
    let repeated: u64 = repeated.map(|line| line["count"].as_u64().unwrap()).sum();
    assert_eq!(denied.len() as u64 + repeated, DENIALS, "{lines:#?}");
}

#[test]
fn a_flood_of_denials_is_counted_and_hides_no_change() {
    let log = Log(fresh_dir("audit-flood"));
    let files = ["flowstone.audit.file.bytes=131072", "flowstone.audit.files=2"];
    let daemon = log.start(&[AUTHORIZER, files[0], files[1], "flowstone.audit.min.retention.ms=0"]);
    let names: Vec<_> = (0..200).map(|number| format!("{number}{}", "\u{1}".repeat(500))).collect();
    let from: Vec<_> = names.iter().map(|name| (name.as_str(), 0, 0)).collect();
    Fetch { from: &from, max_wait_ms: 0, ..Fetch::default() }.ask(&mut daemon.connect());
    assert!(daemon.end_by(Signal::TERM).success());
    let (found, lines) = log.read();
    assert_eq!(found.first, 1, "no file was removed");
    let denied = lines.iter().filter(|line| line["event"] == "denied").count() as u64;
    let suppressed = lines.iter().filter(|line| line["event"] == "suppressed");
    assert_eq!(denied + suppressed.map(|it| it["count"].as_u64().unwrap()).sum::<u64>(), 200);
}

/// A DeleteRecords request for these partitions and offsets of the topic `t`.
fn deletions(entries: &[(i32, i64)]) -> Vec<u8> {
    let mut body = [&b"\0\0\0\x01\0\x01t"[..], &(entries.len() as u32).to_be_bytes()].concat();
    for (partition, offset) in entries {
        body.extend(partition.to_be_bytes());
        body.extend(offset.to_be_bytes());
    }
    body.extend(i32::MAX.to_be_bytes()); // The timeout.
    body
}

#[test]
fn more_idle_entries_than_the_queue_holds_hide_no_deletion() {
    let log = Log(fresh_dir("audit-idle"));
    let daemon = log.start(&["flowstone.audit.events=changes"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 2);
    produce(&mut client, "t", &[(0, batch(10)), (1, batch(10))]).unwrap();
    let repeated = vec![(0, 0); 40_000];
    let unknown = (-40_000..0).map(|partition| (partition, 0)).collect();
    for (partition, mut entries) in [(0, repeated), (1, unknown)] {
        entries.push((partition, 1));
        ask(&mut client, DELETE_RECORDS, 0, &deletions(&entries)).unwrap();
    }
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    let mut deleted = of(&lines, "details");
    deleted.retain(|details| details.ends_with("before offset 1"));
    assert_eq!(deleted, ["partition 0 before offset 1", "partition 1 before offset 1"]);
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn array(items: &[Vec<u8>]) -> Vec<u8> {
    [&(items.len() as u32).to_be_bytes()[..], &items.concat()].concat()
}

fn set(key: &str, value: &str) -> Vec<u8> {
    [text(key), vec![0], text(value)].concat()
}

fn config_resource(kind: u8, name: &str, keys: &[Vec<u8>]) -> Vec<u8> {
    [vec![kind], text(name), array(keys)].concat()
}

/// The details of the successful changes that a request of version 0 causes on a node with the topic `t`.
fn successes(dir: &str, api: i16, body: &[Vec<u8>]) -> Vec<String> {
    let log = Log(fresh_dir(dir));
    let daemon = log.start(&["flowstone.audit.events=changes", "flowstone.shards=1"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    ask(&mut client, api, 0, &body.concat()).unwrap();
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, mut lines) = log.read();
    lines.retain(|line| line["event"] == "change" && line["error"].is_null());
    of(&lines[1..], "details").into_iter().map(str::to_owned).collect()
}

/// The request waits for the writer for three seconds at most.
#[test]
fn timing_more_idle_resources_than_the_queue_holds_hide_no_change() {
    let idle = (0..40_000).map(|group| config_resource(32, &group.to_string(), &[]));
    let all: Vec<_> = idle.chain([config_resource(2, "t", &[set("retention.ms", "1")])]).collect();
    let details = successes("audit-groups", INCREMENTAL_ALTER_CONFIGS, &[array(&all), vec![0]]);
    assert_eq!(details.last().unwrap(), "retention.ms=\"1\"");
}

#[test]
fn a_refused_entry_does_not_replace_the_details_of_a_change() {
    let unknown_operation = [text("segment.ms"), vec![9], text("1")].concat();
    let both =
        [set("retention.ms", "1"), unknown_operation].map(|key| config_resource(2, "t", &[key]));
    let details = successes("audit-twice", INCREMENTAL_ALTER_CONFIGS, &[array(&both), vec![0]]);
    assert_eq!(details, ["retention.ms=\"1\""]);
}

#[test]
fn unknown_keys_hide_no_change_of_a_broker() {
    let unknown = (0..70).map(|key| set(&format!("{key:0300}"), "1"));
    let keys: Vec<_> = unknown.chain([set("log.retention.ms", "1")]).collect();
    let body = [array(&[config_resource(4, "", &keys)]), vec![0]];
    let details = successes("audit-unknown", INCREMENTAL_ALTER_CONFIGS, &body);
    assert!(details[0].starts_with("log.retention.ms=\"1\""), "{}", details[0]);
}

#[test]
fn keys_of_listeners_that_do_not_exist_hide_no_change() {
    let key = |listener| text(&format!("listener.name.{listener:0300}.max.connections"));
    for (kind, name, real) in [(2, "t", "retention.ms"), (4, "", "log.retention.ms")] {
        let deletions = (0..70).map(|listener| [key(listener), vec![1, 255, 255]].concat());
        let keys: Vec<_> = deletions.chain([set(real, "1")]).collect();
        let body = [array(&[config_resource(kind, name, &keys)]), vec![0]];
        let details = successes("audit-listeners", INCREMENTAL_ALTER_CONFIGS, &body);
        assert!(details.concat().contains(&format!("{real}=\"1\"")), "{:?}", details.last());
    }
}

#[test]
fn an_unknown_key_hides_no_change_of_a_quota() {
    let keys = [&*"k".repeat(600), "producer_byte_rate"];
    let removals = keys.map(|key| [text(key), vec![0; 8], vec![1]].concat());
    let entry = [array(&[[text("user"), text("shop")].concat()]), array(&removals)].concat();
    let details = successes("audit-quota-key", ALTER_CLIENT_QUOTAS, &[array(&[entry]), vec![0]]);
    assert_eq!(details[0], "delete producer_byte_rate");
}

#[test]
fn a_refused_reassignment_does_not_hide_another_of_its_partition() {
    const ALTER_PARTITION_REASSIGNMENTS: i16 = 45;
    let to = |broker| vec![0, 0, 0, 0, 2, 0, 0, 0, broker, 0];
    // The header's tags, the timeout, and one topic with two entries.
    let body = [b"\0\x7f\0\0\0\x02\x02t\x03".to_vec(), to(1), to(9), vec![0, 0]];
    let details = successes("audit-moves", ALTER_PARTITION_REASSIGNMENTS, &body);
    assert_eq!(details, ["partition 0 to 1"]);
}

#[test]
fn the_log_has_what_was_done() {
    let log = Log(fresh_dir("audit-done"));
    let daemon = log.start(&["flowstone.audit.events=changes,access"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    produce(&mut client, "t", &[(0, batch(10))]).unwrap();
    let mut as_follower = Fetch { from: &[("t", 0, 0)], max_wait_ms: 0, ..Fetch::default() }.body();
    as_follower[..4].copy_from_slice(&7_i32.to_be_bytes());
    ask(&mut client, 1, 4, &as_follower).unwrap();

    ask(&mut client, DELETE_RECORDS, 0, &deletions(&[(0, 1), (0, 0)])).unwrap();

    let long = (0..200).map(|replica| format!("0:{replica}")).collect::<Vec<_>>().join(",");
    let keys = [set("leader.replication.throttled.replicas", &long), set("retention.ms", "1")];
    let body = [b"\0\0\0\x01\x02\0\x01t\0\0\0\x02", &keys.concat()[..], &[0]];
    ask(&mut client, INCREMENTAL_ALTER_CONFIGS, 0, &body.concat()).unwrap();

    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    assert_eq!(of(&lines[2..4], "operation"), ["WRITE", "READ"], "{lines:#?}");
    let details = of(&lines[4..], "details");
    assert_eq!((details[0], details[2]), ("partition 0 before offset 1", "retention.ms=\"1\""));
}

#[test]
fn one_request_causes_a_limited_number_of_lines() {
    let log = Log(fresh_dir("audit-parts"));
    let daemon = log.start(&["flowstone.audit.events=changes"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    let deletes =
        (0..200).flat_map(|key| [text(&format!("{key:0300}")), vec![1, 255, 255]].concat());
    let keys = [deletes.collect(), text("retention.ms"), vec![0], text("1")].concat();
    let resource = [b"\x02\0\x01t\0\0\0\xc9", &keys[..]].concat();
    // The second request names the topic a hundred times more, without keys, and is refused.
    for more in [0, 100] {
        let others = b"\x02\0\x01t\0\0\0\0".repeat(more);
        let body = [&(more as u32 + 1).to_be_bytes()[..], &others, &resource, &[0]].concat();
        ask(&mut client, INCREMENTAL_ALTER_CONFIGS, 0, &body).unwrap();
    }
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    assert!(of(&lines, "details")[2].starts_with("retention.ms=\"1\""), "{}", lines[2]);
    assert!(lines.len() <= 3 + 2 * 65, "{} lines", lines.len());
}

#[test]
fn a_changed_quota_is_named() {
    let log = Log(fresh_dir("audit-quota"));
    let daemon = log.start(&["flowstone.audit.events=changes"]);
    for validate_only in [1, 0] {
        // One entry, with one entity and one key, which is not removed.
        let entry = b"\0\0\0\x01\0\0\0\x01\0\x04user\0\x04shop\0\0\0\x01\0\x12producer_byte_rate";
        let body = [&entry[..], &7_f64.to_be_bytes(), &[0, validate_only]].concat();
        ask(&mut daemon.connect(), ALTER_CLIENT_QUOTAS, 0, &body).unwrap();
    }
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    assert_eq!(of(&lines, "event"), ["start", "change", "stop"], "{lines:#?}");
    let what = ["resource", "name", "details", "error"].map(|field| of(&lines, field)[1]);
    assert_eq!(what, ["QUOTA", "user=\"shop\"", "producer_byte_rate=7", ""]);
}

/// `kafka-metadata-quorum.sh --bootstrap-controller` asks for them on the listener for controllers.
#[test]
fn changes_of_voters_are_in_the_log() {
    fn ask_controller<M: Message>(daemon: &Daemon, request: &M) {
        let mut body = vec![0]; // The header has no tagged fields.
        request.encode(0, &mut body).unwrap();
        ask(&mut crate::daemon::connect(daemon.controllers), M::KEY, 0, &body).unwrap();
    }
    let log = Log(fresh_dir("audit-voters"));
    let daemon = log.start(&["flowstone.audit.events=changes"]);
    ask_controller(&daemon, &AddRaftVoterRequest::default().with_cluster_id(None).with_voter_id(7));
    ask_controller(
        &daemon,
        &RemoveRaftVoterRequest::default().with_cluster_id(None).with_voter_id(8),
    );
    assert!(daemon.end_by(Signal::TERM).success());
    let (_, lines) = log.read();
    assert_eq!(of(&lines, "api"), ["", "AddRaftVoter", "RemoveRaftVoter", ""], "{lines:#?}");
    assert_eq!(of(&lines[1..3], "name"), ["7", "8"]);
    assert!(!of(&lines[1..3], "error").contains(&""), "both are incomplete: {lines:#?}");
}

/// What a crash has left is kept and explained, and does not stop the start.
#[test]
fn the_log_goes_on_after_a_kill() {
    let log = Log(fresh_dir("audit-kill"));
    let daemon = log.start(&[]);
    create_topic(&mut daemon.connect(), "a", 1);
    wait_for(&daemon, 2);
    daemon.end_by(Signal::KILL);
    let file = log.files().pop().unwrap();
    let mut text = std::fs::read(&file).unwrap();
    text.extend(b"{\"number\":3,\"ti");
    std::fs::write(&file, text).unwrap();

    let mut daemon = log.start(&[]);
    let told = daemon.line("opened the audit log")["audit_last"].as_str().unwrap().to_owned();
    assert!(told.starts_with("2:"), "{told}");
    create_topic(&mut daemon.connect(), "b", 1);
    assert!(daemon.end_by(Signal::TERM).success());
    let (found, lines) = log.read();
    assert_eq!((found.torn, found.behind, found.last.number), (1, 0, 6));
    assert_eq!(of(&lines, "event"), ["start", "change", "torn", "start", "change", "stop"]);
}

#[test]
fn old_files_are_removed_and_the_log_says_so() {
    let log = Log(fresh_dir("audit-files"));
    let files = ["flowstone.audit.file.bytes=65536", "flowstone.audit.files=2"];
    let daemon = log.start(&[files[0], files[1], "flowstone.audit.min.retention.ms=0"]);
    let names = 0..2000;
    let mut body = (names.len() as u32).to_be_bytes().to_vec();
    for name in names.clone().map(|name| name.to_string()) {
        body.extend((name.len() as u16).to_be_bytes());
        body.extend(name.as_bytes());
    }
    body.extend(10_000_i32.to_be_bytes());
    ask(&mut daemon.connect(), DELETE_TOPICS, 1, &body).unwrap();
    wait_for(&daemon, 2001);
    assert!(daemon.end_by(Signal::TERM).success());
    let (found, lines) = log.read();
    assert_eq!(log.files().len(), 2);
    assert!(found.begins_well && found.first > 1000, "{found:?}");
    let last = lines.iter().rfind(|line| line["event"] == "change").unwrap();
    assert_eq!(
        (&last["name"], &last["error"]),
        (&"1999".into(), &"UNKNOWN_TOPIC_OR_PARTITION".into())
    );
}

#[test]
fn a_log_that_cannot_be_written_stops_the_start() {
    let dir = fresh_dir("audit-nowhere");
    let mut command = flowstoned(["dev", "--port", "0", "--data"]);
    command.arg(dir).args(["--set", "flowstone.metrics.listener=", "--set"]);
    let (status, stderr) = run({
        command.arg("flowstone.audit.dir=/proc/audit");
        command
    });
    assert_eq!(status, 1, "{stderr}");
    let why = complaint(&stderr);
    assert!(why.contains("flowstone.audit.dir: the audit log in /proc/audit"), "{why}");
}

/// The node may write to the topic although its authorizer allows nothing.
#[test]
fn lines_are_copied_to_the_topic_once_and_cause_no_lines() {
    let log = Log(fresh_dir("audit-topic"));
    let keys = [AUTHORIZER, "flowstone.audit.topic=audit"];
    let copied = |daemon: &Daemon, lines: u64| {
        wait_for(daemon, lines);
        let until = Instant::now() + PATIENCE;
        while daemon.count("flowstone_audit_topic_waiting_lines") > 0 {
            assert!(Instant::now() < until, "lines wait");
            std::thread::sleep(Duration::from_millis(20));
        }
        assert_eq!(daemon.count(LAST_LINE), lines);
        let records = daemon.count(r#"kafka_log_log_logendoffset{topic="audit",partition="0"}"#);
        (records, daemon.count("flowstone_audit_topic_dropped_total"))
    };
    assert!(log.start(&[]).end_by(Signal::TERM).success());
    let daemon = log.start(&keys);
    assert_eq!(copied(&daemon, 3), (3, 0), "with the lines from before there was a topic");
    assert!(daemon.end_by(Signal::TERM).success());
    let daemon = log.start(&keys);
    assert_eq!(copied(&daemon, 5), (5, 0));
    assert!(daemon.end_by(Signal::TERM).success());

    // A file with line 6 is removed before that is copied.
    assert!(log.start(&[]).end_by(Signal::TERM).success());
    let file = |first| log.0.join("audit").join(FileName { node: 1, first }.to_string());
    let text = std::fs::read_to_string(file(1)).unwrap();
    std::fs::write(file(7), text.split_inclusive('\n').skip(6).collect::<String>()).unwrap();
    std::fs::remove_file(file(1)).unwrap();
    let mut daemon = log.start(&keys);
    assert_eq!(copied(&daemon, 9), (8, 1));
    assert_eq!(daemon.line("audit log files were deleted before")["dropped"], 1);
}

#[test]
fn lines_that_have_waited_fit_into_a_topic_with_small_batches() {
    let log = Log(fresh_dir("audit-small-batches"));
    for _ in 0..3 {
        assert!(log.start(&[]).end_by(Signal::TERM).success());
    }
    let daemon = log.start(&["flowstone.audit.topic=audit", "message.max.bytes=600"]);
    wait_for(&daemon, 7);
    let until = Instant::now() + PATIENCE;
    while daemon.count("flowstone_audit_topic_waiting_lines") > 0 {
        assert!(Instant::now() < until, "lines wait");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(daemon.count(r#"kafka_log_log_logendoffset{topic="audit",partition="0"}"#), 7);
}
