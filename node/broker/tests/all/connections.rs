//! The built daemon's connections: limits, strangers, memory, the controllers' listener, HTTP.

use crate::daemon::client::{Fetch, batch, create_topic, produce};
use crate::daemon::{
    API_VERSIONS, DESCRIBE_CLUSTER, Daemon, METADATA, PATIENCE, ask, connect, fresh_dir, is_closed,
};
use flowstone_batch::{BatchBuilder, Codec};
use flowstone_types::{Offset, Timestamp};
use rustix::process::{Resource, Rlimit, Signal, prlimit};
use std::fmt::Write as _;
use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

const CLOSED: &str = "closed a connection";

fn is_served(stream: &mut TcpStream) -> bool {
    ask(stream, API_VERSIONS, 0, &[]).is_some()
}

#[test]
fn an_address_has_its_share_of_connections() {
    let dir = fresh_dir("per-ip");
    let limits = "max.connections.per.ip.overrides=127.0.0.1:2,127.0.0.2:9";
    let mut daemon = Daemon::dev(&dir, &[limits]);
    let mut first = daemon.connect();
    let mut second = daemon.connect();
    assert!(is_served(&mut first) && is_served(&mut second));
    assert!(is_closed(&mut daemon.connect()));
    let line = daemon.line(CLOSED);
    assert!(line["message"].as_str().unwrap().contains("max.connections.per.ip"), "{line}");
    drop(first);
    let until = Instant::now() + PATIENCE;
    while !is_served(&mut daemon.connect()) {
        assert!(Instant::now() < until, "the place of one that left is free");
    }
}

#[test]
fn a_host_of_the_overrides_may_be_a_name() {
    let limits = ["max.connections.per.ip=0", "max.connections.per.ip.overrides=localhost:1"];
    let daemon = Daemon::dev(&fresh_dir("per-host"), &limits);
    assert!(is_served(&mut daemon.connect()));
}

/// Kafka's `Selector` counts every read as use.
#[test]
fn timing_a_request_that_arrives_slowly_keeps_its_connection() {
    let daemon = Daemon::dev(&fresh_dir("slow-line"), &["connections.max.idle.ms=1500"]);
    let mut stream = daemon.connect();
    let mut frame = Vec::from(40_i32.to_be_bytes());
    frame.extend([0, API_VERSIONS as u8, 0, 0, 0, 0, 0, 7, 0, 30]);
    frame.extend([b'c'; 30]);
    for byte in frame.chunks(5) {
        stream.write_all(byte).expect("it is open");
        thread::sleep(Duration::from_millis(500));
    }
    let mut answer = [0; 8];
    std::io::Read::read_exact(&mut stream, &mut answer).expect("it is answered");
    assert_eq!(answer[4..], 7_i32.to_be_bytes());
}

#[test]
fn at_the_limit_of_all_one_waits_until_another_leaves() {
    let dir = fresh_dir("max-connections");
    let daemon = Daemon::dev(&dir, &["max.connections=2"]);
    let mut first = daemon.connect();
    let mut second = daemon.connect();
    assert!(is_served(&mut first) && is_served(&mut second));
    let mut third = daemon.connect();
    third.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert!(!is_served(&mut third));
    drop(first);
    third.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut prefix = [0; 4];
    std::io::Read::read_exact(&mut third, &mut prefix).expect("answered once there is room");
}

/// Kafka's `ConnectionQuotas.updateBrokerMaxConnections` lets in who waits.
#[test]
fn a_limit_that_is_raised_lets_in_who_waits() {
    const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
    let daemon = Daemon::dev(&fresh_dir("max-connections-raised"), &["max.connections=1"]);
    let mut first = daemon.connect();
    assert!(is_served(&mut first));
    let mut second = daemon.connect();
    crate::daemon::send(&mut second, API_VERSIONS, 0, &[]).unwrap();
    let text = |text: &[u8]| [&(text.len() as i16).to_be_bytes(), text].concat();
    let one = 1_i32.to_be_bytes();
    let all_brokers = [&one[..], &[4], &text(b"")].concat();
    let set = [&one[..], &text(b"max.connections"), &[0], &text(b"9"), &[0]].concat();
    ask(&mut first, INCREMENTAL_ALTER_CONFIGS, 0, &[all_brokers, set].concat()).unwrap();
    let mut prefix = [0; 4];
    std::io::Read::read_exact(&mut second, &mut prefix).expect("there is room for it");
}

