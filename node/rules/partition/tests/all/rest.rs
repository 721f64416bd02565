//! A partition without traffic, whose followers fetch it in sessions (KIP-227).

use crate::support::*;
use flowstone_partition::{Effect, On};
use flowstone_types::{Instant, NodeId, Offset};

fn at_rest() -> Sut {
    let mut sut = Sut::leading(&[1, 2, 3]);
    sut.fetch(2, 10);
    sut.fetch(3, 10);
    sut
}

fn proposed(effects: &Effects) -> Option<Vec<i32>> {
    effects.iter().find_map(|effect| match effect {
        Effect::AlterPartition(change) => Some(change.isr.iter().map(|it| it.node.0).collect()),
        _ => None,
    })
}

#[test]
fn there_is_no_deadline_until_the_next_append() {
    let mut sut = at_rest();
    assert_eq!(sut.replica.next_deadline(), Instant::NEVER);
    sut.replica.take_changes();
    sut.append(20);
    assert!(sut.replica.next_deadline() <= sut.now.after(LAG / 2));
    let changes = sut.replica.take_changes();
    assert!(changes.has(On::LogEnd) && !changes.has(On::HighWatermark));
}

#[test]
fn a_session_keeps_its_follower_in_sync_and_a_silent_one_does_not() {
    let mut sut = at_rest();
    sut.now = sut.now.after(10 * LAG);
    sut.append(20);
    sut.replica.follower_repeated(NodeId(2), sut.now);
    assert_eq!(proposed(&sut.tick(LAG / 2)), Some(vec![1, 2]));
}

#[test]
fn a_session_says_nothing_for_a_follower_that_lacks_records() {
    let mut sut = at_rest();
    sut.append(20);
    sut.fetch(2, 20);
    sut.fetch(3, 15);
    sut.replica.follower_repeated(NodeId(3), sut.now.after(2 * LAG));
    assert_eq!(proposed(&sut.tick(2 * LAG)), Some(vec![1, 2]));
}

/// The leader has sent the records, and the follower's disk hangs.
#[test]
fn a_session_says_nothing_for_a_follower_that_has_not_acknowledged_an_append() {
    let mut sut = at_rest();
    sut.append(20);
    sut.replica.sessions_told();
    sut.fetch(2, 20);
    sut.replica.follower_repeated(NodeId(3), sut.now.after(2 * LAG));
    assert_eq!(proposed(&sut.tick(2 * LAG)), Some(vec![1, 2]));
}

#[test]
fn a_follower_rests_only_while_nothing_is_expected_of_it() {
    let may_rest = |sut: &Sut| [2, 3].map(|node| sut.replica.follower_may_rest(NodeId(node)));
    let mut sut = at_rest();
    assert_eq!(may_rest(&sut), [true, true]);
    sut.append(20);
    sut.fetch(2, 20);
    assert_eq!(may_rest(&sut), [false, false], "the high watermark will move");
    assert_eq!([2, 3].map(|node| sut.replica.follower_is_settled(NodeId(node))), [true, false]);
    sut.fetch(3, 20);
    sut.replica.take_changes();
    sut.apply(&told(1, 5, 21, &[1, 2, 3], &[1, 2]));
    assert!(sut.replica.take_changes().has(On::LogEnd));
    assert_eq!(may_rest(&sut), [true, false], "its next fetch brings it back");
    sut.replica.ask_followers(&mut Vec::new()).unwrap();
    assert_eq!(may_rest(&sut), [false, false], "it must confirm");
}

/// A broker with thousands of new logs may open this one late.
#[test]
fn no_follower_lags_behind_a_log_without_records() {
    let mut sut = Sut::new(0, 0, &[]);
    sut.apply(&told(1, 0, 0, &[1, 2, 3], &[1, 2, 3]));
    for _ in 0..10 {
        assert_eq!(sut.tick(LAG / 2), []);
    }
    sut.append(5);
    sut.fetch(2, 5);
    assert_eq!(sut.tick(LAG / 2), []);
    assert_eq!(proposed(&sut.tick(LAG)), Some(vec![1, 2]));
}

#[test]
fn a_follower_tells_its_leader_what_retention_has_deleted() {
    let mut sut = Sut::following();
    let mut effects = Vec::new();
    sut.replica.records_deleted(Offset(3), &mut effects);
    assert_eq!(effects, [Effect::Fetch]);
    assert_eq!(sut.replica.fetch_position().unwrap().log_start, Offset(3));
}
