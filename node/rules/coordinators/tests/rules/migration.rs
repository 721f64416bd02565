//! Groups that change between the classic protocol and the consumer protocol (KIP-848).

use crate::consumers::{
    Consumer, Consumers, assert_kafka_loads, beat, config, joining, settle, with_config, with_topic,
};
use crate::harness::{Coordinator, GROUP, TOPIC_ID, commit, commit_by, join, sync};
use bytes::Bytes;
use flowstone_coordinators::{Answer, ConsumerHeartbeat, Error, Migration, Refusal, Request, Text};

/// A list with partitions of topic "t", as subscriptions and assignments have it.
fn listed(partitions: &[i32]) -> Vec<u8> {
    if partitions.is_empty() {
        return vec![0; 4];
    }
    let head = [0, 0, 0, 1, 0, 1, b't', 0, 0, 0, partitions.len() as u8];
    head.into_iter().chain(partitions.iter().flat_map(|index| index.to_be_bytes())).collect()
}

pub fn assignment(partitions: &[i32]) -> Bytes {
    [&[0, 1], &listed(partitions)[..], &[0xff; 4]].concat().into()
}

/// A JoinGroup of a cooperative consumer of "t" that keeps these partitions.
pub fn join_owning(member: &str, partitions: &[i32]) -> crate::harness::Join {
    let head = [0, 1, 0, 0, 0, 1, 0, 1, b't', 0xff, 0xff, 0xff, 0xff];
    join(member)
        .with(|join| join.protocols[0].metadata = [&head, &listed(partitions)[..]].concat().into())
}

/// Makes a stable classic group of one member, in generation 1.
fn classic_group(c: &mut Coordinator, assignment: Bytes) -> Text {
    let id = c.ask(join_owning("", &[]).old().request());
    c.pass(3_000);
    let member = c.joined(id).unwrap().member;
    c.ask(sync(&member, 1, vec![(member.clone(), assignment)]));
    member
}

/// JoinGroup and SyncGroup of a follower. Returns the generation and the assignment.
fn rejoin(c: &mut Coordinator, member: &str, owned: &[i32]) -> (i32, Bytes) {
    let id = c.ask(join_owning(member, owned).request());
    let joined = c.joined(id).unwrap();
    assert_ne!(joined.leader, joined.member);
    let id = c.ask(sync(member, joined.generation, Vec::new()));
    (joined.generation, c.synced(id).unwrap().assignment)
}

#[test]
fn a_live_group_is_upgraded_and_downgraded_with_one_owner_throughout() {
    let mut c = with_topic(2);
    let k = classic_group(&mut c, assignment(&[0, 1]));
    c.commit(commit_by(&k, 1, "t", 7));
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    assert_eq!((a.epoch, a.indexes()), (2, vec![]));
    assert_eq!(c.heartbeat(&k, 1), Err(Error::RebalanceInProgress));
    assert_eq!(c.commit(commit_by(&k, 1, "t", 8)), None);
    assert_eq!(rejoin(&mut c, &k, &[0, 1]), (1, assignment(&[0])));
    a.beat(&mut c).unwrap();
    assert_eq!(a.indexes(), []);
    let mut c = c.reloaded(config());
    assert_eq!(c.heartbeat(&k, 1), Err(Error::RebalanceInProgress));
    assert_eq!(rejoin(&mut c, &k, &[0]), (2, assignment(&[0])));
    settle(&mut c, &mut [&mut a]);
    assert_eq!((a.indexes(), c.heartbeat(&k, 2)), (vec![1], Ok(())));
    assert_eq!(c.heartbeat(&k, 1), Err(Error::IllegalGeneration));
    assert_eq!(c.heartbeat("a", 2), Err(Error::UnknownMemberId));

    c.beat(beat("a", -1)).unwrap();
    assert_eq!(c.heartbeat(&k, 2), Err(Error::RebalanceInProgress));
    assert_eq!(c.reloaded(config()).describe(GROUP).members[0].assignment, assignment(&[0]));
    let id = c.ask(join_owning(&k, &[0]).request());
    let joined = c.joined(id).unwrap();
    assert_eq!((joined.generation, joined.leader), (3, k));
    assert_eq!(c.reloaded(config()).offset(GROUP, "t"), 8);
    assert_kafka_loads(&c.log);
}