/// Apache Kafka has a socket server for controllers, with `ConnectionQuotas` of its own. Clients at the limit must not lock
/// out the other controllers of a combined node.
#[test]
fn connections_to_controllers_have_a_limit_of_their_own() {
    let dir = fresh_dir("max-connections-apart");
    let daemon = Daemon::dev(&dir, &["max.connections=1"]);
    let mut client = daemon.connect();
    assert!(is_served(&mut client));
    let mut tool = connect(daemon.controllers);
    assert!(is_served(&mut tool));
    let mut second = connect(daemon.controllers);
    second.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert!(!is_served(&mut second));
    drop(tool);
    second.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut prefix = [0; 4];
    std::io::Read::read_exact(&mut second, &mut prefix).expect("answered once there is room");
}

/// KIP-402.
#[test]
fn a_listener_at_its_own_limit_leaves_room_for_the_others() {
    let set = [
        "listener.name.apps.max.connections=1",
        "listeners=PLAINTEXT://127.0.0.1:0,APPS://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,APPS:PLAINTEXT,CONTROLLER:PLAINTEXT",
    ];
    let mut daemon = Daemon::dev(&fresh_dir("max-connections-listener"), &set);
    let mut other = daemon.connect();
    let mut first = connect(daemon.listener("APPS"));
    assert!(is_served(&mut other) && is_served(&mut first));
    let mut second = connect(daemon.listener("APPS"));
    assert_eq!(daemon.line("connection limit reached: new clients wait")["listener"], "APPS");
    assert!(is_served(&mut daemon.connect()));
    drop(first);
    assert!(is_served(&mut second));
}

/// The client knows the outcome from the delay, and leaves before the answer.
#[test]
fn a_wrong_password_is_recorded_before_the_answer() {
    const SASL_HANDSHAKE: i16 = 17;
    const SASL_AUTHENTICATE: i16 = 36;
    let audit = fresh_dir("wrong-password-audit");
    let set = [
        &format!("flowstone.audit.dir={}", audit.display()),
        "listeners=PLAINTEXT://127.0.0.1:0,APPS://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,APPS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "sasl.enabled.mechanisms=PLAIN",
        "listener.name.apps.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_a=b;",
    ];
    let mut daemon = Daemon::dev(&fresh_dir("wrong-password"), &set);
    let mut client = connect(daemon.listener("APPS"));
    ask(&mut client, SASL_HANDSHAKE, 1, b"\0\x05PLAIN").unwrap();
    crate::daemon::send(&mut client, SASL_AUTHENTICATE, 0, b"\0\0\0\x04\0a\0c").unwrap();
    rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO)).unwrap();
    drop(client); // The kernel keeps what has arrived before the reset.
    assert!(daemon.line(CLOSED)["message"].as_str().unwrap().contains("password"));
    let failed = r#"kafka_server_socket_server_metrics_failed_authentication_total{listener="APPS",networkProcessor="0"}"#;
    assert_eq!(daemon.count(failed), 1);
    assert!(daemon.end_by(Signal::TERM).success());
    let file = std::fs::read_dir(audit).unwrap().next().unwrap().unwrap();
    let text = std::fs::read_to_string(file.path()).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let failed: Vec<_> = lines.filter(|line| line["event"] == "login_failed").collect();
    assert_eq!(failed.len(), 1, "{text}");
    assert_eq!([&failed[0]["listener"], &failed[0]["address"]], ["APPS", "127.0.0.1"]);
    assert!(failed[0]["reason"].as_str().unwrap().contains("password"), "{text}");
}

