//! The members of streams groups (KIP-1071).

use crate::cluster::seeds;
use crate::consumers::{Consumers, config};
use crate::harness::{Coordinator, GROUP, commit, join};
use crate::streams::{
    Thread, ask, beat, describe, joining, request, settle, statuses, subtopology, tasks,
    with_topics,
};
use flowstone_coordinators::{DeleteGroups, Error, OffsetCommit, Record, Refusal, Request};
use flowstone_messages::streams::{Endpoint, StreamsGroupHeartbeatRequest, TaskOffset};
use flowstone_random::Random;
use flowstone_types::NodeId;
use std::collections::BTreeSet;

fn coordinator(partitions: i32) -> Coordinator {
    with_topics(&[("t", partitions), ("c", partitions)])
}

fn member(id: &str) -> StreamsGroupHeartbeatRequest {
    joining(id, &[subtopology("0", &["t"], &["c"])])
}

/// The types of these records. Those of tombstones are negative.
fn types(records: &[Record]) -> Vec<i16> {
    let sign = |record: &Record| if record.value.is_some() { 1 } else { -1 };
    records.iter().map(|record| i16::from(record.key[1]) * sign(record)).collect()
}

#[test]
fn a_task_moves_only_after_its_owner_has_revoked_it() {
    let mut c = coordinator(2);
    let mut a = Thread::join(&mut c, member("a"));
    let mut b = Thread::join(&mut c, member("b"));
    a.beat(&mut c);
    b.beat(&mut c);
    assert_eq!((tasks(&a.active), b.active.len()), (vec!["0_0".to_owned()], 0));
    a.beat(&mut c);
    b.beat(&mut c);
    assert_eq!(tasks(&b.active), ["0_1"]);
    assert_eq!(describe(&mut c).group_state, "Stable");
}

#[test]
fn the_first_assignment_waits_for_more_members() {
    let mut c = coordinator(2);
    c.cluster.streams.initial_rebalance_delay_ms = 3_000;
    let mut all = [Thread::join(&mut c, member("a")), Thread::join(&mut c, member("b"))];
    c.pass(2_999);
    assert_eq!((statuses(&all[0].beat(&mut c)), all[0].active.len()), (vec![5], 0));
    c.pass(1);
    for thread in &mut all {
        thread.beat(&mut c);
        assert_eq!(tasks(&thread.active).len(), 1);
    }
}

#[test]
fn a_lost_response_is_repeated_and_fences_nobody() {
    let mut c = coordinator(2);
    let mut all = [Thread::join(&mut c, member("a")), Thread::join(&mut c, member("b"))];
    settle(&mut c, &mut all);
    ask(&mut c, beat("b", -1)).unwrap();
    all[0].clone().beat(&mut c);
    all[0].beat(&mut c);
    assert_eq!(tasks(&all[0].active), ["0_0", "0_1"]);
    let ahead = beat("a", all[0].epoch + 1);
    assert_eq!(ask(&mut c, ahead).unwrap_err().error, Error::FencedMemberEpoch);
}

#[test]
fn silent_and_slow_members_are_removed() {
    let mut c = coordinator(2);
    let mut a = Thread::join(&mut c, member("a"));
    let mut b = Thread::join(&mut c, member("b"));
    a.beat(&mut c);
    c.pass(30_000);
    assert_eq!(ask(&mut c, a.request()).unwrap_err().error, Error::UnknownMemberId);
    b.beat(&mut c);
    assert_eq!(tasks(&b.active).len(), 2);
    let mut c = c.reloaded(config());
    c.pass(45_000);
    assert_eq!(describe(&mut c).group_state, "Empty");
}

#[test]
fn an_older_epoch_commits_only_for_tasks_that_were_owned_since_then() {
    let mut c = coordinator(2);
    let mut all = vec![Thread::join(&mut c, member("a"))];
    let first = all[0].epoch;
    all.push(Thread::join(&mut c, member("b")));
    settle(&mut c, &mut all);
    let mut commit_as = |member: &str, generation, partition| {
        let member = member.into();
        let version = 9;
        let mut commit = OffsetCommit { version, member, generation, ..commit(GROUP, "t", 1) };
        commit.topics[0].partitions[0].partition = partition;
        c.commit(commit)
    };
    assert_eq!(commit_as("a", first, 0), None);
    assert_eq!(commit_as("a", first, 1), Some(Error::StaleMemberEpoch));
    assert_eq!(commit_as("b", all[1].epoch, 1), None);
    assert_eq!(commit_as("", -1, 0), Some(Error::UnknownMemberId));
}

