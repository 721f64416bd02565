//! Fetch from both sides, the high watermark, and where logs part.

use crate::harness::*;
use flowstone_raft::messages::{
    DescribePartition, DescribeQuorumRequest, DescribeTopic, FetchEndpoint,
};
use flowstone_raft::*;
use flowstone_types::{NodeId, Offset};

fn error_of(one: &mut One, request: messages::FetchRequest) -> Code {
    Code::of(answered_fetch(&one.request(Request::Fetch(request))).error_code)
}

/// Fetch on the metadata partition.
#[test]
fn senseless_fetches_are_invalid() {
    let mut one = leader();
    let good = || fetch(key(2), 1, 3, 1);
    let mut waits = good();
    waits.max_wait_ms = -1;
    for bad in [waits, fetch(key(2), 1, -1, 1), fetch(key(2), 1, 3, -1), fetch(key(2), 1, 3, 2)] {
        assert_eq!(error_of(&mut one, bad), Code::InvalidRequest);
    }
    assert_eq!(error_of(&mut one, fetch(key(1), 1, 3, 1)), Code::InvalidRequest, "its own key");
    assert_eq!(error_of(&mut one, fetch(key(2), 0, 0, 0)), Code::FencedLeaderEpoch);
    assert_eq!(error_of(&mut one, fetch(key(2), 2, 3, 1)), Code::UnknownLeaderEpoch);
    let mut other = good();
    other.cluster_id = Some("another".into());
    let Response::Fetch(refused) = response(&one.request(Request::Fetch(other))) else { panic!() };
    assert_eq!(Code::of(refused.error_code), Code::InconsistentClusterId);
}

/// Every answer tells the leader and where it is: so nodes find it.
#[test]
fn answers_name_the_leader() {
    let (mut one, _) = follower(formatted(&[1, 2, 3]), 4);
    let Response::Fetch(told) = response(&one.fetch(3, 0, 0)) else { panic!() };
    let partition = &told.responses[0].partitions[0];
    assert_eq!(Code::of(partition.error_code), Code::NotLeaderOrFollower);
    assert_eq!(
        (partition.current_leader.leader_id.0, partition.current_leader.leader_epoch),
        (2, 4)
    );
    assert_eq!((&told.node_endpoints[0].host[..], told.node_endpoints[0].port), ("host2", 9093));
}

/// A node of Apache Kafka stops if it hears of a leader whose endpoint nobody tells: it goes together with the id, or
/// neither is told.
#[test]
fn a_leader_is_named_with_its_endpoint_or_not_at_all() {
    let told = |one: &mut One| {
        let Response::Fetch(told) = response(&one.fetch(3, 0, 0)) else { panic!() };
        let leader = told.responses[0].partitions[0].current_leader.leader_id.0;
        let nodes: Vec<_> =
            told.node_endpoints.into_iter().map(|node| node.host.to_string()).collect();
        (leader, nodes.concat())
    };
    let state = Some(saved(4, 1, -1));
    let (mut resigned, _) = One::start(Stored { state, ..with_log(&[1, 2, 3], &[(4, 0)], 9) });
    assert_eq!(resigned.raft.state_name(), "resigned");
    assert_eq!(told(&mut resigned), (1, "host1".into()));
    // Its leader is no voter that it knows: only the address from the request is known.
    let (mut prospective, _) = follower(formatted(&[1, 3, 4]), 4);
    prospective.after(FETCH_TIMEOUT_MAX);
    assert_eq!(prospective.raft.state_name(), "prospective");
    assert_eq!(told(&mut prospective), (2, "host2".into()));
    let state = Some(saved(4, 7, -1));
    let (mut unattached, _) = One::start(Stored { state, ..with_log(&[1, 2, 3], &[(4, 0)], 9) });
    assert_eq!(unattached.raft.leader(), Some(NodeId(7)));
    assert_eq!(told(&mut unattached), (-1, String::new()));
}

/// KIP-595: committed is what a majority of the voters has.
#[test]
fn the_high_watermark_is_what_a_majority_holds() {
    let (mut one, _) = One::start(formatted(&[1, 2, 3, 4, 5]));
    one.elect();
    one.append(&["a"]);
    one.append(&["b"]);
    assert_eq!(committed(&one.fetch(2, 5, 1)), NONE, "two of five");
    assert_eq!(committed(&one.fetch(3, 3, 1)), [3]);
    assert_eq!(committed(&one.fetch(4, 4, 1)), [4]);
    assert_eq!(committed(&one.fetch(3, 3, 1)), NONE, "it never goes back");
    assert_eq!(committed(&one.fetch(4, 5, 1)), [5]);
}

