//! The commands against a real broker, Flowstone or Apache Kafka: the one that FLOWSTONE_TEST_BOOTSTRAP
//! names, or else a daemon of each test's own, where one is built beside the tool (as by `cargo test
//! --workspace`). Where there is neither, each test says that it is skipped. Topics and groups have
//! names of their own and are deleted.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::daemon::{Flowstone, built_daemon, skipped};
use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};
use serde_json::Value;

/// The broker to test against; `None` once it was said why there is none.
fn broker(test: &str) -> Option<Flowstone> {
    if let Ok(bootstrap) = std::env::var("FLOWSTONE_TEST_BOOTSTRAP") {
        return Some(Flowstone::at(bootstrap));
    }
    let Some(daemon) = built_daemon() else {
        skipped(test);
        return None;
    };
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cluster-{test}"));
    let _ = fs::remove_dir_all(&dir);
    Some(Flowstone::start(&daemon, &dir, &["flowstone.metrics.listener="]))
}

fn unique(name: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    format!("cli-{name}-{}", now.as_nanos())
}

#[test]
fn topics_live_and_die() {
    let Some(flowstone) = broker("topics") else { return };
    let topic = &unique("topics");
    flowstone.run(&format!("topics create {topic} -p 2 --config retention.ms=86400000"));
    let (status, message) = flowstone.fails(&format!("topics create {topic}"));
    assert!(status == Some(4) && message.contains("TOPIC_ALREADY_EXISTS"), "{message}");
    flowstone.run(&format!("topics create {topic} --if-not-exists"));
    flowstone.run(&format!("topics alter {topic} -p 3"));
    let described = flowstone.json(&format!("topics describe {topic}"));
    assert_eq!(described[0]["partitions"].as_array().map(Vec::len), Some(3));
    assert_eq!(described[0]["configs"]["retention.ms"], "86400000");
    assert!(flowstone.run("topics list").contains(topic.as_str()));
    flowstone.run(&format!("configs set -t {topic} max.message.bytes=2000000"));
    let configs = flowstone.json(&format!("configs describe -t {topic} max.message.bytes"));
    assert_eq!(configs[0]["value"], "2000000");
    flowstone.run(&format!("configs delete -t {topic} max.message.bytes"));
    let configs = flowstone.json(&format!("configs describe -t {topic} max.message.bytes"));
    assert_eq!(
        (&configs[0]["value"], &configs[0]["source"]),
        (&Value::from("1048588"), &Value::from("default"))
    );
    let (status, message) = flowstone.fails(&format!("configs set -t {topic} no.such.key=1"));
    assert_eq!(status, Some(4), "{message}");
    flowstone.run(&format!("topics delete {topic}"));
    assert_eq!(flowstone.fails(&format!("topics describe {topic}")).0, Some(4));
    flowstone.run(&format!("topics delete {topic} --if-exists"));
}

#[test]
fn records_come_back_as_they_were() {
    let Some(flowstone) = broker("records") else { return };
    let topic = &unique("records");
    flowstone.run(&format!("topics create {topic} -p 3"));
    let mut all = Vec::new();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let lines: Vec<String> =
            (0..500).map(|at| format!("key-{at}:{codec} {at} größer")).collect();
        let input = lines.join("\n");
        flowstone.feed(&format!("produce {topic} -K : -z {codec} -H source=test"), &input);
        all.extend(lines);
    }
    let read = flowstone.run(&format!("consume {topic} --from beginning --exit -K :"));
    let mut read: Vec<&str> = read.lines().collect();
    read.sort_unstable();
    all.sort_unstable();
    assert_eq!(read, all);
    let lines = flowstone.run(&format!("consume {topic} --from beginning -e -f json -p 0 -n 1"));
    let first: Value = serde_json::from_str(&lines).expect("JSON");
    assert_eq!((&first["offset"], &first["partition"]), (&0.into(), &0.into()));
    assert_eq!(first["headers"][0]["value"], "test");
    // What `consume -f json` prints, `produce -f json` takes.
    let copy = &unique("copy");
    flowstone.run(&format!("topics create {copy} -p 3"));
    flowstone.feed(&format!("produce {copy} -f json"), &lines);
    let copied = flowstone.run(&format!("consume {copy} --from beginning -e -f json"));
    let copied: Value = serde_json::from_str(&copied).expect("JSON");
    for field in ["key", "value", "headers", "timestamp", "partition"] {
        assert_eq!(copied[field], first[field], "{field}");
    }
    flowstone.feed(&format!("produce {copy} -p 1 --acks 1"), "x\n");
    flowstone.feed(&format!("produce {copy} -p 1 --acks 0"), "y\n");
    assert_eq!(flowstone.fails(&format!("produce {copy} -p 9")).0, Some(2));
    flowstone.run(&format!("topics delete {topic} {copy}"));
}

