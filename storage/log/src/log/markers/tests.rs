//! The leader's side of transactions (KIP-98, KIP-890).

use alloc::sync::Arc;
use flowstone_batch::Origin;
use flowstone_types::ProducerId;

use super::*;
use crate::ProducerError::{
    CoordinatorFenced, Fenced, InTransaction, NoTransaction, OutOfOrder, TooManyTransactions,
};
use crate::{LogConfig, OPEN_TRANSACTIONS_MAX, Opened, ProducerError, Ticket, TransactionalWrite};

const NOW: Timestamp = Timestamp(1_000);
const LEADER: LeaderEpoch = LeaderEpoch(0);

fn log() -> Log {
    Log::new(Arc::new(LogConfig::default()), 0, Opened::empty(NOW))
}

fn v1(producer: i64, epoch: i16, sequence: i32) -> TransactionalWrite {
    TransactionalWrite { producer: ProducerId(producer), epoch, sequence, bumps_epoch: false }
}

fn v2(producer: i64, epoch: i16, sequence: i32) -> TransactionalWrite {
    TransactionalWrite { bumps_epoch: true, ..v1(producer, epoch, sequence) }
}

fn begin(log: &mut Log, write: TransactionalWrite) -> Option<Ticket> {
    log.producers.begin_verification(&write, log.end, NOW).unwrap()
}

fn producer_error(refused: Refused) -> ProducerError {
    let Refused::Producer(error) = refused else { panic!("{refused}") };
    error
}

fn append_batch(log: &mut Log, mut batch: BatchBuilder) -> Result<(), ProducerError> {
    batch.push(NOW, None, Some(b"value"), &[]);
    let header = BatchHeader::parse(&batch.build()).unwrap();
    log.append(&header, Origin::Client, LEADER, NOW).map(drop).map_err(producer_error)
}

fn append(log: &mut Log, write: TransactionalWrite) -> Result<(), ProducerError> {
    let batch = BatchBuilder::new(Offset(0)).producer(write.producer, write.epoch, write.sequence);
    append_batch(log, batch.transactional())
}

/// Verifies and appends one record.
fn write(log: &mut Log, write: TransactionalWrite) -> Result<(), ProducerError> {
    if let Some(ticket) = begin(log, write) {
        assert!(log.producers.confirm(ticket));
    }
    append(log, write)
}

fn abort(producer: i64, epoch: i16) -> Marker {
    let producer = ProducerId(producer);
    Marker { producer, epoch, coordinator_epoch: 5, is_commit: false, bumps_epoch: false }
}

fn commit_v2(producer: i64, epoch: i16) -> Marker {
    Marker { is_commit: true, bumps_epoch: true, ..abort(producer, epoch) }
}

fn end(log: &mut Log, marker: Marker) -> Result<(), ProducerError> {
    log.append_marker(&marker, LEADER, NOW).map(drop).map_err(producer_error)
}

#[test]
fn only_the_first_batch_of_a_transaction_is_verified() {
    let mut log = log();
    let ticket = begin(&mut log, v1(1, 0, 0)).unwrap();
    assert_eq!(append(&mut log, v1(1, 0, 0)), Err(NoTransaction { producer: 1 }));
    assert!(log.producers.confirm(ticket));
    assert_eq!(append(&mut log, v1(1, 1, 0)), Err(NoTransaction { producer: 1 }), "other epoch");
    assert_eq!(append(&mut log, v1(1, 0, 0)), Ok(()));
    assert_eq!(begin(&mut log, v1(1, 0, 1)), None);
    assert_eq!(append(&mut log, v1(1, 0, 1)), Ok(()));
    end(&mut log, abort(1, 0)).unwrap();
    assert_eq!(append(&mut log, v1(1, 0, 2)), Err(NoTransaction { producer: 1 }));
}

/// KAFKA-14884.
#[test]
fn a_marker_voids_verifications() {
    let mut log = log();
    let ticket = begin(&mut log, v1(1, 0, 0)).unwrap();
    end(&mut log, abort(1, 0)).unwrap();
    let next = begin(&mut log, v1(1, 0, 0)).unwrap();
    assert!(!log.producers.confirm(ticket), "the answer is older than the marker");
    assert!(log.producers.confirm(next));
    end(&mut log, abort(1, 0)).unwrap();
    assert_eq!(append(&mut log, v1(1, 0, 0)), Err(NoTransaction { producer: 1 }));
}

#[test]
fn a_marker_of_version_2_spares_the_verification_of_the_next_transaction() {
    let mut log = log();
    let old = begin(&mut log, v2(1, 0, 0));
    let next = begin(&mut log, v2(1, 1, 0));
    end(&mut log, commit_v2(1, 1)).unwrap();
    assert!(!log.producers.confirm(old.unwrap()));
    assert!(log.producers.confirm(next.unwrap()));
    assert_eq!(append(&mut log, v2(1, 1, 0)), Ok(()));
}

