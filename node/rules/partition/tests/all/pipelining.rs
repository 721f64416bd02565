//! The leader of a follower that fetches while it flushes.

use crate::support::{Cache, LAG, Sut};
use flowstone_partition::{FollowerAnswer, FollowerFetch};
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use std::time::Duration;

fn request(offset: i64, durable: i64, unanswered: u8) -> FollowerFetch {
    FollowerFetch {
        node: NodeId(2),
        broker_epoch: 102,
        leader_epoch: Some(LeaderEpoch(5)),
        offset: Offset(offset),
        durable: Offset(durable),
        unanswered,
        last_fetched_epoch: None,
        log_start: Offset(0),
        high_watermark: None,
    }
}

fn fetch(sut: &mut Sut, offset: i64, durable: i64, unanswered: u8) -> FollowerAnswer {
    sut.fetch_as(&request(offset, durable, unanswered)).unwrap().0
}

#[test]
fn only_durable_records_are_committed() {
    let mut sut = Sut::leading(&[1, 2]);
    sut.append(30);
    let answer = fetch(&mut sut, 20, 12, 0);
    assert!(matches!(answer, FollowerAnswer::Next(next) if next.from == Offset(20)));
    assert_eq!(sut.high_watermark(), 12);
    fetch(&mut sut, 20, 20, 1);
    assert_eq!(sut.high_watermark(), 20);
}

#[test]
fn a_follower_that_always_flushes_is_caught_up_unless_its_disk_hangs() {
    for hangs in [false, true] {
        let mut sut = Sut::leading(&[1, 2]);
        for end in 15..=100 {
            sut.now = sut.now.after(Duration::from_secs(1));
            sut.append(end);
            fetch(&mut sut, end - 1, if hangs { 10 } else { end - 5 }, 0);
        }
        let follower = sut.leader().follower(NodeId(2)).unwrap();
        assert_eq!(follower.is_caught_up(Offset(100), sut.now, LAG), !hangs);
    }
}

#[test]
fn a_follower_need_not_have_the_records_of_answers_that_are_under_way() {
    for (unanswered, is_caught_up) in [(1, false), (2, true)] {
        let mut sut = Sut::leading(&[1, 2]);
        for end in 15..=100 {
            sut.now = sut.now.after(Duration::from_secs(1));
            sut.append(end);
            fetch(&mut sut, end - 3, end - 3, unanswered);
        }
        let follower = sut.leader().follower(NodeId(2)).unwrap();
        assert_eq!(follower.is_caught_up(Offset(100), sut.now, LAG), is_caught_up);
    }
}

#[test]
fn only_a_fetch_that_was_sent_after_an_answer_confirms_the_leader() {
    let mut sut = Sut::leading(&[1, 2]);
    let asked = sut.replica.ask_followers(&mut Vec::new()).unwrap();
    for (unanswered, confirms) in [(0, false), (1, false), (200, false), (3, false), (3, true)] {
        fetch(&mut sut, 10, 10, unanswered);
        assert_eq!(sut.replica.is_confirmed(asked), Ok(confirms));
    }
}

/// The shard of the partition may get an acknowledgement after the response to its request is sent.
#[test]
fn an_acknowledgement_commits_records_and_confirms_no_leader() {
    let mut sut = Sut::leading(&[1, 2]);
    sut.append(20);
    let asked = sut.replica.ask_followers(&mut Vec::new()).unwrap();
    for durable in [12, 15, 20] {
        let epochs = Cache(&sut.epochs, Offset(20));
        let flushed = request(20, durable, 0);
        sut.replica.follower_flushed(&flushed, &epochs, sut.now, &mut Vec::new()).unwrap();
        assert_eq!(sut.high_watermark(), durable);
    }
    for confirms in [false, true] {
        fetch(&mut sut, 20, 20, 0);
        assert_eq!(sut.replica.is_confirmed(asked), Ok(confirms));
    }
}

#[test]
fn a_waiting_fetch_is_answered_if_a_late_one_has_told_less() {
    let mut sut = Sut::leading(&[1, 2, 3]);
    sut.append(20);
    for (durable, has_news) in [(20, false), (12, true)] {
        fetch(&mut sut, 20, durable, 0);
        let answer =
            sut.replica.follower_reads(&request(20, 20, 0), &Cache(&sut.epochs, Offset(20)));
        assert!(matches!(answer, Ok(FollowerAnswer::Next(next)) if next.has_news == has_news));
    }
}