#[test]
fn a_classic_member_joins_a_consumer_group_and_waits_for_its_partition() {
    let mut c = with_topic(2);
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    let id =
        c.ask(join_owning("", &[]).with(|join| join.protocol_type = "connect".into()).request());
    assert_eq!(c.join_error(id), Error::InconsistentGroupProtocol);
    let id = c.ask(join_owning("", &[]).request());
    let refused = c.joined(id).unwrap_err();
    assert_eq!(refused.error, Error::MemberIdRequired);
    let k = refused.member;
    assert_eq!(rejoin(&mut c, &k, &[]), (3, assignment(&[])));
    a.beat(&mut c).unwrap();
    assert_eq!(c.heartbeat(&k, 3), Ok(()), "the partition is not free yet");
    a.beat(&mut c).unwrap();
    assert_eq!(c.heartbeat(&k, 3), Err(Error::RebalanceInProgress));
    assert_eq!(rejoin(&mut c, &k, &[]), (3, assignment(&[1])));
    c.pass(10_000);
    assert_eq!(c.consumer_group().members.len(), 1, "a classic member has its own session timeout");
}

#[test]
fn a_classic_member_whose_id_fits_no_record_is_refused() {
    let mut c = with_topic(1);
    Consumer::join(&mut c, "a", &["t"]);
    let id = c.ask(join_owning(&"m".repeat(1 << 15), &[]).request());
    assert_eq!(c.join_error(id), Error::UnknownMemberId);
}

#[test]
fn a_classic_member_that_does_not_join_again_is_removed() {
    let mut c = with_topic(2);
    let k = classic_group(&mut c, assignment(&[0, 1]));
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    for _ in 0..60 {
        assert_eq!(c.heartbeat(&k, 1), Err(Error::RebalanceInProgress));
        a.beat(&mut c).unwrap();
        c.pass(5_000);
    }
    a.beat(&mut c).unwrap();
    assert_eq!((a.indexes(), c.heartbeat(&k, 1)), (vec![0, 1], Err(Error::UnknownMemberId)));
}

#[test]
fn a_static_member_changes_its_protocol_without_a_rebalance() {
    let mut c = with_topic(2);
    let id = c.ask(join_owning("", &[]).instance("i").request());
    c.pass(3_000);
    let k = c.joined(id).unwrap().member;
    c.ask(sync(&k, 1, vec![(k.clone(), assignment(&[0, 1]))]));
    let a = Consumer::join_with(
        &mut c,
        ConsumerHeartbeat { instance: Some("i".into()), ..joining("a", &["t"]) },
    );
    assert_eq!((a.epoch, a.indexes(), c.consumer_group().members.len()), (1, vec![0, 1], 1));
    assert_eq!(c.reloaded(config()).consumer_group(), c.consumer_group());
    let id = c.ask(join_owning("", &[]).instance("i").fresh(9).request());
    let joined = c.joined(id).unwrap();
    let id = c.ask(sync(&joined.member, joined.generation, Vec::new()));
    assert_eq!((c.synced(id).unwrap().assignment, c.state()), (assignment(&[0, 1]), "Stable"));
    assert_kafka_loads(&c.log);
}

#[test]
fn empty_groups_change_their_type_and_keep_their_offsets_under_any_policy() {
    let mut c = with_config(1, |config| config.migration = Migration::Disabled);
    c.commit(commit(GROUP, "t", 7));
    Consumer::join(&mut c, "a", &["t"]);
    let id = c.ask(join("").request());
    assert_eq!(c.join_error(id), Error::InconsistentGroupProtocol);
    c.beat(beat("a", -1)).unwrap();
    let k = classic_group(&mut c, assignment(&[0]));
    assert_eq!(c.beat_error(joining("a", &["t"])), Error::GroupIdNotFound);
    c.leave(&[(&k, "")]);
    assert_eq!(Consumer::join(&mut c, "a", &["t"]).indexes(), [0]);
    assert_eq!(c.reloaded(config()).offset(GROUP, "t"), 7);
    assert_kafka_loads(&c.log);
}

#[test]
fn without_downgrades_classic_members_go_on_in_a_consumer_group() {
    let mut c = with_config(2, |config| config.migration = Migration::Upgrade);
    let k = classic_group(&mut c, assignment(&[0, 1]));
    Consumer::join(&mut c, "a", &["t"]);
    assert_eq!(rejoin(&mut c, &k, &[]), (2, assignment(&[0])));
    c.beat(beat("a", -1)).unwrap();
    assert_eq!((c.heartbeat(&k, 2), c.heartbeat(&k, 2)), (Ok(()), Err(Error::RebalanceInProgress)));
    assert_eq!(rejoin(&mut c, &k, &[0]), (3, assignment(&[0, 1])));
}

fn with_user_data() -> Vec<u8> {
    [&[0, 1], &listed(&[0])[..], &[0, 0, 0, 1, 42]].concat()
}

