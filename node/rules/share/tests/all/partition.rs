//! Acquisition, locks and acknowledgements (KIP-932, KIP-1206, KIP-1222).

use crate::harness::*;
use flowstone_share::{
    AckError, AckType, Acknowledgements, Ask, BATCH_OVERSHOOT_MAX, Exhausted, Holder, Limits,
    LogBatch, SharePartition,
};
use std::ops::Range;

const ANNA: Holder = Holder(1);
const BEN: Holder = Holder(2);

/// A log of batches with this many records each.
fn log(records: i64, count: i64) -> Vec<LogBatch> {
    let batch = |at| LogBatch { offsets: at * records..(at + 1) * records, is_deliverable: true };
    (0..count).map(batch).collect()
}

fn fetch_as(sut: &mut SharePartition, log: &[LogBatch], ask: Ask) -> Vec<(Range<i64>, i16)> {
    let Some(from) = sut.next_offset(&LIMITS) else { return Vec::new() };
    let batches = &log[log.partition_point(|batch| batch.offsets.end <= from)..];
    let acquired = sut.acquire(from, batches, ask, &LIMITS, at(0));
    acquired.into_iter().map(|it| (it.offsets, it.deliveries)).collect()
}

fn fetch(
    sut: &mut SharePartition,
    log: &[LogBatch],
    holder: Holder,
    most: i64,
) -> Vec<(Range<i64>, i16)> {
    fetch_as(sut, log, Ask { holder, records_max: most, is_strict: false })
}

fn ack(
    sut: &mut SharePartition,
    holder: Holder,
    offsets: Range<i64>,
    kind: AckType,
) -> Result<(), AckError> {
    let batch = (offsets.start, offsets.end - 1, &[kind as i8][..]);
    sut.acknowledge(holder, &Acknowledgements::read([batch], true)?, &LIMITS, at(20))
}

#[test]
fn whole_batches_are_acquired_unless_the_limit_is_strict() {
    let mut sut = SharePartition::load(3, &[]);
    let log = log(10, 5);
    assert_eq!(fetch(&mut sut, &log, ANNA, 8), [(3..20, 1)]);
    assert_eq!(
        fetch_as(&mut sut, &log, Ask { holder: BEN, records_max: 4, is_strict: true }),
        [(20..24, 1)]
    );
    assert_eq!(fetch(&mut sut, &log, ANNA, 1), [(24..30, 1)]);
}

#[test]
fn the_start_offset_limits_the_records_in_flight() {
    let mut sut = SharePartition::load(0, &[]);
    let log = log(30, 9);
    assert_eq!(fetch(&mut sut, &log, ANNA, 500), [(0..120, 1)]);
    ack(&mut sut, ANNA, 1..120, AckType::Accept).unwrap();
    assert_eq!(sut.next_offset(&LIMITS), None);
    ack(&mut sut, ANNA, 0..1, AckType::Release).unwrap();
    assert_eq!(fetch(&mut sut, &log, BEN, 500), [(0..1, 2)]);
    ack(&mut sut, BEN, 0..1, AckType::Reject).unwrap();
    assert_eq!((sut.start_offset(), sut.range_count()), (120, 0));

    let huge = self::log(1_000_000, 1);
    assert_eq!(fetch(&mut sut, &huge, ANNA, 5), [(120..220 + BATCH_OVERSHOOT_MAX, 1)]);
}

#[test]
fn acknowledgements_take_effect_together_or_not_at_all() {
    let mut sut = SharePartition::load(0, &[]);
    let log = log(10, 2);
    fetch(&mut sut, &log, ANNA, 10);
    fetch(&mut sut, &log, BEN, 10);
    assert_eq!(ack(&mut sut, ANNA, 5..11, AckType::Accept), Err(AckError::NotAcquired));
    assert_eq!(ack(&mut sut, BEN, 15..21, AckType::Accept), Err(AckError::NotDelivered));
    assert_eq!(sut.take_update(), None);
    let each = Acknowledgements::read([(0, 4, &[1, 2, 1, 3, 0][..])], false).unwrap();
    sut.acknowledge(ANNA, &each, &LIMITS, at(0)).unwrap();
    let (_, update) = sut.take_update().unwrap();
    assert_eq!((update.start_offset, update.complete_count), (1, 3));
    assert_eq!(update.batches, [batch(1, 1, 0, 1), batch(2, 2, 2, 1), batch(3, 4, 4, 1)]);
}

