//! The consumer protocol (KIP-848).

use crate::consumers::{
    Consumer, Consumers, assert_kafka_loads, beat, config, joining, names, settle, with_config,
    with_topic,
};
use crate::harness::{Coordinator, GROUP, TOPIC_ID, commit, commit_by, fetch};
use flowstone_coordinators::{
    Answer, Assignor, ConsumerHeartbeat, DeleteGroups, Effect, Error, GROUP_BYTES_MAX, Input,
    ListGroups, MEMBER_TEXT_BYTES_MAX, OffsetCommit, OffsetDelete, OffsetFetch, Refusal, Request,
    TxnOffsetCommit,
};
use flowstone_types::{NodeId, ProducerId, Uuid};

const DAY: u64 = 24 * 60 * 60 * 1_000;

/// A stable group in which "a" has partition 0 and "b" has partition 1, both in epoch 3.
fn pair() -> (Coordinator, Consumer, Consumer) {
    let mut c = with_topic(2);
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    settle(&mut c, &mut [&mut a, &mut b]);
    assert_eq!((a.epoch, a.indexes(), b.epoch, b.indexes()), (3, vec![0], 3, vec![1]));
    (c, a, b)
}

fn as_instance(member: &str, instance: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat { instance: Some(instance.into()), ..joining(member, &["t"]) }
}

#[test]
fn a_partition_moves_only_after_its_owner_has_revoked_it() {
    let mut c = with_topic(2);
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    assert_eq!((a.epoch, a.indexes()), (2, vec![0, 1]));
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    assert_eq!((b.epoch, b.indexes(), c.consumer_group().state), (3, vec![], "Reconciling"));
    let told = c.beat(beat("a", 2)).unwrap();
    assert_eq!((told.epoch, &told.assignment), (2, &Some(vec![(TOPIC_ID, vec![0])])));
    assert_eq!(
        c.beat(beat("a", 2)).unwrap().assignment,
        Some(vec![(TOPIC_ID, vec![0])]),
        "it is not acknowledged yet"
    );
    b.beat(&mut c).unwrap();
    assert_eq!(b.indexes(), []);
    assert_eq!(c.consumer_group().members[0].assignment[0].partitions, [0, 1]);
    a.obey(&told);
    a.beat(&mut c).unwrap();
    b.beat(&mut c).unwrap();
    assert_eq!((a.epoch, b.indexes(), c.consumer_group().state), (3, vec![1], "Stable"));
}

/// librdkafka may take its first assignment while such a heartbeat is on its way.
#[test]
fn a_member_that_has_not_taken_its_partitions_yet_is_told_before_they_move() {
    let mut c = with_topic(2);
    let a = Consumer::join(&mut c, "a", &["t"]);
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    let without_partitions = ConsumerHeartbeat { owned: Some(Vec::new()), ..a.request() };
    let told = c.beat(without_partitions.clone()).unwrap();
    assert_eq!((told.epoch, told.assignment), (2, Some(vec![(TOPIC_ID, vec![0])])));
    b.beat(&mut c).unwrap();
    assert_eq!(b.indexes(), []);
    assert_eq!(c.beat(without_partitions).unwrap().epoch, 3);
    b.beat(&mut c).unwrap();
    assert_eq!(b.indexes(), [1]);
}

#[test]
fn a_heartbeat_of_a_stable_group_writes_nothing() {
    let (mut c, mut a, _) = pair();
    let before = c.log.len();
    c.cluster.add("other", Uuid(5), 1);
    a.beat(&mut c).unwrap();
    assert_eq!(c.beat(beat("b", 3)).unwrap().assignment, None);
    assert_eq!(c.log.len(), before);
}