/// Where a majority is one of an even number.
#[test]
fn of_four_voters_three_are_a_majority() {
    let (mut one, _) = One::start(formatted(&[1, 2, 3, 4]));
    one.elect();
    assert_eq!(committed(&one.fetch(2, 3, 1)), NONE);
    assert_eq!(committed(&one.fetch(3, 3, 1)), [3]);
}

/// KAFKA-17332, and the design: a controller flushes before it answers, the leader included.
#[test]
fn the_leaders_own_log_counts_once_it_is_flushed() {
    let mut one = leader();
    one.flushes = false;
    one.append(&["a"]);
    assert_eq!(committed(&one.fetch(2, 4, 1)), NONE);
    assert_eq!(committed(&one.input(Input::Flushed { end: Offset(4) })), [4]);
    one.append(&["b"]);
    one.fetch(2, 5, 1);
    assert_eq!(committed(&one.fetch(3, 5, 1)), [5], "two others are a majority without it");
}

/// Raft, 5.4.2: what older epochs left is committed only together with something of this one.
#[test]
fn nothing_is_committed_before_the_epochs_first_batch() {
    let (mut one, _) = One::start(with_log(&[1, 2, 3], &[(1, 0)], 9));
    one.elect();
    assert_eq!(committed(&one.fetch(2, 9, 1)), NONE);
    assert_eq!(one.raft.high_watermark(), None);
    assert_eq!(committed(&one.fetch(2, 10, 2)), [10]);
}

/// An observer's fetch commits nothing.
#[test]
fn observers_do_not_count() {
    let mut one = leader();
    one.append(&["a"]);
    assert_eq!(committed(&one.fetch(8, 4, 1)), NONE);
    let described = one.raft.describe(one.now).unwrap();
    assert_eq!(described.observers[0].replica, key(8));
    assert_eq!(described.voters.len(), 3);
    one.fetch(2, 4, 1);
    one.after(ms(2_000));
    one.fetch(2, 4, 1);
    one.after(ms(2_000));
    one.now.clock = one.now.clock.after(ms(300_000));
    assert_eq!(one.raft.describe(one.now).unwrap().observers, [], "not after 300 s");
}

/// As Apache Kafka, the error is that of the partition, not of the request.
#[test]
fn another_topic_is_not_described() {
    let partitions = vec![DescribePartition::default().with_partition_index(7)];
    let topic = DescribeTopic::default()
        .with_topic_name(messages::TopicName("t".into()))
        .with_partitions(partitions);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    let answer = response(&leader().request(Request::DescribeQuorum(request)));
    let Response::DescribeQuorum(answer) = answer else { panic!("{answer:?}") };
    let partition = &answer.topics[0].partitions[0];
    assert_eq!((answer.error_code, answer.topics[0].topic_name.as_str()), (0, "t"));
    assert_eq!((partition.partition_index, partition.error_code), (7, 3));
}

/// KIP-836: caught up is who has what there was at its last fetch.
#[test]
fn a_replica_is_caught_up_while_it_keeps_pace() {
    let mut one = leader();
    let caught_up = |one: &One| one.raft.describe(one.now).unwrap().voters[1].last_caught_up.0;
    one.fetch(2, 3, 1);
    let first = one.now.wall.0;
    assert_eq!(caught_up(&one), first);
    one.append(&["a"]);
    one.after(ms(100));
    one.fetch(2, 3, 1);
    assert_eq!(caught_up(&one), first, "it had all at its fetch before");
    let second = one.now.wall.0;
    one.append(&["b"]);
    one.after(ms(100));
    one.fetch(2, 4, 1);
    assert_eq!(caught_up(&one), second);
    one.after(ms(100));
    one.fetch(2, 4, 1);
    assert_eq!(caught_up(&one), second, "it lags");
}

/// KIP-1166: a Fetch waits for records, or for a high watermark that it does not know.
#[test]
fn a_fetch_waits_for_news() {
    let mut one = leader();
    let mut knows = fetch(key(2), 1, 3, 1);
    knows.topics[0].partitions[0].high_watermark = 3;
    assert_eq!(one.request(Request::Fetch(knows.clone())), []);
    assert!(matches!(
        one.append(&["a"])[..],
        [Effect::Append { .. }, Effect::ReadAndRespond { from: Offset(3), .. }]
    ));
    knows.topics[0].partitions[0].fetch_offset = 4;
    let effects = one.request(Request::Fetch(knows.clone()));
    assert_eq!(answered_fetch(&effects).high_watermark, 4, "this very fetch committed it");
    knows.topics[0].partitions[0].high_watermark = 4;
    assert_eq!(one.request(Request::Fetch(knows.clone())), []);
    assert_eq!(one.after(ms(499)), []);
    assert_eq!(answered_fetch(&one.after(ms(1))).high_watermark, 4, "nothing new");
    let old = fetch(key(2), 1, 4, 1);
    assert_eq!(one.request(Request::Fetch(old)), [], "version 17 waits for records only");
}

