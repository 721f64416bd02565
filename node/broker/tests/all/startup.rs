//! The built daemon's starts and ends: what an operator sees, and what is left on disk.

use crate::daemon::{Daemon, PATIENCE, complaint, flowstoned, fresh_dir, run};
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::format::Format;
use flowstone_types::{NodeId, Timestamp, Uuid};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::TcpListener;
use std::os::fd::IntoRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// Status after a start that failed, and after one with a wrong configuration.
const FAILED: i32 = 1;
const USAGE: i32 = 2;

/// `dev` on free ports.
fn dev(data: &Path, set: &[&str]) -> Command {
    let mut command = flowstoned(["dev", "--port", "0", "--data"]);
    command.arg(data).args(["--set", "flowstone.metrics.listener=127.0.0.1:0"]);
    for pair in set {
        command.args(["--set", pair]);
    }
    command
}

/// A properties file for a node that somebody formatted.
fn server_properties(dir: &Path, lines: &str) -> Command {
    let quorum = "controller.quorum.bootstrap.servers=127.0.0.1:9093";
    with_file(dir, format!("{COMMON}{quorum}\n{lines}\n").as_bytes())
}

/// What every node here has.
const COMMON: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
    listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0\nflowstone.metrics.listener=127.0.0.1:0\n";

fn with_file(dir: &Path, bytes: &[u8]) -> Command {
    let file = dir.join("server.properties");
    std::fs::write(&file, bytes).unwrap();
    let mut command = flowstoned(["--config"]);
    command.arg(file);
    command
}

#[test]
fn sigterm_ends_it_within_seconds_and_marks_the_data_as_clean() {
    end_by_sigterm(PATIENCE);
}

#[test]
fn timing_sigterm_ends_it_within_seconds_and_marks_the_data_as_clean() {
    end_by_sigterm(Duration::from_secs(3));
}

fn end_by_sigterm(limit: Duration) {
    let dir = fresh_dir("sigterm");
    let daemon = Daemon::dev(&dir, &[]);
    assert!(daemon.serves());
    assert_eq!(daemon.http("GET", "/readyz"), ("HTTP/1.1 200 OK".into(), "ready\n".into()));
    let mut open = daemon.connect(); // Somebody who is connected does not hold it up.
    let began = Instant::now();
    let status = daemon.end_by(Signal::TERM);
    assert_eq!(status.code(), Some(0));
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
    assert!(dir.join(CLEAN_SHUTDOWN).exists());
    assert!(crate::daemon::is_closed(&mut open));
}

#[test]
fn sigkill_leaves_what_the_next_start_serves() {
    let dir = fresh_dir("sigkill");
    let daemon = Daemon::dev(&dir, &[]);
    assert!(daemon.serves());
    assert_eq!(daemon.end_by(Signal::KILL).code(), None);
    assert!(!dir.join(CLEAN_SHUTDOWN).exists());
    let mut daemon = Daemon::dev(&dir, &[]);
    assert!(daemon.serves());
    assert_eq!(daemon.line("log directory opened")["clean"], false);
}

/// What was set while the broker ran (IncrementalAlterConfigs, key 44) is set behind the next start.
#[test]
fn dynamic_broker_configs_outlive_a_restart() {
    const VALUE: &[u8] = b"2097153";
    let text = |text: &[u8]| [&(text.len() as i16).to_be_bytes(), text].concat();
    let one = 1_i32.to_be_bytes();
    let all_brokers = [&one[..], &[4], &text(b"")].concat();
    let set = [&one[..], &text(b"message.max.bytes"), &[0], &text(VALUE), &[0]].concat();
    let all_keys = [&(-1_i32).to_be_bytes()[..], &[0]].concat();
    let is_set = |daemon: &Daemon| {
        let asked = [&all_brokers[..], &all_keys].concat();
        let answer =
            crate::daemon::ask(&mut daemon.connect(), 32, 1, &asked).expect("DescribeConfigs");
        answer.windows(VALUE.len()).any(|found| found == VALUE)
    };
    let dir = fresh_dir("dynamic");
    let daemon = Daemon::dev(&dir, &[]);
    assert!(!is_set(&daemon));
    let altered = [&all_brokers[..], &set].concat();
    crate::daemon::ask(&mut daemon.connect(), 44, 0, &altered).expect("IncrementalAlterConfigs");
    assert!(is_set(&daemon));
    daemon.end_by(Signal::KILL);
    let daemon = Daemon::dev(&dir, &[]);
    assert!(is_set(&daemon), "behind a kill");
    daemon.end_by(Signal::TERM);
    assert!(is_set(&Daemon::dev(&dir, &[])), "behind an orderly stop");
}