#[test]
fn a_refused_verification_is_forgotten_unless_another_answer_has_confirmed_it() {
    let mut log = log();
    let refused = begin(&mut log, v1(1, 0, 0));
    let confirmed = begin(&mut log, v1(2, 0, 0));
    let refused = refused.unwrap();
    let confirmed = confirmed.unwrap();
    assert!(log.producers.confirm(confirmed));
    log.producers.abandon(refused);
    log.producers.abandon(confirmed);
    assert!(!log.producers.confirm(refused), "nothing is left of it");
    assert_eq!(append(&mut log, v1(2, 0, 0)), Ok(()));
}

/// KAFKA-14920.
#[test]
fn the_second_batch_does_not_overtake_one_whose_verification_failed() {
    let mut log = log();
    write(&mut log, v1(9, 0, 0)).unwrap();
    begin(&mut log, v1(1, 0, 7)).unwrap();
    let refused = OutOfOrder { producer: 1, sequence: 8, expected: 7 };
    assert_eq!(write(&mut log, v1(1, 0, 8)), Err(refused));
    assert_eq!(write(&mut log, v1(1, 0, 7)), Ok(()));
    assert_eq!(write(&mut log, v1(1, 0, 8)), Ok(()));
    let refused = OutOfOrder { producer: 2, sequence: 1, expected: 0 };
    assert_eq!(write(&mut log, v2(2, 4, 1)), Err(refused), "version 2 begins at 0");
}

#[test]
fn a_late_retry_does_not_block_the_next_transaction() {
    let mut log = log();
    write(&mut log, v1(1, 0, 0)).unwrap();
    end(&mut log, abort(1, 0)).unwrap();
    begin(&mut log, v1(1, 0, 0)).unwrap();
    assert_eq!(write(&mut log, v1(1, 0, 1)), Ok(()));
}

/// KAFKA-19446 and KAFKA-19999.
#[test]
fn a_repeated_marker_ends_only_its_own_transaction() {
    let mut log = log();
    write(&mut log, v2(1, 0, 0)).unwrap();
    assert_eq!(end(&mut log, commit_v2(1, 1)), Ok(()));
    assert_eq!(end(&mut log, commit_v2(1, 1)), Ok(()));
    write(&mut log, v2(1, 1, 0)).unwrap();
    assert_eq!(end(&mut log, commit_v2(1, 1)), Err(Fenced { producer: 1, epoch: 1, current: 1 }));
    assert_eq!(end(&mut log, abort(1, 0)), Err(Fenced { producer: 1, epoch: 0, current: 1 }));
    let old = Marker { coordinator_epoch: 4, ..commit_v2(1, 2) };
    assert_eq!(end(&mut log, old), Err(CoordinatorFenced { producer: 1, epoch: 4, current: 5 }));
    assert_eq!(log.first_undecided(log.end()), Some(Offset(3)));
}

#[test]
fn a_marker_fences_the_producer_even_without_records() {
    let mut log = log();
    end(&mut log, abort(1, 3)).unwrap();
    let refused = log.producers.begin_verification(&v1(1, 2, 0), log.end, NOW);
    assert_eq!(refused, Err(Fenced { producer: 1, epoch: 2, current: 3 }));
    assert!(log.active().aborted.is_empty());
}

#[test]
fn a_batch_outside_of_the_open_transaction_is_refused() {
    let mut log = log();
    write(&mut log, v1(1, 0, 0)).unwrap();
    let plain = || BatchBuilder::new(Offset(0)).producer(ProducerId(1), 0, 1);
    assert_eq!(append_batch(&mut log, plain()), Err(InTransaction { producer: 1 }));
    end(&mut log, abort(1, 0)).unwrap();
    assert_eq!(append_batch(&mut log, plain()), Ok(()));
}

#[test]
fn the_last_stable_offset_waits_for_the_high_watermark() {
    let mut log = log();
    for producer in [1, 2, 3] {
        write(&mut log, v1(producer, 0, 0)).unwrap();
    }
    for producer in [2, 1, 3] {
        end(&mut log, abort(producer, 0)).unwrap(); // At offsets 3, 4 and 5.
    }
    for (high_watermark, undecided) in [(3, Some(0)), (4, Some(0)), (5, Some(2)), (6, None)] {
        assert_eq!(log.first_undecided(Offset(high_watermark)), undecided.map(Offset));
        log.committed(Offset(high_watermark));
        assert_eq!(log.first_undecided(Offset(high_watermark)), undecided.map(Offset));
    }
    assert!(log.ended.is_empty());
    let entries = log.active().aborted.entries().iter();
    let entries: Vec<_> = entries.map(|at| (at.first.0, at.last.0, at.last_stable.0)).collect();
    assert_eq!(entries, [(1, 3, 0), (0, 4, 2), (2, 5, 6)]);
}

