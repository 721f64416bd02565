//! Transactional producers of both protocol versions on three brokers under faults. Two of them share a transactional id.
//!
//! A transaction writes its number to some partitions, and commits it as an offset of its producer's group. At the end:
//! no transaction is open; each is in all of its partitions once, or in none; that agrees with what its producer was told
//! and with the group's offset; and consumers that read meanwhile have seen the same. They read from followers too.
//! Transactions also write to a compacted topic (`table.rs`), and some producers run out of epochs (`epochs.rs`).

pub(super) mod brokers;
pub(super) mod consumer;
mod epochs;
pub mod mirrored;
mod producer;
mod table;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::sleep;

use super::cluster::{EAGER_CLEANER, Member, SHORT_SESSIONS, addresses, members_with, start_all};
use super::share_group::ShareGroup;
use crate::nemesis::Kinds;
use crate::seeds::Stats;
use crate::workload::start_on;
use brokers::{Brokers, PARTITIONS, TOPIC};
use consumer::{Consumer, Source};
use producer::{Outcome, Producer, Transaction};
use table::Table;

/// How many nodes get faults, one after the other.
const VICTIMS: usize = 4;
/// How long clients and nodes may take to finish once everything is mended.
const FINISHES_WITHIN: Duration = Duration::from_mins(4);
/// The transactional id of each producer.
const IDS: [&str; 4] = ["a", "b", "c", "c"];
/// The partitions of `__transaction_state`, as in [`PROPERTIES`].
const STATE_PARTITIONS: u8 = 3;
const PROPERTIES: &str =
    "transaction.state.log.num.partitions=3\ninitial.broker.registration.timeout.ms=600000\n";

/// What the clients share.
#[derive(Default)]
struct Run {
    /// All transactions so far. The number of each is its index.
    transactions: RefCell<Vec<Transaction>>,
    /// The compacted topic, if transactions write to it.
    table: Option<Table>,
    /// Producers begin no further transaction.
    is_over: Cell<bool>,
    have_producers_ended: Cell<bool>,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    play_beside(world, None)
}

/// Plays it. A share group that reads the topic takes the place of the compacted topic, the last epochs and the reads from followers.
pub(super) fn play_beside(world: &World, group: Option<Rc<ShareGroup>>) -> Stats {
    let control = world.control();
    let coin = || control.random().is_multiple_of(2);
    let properties = [PROPERTIES, SHORT_SESSIONS, if coin() { EAGER_CLEANER } else { "" }].concat();
    let (table, source, more) = match group {
        Some(_) => (None, Source::Leader, ShareGroup::properties(&control)),
        None => (Some(Table::new(&control)), Source::AnyReplica, Table::properties(&control)),
    };
    let properties = properties + &more;
    let run = Rc::new(Run { table, ..Run::default() });
    let members = members_with(world, 3, coin(), &properties, || 1 + usize::from(coin()));
    let addresses = addresses(&control, &members);
    let kinds = Kinds::draw(&control);
    let clients = world.machine("clients");
    control.note(format_args!("{properties:?}, {kinds:?}"));
    world.run(async move {
        start_all(&control, &members).await;
        let brokers = || Brokers::new(Rc::clone(&addresses));
        if let Some(group) = &group {
            group.begin(&control, clients, &addresses).await;
        }
        brokers().create_topics().await;
        if run.table.is_some() {
            Table::create(brokers()).await;
            if control.random().is_multiple_of(3) {
                epochs::begin_near_the_end(&control, &members, brokers()).await;
            }
        }
        let producers = IDS.into_iter().enumerate().map(|(number, id)| {
            let producer = Producer::new(brokers(), control.clone(), Rc::clone(&run), number, id);
            start_on(&control, clients, producer.run())
        });
        let producers: Vec<_> = producers.collect();
        let consumers = (0..PARTITIONS).map(|partition| {
            let mut consumer = Consumer::new(brokers(), TOPIC, partition);
            let run = Rc::clone(&run);
            start_on(&control, clients, async move {
                while !run.have_producers_ended.get() {
                    consumer.fetch(source).await;
                    sleep(Duration::from_millis(100)).await;
                }
                consumer.read_to_end().await;
                consumer.transactions()
            })
        });
        let consumers: Vec<_> = consumers.collect();

        let mut stats = Stats::default();
        for _ in 0..VICTIMS {
            run.until_next_commit().await;
            let member = &members[control.random() as usize % members.len()];
            stats += torment(&control, member, &members, clients, kinds).await;
        }
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        run.until_next_commit().await;
        run.is_over.set(true);
        for ended in producers {
            ended.await.expect("a producer runs to its end");
        }
        run.have_producers_ended.set(true);
        let mut partitions = Vec::new();
        for (partition, ended) in (0..).zip(consumers) {
            let live = ended.await.expect("a consumer runs to its end");
            let mut again = Consumer::new(brokers(), TOPIC, partition);
            again.read_to_end().await;
            assert_eq!(
                live,
                again.transactions(),
                "partition {partition} has changed since it was read"
            );
            partitions.push(live);
        }
        if let Some(group) = group {
            group.judge(brokers, &partitions).await;
        }
        let transactions = run.transactions.take();
        for (number, offset) in judge(&transactions, &partitions).into_iter().enumerate() {
            let committed = brokers().committed_offset(&producer::group(number)).await;
            assert_eq!(committed, offset, "the offset of producer {number}");
        }
        if let Some(table) = &run.table {
            table.judge(&addresses, &partitions.concat().into_iter().collect()).await;
        }
        stats.sent = transactions.len() as u64;
        let committed = transactions.iter().filter(|it| it.outcome == Outcome::Committed);
        stats.acknowledged = committed.count() as u64;
        stats
    })
}

/// Gives `member` faults, and mends them. Some node may be paused meanwhile.
pub(super) async fn torment(
    control: &Control,
    member: &Member,
    members: &[Member],
    clients: MachineId,
    kinds: Kinds,
) -> Stats {
    let paused = &members[control.random() as usize % members.len()];
    if control.is_running(paused.machine) && control.random().is_multiple_of(3) {
        control.pause(paused.machine, Duration::from_millis(control.random() % 4_000));
    }
    member.torment(control, members, &[clients], 2, kinds).await
}

impl Run {
    async fn until_next_commit(&self) {
        let before = self.transactions.borrow().len();
        let is_committed = |it: &Transaction| it.outcome == Outcome::Committed;
        while !self.transactions.borrow()[before..].iter().any(is_committed) {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Checks the committed records of each partition. Returns the offset that each producer's group must have.
fn judge(transactions: &[Transaction], partitions: &[Vec<usize>]) -> [i64; IDS.len()] {
    let mut offsets = [-1; IDS.len()];
    for (number, transaction) in transactions.iter().enumerate() {
        let found = (0..).zip(partitions).flat_map(|(partition, numbers): (i32, _)| {
            numbers.iter().filter(move |it| **it == number).map(move |_| partition)
        });
        let found: Vec<i32> = found.collect();
        let is_right = match transaction.outcome {
            Outcome::Committed => found == transaction.partitions,
            Outcome::Unknown => found == transaction.partitions || found.is_empty(),
            Outcome::Aborted => found.is_empty(),
        };
        assert!(is_right, "transaction {number} is in partitions {found:?}: {transaction:?}");
        if !found.is_empty() {
            offsets[transaction.producer] = number as i64;
        }
    }
    offsets
}
