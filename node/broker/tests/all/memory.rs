//! The built daemon's memory for clients: bounded, and shared so that nobody is starved.

use crate::daemon::client::{Fetch, batch, create_topic, produce, produce_body};
use crate::daemon::{API_VERSIONS, Daemon, METADATA, PATIENCE, ask, frame, fresh_dir};
use rustix::process::{Signal, kill_process};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

pub const KIB: usize = 1024;
pub const MIB: usize = 1024 * KIB;
/// The least that `flowstone.memory.bytes` may be.
pub const LEAST_MEMORY: &str = "flowstone.memory.bytes=67108864";
pub const PRODUCE: i16 = 0;
pub const RESPONSE_MEMORY: &str = r#"flowstone_memory_bytes{shard="0",kind="responses"}"#;

/// The most that a healthy client may wait beside those that misbehave.
const SOON: Duration = Duration::from_secs(2);

pub fn assert_within(limit: Duration, work: impl FnOnce()) {
    let began = Instant::now();
    work();
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
}

/// A daemon with little memory, whose topic `t` has one batch of almost 1 MiB. The batch is not in memory.
pub fn with_one_batch_on_disk(dir: &Path) -> Daemon {
    let keys = [LEAST_MEMORY, "socket.send.buffer.bytes=16384"];
    let daemon = Daemon::dev(dir, &keys);
    create_topic(&mut daemon.connect(), "t", 1);
    produce(&mut daemon.connect(), "t", &[(0, batch(MIB - 100))]).expect("it is acknowledged");
    assert!(daemon.end_by(Signal::TERM).success());
    Daemon::dev(dir, &keys)
}

/// Connections that have sent a fetch, and read nothing.
pub fn send_from_each(daemon: &Daemon, count: usize, fetch: Fetch<'_>) -> Vec<TcpStream> {
    let mut all: Vec<TcpStream> = (0..count).map(|_| daemon.connect()).collect();
    for consumer in &mut all {
        fetch.send(consumer);
    }
    all
}

/// The same, but each response has begun before the next fetch is sent.
fn leave_unread(daemon: &Daemon, count: usize, fetch: Fetch<'_>) -> Vec<TcpStream> {
    let each = (0..count).flat_map(|_| send_from_each(daemon, 1, fetch));
    each.inspect(|consumer| assert_eq!(consumer.peek(&mut [0]).unwrap(), 1)).collect()
}

/// Waits until all responses have begun, and hold less than the memory for responses. Each then arrives whole.
fn read_after_parking(daemon: &Daemon, clients: Vec<TcpStream>) {
    // The daemon closes a parked response after 30 s in which no byte moves, and a busy machine can take longer.
    const SIP_EVERY: Duration = Duration::from_secs(10);
    let (began, all_began) = mpsc::channel();
    let mut resumes = Vec::new();
    let mut readers = Vec::new();
    for mut client in clients {
        let (resume, resumed) = mpsc::channel::<()>();
        let began = began.clone();
        resumes.push(resume);
        readers.push(thread::spawn(move || {
            let mut size = [0; 4];
            let mut response = Vec::new();
            client.read_exact(&mut size).unwrap();
            began.send(()).unwrap();
            drop(began);
            let mut rest = client.take(u32::from_be_bytes(size).into());
            while resumed.recv_timeout(SIP_EVERY) == Err(RecvTimeoutError::Timeout) {
                rest.by_ref().take(128 * KIB as u64).read_to_end(&mut response).unwrap();
            }
            rest.read_to_end(&mut response).unwrap();
            assert_eq!(rest.limit(), 0, "the response is whole");
            response
        }));
    }
    drop(began);
    assert_eq!(all_began.iter().count(), readers.len());
    daemon.wait_for_metric(RESPONSE_MEMORY, |bytes| bytes < (12 * MIB) as f64);
    drop(resumes);
    let mut responses = readers.into_iter().map(|reader| reader.join().unwrap());
    let first = responses.next().unwrap();
    assert!(responses.all(|response| response == first));
}

/// One of the sizes that the kernel reports for the daemon's process.
pub fn bytes_of_status(daemon: &Daemon, name: &str) -> usize {
    let status = format!("/proc/{}/status", daemon.pid().as_raw_nonzero());
    let status = std::fs::read_to_string(status).expect("it runs");
    let size = status.lines().find_map(|line| line.strip_prefix(name)).expect("a known name");
    size.trim().trim_end_matches(" kB").parse::<usize>().expect("a number") * KIB
}