#[test]
fn the_first_lines_say_what_runs() {
    let dir = fresh_dir("lines");
    let mut daemon = Daemon::dev(&dir, &[]);
    let starts = daemon.line("flowstoned starts");
    assert_eq!(starts["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(starts["roles"], "broker,controller");
    assert_eq!(starts["shards"], 1);
    assert_eq!(starts["durability"], "Flushed");
    assert!(starts["memory_mib"].as_u64().unwrap() > 0);
    let directory = daemon.line("data directory");
    assert_eq!(directory["dir"], dir.display().to_string());
    assert!(!directory["file_system"].as_str().unwrap().is_empty());
}

#[test]
fn a_second_process_on_the_same_data_is_refused() {
    let dir = fresh_dir("twice");
    let first = Daemon::dev(&dir, &[]);
    let (status, stderr) = run(dev(&dir, &[]));
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("in use by another broker process"), "{line}");
    assert!(first.serves());
}

#[test]
fn a_port_that_is_taken_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let dir = fresh_dir("port");
    let mut clients = flowstoned(["dev", "--port", &port.to_string(), "--data"]);
    clients.arg(&dir).args(["--set", "flowstone.metrics.listener="]);
    let (status, stderr) = run(clients);
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains(&format!("PLAINTEXT://127.0.0.1:{port}")), "{line}");
    assert!(line.contains("Another program listens there"), "{line}");
    let metrics = format!("flowstone.metrics.listener=127.0.0.1:{port}");
    let (status, stderr) = run(dev(&dir, &[&metrics]));
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("set flowstone.metrics.listener"), "{line}");
}

#[test]
fn a_foreign_disk_is_refused() {
    let dir = fresh_dir("foreign");
    let (ours, theirs) = (dir.join("ours"), dir.join("theirs"));
    for data in [&ours, &theirs] {
        assert_eq!(Daemon::dev(data, &[]).end_by(Signal::TERM).code(), Some(0));
    }
    let (status, stderr) = run(dev(&ours, &["node.id=7"]));
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(
        line.contains("belongs to node 1, this is node 7: check node.id and log.dirs"),
        "{line}"
    );
    let both = format!("log.dirs={},{}", ours.display(), theirs.display());
    let (status, stderr) = run(server_properties(&dir, &both));
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("belongs to cluster"), "{line}");
}

#[test]
fn data_that_is_missing_or_not_formatted_is_told_apart() {
    let dir = fresh_dir("unformatted");
    let missing = format!("log.dirs={}", dir.join("missing").display());
    let empty = format!("log.dirs={}", dir.display());
    for (dirs, says) in [(missing, "does not exist"), (empty, "is not formatted")] {
        let (status, stderr) = run(server_properties(&dir, &dirs));
        assert_eq!(status, FAILED);
        let line = complaint(&stderr);
        assert!(line.contains(says) && line.contains("format --standalone -t"), "{line}");
    }
    // `flowstone format` refuses --standalone where voters are configured.
    let lines = format!("{COMMON}controller.quorum.voters=1@h:1\nlog.dirs={}\n", dir.display());
    let (_, stderr) = run(with_file(&dir, lines.as_bytes()));
    assert!(complaint(&stderr).contains("flowstone format -t"), "{stderr}");
}

#[test]
fn data_of_another_user_is_named() {
    const NOBODY: u32 = 65534;
    // Where every user may look. The build folder may be below a home that is closed to others.
    let dir = std::env::temp_dir().join(format!("flowstone-forbidden-{}", std::process::id()));
    std::fs::create_dir(&dir).unwrap();
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o555)).unwrap();
    let mut command = dev(&dir, &[]);
    if rustix::process::geteuid().is_root() {
        // Root may write everywhere. The program is opened here, for the same reason.
        let program = File::open(env!("CARGO_BIN_EXE_flowstoned")).unwrap().into_raw_fd();
        let mut other = Command::new(format!("/proc/self/fd/{program}"));
        other.args(command.get_args()).stdin(Stdio::null());
        other.uid(NOBODY).gid(NOBODY).current_dir("/");
        command = other;
    }
    let (status, stderr) = run(command);
    std::fs::remove_dir(&dir).unwrap();
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("must belong to the user that runs flowstoned"), "{line}");
}

