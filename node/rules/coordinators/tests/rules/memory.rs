//! The node's memory for groups.

use crate::consumers::{self, Consumer, Consumers, beat, joining, settle};
use crate::harness::{Coordinator, GROUP, TOPIC_ID, commit, join};
use crate::streams;
use bytes::Bytes;
use flowstone_coordinators::{
    Commit, Config, ConsumerHeartbeat, DeleteGroups, Error, Request, ShareHeartbeat,
    ShareOperation, ShareRequest, Text, TxnOffsetCommit,
};
use flowstone_held::{Counting, most_held};
use flowstone_state_memory::StateMemory;
use flowstone_types::ProducerId;
use std::collections::BTreeSet;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const LIMIT: usize = 1 << 20;

fn config(memory: &StateMemory) -> Config {
    Config { memory: memory.clone(), ..consumers::config() }
}

fn coordinator(memory: &StateMemory) -> Coordinator {
    let mut c = Coordinator::with(config(memory));
    c.cluster.add("t", TOPIC_ID, 50);
    c.cluster.streams.initial_rebalance_delay_ms = 0;
    c
}

fn unknown_topics() -> BTreeSet<Text> {
    (0..200).map(|number| format!("topic-{number}").into()).collect()
}

/// Requests that each create a group.
const WAYS: [fn(&str) -> Request; 10] = [
    |id| Request::Commit(commit(id, "t", 1)),
    |id| {
        let mut request = commit(id, "t", 1);
        let one = |partition| Commit {
            partition,
            offset: 1,
            leader_epoch: -1,
            in_epoch: None,
            metadata: None,
        };
        request.topics[0].partitions = (0..50).map(one).collect();
        Request::Commit(request)
    },
    |id| {
        let mut request = commit(id, "t", 1);
        request.topics[0].partitions[0].metadata = Some("x".repeat(4_000));
        Request::Commit(request)
    },
    |id| {
        Request::TxnCommit(TxnOffsetCommit {
            commit: commit(id, "t", 1),
            producer: ProducerId(1),
            epoch: 0,
        })
    },
    |id| join("").old().with(|it| it.group = id.into()).request(),
    |id| {
        join("")
            .old()
            .with(|it| {
                (it.group, it.protocols[0].metadata) = (id.into(), Bytes::from(vec![0; 9_000]));
            })
            .request()
    },
    |id| {
        Request::ConsumerHeartbeat(
            ConsumerHeartbeat { group: id.into(), ..joining("m", &["t"]) }.into(),
        )
    },
    |id| {
        Request::ConsumerHeartbeat(
            ConsumerHeartbeat {
                group: id.into(),
                topics: Some(unknown_topics()),
                ..joining("m", &[])
            }
            .into(),
        )
    },
    |id| {
        let mut request = streams::joining("m", &[streams::subtopology("0", &["t"], &[])]);
        request.group_id = id.into();
        streams::request(request)
    },
    |id| {
        let heartbeat = ShareHeartbeat {
            member: "m".into(),
            epoch: 0,
            rack: None,
            topics: Some(unknown_topics()),
            client_id: "c".into(),
            client_host: "/h".into(),
        };
        Request::Share(
            ShareRequest { group: id.into(), operation: ShareOperation::Heartbeat(heartbeat) }
                .into(),
        )
    },
];

fn fill(c: &mut Coordinator, way: fn(&str) -> Request) {
    let is_refused = (0..5_000).any(|number| {
        let id = c.ask(way(&format!("many-{number}")));
        c.take(id);
        c.log.clear();
        !c.out_of_memory.is_empty()
    });
    assert!(is_refused);
}

