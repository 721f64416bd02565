//! Quotas, against the built daemon: a client is throttled for as long as its response says.

use crate::daemon::client::{batch, create_topic, produce_body};
use crate::daemon::{API_VERSIONS, Daemon, METADATA, PATIENCE, ask, fresh_dir, send};
use bytes::Bytes;
use flowstone_wire::client::{decode, encode};
use flowstone_wire::messages::AlterClientQuotasRequest;
use flowstone_wire::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use flowstone_wire::string;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const PRODUCE: i16 = 0;
/// Without a burst, the first request is throttled.
pub const AT_ONCE: &str = "quota.window.num=1";
/// Everybody here.
pub const USER: (&str, &str) = ("user", "ANONYMOUS");

pub fn set_quota(daemon: &Daemon, (kind, name): (&str, &str), key: &str, value: f64) {
    let entity = EntityData::default().with_entity_type(string(kind));
    let entry = EntryData::default()
        .with_entity(vec![entity.with_entity_name(Some(string(name)))])
        .with_ops(vec![OpData::default().with_key(string(key)).with_value(value)]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let mut admin = daemon.connect();
    admin.write_all(&encode(&request, 1, 7, None).unwrap()).unwrap();
    let mut length = [0; 4];
    admin.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    admin.read_exact(&mut frame).unwrap();
    let response = decode::<AlterClientQuotasRequest>(1, Bytes::from(frame)).unwrap();
    assert_eq!((response.entries.len(), response.entries[0].error_code), (1, 0), "{response:?}");
}

fn number(bytes: &[u8]) -> u64 {
    i32::from_be_bytes(bytes.try_into().unwrap()).try_into().unwrap()
}

/// Appends some records. Returns the throttle time in milliseconds, which is the last field.
fn produce(client: &mut TcpStream, bytes: usize) -> u64 {
    let answer = ask(client, PRODUCE, 3, &produce_body("t", &[(0, batch(bytes))])).unwrap();
    number(&answer[answer.len() - 4..])
}

/// Waits until the next request is answered. It has no quota of its own that matters here.
fn next_answer(client: &mut TcpStream) {
    ask(client, API_VERSIONS, 0, &[]).unwrap();
}

#[test]
fn a_producer_is_answered_at_once_and_then_throttled() {
    throttle_a_producer(PATIENCE);
}

#[test]
fn timing_a_producer_is_answered_at_once_and_then_throttled() {
    throttle_a_producer(Duration::from_millis(2500));
}

fn throttle_a_producer(limit: Duration) {
    // The metrics tell of the last minute.
    let keys = [AT_ONCE, "quota.window.size.seconds=60"];
    let daemon = Daemon::dev(&fresh_dir("throttled"), &keys);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    assert_eq!(produce(&mut client, 5000), 0, "there is no quota yet");
    set_quota(&daemon, USER, "producer_byte_rate", 2000.0);
    let began = Instant::now();
    let throttled = produce(&mut client, 5000);
    assert!((2500..2700).contains(&throttled), "{throttled}");
    let throttle = Duration::from_millis(throttled);
    assert!(began.elapsed() < limit, "the response waits for nothing");
    next_answer(&mut client);
    assert!(began.elapsed() >= throttle, "the next request waits");
    let began = Instant::now();
    next_answer(&mut client);
    assert!(began.elapsed() < limit, "once");
    let labels = r#"{resource="Produce",user="ANONYMOUS"}"#;
    let told = daemon.count(&format!("kafka_server_quota_throttle_time{labels}"));
    assert_eq!(told, throttled);
    assert!(daemon.metric(&format!("kafka_server_quota_byte_rate{labels}")) > 0.0);
}

/// One byte a second, where a megabyte was meant.
#[test]
fn a_quota_that_is_corrected_holds_nobody_up() {
    let daemon = Daemon::dev(&fresh_dir("corrected"), &[AT_ONCE]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    set_quota(&daemon, USER, "producer_byte_rate", 1.0);
    assert!(produce(&mut client, 5000) > 5_000_000);
    set_quota(&daemon, USER, "producer_byte_rate", 1_000_000.0);
    next_answer(&mut client);
    assert!(produce(&mut client, 5000) < 1000);
}

#[test]
fn time_has_a_quota_for_every_request() {
    let daemon = Daemon::dev(&fresh_dir("time"), &[AT_ONCE]);
    let mut client = daemon.connect();
    set_quota(&daemon, USER, "request_percentage", 0.00001);
    let answer = ask(&mut client, METADATA, 3, &[0; 4]).unwrap();
    assert_eq!(number(&answer[..4]), 1000, "one window at most");
}

#[test]
fn a_request_that_the_own_controller_answers_counts_for_the_quota_of_time() {
    const DELETE_TOPICS: i16 = 20;
    let daemon = Daemon::dev(&fresh_dir("time-forwarded"), &[AT_ONCE]);
    let mut client = daemon.connect();
    set_quota(&daemon, USER, "request_percentage", 0.00001);
    let began = Instant::now();
    ask(&mut client, DELETE_TOPICS, 1, &[0; 8]).unwrap();
    next_answer(&mut client);
    assert!(began.elapsed() >= Duration::from_secs(1), "the next request waits");
}

/// As in Kafka: there is no response that could tell the client.
#[test]
fn time_is_free_for_a_produce_without_a_response() {
    produce_without_a_response(PATIENCE);
}

#[test]
fn timing_time_is_free_for_a_produce_without_a_response() {
    produce_without_a_response(Duration::from_secs(3));
}

fn produce_without_a_response(limit: Duration) {
    let keys = [AT_ONCE, "quota.window.size.seconds=3"];
    let daemon = Daemon::dev(&fresh_dir("no-response"), &keys);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    set_quota(&daemon, USER, "request_percentage", 0.00001);
    let mut body = produce_body("t", &[(0, batch(100))]);
    body[2..4].fill(0); // acks
    let began = Instant::now();
    send(&mut client, PRODUCE, 3, &body).unwrap();
    next_answer(&mut client);
    assert!(began.elapsed() < limit, "the produce counted");
    next_answer(&mut client);
    assert!(began.elapsed() >= Duration::from_secs(3), "other requests count");
}

/// KIP-599: version 2 of CreateTopics does not know the error, and is throttled instead.
#[test]
fn changes_of_topics_have_a_quota() {
    let keys = ["controller.quota.window.num=1"];
    let daemon = Daemon::dev(&fresh_dir("mutations"), &keys);
    set_quota(&daemon, USER, "controller_mutation_rate", 10.0);
    let mut client = daemon.connect();
    let began = Instant::now();
    create_topic(&mut client, "a", 10);
    create_topic(&mut client, "b", 20);
    next_answer(&mut client);
    // The burst is for the first, and the second is waited for.
    assert!(began.elapsed() > Duration::from_millis(1990), "{:?}", began.elapsed());
}

/// KIP-612: the connection is accepted, not served, and closed after a while.
#[test]
fn an_address_that_connects_too_often_is_not_served() {
    let daemon = Daemon::dev(&fresh_dir("arrivals"), &["quota.window.num=2"]);
    set_quota(&daemon, ("ip", "127.0.0.1"), "connection_creation_rate", 3.0);
    assert!(daemon.serves());
    assert!((0..1000).any(|_| !daemon.serves()), "too many a second");
    assert!((0..10).any(|_| daemon.serves()), "later ones are served");
}

#[test]
fn new_connections_of_the_node_wait_for_their_rate() {
    let keys = ["quota.window.num=1", "max.connection.creation.rate=2"];
    let daemon = Daemon::dev(&fresh_dir("rate"), &keys);
    let began = Instant::now();
    assert!((0..4).all(|_| daemon.serves()));
    assert!(began.elapsed() > Duration::from_millis(1500), "{:?}", began.elapsed());
}

#[test]
fn a_fetch_above_the_quota_has_no_records_and_does_not_count() {
    let daemon = Daemon::dev(&fresh_dir("throttled-fetch"), &["quota.window.num=2"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    produce(&mut client, 5000);
    set_quota(&daemon, USER, "consumer_byte_rate", 2000.0);
    let fetch = crate::daemon::client::Fetch { from: &[("t", 0, 0)], ..Default::default() };
    let bytes = fetch.ask(&mut client)[0].bytes;
    assert!(bytes > 5000, "a batch that is larger than the quota is served");
    // After some seconds without a request, the quota has room again.
    let mut sent = bytes;
    let refused = loop {
        let answer = ask(&mut client, 1, 4, &fetch.body()).unwrap();
        if number(&answer[4..8]) == 0 {
            break answer;
        }
        sent += bytes;
    };
    assert!((1..5200).contains(&number(&refused[..4])), "{refused:?}");
    assert_eq!(fetch.ask(&mut client)[0].bytes, bytes, "it gets them after the throttle");
    let counted = daemon.count(r#"kafka_server_brokertopicmetrics_bytesout_total{topic="t"}"#);
    assert_eq!(counted as usize, sent + bytes);
}

/// The connection cannot wait while it holds so many requests, so each of them must be refused.
#[test]
fn pipelined_fetches_do_not_exceed_the_quota() {
    const FETCHES: usize = 1000;
    let keys = [AT_ONCE, "quota.window.size.seconds=3600"];
    let daemon = Daemon::dev(&fresh_dir("pipelined-fetches"), &keys);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    produce(&mut client, 5000);
    set_quota(&daemon, USER, "consumer_byte_rate", 1.0);
    let fetch = crate::daemon::client::Fetch { from: &[("t", 0, 0)], ..Default::default() };
    // A large first request makes the connection receive many of the following ones at once.
    let large = crate::daemon::frame(PRODUCE, 3, &produce_body("t", &[(0, batch(100_000))]));
    let fetches = crate::daemon::frame(1, 4, &fetch.body()).repeat(FETCHES);
    client.write_all(&[large, fetches].concat()).unwrap();
    let mut next_bytes = || {
        let mut length = [0; 4];
        client.read_exact(&mut length).ok()?;
        // The throttle is more than an hour, so the responses end.
        client.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        client.read_exact(&mut vec![0; number(&length) as usize]).ok()?;
        Some(number(&length))
    };
    let with_records = std::iter::from_fn(&mut next_bytes).filter(|bytes| *bytes > 5000).count();
    assert!(with_records <= 1, "{with_records} fetches got records");
}

#[test]
fn a_fetch_above_the_quota_of_time_has_no_records() {
    let daemon = Daemon::dev(&fresh_dir("fetch-time"), &[AT_ONCE]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    produce(&mut client, 5000);
    set_quota(&daemon, USER, "request_percentage", 0.00001);
    let fetch = crate::daemon::client::Fetch { from: &[("t", 0, 0)], ..Default::default() };
    let refused = ask(&mut client, 1, 4, &fetch.body()).unwrap();
    assert_eq!([&refused[..4], &refused[4..]].map(number), [1000, 0], "a throttle, and no topics");
    assert!(fetch.ask(&mut client)[0].bytes > 5000, "it gets them after the throttle");
}