#[test]
fn invalid_requests_are_refused_and_create_no_group() {
    let mut c = with_topic(1);
    let join = || joining("a", &["t"]);
    let long = "x".repeat(MEMBER_TEXT_BYTES_MAX + 1);
    for request in [
        joining("", &["t"]),
        joining(&long, &["t"]),
        ConsumerHeartbeat { group: " ".into(), ..join() },
        ConsumerHeartbeat { instance: Some("".into()), ..join() },
        ConsumerHeartbeat { rack: Some("".into()), ..join() },
        ConsumerHeartbeat { regex: Some(long.as_str().into()), ..join() },
        ConsumerHeartbeat { rebalance_timeout_ms: None, ..join() },
        ConsumerHeartbeat { topics: None, ..join() },
        ConsumerHeartbeat { owned: Some(vec![(TOPIC_ID, vec![0])]), ..join() },
        beat("a", -2),
        beat("a", -3),
    ] {
        assert_eq!(c.beat_error(request), Error::InvalidRequest);
    }
    let sticky = ConsumerHeartbeat { assignor: Some("sticky".into()), ..join() };
    assert_eq!(c.beat_error(sticky), Error::UnsupportedAssignor);
    assert_eq!(c.beat_error(beat("a", 1)), Error::GroupIdNotFound);
    assert_eq!((c.groups.len(), c.log.len()), (0, 0));
    let old = c.beat(ConsumerHeartbeat { version: 0, ..joining("", &["t"]) }).unwrap();
    assert_eq!(old.member.len(), 22, "version 0 gets its id from the coordinator");
}

#[test]
fn a_wrong_epoch_is_fenced() {
    let (mut c, a, _) = pair();
    assert_eq!(c.beat_error(beat("x", 3)), Error::UnknownMemberId);
    for epoch in [1, 4] {
        assert_eq!(
            c.beat_error(ConsumerHeartbeat { epoch, ..a.request() }),
            Error::FencedMemberEpoch
        );
    }
    let previous = ConsumerHeartbeat { epoch: 2, ..a.request() };
    let with_both =
        ConsumerHeartbeat { owned: Some(vec![(TOPIC_ID, vec![0, 1])]), ..previous.clone() };
    assert_eq!(c.beat_error(with_both), Error::FencedMemberEpoch);
    assert_eq!(c.beat(previous).unwrap().epoch, 3);
    assert_eq!(Consumer::join(&mut c, "a", &["t"]).indexes(), [0], "epoch 0 is always accepted");
}

#[test]
fn a_member_that_leaves_or_is_silent_frees_its_partitions() {
    for leaves in [true, false] {
        let (mut c, mut a, _) = pair();
        if leaves {
            assert_eq!(c.beat(beat("b", -1)).unwrap().epoch, -1);
        } else {
            c.pass(44_999);
            a.beat(&mut c).unwrap();
            assert_eq!(a.indexes(), [0]);
            c.pass(1);
        }
        assert_eq!(c.consumer_group().state, "Assigning");
        a.beat(&mut c).unwrap();
        assert_eq!((a.epoch, a.indexes()), (4, vec![0, 1]));
        assert_eq!(c.beat_error(beat("b", 3)), Error::UnknownMemberId);
    }
}

#[test]
fn a_member_that_does_not_revoke_in_time_is_removed_also_after_a_restart() {
    for restarts in [false, true] {
        let mut c = with_topic(2);
        let slow = ConsumerHeartbeat { rebalance_timeout_ms: Some(10_000), ..joining("a", &["t"]) };
        let a = Consumer::join_with(&mut c, slow);
        let mut b = Consumer::join(&mut c, "b", &["t"]);
        c.beat(a.request()).unwrap();
        if restarts {
            c = c.reloaded(config());
        }
        c.pass(9_999);
        c.beat(a.request()).unwrap();
        c.pass(1);
        b.beat(&mut c).unwrap();
        assert_eq!(b.indexes(), [0, 1]);
    }
}

#[test]
fn loaded_members_get_a_whole_session() {
    let (mut c, ..) = pair();
    c.pass(40_000);
    let mut c = c.reloaded(config());
    c.pass(44_999);
    assert_eq!(c.consumer_group().members.len(), 2);
    c.pass(1);
    assert_eq!(c.consumer_group().state, "Empty");
}

#[test]
fn created_grown_and_deleted_topics_change_the_assignment() {
    let mut c = with_topic(1);
    let mut a = Consumer::join(&mut c, "a", &["t", "u"]);
    c.cluster.add("u", Uuid(5), 1);
    settle(&mut c, &mut [&mut a]);
    assert_eq!(a.owned, [(Uuid(5), vec![0]), (TOPIC_ID, vec![0])]);
    c.cluster.add("u", Uuid(5), 2);
    c.delete_topic("t", TOPIC_ID);
    settle(&mut c, &mut [&mut a]);
    assert_eq!(a.owned, [(Uuid(5), vec![0, 1])]);
}