#[test]
fn endpoints_are_sent_when_they_have_changed_also_after_a_failover() {
    let mut c = coordinator(2);
    let served = |id: &str| {
        let endpoint = Endpoint { host: id.into(), port: 80, ..Endpoint::default() };
        StreamsGroupHeartbeatRequest { user_endpoint: Some(endpoint), ..member(id) }
    };
    let mut all = [Thread::join(&mut c, served("a")), Thread::join(&mut c, served("b"))];
    settle(&mut c, &mut all);
    let response = all[0].beat(&mut c).response;
    let endpoints = response.partitions_by_user_endpoint.unwrap();
    let told =
        endpoints.iter().map(|it| (&*it.user_endpoint.host, it.active_partitions[0].partitions[0]));
    assert_eq!(told.collect::<Vec<_>>(), [("a", 0), ("b", 1)]);
    let mut informed = all[0].request();
    informed.endpoint_information_epoch = response.endpoint_information_epoch;
    let mut c = c.reloaded(config());
    assert_eq!(ask(&mut c, informed.clone()).unwrap().response.partitions_by_user_endpoint, None);
    ask(&mut c, beat("b", -1)).unwrap();
    assert_eq!(
        ask(&mut c, informed).unwrap().response.partitions_by_user_endpoint.unwrap().len(),
        1
    );
}

#[test]
fn a_shutdown_reaches_all_members_until_the_group_is_empty() {
    let mut c = coordinator(2);
    let [_, mut b] = [Thread::join(&mut c, member("a")), Thread::join(&mut c, member("b"))];
    ask(&mut c, StreamsGroupHeartbeatRequest { shutdown_application: true, ..beat("a", -1) })
        .unwrap();
    assert_eq!(statuses(&b.beat(&mut c)), [4]);
    ask(&mut c, beat("b", -1)).unwrap();
    assert_eq!(statuses(&ask(&mut c, member("a")).unwrap()), []);
}

#[test]
fn a_static_member_gets_the_tasks_of_its_predecessor() {
    let mut c = coordinator(2);
    let as_static =
        |request| StreamsGroupHeartbeatRequest { instance_id: Some("i".into()), ..request };
    let mut all =
        [Thread::join(&mut c, as_static(member("a1"))), Thread::join(&mut c, member("b"))];
    settle(&mut c, &mut all);
    let early = ask(&mut c, as_static(member("a2"))).unwrap_err();
    assert_eq!(early.error, Error::UnreleasedInstanceId);
    ask(&mut c, as_static(beat("a1", -2))).unwrap();
    let successor = Thread::join(&mut c, as_static(member("a2")));
    assert_eq!((successor.epoch, &successor.active), (all[0].epoch, &all[0].active));
}

#[test]
fn only_an_empty_group_changes_its_protocol_and_the_offsets_stay() {
    let mut c = coordinator(1);
    c.commit(commit(GROUP, "t", 7));
    let classic = c.stable(&[&["stream"]]);
    assert_eq!(ask(&mut c, member("a")).unwrap_err().error, Error::GroupIdNotFound);
    c.leave(&[(&classic[0], "")]);
    let before = c.log.len();
    Thread::join(&mut c, member("a"));
    assert_eq!(types(&c.log[before..]), [-2, 19, 23, 17, 21, 20, 22]);
    let id = c.ask(join("").old().request());
    assert_eq!(c.join_error(id), Error::InconsistentGroupProtocol);
    assert_eq!(c.beat_error(crate::consumers::joining("x", &["t"])), Error::GroupIdNotFound);
    let before = c.log.len();
    ask(&mut c, beat("a", -1)).unwrap();
    c.stable(&[&["stream"]]);
    assert_eq!(types(&c.log[before..]), [-22, -21, -19, 17, -20, -23, -17, 2, 2]);
    assert_eq!(c.reloaded(config()).offset(GROUP, "t"), 7);
}

#[test]
fn a_deleted_group_leaves_no_record() {
    let mut c = coordinator(1);
    Thread::join(&mut c, member("a"));
    ask(&mut c, beat("a", -1)).unwrap();
    c.ask(Request::DeleteGroups(DeleteGroups { groups: vec![GROUP.into()] }));
    let is_ended =
        |one: &Record| c.log.iter().rfind(|it| it.key == one.key).unwrap().value.is_none();
    assert!(c.log.iter().all(is_ended));
    assert!(c.groups.is_empty() && c.reloaded(config()).groups.is_empty());
}

