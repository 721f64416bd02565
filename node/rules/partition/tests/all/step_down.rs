//! A leader gives up its partition without losing or doubling a record.

use crate::support::*;
use flowstone_partition::*;
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const EPOCH: LeaderEpoch = LeaderEpoch(5);
const ALL: &[i32] = &[1, 2, 3];

/// All three replicas have the records below 10. The leader also has record 10.
fn leading() -> Sut {
    let mut sut = Sut::leading(ALL);
    sut.fetch(2, 10);
    sut.fetch(3, 10);
    sut.append(11);
    sut
}

/// The controller asks for a hand-over to one of `successors`.
fn ask_for(sut: &mut Sut, successors: &[i32], afterwards: Afterwards) -> Effects {
    let mut effects = Vec::new();
    let request = HandOverRequest { successors: nodes(successors), afterwards };
    sut.replica.hand_over(EPOCH, request, sut.now, &mut effects);
    effects
}

fn ask(sut: &mut Sut) -> Effects {
    ask_for(sut, &[2, 3], Afterwards::Follows)
}

/// The leader takes 100 records each half second, and these followers copy one. Returns its first answer.
fn outrun(sut: &mut Sut, slow: &[i32]) -> (Vec<i32>, bool) {
    for step in 1..=12 {
        assert!(!sut.replica.is_handing_over(), "it refuses producers in step {step}");
        let end = sut.replica.log().end.0 + 100;
        sut.append(end);
        let mut effects = sut.tick(SECOND / 2);
        for node in [2, 3] {
            effects.extend(sut.fetch(node, if slow.contains(&node) { 10 } else { end }));
        }
        if let Some(answer) = answer(&effects) {
            return answer;
        }
    }
    panic!("the controller would replace a leader that does not answer");
}

/// A leader that has handed over to broker 2, while a producer with `acks=all` waits for broker 3 to get record 10.
fn following_with_a_producer() -> Sut {
    let mut sut = leading();
    sut.wait_until(11, sut.now.after(30 * SECOND), 7);
    sut.wait(Acks::All, 11, 8); // Without a deadline, as a coordinator waits.
    sut.fetch(2, 11);
    assert_eq!(answer(&ask(&mut sut)), None);
    assert!(!sut.replica.is_handing_over());
    assert_eq!(answer(&sut.tick(SECOND / 5)), Some((vec![2], false)));
    assert_eq!(sut.replica.lacks_without_hand_over(NodeId(2)), None);
    let effects = sut.apply(&told(2, 6, 21, ALL, ALL));
    assert_eq!(acks(&effects), [(8, Err(NotCommitted::NotLeader))]);
    sut
}

/// The new leader answers a fetch without records.
fn hear(sut: &mut Sut, high_watermark: i64, diverging: Option<EpochEnd>) -> Effects {
    let high_watermark = Offset(high_watermark);
    let log_start = Offset(0);
    let expired = Expired::Untold { has_old_gaps: false };
    let answer = Fetched { diverging, high_watermark, log_start, expired, batches: None };
    sut.fetched(&sut.position(), &answer)
}

/// The successors in the answer to the controller, and whether producers wait.
fn answer(effects: &Effects) -> Option<(Vec<i32>, bool)> {
    effects.iter().find_map(|effect| {
        let Effect::AlterPartition(request) = effect else { return None };
        let hand_over = request.hand_over.as_ref()?;
        Some((hand_over.successors.iter().map(|it| it.0).collect(), hand_over.has_waiting))
    })
}

/// A leader that has named both followers, and its request.
fn asked() -> (Sut, AlterPartition) {
    let mut sut = leading();
    sut.fetch(2, 11);
    sut.fetch(3, 11);
    let request = wished(&ask(&mut sut));
    (sut, request)
}

fn prepare(sut: &mut Sut) -> bool {
    sut.replica.prepare_to_step_down(EPOCH, sut.now)
}

