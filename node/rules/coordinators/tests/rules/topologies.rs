//! What a topology comes to: its internal topics, its tasks, or a status (KIP-1071).

use crate::streams::{
    Thread, add_topic, ask, describe, joining, statuses, subtopology, tasks, with_topics,
};
use flowstone_coordinators::{Error, StreamsBeat, TASKS_MAX};
use flowstone_messages::streams::{CopartitionGroup, Subtopology};

fn first_answer(topics: &[(&str, i32)], topology: &[Subtopology]) -> StreamsBeat {
    ask(&mut with_topics(topics), joining("a", topology)).expect("a valid topology")
}

fn missing(beat: &StreamsBeat) -> Vec<(&str, i32)> {
    beat.missing_topics.iter().map(|topic| (&*topic.name, topic.partitions)).collect()
}

fn copartitioned(mut subtopology: Subtopology) -> Subtopology {
    subtopology.copartition_groups.push(CopartitionGroup {
        source_topics: (0..subtopology.source_topics.len() as i16).collect(),
        repartition_source_topics: (0..subtopology.repartition_source_topics.len() as i16)
            .collect(),
        ..CopartitionGroup::default()
    });
    subtopology
}

#[test]
fn tasks_are_assigned_once_all_topics_exist() {
    let topology = [subtopology("0", &["t"], &["r"]), subtopology("1", &["r"], &["c"])];
    let mut c = with_topics(&[]);
    let mut thread = Thread::join(&mut c, joining("a", &topology));
    let beat = thread.beat(&mut c);
    assert_eq!((statuses(&beat), missing(&beat)), (vec![1], vec![]));
    assert_eq!(beat.response.heartbeat_interval_ms, 5_000, "the client waits for two intervals");
    add_topic(&mut c, "t", 2);
    let beat = thread.beat(&mut c);
    assert_eq!((statuses(&beat), missing(&beat)), (vec![3], vec![("c", 2), ("r", 2)]));
    add_topic(&mut c, "r", 2);
    let mut c = c.reloaded(crate::consumers::config());
    assert_eq!(missing(&thread.beat(&mut c)), [("c", 2)], "a new coordinator goes on");
    assert_eq!((&*describe(&mut c).group_state, thread.active.len()), ("NotReady", 0));
    add_topic(&mut c, "c", 2);
    assert_eq!(statuses(&thread.beat(&mut c)), []);
    assert_eq!(tasks(&thread.active), ["0_0", "0_1", "1_0", "1_1"]);
    add_topic(&mut c, "t", 3);
    assert_eq!(statuses(&thread.beat(&mut c)), [2], "the internal topics are too small now");
    assert_eq!(thread.active, []);
}

#[test]
fn a_repartition_topic_follows_its_writer_in_any_order() {
    let mut chain = [
        subtopology("0", &["r2"], &["c"]),
        subtopology("1", &["r1"], &["r2"]),
        subtopology("2", &["t", "u"], &["r1"]),
    ];
    let topics = [("t", 3), ("u", 5)];
    assert_eq!(missing(&first_answer(&topics, &chain)), [("c", 5), ("r1", 5), ("r2", 5)]);
    chain[1].repartition_source_topics[0].partitions = 7;
    assert_eq!(missing(&first_answer(&topics, &chain)), [("c", 7), ("r1", 7), ("r2", 7)]);
}

#[test]
fn joined_topics_get_the_same_number_of_partitions() {
    let topics = [("t", 3), ("u", 5), ("v", 3), ("w", 5)];
    let writers = [subtopology("0", &["v"], &["r1"]), subtopology("1", &["w"], &["r2"])];
    let with_join = |reads: &[&str], fixed: i32| {
        let mut join = copartitioned(subtopology("2", reads, &[]));
        if let Some(first) = join.repartition_source_topics.first_mut() {
            first.partitions = fixed;
        }
        first_answer(&topics, &[&writers[..], &[join]].concat())
    };
    assert_eq!(missing(&with_join(&["r1", "r2"], 0)), [("r1", 5), ("r2", 5)]);
    assert_eq!(missing(&with_join(&["r1", "r2"], 2)), [("r1", 2), ("r2", 2)]);
    assert_eq!(missing(&with_join(&["t", "r2"], 0)), [("r2", 3)]);
    assert_eq!(statuses(&with_join(&["t", "r2"], 4)), [2]);
    assert_eq!(statuses(&with_join(&["t", "u"], 0)), [2]);
}

#[test]
fn an_invalid_topology_leaves_no_group() {
    let plain = || subtopology("0", &["t"], &["c"]);
    let mut counted = plain();
    counted.state_changelog_topics[0].partitions = 1;
    let mut beyond = copartitioned(plain());
    beyond.copartition_groups[0].source_topics.push(1);
    for topology in [
        vec![counted],
        vec![beyond],
        vec![plain(), subtopology("0", &["wide"], &[])],
        vec![plain(), subtopology("1", &["t"], &[])],
        vec![subtopology("0", &[], &[])],
        vec![subtopology("0", &["__consumer_offsets"], &[])],
        vec![subtopology("0", &["a b"], &[])],
        vec![subtopology("0", &[&"t".repeat(40_000)], &[])],
        vec![subtopology("0", &["r"], &[])],
        vec![subtopology("0", &["r1"], &["r2"]), subtopology("1", &["r2"], &["r1"])],
        vec![subtopology("0", &["wide"], &[])],
    ] {
        let mut c = with_topics(&[("t", 1), ("wide", TASKS_MAX as i32 + 1)]);
        let failure = ask(&mut c, joining("a", &topology)).unwrap_err();
        assert_eq!(failure.error, Error::StreamsInvalidTopology, "{failure:?}");
        assert_eq!((c.groups.len(), c.log.len()), (0, 0));
    }
}

#[test]
fn later_members_need_the_same_topology_or_an_older_epoch() {
    let mut c = with_topics(&[("t", 1), ("u", 1)]);
    let t = subtopology("0", &["t"], &[]);
    let u = subtopology("1", &["u"], &[]);
    let mut join = |member: &str, epoch, topology: &[&Subtopology]| {
        let mut request = joining(member, &topology.iter().copied().cloned().collect::<Vec<_>>());
        request.topology.as_mut().unwrap().epoch = epoch;
        ask(&mut c, request).map(|beat| statuses(&beat)).map_err(|failure| failure.error)
    };
    assert_eq!(join("a", 1, &[&t, &u]), Ok(vec![]));
    assert_eq!(join("b", 1, &[&u, &t]), Ok(vec![]));
    assert_eq!(join("c", 1, &[&t]), Err(Error::InvalidRequest));
    assert_eq!(join("d", 0, &[&t]), Ok(vec![0]));
}
