//! OffsetCommit, OffsetFetch, OffsetDelete.

use crate::harness::{Coordinator, GROUP, TOPIC_ID, commit, commit_by, fetch, join, now};
use flowstone_coordinators::{
    Answer, Commit, Config, Error, FetchedOffset, Input, Loading, OffsetCommit, OffsetDelete,
    OffsetFetch, OffsetFigures, PartitionResult, Request, TopicResult, WriteId,
};
use flowstone_types::Uuid;

/// A consumer that assigns its partitions itself needs no membership.
#[test]
fn a_simple_consumer_commits_and_fetches() {
    let mut c = Coordinator::new();
    assert_eq!(c.offset(GROUP, "t"), -1);
    assert_eq!(c.commit(commit(GROUP, "t", 42)), None);
    assert_eq!(c.offset(GROUP, "t"), 42);
    assert_eq!(c.offset(GROUP, "u"), -1);
    assert_eq!(c.commit(commit(GROUP, "t", 7)), None, "back is allowed");
    assert_eq!(c.offset(GROUP, "t"), 7);
}

/// The promise: what is answered is durable, and what is not durable is not read.
#[test]
fn a_commit_counts_once_it_is_durable() {
    let mut c = Coordinator::new();
    c.prompt = false;
    let first = c.ask(Request::Commit(commit(GROUP, "t", 1)));
    let second = c.ask(Request::Commit(commit(GROUP, "t", 2)));
    assert_eq!(c.offset(GROUP, "t"), -1);
    c.flush_one();
    assert_eq!(c.committed(first), None);
    assert!(c.waits(second));
    assert_eq!(c.offset(GROUP, "t"), 1);
    c.flush_one();
    assert_eq!(c.offset(GROUP, "t"), 2);
}

/// KIP-447: a fetch that requires stable offsets waits for commits under way when it came.
#[test]
fn a_stable_fetch_waits_for_what_is_under_way() {
    let mut c = Coordinator::new();
    c.prompt = false;
    let at_once = c.ask(Request::Fetch(fetch(GROUP, "t", true)));
    assert!(!c.waits(at_once));
    c.ask(Request::Commit(commit(GROUP, "t", 1)));
    c.ask(Request::Commit(commit(GROUP, "t", 2)));
    let waits = c.ask(Request::Fetch(fetch(GROUP, "t", true)));
    c.ask(Request::Commit(commit(GROUP, "t", 3)));
    c.flush_one();
    assert!(c.waits(waits));
    c.flush_one();
    match c.take(waits) {
        Some(Answer::Fetch(Ok(topics))) => assert_eq!(topics[0].partitions[0].offset, 2),
        other => panic!("{other:?}"),
    }
}

/// Who may commit, and with what generation (KafkaApis and ClassicGroup.validateOffsetCommit).
#[test]
fn commits_are_checked_against_the_generation() {
    let mut c = Coordinator::new();
    let old = |commit| OffsetCommit { version: 8, ..commit };
    assert_eq!(c.commit(commit_by("m", 1, "t", 1)), Some(Error::GroupIdNotFound));
    assert_eq!(c.commit(old(commit_by("m", 1, "t", 1))), Some(Error::IllegalGeneration));

    let members = c.stable(&[&["range"]]);
    assert_eq!(c.commit(commit_by(&members[0], 1, "t", 1)), None);
    assert_eq!(c.commit(commit_by(&members[0], 0, "t", 2)), Some(Error::IllegalGeneration));
    assert_eq!(c.commit(commit_by(&members[0], 2, "t", 2)), Some(Error::IllegalGeneration));
    assert_eq!(c.commit(commit_by("m", 1, "t", 2)), Some(Error::UnknownMemberId));
    assert_eq!(c.commit(commit(GROUP, "t", 2)), Some(Error::UnknownMemberId), "has members");
    assert_eq!(c.commit(commit_by(&members[0], -1, "t", 2)), Some(Error::IllegalGeneration));
    let unknown_instance =
        OffsetCommit { instance: Some("i".into()), ..commit_by(&members[0], 1, "t", 2) };
    assert_eq!(c.commit(unknown_instance), Some(Error::UnknownMemberId));

    // While members rejoin, they commit what they have read.
    c.ask(join(&members[0]).protocols(&["range", "x"]).request());
    assert_eq!(c.state(), "CompletingRebalance");
    assert_eq!(c.commit(commit_by(&members[0], 2, "t", 3)), Some(Error::RebalanceInProgress));
    assert_eq!(c.offset(GROUP, "t"), 1);
}

#[test]
fn members_commit_while_others_rejoin() {
    let mut c = Coordinator::new();
    let members = c.stable(&[&["range"], &["range"]]);
    c.ask(join(&members[0]).request());
    assert_eq!(c.state(), "PreparingRebalance");
    assert_eq!(c.commit(commit_by(&members[1], 1, "t", 5)), None);
}