#[test]
fn user_data_of_the_cooperative_sticky_assignor_does_not_prevent_the_upgrade() {
    let mut c = with_topic(1);
    let join = join_owning("", &[]).with(|it| it.protocols[0].name = "cooperative-sticky".into());
    let id = c.ask(join.old().request());
    c.pass(3_000);
    let k = c.joined(id).unwrap().member;
    c.ask(sync(&k, 1, vec![(k.clone(), with_user_data().into())]));
    assert_eq!(c.beat(joining("a", &["t"])).unwrap().epoch, 2);
}

#[test]
fn a_group_whose_assignments_would_be_lost_is_not_upgraded() {
    for (assignment, reason) in [(with_user_data(), "custom assignor"), (vec![9], "malformed")] {
        let mut c = with_topic(1);
        let k = classic_group(&mut c, assignment.into());
        let failure = c.beat(joining("a", &["t"])).unwrap_err();
        assert!(failure.message.unwrap().contains(reason));
        assert_eq!(c.heartbeat(&k, 1), Ok(()));
    }
}

#[test]
fn members_that_wait_in_a_rebalance_join_again_only_once_the_upgrade_is_durable() {
    let mut c = with_topic(2);
    classic_group(&mut c, assignment(&[0, 1]));
    let waiting = c.ask(join_owning("", &[]).old().fresh(2).request());
    c.prompt = false;
    let upgrade = || Request::ConsumerHeartbeat(joining("a", &["t"]).into());
    let id = c.ask(upgrade());
    c.refuse(Refusal::Unavailable);
    assert_eq!(
        c.take(id),
        Some(Answer::ConsumerHeartbeat(Err(Error::CoordinatorNotAvailable.into())))
    );
    assert_eq!((c.waits(waiting), c.state()), (true, "PreparingRebalance"));
    c.ask(upgrade());
    c.flush();
    assert_eq!(c.join_error(waiting), Error::RebalanceInProgress);
    assert_eq!(c.consumer_group().members.len(), 3);
}

#[test]
fn a_refused_change_to_a_classic_group_is_undone() {
    let mut c = with_topic(1);
    Consumer::join(&mut c, "a", &["t"]);
    c.beat(beat("a", -1)).unwrap();
    c.prompt = false;
    let id = c.ask(join("").old().request());
    c.refuse(Refusal::Unavailable);
    assert_eq!((c.join_error(id), c.consumer_group().epoch), (Error::CoordinatorNotAvailable, 3));
}

#[test]
fn the_rebalance_after_a_downgrade_survives_a_failover() {
    let mut c = with_topic(2);
    let k = classic_group(&mut c, assignment(&[0, 1]));
    Consumer::join(&mut c, "a", &["t"]);
    assert_eq!(rejoin(&mut c, &k, &[]), (2, assignment(&[0])));
    c.beat(beat("a", -1)).unwrap();
    let mut c = c.reloaded(config());
    assert_eq!(c.heartbeat(&k, 2), Err(Error::RebalanceInProgress), "partition 1 has no owner");
    let id = c.ask(join_owning(&k, &[0]).request());
    let generation = c.joined(id).unwrap().generation;
    c.ask(sync(&k, generation, vec![(k.clone(), assignment(&[0, 1]))]));
    assert_eq!(c.reloaded(config()).heartbeat(&k, generation), Ok(()));
}

/// The classic leader has not noticed the new partition yet.
#[test]
fn an_upgrade_by_a_static_member_assigns_the_partitions_without_an_owner() {
    let mut c = with_topic(1);
    let id = c.ask(join_owning("", &[]).instance("i").request());
    c.pass(3_000);
    let k = c.joined(id).unwrap().member;
    c.ask(sync(&k, 1, vec![(k.clone(), assignment(&[0]))]));
    c.cluster.add("t", TOPIC_ID, 2);
    let join = ConsumerHeartbeat { instance: Some("i".into()), ..joining("a", &["t"]) };
    assert_eq!(Consumer::join_with(&mut c, join).indexes(), [0, 1]);
}

/// A rebalance that is interrupted before the leader's SyncGroup clears all assignments.
#[test]
fn an_upgrade_during_a_rebalance_leaves_cooperative_members_their_partitions() {
    let mut c = with_topic(2);
    let k = classic_group(&mut c, assignment(&[0, 1]));
    c.ask(join_owning(&k, &[0, 1]).request());
    c.ask(join_owning("", &[]).old().fresh(2).request());
    assert_eq!(Consumer::join(&mut c, "0", &["t"]).indexes(), []);
}
