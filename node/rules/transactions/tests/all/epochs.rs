//! Fencing (KIP-98, KIP-360), and the last epochs of a producer id.

use crate::harness::*;
use flowstone_transactions::Version::{V1, V2};
use flowstone_transactions::{Error, Producer, RETRY, State};

const LAST: i16 = Producer::EPOCH_MAX;

#[test]
fn a_new_producer_aborts_the_open_transaction_and_fences_the_old_one() {
    for level in [0, 1, 2] {
        let (mut sut, old) = Harness::at_epoch(0);
        sut.config.level = level;
        sut.ask(add(old, &[0], V1)).unwrap();
        let id = sut.send(init(None));
        assert_eq!((sut.answer(id), sut.state()), (None, State::PrepareAbort));
        assert_eq!(sut.write_markers()[0].producer, producer(7, 1));
        assert_eq!(sut.answer(id), Some(Ok(producer(7, 2))));
        for operation in [add(old, &[0], V1), end(old, true, V1), init(Some(old))] {
            assert_eq!(sut.ask(operation), Err(Error::ProducerFenced));
        }
    }
}

#[test]
fn a_fenced_producer_does_not_abort_the_transaction_of_its_successor() {
    let (mut sut, old) = Harness::at_epoch(0);
    let new = sut.init(None).unwrap();
    assert_eq!(sut.init(Some(old)), Err(Error::ProducerFenced));
    sut.ask(add(new, &[0], V1)).unwrap();
    assert_eq!(sut.init(Some(old)), Err(Error::ProducerFenced));
    assert_eq!(sut.state(), State::Ongoing);
}

#[test]
fn a_repeated_request_for_an_epoch_gets_the_same_one() {
    for (epoch, next) in
        [(0, producer(7, 1)), (LAST - 1, producer(7, LAST)), (LAST, producer(8, 0))]
    {
        let (mut sut, first) = Harness::at_epoch(epoch);
        assert_eq!(sut.init(Some(first)), Ok(next));
        assert_eq!(sut.init(Some(first)), Ok(next));
    }
}

#[test]
fn a_producer_may_abort_its_own_transaction_by_asking_for_an_epoch() {
    for (level, epoch, next) in [
        (1, 0, producer(7, 1)),
        (2, 0, producer(7, 1)),
        (1, LAST, producer(8, 0)),
        (2, LAST, producer(8, 0)),
    ] {
        let (mut sut, first) = Harness::at_epoch(epoch);
        sut.config.level = level;
        sut.ask(add(first, &[0], V1)).unwrap();
        let id = sut.send(init(Some(first)));
        sut.write_markers();
        assert_eq!(sut.answer(id), Some(Ok(next)));
    }
}

/// KAFKA-18660 and KAFKA-20357.
#[test]
fn a_commit_replaces_an_exhausted_id_and_knows_its_retry_after_a_failover() {
    let (mut sut, mut current) = Harness::at_epoch(32_760);
    while current.epoch < LAST {
        current = sut.commit(current, V2);
    }
    sut.ask(add(current, &[0], V2)).unwrap();
    assert_eq!(sut.ask(end(current, true, V2)), Ok(producer(8, 0)));
    sut.fail_over();
    assert_eq!(sut.ask(end(current, true, V2)), Ok(producer(8, 0)));
    assert_eq!(sut.write_markers()[0].producer, producer(7, i16::MAX));
    sut.fail_over();
    assert_eq!(sut.ask(end(current, true, V2)), Ok(producer(8, 0)));
    assert_eq!(sut.commit(producer(8, 0), V2), producer(8, 1));
    assert_eq!(sut.ask(end(current, true, V2)), Err(Error::InvalidProducerIdMapping));
}

/// KAFKA-19367 and KAFKA-20090.
#[test]
fn a_timeout_replaces_an_exhausted_id() {
    let (mut sut, last) = Harness::at_epoch(LAST);
    sut.ask(add(last, &[0], V2)).unwrap();
    sut.pass(TIMEOUT);
    sut.pass(RETRY);
    assert_eq!(sut.write_markers()[0].producer, producer(7, i16::MAX));
    sut.fail_over();
    assert_eq!(sut.ask(end(last, false, V2)), Ok(producer(8, 0)));
    assert_eq!(sut.init(Some(last)), Ok(producer(8, 0)));
}

#[test]
fn the_last_producer_of_an_id_does_not_share_the_next_id_with_its_successor() {
    let (mut sut, last) = Harness::at_epoch(LAST);
    assert_eq!(sut.init(None), Ok(producer(8, 0)));
    assert_eq!(sut.init(Some(last)), Err(Error::ProducerFenced));
}

/// KAFKA-9666.
#[test]
fn refused_writes_use_up_no_epochs() {
    let (mut sut, first) = Harness::at_epoch(0);
    sut.ask(add(first, &[0], V1)).unwrap();
    sut.log.refuses = true;
    for _ in 0..1_000 {
        assert_eq!(sut.init(None), Err(Error::CoordinatorNotAvailable));
        sut.pass(TIMEOUT);
    }
    assert_eq!((sut.transaction().producer, sut.markers.len()), (first, 0));
    sut.log.refuses = false;
    sut.pass(RETRY);
    assert_eq!(sut.write_markers()[0].producer, producer(7, 1));
}