/// A tool may reset the offsets of a group that nobody is in.
#[test]
fn an_empty_group_takes_commits_without_members() {
    let mut c = Coordinator::new();
    let members = c.stable(&[&["range"]]);
    c.leave(&[(&members[0], "")]);
    assert_eq!(c.commit(commit(GROUP, "t", 9)), None);
    assert_eq!(c.commit(commit_by("m", 2, "t", 9)), Some(Error::UnknownMemberId));
}

/// A commit shows that its member lives, as a heartbeat does.
#[test]
fn a_commit_keeps_a_session_alive() {
    let mut c = Coordinator::new();
    let members = c.stable(&[&["range"]]);
    for offset in 0..5 {
        c.pass(9_999);
        assert_eq!(c.commit(commit_by(&members[0], 1, "t", offset)), None);
    }
}

/// `offset.metadata.max.bytes` counts UTF-16 units, and fails only the partition it concerns.
#[test]
fn too_much_metadata_fails_its_partition() {
    let mut c = Coordinator::new();
    let one = |partition, metadata: String| Commit {
        partition,
        offset: 1,
        leader_epoch: -1,
        in_epoch: None,
        metadata: Some(metadata),
    };
    let mut request = commit(GROUP, "t", 0);
    request.topics[0].partitions =
        vec![one(0, "x".repeat(4_097)), one(1, "ß".repeat(4_096)), one(2, "😀".repeat(2_049))];
    let id = c.ask(Request::Commit(request));
    let error = |partition, error| PartitionResult { partition, error };
    let too_large = Some(Error::OffsetMetadataTooLarge);
    let want = TopicResult {
        name: "t".into(),
        id: TOPIC_ID,
        partitions: vec![error(0, too_large), error(1, None), error(2, too_large)],
    };
    assert_eq!(c.take(id), Some(Answer::Commit(vec![want])));
    // Nothing at all to write: no group comes of it.
    let mut request = commit("other", "t", 0);
    request.topics[0].partitions = vec![one(0, "x".repeat(4_097))];
    assert_eq!(c.commit(request), too_large);
    assert_eq!(c.groups.len(), 1);
}

/// On a full disk a write waits for space, perhaps for hours. Whoever reads waits for no longer: what
/// is durable is the last word until then.
#[test]
fn a_stalled_log_holds_up_nobody_who_reads() {
    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 1));
    c.prompt = false;
    c.ask(Request::Commit(commit(GROUP, "t", 2)));
    let before = c.ask(Request::Fetch(fetch(GROUP, "t", true)));
    assert!(c.waits(before));
    c.input(Input::Stalled);
    let after = c.ask(Request::Fetch(fetch(GROUP, "t", true)));
    for id in [before, after] {
        let Some(Answer::Fetch(Ok(topics))) = c.take(id) else { panic!("it waits") };
        assert_eq!(topics[0].partitions[0].offset, 1);
    }
    // There is space again.
    c.flush();
    assert_eq!(c.offset(GROUP, "t"), 2);
    c.ask(Request::Commit(commit(GROUP, "t", 3)));
    let id = c.ask(Request::Fetch(fetch(GROUP, "t", true)));
    assert!(c.waits(id));
}

/// With too few replicas in sync, a write may take hours. Clients ask again and again meanwhile.
#[test]
fn a_fetch_that_took_too_long_waits_no_more() {
    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 1));
    c.prompt = false;
    let write = c.ask(Request::Commit(commit(GROUP, "t", 2)));
    let [first, second] = [(); 2].map(|()| c.ask(Request::Fetch(fetch(GROUP, "t", true))));
    for id in [second, write] {
        c.input(Input::TimedOut { id });
    }
    assert_eq!(c.take(second), Some(Answer::Fetch(Err(Error::CoordinatorLoadInProgress))));
    assert!(c.waits(first) && c.waits(write));
    c.flush();
    assert!(!c.waits(first) && !c.waits(write));
    assert_eq!(c.offset(GROUP, "t"), 2);
}

#[test]
fn commits_do_not_pile_up_behind_a_disk_that_hangs() {
    let mut c = Coordinator::new();
    c.prompt = false;
    let ids: Vec<_> =
        (1..=100).map(|offset| c.ask(Request::Commit(commit(GROUP, "t", offset)))).collect();
    assert!(ids.iter().all(|id| c.waits(*id)), "a burst is not refused");
    c.input(Input::TimedOut { id: ids[0] });
    assert_eq!(c.commit(commit(GROUP, "t", 101)), Some(Error::CoordinatorNotAvailable));
    c.flush();
    assert_eq!(c.offset(GROUP, "t"), 100);
    c.prompt = true;
    assert_eq!(c.commit(commit(GROUP, "t", 102)), None);
}