/// Kafka's `ConnectionQuotas.protectedListener`: otherwise followers would wait behind clients after a reconnection.
#[test]
fn clients_at_the_limit_do_not_lock_out_brokers() {
    let listeners = ["PLAINTEXT", "INTERNAL", "CONTROLLER"];
    let ports = listeners.map(|name| format!("{name}://127.0.0.1:0")).join(",");
    let protocols = listeners.map(|name| format!("{name}:PLAINTEXT")).join(",");
    let set = [
        "max.connections=1",
        &format!("listeners={ports}"),
        &format!("listener.security.protocol.map={protocols}"),
        "inter.broker.listener.name=INTERNAL",
    ];
    let mut daemon = Daemon::dev(&fresh_dir("max-connections-brokers"), &set);
    let mut client = daemon.connect();
    assert!(is_served(&mut client));
    let mut brokers = [(); 2].map(|()| connect(daemon.listener("INTERNAL")));
    assert!(brokers.iter_mut().all(is_served));
    let mut second = daemon.connect();
    second.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert!(!is_served(&mut second));
}

#[test]
fn an_idle_connection_is_closed() {
    let daemon = Daemon::dev(&fresh_dir("idle-alone"), &["connections.max.idle.ms=300"]);
    assert!(is_closed(&mut daemon.connect()));
}

#[test]
fn timing_who_is_idle_is_closed_and_who_is_not_is_kept() {
    let dir = fresh_dir("idle");
    let daemon = Daemon::dev(&dir, &["connections.max.idle.ms=1500"]);
    let mut idle = daemon.connect();
    let mut busy = daemon.connect();
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(3500) {
        assert!(is_served(&mut busy));
        thread::sleep(Duration::from_millis(200));
    }
    assert!(is_closed(&mut idle));
    assert!(is_served(&mut busy));
}

#[test]
fn a_request_is_as_large_as_allowed_and_no_larger() {
    let dir = fresh_dir("request-size");
    let mut daemon = Daemon::dev(&dir, &["socket.request.max.bytes=1000"]);
    let mut fair = daemon.connect();
    // Metadata 0 for one topic, whose name fills the frame: 10 bytes of header, 4 + 2 of lengths.
    let names = |len: u16| {
        let mut body = 1_i32.to_be_bytes().to_vec();
        body.extend(len.to_be_bytes());
        body.extend(vec![b'!'; usize::from(len)]);
        body
    };
    assert!(ask(&mut fair, METADATA, 0, &names(1000 - 16)).is_some());
    assert!(ask(&mut daemon.connect(), METADATA, 0, &names(1000 - 15)).is_none());
    let line = daemon.line(CLOSED);
    assert!(line["message"].as_str().unwrap().contains("1001 bytes"), "{line}");
    assert!(is_served(&mut fair));
}

