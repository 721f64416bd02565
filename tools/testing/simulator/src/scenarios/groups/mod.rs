//! A consumer group and a streams group on three brokers, under the faults of the scenario `transactions`.
//!
//! Members join, leave, crash, stall, lose responses, change their subscriptions and commit. The consumer group changes to the
//! classic protocol and back. Topics are created, grown and deleted. `ledger.rs` and `member.rs` have the rules that always hold.
//! In `classic-group`, one broker has only the consumer group, which stays classic.
//! At the end, each partition and task gets one owner, and a coordinator that loads the log has the same groups and offsets.

mod classic;
mod coordinator;
mod heartbeats;
mod ledger;
mod member;
mod topics;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{now, sleep};
use flowstone_wire::messages::streams::StreamsGroupDescribeRequest;
use flowstone_wire::messages::{ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId};
use flowstone_wire::{ErrorCode, string};

use super::cluster::{
    EAGER_CLEANER, ONE_REPLICA, SHORT_SESSIONS, SHORT_TOMBSTONES, addresses, members_with,
    start_all,
};
use super::transactions::brokers::Brokers;
use super::transactions::torment;
use crate::nemesis::Kinds;
use crate::seeds::Stats;
use crate::workload::pause;
use coordinator::Coordinator;
use ledger::Ledger;
use member::Member;
use topics::{DELETED, REPARTITION, Topics};

/// How many nodes get faults, one after the other.
const VICTIMS: usize = 3;
/// How long a group may take to get on, while no node has faults.
const GETS_ON_WITHIN: Duration = Duration::from_mins(1);
/// The session timeout and the rebalance timeout of all members.
const SESSION: Duration = Duration::from_secs(2);
/// The members that a group has at a time. Each place runs one member after the other.
const PLACES: usize = 3;

/// A topic's name and a partition's index. A task is known by the partition that it reads.
type Partition = (&'static str, i32);

/// What the clients share.
struct Run {
    addresses: Rc<[SocketAddr]>,
    topics: Topics,
    /// The broker that a member last found as the coordinator of both groups.
    coordinator: Cell<usize>,
    /// How often a member has found another broker as the coordinator.
    moves: Cell<u32>,
    /// Most members of the consumer group use the classic protocol now.
    prefers_classic: Cell<bool>,
    /// The group never changes its type, so its generations never begin again.
    is_always_classic: bool,
    /// Members stay, and lose no responses.
    is_calm: Cell<bool>,
    /// Members commit no more.
    is_over: Cell<bool>,
}

struct Group {
    id: &'static str,
    is_streams: bool,
    /// So many places have static members.
    statics: usize,
    ledger: RefCell<Ledger>,
    places: RefCell<[Holding; PLACES]>,
}

/// What the member in a place has.
#[derive(Default, Debug)]
struct Holding {
    topics: &'static [&'static str],
    active: BTreeSet<Partition>,
    standby: BTreeSet<Partition>,
    /// Its last request was answered, and it does not have to join again.
    is_at_rest: bool,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    play_with(world, false)
}

/// Plays `classic-group`.
pub fn play_classic(world: &World) -> Stats {
    play_with(world, true)
}

fn play_with(world: &World, is_always_classic: bool) -> Stats {
    let control = world.control();
    let coin = || control.random().is_multiple_of(2);
    let (nodes, more) = if is_always_classic { (1, ONE_REPLICA) } else { (3, "") };
    let properties = properties(&control) + more;
    let combined = is_always_classic || coin() || coin();
    let members = members_with(world, nodes, combined, &properties, || 1 + usize::from(coin()));
    let brokers: Vec<_> = members.iter().filter(|it| it.is_broker()).cloned().collect();
    let run = Rc::new(Run {
        addresses: addresses(&control, &members),
        topics: Topics::default(),
        coordinator: Cell::new(0),
        moves: Cell::new(0),
        prefers_classic: Cell::new(coin()),
        is_always_classic,
        is_calm: Cell::new(false),
        is_over: Cell::new(false),
    });
    let groups = [("consumers", false), ("streams", true)].map(|(id, is_streams)| {
        let statics = control.random() as usize % (PLACES + 1);
        let (ledger, places) = Default::default();
        Rc::new(Group { id, is_streams, statics, ledger, places })
    });
    let groups = groups[..if is_always_classic { 1 } else { 2 }].to_vec();
    let kinds = Kinds::draw(&control);
    let clients = world.machine("clients");
    control.note(format_args!("{properties:?}, {kinds:?}"));
    world.run(async move {
        start_all(&control, &members).await;
        run.topics.begin(run.brokers()).await;
        for (group, place) in groups.iter().flat_map(|it| (0..PLACES).map(move |at| (it, at))) {
            control.spawn_on(clients, Member::new(&run, group, place, control.clone()).run());
        }
        let changing = Rc::clone(&run);
        control.spawn_on(clients, async move { changing.topics.change(changing.brokers()).await });

        let mut stats = Stats::default();
        for _ in 0..VICTIMS {
            pause(2_000).await;
            for group in &groups {
                let commits = || group.ledger.borrow().acknowledged;
                let before = commits();
                group.until("a commit", || commits() > before).await;
            }
            run.prefers_classic.set(!run.prefers_classic.get());
            let any = &members[control.random() as usize % members.len()];
            let member = if control.random().is_multiple_of(3) {
                any
            } else {
                &brokers[run.coordinator.get()]
            };
            stats += torment(&control, member, &members, clients, kinds).await;
        }
        run.is_calm.set(true);
        groups[0].until("the changes of topics", || run.topics.are_final()).await;
        let before = run.settle(&groups).await;

        let coordinator = &brokers[run.coordinator.get()];
        control.crash(coordinator.machine);
        coordinator.boot(&control);
        for (group, before) in groups.iter().zip(before) {
            let mut coordinator = Coordinator::new(&run, group.id);
            let committed = group.ledger.borrow().committed();
            for partition in committed.into_iter().filter(|(topic, _)| *topic != DELETED) {
                while coordinator.check_offset(&group.ledger, partition).await.is_err() {
                    pause(100).await;
                }
            }
            assert_eq!(group.describe(&run).await, Some(before), "the loaded group differs");
            stats += group.ledger.borrow().stats();
        }
        stats
    })
}