/// OffsetFetch with a null topic list: all there is.
#[test]
fn all_offsets_of_a_group() {
    let mut c = Coordinator::new();
    let mut request = commit(GROUP, "t", 5);
    request.topics[0].partitions.push(Commit {
        partition: 3,
        offset: 6,
        leader_epoch: 2,
        in_epoch: None,
        metadata: Some("note".into()),
    });
    assert_eq!(c.commit(request), None);
    let all = |group: &str| Request::Fetch(OffsetFetch { topics: None, ..fetch(group, "", false) });
    let id = c.ask(all(GROUP));
    let Some(Answer::Fetch(Ok(topics))) = c.take(id) else { panic!() };
    assert_eq!(topics.len(), 1);
    let found = |partition, offset, leader_epoch, metadata: &str| FetchedOffset {
        partition,
        offset,
        leader_epoch,
        in_epoch: None,
        metadata: metadata.into(),
        unchanged_since: Some(now(0).wall),
        error: None,
    };
    assert_eq!(topics[0].partitions, [found(0, 5, -1, ""), found(3, 6, 2, "note")]);
    let id = c.ask(all("nobody"));
    assert_eq!(c.take(id), Some(Answer::Fetch(Ok(Vec::new()))));
}

/// Java's consumer commits its offsets every five seconds, also while it is stuck.
#[test]
fn a_commit_of_the_same_offset_is_no_advance() {
    let mut c = Coordinator::new();
    for (offset, since_ms) in [(5, 0), (5, 0), (6, 10_000), (6, 10_000), (5, 20_000)] {
        c.commit(commit(GROUP, "t", offset));
        let id = c.ask(Request::Fetch(fetch(GROUP, "t", false)));
        let Some(Answer::Fetch(Ok(topics))) = c.take(id) else { panic!() };
        assert_eq!(topics[0].partitions[0].unchanged_since, Some(now(since_ms).wall));
        c.pass(5_000);
    }
}

/// KIP-848, OffsetFetch 10: offsets of a topic that was made anew under its name are not found.
#[test]
fn offsets_belong_to_a_topic_id() {
    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 5));
    for (id, want) in [(TOPIC_ID, 5), (Uuid(0x55), -1), (Uuid::ZERO, 5)] {
        let mut request = fetch(GROUP, "t", false);
        request.topics.as_mut().unwrap()[0].id = id;
        let id = c.ask(Request::Fetch(request));
        let Some(Answer::Fetch(Ok(topics))) = c.take(id) else { panic!() };
        assert_eq!(topics[0].partitions[0].offset, want);
    }
}

fn delete(c: &mut Coordinator, group: &str, topic: &str) -> Result<Option<Error>, Error> {
    let topics = vec![(topic.into(), vec![0])];
    let id = c.ask(Request::DeleteOffsets(OffsetDelete { group: group.into(), topics }));
    match c.take(id) {
        Some(Answer::DeleteOffsets(result)) => result.map(|topics| topics[0].partitions[0].error),
        other => panic!("{other:?}"),
    }
}

/// KIP-496: OffsetDelete, but not of topics that a member reads.
#[test]
fn offsets_of_subscribed_topics_are_not_deleted() {
    let mut c = Coordinator::new();
    assert_eq!(delete(&mut c, GROUP, "t"), Err(Error::GroupIdNotFound));
    let members = c.stable(&[&["range"]]); // Reads "t".
    c.commit(commit_by(&members[0], 1, "t", 1));
    c.commit(commit_by(&members[0], 1, "u", 2));
    assert_eq!(delete(&mut c, GROUP, "t"), Ok(Some(Error::GroupSubscribedToTopic)));
    assert_eq!(delete(&mut c, GROUP, "u"), Ok(None));
    assert_eq!(delete(&mut c, GROUP, "never-committed"), Ok(None));
    assert_eq!((c.offset(GROUP, "t"), c.offset(GROUP, "u")), (1, -1));
    c.leave(&[(&members[0], "")]);
    assert_eq!(delete(&mut c, GROUP, "t"), Ok(None), "nobody reads it any more");
    assert_eq!(c.offset(GROUP, "t"), -1);
}

/// KIP-496: of members that are no consumers we cannot tell what they read.
#[test]
fn offsets_of_other_live_groups_are_not_deleted() {
    let mut c = Coordinator::new();
    let id = c.ask(join("").old().with(|j| j.protocol_type = "connect".into()).request());
    c.pass(3_000);
    c.joined(id).unwrap();
    assert_eq!(delete(&mut c, GROUP, "t"), Err(Error::NonEmptyGroup));
}