#[test]
fn a_leader_answers_once_everything_is_replicated_and_acknowledged() {
    let mut sut = leading();
    ask(&mut sut);
    assert!(!sut.replica.is_handing_over(), "producers do not wait for followers that lag");
    sut.append_undurably(13);
    sut.wait(Acks::Leader, 12, 7);
    sut.wait(Acks::All, 13, 8);
    sut.fetch(2, 11);
    sut.fetch(3, 11);
    assert!(sut.replica.is_handing_over());
    sut.fetch(2, 13);
    assert_eq!(answer(&sut.fetch(3, 13)), None, "two producers wait for the leader's disk");
    let effects = sut.durable(13);
    assert_eq!(acks(&effects), [(7, Ok(())), (8, Ok(()))]);
    assert_eq!(answer(&effects), Some((vec![2, 3], false)));
    assert_eq!(isr_of(&wished(&effects)), ALL);
    sut.answered(&wished(&effects), Err(AlterPartitionError::NewLeaderElected));
    assert!(sut.replica.is_handing_over(), "it takes nothing until the metadata comes");
    assert_eq!(acks(&sut.apply(&told(2, 6, 21, ALL, ALL))), []);
}

#[test]
fn an_idle_leader_answers_at_once_and_only_for_its_epoch() {
    let mut sut = Sut::leading(ALL);
    let mut effects = Vec::new();
    sut.replica.hand_over(LeaderEpoch(4), HandOverRequest::default(), sut.now, &mut effects);
    assert_eq!(answer(&effects), None);
    assert_eq!(answer(&ask(&mut sut)), Some((vec![2, 3], false)));
    assert_eq!(answer(&ask(&mut sut)), None, "the controller repeats its request");
}

#[test]
fn a_leader_that_stays_takes_records_again() {
    let (mut sut, request) = asked();
    sut.listen(On::Confirmation, 'p');
    assert_eq!(wakes(&sut.applied(&request)), "p");
    assert!(!sut.replica.is_handing_over());
    sut.append(12);
    assert_eq!(sut.wait(Acks::Leader, 12, 7), Some(Ok(())));
}

#[test]
fn the_best_successor_has_a_short_time_to_catch_up() {
    let answer_after = |time: Duration| {
        let mut sut = leading();
        ask(&mut sut);
        assert_eq!(answer(&sut.fetch(3, 11)), None);
        assert_eq!(sut.replica.next_deadline(), sut.now.after(SECOND / 5));
        assert!(!sut.replica.is_handing_over());
        let effects = sut.tick(time);
        answer(&effects).or_else(|| answer(&sut.fetch(2, 11)))
    };
    assert_eq!(answer_after(SECOND / 10), Some((vec![2, 3], false)));
    assert_eq!(answer_after(SECOND / 5), Some((vec![3], false)));
}

#[test]
fn a_leader_waits_for_its_successor_alone() {
    let mut sut = leading();
    sut.append(1000);
    sut.fetch(3, 11);
    ask_for(&mut sut, &[2], Afterwards::Follows);
    sut.append(1001);
    sut.fetch(2, 1000);
    assert!(sut.replica.is_handing_over());
    sut.fetch(3, 12);
    assert_eq!(answer(&sut.fetch(2, 1001)), Some((vec![2], false)));
}

#[test]
fn a_leader_serves_while_no_possible_successor_is_a_moment_behind() {
    for (successors, slow) in [(&[2, 3][..], &[2, 3][..]), (&[2], &[2])] {
        let mut sut = leading();
        ask_for(&mut sut, successors, Afterwards::Follows);
        assert_eq!(outrun(&mut sut, slow), (vec![], false));
        assert!(!sut.replica.is_handing_over());
    }
}

#[test]
fn a_successor_that_stalls_after_the_stop_costs_two_seconds() {
    let mut sut = leading();
    ask(&mut sut);
    sut.append(12);
    sut.fetch(2, 11);
    assert_eq!(answer(&sut.tick(SECOND)), None);
    assert!(sut.replica.is_handing_over());
    assert_eq!(answer(&sut.tick(SECOND)), Some((vec![], false)));
    assert!(!sut.replica.is_handing_over());
}

#[test]
fn a_former_leader_acknowledges_what_its_successor_commits() {
    let mut sut = following_with_a_producer();
    assert_eq!(acks(&hear(&mut sut, 10, None)), []);
    assert_eq!(acks(&hear(&mut sut, 11, None)), [(7, Ok(()))]);

    let mut sut = following_with_a_producer();
    assert_eq!(acks(&sut.tick(30 * SECOND)), [(7, Err(NotCommitted::TimedOut))]);
}

#[test]
fn a_former_leader_acknowledges_no_record_that_it_has_lost() {
    let lost = [(7, Err(NotCommitted::NotLeader))];
    let mut sut = following_with_a_producer();
    sut.apply(&told(3, 7, 22, ALL, &[1, 3]));
    let diverging = EpochEnd { epoch: LeaderEpoch(4), end: Offset(10) };
    assert_eq!(acks(&hear(&mut sut, 20, Some(diverging))), lost);

    let mut sut = following_with_a_producer();
    sut.apply(&told(3, 7, 22, ALL, &[3]));
    assert_eq!(acks(&sut.leader_range(20, 30)), lost);
}