#[test]
fn target_assignments_keep_their_interval_but_dropped_topics_are_revoked_at_once() {
    let mut c = with_config(2, |config| config.assignment_interval_ms = 1_000);
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    assert_eq!((b.epoch, c.consumer_group().state), (2, "Assigning"));
    a.join.topics = Some(names(&[]));
    a.beat(&mut c).unwrap();
    assert_eq!((a.epoch, a.indexes()), (2, vec![]));
    c.pass(1_000);
    settle(&mut c, &mut [&mut a, &mut b]);
    assert_eq!(b.indexes(), [0, 1]);
}

/// librdkafka takes the interval as the timeout of its next heartbeat.
#[test]
fn the_heartbeat_interval_is_the_configured_one_during_and_after_a_rebalance() {
    let mut c = with_topic(2);
    c.cluster.group_config.heartbeat_interval_ms = Some(7_000);
    let mut all = ["a", "b"].map(|id| Consumer::join(&mut c, id, &["t"]));
    for at in [1, 0, 0, 1, 0] {
        assert_eq!(all[at].beat(&mut c).unwrap().interval_ms, 7_000);
    }
    assert_eq!(c.consumer_group().state, "Stable");
}

/// After a timeout, librdkafka sends a heartbeat without fields.
#[test]
fn the_assignment_is_repeated_until_the_member_reports_it() {
    let mut c = with_topic(2);
    let [a, b] = ["a", "b"].map(|id| Consumer::join(&mut c, id, &["t"]));
    for (id, epoch, index) in [("a", a.epoch, 0), ("b", b.epoch, 1)] {
        let owned = Some(vec![(TOPIC_ID, vec![index])]);
        for _ in 0..2 {
            assert_eq!(c.beat(beat(id, epoch)).unwrap().assignment, owned);
        }
        c = c.reloaded(config());
        assert_eq!(c.beat(beat(id, epoch)).unwrap().assignment, owned);
        c.beat(ConsumerHeartbeat { owned, ..beat(id, epoch) }).unwrap();
        let retry = c.beat(beat(id, epoch)).expect("a lost epoch fences no member");
        assert_eq!((retry.epoch, retry.assignment), (b.epoch, None));
    }
}

#[test]
fn the_heartbeat_of_a_waiting_member_looks_up_no_topic() {
    let mut c = with_topic(4);
    let [_, b] = ["a", "b"].map(|id| Consumer::join(&mut c, id, &["t", "u"]));
    c.cluster.lookups.set(0);
    c.beat(beat("b", b.epoch)).unwrap();
    assert_eq!((c.cluster.lookups.get(), b.indexes()), (0, vec![]));
}

#[test]
fn the_shell_computes_a_large_assignment_while_the_group_changes() {
    let finish = Coordinator::finish_job;
    let of_instance = |request| ConsumerHeartbeat { instance: Some("i".into()), ..request };
    let mut c = with_topic(6_000);
    assert!(Consumer::join_with(&mut c, of_instance(joining("old", &["t"]))).owned.is_empty());
    c.beat(of_instance(beat("old", -2))).unwrap();
    let mut a = Consumer::join_with(&mut c, of_instance(joining("a", &["t"])));
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    finish(&mut c);
    a.beat(&mut c).unwrap();
    assert_eq!((a.epoch, a.indexes().len()), (2, 6_000));
    // The log refuses the result, so the next heartbeat asks again.
    c.prompt = false;
    finish(&mut c);
    c.refuse(Refusal::Unavailable);
    c.prompt = true;
    b.beat(&mut c).unwrap();
    finish(&mut c);
    settle(&mut c, &mut [&mut a, &mut b]);
    assert_eq!((a.indexes().len(), b.indexes().len()), (3_000, 3_000));
    // The log refuses the epoch, so its result is dropped.
    c.prompt = false;
    c.ask(Request::ConsumerHeartbeat(joining("c", &["t"]).into()));
    c.refuse(Refusal::Unavailable);
    finish(&mut c);
    assert_eq!((c.writes_under_way(), c.consumer_group().state), (0, "Stable"));
}

#[test]
fn a_group_config_sets_the_session_timeout() {
    let mut c = with_topic(1);
    c.cluster.group_config.session_timeout_ms = Some(60_000);
    Consumer::join(&mut c, "a", &["t"]);
    c.pass(59_999);
    assert_eq!(c.consumer_group().state, "Stable");
    c.pass(1);
    assert_eq!(c.consumer_group().state, "Empty");
}