#[test]
fn offsets_go_with_their_topic() {
    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 1));
    c.commit(commit("h", "t", 1));
    c.commit(commit(GROUP, "u", 1));
    c.delete_topic("t", Uuid(0x55));
    assert_eq!(c.offset(GROUP, "t"), 1, "that was another topic of this name");
    c.delete_topic("t", TOPIC_ID);
    assert_eq!((c.offset(GROUP, "t"), c.offset("h", "t"), c.offset(GROUP, "u")), (-1, -1, 1));
}

/// Old clients have an empty group id, and their offsets are kept under it.
#[test]
fn the_empty_group_id_holds_offsets() {
    let mut c = Coordinator::new();
    assert_eq!(c.commit(commit("", "t", 3)), None);
    assert_eq!(c.offset("", "t"), 3);
    assert_eq!(delete(&mut c, "", "t"), Err(Error::InvalidGroupId));
}

/// Metrics look at all groups in steps, and tell what no crash can take back.
#[test]
fn figures_come_in_steps_of_whole_groups() {
    let mut c = Coordinator::new();
    for group in ["a", "b", "c"] {
        assert_eq!(c.commit(commit(group, "t", 1)), None);
        assert_eq!(c.commit(commit(group, "u", 2)), None);
    }
    c.prompt = false;
    c.ask(Request::Commit(commit("a", "t", 9)));
    // A group and its two offsets count as 3.
    let step = c.groups.figures_after(None, 4);
    assert_eq!(step.iter().map(|group| &*group.id).collect::<Vec<_>>(), ["a", "b"]);
    let first = |offset| vec![OffsetFigures { partition: 0, offset, in_epoch: None }];
    assert_eq!(step[0].committed, [("t".into(), first(1)), ("u".into(), first(2))]);
    let rest = c.groups.figures_after(Some(&step[1].id), 4);
    assert_eq!(rest.iter().map(|group| &*group.id).collect::<Vec<_>>(), ["c"]);
    assert_eq!(c.groups.figures_after(Some(&rest[0].id), 4), []);
}

/// What the next coordinator makes of a log whose last records, from `committed` on, are not committed yet.
fn take_over(c: &mut Coordinator, config: Config, committed: usize) {
    let mut loading = Loading::new();
    for (number, record) in c.log.iter().enumerate() {
        if number == committed {
            loading.uncommitted();
        }
        loading.replay(&record.key, record.value.as_deref()).unwrap();
    }
    assert!(loading.has_uncommitted());
    c.groups = loading.finish(config, now(c.now_ms), &mut Vec::new());
}

/// Kafka's coordinator serves while its log is not committed to the end, because too few replicas are in sync. What is
/// behind the high watermark may still be lost, so nobody is told of it. Neither is the offset before it, because the last
/// coordinator may have acknowledged the newer one.
#[test]
fn offsets_that_were_loaded_count_once_they_are_committed() {
    let mut c = Coordinator::new();
    for (topic, offset) in [("t", 5), ("other", 6), ("t", 7), ("t", 8)] {
        c.commit(commit(GROUP, topic, offset));
    }
    take_over(&mut c, Config::default(), 2);
    assert_eq!(c.offset(GROUP, "other"), 6);
    let all = OffsetFetch { topics: None, ..fetch(GROUP, "t", false) };
    let fetches = [fetch(GROUP, "t", false), all].map(|fetch| c.ask(Request::Fetch(fetch)));
    c.input(Input::Stalled);
    assert!(fetches.iter().all(|id| c.waits(*id)));
    c.input(Input::Durable { through: WriteId::UNCOMMITTED });
    assert!(!fetches.iter().any(|id| c.waits(*id)));
    assert_eq!(c.offset(GROUP, "t"), 8);
}

/// The topic was deleted while nobody coordinated the group.
#[test]
fn offsets_of_deleted_topics_go_even_if_they_were_loaded_uncommitted() {
    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 5));
    c.cluster.delete("t", TOPIC_ID);
    take_over(&mut c, Config::default(), 0);
    c.input(Input::Durable { through: WriteId::UNCOMMITTED });
    c.pass(1_000);
    assert_eq!(c.offset(GROUP, "t"), -1);
}

#[test]
fn a_stable_fetch_waits_only_for_writes_of_its_own_offsets() {
    let mut c = Coordinator::new();
    c.commit(commit(GROUP, "t", 1));
    c.prompt = false;
    c.ask(Request::Commit(commit("other", "t", 2)));
    c.ask(Request::Commit(commit(GROUP, "u", 2)));
    let all = OffsetFetch { topics: None, ..fetch(GROUP, "t", true) };
    let ids =
        [fetch(GROUP, "t", true), fetch(GROUP, "u", true), all].map(|it| c.ask(Request::Fetch(it)));
    assert_eq!(ids.map(|id| c.waits(id)), [false, true, true]);
}
