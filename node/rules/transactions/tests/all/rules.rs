//! Commits, aborts, timeouts, failovers and limits.

use crate::harness::*;
use flowstone_state_memory::{Sender, StateMemory};
use flowstone_transactions::Version::{V1, V2};
use flowstone_transactions::{
    Error, HOLD_MAX, Operation, RETRY, State, TRANSACTION_BYTES_MAX, is_valid_id,
};
use flowstone_types::Offset;
use std::time::Duration;

const MILLISECOND: Duration = Duration::from_millis(1);

#[test]
fn version_1_keeps_the_epoch_and_version_2_bumps_it() {
    for (version, epoch) in [(V1, 0), (V2, 1)] {
        let (mut sut, first) = Harness::at_epoch(0);
        sut.ask(add(first, &[0], version)).unwrap();
        sut.ask(add(first, &[2], version)).unwrap();
        assert_eq!(sut.ask(end(first, true, version)), Ok(producer(7, epoch)));
        assert_eq!(sut.state(), State::PrepareCommit);
        let markers = sut.write_markers().remove(0);
        assert_eq!((markers.producer, markers.is_commit), (producer(7, epoch), true));
        assert_eq!((markers.partitions, markers.version), (partitions(&[0, 2]), version));
        assert_eq!(sut.state(), State::CompleteCommit);
    }
}

#[test]
fn a_repeated_end_gets_the_same_answer_and_the_opposite_is_refused() {
    for (version, is_commit) in [(V1, true), (V1, false), (V2, true), (V2, false)] {
        let (mut sut, first) = Harness::at_epoch(0);
        sut.ask(add(first, &[0], version)).unwrap();
        let answer = sut.ask(end(first, is_commit, version));
        for step in [Harness::fail_over, |sut: &mut Harness| drop(sut.write_markers())] {
            step(&mut sut);
            let before = sut.end();
            assert_eq!(sut.ask(end(first, is_commit, version)), answer);
            let is_fenced = version == V2 && !is_commit;
            let error = if is_fenced { Error::ProducerFenced } else { Error::InvalidTxnState };
            assert_eq!(sut.ask(end(first, !is_commit, version)), Err(error));
            assert_eq!(sut.end(), before);
        }
    }
}

#[test]
fn only_version_2_aborts_a_transaction_without_partitions() {
    let (mut sut, first) = Harness::at_epoch(0);
    for (is_commit, version) in [(true, V1), (false, V1), (true, V2)] {
        assert_eq!(sut.ask(end(first, is_commit, version)), Err(Error::InvalidTxnState));
    }
    assert_eq!(sut.ask(end(first, false, V2)), Ok(producer(7, 1)));
    assert!(sut.write_markers()[0].partitions.is_empty());
    assert_eq!(sut.state(), State::CompleteAbort);
}

/// KAFKA-20785. Kafka Streams recovers from PRODUCER_FENCED. INVALID_TXN_STATE ends its thread.
#[test]
fn a_commit_after_the_timeout_is_fenced() {
    for version in [V1, V2] {
        let (mut sut, first) = Harness::at_epoch(0);
        sut.ask(add(first, &[0], version)).unwrap();
        sut.pass(TIMEOUT);
        assert_eq!(sut.ask(end(first, true, version)), Err(Error::ProducerFenced));
        sut.write_markers();
        assert_eq!(sut.ask(end(first, true, version)), Err(Error::ProducerFenced));
        assert_eq!(sut.state(), State::CompleteAbort);
    }
}

/// KAFKA-17754.
#[test]
fn a_delayed_end_does_not_end_the_next_transaction_of_version_2() {
    let (mut sut, first) = Harness::at_epoch(0);
    let second = sut.commit(first, V2);
    sut.ask(add(second, &[1], V2)).unwrap();
    assert_eq!(sut.ask(end(first, true, V2)), Err(Error::ProducerFenced));
    assert_eq!(sut.state(), State::Ongoing);
}