/// A hung host, or a cable that was cut, in the middle of a request.
#[test]
fn producers_that_stand_still_hold_up_nobody() {
    produce_beside_stalled_producers(PATIENCE);
}

#[test]
fn timing_producers_that_stand_still_hold_up_nobody() {
    produce_beside_stalled_producers(SOON);
}

fn produce_beside_stalled_producers(limit: Duration) {
    const STALLED: usize = 40;
    let dir = fresh_dir("memory-stalled");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut healthy = daemon.connect();
    create_topic(&mut healthy, "t", 8);
    let request = frame(PRODUCE, 3, &produce_body("t", &[(0, batch(MIB - 100))]));
    let mut stalled: Vec<TcpStream> = (0..STALLED).map(|_| daemon.connect()).collect();
    for client in &mut stalled {
        client.set_write_timeout(Some(Duration::from_millis(50))).unwrap();
        let _ = client.write_all(&request[..600 * KIB]);
    }
    for _ in 0..20 {
        assert_within(limit, || {
            produce(&mut healthy, "t", &[(0, batch(64 * KIB))]).expect("acknowledged");
        });
        let fetch = Fetch { from: &[("t", 0, 0)], ..Fetch::default() };
        assert_within(limit, || assert!(ask(&mut healthy, 1, 4, &fetch.body()).is_some()));
    }
    for _ in 0..5 {
        let large = [(0, batch(MIB - 100))];
        assert_within(limit, || produce(&mut daemon.connect(), "t", &large).expect("acknowledged"));
    }
    // One that the kernel cannot hold has to wait for memory: those that stand still give way.
    let huge: Vec<_> = (0..8).map(|partition| (partition, batch(MIB - 100))).collect();
    let limit = limit.max(Duration::from_secs(15));
    assert_within(limit, || produce(&mut daemon.connect(), "t", &huge).expect("acknowledged"));
}

/// Their requests are as small as those of the healthy one, so they want the same memory.
#[test]
fn many_small_requests_that_stand_still_hold_up_nobody() {
    produce_beside_small_stalled_requests(PATIENCE);
}

#[test]
fn timing_many_small_requests_that_stand_still_hold_up_nobody() {
    produce_beside_small_stalled_requests(SOON);
}

fn produce_beside_small_stalled_requests(limit: Duration) {
    const STALLED: usize = 200;
    let dir = fresh_dir("memory-stalled-small");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut healthy = daemon.connect();
    create_topic(&mut healthy, "t", 1);
    let request = frame(PRODUCE, 3, &produce_body("t", &[(0, batch(64 * KIB))]));
    let mut stalled: Vec<TcpStream> = (0..STALLED).map(|_| daemon.connect()).collect();
    for client in &mut stalled {
        client.write_all(&request[..40 * KIB]).unwrap();
    }
    for _ in 0..20 {
        assert_within(limit, || {
            produce(&mut healthy, "t", &[(0, batch(64 * KIB))]).expect("acknowledged");
        });
    }
}

/// A response that is no fetch response is made before its size is known, and waits for no memory.
#[test]
fn unread_metadata_leaves_the_memory() {
    const CLIENTS: usize = 50;
    /// Each unknown topic is told with its name: a response of nearly a megabyte.
    const TOPICS: u32 = 4000;
    let dir = fresh_dir("memory-unread-metadata");
    let settings =
        [LEAST_MEMORY, "socket.send.buffer.bytes=16384", "auto.create.topics.enable=false"];
    let daemon = Daemon::dev(&dir, &settings);
    let mut body = TOPICS.to_be_bytes().to_vec();
    for topic in 0..TOPICS {
        body.extend(240_u16.to_be_bytes());
        body.extend(format!("{topic:0240}").bytes());
    }
    let mut deaf: Vec<TcpStream> = (0..CLIENTS).map(|_| daemon.connect()).collect();
    for client in &mut deaf {
        client.write_all(&frame(METADATA, 1, &body)).unwrap();
    }
    assert!(ask(&mut daemon.connect(), METADATA, 1, &body).is_some());
    read_after_parking(&daemon, deaf);
}

/// A slow link: bytes come all the time, and nobody needs the memory.
#[test]
fn a_slow_producer_is_let_finish() {
    let dir = fresh_dir("memory-slow");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    let request = frame(PRODUCE, 3, &produce_body("t", &[(0, batch(MIB - 100))]));
    for piece in request.chunks(request.len() / 50) {
        client.write_all(piece).unwrap();
        thread::sleep(Duration::from_millis(100));
    }
    let mut prefix = [0; 4];
    client.read_exact(&mut prefix).expect("answered");
}

