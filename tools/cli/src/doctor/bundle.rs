//! The file for support: a tar of findings, configs, metrics, the host's state and the node's log.
//!
//! It has no records. Values that are secret never leave the broker or the reader of the file (`collect`), and the
//! file itself is not copied: its comments may hold anything. All that comes from a node passes `secrets`.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde_json::{Value, json};

use super::{ClusterFacts, Facts, Setting, diagnose, review, secrets, target};
use crate::finding::table;
use crate::host::Root;
use crate::output::Table;

/// What is copied of the host. None of it has names of users or contents of files.
const HOST_FILES: [&str; 11] = [
    "/etc/os-release",
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/interrupts",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/pressure/cpu",
    "/proc/pressure/io",
    "/proc/pressure/memory",
    "/proc/version",
];
/// Lines of the node's log.
const LOG_LINES: &str = "5000";

/// Writes the bundle to a new file, which only its owner can read. Returns the names in it.
pub fn write(
    path: &Path,
    facts: &Facts,
    root: &Root,
    now_seconds: u64,
) -> anyhow::Result<Vec<String>> {
    let files = contents(facts, root);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("cannot write {}", path.display()))?;
    tar(&files, now_seconds)
        .and_then(|archive| file.write_all(&archive))
        .and_then(|()| file.sync_all())
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(files.into_iter().map(|(name, _)| name).collect())
}

fn contents(facts: &Facts, root: &Root) -> Vec<(String, Vec<u8>)> {
    let mut files = vec![
        ("findings.json".to_owned(), text(table(&diagnose(facts)).to_json())),
        ("readiness.json".to_owned(), text(table(&review(facts)).to_json())),
    ];
    match &facts.cluster {
        Ok(cluster) => files.push(("cluster.json".to_owned(), text(describe(cluster)))),
        Err(why) => files.push(("cluster.json".to_owned(), text(json!({ "error": why })))),
    }
    if let Some(Ok(file)) = &facts.file {
        files.push(("configuration.json".to_owned(), text(json!(file.set))));
    }
    for path in HOST_FILES {
        if let Ok(bytes) = std::fs::read(root.at(path)) {
            files.push((format!("host{path}"), bytes));
        }
    }
    if let Some(Ok(file)) = &facts.file
        && let Some(address) = &file.metrics
    {
        let metrics = target::get(address, "/metrics", file.metrics_login.as_deref());
        let metrics = match metrics {
            Ok(response) if response.status == 200 => response.body,
            Ok(response) => format!("{address}: HTTP status {}\n", response.status).into(),
            Err(error) => format!("{address}: {error:#}\n").into(),
        };
        files.push(("metrics.txt".to_owned(), secrets::cut_lines(&metrics)));
    }
    if facts.service.is_some() {
        let units = ["-u", "flowstone", "-u", "flowstone@*"];
        let mut command = Command::new("journalctl");
        command.args(units).args(["-n", LOG_LINES, "-o", "short-iso", "--no-pager"]);
        if let Ok(log) = command.output() {
            files.push(("log.txt".to_owned(), secrets::cut_lines(&log.stdout)));
        }
    }
    files
}

fn text(mut value: Value) -> Vec<u8> {
    secrets::cut_strings(&mut value);
    format!("{value:#}\n").into_bytes()
}

fn describe(cluster: &ClusterFacts) -> Value {
    let mut topics = Table::new(&["topic", "partition", "leader", "replicas", "isr"]);
    for topic in &cluster.topics {
        for it in &topic.partitions {
            let replicas = json!(it.replicas);
            let isr = json!(it.isr);
            topics.push([json!(topic.name), json!(it.index), json!(it.leader), replicas, isr]);
        }
    }
    let mut groups = Table::new(&["group", "members", "lag"]);
    for group in &cluster.groups {
        groups.push([
            json!(group.name),
            json!(group.member_count()),
            json!(group.lag().records.value()),
        ]);
    }
    let values = |settings: &BTreeMap<String, Setting>| {
        let values = settings.iter().map(|(key, setting)| (key.clone(), json!(setting.value)));
        Value::Object(values.collect())
    };
    let brokers = cluster.brokers.iter().map(|it| {
        json!({ "broker": it.id, "address": it.address, "rack": it.rack, "fenced": it.fenced, "configs": values(&it.settings) })
    });
    let quorum = cluster.quorum.as_ref().map(|quorum| {
        let lags: Vec<_> = quorum.voters.iter().map(|voter| (voter.id, voter.lag)).collect();
        json!({ "leader": quorum.leader, "lag_of_voters": lags })
    });
    json!({
        "brokers": brokers.collect::<Vec<_>>(),
        "quorum": quorum,
        "partitions": topics.to_json(),
        "groups": groups.to_json(),
    })
}

/// A POSIX tar (ustar) of regular files.
fn tar(files: &[(String, Vec<u8>)], now_seconds: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_ustar();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now_seconds);
        header.set_size(bytes.len() as u64);
        let name = format!("flowstone-support/{}", name.trim_start_matches('/'));
        archive.append_data(&mut header, name, &bytes[..])?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Security;
    use crate::doctor::{Sources, collect};
    use std::process::Stdio;
    use std::time::Duration;

    #[test]
    fn a_secret_in_the_value_of_another_key_stays_out() {
        let root =
            Root(std::env::temp_dir().join(format!("flowstone-bundle-{}", std::process::id())));
        std::fs::create_dir_all(&root.0).unwrap();
        let path = root.at("server.properties");
        let node = "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://127.0.0.1:23300\n\
            controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:23300\n\
            flowstone.metrics.listener=\nlog.dirs=/nothing\n";
        for (typed, key) in [
            ("ssl.keystore.type=PEM \\\nssl.keystore.password=hunter2", "ssl.keystore.type"),
            ("num.partitions=3 ssl.key.password=hunter2", "num.partitions"),
            ("num.partitions=3\\\nssl.key.password: hunter2", "num.partitions"),
            ("log.cleanup.policy=delete ssl.key.password=a,hunter2", "log.cleanup.policy"),
            ("log.dirs=/nothing \\\nssl.key.password=a,hunter2", "log.dirs"),
            ("broker.rack=a listener.name.b.plain.sasl.jaas.config=M user_a=\"hunter2\";", "rack"),
        ] {
            std::fs::write(&path, format!("{node}{typed}\n")).unwrap();
            let facts = collect(&Sources {
                bootstrap: Some("127.0.0.1:23300".to_owned()),
                timeout: Duration::from_millis(50),
                security: Security::default(),
                file: Some(path.clone()),
                root: root.clone(),
            });
            let all = String::from_utf8(tar(&contents(&facts, &root), 0).unwrap()).unwrap();
            assert!(all.contains(key) && !all.contains("hunter2"), "{typed}: {all}");
        }
        std::fs::remove_dir_all(&root.0).unwrap();
    }

    #[test]
    fn tar_reads_what_is_written() {
        let files =
            [("a.txt", vec![b'x'; 513]), ("host/proc/b", Vec::new()), ("c", b"end".to_vec())];
        let files = files.map(|(name, bytes)| (name.to_owned(), bytes));
        let mut tar_tool = Command::new("tar");
        let mut child = tar_tool
            .args(["-xO"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("each Linux has tar");
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(&tar(&files, 1_800_000_000).unwrap()).unwrap();
        drop(stdin);
        let done = child.wait_with_output().unwrap();
        assert!(done.status.success());
        assert_eq!(done.stdout, [vec![b'x'; 513], b"end".to_vec()].concat());
    }
}
