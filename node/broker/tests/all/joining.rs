//! Brokers that join a single node, or cannot: what the logs say.

use crate::daemon::{Daemon, complaint, flowstoned, fresh_dir, run};
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::format::Format;
use flowstone_types::{NodeId, Timestamp, Uuid};
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;

/// Formats `dir` for a broker that joins `first`, and returns its command. `cluster` is another id than that of `first`.
fn broker(first: &mut Daemon, dir: &Path, id: i32, cluster: Option<&str>, lines: &str) -> Command {
    let ready = first.line("ready");
    let format = Format {
        cluster_id: cluster.or(ready["cluster"].as_str()).unwrap().to_owned(),
        node_id: NodeId(id),
        version: MetadataVersion::LATEST,
        features: Vec::new(),
        credentials: Vec::new(),
        standalone: None,
        directory_ids: vec![Uuid(1 << 100)],
    };
    let data = dir.join("data");
    std::fs::create_dir_all(&data).unwrap();
    for file in format.files(Timestamp(0)).unwrap() {
        std::fs::write(data.join(file.path), file.bytes).unwrap();
    }
    let text = format!(
        "process.roles=broker\nnode.id={id}\ncontroller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://127.0.0.1:0\n\
         controller.quorum.bootstrap.servers={}\nlog.dirs={}\nflowstone.shards=1\n\
         flowstone.metrics.listener=127.0.0.1:0\n{lines}",
        first.controllers,
        data.display()
    );
    let file = dir.join("server.properties");
    std::fs::write(&file, text).unwrap();
    let mut command = flowstoned(["--config"]);
    command.arg(file);
    command
}

#[test]
fn the_controller_logs_the_life_of_a_broker_and_writes_idle_records_for_it() {
    const END: &str = "kafka_server_raftmetrics_log_end_offset";
    let mut first = Daemon::dev(&fresh_dir("life-first"), &["broker.session.timeout.ms=3000"]);
    let second = Daemon::start(broker(&mut first, &fresh_dir("life-second"), 2, None, ""));
    first.line("broker 2 has registered");
    first.line("broker 2 is unfenced");
    let end = second.metric(END);
    second.wait_for_metric(END, |now| now >= end + 3.0);
    second.end_by(Signal::KILL);
    assert_eq!(first.line("fencing broker 2: ")["level"], "WARN");
    first.line("broker 2 is fenced");
}

#[test]
fn a_broker_that_cannot_join_logs_why() {
    let mut first = Daemon::dev(&fresh_dir("why-first"), &[]);
    let other = Some("MkU3OEVBNTcwNTJENDM2Qg");
    let mut foreign = Daemon::spawn(broker(&mut first, &fresh_dir("why-foreign"), 2, other, ""));
    let mut double = Daemon::spawn(broker(&mut first, &fresh_dir("why-double"), 1, None, ""));
    let start = format!("metadata quorum: {}", first.controllers);
    foreign
        .line(&format!("{start} refuses the requests of this node with INCONSISTENT_CLUSTER_ID"));
    double.line(&format!(
        "{start} says that controller 1 leads, but 1 is the node.id of this broker"
    ));
}

#[test]
fn a_broker_logs_a_failed_lookup_and_a_failed_handshake() {
    let mut first = Daemon::dev(&fresh_dir("unreached-first"), &[]);
    // A label of more than 63 characters fails without a DNS query.
    let unknown = format!("{}.invalid:9093", "c".repeat(64));
    let lines = format!("controller.quorum.bootstrap.servers={unknown}");
    let mut lost = Daemon::spawn(broker(&mut first, &fresh_dir("unreached-name"), 2, None, &lines));
    let lines = "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:PLAINTEXT";
    let mut tls = Daemon::spawn(broker(&mut first, &fresh_dir("unreached-tls"), 3, None, lines));
    for (daemon, to, why) in
        [(&mut lost, unknown, "lookup"), (&mut tls, first.controllers.to_string(), "handshake")]
    {
        let line = daemon.line(&format!("metadata quorum: no connection to {to}: "));
        assert_eq!(line["level"], "WARN");
        assert!(line["message"].as_str().unwrap().contains(why), "{line}");
    }
}

/// It has kept its metadata through a restore of the controllers. It can register, but it follows no leader of an older epoch.
#[test]
fn a_broker_with_newer_metadata_than_the_controllers_ends() {
    let mut first = Daemon::dev(&fresh_dir("newer-first"), &[]);
    let dir = fresh_dir("newer-second");
    Daemon::start(broker(&mut first, &dir, 2, None, "")).end_by(Signal::TERM);
    let state = dir.join("data/__cluster_metadata-0/quorum-state");
    let text = std::fs::read_to_string(&state).unwrap();
    std::fs::write(&state, text.replace("\"leaderEpoch\":", "\"leaderEpoch\":5")).unwrap();
    let limit = "initial.broker.registration.timeout.ms";
    let (status, stderr) = run(broker(&mut first, &dir, 2, None, &format!("{limit}=2000")));
    assert_eq!(status, 1);
    assert!(complaint(&stderr).contains(limit), "{stderr}");
}