#[test]
fn verification_names_the_partitions_that_were_not_added() {
    let (mut sut, first) = Harness::at_epoch(0);
    let missing = |sut: &mut Harness, producer| {
        let id = sut.send(Operation::Verify { producer, partitions: partitions(&[0, 1]) });
        sut.answers[&id].0.clone().map(|reply| reply.missing)
    };
    sut.ask(add(first, &[0], V1)).unwrap();
    assert_eq!(missing(&mut sut, first), Ok(partitions(&[1])));
    assert_eq!(missing(&mut sut, producer(7, 1)), Err(Error::ProducerFenced));
    assert_eq!(missing(&mut sut, producer(8, 0)), Err(Error::InvalidProducerIdMapping));
    sut.commit(first, V1);
    assert_eq!(missing(&mut sut, first), Ok(partitions(&[0, 1])));
}

#[test]
fn answers_and_markers_wait_for_the_record_that_they_rely_on() {
    let (mut sut, first) = Harness::at_epoch(0);
    let verify = Operation::Verify { producer: first, partitions: partitions(&[0]) };
    for operation in [add(first, &[0], V1), add(first, &[0], V1), verify] {
        let id = sut.send(operation);
        assert_eq!(sut.answers[&id].1, Offset(2));
    }
    sut.ask(end(first, true, V1)).unwrap();
    assert_eq!(sut.markers[0].1, Offset(3));
    sut.fail_over();
    assert_eq!(sut.markers[0].1, Offset(3), "a loaded record may not be committed either");
}

#[test]
fn the_next_transaction_waits_for_the_markers_instead_of_retrying() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.ask(add(first, &[0], V2)).unwrap();
    let second = sut.ask(end(first, true, V2)).unwrap();
    let id = sut.send(add(second, &[1], V2));
    assert_eq!(sut.answer(id), None);
    sut.write_markers();
    assert_eq!((sut.answer(id), sut.answers[&id].1), (Some(Ok(second)), sut.end()));
    assert_eq!(sut.transaction().partitions, partitions(&[1]));
}

#[test]
fn slow_markers_hold_no_request_for_long() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.ask(add(first, &[0], V1)).unwrap();
    sut.ask(end(first, true, V1)).unwrap();
    let id = sut.send(add(first, &[1], V1));
    sut.pass(HOLD_MAX);
    assert_eq!(sut.answer(id), Some(Err(Error::ConcurrentTransactions)));
    assert_eq!(sut.ask(add(first, &[1], V1)), Err(Error::ConcurrentTransactions));
    sut.pass(EXPIRATION);
    sut.write_markers();
    assert_eq!(sut.ask(add(first, &[1], V1)), Ok(first));
}

/// KAFKA-16352.
#[test]
fn a_prepared_transaction_completes_after_a_failover_and_a_refused_write() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.ask(add(first, &[0, 1], V1)).unwrap();
    sut.ask(end(first, true, V1)).unwrap();
    let id = sut.send(add(first, &[1], V1));
    sut.fail_over();
    assert_eq!(sut.answer(id), Some(Err(Error::NotCoordinator)));
    sut.log.refuses = true;
    assert_eq!(sut.write_markers()[0].partitions, partitions(&[0, 1]));
    sut.pass(RETRY);
    assert_eq!(sut.state(), State::PrepareCommit);
    sut.log.refuses = false;
    sut.pass(RETRY);
    assert_eq!((sut.state(), sut.markers.len()), (State::CompleteCommit, 0));
}

#[test]
fn a_transaction_is_aborted_at_its_own_deadline_also_after_a_failover() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.ask(add(first, &[0], V1)).unwrap();
    sut.pass(TIMEOUT / 2);
    sut.ask(add(first, &[1], V1)).unwrap();
    sut.fail_over();
    sut.pass((TIMEOUT / 2).saturating_sub(MILLISECOND));
    assert_eq!(sut.state(), State::Ongoing);
    sut.pass(MILLISECOND);
    let markers = sut.write_markers().remove(0);
    assert_eq!((markers.producer, markers.is_commit, sut.timeouts), (producer(7, 1), false, 1));
    assert_eq!(sut.ask(end(first, true, V1)), Err(Error::ProducerFenced));
}

