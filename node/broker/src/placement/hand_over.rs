//! What the old and the new owner of a partition do for its move.

use crate::broker::Broker;
use crate::share::hand_over as shares;
use crate::share::partitions::DetachedShare;
use flowstone_partition::NotCommitted;
use flowstone_placement::Move;
use flowstone_replicas::partition::hand_over::DetachedPartition;
use flowstone_replicas::partition::shell::Ack;
use flowstone_replicas::traffic::add;
use flowstone_runtime::{now, spawn, yield_now};
use flowstone_shard::shard::Shard;
use flowstone_store::Log;
use std::collections::BTreeMap;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

/// How long logs may take to leave the journal.
const PREPARE_MAX: Duration = Duration::from_secs(5);
/// How long held partitions wait for the writes of their share partitions.
const SHARES_WAIT_MAX: Duration = Duration::from_millis(100);
/// How long they wait for their running commits. New batches would wait for those anyway. An overloaded broker has slow commits,
/// and needs its moves most.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long they then wait for other tasks, such as reads from disk.
const TASKS_WAIT_MAX: Duration = Duration::from_millis(50);

/// What the new owner tells the old one of a produce that has waited.
type Outcome = Option<Result<(), NotCommitted>>;

/// What one shard gets.
#[derive(Default)]
struct Parcel {
    partitions: Vec<DetachedPartition>,
    shares: Vec<DetachedShare>,
}

/// Takes the logs out of the journal. Returns the moves that can go on, with [`give`] or [`cancel`].
pub async fn prepare(broker: Rc<Broker>, mut moves: Vec<Move>) -> Vec<Move> {
    // Images and requests would wait for the commit of a slow disk. Another shard would count the silence of a follower anew.
    moves.retain(|it| {
        broker.replicas.find(it.id).is_some_and(|it| {
            it.replica().may_change_shard()
                && it.remote().is_none_or(|remote| remote.may_change_shard())
                && !it.replica().awaits_overdue_follower(now())
                && !has_slow_disk(&broker, &it.log)
        })
    });
    let until = now().after(PREPARE_MAX);
    let prepared = broker.store.prepare_to_detach(logs(&broker, &moves), until).await;
    moves.retain(|it| prepared.contains(&it.id));
    moves
}

/// Has the partitions go on here.
pub fn cancel(shard: &Shard, moves: &[Move]) {
    logs(shard, moves).iter().for_each(Log::stay);
}

/// Gives held partitions to their new owners. Returns the moves that have happened.
pub async fn give(broker: Rc<Broker>, mut left: Vec<Move>) -> Vec<Move> {
    let until = now().after(SHARES_WAIT_MAX);
    let mut of_groups = shares::detach(&broker, left.iter().map(|it| it.id).collect(), until).await;
    broker.store.pause_to_detach(logs(&broker, &left), now().after(COMMIT_WAIT_MAX)).await;
    broker.store.wait_for_tasks(logs(&broker, &left), now().after(TASKS_WAIT_MAX)).await;
    yield_now().await; // The requests that those tasks have woken let go of their partitions.
    let mut parcels = BTreeMap::<usize, Parcel>::new();
    let mut moved = Vec::new();
    left.retain(|it| {
        let detached = broker.replicas.detach(it.id, |ack| await_outcome(&broker, ack));
        let Some(partition) = detached else { return true };
        let parcel = parcels.entry(it.to).or_default();
        parcel.partitions.push(partition);
        parcel.shares.extend(of_groups.extract_if(.., |share| share.key.partition == it.id));
        moved.push(*it);
        false
    });
    cancel(&broker, &left);
    shares::attach(&broker, of_groups);
    let from = broker.index;
    let mut answers = Vec::new();
    for (to, parcel) in parcels {
        let arrive = move |owner: &Rc<Broker>| {
            take(owner, from, parcel);
            ready(())
        };
        answers.push(broker.post(to, arrive).await);
    }
    for answer in answers {
        answer.get().await;
    }
    moved
}

fn take(broker: &Rc<Broker>, from: usize, parcel: Parcel) {
    add(&broker.metrics.partitions_moved, parcel.partitions.len() as u64);
    for partition in parcel.partitions {
        let ack = |key| send_outcome(broker, from, key);
        broker.replicas.attach(broker.node.id, &broker.store, partition, ack);
    }
    shares::attach(broker, parcel.shares);
}

fn has_slow_disk(shard: &Shard, log: &Log) -> bool {
    shard.node.dirs.iter().any(|dir| dir.is_slow() && dir.directory_id() == log.directory_id())
}

fn logs(shard: &Shard, moves: &[Move]) -> Vec<Log> {
    let open = moves.iter().filter_map(|it| shard.replicas.find(it.id));
    open.map(|partition| Log::clone(&partition.log)).collect()
}

/// Has a produce wait here for the new owner. Returns the key of that shard's answer.
fn await_outcome(shard: &Shard, ack: Ack) -> u64 {
    let (key, answer) = shard.mail.expect_answer::<Outcome>();
    spawn(async move {
        if let Some(outcome) = answer.get().await {
            ack.forward(outcome);
        }
    });
    key
}

/// Stands in for a produce that waits on shard `to`.
fn send_outcome(shard: &Rc<Shard>, to: usize, key: u64) -> Ack {
    let (ack, acknowledged) = Ack::stand_in();
    let shard = Rc::clone(shard);
    spawn(async move {
        let outcome: Outcome = acknowledged.await;
        shard.dispatch(to, Box::new(move |it| it.mail.answered(key, Box::new(outcome))));
    });
    ack
}
