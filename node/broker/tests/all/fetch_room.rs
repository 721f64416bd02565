//! Fetches whose partitions the built daemon has no memory to keep: they get no session, and they do not wait.

use crate::daemon::client::{Fetch, batch, call, create_topic, produce, produce_body};
use crate::daemon::{Daemon, frame, fresh_dir};
use crate::memory::{
    KIB, LEAST_MEMORY, MIB, PRODUCE, RESPONSE_MEMORY, assert_within, send_from_each,
};
use flowstone_wire::ErrorCode;
use rustix::process::Signal;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

/// How long the response to such a fetch is held back if it has no records.
const PAUSE: Duration = Duration::from_millis(500);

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
fn a_fetch_whose_partitions_have_no_room_only_pauses() {
    let dir = fresh_dir("memory-waiting-partitions");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    let from: Vec<_> = (0..20_000).map(|partition| ("t", partition, 0)).collect();
    let began = Instant::now();
    let fetched = Fetch { from: &from, max_wait_ms: i32::MAX, ..Fetch::default() }.ask(&mut client);
    assert_eq!((fetched.len(), fetched[0].bytes), (from.len(), 0));
    assert!(began.elapsed() >= PAUSE);
}

/// The consumers that hold the memory are closed after 10 s, and a fetch that waits then gets records.
#[test]
fn timing_one_fetch_without_room_waits_for_memory_and_the_others_pause() {
    const CONSUMERS: usize = 70;
    let dir = fresh_dir("memory-no-room-no-memory");
    let keys = [LEAST_MEMORY, "socket.send.buffer.bytes=16384"];
    let daemon = Daemon::dev(&dir, &keys);
    create_topic(&mut daemon.connect(), "t", 1);
    produce(&mut daemon.connect(), "t", &[(0, batch(MIB - 100))]).unwrap();
    assert!(daemon.end_by(Signal::TERM).success());
    let daemon = Daemon::dev(&dir, &keys);
    let fetch = Fetch { from: &[("t", 0, 0)], max_wait_ms: i32::MAX, ..Fetch::default() };
    assert!(fetch.ask(&mut daemon.connect())[0].bytes > 1000 * KIB);
    let _deaf = send_from_each(&daemon, CONSUMERS, fetch);
    daemon.wait_for_metric(RESPONSE_MEMORY, |bytes| bytes > (28 * MIB) as f64);
    let long_name = "x".repeat(250);
    let from = &[("t", 0, 0), (&*long_name, 0, 0)];
    let (mut first, mut other) = (daemon.connect(), daemon.connect());
    thread::scope(|scope| {
        scope.spawn(|| assert!(Fetch { from, ..fetch }.ask(&mut first)[0].bytes > 1000 * KIB));
        thread::sleep(PAUSE);
        for min_bytes in [0, 1] {
            let began = Instant::now();
            assert_eq!(Fetch { min_bytes, from, ..fetch }.ask(&mut other)[0].bytes, 0);
            assert!(began.elapsed() >= PAUSE);
        }
        let from = &[("t", 0, 0), ("t", 0, 99), (&*long_name, 0, 0)];
        assert_within(PAUSE, || {
            let error = Fetch { from, ..fetch }.ask(&mut other)[1].error;
            assert_eq!(error, ErrorCode::OffsetOutOfRange as i16);
        });
    });
}

#[test]
fn timing_a_fetch_of_unknown_partitions_only_does_not_pause() {
    let dir = fresh_dir("memory-no-room-unknown");
    let daemon = Daemon::dev(&dir, &[]);
    let long_name = "x".repeat(250);
    let fetch = Fetch { from: &[(&long_name, 0, 0)], ..Fetch::default() };
    assert_within(PAUSE, || {
        let error = fetch.ask(&mut daemon.connect())[0].error;
        assert_eq!(error, ErrorCode::UnknownTopicOrPartition as i16);
    });
}

/// The request behind the fetch is larger than the memory for requests.
#[test]
fn timing_a_large_request_behind_a_paused_response_holds_up_nobody() {
    const PARTITIONS: i32 = 12;
    let dir = fresh_dir("memory-no-room-request-behind");
    let daemon = Daemon::dev(&dir, &[LEAST_MEMORY]);
    let (mut client, mut pausing) = (daemon.connect(), daemon.connect());
    create_topic(&mut client, "t", PARTITIONS);
    let large: Vec<_> = (0..PARTITIONS).map(|partition| (partition, batch(MIB - 100))).collect();
    let behind = frame(PRODUCE, 3, &produce_body("none", &large));
    let long_name = "x".repeat(250);
    Fetch { from: &[("t", 0, 0), (&long_name, 0, 0)], ..Fetch::default() }.send(&mut pausing);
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