#[test]
fn malformed_acknowledgements_are_refused() {
    let cases: [&[(i64, i64, &[i8])]; 8] = [
        &[(5, 4, &[1])],
        &[(-1, 4, &[1])],
        &[(0, i64::MAX, &[1, 1])],
        &[(0, 4, &[])],
        &[(0, 4, &[1, 1])],
        &[(0, 4, &[5])],
        &[(0, 4, &[4])],
        &[(0, 4, &[1]), (4, 5, &[1])],
    ];
    for case in cases {
        let read = Acknowledgements::read(case.iter().copied(), false);
        assert_eq!(read.err(), Some(AckError::Malformed), "{case:?}");
    }
}

#[test]
fn a_lock_expires_unless_it_is_renewed() {
    let mut sut = SharePartition::load(0, &[]);
    let log = log(10, 1);
    fetch(&mut sut, &log, ANNA, 10);
    ack(&mut sut, ANNA, 0..4, AckType::Renew).unwrap();
    let renewal = Acknowledgements::read([(4, 4, &[4][..])], true).unwrap();
    let refused = sut.acknowledge(ANNA, &renewal, &Limits { may_renew: false, ..LIMITS }, at(20));
    assert_eq!(refused, Err(AckError::RenewalDisabled));
    assert_eq!(
        (sut.next_expiry(), sut.expire(at(30), &LIMITS), sut.next_expiry()),
        (at(30), 6, at(50))
    );
    assert_eq!(ack(&mut sut, ANNA, 4..5, AckType::Accept), Err(AckError::NotAcquired));
    assert_eq!(fetch(&mut sut, &log, BEN, 10), [(4..10, 2)]);
}

/// KAFKA-19972: the end of a session counts as a delivery, and only the record that crashes its consumers is lost.
#[test]
fn a_record_that_crashes_consumers_takes_no_other_with_it() {
    let mut sut = SharePartition::load(0, &[]);
    let log = log(40, 1);
    let mut accepted = 0;
    let mut crashes = 0;
    while sut.start_offset() < 40 {
        let acquired = fetch(&mut sut, &log, ANNA, 500);
        if acquired.iter().any(|(offsets, _)| offsets.contains(&17)) {
            sut.release(ANNA, &LIMITS);
            crashes += 1;
            continue;
        }
        for (offsets, _) in acquired {
            accepted += offsets.end - offsets.start;
            ack(&mut sut, ANNA, offsets, AckType::Accept).unwrap();
        }
    }
    assert_eq!((accepted, crashes), (39, 5));
}

/// KAFKA-18494, KAFKA-19808: a gap in the state was not delivered, and a gap in the log is done.
#[test]
fn stored_ranges_need_not_match_the_batches() {
    let mut sut = SharePartition::load(0, &[batch(4, 7, 2, 1), batch(8, 24, 0, 1)]);
    let log = [(0..10, true), (20..22, false), (22..30, true), (5_000..5_001, true)];
    let log = log.map(|(offsets, is_deliverable)| LogBatch { offsets, is_deliverable });
    let want = [(0..4, 1), (8..10, 2), (22..25, 2), (25..30, 1)];
    assert_eq!(fetch(&mut sut, &log, ANNA, 500), want);
    for (offsets, _) in want {
        ack(&mut sut, ANNA, offsets, AckType::Accept).unwrap();
    }
    assert_eq!(fetch(&mut sut, &log, ANNA, 500), [(5_000..5_001, 1)]);
}

#[test]
fn deleted_records_are_not_delivered_and_may_still_be_acknowledged() {
    let mut sut = SharePartition::load(0, &[]);
    let log = log(10, 3);
    fetch(&mut sut, &log, ANNA, 10);
    sut.follow_log_start(5);
    ack(&mut sut, ANNA, 0..10, AckType::Release).unwrap();
    sut.follow_log_start(25);
    assert_eq!(fetch(&mut sut, &log, BEN, 10), [(25..30, 1)]);
    assert_eq!(sut.take_update().unwrap().1.start_offset, 25);
}

#[test]
fn records_at_the_delivery_limit_are_reported_once() {
    let mut sut = SharePartition::load(0, &[batch(0, 3, 0, 4)]);
    let log = log(5, 1);
    for holder in [ANNA, ANNA, ANNA, BEN, BEN] {
        fetch(&mut sut, &log, holder, 1);
    }
    ack(&mut sut, ANNA, 0..1, AckType::Reject).unwrap();
    assert_eq!(sut.take_exhausted(), None);
    ack(&mut sut, ANNA, 2..3, AckType::Release).unwrap();
    sut.release(BEN, &LIMITS);
    sut.expire(at(30), &LIMITS);
    assert_eq!(
        sut.take_exhausted(),
        Some(Exhausted { records: 3, first_offset: 1, last_offset: 3 })
    );
    assert_eq!((sut.take_exhausted(), sut.start_offset()), (None, 4));
}