/// A Fetch that is superseded is answered, and those that wait are bound by the replicas.
#[test]
fn one_fetch_of_a_replica_waits() {
    let mut one = leader();
    one.fetch(2, 3, 1);
    assert_eq!(one.fetch(2, 3, 1).len(), 1);
    assert_eq!(one.after(ms(500)).len(), 1);
}

/// KIP-101, KIP-279: logs part at epochs, not at the high watermark.
#[test]
fn a_leader_tells_where_logs_part() {
    let log = with_log(&[1, 2, 3], &[(1, 0), (2, 10), (5, 20)], 30);
    let (mut one, _) = One::start(log);
    one.elect();
    let told = |one: &mut One, at, epoch| {
        let ends = answered_fetch(&one.fetch(2, at, epoch)).diverging_epoch;
        (ends.epoch, ends.end_offset)
    };
    assert_eq!(told(&mut one, 30, 5), (-1, -1));
    assert_eq!(told(&mut one, 15, 1), (1, 10));
    assert_eq!(told(&mut one, 25, 2), (2, 20));
    assert_eq!(told(&mut one, 22, 3), (2, 20), "an epoch that it never had");
    assert_eq!(told(&mut one, 33, 6), (6, 31), "longer than its own");
    assert_eq!(told(&mut one, 20, 2), (-1, -1));
    assert_eq!(committed(&one.fetch(2, 33, 6)), NONE, "a log that parts counts for nothing");
}

/// A follower's next Fetch says what it holds: not before it is flushed.
#[test]
fn a_follower_flushes_before_it_fetches_on() {
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    one.flushes = false;
    let effects = one.input(answer(id, fetched(4, 1, &[batch(0, 3, &["a"]), batch(1, 4, &["b"])])));
    assert_eq!(asks_fetch(&effects), None);
    assert_eq!(committed(&effects), [1]);
    assert_eq!(asks_fetch(&one.input(Input::Flushed { end: Offset(1) })), None);
    let (_, at, epoch) = asks_fetch(&one.input(Input::Flushed { end: Offset(2) })).unwrap();
    assert_eq!((at, epoch), (2, 4));
}

/// A candidate keeps its votes over a crash: what they were given for must outlive it, too.
#[test]
fn who_has_not_flushed_its_log_does_not_stand() {
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    one.flushes = false;
    one.input(answer(id, fetched(4, 0, &[batch(0, 4, &["a"])])));
    one.after(ms(5_000));
    assert_eq!(one.raft.state_name(), "follower");
    one.input(Input::Flushed { end: Offset(1) });
    assert_eq!(one.raft.state_name(), "prospective");
}

/// A broker never votes: it need not flush.
#[test]
fn a_broker_fetches_on_at_once() {
    let settings = Settings { role: Role::Broker, ..settings() };
    let (mut one, _) = One::start_with(settings, formatted(&[2, 3]));
    one.flushes = false;
    let id = asks_fetch(&one.request(begin(2, 4))).unwrap().0;
    let effects = one.input(answer(id, fetched(4, 1, &[batch(0, 4, &["a"])])));
    assert_eq!(asks_fetch(&effects).unwrap().1, 1);
    one.after(ms(10_000));
    assert_eq!(one.raft.state_name(), "observer");
}

/// An observer whose leader was silent asks the others who leads. While they are left alone after a failure, the leader
/// itself is the only one to ask: for records.
#[test]
fn a_leader_that_answers_again_is_followed() {
    let asked = |effects: &[Effect], node: i32| {
        let found = effects.iter().find_map(|effect| match effect {
            Effect::Send { id, to: Destination::Node { id: to, .. }, .. } if to.0 == node => {
                Some(*id)
            }
            _ => None,
        });
        found.expect("it is asked")
    };
    let settings = Settings { role: Role::Broker, ..settings() };
    let backoff = settings.timers.retry_backoff;
    let (mut one, _) = One::start_with(settings, formatted(&[2, 3]));
    one.request(begin(2, 4));
    let other = asked(&one.after(ms(10_000)), 3);
    one.after(backoff / 2);
    one.input(Input::Response { id: other, response: Err(Failure::Disconnected) });
    let leader = asked(&one.after(backoff / 2), 2);
    let effects = one.input(answer(leader, fetched(4, 1, &[batch(0, 4, &["a"])])));
    assert_eq!(asks_fetch(&effects).unwrap().1, 1, "it has the record");
}

