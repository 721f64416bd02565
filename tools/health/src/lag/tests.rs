use super::Amount::{AtLeast, Exactly, Unknown};
use super::*;

/// A partition that the first member reads. Its log has the offsets 100 to 1,000, and its next record is 5 s old.
fn at(index: i32, committed: Option<i64>) -> Progress {
    Progress {
        topic: "orders".to_owned(),
        index,
        committed,
        unchanged_seconds: committed.map(|_| 1),
        unfinished: None,
        reader: Some(0),
        log: Some(Log { start: 100, end: 1_000, stable_end: Some(1_000) }),
        next: Next::Record { offset: committed.unwrap_or(100).max(100), seconds: Exactly(5) },
    }
}

fn aged(partition: Progress, seconds: i64, unchanged_seconds: Option<i64>) -> Progress {
    let offset = partition.next_offset().unwrap();
    Progress {
        next: Next::Record { offset, seconds: Exactly(seconds) },
        unchanged_seconds,
        ..partition
    }
}

fn group(partitions: &[Progress]) -> Group {
    Group {
        state: "Stable".to_owned(),
        members: Some(vec![Member { client: "shop".to_owned(), ..Member::default() }]),
        partitions: Some(partitions.to_vec()),
        ..Group::default()
    }
}

fn stopped(partitions: &[Progress]) -> Group {
    let unread: Vec<_> =
        partitions.iter().map(|it| Progress { reader: None, ..it.clone() }).collect();
    Group { state: "Empty".to_owned(), members: Some(Vec::new()), ..group(&unread) }
}

#[track_caller]
fn check(group: &Group, records: Amount, causes: &str, is_behind: bool) {
    let lag = group.lag();
    assert_eq!(
        (lag.records, &*Cause::text(&lag.causes), lag.is_behind),
        (records, causes, is_behind)
    );
}

#[test]
fn a_group_that_keeps_up_has_no_cause() {
    let group = group(&[at(0, Some(990)), at(1, Some(1_000))]);
    check(&group, Exactly(10), "", false);
    assert_eq!(group.lag().seconds, Exactly(5));
}

#[test]
fn a_partition_without_a_commit_counts_from_its_start() {
    check(&group(&[at(0, Some(981)), at(1, None)]), Exactly(919), "no commit in orders-1", false);
    check(&group(&[aged(at(1, None), 420, None)]), Exactly(900), "no commit in orders-1", true);
}

#[test]
fn the_lag_in_hidden_topics_is_unknown() {
    let hidden = |partitions: &[Progress]| Group { has_hidden_topics: true, ..group(partitions) };
    check(&hidden(&[]), Unknown, "", false);
    check(&hidden(&[at(0, Some(990))]), AtLeast(10), "", false);
}

#[test]
fn consumers_without_a_first_assignment_have_no_lag_of_0() {
    let joining = |protocol_type: &str| Group {
        state: "PreparingRebalance".to_owned(),
        protocol_type: protocol_type.to_owned(),
        ..group(&[])
    };
    check(&joining("consumer"), Unknown, "rebalance", false);
    check(&joining("connect"), Exactly(0), "", false);
}

#[test]
fn deleted_records_are_no_lag() {
    check(&group(&[at(0, Some(30))]), Exactly(900), "70 records deleted unread", true);
}

#[test]
fn an_offset_beyond_the_end_is_never_a_lag_of_0() {
    let cause = "offset beyond the end of orders-0";
    let beyond = at(0, Some(1_001));
    assert_eq!((beyond.records(), beyond.seconds()), (Unknown, Unknown));
    check(&group(&[beyond.clone(), at(1, Some(1_000))]), Unknown, cause, true);
    check(&group(&[beyond, at(1, Some(993))]), AtLeast(7), cause, true);
}