/// Consumers at the tail come and go, so some request is always being worked on.
#[test]
fn a_large_request_gets_its_turn_beside_waiting_consumers() {
    produce_much_beside_waiting_consumers(PATIENCE);
}

#[test]
fn timing_a_large_request_gets_its_turn_beside_waiting_consumers() {
    produce_much_beside_waiting_consumers(Duration::from_secs(10));
}

fn produce_much_beside_waiting_consumers(limit: Duration) {
    const CONSUMERS: usize = 12;
    let dir = fresh_dir("memory-large");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut producer = daemon.connect();
    create_topic(&mut producer, "t", 12);
    let address = daemon.clients;
    for consumer in 0..CONSUMERS {
        thread::spawn(move || {
            let mut stream = crate::daemon::connect(address);
            thread::sleep(Duration::from_millis(40 * consumer as u64));
            let fetch = Fetch { max_wait_ms: 500, from: &[("t", 11, 0)], ..Fetch::default() };
            while ask(&mut stream, 1, 4, &fetch.body()).is_some() {}
        });
    }
    let fetches = "kafka_server_brokertopicmetrics_totalfetchrequests_total";
    daemon.wait_for_metric(fetches, |count| count >= CONSUMERS as f64);
    let large: Vec<_> = (0..11).map(|partition| (partition, batch(MIB - 100))).collect();
    assert_within(limit, || produce(&mut producer, "t", &large).expect("acknowledged"));
}

/// 3,299 bytes of zstd hold one record of 100 MiB. By its frame, a decompressor has to keep all of it.
#[test]
fn large_windows_of_decompressors_are_bounded() {
    const PRODUCERS: usize = 6;
    const ZSTD_SINCE_VERSION: i16 = 7;
    const ERROR_CODE_AT: usize = 4 + 2 + "t".len() + 4 + 4;
    let dir = fresh_dir("memory-windows");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    create_topic(&mut daemon.connect(), "t", 1);
    let body = produce_body("t", &[(0, include_bytes!("daemon/one_long_record.batch")[..].into())]);
    thread::scope(|scope| {
        for _ in 0..PRODUCERS {
            scope.spawn(|| {
                let answer = ask(&mut daemon.connect(), PRODUCE, ZSTD_SINCE_VERSION, &body);
                assert_eq!(answer.expect("an answer")[ERROR_CODE_AT..][..2], [0, 0], "appended");
            });
        }
    });
    let peak = bytes_of_status(&daemon, "VmHWM:");
    assert!(peak < 300 * MIB, "{} MiB", peak / MIB);
}

/// Many consumers catch up after an outage, and do not read what they asked for.
#[test]
fn responses_that_nobody_reads_are_bounded() {
    serve_beside_unread_responses(PATIENCE);
}

#[test]
fn timing_responses_that_nobody_reads_are_bounded() {
    serve_beside_unread_responses(SOON);
}

fn serve_beside_unread_responses(limit: Duration) {
    const CONSUMERS: usize = 20;
    const PARTITIONS: i32 = 50;
    /// Beside the limit: stacks, tables, and the gaps between buffers.
    const OVERHEAD: usize = 16 * MIB;
    let dir = fresh_dir("memory-unread");
    // Or the kernel holds a megabyte of each response.
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY, "socket.send.buffer.bytes=16384"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", PARTITIONS);
    for partition in 0..PARTITIONS {
        for _ in 0..3 {
            produce(&mut client, "t", &[(partition, batch(MIB - 100))]).unwrap();
        }
    }
    let all: Vec<_> = (0..PARTITIONS).map(|partition| ("t", partition, 0)).collect();
    let fetch = Fetch { from: &all, ..Fetch::default() };
    let _first = leave_unread(&daemon, 1, fetch);
    daemon.wait_for_metric(RESPONSE_MEMORY, |bytes| bytes > (1000 * KIB) as f64);
    let _deaf = send_from_each(&daemon, CONSUMERS, fetch);
    thread::sleep(Duration::from_secs(3)); // Memory that is not bounded grows meanwhile.
    for round in 0..10 {
        assert_within(limit, || {
            produce(&mut client, "t", &[(0, batch(64 * KIB))]).expect("acknowledged");
        });
        let from = &[("t", round, 1)];
        let fetched = Fetch { from, ..Fetch::default() }.ask(&mut client);
        assert!(fetched[0].bytes > 1000 * KIB, "{fetched:?}");
    }
    // The pages of the program's own file do not count: they are 50 MiB in an unoptimised build.
    let resident = bytes_of_status(&daemon, "RssAnon:") + bytes_of_status(&daemon, "RssShmem:");
    assert!(resident <= 64 * MIB + OVERHEAD, "{} MiB", resident / MIB);
}