#[test]
fn an_idle_id_expires() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.pass(EXPIRATION / 2);
    sut.commit(first, V1);
    sut.pass(EXPIRATION.saturating_sub(MILLISECOND));
    assert_eq!(sut.core.len(), 1);
    sut.pass(MILLISECOND);
    sut.fail_over();
    assert!(sut.core.is_empty());
    assert_eq!(sut.ask(add(first, &[0], V1)), Err(Error::InvalidProducerIdMapping));
    assert_eq!(sut.init(Some(first)), Ok(producer(8, 0)));
}

#[test]
fn invalid_requests_write_nothing() {
    let mut sut = Harness::new();
    let with = |timeout_ms, may_create| Operation::Init {
        timeout_ms,
        current: None,
        may_create,
        sender: Sender::BROKER,
    };
    assert_eq!(sut.ask(with(0, true)), Err(Error::InvalidTransactionTimeout));
    assert_eq!(sut.ask(with(60_001, true)), Err(Error::InvalidTransactionTimeout));
    assert_eq!(sut.ask(with(1, false)), Err(Error::NotEnabled));
    for id in [String::new(), "x".repeat(1 << 15)] {
        let id = sut.send_for(&id, init(None));
        assert_eq!(sut.answer(id), Some(Err(Error::InvalidRequest)));
    }
    sut.next_id = None;
    assert_eq!(sut.init(None), Err(Error::CoordinatorLoadInProgress));
    assert_eq!(sut.end(), Offset::ZERO);
}

#[test]
fn a_valid_id_has_from_1_to_32767_bytes() {
    let valid = [0, 1, 32_767, 32_768].map(|bytes| is_valid_id(&"x".repeat(bytes)));
    assert_eq!(valid, [false, true, true, false]);
}

/// Flink takes a new id for each checkpoint.
#[test]
fn known_ids_go_on_when_new_ones_are_refused() {
    let ask = |sut: &mut Harness, id: &str, operation| {
        let id = sut.send_for(id, operation);
        sut.answer(id).unwrap()
    };
    for prefix in ["job".to_owned(), "x".repeat(32_000)] {
        let (mut sut, first) = Harness::at_epoch(0);
        sut.memory = StateMemory::new(256 << 10);
        sut.fail_over();
        let known = ask(&mut sut, &format!("{prefix}-0"), init(None)).unwrap();
        let refused = (1..1_000)
            .find_map(|number| ask(&mut sut, &format!("{prefix}-{number}"), init(None)).err());
        assert_eq!(refused, Some(Error::Full));
        assert!(ask(&mut sut, "other", init(None)).is_ok(), "other applications have room");
        assert!(ask(&mut sut, &format!("{prefix}-0"), add(known, &[0], V1)).is_ok());
        let ids = sut.core.len();
        let before = std::mem::replace(&mut sut.memory, StateMemory::new(64 << 10));
        let bytes = before.usage().bytes;
        sut.fail_over();
        assert_eq!(
            (sut.core.len(), sut.memory.usage().bytes, before.usage().bytes),
            (ids, bytes, 0)
        );
        assert_eq!(sut.commit(first, V1), first);
    }
}

#[test]
fn a_transaction_with_too_many_partitions_can_still_end() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.ask(add(first, &[0], V1)).unwrap();
    let all: Vec<i32> = (0..TRANSACTION_BYTES_MAX as i32 / 8).collect();
    assert_eq!(sut.ask(add(first, &all, V1)), Err(Error::TooManyPartitions));
    assert_eq!(sut.ask(end(first, false, V1)), Ok(first));
}
