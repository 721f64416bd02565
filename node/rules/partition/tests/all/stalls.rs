//! What a leader does about silent followers, other racks, and a lost controller.

use crate::support::*;
use flowstone_partition::stalls::{FetchTimeouts, Hearing, Lateness, Timing};
use flowstone_partition::*;
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const EPOCH: LeaderEpoch = LeaderEpoch(5);
const TIMEOUTS: FetchTimeouts = FetchTimeouts { of_all: SECOND, of_one: Duration::from_secs(7) };

/// Leads one replica for each letter, which is its rack. All have fetched, and then record 10 was appended.
fn leading(racks: &str, min_insync_replicas: usize) -> Sut {
    let mut sut = Sut::new(10, 10, &[(4, 0)]);
    let all: Vec<i32> = (1..=racks.len() as i32).collect();
    for (id, rack) in all.iter().zip(racks.bytes()) {
        sut.brokers.get_mut(id).unwrap().rack = (rack != b'-').then_some(Rack(rack.into()));
    }
    let rules = Rules { min_insync_replicas, silence: Timing::of(1000), ..*sut.replica.rules() };
    sut.replica.reconfigure(rules, &mut Vec::new());
    sut.apply(&told(1, EPOCH.0, 20, &all, &all));
    for id in &all[1..] {
        sut.fetch(*id, 10);
    }
    sut.append(11);
    sut
}

/// A second later, these brokers are silent.
fn fall_silent(sut: &mut Sut, silent: &[i32]) -> Effects {
    sut.now = sut.now.after(SECOND);
    let mut effects = Vec::new();
    let hearing = |id: NodeId| {
        if silent.contains(&id.0) { Hearing::Silent } else { Hearing::Fine }
    };
    sut.replica.remove_silent(
        hearing,
        Lateness::default().check(Timing { limit: SECOND }, sut.now, sut.now),
        &mut effects,
    );
    effects
}

/// The proposed ISR. It is empty without a proposal.
fn proposed(effects: &Effects) -> Vec<i32> {
    let has_one = effects.iter().any(|it| matches!(it, Effect::AlterPartition(_)));
    if has_one { isr_of(&wished(effects)) } else { Vec::new() }
}

#[test]
fn silent_followers_leave_the_isr_down_to_the_floor() {
    let isr = |racks, min_isr, fetching: &[i32], silent: &[i32]| {
        let mut sut = leading(racks, min_isr);
        for id in fetching {
            sut.fetch(*id, 11);
        }
        proposed(&fall_silent(&mut sut, silent))
    };
    assert_eq!(isr("---", 2, &[2], &[3]), [1, 2]);
    assert_eq!(isr("aaaa", 1, &[2], &[3, 4]), [1, 2]);
    assert_eq!(isr("aabb", 2, &[2, 3], &[4]), [1, 2, 3]);
    assert!(isr("---", 2, &[2, 3], &[3]).is_empty(), "nothing waits");
    assert!(isr("--", 1, &[], &[2]).is_empty(), "one copy");
    assert!(isr("---", 3, &[2], &[3]).is_empty(), "min.insync.replicas");
    assert!(isr("---", 1, &[], &[3]).is_empty(), "the other follower is stuck too");
    assert!(isr("aabb", 2, &[2], &[3, 4]).is_empty(), "one rack");
}

#[test]
fn a_follower_is_overdue_before_it_is_silent_and_only_while_a_record_waits() {
    let mut sut = leading("---", 2);
    let later = sut.now.after(SECOND * 3 / 4);
    sut.fetch(2, 11);
    assert_eq!([sut.now, later].map(|at| sut.replica.awaits_overdue_follower(at)), [false, true]);
    sut.fetch(3, 11);
    assert!(!sut.replica.awaits_overdue_follower(later));
}

#[test]
fn a_confirmation_does_not_wait_for_a_silent_follower() {
    let mut sut = leading("---", 2);
    sut.fetch(2, 11);
    sut.fetch(3, 11);
    assert!(!sut.replica.awaits_followers());
    let asked = sut.replica.ask_followers(&mut Vec::new()).unwrap();
    sut.fetch(2, 11);
    sut.fetch(2, 11);
    let request = wished(&fall_silent(&mut sut, &[3]));
    assert_eq!(sut.replica.is_confirmed(asked), Ok(false));
    sut.applied(&request);
    assert_eq!(sut.replica.is_confirmed(asked), Ok(true));
}

#[test]
fn a_follower_that_has_caught_up_joins_at_once_however_often_it_was_silent() {
    let mut sut = leading("---", 2);
    for end in 11..15 {
        sut.fetch(2, end);
        let request = wished(&fall_silent(&mut sut, &[3]));
        assert_eq!(sut.high_watermark(), end - 1, "only the controller changes the ISR");
        sut.applied(&request);
        assert_eq!(sut.high_watermark(), end);
        let request = wished(&sut.fetch(3, end));
        assert_eq!(isr_of(&request), [1, 2, 3]);
        sut.applied(&request);
        sut.append(end + 1);
    }
}

