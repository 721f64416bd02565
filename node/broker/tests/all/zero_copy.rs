//! Fetch responses that are sent without a copy never change, and their memory is limited.

use crate::daemon::client::{Fetch, create_topic, produce};
use crate::daemon::{Daemon, fresh_dir};
use crate::memory::bytes_of_status;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, HEADER_LEN, batches, crc_ok};
use flowstone_types::{Offset, Timestamp};
use std::io::Read;
use std::net::TcpStream;

const MIB: usize = 1 << 20;
/// The least with which a shard splices.
const MEMORY_BYTES: usize = 128 * MIB;
const SPLICED: &str = r#"flowstone_fetch_sent_bytes_total{way="splice"}"#;
const PINNED: &str = r#"flowstone_memory_bytes{shard="0",kind="pinned"}"#;

/// A batch whose one value is `len` times `byte`.
fn batch(byte: u8, len: usize) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    batch.push(Timestamp(0), None, Some(&vec![byte; len]), &[]);
    batch.build()
}

/// Reads the response to a fetch of one partition of a topic with a name of one letter, and checks that it has only `wanted`.
fn check_response(consumer: &mut TcpStream, wanted: &Bytes) {
    const RECORDS_AT: usize = 49;
    let mut prefix = [0; 4];
    consumer.read_exact(&mut prefix).unwrap();
    let mut response = vec![0; u32::from_be_bytes(prefix) as usize];
    consumer.read_exact(&mut response).unwrap();
    let all: Vec<_> = batches(&response[RECORDS_AT..]).map(|batch| batch.unwrap().2).collect();
    assert!(!all.is_empty());
    assert!(all.iter().all(|batch| crc_ok(batch) && batch[HEADER_LEN..] == wanted[HEADER_LEN..]));
}

#[test]
fn unread_responses_never_change_while_another_topic_passes_through_the_cache() {
    const PARTITIONS: i32 = 60;
    /// Beside the limit: stacks, tables, and the gaps between buffers.
    const OVERHEAD: usize = 16 * MIB;
    let mode = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let can_splice = mode.is_ok_and(|mode| !mode.contains("[never]"));
    let dir = fresh_dir("zero-copy-unread");
    let memory = format!("flowstone.memory.bytes={MEMORY_BYTES}");
    let daemon = Daemon::dev(&dir, &[&memory, "log.retention.ms=-1"]);
    let mut client = daemon.connect();
    create_topic(&mut client, "a", PARTITIONS);
    create_topic(&mut client, "b", 1);
    // The kernel takes both responses of a consumer whole.
    let unread = batch(b'a', 20_000);
    let passing = batch(b'b', MIB - 100);
    let all: Vec<_> = (0..PARTITIONS).map(|partition| (partition, unread.clone())).collect();
    for _ in 0..5 {
        produce(&mut client, "a", &all).unwrap();
    }
    // Each asks twice: a further request does not mean that the response before it was read.
    let ask_twice = |partition| {
        let mut consumer = daemon.connect();
        for offset in [0, 2] {
            Fetch { from: &[("a", partition, offset)], ..Fetch::default() }.send(&mut consumer);
        }
        consumer.peek(&mut [0]).unwrap();
        consumer
    };
    let mut consumers: Vec<_> = (0..PARTITIONS / 2).map(ask_twice).collect();
    for offset in 0..180 {
        produce(&mut client, "b", &[(0, passing.clone())]).unwrap();
        Fetch { from: &[("b", 0, offset)], ..Fetch::default() }.send(&mut client);
        check_response(&mut client, &passing);
        if offset == 110 {
            // These get records from the disk.
            consumers.extend((PARTITIONS / 2..PARTITIONS).map(ask_twice));
        }
    }
    let pinned = daemon.metric(PINNED);
    let resident = bytes_of_status(&daemon, "RssAnon:");
    assert!(resident <= MEMORY_BYTES + OVERHEAD, "{} MiB", resident / MIB);
    assert_eq!(daemon.count(SPLICED) > 180 * MIB as u64, can_splice);
    assert_eq!(pinned > (8 * MIB) as f64, can_splice, "{pinned}: the unread pages count");
    for consumer in &mut consumers {
        check_response(consumer, &unread);
        check_response(consumer, &unread);
    }
    daemon.wait_for_metric(PINNED, |bytes| bytes < (8 * MIB) as f64);
    drop(daemon);
    std::fs::remove_dir_all(dir).unwrap();
}