#[test]
fn the_counted_bytes_are_the_real_ones_and_other_groups_have_room() {
    let percents = WAYS.map(|way| {
        let memory = StateMemory::new(LIMIT);
        let mut c = coordinator(&memory);
        let percent = most_held(|| fill(&mut c, way)) * 100 / memory.usage().bytes;
        assert_eq!(Consumer::join(&mut c, "a", &["t"]).indexes().len(), 50);
        drop(c);
        assert_eq!(memory.usage().bytes, 0);
        percent
    });
    assert!(percents.iter().all(|it| (70..=120).contains(it)), "{percents:?}");
}

#[test]
fn groups_are_bounded() {
    let memory = StateMemory::new(LIMIT);
    let [mut c, mut other] = [(); 2].map(|()| coordinator(&memory));
    fill(&mut c, WAYS[0]);
    assert_eq!(other.commit(commit("many-f", "t", 1)), Some(Error::CoordinatorNotAvailable));
    let id = other.ask(WAYS[4]("many-f"));
    assert_eq!(other.join_error(id), Error::CoordinatorNotAvailable);
    assert_eq!(c.commit(commit("many-0", "t", 2)), None, "those that are there go on");
    c.ask(Request::DeleteGroups(DeleteGroups { groups: vec!["many-0".into(), "many-1".into()] }));
    assert_eq!(other.commit(commit("many-f", "t", 1)), None);
}

#[test]
fn a_consumer_group_beyond_the_limit_loads_and_rebalances_but_does_not_grow() {
    let mut c = coordinator(&StateMemory::default());
    let [mut a, mut b] = ["a", "b"].map(|id| Consumer::join(&mut c, id, &["t"]));
    let mut c = c.reloaded(config(&StateMemory::new(1)));
    settle(&mut c, &mut [&mut a, &mut b]);
    assert_eq!(c.beat_error(joining("c", &["t"])), Error::CoordinatorNotAvailable);
    assert_eq!(c.out_of_memory, [GROUP.into()]);
    c.beat(beat("b", -1)).unwrap();
    assert_eq!(Consumer::join(&mut c, "a", &["t"]).indexes().len(), 50);
}

#[test]
fn a_classic_group_beyond_the_limit_rebalances() {
    let mut c = Coordinator::new();
    let members = c.stable(&[&["range"]]);
    let mut c = c.reloaded(config(&StateMemory::new(1)));
    let id = c.ask(join(&members[0]).request());
    let joined = c.joined(id).unwrap();
    assert_eq!(joined.generation, 2);
    c.sync_all(&[joined]);
}

#[test]
fn a_group_without_memory_for_added_partitions_rebalances_the_others() {
    let mut c = coordinator(&StateMemory::default());
    let [mut a, mut b] = ["a", "b"].map(|id| Consumer::join(&mut c, id, &["t"]));
    settle(&mut c, &mut [&mut a, &mut b]);
    let mut c = c.reloaded(config(&StateMemory::new(1)));
    c.cluster.add("t", TOPIC_ID, 500);
    c.beat(beat("b", -1)).unwrap();
    a.beat(&mut c).unwrap();
    let epoch = a.epoch;
    a.beat(&mut c).unwrap();
    assert_eq!((a.epoch, a.indexes()), (epoch, (0..50).collect::<Vec<_>>()));
    let mut c = c.reloaded(config(&StateMemory::new(LIMIT)));
    a.beat(&mut c).unwrap();
    assert_eq!(a.indexes().len(), 500);
}

/// The other groups are those of the same connection, and no two have similar names.
#[test]
fn an_existing_group_gets_members_and_partitions_while_new_groups_are_refused() {
    let mut c = coordinator(&StateMemory::with_reserve(LIMIT, LIMIT / 8));
    let mut a = Consumer::join(&mut c, "a", &["t"]);
    assert!((1..5_000).any(|length| c.commit(commit(&"x".repeat(length), "t", 1)).is_some()));
    c.cluster.add("t", TOPIC_ID, 200);
    let mut b = Consumer::join(&mut c, "b", &["t"]);
    settle(&mut c, &mut [&mut a, &mut b]);
    assert_eq!((a.indexes().len(), b.indexes().len()), (100, 100));
}