#[test]
fn a_leader_that_loses_its_replica_serves_while_acks_all_waits_for_a_follower_that_lags() {
    let mut sut = leading();
    sut.wait(Acks::All, 11, 7);
    ask_for(&mut sut, &[2, 3], Afterwards::IsRemoved);
    assert_eq!(outrun(&mut sut, &[3]), (vec![], true));

    let mut sut = leading();
    ask_for(&mut sut, &[2, 3], Afterwards::IsRemoved);
    assert_eq!(outrun(&mut sut, &[3]), (vec![2], false));
}

#[test]
fn an_added_leader_stops_for_followers_that_lag_before_a_cancellation_removes_it() {
    let mut sut = leading();
    ask_for(&mut sut, &[2, 3], Afterwards::MayBeCancelled);
    sut.tick(3 * SECOND);
    assert!(!sut.replica.is_handing_over());
    assert_eq!(answer(&sut.tick(SECOND)), None);
    assert!(sut.replica.is_handing_over());
    assert_eq!(answer(&sut.fetch(2, 11)), Some((vec![2], false)));
}

#[test]
fn a_move_after_a_failed_hand_over_counts_as_planned() {
    let mut sut = leading();
    assert!(!sut.replica.is_stepping_down());
    ask(&mut sut);
    assert_eq!(outrun(&mut sut, &[2, 3]), (vec![], false));
    assert!(sut.replica.is_stepping_down());
}

#[test]
fn a_leader_that_shuts_down_stops_at_once_and_does_not_resume() {
    let mut sut = leading();
    ask_for(&mut sut, &[2, 3], Afterwards::ShutsDown);
    assert!(sut.replica.is_handing_over());
    sut.tick(4 * SECOND);
    let effects = sut.tick(2 * SECOND);
    assert_eq!(answer(&effects), Some((vec![], false)));
    sut.applied(&wished(&effects));
    assert!(sut.replica.is_handing_over());
    assert_eq!(sut.replica.lacks_without_hand_over(NodeId(2)), Some(1));

    ask_for(&mut sut, &[2, 3], Afterwards::ShutsDown);
    assert_eq!(answer(&sut.fetch(2, 11)), Some((vec![2], false)));
    assert_eq!([2, 3].map(|it| sut.replica.lacks_without_hand_over(NodeId(it))), [None, Some(1)]);
    sut.tick(5 * SECOND);
    assert!(sut.replica.is_handing_over(), "nor if the controller does not answer");
}

#[test]
fn a_leader_that_shuts_down_names_its_successor_although_acks_all_still_waits() {
    let mut sut = leading();
    sut.wait(Acks::All, 11, 7);
    sut.fetch(2, 11);
    ask_for(&mut sut, &[2, 3], Afterwards::ShutsDown);
    assert_eq!(answer(&sut.tick(4 * SECOND)), None);
    assert_eq!(answer(&sut.tick(2 * SECOND)), Some((vec![2], true)));
}

#[test]
fn the_isr_need_not_have_its_minimum() {
    let mut sut = Sut::leading(&[1, 2]);
    let rules = Rules { min_insync_replicas: 3, ..*sut.replica.rules() };
    sut.replica.reconfigure(rules, &mut Vec::new());
    sut.append(11);
    ask(&mut sut);
    assert_eq!(answer(&sut.fetch(2, 11)), Some((vec![2], false)));
}

#[test]
fn a_leader_whose_disk_hangs_acknowledges_what_its_successor_keeps() {
    let outcomes = |next: &Told| {
        let mut sut = leading();
        sut.append_undurably(13);
        sut.wait(Acks::Leader, 12, 7);
        sut.wait(Acks::All, 13, 8);
        ask(&mut sut);
        sut.fetch(2, 13);
        sut.fetch(3, 13);
        assert_eq!(answer(&sut.tick(2 * SECOND)), Some((vec![2, 3], true)));
        let mut acks = acks(&sut.apply(next));
        acks.sort_by_key(|(ack, _)| *ack);
        acks.iter().map(|(_, outcome)| outcome.is_ok()).collect::<Vec<_>>()
    };
    assert_eq!(outcomes(&told(2, 6, 21, ALL, &[2, 3])), [true, true]);
    assert_eq!(outcomes(&told(2, 6, 21, ALL, ALL)), [true, false], "a member lacks the record");
    assert_eq!(outcomes(&told(2, 7, 22, ALL, &[2, 3])), [false, false], "another has led");
    let unclean = Told { recovering: true, ..told(2, 6, 21, ALL, &[2]) };
    assert_eq!(outcomes(&unclean), [false, false]);
}

