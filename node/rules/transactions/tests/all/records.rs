//! The records are those that Apache Kafka 4.3.1 writes. `tests/golden/Golden.java` made the file.

use crate::harness::*;
use flowstone_transactions::Version::{V1, V2};
use flowstone_transactions::{Loading, Producer, Record, ReplayError, State};

fn kafkas() -> Vec<Record> {
    let bytes = |hex: &str| -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(byte).collect()
    };
    let lines = include_str!("../golden/kafka-4.3.1.txt").lines();
    let pairs = lines.map(|line| line.split_once(' ').unwrap());
    pairs
        .map(|(key, value)| Record { key: bytes(key).into(), value: Some(bytes(value).into()) })
        .collect()
}

#[test]
fn the_same_requests_leave_the_same_bytes() {
    let transaction = |sut: &mut Harness, producer, is_commit, version| {
        sut.ask(add(producer, &[3], version)).unwrap();
        sut.ask(end(producer, is_commit, version)).unwrap();
        sut.write_markers();
    };
    let mut sut = Harness::new();
    sut.config.level = 0;
    let first = sut.init(None).unwrap();
    transaction(&mut sut, first, true, V1);
    sut.config.level = 2;
    transaction(&mut sut, first, false, V1);
    transaction(&mut sut, first, true, V2);
    sut.init(None).unwrap();
    let (mut exhausted, last) = Harness::at_epoch(Producer::EPOCH_MAX);
    transaction(&mut exhausted, last, true, V2);
    assert_eq!([&sut.log.records, &exhausted.log.records[1..]].concat(), kafkas());
}

#[test]
fn every_transaction_that_kafka_left_open_is_finished() {
    let records = kafkas();
    for count in 1..=records.len() {
        let mut sut = Harness::new();
        sut.next_id = Some(20);
        sut.log.records = records[..count].to_vec();
        sut.fail_over();
        let want = match sut.state() {
            State::Ongoing | State::PrepareAbort => State::CompleteAbort,
            State::PrepareCommit => State::CompleteCommit,
            ended => ended,
        };
        sut.pass(TIMEOUT);
        sut.pass(TIMEOUT);
        assert!(sut.write_markers().iter().all(|markers| markers.partitions == partitions(&[3])));
        assert_eq!(sut.state(), want, "after {count} records");
    }
}

#[test]
fn records_of_a_later_kafka_are_skipped_and_damaged_ones_are_errors() {
    let Record { key, value } = kafkas().remove(0);
    let mut value = value.unwrap().to_vec();
    let mut loading = Loading::default();
    assert_eq!(loading.replay(&[0, 9], Some(&value)), Ok(()));
    assert_eq!(loading.replay(&key, Some(&[0, 9])), Ok(()));
    assert_eq!(loading.skipped(), 2);
    for length in 0..value.len() {
        assert!(loading.replay(&key, Some(&value[..length])).is_err());
    }
    value[16] = 9;
    let impossible = ReplayError::Impossible { transactional_id: ID.into() };
    assert_eq!(loading.replay(&key, Some(&value)), Err(impossible));
}
