//! The members of share groups, and the state of their partitions (KIP-932).

use crate::harness::{Coordinator, GROUP, TOPIC_ID, commit, join};
use flowstone_coordinators::{
    Answer, Beat, Config, DeleteGroups, Error, Initialize, Record, Refusal, Request, ShareAnswer,
    ShareHeartbeat, ShareOperation, ShareRequest,
};
use flowstone_random::Random;
use flowstone_types::PartitionId;
use std::collections::BTreeMap;

fn request(operation: ShareOperation) -> Request {
    Request::Share(Box::new(ShareRequest { group: GROUP.into(), operation }))
}

fn ask(c: &mut Coordinator, operation: ShareOperation) -> Result<ShareAnswer, Error> {
    let id = c.ask(request(operation));
    let Some(Answer::Share(result)) = c.take(id) else { panic!("no answer") };
    result.map_err(|failure| failure.error)
}

fn heartbeat(member: &str, epoch: i32) -> ShareOperation {
    ShareOperation::Heartbeat(ShareHeartbeat {
        member: member.into(),
        epoch,
        rack: None,
        topics: (epoch == 0).then(|| ["t".into()].into()),
        client_id: "c".into(),
        client_host: "/h".into(),
    })
}

fn beat(
    c: &mut Coordinator,
    member: &str,
    epoch: i32,
) -> Result<(Beat, Option<Initialize>), Error> {
    let ShareAnswer::Beat(beat, initialize) = ask(c, heartbeat(member, epoch))? else {
        panic!("no beat")
    };
    Ok((beat, initialize))
}

fn done(c: &mut Coordinator, initialize: &Initialize) {
    ask(c, initialize.end(|_| true)).unwrap();
}

fn partition(index: i32) -> PartitionId {
    PartitionId { topic: TOPIC_ID, index }
}

/// A group whose member "m" has all partitions, and that member's epoch.
pub fn stable(partitions: i32) -> (Coordinator, i32) {
    let mut c = Coordinator::new();
    c.cluster.add("t", TOPIC_ID, partitions);
    let (first, initialize) = beat(&mut c, "m", 0).unwrap();
    assert_eq!(first.assignment, Some(Vec::new()), "no partition has state yet");
    done(&mut c, &initialize.unwrap());
    let (second, _) = beat(&mut c, "m", first.epoch).unwrap();
    assert_eq!(second.assignment, Some(vec![(TOPIC_ID, (0..partitions).collect())]));
    (c, second.epoch)
}

fn assignments(c: &mut Coordinator) -> BTreeMap<String, Vec<i32>> {
    let Ok(ShareAnswer::Described(group)) = ask(c, ShareOperation::Describe) else {
        panic!("no group")
    };
    let members = group.members.into_iter();
    members
        .map(|it| {
            (it.member.to_string(), it.assignment.into_iter().flat_map(|t| t.partitions).collect())
        })
        .collect()
}

fn delete(c: &mut Coordinator) -> Option<Error> {
    let id = c.ask(Request::DeleteGroups(DeleteGroups { groups: vec![GROUP.into()] }));
    let Some(Answer::DeleteGroups(results)) = c.take(id) else { panic!("no answer") };
    results[0].1
}

/// `tests/golden/ShareGolden.java` made the file with Kafka's classes.
#[test]
fn the_records_are_kafkas() {
    let (mut c, _) = stable(2);
    beat(&mut c, "m", -1).unwrap();
    assert_eq!(delete(&mut c), Some(Error::HasShareState));
    let all = ShareAnswer::Partitions(vec![partition(0), partition(1)]);
    assert_eq!(ask(&mut c, ShareOperation::BeginDelete(None)), Ok(all));
    ask(&mut c, ShareOperation::EndDelete([TOPIC_ID].into())).unwrap();
    assert_eq!(delete(&mut c), None);

    let bytes = |hex: &str| -> bytes::Bytes {
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    };
    let lines =
        include_str!("../golden/share-4.3.1.txt").lines().map(|line| line.split_once(' ').unwrap());
    let kafkas = lines.map(|(key, value)| Record {
        key: bytes(key),
        value: (value != "-").then(|| bytes(value)),
    });
    assert_eq!(c.log, kafkas.collect::<Vec<_>>());
    for end in 0..=c.log.len() {
        Coordinator::load(Config::default(), &c.log[end..], 0).pass(60_000);
    }
    assert!(c.reloaded(Config::default()).groups.is_empty());
}

