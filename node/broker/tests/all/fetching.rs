//! When the built daemon answers a fetch, and with what.

use crate::daemon::client::{Fetch, Fetched, batch, create_topic, produce};
use crate::daemon::{Daemon, PATIENCE, fresh_dir};
use rustix::process::Signal;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

const KIB: usize = 1024;
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
/// Longer than `PATIENCE`: a fetch with this `max_wait_ms` that is answered has not waited for its time to end.
const FOR_EVER_MS: i32 = 600_000;

fn took<T>(work: impl FnOnce() -> T) -> (Duration, T) {
    let began = Instant::now();
    let result = work();
    (began.elapsed(), result)
}

/// A topic with so many partitions, each with `count` batches of about `bytes`.
fn filled(client: &mut TcpStream, topic: &str, partitions: i32, count: usize, bytes: usize) {
    create_topic(client, topic, partitions);
    for _ in 0..count {
        let batches: Vec<_> = (0..partitions).map(|index| (index, batch(bytes))).collect();
        produce(client, topic, &batches).unwrap();
    }
}

/// Java consumers end their session with one when they close.
#[test]
fn a_fetch_without_partitions_waits_for_nothing() {
    let dir = fresh_dir("fetch-nothing");
    let daemon = Daemon::dev(&dir, &[]);
    let fetched = Fetch { max_wait_ms: FOR_EVER_MS, ..Fetch::default() }.ask(&mut daemon.connect());
    assert!(fetched.is_empty(), "{fetched:?}");
}

/// `fetch.min.bytes` above what the other limits allow: as in Kafka they end the wait.
#[test]
fn a_backlog_is_not_waited_for() {
    let dir = fresh_dir("fetch-min-bytes");
    let daemon = Daemon::dev(&dir, &[]);
    let mut client = daemon.connect();
    filled(&mut client, "t", 1, 4, 600 * KIB);
    let from = &[("t", 0, 0)];
    let backlog = Fetch { from, max_wait_ms: FOR_EVER_MS, ..Fetch::default() };
    let cases = [
        Fetch { min_bytes: 10 << 20, max_bytes: 700 << 10, ..backlog },
        Fetch { min_bytes: 700 << 10, ..backlog }, // Two batches are above the partition's megabyte.
    ];
    for fetch in cases {
        assert!(fetch.ask(&mut client)[0].bytes > 600 * KIB);
    }
    let all = Fetch { min_bytes: 10 << 20, partition_bytes: 5 << 20, max_wait_ms: 700, ..backlog };
    let (time, fetched) = took(|| all.ask(&mut client));
    assert!(time >= Duration::from_millis(700) && fetched[0].bytes > 2400 * KIB, "{time:?}");
}

/// As in Kafka: a consumer of a topic that was deleted would ask thousands of times a second.
#[test]
fn an_unknown_topic_settles_a_fetch_only_if_there_is_no_other() {
    let dir = fresh_dir("fetch-unknown");
    let daemon = Daemon::dev(&dir, &[]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 1);
    let wait = Fetch { max_wait_ms: 700, ..Fetch::default() };
    let from = &[("gone", 0, 0), ("t", 0, 0)];
    let (time, fetched) = took(|| Fetch { from, ..wait }.ask(&mut client));
    assert!(time >= Duration::from_millis(700), "{time:?}");
    let errors: Vec<i16> = fetched.iter().map(|partition| partition.error).collect();
    assert_eq!(errors, [UNKNOWN_TOPIC_OR_PARTITION, 0]);
    let alone = Fetch { from: &from[..1], max_wait_ms: FOR_EVER_MS, ..wait };
    assert_eq!(alone.ask(&mut client).len(), 1);
}