#[test]
fn limits_and_old_brokers_refuse_a_join() {
    let mut c = coordinator(1);
    c.cluster.outdated_broker = Some(NodeId(4));
    assert_eq!(ask(&mut c, member("a")).unwrap_err().error, Error::UnsupportedVersion);
    c.cluster.outdated_broker = None;
    c.cluster.streams.group_size_max = 1;
    Thread::join(&mut c, member("a"));
    Thread::join(&mut c, member("a"));
    assert_eq!(ask(&mut c, member("b")).unwrap_err().error, Error::GroupMaxSizeReached);
    let long = StreamsGroupHeartbeatRequest { process_id: Some("p".repeat(40_000)), ..member("a") };
    for invalid in [long, beat("a", 0), beat("", 1), beat("a", -2), beat("a", -3)] {
        assert_eq!(ask(&mut c, invalid).unwrap_err().error, Error::InvalidRequest);
    }
}

/// With lost responses, refused writes and failovers: a task never has two active owners, or two owners in one process.
#[test]
fn random_members_never_share_a_task_and_the_log_equals_the_memory() {
    for seed in seeds(25) {
        let dice = &mut Random::new(seed);
        let mut c = coordinator(5);
        let mut all: Vec<Thread> = Vec::new();
        for step in 0..80 {
            let at = dice.below(all.len().max(1));
            match dice.below(12) {
                choice if choice == 0 || all.is_empty() => {
                    let id = format!("{}{step}", ["a", "b", "c"][dice.below(3)]);
                    all.push(Thread::join(&mut c, member(&id)));
                }
                1 if all.len() > 2 => _ = ask(&mut c, beat(&all.remove(at).id, -1)).unwrap(),
                2 => _ = all[at].clone().beat(&mut c),
                3 => {
                    let before = describe(&mut c);
                    c.prompt = false;
                    c.ask(request(all[at].request()));
                    if c.writes_under_way() > 0 {
                        c.refuse(Refusal::Unavailable);
                    }
                    c.prompt = true;
                    assert_eq!(describe(&mut c), before, "seed {seed}");
                }
                4 => {
                    let before = describe(&mut c);
                    c = c.compacted(config(), dice.below(c.log.len() + 1));
                    assert_eq!(describe(&mut c), before, "seed {seed}");
                }
                5 => c.cluster.streams.standby_replicas = dice.below(3) as i32,
                _ => _ = all[at].beat(&mut c),
            }
            let mut running = BTreeSet::new();
            let mut stored = BTreeSet::new();
            for thread in &all {
                assert!(
                    tasks(&thread.active).into_iter().all(|it| running.insert(it)),
                    "seed {seed}"
                );
                let mut held = tasks(&thread.active).into_iter().chain(tasks(&thread.standby));
                assert!(held.all(|it| stored.insert((&thread.id[..1], it))), "seed {seed}");
            }
        }
        settle(&mut c, &mut all);
        assert_eq!(all.iter().map(|it| tasks(&it.active).len()).sum::<usize>(), 5, "seed {seed}");
    }
}

/// Each process also has older state of the next one's tasks. Without the initial delay, the first process gets all tasks at first.
#[test]
fn tasks_return_to_the_process_with_their_most_recent_state() {
    for (delay_ms, had) in [(3_000, vec![[4, 5], [0, 2], [1, 3]]), (0, vec![[2, 3], [0, 1]])] {
        let mut c = coordinator(2 * had.len() as i32);
        c.cluster.streams.initial_rebalance_delay_ms = delay_ms;
        let state = |partitions: [i32; 2], offset| {
            partitions.map(|partition| TaskOffset {
                subtopology_id: "0".into(),
                partition,
                offset,
                ..TaskOffset::default()
            })
        };
        let start = |at: usize| {
            let all =
                [state(had[at], 900), state(had[(at + 1) % had.len()], 5), state([-1, 99], 1)];
            Thread::join(
                &mut c,
                StreamsGroupHeartbeatRequest {
                    task_offsets: Some(all.concat()),
                    ..member(["a", "b", "c"][at])
                },
            )
        };
        let mut all: Vec<_> = (0..had.len()).map(start).collect();
        c.pass(3_000);
        settle(&mut c, &mut all);
        assert_eq!(all.iter().map(|it| it.active[0].partitions.clone()).collect::<Vec<_>>(), had);
    }
}

#[test]
fn the_shell_computes_a_large_assignment() {
    let mut c = with_topics(&[("t", 6_000)]);
    let mut thread = Thread::join(&mut c, joining("a", &[subtopology("0", &["t"], &[])]));
    thread.beat(&mut c);
    assert!(thread.active.is_empty());
    c.finish_job();
    thread.beat(&mut c);
    assert_eq!(tasks(&thread.active).len(), 6_000);
}
