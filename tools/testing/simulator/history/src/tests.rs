use crate::*;
use alloc::vec::Vec;

const fn id(producer: u32, number: u32) -> RecordId {
    RecordId { producer, number }
}

/// 10 bytes, of the time 0.
const MADE: Made = Made::of_batch(0, 10, 1);

/// Records that were sent (all by idempotent producers), and acknowledged at their place.
fn history(acknowledged: &[RecordId]) -> PartitionHistory {
    kept(Retention::default(), acknowledged)
}

/// The same in a topic with these limits; a record's time is its offset.
fn kept(retention: Retention, acknowledged: &[RecordId]) -> PartitionHistory {
    let mut history = PartitionHistory::new(retention);
    for (record, offset) in acknowledged.iter().zip(0..) {
        history.sending(*record, true, Made::of_batch(offset, 10, 1));
        history.acknowledged(*record, offset).unwrap();
    }
    history
}

fn check(history: &PartitionHistory, log: &[RecordId]) -> Result<(), Violation> {
    let log: Vec<_> = (0..).zip(log.iter().copied()).collect();
    history.is_all(&log)
}

#[test]
fn values_say_who_they_are() {
    for number in 0..100 {
        let value = id(7, number).value(100);
        assert_eq!(RecordId::of(&value), Some(id(7, number)));
        let mut other = value.clone();
        *other.last_mut().unwrap() ^= 1;
        assert_ne!(RecordId::of(&other), Some(id(7, number)));
    }
    assert_eq!(RecordId::of(b"short"), None);
}

#[test]
fn a_faithful_log_passes() {
    let mut history = history(&[id(1, 0), id(2, 0), id(1, 1)]);
    history.sending(id(2, 1), true, MADE); // Never acknowledged: there or not.
    assert_eq!(check(&history, &[id(1, 0), id(2, 0), id(1, 1)]), Ok(()));
    assert_eq!(check(&history, &[id(1, 0), id(2, 0), id(1, 1), id(2, 1)]), Ok(()));
}

#[test]
fn what_is_lost_changed_or_swapped_is_found() {
    let mut history = history(&[id(1, 0), id(1, 1)]);
    history.sending(id(3, 0), true, MADE);
    let lost = Violation::Lost { offset: 1, record: id(1, 1), end: 1 };
    assert_eq!(check(&history, &[id(1, 0)]), Err(lost));
    let other = Violation::TwoValues { offset: 1, first: id(1, 1), second: id(3, 0) };
    assert_eq!(check(&history, &[id(1, 0), id(3, 0)]), Err(other));
    let swapped = Violation::Reordered { offset: 1, first: id(1, 1), second: id(1, 0) };
    assert_eq!(check(&history, &[id(1, 1), id(1, 0)]), Err(swapped));
    assert_eq!(
        history.is_all(&[(0, id(1, 0)), (2, id(1, 1))]),
        Err(Violation::Skipped { expected: 1, got: 2 })
    );
}

#[test]
fn copies_are_those_that_were_asked_for() {
    let mut history = history(&[id(1, 0)]);
    let twice = Violation::Duplicated { record: id(1, 0), copies: 2, attempts: 1 };
    assert_eq!(check(&history, &[id(1, 0), id(1, 0)]), Err(twice));
    history.sending(id(2, 0), false, MADE);
    history.sending(id(2, 0), false, MADE);
    assert_eq!(check(&history, &[id(1, 0), id(2, 0), id(2, 0)]), Ok(()));
    assert!(check(&history, &[id(1, 0), id(2, 0), id(2, 0), id(2, 0)]).is_err());
}

#[test]
fn what_was_served_stays() {
    let mut history = history(&[id(1, 0)]);
    history.sending(id(1, 1), true, MADE);
    history.read(1, &id(1, 1).value(9)).unwrap();
    assert!(matches!(check(&history, &[id(1, 0)]), Err(Violation::Lost { offset: 1, .. })));
    assert!(matches!(history.read(1, &id(1, 0).value(9)), Err(Violation::TwoValues { .. })));
    assert!(matches!(history.read(2, b"torn"), Err(Violation::Phantom { .. })));
    assert!(matches!(history.read(2, &id(9, 9).value(9)), Err(Violation::Phantom { .. })));
}

#[test]
fn what_retention_took_is_not_lost() {
    let records = [id(1, 0), id(2, 0), id(1, 1), id(2, 1)];
    let mut history = history(&records);
    history.deleting(2);
    history.starts_at(2, 0).unwrap();
    let rest = |log: &[RecordId]| (2..).zip(log.iter().copied()).collect::<Vec<_>>();
    assert_eq!(history.is_all(&rest(&records[2..])), Ok(()));
    let lost = Violation::Lost { offset: 3, record: id(2, 1), end: 3 };
    assert_eq!(history.is_all(&rest(&records[2..3])), Err(lost));
    assert!(matches!(history.read(4, &id(1, 0).value(9)), Err(Violation::Phantom { .. })));
    assert_eq!(history.counts(), (4, 4));
    assert!(matches!(history.starts_at(1, 0), Err(Violation::WentBack { .. })));
}