#[test]
fn strangers_are_closed_with_a_line_that_names_them_and_no_flood() {
    let dir = fresh_dir("strangers");
    let began = Instant::now();
    let mut daemon = Daemon::dev(&dir, &[]);
    let mut fair = daemon.connect();
    let hellos: [&[u8]; 2] =
        [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00"];
    for hello in hellos.iter().cycle().take(50) {
        let mut stranger = daemon.connect();
        stranger.write_all(hello).unwrap();
        assert!(is_closed(&mut stranger));
    }
    assert!(is_served(&mut fair));
    // A connection is closed before its line is written and counted.
    let faults = "flowstone_peer_faults_total{shard=\"0\"}";
    daemon.wait_for_metric(faults, |count| count >= 50.0);
    assert_eq!(daemon.count(faults), 50);
    for protocol in ["an HTTP request", "a TLS hello"] {
        daemon.line(&format!("{CLOSED}: these bytes look like {protocol}"));
    }
    // Ten lines are allowed in each ten seconds, and a busy machine takes longer than that.
    let lines = daemon.lines_with(CLOSED).len() as u64;
    let windows = began.elapsed().as_secs() / 10 + 1;
    assert!(lines <= 10 * windows, "{lines} lines in {windows} windows");
}

/// "Memory grows only with bytes received".
#[test]
fn a_length_alone_costs_no_memory() {
    const CLIENTS: usize = 300;
    let dir = fresh_dir("length-alone");
    let daemon = Daemon::dev(&dir, &[]);
    let before = daemon.allocated_bytes();
    let mut header = (100 * 1024 * 1024_i32).to_be_bytes().to_vec();
    header.extend([0, 0, 0, 3]); // Produce 3
    let mut open: Vec<TcpStream> = (0..CLIENTS).map(|_| daemon.connect()).collect();
    for client in &mut open {
        client.write_all(&header).unwrap();
    }
    // The kernel hands over the connections in order, and each header came before this request.
    assert!(daemon.serves());
    let grown = daemon.allocated_bytes() - before;
    let each = grown / CLIENTS as f64;
    assert!(each < 32.0 * 1024.0, "{each} bytes for each of {CLIENTS}");
}

/// Large requests that arrive slowly share a budget, and hold up nobody else.
#[test]
fn many_that_send_large_requests_slowly_hold_up_nobody() {
    const CLIENTS: usize = 40;
    let dir = fresh_dir("slow-large");
    // An eighth of 64 MiB is for what arrives: room for the first megabytes of a few.
    let daemon = Daemon::dev(&dir, &["flowstone.memory.bytes=67108864"]);
    let mut header = (50 * 1024 * 1024_i32).to_be_bytes().to_vec();
    header.extend([0, 0, 0, 3]);
    let megabyte = vec![0; 1024 * 1024];
    let mut open: Vec<TcpStream> = (0..CLIENTS).map(|_| daemon.connect()).collect();
    for client in &mut open {
        client.write_all(&header).unwrap();
        client.set_write_timeout(Some(Duration::from_millis(50))).unwrap();
        let _ = client.write_all(&megabyte);
    }
    assert!(daemon.serves());
    let arriving = daemon.metric("flowstone_memory_bytes{shard=\"0\",kind=\"arriving\"}");
    let mebibyte = 1024.0 * 1024.0;
    assert!(arriving >= mebibyte, "{arriving}: they count");
    // One at a time may go beyond: it has a megabyte, and room for four.
    assert!(arriving <= (8.0 + 4.0) * mebibyte, "{arriving}");
}

/// Out of file descriptors, those who are connected live on, and it recovers.
#[test]
fn without_file_descriptors_those_inside_go_on() {
    let dir = fresh_dir("no-files");
    let mut daemon = Daemon::dev(&dir, &[]);
    let mut inside = daemon.connect();
    assert!(is_served(&mut inside));
    let open = daemon.metric("process_open_fds") as u64;
    let few = Rlimit { current: Some(open + 4), maximum: Some(open + 4) };
    prlimit(Some(daemon.pid()), Resource::Nofile, few).unwrap();
    let outside: Vec<TcpStream> = (0..20).map(|_| daemon.connect()).collect();
    daemon.line("could not accept");
    assert!(is_served(&mut inside));
    drop(outside);
    assert!(daemon.serves(), "it recovers by itself");
    assert!(daemon.metric("flowstone_accept_failures_total") > 0.0);
}

#[test]
fn controllers_have_a_listener_of_their_own() {
    let dir = fresh_dir("controllers");
    let daemon = Daemon::dev(&dir, &[]);
    let mut tool = connect(daemon.controllers);
    let versions = ask(&mut tool, API_VERSIONS, 0, &[]).unwrap();
    let keys: Vec<i16> = versions[6..]
        .as_chunks::<6>()
        .0
        .iter()
        .map(|entry| i16::from_be_bytes([entry[0], entry[1]]))
        .collect();
    assert!(keys.contains(&DESCRIBE_CLUSTER) && keys.contains(&API_VERSIONS), "{keys:?}");
    assert!(!keys.contains(&METADATA) && !keys.contains(&0), "{keys:?}");
    // Version 1 of header and body: no tags in the header, then authorized operations, endpoint type
    // and tags.
    let of_type = |endpoint_type: u8| [0, 0, endpoint_type, 0];
    let answer = ask(&mut tool, DESCRIBE_CLUSTER, 1, &of_type(2)).unwrap();
    let error = |answer: &[u8]| i16::from_be_bytes([answer[5], answer[6]]);
    assert_eq!(error(&answer), 0);
    let port = u32::from(daemon.controllers.port()).to_be_bytes();
    assert!(answer.windows(4).any(|bytes| bytes == port), "its own port: {answer:?}");
    const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
    let answer = ask(&mut tool, DESCRIBE_CLUSTER, 1, &of_type(1)).unwrap();
    assert_eq!(error(&answer), MISMATCHED_ENDPOINT_TYPE);
    let answer = ask(&mut daemon.connect(), DESCRIBE_CLUSTER, 1, &of_type(2)).unwrap();
    assert_eq!(error(&answer), MISMATCHED_ENDPOINT_TYPE);
    assert!(ask(&mut tool, METADATA, 0, &[0; 4]).is_none(), "closed: brokers only");
}

/// A batch of JSON lines becomes ten times as large when it is checked.
#[test]
fn timing_a_compressed_batch_holds_up_nobody_while_it_is_checked() {
    assert_others_are_served("compressed-check", 1, 4, 40_000);
}

/// Each is small enough to be checked on the shard.
#[test]
fn timing_nor_do_many_small_compressed_batches_of_one_request() {
    assert_others_are_served("compressed-checks", 50, 1, 10_000);
}

/// Produces one gzip batch of `records` for each partition, each record with `count` JSON lines.
fn assert_others_are_served(test: &str, partitions: i32, records: usize, count: usize) {
    let dir = fresh_dir(test);
    let daemon = Daemon::dev(&dir, &[]);
    let mut producer = daemon.connect();
    let mut other = daemon.connect();
    create_topic(&mut producer, "t", partitions);
    let mut lines = String::new();
    for line in 0..count {
        writeln!(lines, "{{\"id\": {line}, \"state\": \"delivered\", \"where\": \"here\"}}")
            .unwrap();
    }
    let mut batch = BatchBuilder::new(Offset::ZERO).compressed(Codec::Gzip, None);
    for _ in 0..records {
        batch.push(Timestamp(1), None, Some(lines.as_bytes()), &[]);
    }
    let batch = batch.build();
    let batches: Vec<_> = (0..partitions).map(|partition| (partition, batch.clone())).collect();
    let checking = thread::spawn(move || {
        let began = Instant::now();
        produce(&mut producer, "t", &batches).unwrap();
        began.elapsed()
    });
    let mut longest = Duration::ZERO;
    while !checking.is_finished() {
        let began = Instant::now();
        assert!(is_served(&mut other));
        longest = longest.max(began.elapsed());
    }
    let whole = checking.join().unwrap();
    assert!(longest < whole / 2, "one request took {longest:?}, the batch {whole:?}");
}

/// What the usual Grafana boards for Kafka and their alerts ask for.
const DASHBOARDS: &[&str] = &[
    "kafka_server_brokertopicmetrics_messagesin_total",
    "kafka_server_brokertopicmetrics_bytesin_total",
    "kafka_server_brokertopicmetrics_bytesout_total",
    "kafka_server_brokertopicmetrics_totalproducerequests_total",
    "kafka_server_brokertopicmetrics_failedproducerequests_total",
    "kafka_server_brokertopicmetrics_totalfetchrequests_total",
    "kafka_server_brokertopicmetrics_failedfetchrequests_total",
    "kafka_server_replicamanager_underreplicatedpartitions",
    "kafka_server_replicamanager_underminisrpartitioncount",
    "kafka_server_replicamanager_offlinereplicacount",
    "kafka_server_replicamanager_partitioncount",
    "kafka_server_replicamanager_leadercount",
    "kafka_controller_controllerstats_uncleanleaderelections_total",
    "kafka_controller_kafkacontroller_activecontrollercount",
    "kafka_controller_kafkacontroller_offlinepartitionscount",
    "kafka_controller_kafkacontroller_globaltopiccount",
    "kafka_network_requestmetrics_totaltimems",
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    "kafka_server_socket_server_metrics_connection_count",
    "kafka_server_raftmetrics_current_state",
    "kafka_server_raftmetrics_high_watermark",
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
];

#[test]
fn http_answers_what_it_has_and_nothing_else() {
    ask_by_http(PATIENCE);
}

#[test]
fn timing_http_answers_what_it_has_and_nothing_else() {
    ask_by_http(Duration::from_secs(2));
}

fn ask_by_http(limit: Duration) {
    let dir = fresh_dir("http");
    let daemon = Daemon::dev(&dir, &[]);
    assert!(daemon.serves());
    let (status, body) = daemon.http("GET", "/healthz");
    assert_eq!((status.as_str(), body.as_str()), ("HTTP/1.1 200 OK", "ok\n"));
    assert_eq!(daemon.http("HEAD", "/metrics").1, "");
    assert_eq!(daemon.http("GET", "/").0, "HTTP/1.1 404 Not Found");
    assert_eq!(daemon.http("POST", "/metrics").0, "HTTP/1.1 405 Method Not Allowed");
    let long = "a".repeat(9000);
    let status = daemon.http("GET", &format!("/{long}")).0;
    assert_eq!(status, "HTTP/1.1 431 Request Header Fields Too Large");
    // Those who connect and say nothing: more than it serves at a time, and it goes on.
    let silent: Vec<TcpStream> = (0..100).map(|_| connect(daemon.http)).collect();
    let began = Instant::now();
    assert_eq!(daemon.http("GET", "/readyz").0, "HTTP/1.1 200 OK");
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
    drop(silent);
    let (_, text) = daemon.http("GET", "/metrics");
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        assert!(value.parse::<f64>().is_ok(), "{line}");
        let name = series.split('{').next().unwrap();
        let known = ["_count", "_sum", "_bucket"]
            .iter()
            .find_map(|it| name.strip_suffix(it))
            .unwrap_or(name);
        assert!(text.contains(&format!("# TYPE {known}")), "{line}");
    }
    for name in DASHBOARDS {
        assert!(text.contains(&format!("# TYPE {name} ")), "{name} is missing");
    }
    let versions =
        "kafka_network_requestmetrics_requests_total{request=\"ApiVersions\",version=\"0\"}";
    assert_eq!(daemon.count(versions), 1);
}