/// Whichever shard a partition is on; the connection is on one of them.
#[test]
fn a_full_response_has_the_partitions_that_were_named_first() {
    let dir = fresh_dir("fetch-order");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    let mut client = daemon.connect();
    filled(&mut client, "t", 4, 6, 100 * KIB);
    for first in 0..4 {
        let order = [0, 1, 2, 3].map(|index| ("t", (first + index) % 4, 0));
        let limits = Fetch { max_bytes: 350 << 10, partition_bytes: 250 << 10, ..Fetch::default() };
        let fetched = Fetch { from: &order, ..limits }.ask(&mut client);
        let batches: Vec<_> = fetched.iter().map(|found| found.bytes / (100 * KIB)).collect();
        assert_eq!(batches, [2, 1, 0, 0], "from {first} on: {fetched:?}");
    }
}

/// A consumer that catches up asks for more than one response may hold in memory. It names first what was left out.
#[test]
fn the_partition_that_was_named_first_gets_memory_on_any_shard() {
    const PARTITIONS: i32 = 12;
    let dir = fresh_dir("fetch-order-memory");
    let keys = ["flowstone.shards=3", "flowstone.memory.bytes=67108864"];
    let daemon = Daemon::dev(&dir, &keys);
    filled(&mut daemon.connect(), "t", PARTITIONS, 6, 100 * KIB);
    assert!(daemon.end_by(Signal::TERM).success());
    let daemon = Daemon::dev(&dir, &keys);
    let mut client = daemon.connect();
    for first in 0..3 {
        let order: Vec<_> =
            (0..PARTITIONS).map(|index| ("t", (first + index) % PARTITIONS, 0)).collect();
        let fetched = Fetch { from: &order, ..Fetch::default() }.ask(&mut client);
        assert!(fetched.iter().any(|found| found.bytes == 0), "memory is short: {fetched:?}");
        assert!(fetched[0].bytes > 100 * KIB, "{fetched:?}");
    }
}

/// KIP-74. The batch is larger than a response's share of the memory.
#[test]
fn a_large_first_batch_does_not_yield_to_later_partitions() {
    let dir = fresh_dir("fetch-large-first");
    let keys =
        ["flowstone.shards=2", "flowstone.memory.bytes=67108864", "message.max.bytes=8000000"];
    let daemon = Daemon::dev(&dir, &keys);
    filled(&mut daemon.connect(), "large", 2, 1, 3000 * KIB);
    filled(&mut daemon.connect(), "small", 2, 1, KIB);
    assert!(daemon.end_by(Signal::TERM).success());
    let daemon = Daemon::dev(&dir, &keys);
    for first in 0..2 {
        let from = &[("large", first, 0), ("small", 0, 0), ("small", 1, 0)];
        let fetched = Fetch { from, ..Fetch::default() }.ask(&mut daemon.connect());
        assert!(fetched[0].bytes > 3000 * KIB, "{fetched:?}");
    }
}

/// KIP-74. Later partitions are read while another shard is asked for the earlier ones.
#[test]
fn a_large_first_batch_comes_behind_idle_partitions_and_counts_for_the_limit() {
    let dir = fresh_dir("fetch-large-behind-idle");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "idle", 2);
    filled(&mut client, "large", 2, 1, 40 * KIB);
    filled(&mut client, "small", 2, 1, 9 * KIB);
    for large in 0..2 {
        let all =
            [("idle", 0, 0), ("idle", 1, 0), ("large", large, 0), ("small", 0, 0), ("small", 1, 0)];
        for (max_bytes, small) in [(1 << 20, 9), (41 << 10, 0)] {
            for first in [0, 2] {
                let fetch = Fetch {
                    from: &all[first..],
                    max_bytes,
                    partition_bytes: 10 << 10,
                    ..Fetch::default()
                };
                let sizes: Vec<_> =
                    fetch.ask(&mut client).iter().map(|it| it.bytes / KIB).collect();
                assert_eq!(sizes, [0, 0, 40, small, small][first..]);
            }
        }
    }
}