#[test]
fn most_members_choose_the_assignor() {
    let mut c =
        with_config(1, |config| config.assignors = vec![Assignor::Range, Assignor::Uniform]);
    Consumer::join(&mut c, "a", &["t"]);
    assert_eq!(c.consumer_group().assignor, "range");
    c.beat(ConsumerHeartbeat { assignor: Some("uniform".into()), ..joining("b", &["t"]) }).unwrap();
    assert_eq!(c.consumer_group().assignor, "uniform");
}

#[test]
fn a_static_member_keeps_its_partitions_across_a_restart() {
    let mut c = with_config(2, |config| config.group_size_max = 2);
    let mut a = Consumer::join_with(&mut c, as_instance("a", "i"));
    assert_eq!(c.beat(as_instance("a", "i")).unwrap().epoch, 2, "its first answer was lost");
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    settle(&mut c, &mut [&mut a, &mut b]);
    assert_eq!(c.beat_error(joining("x", &["t"])), Error::GroupMaxSizeReached);
    assert_eq!(c.beat_error(as_instance("a2", "i")), Error::UnreleasedInstanceId);
    c.beat(ConsumerHeartbeat { epoch: -2, ..a.request() }).unwrap();
    b.beat(&mut c).unwrap();
    let a2 = Consumer::join_with(&mut c, as_instance("a2", "i"));
    assert_eq!((a2.epoch, a2.indexes(), b.epoch, b.indexes()), (3, vec![0], 3, vec![1]));
    assert_eq!(c.beat_error(a.request()), Error::FencedInstanceId);
    assert_eq!(c.leave(&[("", "i"), ("", "j")]), [None, Some(Error::UnknownMemberId)]);
    assert_eq!(c.beat_error(a2.request()), Error::UnknownMemberId);
    assert_kafka_loads(&c.log);
}

#[test]
fn a_regular_expression_is_resolved_again_when_topics_or_acls_change() {
    let mut c = with_topic(1);
    let join = ConsumerHeartbeat { regex: Some("t.*".into()), ..joining("a", &[]) };
    let mut a = Consumer::new(join);
    assert_eq!(a.beat(&mut c).unwrap().resolve.as_deref(), Some("t.*"));
    c.resolve("t.*", &["t"]);
    assert_eq!((a.beat(&mut c).unwrap().resolve, a.indexes()), (None, vec![0]));
    for _ in 0..20 {
        c.pass(30_000);
        assert_eq!(a.beat(&mut c).unwrap().resolve.is_some(), c.now_ms == 600_000);
    }
    let before = c.log.len();
    c.resolve("t.*", &["t"]);
    assert_eq!((a.beat(&mut c).unwrap().resolve, c.log.len()), (None, before));
    c.cluster.version += 1;
    c.pass(4_999);
    assert_eq!(a.beat(&mut c).unwrap().resolve, None, "more topics may follow");
    c.pass(1);
    assert!(a.beat(&mut c).unwrap().resolve.is_some());
    c.resolve("t.*", &[]);
    settle(&mut c, &mut [&mut a]);
    assert_eq!(a.indexes(), []);
}

#[test]
fn a_member_commits_with_any_epoch_in_which_it_owned_the_partition() {
    let (mut c, ..) = pair();
    let of = |member, epoch, partition| {
        let mut commit = commit_by(member, epoch, "t", 1);
        commit.topics[0].partitions[0].partition = partition;
        commit
    };
    let stale = Some(Error::StaleMemberEpoch);
    for (commit, want) in [
        (of("a", 3, 0), None),
        (of("a", 2, 0), None),
        (of("a", 2, 1), stale),
        (of("a", 1, 0), stale),
        (of("a", 4, 0), stale),
        (of("b", 2, 1), stale),
        (of("x", 3, 0), Some(Error::UnknownMemberId)),
    ] {
        assert_eq!(c.commit(commit.clone()), want, "{commit:?}");
        // KIP-1319: version 6 knows the error for member epochs.
        let old = if want == stale { Some(Error::IllegalGeneration) } else { want };
        for (version, want) in [(5, old), (6, want)] {
            let commit = OffsetCommit { version, ..commit.clone() };
            let producer = ProducerId(1);
            let id = c.ask(Request::TxnCommit(TxnOffsetCommit { commit, producer, epoch: 0 }));
            assert_eq!(c.committed(id), want);
        }
    }
    assert_eq!(
        c.commit(OffsetCommit { version: 8, ..of("a", 3, 0) }),
        Some(Error::UnsupportedVersion)
    );
    assert_eq!(c.commit(commit(GROUP, "t", 1)), Some(Error::UnknownMemberId));
}