/// If it did not, the next record of that transaction would move the last stable offset back.
#[test]
fn a_transaction_whose_records_are_deleted_holds_the_last_stable_offset_at_the_log_start() {
    let mut log = log();
    write(&mut log, v1(1, 0, 0)).unwrap();
    write(&mut log, v1(1, 0, 1)).unwrap();
    log.advance_start(Offset(2), Offset(2));
    assert_eq!(log.first_undecided(Offset(2)), Some(Offset(2)));
}

#[test]
fn a_follower_forgets_only_a_deleted_transaction_that_its_leader_lacks() {
    let first_open = |start, stable, high_watermark| {
        let mut log = log();
        for (producer, sequence) in [(1, 0), (2, 0), (2, 1)] {
            write(&mut log, v1(producer, 0, sequence)).unwrap();
        }
        log.follow_stable(Offset(start), Offset(stable), Offset(high_watermark));
        assert_eq!(log.producers.first_open(), Some(Offset(0)), "its record can still be read");
        log.advance_start(Offset(start), Offset(3));
        log.producers.first_open().map(|first| first.0)
    };
    assert_eq!(first_open(2, 3, 3), Some(1), "the second one has a record left");
    assert_eq!(first_open(2, 2, 3), Some(0), "the leader may know the first one");
    assert_eq!(first_open(2, 4, 4), Some(0), "its marker may still come");
}

#[test]
fn a_marker_that_begins_a_segment_is_in_its_index_and_not_in_the_snapshot_before() {
    let config = LogConfig { segment_bytes: 100, ..LogConfig::default() };
    let mut log = Log::new(Arc::new(config), 0, Opened::empty(NOW));
    write(&mut log, v1(1, 0, 0)).unwrap();
    let before = log.producers.snapshot();
    let sealed = log.append_marker(&abort(1, 0), LEADER, NOW).unwrap().1.sealed.unwrap();
    assert_eq!((sealed.snapshot, sealed.aborted.is_empty()), (before, true));
    assert_eq!(log.active().aborted.entries().len(), 1);
}

/// A crash can lose the markers. Their coordinators then send them again.
#[test]
fn a_segment_that_ends_before_waiting_markers_leaves_their_transactions_open() {
    let mut log = log();
    write(&mut log, v2(1, 0, 0)).unwrap();
    write(&mut log, v1(2, 0, 0)).unwrap();
    let markers = [Marker { bumps_epoch: true, ..abort(1, 1) }, abort(2, 0)];
    let batches = markers.map(|marker| log.append_marker(&marker, LEADER, NOW).unwrap().0);
    let waiting = batches.map(|batch| BatchHeader::parse(&batch).unwrap());
    let sealed = log.roll_before(&waiting, NOW).unwrap();
    assert_eq!((sealed.next, sealed.segment.has_aborted), (Offset(2), false));
    assert_eq!(log.active().aborted.entries().len(), 2);

    let producers = crate::ProducerState::load(&sealed.snapshot, sealed.next, NOW).unwrap();
    let active = crate::Active::new(sealed.next, NOW);
    let opened = Opened { active, end: sealed.next, producers, ..Opened::empty(NOW) };
    let mut recovered = Log::new(Arc::clone(log.config()), 0, opened);
    assert_eq!(markers.map(|marker| end(&mut recovered, marker)), [Ok(()), Ok(())]);
    assert_eq!(recovered.active().aborted, log.active().aborted);
}

#[test]
fn open_transactions_are_limited() {
    let mut log = log();
    let limit = OPEN_TRANSACTIONS_MAX as i64;
    for producer in 0..limit {
        write(&mut log, v1(producer, 0, 0)).unwrap();
    }
    assert_eq!(write(&mut log, v1(limit, 0, 0)), Err(TooManyTransactions));
    assert_eq!(write(&mut log, v1(0, 0, 1)), Ok(()), "the others go on");
    end(&mut log, abort(0, 0)).unwrap();
    assert_eq!(write(&mut log, v1(limit, 0, 0)), Ok(()));
}

/// KAFKA-9144.
#[test]
fn a_forgotten_producer_is_verified() {
    let mut log = log();
    write(&mut log, v1(1, 0, 0)).unwrap();
    end(&mut log, abort(1, 1)).unwrap();
    assert_eq!(log.producers.expire(Timestamp(i64::MAX), 1), 1);
    assert_eq!(append(&mut log, v1(1, 0, 1)), Err(NoTransaction { producer: 1 }));
}