/// A peer may know a high watermark beyond what this log has.
#[test]
fn a_follower_commits_no_more_than_it_has() {
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    let effects = one.input(answer(id, fetched(4, 99, &[batch(0, 4, &["a", "b"])])));
    assert_eq!(committed(&effects), [2]);
}

/// KAFKA-7164, KAFKA-10706: cut where the leader's epochs end, epochs without a batch left included.
#[test]
fn a_follower_cuts_what_its_leader_does_not_have() {
    let log = with_log(&[1, 2, 3], &[(1, 0), (2, 10), (4, 15)], 20);
    let cut = |ends| {
        let (mut one, id) = follower(log.clone(), 6);
        let effects = one.input(answer(id, diverging(6, ends)));
        assert_eq!(
            committed(&effects),
            NONE,
            "KAFKA-14704: nothing is committed by such an answer"
        );
        let (_, at, epoch) = asks_fetch(&effects).unwrap();
        (at, epoch)
    };
    assert_eq!(cut((2, 12)), (12, 2));
    assert_eq!(cut((2, 99)), (15, 2));
    assert_eq!(cut((3, 12)), (15, 2), "it never had epoch 3");
    assert_eq!(cut((1, 10)), (10, 1));
    assert_eq!(cut((0, 0)), (0, 0));
}

/// What is committed is never cut.
#[test]
fn nothing_committed_is_cut() {
    let (mut one, id) = follower(with_log(&[1, 2, 3], &[(1, 0), (2, 10)], 20), 6);
    let id = asks_fetch(&one.input(answer(id, fetched(6, 12, &[])))).unwrap().0;
    let effects = one.input(answer(id, diverging(6, (1, 10))));
    assert!(matches!(
        effects[..],
        [
            Effect::Fault(Fault::TruncationOfCommitted {
                to: Offset(10),
                high_watermark: Offset(12),
                ..
            }),
            ..
        ]
    ));
    assert_eq!(one.raft.log_end(), Offset(20));
}

/// KAFKA-18991: an answer of another epoch finds nobody.
#[test]
fn a_late_answer_changes_nothing() {
    let (mut one, late) = follower(formatted(&[1, 2, 3]), 4);
    one.request(begin(3, 5));
    one.input(answer(late, fetched(4, 1, &[batch(0, 4, &["a"])])));
    assert_eq!((one.raft.log_end(), one.raft.leader()), (Offset(0), Some(NodeId(3))));
}

/// A batch that does not belong at the log's end is not taken, and whoever sends it is no leader that
/// works.
#[test]
fn batches_that_do_not_belong_are_not_taken() {
    let mut damaged = batch(0, 4, &["a"]).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    for bad in [batch(5, 4, &["a"]), batch(0, 5, &["a"]), damaged.into()] {
        let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
        one.now.clock = one.now.clock.after(ms(1_000));
        one.input(answer(id, fetched(4, 1, &[bad])));
        assert_eq!((one.raft.log_end(), one.raft.high_watermark()), (Offset(0), None));
        one.after(ms(1_250));
        assert_eq!(one.raft.state_name(), "prospective");
    }
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    one.input(answer(id, fetched(4, 1, &[batch(0, 4, &["a"]), batch(0, 4, &["a"])])));
    assert_eq!(one.raft.log_end(), Offset(1), "what is good of it counts");
}

/// The size limit may cut the last batch.
#[test]
fn a_batch_that_is_cut_is_fetched_again() {
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    let cut = batch(1, 4, &["b"]);
    let cut = cut.slice(..cut.len() - 1);
    let effects = one.input(answer(id, fetched(4, 0, &[batch(0, 4, &["a"]), cut])));
    assert_eq!(asks_fetch(&effects).unwrap().1, 1);
}

/// A follower that cannot fetch for 2 s to 2.25 s stands for election.
#[test]
fn a_follower_without_fetches_stands() {
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    one.after(ms(1_500));
    let (id, ..) = asks_fetch(&one.input(answer(id, fetched(4, 0, &[])))).unwrap();
    one.after(ms(1_999));
    assert_eq!(one.raft.state_name(), "follower");
    one.after(ms(251));
    assert_eq!(one.raft.state_name(), "prospective");
    one.input(answer(id, fetched(4, 0, &[])));
    assert_eq!(one.raft.state_name(), "prospective", "too late");
}