#[test]
fn a_wrong_key_is_refused_with_its_line_and_the_nearest_one() {
    let dir = fresh_dir("keys");
    let (status, stderr) = run(server_properties(&dir, "log.retention.hour=1"));
    assert_eq!(status, USAGE);
    assert!(stderr.contains("server.properties:7: "), "{stderr}");
    assert!(stderr.contains("log.retention.hours"), "{stderr}");
    let (status, stderr) = run(dev(&dir, &["num.partitions=many"]));
    assert_eq!(status, USAGE);
    assert!(stderr.contains("num.partitions"), "{stderr}");
    let (status, stderr) = run(flowstoned(["--config", "/nowhere/server.properties"]));
    assert_eq!(status, USAGE);
    assert!(complaint(&stderr).contains("cannot read the configuration"), "{stderr}");
    let (status, stderr) = run(flowstoned([] as [&str; 0]));
    assert_eq!(status, USAGE);
    assert!(complaint(&stderr).contains("flowstoned dev"), "{stderr}");
}

/// After this status, systemd tries again.
#[test]
fn a_secret_that_is_not_there_yet_is_no_wrong_configuration() {
    let dir = fresh_dir("late-secret");
    let late = "config.providers=file\nssl.keystore.password=${file:/none:store}";
    let (status, stderr) = run(server_properties(&dir, late));
    assert_eq!(status, FAILED);
    assert!(stderr.contains("ssl.keystore.password: cannot read /none"), "{stderr}");
}

/// `controller.quorum.voters`: as `flowstone format` leaves the directory of such a node, and Kafka too.
fn format_for_static_voters(dir: &Path) {
    let format = Format {
        cluster_id: "MkU3OEVBNTcwNTJENDM2Qg".to_owned(),
        node_id: NodeId(1),
        version: MetadataVersion::LATEST,
        features: Vec::new(),
        credentials: Vec::new(),
        standalone: None,
        directory_ids: vec![Uuid(1 << 100)],
    };
    for file in format.files(Timestamp(0)).unwrap() {
        std::fs::write(dir.join(file.path), file.bytes).unwrap();
    }
}

/// Each file below `dir` with its bytes. The lock aside, which every start makes, and snapshots of producers, of which
/// every start removes those that no segment has any more, as Kafka does.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with(".lock") && path.extension().is_none_or(|it| it != "snapshot") {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    found
}

fn assert_same(before: &BTreeMap<PathBuf, Vec<u8>>, after: &BTreeMap<PathBuf, Vec<u8>>) {
    let names: BTreeSet<&PathBuf> = before.keys().chain(after.keys()).collect();
    let changed: Vec<_> =
        names.iter().filter(|name| before.get(**name) != after.get(**name)).collect();
    assert!(changed.is_empty(), "{changed:?}");
}

#[test]
fn nodes_on_one_host_share_the_default_of_the_metrics_port() {
    let start = |name: &str| {
        let dir = fresh_dir(name);
        let data = fresh_dir(&format!("{name}-data"));
        format_for_static_voters(&data);
        let common = COMMON.replace("flowstone.metrics.listener=127.0.0.1:0\n", "");
        let rest =
            format!("log.dirs={}\ncontroller.quorum.voters=1@127.0.0.1:9093\n", data.display());
        Daemon::start(with_file(&dir, format!("{common}{rest}").as_bytes()))
    };
    let first = start("host-first");
    let second = start("host-second");
    assert_ne!(first.http, second.http);
    assert_eq!(second.lines_with("127.0.0.1:9644 is in use").len(), 1);
    assert_eq!(second.http("GET", "/readyz").0, "HTTP/1.1 200 OK");
}