/// KAFKA-19204: a lost initialization is repeated. KAFKA-20742: added partitions begin at offset 0.
#[test]
fn every_subscribed_partition_gets_state() {
    let (mut c, epoch) = stable(1);
    c.cluster.add("t", TOPIC_ID, 2);
    let (answer, first) = beat(&mut c, "m", epoch).unwrap();
    assert_eq!(first.as_ref().unwrap().start_offsets, [(partition(1), 0)]);
    assert_eq!(beat(&mut c, "m", answer.epoch).unwrap().1, None, "it is under way");

    let mut c = c.reloaded(Config::default());
    let (answer, second) = beat(&mut c, "m", answer.epoch).unwrap();
    assert!(second.as_ref().unwrap().state_epoch > first.unwrap().state_epoch);
    done(&mut c, &second.unwrap());
    assert_eq!(
        beat(&mut c, "m", answer.epoch).unwrap().0.assignment,
        Some(vec![(TOPIC_ID, vec![0, 1])])
    );
}

#[test]
fn a_lost_answer_fences_nobody_and_silence_ends_a_session() {
    let (mut c, epoch) = stable(1);
    assert!(beat(&mut c, "m", epoch - 1).unwrap().0.assignment.is_some());
    assert_eq!(beat(&mut c, "m", epoch).unwrap().0.assignment, None);
    assert_eq!(beat(&mut c, "m", epoch + 1).err(), Some(Error::FencedMemberEpoch));
    let mut c = c.reloaded(Config::default());
    c.pass(44_000);
    assert_eq!(ask(&mut c, ShareOperation::BeginReset(Vec::new())), Err(Error::NonEmptyGroup));
    c.pass(2_000);
    assert_eq!(beat(&mut c, "m", epoch).err(), Some(Error::UnknownMemberId));
    c.pass(30 * 24 * 3_600_000);
    assert_eq!(assignments(&mut c), BTreeMap::new(), "a share group does not expire");
}

/// A partition that the group forgets is initialized again, and loses its start offset.
#[test]
fn every_compacted_log_has_the_members_and_the_initialized_partitions() {
    let (mut c, epoch) = stable(2);
    beat(&mut c, "gone", 0).unwrap();
    beat(&mut c, "gone", -1).unwrap();
    c.cluster.add("t", TOPIC_ID, 3);
    let (answer, added) = beat(&mut c, "m", epoch).unwrap();
    done(&mut c, &added.unwrap());
    let epoch = beat(&mut c, "m", answer.epoch).unwrap().0.epoch;
    for cleaned in 0..=c.log.len() {
        let mut loaded = c.compacted(Config::default(), cleaned);
        assert_eq!(assignments(&mut loaded), [("m".to_owned(), vec![0, 1, 2])].into());
        assert_eq!(beat(&mut loaded, "m", epoch).unwrap().1, None, "{cleaned}");
    }
}

#[test]
fn a_refused_change_is_undone() {
    let (mut c, _) = stable(2);
    let before = assignments(&mut c);
    c.pass(1_000);
    c.prompt = false;
    let id = c.ask(request(heartbeat("n", 0)));
    c.refuse(Refusal::Unavailable);
    assert_eq!(c.take(id), Some(Answer::Share(Err(Error::CoordinatorNotAvailable.into()))));
    assert_eq!(assignments(&mut c), before);
}

#[test]
fn groups_of_other_types_cannot_take_the_name() {
    let (mut c, _) = stable(1);
    beat(&mut c, "m", -1).unwrap();
    assert_eq!(c.commit(commit(GROUP, "t", 1)), Some(Error::GroupIdNotFound));
    let id = c.ask(join("").request());
    assert_eq!(c.join_error(id), Error::InconsistentGroupProtocol);

    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 1));
    assert_eq!(beat(&mut c, "m", 0).err(), Some(Error::GroupIdNotFound));
}