/// Without a leader, a voter asks the others who leads.
#[test]
fn an_unattached_voter_looks_for_the_leader() {
    let (mut one, effects) = One::start(formatted(&[1, 2, 3]));
    let (id, ..) = asks_fetch(&effects).unwrap();
    let mut told = fetched(4, -1, &[]);
    told.responses[0].partitions[0].error_code = Code::FencedLeaderEpoch.number();
    let effects = one.input(answer(id, told));
    assert_eq!((one.raft.state_name(), one.raft.epoch().0), ("follower", 4));
    assert!(asks_fetch(&effects).is_some());
}

/// Answers that make no sense are left alone for the retry back-off, not asked again at once.
#[test]
fn a_peer_that_fails_is_left_alone_for_a_while() {
    let (mut one, id) = follower(formatted(&[1, 2]), 4);
    let effects = one.input(Input::Response { id, response: Err(Failure::Disconnected) });
    assert_eq!(asks_fetch(&effects), None);
    assert_eq!(asks_fetch(&one.after(ms(19))), None);
    assert!(asks_fetch(&one.after(ms(1))).is_some());
    assert_eq!(asks_fetch(&one.after(ms(1_900))), None, "one at a time");
}

/// What a controller decided in an epoch that is over is not appended.
#[test]
fn only_the_epochs_leader_appends() {
    let mut one = leader();
    let mut effects = vec![];
    let end = one.raft.log_end().0;
    let refused = |one: &mut One, epoch, effects: &mut Vec<Effect>| {
        one.raft.append(
            one.now,
            flowstone_types::LeaderEpoch(epoch),
            batch(end, epoch, &["a"]),
            effects,
        )
    };
    assert_eq!(refused(&mut one, 0, &mut effects), Err(AppendError::NotLeader));
    one.input(Input::Shutdown);
    assert_eq!(refused(&mut one, 1, &mut effects), Err(AppendError::NotLeader));
}

/// While this voter was down, all voters that it knows were replaced. Only its bootstrap servers know who leads.
#[test]
fn a_voter_whose_leader_is_gone_asks_its_bootstrap_servers() {
    let lost = |effects: &[Effect], one: &mut One| {
        let mut seen = vec![];
        for effect in effects {
            if let Effect::Send { id, to: Destination::Node { .. }, .. } = effect {
                let response = Err(Failure::Disconnected);
                seen.extend(one.input(Input::Response { id: *id, response }));
            }
        }
        seen
    };
    let asks_server = |effects: &[Effect]| {
        effects.iter().find_map(|effect| match effect {
            Effect::Send { id, to: Destination::Bootstrap(0), request: Request::Fetch(_) } => {
                Some(*id)
            }
            _ => None,
        })
    };
    let settings = Settings { bootstrap_servers: 1, ..settings() };
    let stored = Stored { state: Some(saved(4, 2, -1)), ..with_log(&[1, 2, 3], &[(4, 0)], 9) };
    let (mut one, effects) = One::start_with(settings, stored);
    assert_eq!(one.raft.state_name(), "follower");
    let id = asks_server(&lost(&effects, &mut one)).expect("at once, not after the fetch time-out");
    one.input(Input::Response { id, response: Err(Failure::Disconnected) });
    // It stands, and nobody answers. Then it looks again.
    let effects = one.after(FETCH_TIMEOUT_MAX);
    assert_eq!(one.raft.state_name(), "prospective");
    lost(&effects, &mut one);
    let effects = one.after(ms(2_000));
    assert_eq!(one.raft.state_name(), "follower");
    let id = asks_server(&lost(&effects, &mut one)).expect("a server that answers");
    let mut told = fetched(9, -1, &[]);
    told.responses[0].partitions[0].current_leader.leader_id.0 = 5;
    told.responses[0].partitions[0].error_code = Code::FencedLeaderEpoch.number();
    let (host, port) = ("host5".to_string(), 9093);
    told.node_endpoints = vec![
        FetchEndpoint::default().with_node_id(5.into()).with_host(host.into()).with_port(port),
    ];
    one.input(answer(id, told));
    assert_eq!((one.raft.leader(), one.raft.epoch().0), (Some(NodeId(5)), 9));
}

/// A peer with an older epoch answers at once, again and again. It must not be asked as often.
#[test]
fn a_peer_with_an_older_epoch_is_left_alone() {
    let (mut one, id) = follower(formatted(&[1, 2, 3]), 4);
    let effects = one.input(Input::Response { id, response: Err(Failure::Disconnected) });
    let (id, ..) = asks_fetch(&effects).expect("the other voter may know the leader");
    let mut old = fetched(3, -1, &[]);
    old.responses[0].partitions[0].error_code = Code::UnknownLeaderEpoch.number();
    assert_eq!(asks_fetch(&one.input(answer(id, old))), None);
}
