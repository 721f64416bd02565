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

fn ask(sut: &mut Sut) -> Effects {
    let mut effects = Vec::new();
    sut.replica.hand_over(EPOCH, sut.now, &mut effects);
    effects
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
    let (mut sut, mut effects) = (Sut::leading(ALL), Vec::new());
    sut.replica.hand_over(LeaderEpoch(4), sut.now, &mut effects);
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
fn a_follower_that_hangs_is_no_successor_and_does_not_stop_acks_1() {
    let mut sut = leading();
    ask(&mut sut);
    sut.fetch(2, 11);
    assert_eq!(sut.replica.next_deadline(), sut.now.after(2 * SECOND));
    sut.tick(SECOND);
    assert!(!sut.replica.is_handing_over());
    assert_eq!(answer(&sut.tick(SECOND * 11 / 10)), Some((vec![2], false)));
}

#[test]
fn a_leader_without_a_successor_says_so_and_goes_on() {
    let mut sut = leading();
    ask(&mut sut);
    assert_eq!(answer(&sut.tick(3 * SECOND)), Some((vec![], false)));
    assert!(!sut.replica.is_handing_over());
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
        sut.tick(2 * SECOND);
        assert_eq!(answer(&sut.tick(4 * SECOND)), Some((vec![2, 3], true)));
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
    let (mut sut, mut effects) = (leading(), Vec::new());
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
    let (mut sut, mut effects) = (leading(), Vec::new());
    sut.wait(Acks::All, 11, 7);
    sut.replica.stepped_down(EPOCH, &Cache(&sut.epochs, Offset(11)), &mut effects);
    assert_eq!(acks(&effects), [(7, Err(NotCommitted::NotLeader))]);
    sut.apply(&told(1, 5, 21, ALL, ALL));
    assert!(sut.replica.may_append(None).is_err());
    sut.apply(&told(2, 6, 22, ALL, &[2, 3]));
    assert_eq!(sut.position().leader, NodeId(2));
}