#[test]
fn without_an_answer_the_leader_goes_on_and_acks_1_waits_for_the_followers() {
    let (mut sut, request) = asked();
    sut.answered(&request, Err(AlterPartitionError::Retriable));
    assert_eq!(answer(&sut.tick(SECOND)), Some((vec![2, 3], false)));
    sut.tick(4 * SECOND);
    assert!(!sut.replica.is_handing_over());
    sut.append(13);
    assert_eq!(sut.wait(Acks::Leader, 12, 7), None, "the request may still arrive");
    sut.wait(Acks::Leader, 13, 8);
    sut.fetch(2, 12);
    assert_eq!(acks(&sut.fetch(3, 12)), [(7, Ok(()))]);
    sut.answered(&request, Err(AlterPartitionError::Retriable));
    assert_eq!(answer(&sut.tick(SECOND)), Some((vec![], false)));
    assert_eq!(acks(&sut.applied(&request)), [(8, Ok(()))]);
}

#[test]
fn a_leader_leaves_a_slow_disk_once_its_followers_have_every_record() {
    let mut sut = leading();
    let mut effects = Vec::new();
    assert!(!prepare(&mut sut));
    assert!(sut.replica.is_handing_over());
    sut.replica.cancel_step_down(&mut effects);
    assert!(!sut.replica.is_handing_over());

    sut.append_undurably(13);
    sut.wait(Acks::Leader, 12, 7);
    sut.wait(Acks::All, 13, 8);
    assert!(!prepare(&mut sut));
    sut.fetch(2, 13);
    sut.listen(On::Confirmation, 'p');
    assert_eq!(wakes(&sut.fetch(3, 13)), "p");
    assert!(prepare(&mut sut));
    sut.replica.cancel_step_down(&mut effects);
    assert!(sut.replica.is_handing_over(), "its request may still arrive");
    sut.replica.stepped_down(EPOCH, &Cache(&sut.epochs, Offset(13)), &mut effects);
    assert_eq!(acks(&effects), [(8, Ok(())), (7, Ok(()))]);
}

#[test]
fn a_replica_that_joins_while_the_leader_leaves_its_disk_has_every_acknowledged_record() {
    let mut sut = Sut::leading(&[1, 2]);
    sut.fetch(2, 10);
    sut.append_undurably(12);
    sut.fetch(2, 12);
    assert!(prepare(&mut sut));
    let proposes =
        |effects: Effects| effects.iter().any(|it| matches!(it, Effect::AlterPartition(_)));
    assert_eq!([10, 12].map(|end| proposes(sut.fetch(3, end))), [false, true]);
}

#[test]
fn a_leader_that_has_taken_acks_0_stays_on_a_slow_disk_until_another_has_led() {
    let mut sut = leading();
    assert!(!prepare(&mut sut));
    sut.replica.took_acks_0(&mut Vec::new());
    assert!(!sut.replica.is_handing_over());
    sut.fetch(2, 11);
    sut.fetch(3, 11);
    assert!(!prepare(&mut sut), "its next records are on their way");
    let steps_down = [(1, 6), (2, 7), (1, 8)].map(|(leader, epoch)| {
        sut.apply(&told(leader, epoch, 20 + epoch, ALL, ALL));
        sut.replica.prepare_to_step_down(LeaderEpoch(epoch), sut.now)
    });
    assert_eq!(steps_down, [false, false, true]);
}

#[test]
fn a_leader_that_has_stepped_down_ignores_older_metadata() {
    let mut sut = leading();
    let mut effects = Vec::new();
    sut.wait(Acks::All, 11, 7);
    sut.replica.stepped_down(EPOCH, &Cache(&sut.epochs, Offset(11)), &mut effects);
    assert_eq!(acks(&effects), [(7, Err(NotCommitted::NotLeader))]);
    sut.apply(&told(1, 5, 21, ALL, ALL));
    assert!(sut.replica.may_append(None).is_err());
    sut.apply(&told(2, 6, 22, ALL, &[2, 3]));
    assert_eq!(sut.position().leader, NodeId(2));
}