#[test]
fn metrics_tell_what_clients_wrote_and_read() {
    let daemon = Daemon::dev(&fresh_dir("metrics-values"), &[]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 2);
    let short = batch(100);
    let long = batch(5_000);
    let bytes = (short.len() + 2 * long.len()) as u64;
    produce(&mut client, "t", &[(0, short.clone()), (1, long.clone())]).unwrap();
    produce(&mut client, "t", &[(1, long.clone())]).unwrap();
    let fetched = Fetch { from: &[("t", 1, 0)], ..Fetch::default() }.ask(&mut client);
    assert_eq!(fetched[0].bytes, 2 * long.len());
    let of_log = |name: &str| {
        [0, 1].map(|at| {
            daemon.count(&format!("kafka_log_log_{name}{{topic=\"t\",partition=\"{at}\"}}"))
        })
    };
    assert_eq!(of_log("size"), [short.len(), 2 * long.len()].map(|bytes| bytes as u64));
    assert_eq!((of_log("logstartoffset"), of_log("logendoffset")), ([0, 0], [1, 2]));
    let of_partition = |name: &str| {
        daemon.count(&format!("kafka_cluster_partition_{name}{{topic=\"t\",partition=\"0\"}}"))
    };
    assert_eq!(["underminisr", "atminisr"].map(of_partition), [0, 1]);
    let of_topic = |name: &str| {
        daemon.count(&format!("kafka_server_brokertopicmetrics_{name}_total{{topic=\"t\"}}"))
    };
    assert_eq!(
        ["messagesin", "bytesin", "bytesout"].map(of_topic),
        [3, bytes, 2 * long.len() as u64]
    );
}