#[test]
fn unread_responses_from_the_tail_give_way_to_other_consumers() {
    const CONSUMERS: usize = 20;
    let dir = fresh_dir("memory-unread-tail");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY, "socket.send.buffer.bytes=16384"]);
    let mut client = daemon.connect();
    let large = [(0, batch(MIB - 100))];
    create_topic(&mut client, "t", 3);
    produce(&mut client, "t", &large).unwrap();
    let deaf = leave_unread(&daemon, CONSUMERS, Fetch { from: &[("t", 0, 0)], ..Fetch::default() });
    for _ in 0..64 {
        produce(&mut client, "t", &large).unwrap();
    }
    daemon.wait_for_metric(RESPONSE_MEMORY, |bytes| bytes < (13 * MIB) as f64);
    let small = batch(KIB);
    produce(&mut client, "t", &[(1, small.clone()), (2, small.clone())]).unwrap();
    let fetched = Fetch { from: &[("t", 1, 0), ("t", 2, 0)], ..Fetch::default() }.ask(&mut client);
    assert_eq!([fetched[0].bytes, fetched[1].bytes], [small.len(); 2]);
    read_after_parking(&daemon, deaf);
}

/// The batches of one request become one write, and each response has only the last of them.
#[test]
fn small_responses_do_not_keep_their_large_writes() {
    const PARTITIONS: i32 = 10;
    let dir = fresh_dir("memory-unread-slices");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY, "socket.send.buffer.bytes=16384"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", PARTITIONS);
    let write_and_leave_unread = |round: i64| {
        for partition in 0..PARTITIONS {
            produce(&mut client, "t", &vec![(partition, batch(100 * KIB)); 9]).unwrap();
        }
        let last: Vec<_> = (0..PARTITIONS).map(|index| ("t", index, round * 9 + 8)).collect();
        leave_unread(&daemon, 1, Fetch { from: &last, ..Fetch::default() })
    };
    let unread: Vec<_> = (0..10).flat_map(write_and_leave_unread).collect();
    let buffers = daemon.count(r#"flowstone_buffer_bytes{state="used"}"#) as usize;
    assert!(buffers <= 48 * MIB, "{} MiB", buffers / MIB);
    for mut consumer in unread {
        let mut size = [0; 4];
        consumer.read_exact(&mut size).unwrap();
        consumer.read_exact(&mut vec![0; u32::from_be_bytes(size) as usize]).unwrap();
    }
}

/// Each response has 3 MB of partition headers, and no records.
#[test]
fn unread_headers_of_many_partitions_leave_the_memory() {
    let dir = fresh_dir("memory-unread-headers");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY, "socket.send.buffer.bytes=16384"]);
    let names: Vec<_> = (0..100).map(|number| format!("{number:x<30000}")).collect();
    let from: Vec<_> = names.iter().map(|name| (&**name, 0, 0)).collect();
    let deaf = send_from_each(&daemon, 14, Fetch { from: &from, ..Fetch::default() });
    read_after_parking(&daemon, deaf);
}

/// All fetches arrive before the first read from disk has ended, and none reserves as much as its batch takes.
#[test]
fn first_batches_beyond_the_limits_of_their_fetches_are_bounded() {
    const CONSUMERS: usize = 100;
    let daemon = with_one_batch_on_disk(&fresh_dir("memory-first-batches"));
    let fetch = Fetch { from: &[("t", 0, 0)], partition_bytes: 1, ..Fetch::default() };
    let mut deaf: Vec<TcpStream> = (0..CONSUMERS).map(|_| daemon.connect()).collect();
    for consumer in &mut deaf {
        assert!(ask(consumer, API_VERSIONS, 0, &[]).is_some());
    }
    assert!(fetch.ask(&mut daemon.connect())[0].bytes > 1000 * KIB);
    kill_process(daemon.pid(), Signal::STOP).unwrap();
    for consumer in &mut deaf {
        fetch.send(consumer);
    }
    kill_process(daemon.pid(), Signal::CONT).unwrap();
    for consumer in &deaf {
        _ = consumer.peek(&mut [0]); // The response has begun.
    }
    let resident = bytes_of_status(&daemon, "RssAnon:");
    assert!(resident <= 80 * MIB, "{} MiB", resident / MIB);
}

