//! Replication: what a shard does with other nodes for its replicas.
//!
//! `partition/shell.rs` notes in `work.rs` what the replicas want. The tasks here do it, and give the answers to the
//! partitions.
//!
//! | file | what it does |
//! |---|---|
//! | `work.rs` | what the replicas want, and when they must be looked at |
//! | `fetcher.rs` | copies the logs of the leaders that this shard's replicas follow |
//! | `lanes.rs` | which connection to a leader gets the next request |
//! | `session.rs` | what a request and its response leave out |
//! | `ranges.rs` | asks a leader where its log starts and ends |
//! | `isr_changes.rs` | asks the controller for other ISRs |

mod fetcher;
mod isr_changes;
mod lanes;
pub mod messages;
pub mod peer;
mod ranges;
mod session;
#[cfg(test)]
pub mod tests;
pub mod work;

use crate::coordinator::leaderships;
use crate::shard::Shard;
use flowstone_base::life::Stage;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_runtime::{deadline, now, spawn};
use std::rc::Rc;

/// The most connections that one shard has to one leader: the lanes for committed offsets and for other topics, and one for ranges.
pub const CONNECTIONS_OF_A_SHARD: usize = 2 * lanes::LANES + 1;

/// Starts the tasks of a shard. They end when the node stops.
pub fn start(shard: &Rc<Shard>) {
    if shard.index == CONTROLLER_SHARD {
        shard.node.status.throttles.configure(&shard.view.config().settings);
    }
    spawn(keep_time(Rc::clone(shard)));
    spawn(fetcher::run(Rc::clone(shard)));
    spawn(isr_changes::run(Rc::clone(shard)));
}

/// Wakes the replicas at their deadlines.
async fn keep_time(shard: Rc<Shard>) {
    let work = &shard.replicas.work;
    while shard.life.stage() < Stage::Stopping {
        let earlier = work.earlier.notified();
        leaderships::follow(&shard);
        for id in work.take_due(now()) {
            if let Some(partition) = shard.replicas.find(id) {
                partition.tick();
            }
        }
        deadline(work.next_deadline(), earlier).await;
    }
}