#[test]
fn a_member_fetches_offsets_with_its_epoch() {
    let (mut c, ..) = pair();
    for (member, member_epoch, want) in [
        ("a", 3, None),
        ("", -1, None),
        ("a", 2, Some(Error::StaleMemberEpoch)),
        ("x", 3, Some(Error::UnknownMemberId)),
    ] {
        let fetch = OffsetFetch { member: member.into(), member_epoch, ..fetch(GROUP, "t", true) };
        let id = c.ask(Request::Fetch(fetch));
        let Some(Answer::Fetch(result)) = c.take(id) else { panic!("no answer") };
        assert_eq!(result.err(), want);
    }
}

#[test]
fn tools_list_and_delete_consumer_groups() {
    let (mut c, ..) = pair();
    c.commit(commit("simple", "t", 1));
    c.commit(commit_by("a", 3, "t", 1));
    let id = c.ask(Request::List(ListGroups {
        states: vec!["stable".into()],
        types: vec!["Consumer".into()],
    }));
    let Some(Answer::List(Ok(listed))) = c.take(id) else { panic!("no answer") };
    let listed: Vec<_> =
        listed.iter().map(|it| (&*it.group, &*it.protocol_type, it.group_type)).collect();
    assert_eq!(listed, [(GROUP, "consumer", "consumer")]);
    assert_eq!(c.state(), "Dead", "DescribeGroups knows only classic groups");
    let topics = vec![("t".into(), vec![0])];
    let id = c.ask(Request::DeleteOffsets(OffsetDelete { group: GROUP.into(), topics }));
    let Some(Answer::DeleteOffsets(Ok(topics))) = c.take(id) else { panic!("no answer") };
    assert_eq!(topics[0].partitions[0].error, Some(Error::GroupSubscribedToTopic));
    for want in [Some(Error::NonEmptyGroup), None] {
        let id = c.ask(Request::DeleteGroups(DeleteGroups { groups: vec![GROUP.into()] }));
        assert_eq!(c.take(id), Some(Answer::DeleteGroups(vec![(GROUP.into(), want)])));
        c.pass(45_000);
    }
    assert_eq!((c.groups.len(), c.reloaded(config()).groups.len()), (1, 1));
    assert_kafka_loads(&c.log);
}

#[test]
fn offsets_expire_once_no_member_reads_their_topic() {
    let mut c = with_topic(1);
    c.cluster.group_config.session_timeout_ms = Some(10 * DAY as i32);
    Consumer::join(&mut c, "a", &["t"]);
    c.commit(commit_by("a", 2, "t", 1));
    c.commit(commit_by("a", 2, "u", 1));
    c.pass(16 * DAY);
    assert_eq!((c.offset(GROUP, "t"), c.offset(GROUP, "u")), (1, -1));
    c.pass(2 * DAY);
    assert_eq!((c.groups.len(), c.reloaded(config()).groups.len()), (0, 0));
}

#[test]
fn answers_wait_for_the_last_write_of_the_group() {
    let (mut c, a, _) = pair();
    c.prompt = false;
    let ask = |c: &mut Coordinator, request: ConsumerHeartbeat| {
        c.ask(Request::ConsumerHeartbeat(request.into()))
    };
    let ids = [joining("x", &["t"]), a.request(), beat("x", 4)].map(|request| ask(&mut c, request));
    assert!(ids.iter().all(|id| c.waits(*id)));
    c.input(Input::TimedOut { id: ids[2] });
    let failed = |error: Error| Answer::ConsumerHeartbeat(Err(error.into()));
    assert_eq!(c.take(ids[2]), Some(failed(Error::CoordinatorNotAvailable)));
    c.flush_one();
    assert!(!c.waits(ids[0]) && c.waits(ids[1]));
    let mut effects = Vec::new();
    c.groups.unload(&mut effects);
    assert_eq!(effects, [Effect::Answer { id: ids[1], answer: failed(Error::NotCoordinator) }]);
}

