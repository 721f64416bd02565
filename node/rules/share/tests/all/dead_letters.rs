//! Dead-letter topics (KIP-1191).

use crate::harness::{self, at, batch};
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Codec, Record, records};
use flowstone_share::{
    Acknowledgements, Ask, Cause, DeadLetterRetries, DeadLetterSource, DeadLetterTopicError,
    DeadLetterTopicRules, DeadLetters, Holder, Limits, LogBatch, SharePartition,
};
use flowstone_types::{Offset, Timestamp};
use std::ops::Range;

const LIMITS: Limits = Limits { has_dead_letter_topic: true, deliveries_max: 2, ..harness::LIMITS };

fn rejected(offsets: Range<i64>) -> DeadLetters {
    DeadLetters { offsets, deliveries: 1, cause: Cause::Rejected }
}

#[test]
fn a_record_is_archiving_until_its_own_dead_letter_is_written() {
    let mut sut = SharePartition::load(0, &[batch(0, 0, 0, 1)]);
    let ask = Ask { holder: Holder(1), records_max: 5, is_strict: true };
    sut.acquire(0, &[LogBatch { offsets: 0..5, is_deliverable: true }], ask, &LIMITS, at(0));
    let acknowledgements = Acknowledgements::read([(1, 4, &[3, 3, 0, 1][..])], false).unwrap();
    sut.acknowledge(ask.holder, &acknowledgements, &LIMITS, at(0)).unwrap();
    let mut waiting = sut.dead_letters(&LIMITS);
    assert_eq!(waiting, [rejected(1..3)]);
    sut.expire(at(30), &LIMITS);
    assert_eq!(sut.archive_dead_letters(&mut waiting, 2), 1);
    assert_eq!(waiting, [rejected(2..3)]);

    let (_, update) = sut.take_update().unwrap();
    assert_eq!((update.start_offset, update.complete_count), (0, 3));
    assert_eq!(update.batches[..2], [batch(0, 0, 3, 2), batch(1, 1, 4, 1)]);
    let mut next = SharePartition::load(0, &update.batches);
    let mut waiting = next.dead_letters(&LIMITS);
    assert_eq!(
        waiting,
        [DeadLetters { offsets: 0..1, deliveries: 2, cause: Cause::DeliveryLimit }, rejected(2..3)]
    );
    assert_eq!(next.next_offset(&LIMITS), Some(5));
    next.archive_dead_letters(&mut waiting, i64::MAX);
    assert_eq!((next.start_offset(), waiting.len()), (5, 0));
}

#[test]
fn dead_letters_are_noticed_at_any_place_until_they_are_written() {
    for offset in 0..3 {
        let mut sut = SharePartition::load(0, &[batch(offset, offset, 0, 1)]);
        let ask = Ask { holder: Holder(1), records_max: 3, is_strict: true };
        sut.acquire(0, &[LogBatch { offsets: 0..3, is_deliverable: true }], ask, &LIMITS, at(0));
        assert!(!sut.has_dead_letters());
        sut.release(ask.holder, &LIMITS);
        assert!(sut.has_dead_letters());
        assert_eq!(sut.archive_dead_letters(&mut sut.dead_letters(&LIMITS), 3), 1);
        assert!(!sut.has_dead_letters());
    }
}

#[test]
fn a_deleted_record_still_gets_its_dead_letter() {
    let mut sut = SharePartition::load(0, &[batch(2, 2, 3, 1)]);
    sut.follow_log_start(10);
    assert_eq!((sut.start_offset(), sut.next_offset(&LIMITS)), (2, Some(10)));
    assert_eq!(sut.archive_dead_letters(&mut sut.dead_letters(&LIMITS), 3), 1);
    assert_eq!(sut.start_offset(), 10);
}

#[test]
fn batches_fit_the_topic_and_copy_the_records_that_fit() {
    let mut log = BatchBuilder::new(Offset(1)).compressed(Codec::Zstd, None);
    for bytes in [10, 20, 2_000, 700, 30] {
        log.push(Timestamp(0), Some(b"key"), Some(&vec![7; bytes]), &[("own", None)]);
    }
    let source = DeadLetterSource {
        group: "g".into(),
        topic: "t".into(),
        partition: 3,
        originals: log.build(),
        end: 6,
    };
    for (waiting, values, end) in [
        (vec![rejected(0..2), rejected(3..9)], vec![None, Some(10), None], 4),
        (vec![rejected(4..9)], vec![Some(700)], 5),
        (vec![rejected(5..9)], vec![Some(30)], 6),
    ] {
        let built = source.batch(&waiting, 1_000, Timestamp(5));
        let read = records(&built.bytes, &flowstone_batch::Limits::default()).unwrap();
        let read: Vec<Record> = read.map(Result::unwrap).collect();
        let got: Vec<_> = read.iter().map(|it| it.value.as_ref().map(Bytes::len)).collect();
        assert_eq!((got, built.end), (values, end));
        assert!(built.bytes.len() <= 1_000);
        assert!(read.iter().all(|it| it.headers.len() == 6 && it.timestamp == Timestamp(5)));
    }
}

#[test]
fn only_a_topic_that_is_meant_for_it_takes_dead_letters() {
    use DeadLetterTopicError::{Missing, Name, NotEnabled, Prefix};
    for (prefix, may_create, name, is_enabled, want) in [
        ("dlq.", false, "dlq.t", Some(true), Ok(())),
        ("", true, "t", None, Ok(())),
        ("dlq.", true, "t", Some(true), Err(Prefix)),
        ("dlq.", true, "dlq.t", Some(false), Err(NotEnabled)),
        ("dlq.", false, "dlq.t", None, Err(Missing)),
        ("", true, "__t", Some(true), Err(Name)),
        ("", true, "", None, Err(Name)),
    ] {
        assert_eq!(DeadLetterTopicRules { prefix, may_create }.check(name, is_enabled), want);
    }
}

#[test]
fn a_leader_gives_up_after_three_minutes_and_five_attempts() {
    for (seconds, repeated) in [(1, 180), (600, 4)] {
        let mut retries = DeadLetterRetries::default();
        assert_eq!((0..1_000).map_while(|it| retries.failed(at(it * seconds))).count(), repeated);
    }
}
