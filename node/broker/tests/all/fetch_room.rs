//! Fetches for which the built daemon is short of memory.

use crate::daemon::client::{Fetch, batch, call, create_topic, produce, produce_body};
use crate::daemon::{Daemon, frame, fresh_dir};
use crate::memory::{
    KIB, LEAST_MEMORY, MIB, PRODUCE, RESPONSE_MEMORY, assert_within, send_from_each,
    with_one_batch_on_disk,
};
use flowstone_wire::ErrorCode;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// How long a fetch with many partitions waits for records while others need its memory.
const PAUSE: Duration = Duration::from_millis(500);
/// One byte longer than any topic's name. A fetch with this name gets no session.
const LONG_NAME: &str = match str::from_utf8(&[b'x'; 250]) {
    Ok(name) => name,
    Err(_) => unreachable!(),
};

#[test]
fn a_session_keeps_no_name_that_is_too_long_for_a_topic() {
    let dir = fresh_dir("memory-session-names");
    let daemon = Daemon::dev(&dir, &[]);
    for (len, has_session) in [(249, true), (250, false)] {
        let name = "x".repeat(len);
        let request = Fetch { from: &[(&name, 0, 0)], ..Fetch::default() }.request();
        let response = call(&mut daemon.connect(), 7, &request.with_session_epoch(0)).unwrap();
        assert_eq!(response.session_id != 0, has_session);
        let error = response.responses[0].partitions[0].error_code;
        assert_eq!(error, ErrorCode::UnknownTopicOrPartition as i16);
    }
}

#[test]
fn a_long_poll_of_many_partitions_ends_when_another_needs_the_memory() {
    let dir = fresh_dir("memory-waiting-partitions");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    let from: Vec<_> = (0..20_000).map(|partition| ("t", partition, 0)).collect();
    let fetch = Fetch { from: &from, max_wait_ms: i32::MAX, ..Fetch::default() };
    let began = Instant::now();
    fetch.send(&mut client);
    daemon.wait_for_metric("kafka_server_brokertopicmetrics_totalfetchrequests_total", |count| {
        count > 0.0
    });
    let fetched = Fetch { max_wait_ms: 0, ..fetch }.ask(&mut daemon.connect());
    assert_eq!((fetched.len(), fetched[0].bytes), (from.len(), 0));
    assert_eq!(client.peek(&mut [0]).unwrap(), 1);
    assert!(began.elapsed() >= PAUSE);
}

/// Returns a fetch that needs response memory, and the consumers that hold all of it. Every 0.1 s, a dozen responses are parked.
fn use_up_response_memory(daemon: &Daemon) -> (Fetch<'static>, Vec<TcpStream>) {
    const CONSUMERS: usize = 60;
    let fetch = Fetch { from: &[("t", 0, 0)], max_wait_ms: i32::MAX, ..Fetch::default() };
    assert!(fetch.ask(&mut daemon.connect())[0].bytes > 1000 * KIB);
    let deaf = send_from_each(daemon, CONSUMERS, fetch);
    daemon.wait_for_metric(RESPONSE_MEMORY, |bytes| bytes > (10 * MIB) as f64);
    (fetch, deaf)
}

#[test]
fn timing_a_client_that_is_gone_stops_waiting_for_memory() {
    let daemon = with_one_batch_on_disk(&fresh_dir("memory-no-room-gone"));
    let (fetch, _deaf) = use_up_response_memory(&daemon);
    // The daemon looks for the client after a second of waiting. These consumers keep the memory short for longer.
    let _queued = send_from_each(&daemon, 400, fetch);
    let fetch = Fetch { from: &[("t", 0, 0), (LONG_NAME, 0, 0)], ..fetch };
    let mut gone = daemon.connect();
    fetch.send(&mut gone);
    gone.shutdown(Shutdown::Write).unwrap();
    assert_eq!(gone.read(&mut [0]).unwrap(), 0, "the daemon closes the connection");
    assert!(fetch.ask(&mut daemon.connect())[0].bytes > 1000 * KIB, "the next fetch may wait");
}

#[test]
fn no_response_is_empty_because_other_consumers_are_slow() {
    let daemon = with_one_batch_on_disk(&fresh_dir("memory-never-empty"));
    let (fetch, _deaf) = use_up_response_memory(&daemon);
    let from = [("t", 0, 0), (LONG_NAME, 0, 0)];
    thread::scope(|scope| {
        for (min_bytes, from) in
            [(0, &from[..]), (1, &from[..]), (1, &from[..1]), (1000, &from[..1])]
        {
            let fetch = Fetch { max_wait_ms: 0, min_bytes, from, ..fetch };
            let mut client = daemon.connect();
            scope.spawn(move || assert!(fetch.ask(&mut client)[0].bytes > 1000 * KIB));
        }
    });
}

#[test]
fn timing_small_batches_and_errors_do_not_wait_behind_large_responses() {
    let daemon = with_one_batch_on_disk(&fresh_dir("memory-small-beside-large"));
    let (fetch, _deaf) = use_up_response_memory(&daemon);
    let mut client = daemon.connect();
    produce(&mut client, "t", &[(0, batch(KIB))]).unwrap();
    assert_within(PAUSE, || {
        let fetched = Fetch { from: &[("t", 0, 1), ("t", 0, 99)], ..fetch }.ask(&mut client);
        assert!(fetched[0].bytes > KIB);
        assert_eq!(fetched[1].error, ErrorCode::OffsetOutOfRange as i16);
    });
}

#[test]
fn timing_a_fetch_of_unknown_partitions_only_does_not_pause() {
    let dir = fresh_dir("memory-no-room-unknown");
    let daemon = Daemon::dev(&dir, &[]);
    let fetch = Fetch { from: &[(LONG_NAME, 0, 0)], ..Fetch::default() };
    assert_within(PAUSE, || {
        let error = fetch.ask(&mut daemon.connect())[0].error;
        assert_eq!(error, ErrorCode::UnknownTopicOrPartition as i16);
    });
}

/// The request behind the fetch is larger than the memory for requests.
#[test]
fn timing_a_large_request_behind_a_waiting_fetch_holds_up_nobody() {
    const PARTITIONS: i32 = 12;
    let dir = fresh_dir("memory-no-room-request-behind");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut client = daemon.connect();
    let mut pausing = daemon.connect();
    create_topic(&mut client, "t", PARTITIONS);
    let large: Vec<_> = (0..PARTITIONS).map(|partition| (partition, batch(MIB - 100))).collect();
    let behind = frame(PRODUCE, 3, &produce_body("none", &large));
    Fetch { from: &[("t", 0, 0), (LONG_NAME, 0, 0)], ..Fetch::default() }.send(&mut pausing);
    let began = Instant::now();
    thread::scope(|scope| {
        scope.spawn(|| pausing.write_all(&behind).unwrap());
        while began.elapsed() < PAUSE {
            assert_within(PAUSE / 2, || {
                produce(&mut client, "t", &[(1, batch(64 * KIB))]).unwrap();
            });
        }
    });
}