#[test]
fn what_is_not_known_is_no_0() {
    let leaderless = Progress { log: None, ..at(0, Some(500)) };
    check(&group(&[leaderless, at(1, Some(993))]), AtLeast(7), "", false);
    check(&Group::default(), Unknown, "", false);
    let unread = Progress { next: Next::Unknown, ..at(0, Some(500)) };
    assert_eq!(group(&[unread, at(1, Some(993))]).lag().seconds, AtLeast(5));
}

#[test]
fn a_share_group_lags_by_its_unfinished_records() {
    let partition = Progress { unfinished: Some(3), ..at(0, Some(500)) };
    assert_eq!(partition.next_offset(), Some(997));
    check(&group(&[partition]), Exactly(3), "", false);
}

#[test]
fn a_group_without_members_is_behind_if_a_record_waits() {
    check(&stopped(&[at(0, Some(999))]), Exactly(1), "no member", true);
    check(&stopped(&[at(0, Some(1_000))]), Exactly(0), "", false);
    let before_marker = stopped(&[Progress { next: Next::Nothing, ..at(0, Some(999)) }]);
    check(&before_marker, Exactly(1), "", false);
    assert_eq!(before_marker.lag().seconds, Exactly(0));
}

#[test]
fn a_partition_without_a_reader_is_named_outside_of_a_rebalance() {
    let mut group = group(&[Progress { reader: None, ..at(0, Some(500)) }]);
    check(&group, Exactly(500), "no assignment in orders-0", false);
    assert_eq!(Cause::in_partition(&group, &group.progress()[0]), "no assignment");
    for state in REBALANCING {
        state.clone_into(&mut group.state);
        check(&group, Exactly(500), "rebalance", false);
    }
}

#[test]
fn a_quota_is_a_cause_only_of_a_lag() {
    for (committed, cause) in [(990, "a quota throttles shop (User:anna)"), (1_000, "")] {
        let mut group = group(&[at(0, Some(committed))]);
        group.members.as_mut().unwrap()[0].throttled_as = Some("User:anna".to_owned());
        check(&group, Exactly(1_000 - committed), cause, committed < 1_000);
    }
}

#[test]
fn only_an_unchanged_offset_is_stuck() {
    let with = |age, unchanged| group(&[aged(at(3, Some(990)), age, unchanged)]);
    check(&with(420, Some(420)), Exactly(10), "no advance in orders-3", true);
    // It replays old records.
    check(&with(420, Some(4)), Exactly(10), "", false);
    // The partition was idle.
    check(&with(4, Some(420)), Exactly(10), "", false);
    // Apache Kafka does not tell the time of the last change.
    check(&with(420, None), Exactly(10), "", true);
}

#[test]
fn an_open_transaction_is_a_cause_only_where_the_group_stands() {
    let with = |committed, age| {
        let log = Some(Log { start: 100, end: 1_000, stable_end: Some(990) });
        group(&[Progress { log, ..aged(at(0, Some(committed)), age, Some(age)) }])
    };
    check(&with(990, 1), Exactly(10), "open transaction in orders-0", false);
    check(&with(990, 420), Exactly(10), "open transaction in orders-0", true);
    check(&with(900, 1), Exactly(100), "", false);
    check(&with(995, 1), Exactly(5), "", false);
}

#[test]
fn the_worst_group_comes_first() {
    let named = |name: &str, group| Group { name: name.to_owned(), ..group };
    let groups = [
        named("busy", group(&[at(0, Some(200))])),
        named("ancient", group(&[aged(at(0, Some(998)), 9_000, Some(1))])),
        named("stopped", stopped(&[at(0, Some(999))])),
    ];
    let names = |order| ranked(&groups, order).iter().map(|it| &*it.0.name).collect::<Vec<_>>();
    assert_eq!(names(Order::Lag), ["stopped", "busy", "ancient"]);
    assert_eq!(names(Order::Time), ["ancient", "busy", "stopped"]);
    assert_eq!(names(Order::Name), ["ancient", "busy", "stopped"]);
}