#[test]
fn static_voters_are_those_of_the_configuration() {
    let dir = fresh_dir("static");
    let data = fresh_dir("static-data");
    format_for_static_voters(&data);
    let voters =
        format!("log.dirs={}\ncontroller.quorum.voters=1@127.0.0.1:9093\n", data.display());
    for _ in 0..2 {
        let daemon = Daemon::start(with_file(&dir, format!("{COMMON}{voters}").as_bytes()));
        assert!(daemon.serves());
        assert_eq!(daemon.end_by(Signal::TERM).code(), Some(0));
    }
    let state = std::fs::read_to_string(data.join("__cluster_metadata-0/quorum-state")).unwrap();
    assert!(state.contains(r#""currentVoters":[{"voterId":1}],"data_version":0"#), "{state}");
    // Without them there are none. That start is refused, and leaves everything as it was.
    let before = files(&data);
    assert!(before.contains_key(&data.join(CLEAN_SHUTDOWN)));
    let (status, stderr) = run(server_properties(&dir, &format!("log.dirs={}", data.display())));
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("Set controller.quorum.voters=1@HOST:PORT"), "{line}");
    assert_same(&before, &files(&data));
}

#[test]
fn a_controller_without_its_metadata_log_is_refused_with_the_remedy() {
    let dir = fresh_dir("no-metadata-log");
    let data = fresh_dir("no-metadata-log-data");
    format_for_static_voters(&data);
    let lines = format!("log.dirs={}\ncontroller.quorum.voters=1@127.0.0.1:9093\n", data.display());
    let command = || with_file(&dir, format!("{COMMON}{lines}").as_bytes());
    assert_eq!(Daemon::start(command()).end_by(Signal::TERM).code(), Some(0));
    std::fs::remove_dir_all(data.join("__cluster_metadata-0")).unwrap();
    let before = files(&data);
    let (status, stderr) = run(command());
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("__cluster_metadata-0 is missing"), "{line}");
    assert!(
        line.contains("replace this controller") && line.contains("metadata recover"),
        "{line}"
    );
    assert_same(&before, &files(&data));
}

/// Or the controller takes the next start for one after a crash, and the broker's replicas are no longer eligible (KIP-966).
#[test]
fn a_stop_before_the_registration_keeps_the_epoch_of_the_marker() {
    let dir = fresh_dir("unregistered");
    let data = fresh_dir("unregistered-data");
    format_for_static_voters(&data);
    let marker = r#"{"version":0,"brokerEpoch":12}"#;
    std::fs::write(data.join(CLEAN_SHUTDOWN), marker).unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap(); // It never answers.
    let voters = format!("1@127.0.0.1:9093,2@{}", other.local_addr().unwrap());
    let lines = format!("log.dirs={}\ncontroller.quorum.voters={voters}\n", data.display());
    let mut command = with_file(&dir, format!("{COMMON}{lines}").as_bytes());
    let mut node = command.stderr(Stdio::null()).spawn().unwrap();
    let _asked = other.accept().unwrap();
    rustix::process::kill_process(rustix::process::Pid::from_child(&node), Signal::TERM).unwrap();
    assert_eq!(node.wait().unwrap().code(), Some(0));
    assert_eq!(std::fs::read_to_string(data.join(CLEAN_SHUTDOWN)).unwrap(), marker);
}

#[test]
fn a_file_is_read_as_an_editor_saved_it() {
    let dir = fresh_dir("editor");
    let data = fresh_dir("editor-data");
    assert_eq!(Daemon::dev(&data, &[]).end_by(Signal::TERM).code(), Some(0));
    let lines = "controller.quorum.bootstrap.servers=127.0.0.1:9093\nmax.request.size=1\nlog.dirs=";
    let text = format!("# Lager \u{fc}d\n{COMMON}{lines}{}\n", data.display());
    let latin_1: Vec<u8> = text.chars().map(|c| c as u8).collect();
    let mut daemon = Daemon::start(with_file(&dir, &latin_1));
    assert!(daemon.serves());
    let warning = daemon.line("accepted, but not needed");
    assert!(
        warning["message"].as_str().unwrap().contains("max.request.size (read by clients only)")
    );
}

#[test]
fn the_log_filter_takes_the_usual_levels_and_modules_that_exist() {
    let dir = fresh_dir("filter");
    let missing = format!("log.dirs={}\nmax.request.size=1\n", dir.join("missing").display());
    for (filter, says) in [
        ("warning", ""),
        ("WARN,flowstone_store::dir=debug", ""),
        ("flowstone=warn", ""),
        ("rustls=error", ""),
        // A node starts whatever it logs.
        ("flowstone_broker::complaints=info", "there is no module flowstone_broker::complaints"),
        ("flowstone_storage=debug", "there is no module flowstone_storage"),
        ("warnin", "it is neither a level"),
        ("flowstone_store", "it is neither a level"),
    ] {
        let lines = format!("{missing}flowstone.log.filter={filter}");
        let (_, stderr) = run(server_properties(&dir, &lines));
        assert!(stderr.contains("accepted, but not needed"), "{filter}: {stderr}");
        assert_eq!(stderr.contains("flowstone.log.filter"), !says.is_empty(), "{filter}: {stderr}");
        assert!(stderr.contains(says), "{filter}: {stderr}");
    }
}