/// Five records of 10 bytes, made at the times 0 to 4.
#[test]
fn nothing_is_deleted_too_early() {
    let records: Vec<_> = (0..5).map(|number| id(1, number)).collect();
    let first_wrong = |retention, deleted, start, now| {
        let mut history = kept(retention, &records);
        history.deleting(deleted);
        match history.starts_at(start, now) {
            Ok(()) => None,
            Err(Violation::TooEarly { offset, .. }) => Some(offset),
            Err(other) => panic!("{other}"),
        }
    };
    let for_ever = Retention::default();
    assert_eq!(first_wrong(for_ever, 0, 0, 1_000), None);
    assert_eq!(first_wrong(for_ever, 0, 1, 1_000), Some(0));
    assert_eq!(first_wrong(for_ever, 3, 3, 0), None, "DeleteRecords asked for it");
    assert_eq!(first_wrong(for_ever, 3, 4, 0), Some(3));
    let by_time = Retention { ms: Some(100), bytes: None };
    assert_eq!(first_wrong(by_time, 0, 3, 103), None, "0 to 2 are older than 100 ms");
    assert_eq!(first_wrong(by_time, 0, 3, 102), Some(2), "2 is 100 ms old, and no older");
    let by_size = Retention { ms: None, bytes: Some(20) };
    assert_eq!(first_wrong(by_size, 0, 3, 0), None, "3 and 4 are 20 bytes");
    assert_eq!(first_wrong(by_size, 0, 4, 0), Some(3));
    let both = Retention { ms: Some(100), bytes: Some(20) };
    assert_eq!(first_wrong(both, 0, 4, 104), None, "3 is too old, those before it were too much");
    assert_eq!(first_wrong(both, 0, 5, 104), Some(4));
}

#[test]
fn keys_headers_and_times_belong_to_a_record() {
    let record = (0..1000).map(|number| id(1, number)).find(|it| it.headers().len() > 1).unwrap();
    let key = record.key();
    let value = record.value(9);
    let headers = record.headers();
    let headers: Vec<_> =
        headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref())).collect();
    let mut history = PartitionHistory::default();
    history.sending(record, true, Made::of_batch(7, 10, 1));
    let given = Given { time: 7, key: key.as_deref(), value: &value, headers };
    history.given(0, &given).unwrap();
    let mut wrong = |given: Given<'_>| match history.given(0, &given) {
        Err(Violation::Changed { what, .. }) => what,
        other => panic!("{other:?}"),
    };
    assert_eq!(wrong(Given { time: 8, ..given.clone() }), "time");
    assert_eq!(wrong(Given { key: Some(b"another"), ..given.clone() }), "key");
    assert_eq!(wrong(Given { headers: given.headers[1..].to_vec(), ..given }), "headers");
}

/// Records of the times 5, 3, 9 and 7: Kafka looks for the first one in the order of offsets.
#[test]
fn who_asks_by_time_is_given_the_first_record() {
    let mut history = PartitionHistory::new(Retention { ms: Some(100), bytes: None });
    for (number, time) in (0..).zip([5, 3, 9, 7]) {
        history.sending(id(1, number), true, Made::of_batch(time, 10, 1));
        history.acknowledged(id(1, number), i64::from(number)).unwrap();
    }
    let is_right = |time, found| history.first_since(4, time, found, 10).is_ok();
    assert!(is_right(0, Some(0)) && is_right(6, Some(2)) && is_right(10, None));
    assert!(!is_right(6, Some(3)), "offset 2 is skipped");
    assert!(!is_right(6, None), "there is one");
    assert!(!is_right(6, Some(1)), "that one is older");
    assert!(history.first_since(2, 6, None, 10).is_ok(), "nobody knew of offset 2 then");
    assert!(history.first_since(4, 4, Some(2), 106).is_ok(), "retention may have taken offset 0");
}

/// What was sent and not answered may have been in the log when retention counted its bytes.
#[test]
fn unanswered_records_count_as_left() {
    let mut history = kept(Retention { ms: None, bytes: Some(20) }, &[id(1, 0), id(1, 1)]);
    assert!(matches!(history.starts_at(1, 0), Err(Violation::TooEarly { left: 10, .. })));
    history.sending(id(1, 2), true, MADE);
    history.starts_at(1, 0).unwrap();
}

#[test]
fn acknowledgements_come_in_order() {
    let mut history = history(&[id(1, 0), id(2, 0)]);
    history.sending(id(1, 1), false, MADE);
    assert!(matches!(history.acknowledged(id(1, 1), 0), Err(Violation::Reordered { .. })));
}

#[test]
fn watermarks_and_commits_never_go_back() {
    let mut history = PartitionHistory::default();
    let early = history.watermark();
    history.watermark_is(early, 5).unwrap();
    history.watermark_is(early, 3).unwrap(); // Asked before the other was told.
    assert!(history.watermark_is(history.watermark(), 4).is_err());
    assert!(matches!(history.is_all(&[]), Err(Violation::WentBack { .. })));

    let mut commits = Commits::default();
    commits.is(0, -1).unwrap();
    commits.committing(5);
    commits.is(0, 5).unwrap(); // Done, though nobody was told.
    assert!(commits.is(commits.floor(), -1).is_err());
    assert!(commits.is(commits.floor(), 6).is_err());
    commits.committing(7);
    commits.committed(7);
    assert!(commits.is(7, 5).is_err());
    commits.unanswered(5);
    commits.is(7, 5).unwrap();
}
