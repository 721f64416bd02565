//! What works with the released build keeps working: its data directories, APIs, config keys, metrics and flags.
//! `released/README.md` says what lies there.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::daemon::{Flowstone, built_daemon, skipped};
use serde_json::Value;

fn released(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(file)
}

fn lines(file: &str) -> Vec<String> {
    let text = fs::read_to_string(released(file)).expect("it is in the repository");
    text.lines().map(str::to_owned).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("an entry");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("a copy");
        }
    }
}

fn fresh(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&dir);
    dir
}

/// Starts on a copy of a released data directory, twice, and reads back all that is in it.
fn opens_whole(kind: &str, committed: u64) {
    let Some(daemon) = built_daemon() else { return skipped(kind) };
    let dir = fresh(&format!("released-{kind}"));
    copy(&released(kind).join("data"), &dir);
    // The group committed when the data was written; by default its offsets expire after a week.
    let keys = ["flowstone.metrics.listener=", "offsets.retention.minutes=2147483647"];
    for round in 0..2 {
        let flowstone = Flowstone::start(&daemon, &dir, &keys);
        for topic in ["codecs", "trimmed", "rolled"] {
            let read = flowstone.run(&format!("consume {topic} --from beginning --exit -f json"));
            same_records(&read, &lines(&format!("{kind}/{topic}.jsonl")), topic);
        }
        let late = "consume rolled --from 2023-11-14T22:21:20Z --exit -f json";
        same_records(&flowstone.run(late), &lines(&format!("{kind}/time.jsonl")), "by time");
        let group = flowstone.json("groups describe readers");
        assert_eq!(group["offsets"][0]["committed"], committed);
        if round == 1 {
            flowstone.feed("produce rolled", "one more\n");
            let last = flowstone.run("consume rolled --from -1 --exit");
            assert_eq!(last, "one more\n");
        }
        assert!(flowstone.stop(), "{kind}: a clean stop");
    }
}

/// Every field that the released build printed is there with its value.
fn same_records(read: &str, wanted: &[String], what: &str) {
    let parse = |line: &str| -> BTreeMap<String, Value> { serde_json::from_str(line).expect(line) };
    let read: Vec<_> = read.lines().map(parse).collect();
    assert_eq!(read.len(), wanted.len(), "{what}");
    for (mut read, wanted) in read.into_iter().zip(wanted) {
        let wanted = parse(wanted);
        read.retain(|field, _| wanted.contains_key(field));
        assert_eq!(read, wanted, "{what}");
    }
}

#[test]
fn data_of_a_clean_stop_opens_whole() {
    opens_whole("stopped", 7);
}

#[test]
fn data_of_a_kill_opens_whole() {
    opens_whole("killed", 11);
}

#[test]
fn offsets_of_a_rewritten_log_survive_its_compaction() {
    let Some(daemon) = built_daemon() else { return skipped("rewritten") };
    let dir = fresh("released-rewritten");
    copy(&released("rewritten/data"), &dir);
    let keys = [
        "flowstone.metrics.listener=127.0.0.1:0",
        "offsets.retention.minutes=2147483647",
        "log.cleaner.backoff.ms=10",
        "log.cleaner.max.compaction.lag.ms=1",
        "log.retention.check.interval.ms=100",
    ];
    for round in 0..2 {
        let flowstone = Flowstone::start(&daemon, &dir, &keys);
        for (group, committed) in [("quiet", 5), ("busy", 9_000)] {
            let group = flowstone.json(&format!("groups describe {group}"));
            assert_eq!(group["offsets"][0]["committed"], committed);
        }
        assert!(!flowstone.run("groups list").contains("deleted"));
        let http = flowstone.http.as_deref().expect("it has a listener for metrics");
        let until = Instant::now() + Duration::from_mins(2);
        while round == 0 && metrics(http).contains("flowstone_cleaner_passes_total 0\n") {
            assert!(Instant::now() < until, "the log is not compacted");
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(flowstone.stop(), "a clean stop");
    }
}

#[test]
fn apis_and_metrics_are_there() {
    let Some(daemon) = built_daemon() else { return skipped("apis_and_metrics_are_there") };
    let keys = ["flowstone.metrics.listener=127.0.0.1:0"];
    let flowstone = Flowstone::start(&daemon, &fresh("released-offers"), &keys);
    let apis = flowstone.json("cluster api-versions");
    for line in lines("apis.txt") {
        let mut words = line.split(' ');
        let mut number =
            || words.next().and_then(|word| word.parse::<i64>().ok()).expect("a number");
        let key = number();
        let lowest = number();
        let highest = number();
        let all = apis["apis"].as_array().expect("a list");
        let now =
            all.iter().find(|api| api["key"] == key).unwrap_or_else(|| panic!("{line} is gone"));
        assert!(now["lowest"].as_i64() <= Some(lowest), "{line}: {now}");
        assert!(now["highest"].as_i64() >= Some(highest), "{line}: {now}");
    }
    // Some metrics appear with the first topic, group or request.
    flowstone.run("topics create metered -p 1");
    flowstone.feed("produce metered", "one\n");
    flowstone.run("consume metered --group metered --from beginning -n 1");
    let metrics = metrics(flowstone.http.as_deref().expect("it has a listener for metrics"));
    for line in lines("metrics.txt") {
        let mut words = line.split(' ');
        let name = words.next().expect("a name");
        let labels: Vec<String> = words.map(|label| format!("{label}=\"")).collect();
        let is_it = |sample: &str| {
            sample.strip_prefix(name).is_some_and(|rest| {
                rest.starts_with(['{', ' ']) && labels.iter().all(|label| rest.contains(label))
            })
        };
        assert!(metrics.lines().any(is_it), "the metric {line} is gone");
    }
}

fn metrics(address: &str) -> String {
    let mut socket = TcpStream::connect(address).expect("it listens");
    socket
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: here\r\nConnection: close\r\n\r\n")
        .expect("sent");
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("text");
    text
}

fn printed(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{command:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn config_keys_are_there() {
    let Some(daemon) = built_daemon() else { return skipped("config_keys_are_there") };
    let list = printed(Command::new(daemon).args(["config", "--list"]));
    for key in lines("config-keys.txt") {
        assert!(list.lines().any(|line| line.trim() == key), "the key {key} is gone");
    }
}

#[test]
fn flags_are_there() {
    let Some(daemon) = built_daemon() else { return skipped("flags_are_there") };
    for line in lines("flags.txt") {
        let (command, flags) = line.split_once(": ").expect("a command and its flags");
        let mut words = command.split(' ');
        let binary = match words.next() {
            Some("flowstoned") => daemon.as_path(),
            _ => Path::new(env!("CARGO_BIN_EXE_flowstone")),
        };
        let help = printed(Command::new(binary).args(words).arg("--help"));
        for flag in flags.split(' ') {
            let is_it = |word: &str| word.trim_end_matches(',') == flag;
            assert!(help.split_whitespace().any(is_it), "{command} has no {flag} any more");
        }
    }
}