/// Runs the line of `produce --help` that copies a topic, as it stands there, but for the topics' names.
/// Returns its standard error.
fn copy_by_the_help(flowstone: &Flowstone, orders: &str, copy: &str) -> String {
    let help = flowstone.run("produce --help").replace("\\\n", ""); // As a shell joins lines.
    let line = help.lines().find(|line| line.contains("| flowstone produce copy")).expect("a line");
    let line = line.replace("consume orders", &format!("consume {orders}"));
    let line = line.replace("produce copy", &format!("produce {copy}"));
    let tools = Path::new(env!("CARGO_BIN_EXE_flowstone")).parent().expect("a folder");
    let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("sh");
    shell.args(["-c", &line]).env("PATH", path).env("FLOWSTONE_BOOTSTRAP", &flowstone.bootstrap);
    let done = shell.output().expect("a shell");
    assert!(done.status.success(), "{line}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stderr).into_owned()
}

#[test]
fn a_copy_by_the_help_is_the_same_byte_for_byte() {
    let Some(flowstone) = broker("copy") else { return };
    let orders = &unique("orders");
    let copy = &unique("copied");
    // One record has a timestamp of 1970, which retention would delete.
    flowstone.run(&format!("topics create {orders} -p 2 -c retention.ms=-1"));
    flowstone.run(&format!("topics create {copy} -p 2 -c retention.ms=-1"));
    let input = "{\"key\":\"k\",\"value_base64\":\"dHf2\",\"partition\":1,\"timestamp\":7}\n{\"key\":\"k\",\"value\":null}\n\n";
    flowstone.feed(&format!("produce {orders} -f json"), input);
    copy_by_the_help(&flowstone, orders, copy);
    let read = |topic: &str| {
        let lines = flowstone.run(&format!("consume {topic} --from beginning -e -f json"));
        let mut lines: Vec<String> = lines.lines().map(|line| line.replace(topic, "")).collect();
        lines.sort_unstable();
        lines
    };
    assert_eq!(read(copy), read(orders));
    assert!(read(copy).iter().any(|line| line.contains("\"value_base64\":\"dHf2\"")));
    flowstone.run(&format!("topics delete {orders} {copy}"));
}

/// A segment as Kafka writes it, with one record in each batch.
fn segment_with_transactions() -> Vec<u8> {
    enum Entry {
        Plain(&'static str),
        /// Producer, sequence and value.
        Data(i64, i32, &'static str),
        Marker(i64, ControlType),
    }
    use Entry::{Data, Marker, Plain};
    let entries = [
        Data(1, 0, "aborted"),
        Data(2, 0, "committed"),
        Plain("plain"),
        Marker(2, ControlType::Commit),
        Data(1, 1, "aborted"),
        Marker(1, ControlType::Abort),
        Data(1, 2, "retried"),
        Marker(1, ControlType::Commit),
        Data(1, 3, "aborted"),
        Marker(1, ControlType::Abort),
        Data(3, 0, "open"),
        Plain("later"),
    ];
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let now = Timestamp(now.as_millis() as i64);
    let batches = entries.into_iter().zip(0..).flat_map(|(entry, offset)| {
        let batch = BatchBuilder::new(Offset(offset)).leader_epoch(LeaderEpoch(0));
        let mut batch = match entry {
            Plain(_) => batch,
            Data(id, sequence, _) => batch.producer(ProducerId(id), 0, sequence).transactional(),
            Marker(id, _) => batch.producer(ProducerId(id), 0, -1).transactional(),
        };
        match entry {
            Plain(value) | Data(_, _, value) => batch.push(now, None, Some(value.as_bytes()), &[]),
            Marker(_, end) => {
                batch.push_control(now, end, &EndTxnMarker { coordinator_epoch: 0 }.value());
            }
        }
        batch.build()
    });
    batches.collect()
}

/// It writes into the data directory, so it needs a daemon of its own.
#[test]
fn a_copy_by_the_help_has_no_aborted_or_open_transactions() {
    let Some(daemon) = built_daemon() else { return skipped("transactions") };
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("cluster-transactions");
    let _ = fs::remove_dir_all(&dir);
    let start = || Flowstone::start(&daemon, &dir, &["flowstone.metrics.listener="]);
    let flowstone = start();
    flowstone.run("topics create orders");
    flowstone.run("consume orders -e"); // Waits until the partition exists.
    assert!(flowstone.stop());
    fs::write(dir.join("orders-0/00000000000000000000.log"), segment_with_transactions())
        .expect("a segment");
    // Recovery finds the transactions.
    fs::remove_file(dir.join(".kafka_cleanshutdown")).expect("it stopped cleanly");
    let flowstone = start();
    let read = |args: &str| flowstone.run(&format!("consume {args} -e")).replace('\n', " ");
    assert_eq!(
        read("orders --from 0"),
        "aborted committed plain aborted retried aborted open later "
    );
    assert_eq!(read("orders --from 4 --isolation-level read_committed"), "retried ");
    flowstone.run("topics create copied");
    let warnings = copy_by_the_help(&flowstone, "orders", "copied");
    assert!(warnings.contains("orders-0 has an open transaction at offset 10"), "{warnings}");
    assert_eq!(read("copied --from beginning"), "committed plain retried ");
}

#[test]
fn doubtful_input_is_stored_with_one_warning() {
    let Some(flowstone) = broker("doubtful") else { return };
    let twice = "{\"value\":\"a\",\"value\":\"b\"}\n".repeat(2);
    for (options, input, stored, warning) in [
        ("-f json -K :", r#"{"value":"k:v"}"#, "k:v\n", Some("-K has no effect")),
        ("-f json --null-value -", r#"{"value":"-"}"#, "-\n", Some("--null-value has no effect")),
        ("-f json", &twice, "b\nb\n", Some("line 1: \"value\" is given twice")),
        ("", "a\rb\r", "a\rb\n", Some("line 1: a carriage return")),
        ("-K :", "k:a\r\n\r\nk:b\n\n", "a\nb\n", None),
        ("", "a\n\n", "a\n\n", None),
    ] {
        let topic = &unique("doubtful");
        flowstone.run(&format!("topics create {topic}"));
        let output = flowstone.output(&format!("produce {topic} --json {options}"), input);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{input:?}: {message}");
        assert_eq!(message.lines().count(), usize::from(warning.is_some()), "{message}");
        assert!(message.contains(warning.unwrap_or_default()), "{input:?}: {message}");
        assert_eq!(flowstone.run(&format!("consume {topic} --from beginning -e")), stored);
        flowstone.run(&format!("topics delete {topic}"));
    }
}

#[test]
fn a_bad_line_ends_the_input_where_it_is() {
    let Some(flowstone) = broker("lines") else { return };
    let topic = &unique("lines");
    flowstone.run(&format!("topics create {topic}"));
    let mut input = "k:v\r\n".repeat(3000);
    input.push_str("nokey\r\nk:last\r\n");
    let output = flowstone.output(&format!("produce {topic} -K :"), &input);
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{message}");
    assert!(
        message.contains("3000 records are stored") && message.contains("line 3001"),
        "{message}"
    );
    let read = flowstone.run(&format!("consume {topic} --from beginning -e"));
    assert_eq!(read, "v\n".repeat(3000));
    flowstone.run(&format!("topics delete {topic}"));
}

#[test]
fn groups_share_commit_and_are_reset() {
    let Some(flowstone) = broker("groups") else { return };
    let topic = &unique("grouped");
    let group = &unique("group");
    flowstone.run(&format!("topics create {topic} -p 2"));
    let input: Vec<String> = (0..100).map(|at| format!("{at}:v")).collect();
    flowstone.feed(&format!("produce {topic} -K :"), &input.join("\n"));
    let consume = format!("consume {topic} -g {group} --from beginning --exit");
    assert_eq!(flowstone.run(&consume).lines().count(), 100);
    assert_eq!(flowstone.run(&consume).lines().count(), 0, "committed");
    let described = flowstone.json(&format!("groups describe {group}"));
    assert_eq!((&described["lag"], &described["state"]), (&0.into(), &"Empty".into()));
    let reset = format!("groups reset-offsets {group} -t {topic} --shift-by -5");
    flowstone.run(&reset);
    assert_eq!(flowstone.json(&format!("groups describe {group}"))["lag"], 0, "a dry run");
    flowstone.run(&format!("{reset} --execute"));
    assert_eq!(flowstone.json(&format!("groups describe {group}"))["lag"], 10);
    assert_eq!(flowstone.run(&consume).lines().count(), 10);
    flowstone.run(&format!("groups reset-offsets {group} -t {topic}:0 --to-earliest --execute"));
    assert!(flowstone.run("groups list").contains(group.as_str()));
    flowstone.run(&format!("groups delete-offsets {group} -t {topic}:1"));
    flowstone.run(&format!("groups delete {group}"));
    let (status, message) = flowstone.fails(&format!("groups describe {group}"));
    assert!(status == Some(4) && message.contains("GROUP_ID_NOT_FOUND"), "{message}");
    flowstone.run(&format!("topics delete {topic}"));
}

/// A command that runs until the test is done with it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The first member leads the group, so it says what the second one reads.
#[test]
fn a_grown_topic_is_shared_out_whole() {
    let Some(flowstone) = broker("grown") else { return };
    let topic = &unique("grown");
    let group = &unique("group");
    let consume = || {
        let mut tool = Command::new(env!("CARGO_BIN_EXE_flowstone"));
        tool.args(["-b", &flowstone.bootstrap, "consume", topic, "--group", group]);
        Running(tool.stdout(Stdio::null()).spawn().expect("the binary is there"))
    };
    let wait_for = |partitions: usize, members: usize| {
        let until = Instant::now() + Duration::from_mins(1);
        loop {
            let output = flowstone.output(&format!("groups describe {group} --json"), "");
            let described: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let rows = described["offsets"].as_array().cloned().unwrap_or_default();
            let readers = rows.iter().filter_map(|row| row["member"].as_str());
            let readers: Vec<&str> = readers.collect();
            let different: BTreeSet<&str> = readers.iter().copied().collect();
            if (readers.len(), different.len()) == (partitions, members) {
                return;
            }
            assert!(Instant::now() < until, "{described:#}");
            thread::sleep(Duration::from_millis(100));
        }
    };
    flowstone.run(&format!("topics create {topic} -p 2"));
    let _first = consume();
    wait_for(2, 1);
    flowstone.run(&format!("topics alter {topic} -p 4"));
    let _second = consume();
    wait_for(4, 2);
}

/// `/dev/full` is a disk without room.
#[test]
fn records_that_could_not_be_written_are_not_committed() {
    let Some(flowstone) = broker("full") else { return };
    let topic = &unique("full");
    let group = &unique("group");
    flowstone.run(&format!("topics create {topic}"));
    flowstone.feed(&format!("produce {topic}"), &"v\n".repeat(100));
    let consume = format!("consume {topic} --group {group} --from beginning -e");
    let mut tool = Command::new(env!("CARGO_BIN_EXE_flowstone"));
    tool.args(["-b", &flowstone.bootstrap]).args(consume.split(' '));
    let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    assert_eq!(tool.stdout(full).status().expect("it ends").code(), Some(1));
    assert_eq!(flowstone.run(&consume).lines().count(), 100);
    flowstone.run(&format!("groups delete {group}"));
    flowstone.run(&format!("topics delete {topic}"));
}

#[test]
fn the_cluster_is_shown() {
    let Some(flowstone) = broker("cluster") else { return };
    assert!(!flowstone.run("cluster id").trim().is_empty());
    let brokers = flowstone.json("cluster brokers");
    let id = brokers[0]["broker"].as_i64().expect("a node id");
    assert!(flowstone.json("cluster quorum")["replicas"][0]["log_end"].as_i64() > Some(0));
    let versions = flowstone.json(&format!("cluster api-versions --broker {id}"));
    assert!(versions["apis"].as_array().map(Vec::len) > Some(20));
    assert_eq!(flowstone.json("cluster log-dirs")[0]["broker"], id);
    let held = flowstone.run("cluster log-dirs --partitions");
    assert!(!held.contains("__cluster_metadata"), "it is no topic: {held}");
    let keys = flowstone.json(&format!("configs describe --broker {id} --all log.segment.bytes"));
    assert_eq!(keys[0]["key"], "log.segment.bytes");
    // Every broker's file has its id. Without --all there is only what was set dynamically, as in kafka-configs.
    let output = flowstone.output(&format!("configs describe --broker {id} --json"), "");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "[]");
    assert!(String::from_utf8_lossy(&output.stderr).contains("--all"), "says what to do");
    let all = flowstone.json(&format!("configs describe --broker {id} --all"));
    let has = |source: &str| {
        all.as_array().is_some_and(|all| all.iter().any(|row| row["source"] == source))
    };
    assert!(has("file") && has("default"), "{all}");
}

#[test]
fn a_load_runs() {
    let Some(flowstone) = broker("bench") else { return };
    let topic = &unique("bench");
    let produced = flowstone.json(&format!(
        "bench produce -t {topic} -p 4 -c 2 -s 1s --warm-up 100ms --batch-bytes 16KiB"
    ));
    assert!(produced["requests"].as_f64() > Some(0.0), "{produced}");
    let consumed = flowstone.json(&format!("bench consume -t {topic} -c 2 -s 1s --warm-up 100ms"));
    assert!(consumed["records"].as_f64() > Some(0.0), "{consumed}");
    flowstone.run(&format!("topics delete {topic}"));
}
