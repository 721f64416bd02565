//! Leads all shards through a move of partitions.
//!
//! 1. The owners take the logs out of their journals. The partitions serve meanwhile.
//! 2. All shards hold the partitions: new requests for them wait.
//! 3. The owners give the partitions away. One that is still in use stays.
//! 4. All shards get the new table of owners, and the requests go on.
//!
//! Invariant: no image is published from step 2 to step 4, so a partition misses none.

use super::hand_over;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_base::owners::Table;
use flowstone_placement::{Move, home_of};
use flowstone_runtime::now;
use flowstone_shard::shard::Shard;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;
use tracing::debug;

/// Logs that are out of the journals at a time. Each has a write of its own in each commit.
const PREPARED_MAX: usize = 512;
/// Partitions that are held at a time. The pause of their requests grows with it.
const HELD_MAX: usize = 128;

/// Tries these moves. Returns those that have happened.
pub async fn perform(broker: &Rc<Broker>, wanted: &[Move]) -> Vec<Move> {
    let mut moved = Vec::new();
    for some in wanted.chunks(PREPARED_MAX) {
        for prepared in on_old_owners(broker, some, hand_over::prepare).await.chunks(HELD_MAX) {
            moved.extend(switch(broker, prepared).await);
        }
    }
    moved
}

async fn switch(broker: &Rc<Broker>, moves: &[Move]) -> Vec<Move> {
    let _paused = broker.quorum().pause_images().await;
    let mut table = lasting_owners(broker);
    let ids: BTreeSet<_> = moves.iter().map(|it| it.id).collect();
    let began = now();
    let hold = move |broker: Rc<Broker>| {
        broker.owners.hold(ids.clone());
        // Work that waits for room in a mailbox would reach the old owner too late.
        ready(
            !broker.mail.is_waiting()
                && !broker.owners.is_pinned()
                && broker.life.stage() < Stage::Stopping,
        )
    };
    let moved = if broker.on_all(hold).await.contains(&false) {
        let cancel = |owner: Rc<Broker>, moves: Vec<Move>| {
            hand_over::cancel(&owner, &moves);
            ready(Vec::new())
        };
        on_old_owners(broker, moves, cancel).await
    } else {
        on_old_owners(broker, moves, hand_over::give).await
    };
    for &Move { id, to, .. } in &moved {
        if to == home_of(id, &broker.node.data_shards) {
            table.remove(&id);
        } else {
            table.insert(id, to);
        }
    }
    let table = Arc::new(table);
    let release = move |broker: Rc<Broker>| {
        broker.owners.release(Arc::clone(&table));
        broker.replicas.outdate();
        ready(())
    };
    broker.on_all(release).await;
    debug!(moved = moved.len(), of = moves.len(), pause = ?now().since(began), "moved partitions to other shards");
    moved
}

/// The table without the topics that are gone for good. A replica that may come back keeps its shard, because only that shard
/// knows when the old log is deleted and out of its journal.
fn lasting_owners(shard: &Shard) -> Table {
    let mut table = Table::clone(&shard.owners.table());
    let image = shard.view.image();
    table.retain(|id, _| {
        image.topics.with_id(id.topic).is_some() || image.kept.with_id(id.topic).is_some()
    });
    table
}

/// Runs a step on all shards that give partitions away, at the same time. Returns the moves for which it has succeeded.
async fn on_old_owners<F: Future<Output = Vec<Move>> + 'static>(
    broker: &Rc<Broker>,
    moves: &[Move],
    step: impl Fn(Rc<Broker>, Vec<Move>) -> F + Copy + Send + 'static,
) -> Vec<Move> {
    let mut by_owner: BTreeMap<usize, Vec<Move>> = BTreeMap::new();
    for it in moves {
        by_owner.entry(it.from).or_default().push(*it);
    }
    let mut answers = Vec::new();
    for (owner, moves) in by_owner {
        answers.push(broker.post(owner, move |it: &Rc<Broker>| step(Rc::clone(it), moves)).await);
    }
    let mut done = Vec::new();
    for answer in answers {
        done.extend(answer.get().await);
    }
    done
}