/// A fetch that waits for `fetch.min.bytes` sees the same records in each round.
#[test]
fn records_count_once_as_sent() {
    let dir = fresh_dir("fetch-counted");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    let mut client = daemon.connect();
    filled(&mut client, "t", 2, 1, KIB);
    let from = &[("t", 0, 0), ("t", 1, 0)];
    let fetch = Fetch { from, min_bytes: 1 << 20, max_wait_ms: 200, ..Fetch::default() };
    let sent: usize = fetch.ask(&mut client).iter().map(|found| found.bytes).sum();
    assert!(sent > 2 * KIB, "{sent}");
    let counted = daemon.count("kafka_server_brokertopicmetrics_bytesout_total{topic=\"t\"}");
    assert_eq!(counted, sent as u64);
}

/// What is left of the limits fits no batch: no partition is looked at again and again for it.
#[test]
fn timing_a_full_response_costs_no_more_with_many_partitions_behind_it() {
    const PARTITIONS: i32 = 400;
    let dir = fresh_dir("fetch-full");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    let mut client = daemon.connect();
    filled(&mut client, "t", PARTITIONS, 2, 10 * KIB);
    let from: Vec<_> = (0..PARTITIONS).map(|index| ("t", index, 0)).collect();
    let mut fastest = |max_bytes| {
        let fetch = Fetch { from: &from, max_bytes, partition_bytes: 15 << 10, ..Fetch::default() };
        (0..5).map(|_| took(|| fetch.ask(&mut client)).0).min().unwrap()
    };
    let one = fastest(1);
    let some = fastest(25 << 10);
    assert!(some < one * 5, "{some:?}, and {one:?} for a single batch");
}

/// KIP-74: a first batch larger than the limits is sent all the same, wherever it is.
#[test]
fn a_large_batch_comes_from_another_shard_too() {
    let dir = fresh_dir("fetch-large-batch");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 4);
    for large in 0..4 {
        produce(&mut client, "t", &[(large, batch(100 * KIB))]).unwrap();
        let order = [0, 1, 2, 3].map(|index| ("t", index, i64::from(index < large)));
        for limit in [1000, 0] {
            let limits = Fetch { partition_bytes: limit, max_bytes: limit, ..Fetch::default() };
            let fetched =
                Fetch { from: &order, max_wait_ms: FOR_EVER_MS, ..limits }.ask(&mut client);
            let with_records = |found: &&Fetched| found.bytes > 0;
            let found: Vec<_> =
                fetched.iter().filter(with_records).map(|found| found.partition).collect();
            assert_eq!(found, [large], "limits of {limit} bytes");
        }
    }
}

/// After a restart no log has a tail in memory.
#[test]
fn a_small_limit_is_enough_for_what_lies_on_disk() {
    let dir = fresh_dir("fetch-small-cold");
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    filled(&mut daemon.connect(), "t", 4, 1, 100);
    assert!(daemon.end_by(Signal::TERM).success());
    let daemon = Daemon::dev(&dir, &["flowstone.shards=2"]);
    let from = &[0, 1, 2, 3].map(|index| ("t", index, 0));
    let fetch = Fetch { from, partition_bytes: 1000, ..Fetch::default() };
    let fetched = fetch.ask(&mut daemon.connect());
    assert!(fetched.iter().all(|found| found.bytes > 100), "{fetched:?}");
}

/// Its descriptor is free long before its fetch would have been answered.
#[test]
fn a_client_that_goes_while_it_waits_is_noticed() {
    const CLIENTS: usize = 50;
    let dir = fresh_dir("fetch-abandoned");
    let daemon = Daemon::dev(&dir, &[]);
    create_topic(&mut daemon.connect(), "t", 1);
    let from = &[("t", 0, 0)];
    let fetch = Fetch { max_wait_ms: FOR_EVER_MS, from, ..Fetch::default() };
    let before = daemon.count("process_open_fds");
    for _ in 0..CLIENTS {
        fetch.send(&mut daemon.connect());
    }
    let until = Instant::now() + PATIENCE;
    while daemon.count("process_open_fds") > before + 5 {
        assert!(Instant::now() < until, "{} open", daemon.count("process_open_fds"));
        thread::sleep(Duration::from_millis(100));
    }
}
