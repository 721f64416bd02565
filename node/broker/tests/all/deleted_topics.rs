//! What clients of a deleted topic see when it is created again.

use crate::daemon::client::{batch, create_topic, produce};
use crate::daemon::{Daemon, ask, fresh_dir};
use flowstone_batch::BatchBuilder;
use flowstone_types::{Offset, ProducerId, Timestamp};

const DELETE_TOPICS: i16 = 20;

/// Prometheus takes a counter that goes back for a restart.
#[test]
fn counters_keep_what_a_deleted_topic_brought() {
    let daemon = Daemon::dev(&fresh_dir("counted"), &[]);
    let mut client = daemon.connect();
    create_topic(&mut client, "t", 50);
    let batches: Vec<_> = (0..50).map(|index| (index, batch(100))).collect();
    produce(&mut client, "t", &batches).unwrap();
    let count = || daemon.count("kafka_server_brokertopicmetrics_bytesin_total");
    let before = count();
    assert!(before > 0);
    let names = [0, 0, 0, 1, 0, 1, b't', 0, 0, 0x7f, 0xff];
    std::thread::scope(|scope| {
        let deletion = scope.spawn(|| ask(&mut client, DELETE_TOPICS, 1, &names).unwrap());
        while !deletion.is_finished() {
            assert_eq!(count(), before);
        }
    });
    assert_eq!(count(), before);
}

/// A power loss while a topic is deleted may leave a directory without a topic id, or with a torn one.
#[test]
fn a_directory_that_never_held_a_record_goes_with_its_topic() {
    let dir = fresh_dir("never-used");
    drop(Daemon::dev(&dir, &[]));
    let torn = [0; 20];
    for (name, file, bytes) in [
        ("empty-0", "00000000000000000000.log", &[][..]),
        ("torn-1", "partition.metadata", &torn),
        ("records-0", "00000000000000000000.log", b"a record"),
        ("notes-2026", "list.txt", b"an operator's own file"),
    ] {
        std::fs::create_dir(dir.join(name)).unwrap();
        std::fs::write(dir.join(name).join(file), bytes).unwrap();
    }
    let _daemon = Daemon::dev(&dir, &[]);
    let names = ["empty-0", "torn-1", "records-0", "notes-2026"];
    assert_eq!(names.map(|name| dir.join(name).exists()), [false, false, true, true]);
}

/// librdkafka's idempotent producers count on, and take a refusal for the loss of records: they end.
#[test]
fn idempotent_producers_go_on_when_their_topic_is_created_again() {
    // The next topic's partitions live on other shards than the last one's.
    let daemon = Daemon::dev(&fresh_dir("created-again"), &["flowstone.shards=2"]);
    let mut client = daemon.connect();
    let write = |client: &mut _, sequence| {
        let batch = |_| {
            let mut batch = BatchBuilder::new(Offset::ZERO).producer(ProducerId(7), 0, sequence);
            batch.push(Timestamp(1), None, Some(b"v"), &[]);
            batch.build()
        };
        let batches: Vec<_> = (0..4).map(|index| (index, batch(index))).collect();
        produce(client, "t", &batches).unwrap();
    };
    let mut sequence = 0;
    for _ in 0..4 {
        create_topic(&mut client, "t", 4);
        for _ in 0..3 {
            write(&mut client, sequence);
            sequence += 1;
        }
        let names = [0, 0, 0, 1, 0, 1, b't', 0, 0, 0x7f, 0xff];
        let answer = ask(&mut client, DELETE_TOPICS, 1, &names).unwrap();
        assert_eq!(answer[answer.len() - 2..], [0, 0], "deleted");
    }
}