#[test]
fn the_silence_is_off_or_at_least_100_ms() {
    let limits = [0, 1, 101].map(|ms| Timing::of(ms).map(|it| it.limit.as_millis()));
    assert_eq!(limits, [None, Some(100), Some(101)]);
}

#[test]
fn with_a_silence_of_0_only_two_racks_make_an_isolated_rack_refuse_acks_1() {
    let takes = |two_racks| {
        let mut sut = leading("aabb", 2);
        let rules = Rules { two_racks, silence: None, ..*sut.replica.rules() };
        sut.replica.reconfigure(rules, &mut Vec::new());
        sut.tick(2 * SECOND);
        sut.fetch(2, 11);
        sut.replica.may_append_unconfirmed(Some(Acks::Leader), sut.now, SECOND).is_ok()
    };
    assert_eq!([false, true].map(takes), [true, false]);
}

#[test]
fn lag_alone_does_not_drop_a_rack() {
    let isr = |two_racks, third, fourth| {
        let mut sut = leading("aabb", 2);
        sut.replica.reconfigure(Rules { two_racks, ..*sut.replica.rules() }, &mut Vec::new());
        sut.append(1000);
        sut.now = sut.now.after(2 * LAG);
        sut.fetch(2, 1000);
        sut.fetch(3, third);
        sut.fetch(4, fourth);
        proposed(&sut.tick(SECOND))
    };
    assert!(isr(true, 12, 11).is_empty());
    assert_eq!(isr(true, 12, 10), [1, 2, 3]);
    assert_eq!(isr(true, 1000, 11), [1, 2, 3]);
    assert_eq!(isr(true, 10, 10), [1, 2]);
    assert_eq!(isr(false, 12, 11), [1, 2]);
}

#[test]
fn an_isolated_rack_refuses_acks_1() {
    let takes = |racks, fetching| {
        let mut sut = leading(racks, 2);
        sut.tick(2 * SECOND);
        sut.fetch(fetching, 11);
        sut.replica.may_append_unconfirmed(Some(Acks::Leader), sut.now, SECOND).is_ok()
    };
    assert_eq!([takes("aabb", 2), takes("aabb", 3), takes("aaaa", 2)], [false, true, true]);
}

#[test]
fn a_leader_that_is_cut_off_sends_its_clients_away() {
    let mut sut = leading("---", 2);
    let lost_for = |sut: &mut Sut, seconds: u32| {
        let mut effects = sut.tick(SECOND * seconds);
        sut.replica.controller_is_lost(TIMEOUTS, sut.now, &mut effects);
        effects
    };
    let reads = |sut: &Sut| {
        [9, 10].map(|offset| {
            let read = ConsumerRead {
                leader_epoch: None,
                offset: Offset(offset),
                last_fetched_epoch: None,
                rack: None,
                isolation: Isolation::ReadUncommitted,
            };
            sut.replica.consumer_reads(&read, &Cache(&sut.epochs, Offset(11)), None).is_ok()
        })
    };
    sut.wait(Acks::All, 11, 7);
    sut.listen(On::HighWatermark, 'c');
    assert!(lost_for(&mut sut, 0).is_empty(), "its followers fetch");
    let effects = lost_for(&mut sut, 2);
    assert_eq!((acks(&effects), &*wakes(&effects)), (vec![(7, Err(NotCommitted::CutOff))], "c"));
    assert_eq!(sut.replica.may_append(Some(Acks::All)), Err(Refused::CutOff));
    assert_eq!(reads(&sut), [true, false]);
    lost_for(&mut sut, 1);
    assert_eq!(reads(&sut), [true, true], "a consumer that finds no other leader sees the end");
    sut.replica.controller_is_back();
    assert_eq!(sut.replica.may_append(Some(Acks::All)), Ok(EPOCH));
}

#[test]
fn a_short_pause_of_one_follower_is_no_cut() {
    let is_cut_off = |seconds: u32| {
        let mut sut = leading("---", 2);
        sut.tick(SECOND * seconds);
        sut.fetch(2, 11);
        sut.replica.controller_is_lost(TIMEOUTS, sut.now, &mut Vec::new());
        sut.replica.is_cut_off()
    };
    assert_eq!([4, 8].map(is_cut_off), [false, true]);
}

#[test]
fn a_fetch_that_has_waited_through_a_pause_of_the_leader_confirms_nothing() {
    let mut sut = leading("---", 2);
    let asked = sut.replica.ask_followers(&mut Vec::new()).unwrap();
    let is_followed = [2, 3, 2].map(|node| {
        sut.fetch(node, 10);
        sut.replica.is_followed(asked)
    });
    assert_eq!(is_followed, [Ok(false), Ok(false), Ok(true)]);
}