/// A client that hangs after it asked for much, with a large request behind that.
#[test]
fn who_reads_nothing_does_not_keep_the_memory_for_requests() {
    produce_beside_a_client_that_hangs(PATIENCE);
}

#[test]
fn timing_who_reads_nothing_does_not_keep_the_memory_for_requests() {
    produce_beside_a_client_that_hangs(Duration::from_secs(15));
}

fn produce_beside_a_client_that_hangs(limit: Duration) {
    let dir = fresh_dir("memory-unread-requests");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY, "socket.send.buffer.bytes=16384"]);
    let mut client = daemon.connect();
    let mut hung = daemon.connect();
    create_topic(&mut client, "t", 12);
    let large: Vec<_> = (0..12).map(|partition| (partition, batch(MIB - 100))).collect();
    for _ in 0..2 {
        produce(&mut client, "t", &large).unwrap();
    }
    let all: Vec<_> = (0..12).map(|partition| ("t", partition, 0)).collect();
    Fetch { from: &all, ..Fetch::default() }.send(&mut hung);
    hung.write_all(&frame(PRODUCE, 3, &produce_body("t", &large))).unwrap();
    thread::sleep(Duration::from_secs(1));
    // One with acks=0 closes once all is sent, long before there is memory for it.
    let mut body = produce_body("t", &[(1, batch(KIB))]);
    body[2..4].copy_from_slice(&0_i16.to_be_bytes());
    let request = frame(PRODUCE, 3, &body);
    daemon.connect().write_all(&request.repeat(3)).unwrap();
    client.set_read_timeout(Some(limit)).unwrap();
    produce(&mut client, "t", &[(0, batch(KIB))]).expect("acknowledged");
    let sent = Fetch { from: &[("t", 1, 3)], min_bytes: 3 * KIB as i32, ..Fetch::default() };
    assert!(sent.ask(&mut client)[0].bytes > 3 * KIB, "all of it is there");
}

/// Whatever it sent before: thousands of connections are idle most of the time.
#[test]
fn an_idle_connection_keeps_a_page() {
    const CLIENTS: usize = 200;
    let dir = fresh_dir("memory-idle");
    let daemon = Daemon::dev(&dir, &[]);
    create_topic(&mut daemon.connect(), "t", 1);
    for bytes in [100, 3 * KIB, 10 * KIB, 100 * KIB] {
        let used = "flowstone_buffer_bytes{state=\"used\"}";
        let mut idle: Vec<TcpStream> = (0..CLIENTS).map(|_| daemon.connect()).collect();
        let mut ask_all = |api, version, body: &[u8]| {
            for client in &mut idle {
                assert!(ask(client, api, version, body).is_some());
            }
        };
        ask_all(API_VERSIONS, 0, &[]);
        let before = daemon.metric(used);
        // An unknown topic: nothing of it is kept elsewhere.
        let body = produce_body("none", &[(0, batch(bytes))]);
        ask_all(PRODUCE, 3, &body);
        let grown = (daemon.metric(used) - before) / CLIENTS as f64;
        assert!(grown <= 64.0, "{grown} bytes more for each connection after {bytes}");
    }
}

/// A light load uses one shard. Its even part of the memory would hold 24 MiB of records.
#[test]
fn a_busy_shard_caches_records_in_the_memory_of_idle_ones() {
    const SHARDS: usize = 8;
    let dir = fresh_dir("memory-lent");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=8", "flowstone.memory.bytes=268435456"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    let tails = |shard| {
        daemon.count(&format!(r#"flowstone_memory_bytes{{shard="{shard}",kind="tails"}}"#)) as usize
    };
    // The shards compare their traffic once a second.
    let has_grown = (0..300).any(|_| {
        produce(&mut client, "t", &vec![(0, batch(MIB - 100)); 3]).unwrap();
        thread::sleep(Duration::from_millis(100));
        (0..SHARDS).any(|shard| tails(shard) > 48 * MIB)
    });
    assert!(has_grown);
    drop(daemon);
    std::fs::remove_dir_all(dir).unwrap();
}