#[test]
fn dev_reads_no_file_and_says_so() {
    let dir = fresh_dir("dev-file");
    let mut command = server_properties(&dir, "num.partitions=4");
    command.args(["dev", "--port", "0", "--data"]).arg(&dir);
    let (status, stderr) = run(command);
    assert_eq!(status, USAGE);
    assert!(complaint(&stderr).contains("--set KEY=VALUE"), "{stderr}");
}

#[test]
fn limits_that_are_too_low_are_named_with_their_remedy() {
    let dir = fresh_dir("limits");
    let mut command = Command::new("sh");
    let script = "ulimit -n 256; exec \"$0\" dev --port 0 --data \"$1\"";
    command.args(["-c", script, env!("CARGO_BIN_EXE_flowstoned")]).arg(&dir);
    let (status, stderr) = run(command);
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("only 256 files may be open") && line.contains("ulimit -n"), "{line}");
}

#[test]
fn a_range_of_cpus_that_cannot_be_is_named() {
    for range in ["3-1", "0-99999999999999"] {
        let line = format!("flowstone.cpus={range}");
        let (status, stderr) = run(server_properties(&fresh_dir("cpus"), &line));
        assert_eq!(status, FAILED, "{stderr}");
        assert!(complaint(&stderr).contains(&format!("{range:?} is not a CPU")), "{stderr}");
    }
}

#[test]
fn the_reference_lists_every_key() {
    let output = flowstoned(["config", "--list"]).output().unwrap();
    assert!(output.status.success());
    let text = String::from_utf8(output.stdout).unwrap();
    for key in ["log.retention.ms", "flowstone.durability", "socket.request.max.bytes"] {
        assert!(text.contains(key), "{key}");
    }
}

/// A file system in memory has no disk below it, so no machine encrypts it.
#[test]
fn plain_disks_are_refused_where_encryption_is_required() {
    let dir = PathBuf::from(format!("/dev/shm/flowstone-plain-{}", std::process::id()));
    let (status, stderr) = run(dev(&dir, &["flowstone.data.encryption=required"]));
    std::fs::remove_dir_all(&dir).unwrap();
    assert_eq!(status, FAILED);
    let line = complaint(&stderr);
    assert!(line.contains("flowstone.data.encryption=required"), "{line}");
}

/// sd_notify(3): what `Type=notify` and `WatchdogSec=` of a service wait for.
#[test]
fn systemd_is_told_of_the_start_the_stop_and_the_life_between() {
    let dir = fresh_dir("notify");
    let path = dir.join("notify.socket");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let message = || {
        let mut bytes = [0; 256];
        let length = socket.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    let mut command = dev(&dir.join("data"), &["flowstone.shards=2"]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "3000000");
    let daemon = Daemon::start(command);
    assert_eq!(message(), "READY=1\nSTATUS=serves clients");
    // The first message may get lost while systemd is busy, and `systemctl start` waits for it.
    const ALIVE: &str = "WATCHDOG=1\nREADY=1";
    assert_eq!([message(), message()], [ALIVE; 2]);
    assert_eq!(daemon.end_by(Signal::TERM).code(), Some(0));
    let stopping = std::iter::repeat_with(message).find(|message| message != ALIVE);
    assert_eq!(stopping.as_deref(), Some("STOPPING=1\nSTATUS=closes its logs"));
}

/// Otherwise `systemctl start` would not return, and the script that starts the other nodes would wait for ever.
#[test]
fn a_node_that_waits_for_other_controllers_has_started() {
    let dir = fresh_dir("waits");
    let data = fresh_dir("waits-data");
    format_for_static_voters(&data);
    let path = dir.join("notify.socket");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap(); // It never answers.
    let voters = format!("1@127.0.0.1:9093,2@{}", other.local_addr().unwrap());
    let lines = format!("log.dirs={}\ncontroller.quorum.voters={voters}\n", data.display());
    let mut command = with_file(&dir, format!("{COMMON}{lines}").as_bytes());
    command.env("NOTIFY_SOCKET", &path).stderr(Stdio::null());
    let mut node = command.spawn().unwrap();
    let mut bytes = [0; 256];
    let received = socket.recv(&mut bytes);
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(&bytes[..received.unwrap()], b"READY=1\nSTATUS=waits for other controllers");
}