#[test]
fn a_refused_removal_is_repeated_after_a_pause() {
    let (mut c, ..) = pair();
    c.prompt = false;
    c.pass(45_000);
    c.refuse(Refusal::Unavailable);
    c.prompt = true;
    c.pass(499);
    assert_eq!(c.consumer_group().state, "Stable");
    c.pass(1);
    assert_eq!(c.consumer_group().state, "Empty");
}

#[test]
fn no_consumer_group_is_created_while_a_broker_is_too_old() {
    let (mut c, ..) = pair();
    c.cluster.outdated_broker = Some(NodeId(3));
    let failure =
        c.beat(ConsumerHeartbeat { group: "new".into(), ..joining("a", &["t"]) }).unwrap_err();
    assert_eq!(failure.error, Error::UnsupportedVersion);
    assert!(failure.message.unwrap().starts_with("Broker 3 "));
    c.beat(joining("x", &["t"])).unwrap();
}

#[test]
fn the_memory_of_a_group_is_limited_and_its_members_time_out_in_batches() {
    let mut c = with_topic(1);
    let long = |number: usize| format!("{number}{}", "x".repeat(30_000));
    let refused = (0..100).find(|number| {
        let topics = Some((0..30).map(|topic| long(number * 30 + topic).into()).collect());
        c.beat(ConsumerHeartbeat { topics, ..joining(&long(*number), &[]) }).is_err()
    });
    let members = refused.expect("a member is refused");
    assert_eq!(members, GROUP_BYTES_MAX / (31 * 30_150));
    assert_eq!(c.consumer_group().members.len(), members);
    c.prompt = false;
    c.pass(45_000);
    assert!(c.writes_under_way() > members / 4);
    assert_eq!(c.consumer_group().state, "Empty");
}

#[test]
fn the_topics_of_regular_expressions_count_against_the_limit_of_the_group() {
    use flowstone_coordinators::{Answer, GROUP_BYTES_MAX, Request, ResolvedRegex};
    let mut c = with_topic(1);
    c.beat(ConsumerHeartbeat { regex: Some(".*".into()), ..joining("a", &[]) }).unwrap();
    let records = c.log.len();
    let topics = ["x".repeat(GROUP_BYTES_MAX).into()].into();
    let resolved = ResolvedRegex { group: GROUP.into(), regex: ".*".into(), topics, version: 1 };
    let id = c.ask(Request::ResolveRegex(resolved));
    let Some(Answer::ResolveRegex(Err(failure))) = c.take(id) else { panic!("it was stored") };
    assert_eq!((failure.error, c.log.len()), (Error::GroupMaxSizeReached, records));
}

#[test]
fn a_static_member_does_not_inherit_the_subscription_of_its_predecessor() {
    let mut c = with_topic(1);
    c.cluster.add("u", Uuid(5), 1);
    let by_regex = |member| ConsumerHeartbeat {
        topics: None,
        regex: Some("u.*".into()),
        ..as_instance(member, "i")
    };
    let mut a = Consumer::join_with(&mut c, by_regex("a"));
    for (join, topic) in [(as_instance("b", "i"), TOPIC_ID), (by_regex("c"), Uuid(5))] {
        c.resolve("u.*", &["u"]);
        c.beat(ConsumerHeartbeat { epoch: -2, ..a.request() }).unwrap();
        a = Consumer::join_with(&mut c, join);
        c.resolve("u.*", &["u"]);
        settle(&mut c, &mut [&mut a]);
        assert_eq!(a.owned, [(topic, vec![0])]);
    }
}

#[test]
fn another_assignor_takes_effect_when_static_members_restart_with_it() {
    let mut c = with_topic(1);
    c.cluster.add("u", Uuid(5), 1);
    let join = |member: &str, assignor: Option<&str>| ConsumerHeartbeat {
        topics: Some(names(&["t", "u"])),
        assignor: assignor.map(Into::into),
        ..as_instance(member, &member[..1])
    };
    let [mut a, mut b] = ["a1", "b1"].map(|id| Consumer::join_with(&mut c, join(id, None)));
    for (id, assignor, counts) in [("a2", Some("range"), (2, 0)), ("a3", None, (1, 1))] {
        settle(&mut c, &mut [&mut a, &mut b]);
        c.beat(ConsumerHeartbeat { epoch: -2, ..a.request() }).unwrap();
        a = Consumer::join_with(&mut c, join(id, assignor));
        settle(&mut c, &mut [&mut a, &mut b]);
        assert_eq!((a.indexes().len(), b.indexes().len()), counts, "{assignor:?}");
    }
}