/// Lines of `server.properties`. Both groups are in one partition of `__consumer_offsets`.
fn properties(control: &Control) -> String {
    let session_ms = SESSION.as_millis();
    let cleaner = [String::new(), EAGER_CLEANER.into(), [EAGER_CLEANER, SHORT_TOMBSTONES].concat()];
    let cleaner = &cleaner[control.random() as usize % cleaner.len()];
    let of_kind = ["consumer", "streams"].map(|kind| {
        let interval_ms = control.random() % 2 * 400;
        format!(
            "group.{kind}.min.session.timeout.ms={session_ms}\n\
             group.{kind}.session.timeout.ms={session_ms}\n\
             group.{kind}.min.heartbeat.interval.ms=300\n\
             group.{kind}.heartbeat.interval.ms=300\n\
             group.{kind}.assignment.interval.ms={interval_ms}\n"
        )
    });
    format!(
        "{SHORT_SESSIONS}{cleaner}{}\
         initial.broker.registration.timeout.ms=600000\n\
         offsets.topic.num.partitions=1\n\
         offsets.commit.timeout.ms=1000\n\
         group.min.session.timeout.ms={session_ms}\n\
         group.initial.rebalance.delay.ms=100\n\
         group.streams.initial.rebalance.delay.ms=100\n\
         group.streams.num.standby.replicas=1\n",
        of_kind.concat()
    )
}

impl Run {
    fn brokers(&self) -> Brokers {
        Brokers::new(Rc::clone(&self.addresses))
    }

    /// Waits until each partition has one owner and the groups stay as they are. Returns their descriptions.
    async fn settle(&self, groups: &[Rc<Group>]) -> Vec<String> {
        let began = now();
        let mut before = Vec::new();
        loop {
            let mut described = Vec::new();
            for group in groups {
                group.until("one owner each", || group.has_converged(&self.topics)).await;
                described.extend(group.describe(self).await);
            }
            if described.len() == groups.len() && described == before {
                self.is_over.set(true);
                return described;
            }
            assert!(now().since(began) < GETS_ON_WITHIN, "a group is not stable: {described:?}");
            before = described;
            sleep(Duration::from_secs(1)).await;
        }
    }
}

impl Group {
    async fn until(&self, what: &str, is_done: impl Fn() -> bool) {
        let began = now();
        while !is_done() {
            let is_in_time = now().since(began) < GETS_ON_WITHIN;
            assert!(is_in_time, "{} waits for {what}: {:?}", self.id, self.places.borrow());
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Whether each subscribed partition is with one of its subscribers, and each stateful task has one standby.
    fn has_converged(&self, topics: &Topics) -> bool {
        let places = self.places.borrow();
        let wanted: BTreeMap<Partition, (usize, usize)> = (places.iter())
            .flat_map(|it| topics.partitions(it.topics))
            .map(|partition| (partition, (1, usize::from(partition.0 == REPARTITION))))
            .collect();
        let mut found: BTreeMap<Partition, (usize, usize)> = BTreeMap::new();
        for place in places.iter() {
            for partition in &place.active {
                found.entry(*partition).or_default().0 += 1;
            }
            for partition in &place.standby {
                found.entry(*partition).or_default().1 += 1;
            }
        }
        let is_subscribed = |it: &Holding| it.active.iter().all(|one| it.topics.contains(&one.0));
        found == wanted && places.iter().all(|it| it.is_at_rest && is_subscribed(it))
    }

    /// All that the coordinator tells of the group. `None` unless it is stable with one member in each place.
    async fn describe(&self, run: &Run) -> Option<String> {
        let mut brokers = run.brokers();
        let ids = vec![GroupId(string(self.id))];
        let stable = |state: &str, members: usize, all: String| {
            (state == "Stable" && members == PLACES).then_some(all)
        };
        if self.is_streams {
            let group_ids = vec![self.id.to_owned()];
            let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
            let response = brokers.ask((0, 0), &request, |it| it.groups[0].error_code).await;
            let group = &response.expect("the streams group exists").groups[0];
            return stable(&group.group_state, group.members.len(), format!("{group:?}"));
        }
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids.clone());
        match brokers.ask((1, 0), &request, |it| it.groups[0].error_code).await {
            Ok(response) => {
                let group = &response.groups[0];
                return stable(&group.group_state, group.members.len(), format!("{group:?}"));
            }
            Err(code) => assert_eq!(code, ErrorCode::GroupIdNotFound),
        }
        let request = DescribeGroupsRequest::default().with_groups(ids);
        let response = brokers.ask((5, 0), &request, |it| it.groups[0].error_code).await;
        let group = &response.expect("the classic group is described").groups[0];
        stable(&group.group_state, group.members.len(), format!("{group:?}"))
    }
}