#[test]
fn all_members_and_all_partitions_are_served_evenly() {
    let mut dice = Random::new(7);
    for partitions in [1, 2, 3, 7, 12] {
        let (mut c, _) = stable(partitions);
        for _ in 0..30 {
            let member = format!("m{}", dice.below(10));
            let epoch = if assignments(&mut c).contains_key(&member) { -1 } else { 0 };
            c.pass(1_000);
            beat(&mut c, &member, epoch).unwrap();
            let members: Vec<_> = assignments(&mut c).into_keys().collect();
            for member in &members {
                beat(&mut c, member, 0).unwrap();
            }
            let assigned = assignments(&mut c);
            let counts = || assigned.values().map(Vec::len);
            assert!(
                counts().min() > Some(0) && counts().max() <= counts().min().map(|it| it + 1),
                "{assigned:?}"
            );
            for index in 0..partitions {
                let sharing = assigned.values().filter(|all| all.contains(&index)).count();
                assert_eq!(sharing, members.len().div_ceil(partitions as usize), "{assigned:?}");
            }
            assert_eq!(assignments(&mut c.reloaded(Config::default())), assigned);
        }
    }
}

/// The start offset of a partition does not depend on which share coordinators have answered in time.
#[test]
fn a_repeated_initialization_has_the_same_start_offsets() {
    let mut c = Coordinator::new();
    for (count, failing, start) in [(2, 1, -1), (4, 2, 0)] {
        c.cluster.add("t", TOPIC_ID, count);
        let first = beat(&mut c, "m", 0).unwrap().1.unwrap();
        ask(&mut c, first.end(|id| id != partition(failing))).unwrap();
        c = c.reloaded(Config::default());
        let second = beat(&mut c, "m", 0).unwrap().1.unwrap();
        assert!(second.start_offsets.contains(&(partition(failing), start)), "{second:?}");
        done(&mut c, &second);
    }
}

#[test]
fn a_reset_counts_for_each_partition_for_which_it_has_succeeded() {
    let mut c = Coordinator::new();
    c.cluster.add("t", TOPIC_ID, 2);
    let begin = ShareOperation::BeginReset(vec![(partition(0), 7), (partition(1), 7)]);
    let Ok(ShareAnswer::Initialize(reset)) = ask(&mut c, begin) else { panic!("no reset") };
    ask(&mut c, reset.end(|id| id == partition(1))).unwrap();
    assert_eq!(beat(&mut c, "m", 0).unwrap().1.unwrap().start_offsets, [(partition(0), -1)]);
}

#[test]
fn the_state_of_a_topic_that_can_be_undeleted_is_deleted_with_its_group() {
    let (mut c, _) = stable(2);
    beat(&mut c, "m", -1).unwrap();
    c.cluster.keep("t");
    let all = ShareAnswer::Partitions(vec![partition(0), partition(1)]);
    for _attempt in 0..2 {
        assert_eq!(ask(&mut c, ShareOperation::BeginDelete(None)), Ok(all.clone()));
    }
    ask(&mut c, ShareOperation::EndDelete([TOPIC_ID].into())).unwrap();
    assert_eq!(delete(&mut c), None);
}

#[test]
fn a_member_that_misses_several_responses_keeps_its_epoch_and_its_interval() {
    let (mut c, epoch) = stable(4);
    for other in ["x", "y", "z"] {
        c.pass(1_000);
        let (joined, _) = beat(&mut c, other, 0).unwrap();
        let (lost, _) = beat(&mut c, "m", epoch).unwrap();
        assert_eq!((lost.epoch, lost.interval_ms), (joined.epoch, 5_000));
        assert!(lost.assignment.is_some());
    }
}

#[test]
fn the_shell_computes_a_large_assignment() {
    let mut c = Coordinator::new();
    c.cluster.add("t", TOPIC_ID, 6_000);
    let (first, initialize) = beat(&mut c, "m", 0).unwrap();
    done(&mut c, &initialize.unwrap());
    for _ in 0..2 {
        assert_eq!(beat(&mut c, "m", first.epoch).unwrap().0.assignment, None);
    }
    c.finish_job();
    beat(&mut c, "m", first.epoch).unwrap();
    assert_eq!(assignments(&mut c)["m"].len(), 6_000);
}
