//! Replication: what a shard does with other nodes for its replicas.
//!
//! `partition/shell.rs` notes in `work.rs` what the replicas want. The tasks here do it, and give the answers to the
//! partitions.
//!
//! | file | what it does |
//! |---|---|
//! | `work.rs` | what the replicas want, and when they must be looked at |
//! | `fetcher.rs` | copies the logs of the leaders that this shard's replicas follow |
//! | `pacing.rs` | when the next request is sent, and how long it waits at the leader |
//! | `response_size.rs` | how many bytes a request asks for |
//! | `follower_session.rs` | the replicas of one connection, and what a request and its response leave out |
//! | `answers.rs` | gives a leader's answer to its replica |
//! | `first_writes.rs` | tells followers which new logs to open first |
//! | `ranges.rs` | asks a leader where its log starts and ends, and other replicas for the offsets that tiered storage needs |
//! | `repair.rs` | fetches the batches for a damaged segment from other replicas |
//! | `isr_changes.rs` | asks the controller for other ISRs |

mod answers;
pub mod broker_address;
pub mod context;
mod fetcher;
mod first_writes;
mod follower_session;
mod isr_changes;
mod pacing;
mod ranges;
mod repair;
mod response_size;
#[cfg(test)]
mod tests;
pub mod work;

use context::Context;
use flowstone_base::life::Stage;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_controller::messages::{AlterPartitionRequest, AlterPartitionResponse};
use flowstone_links::Links;
use flowstone_runtime::{deadline, now, spawn};
use std::fmt::Display;
use std::rc::Rc;

/// The most connections that one shard of a follower has to one leader. Flowstone 0.1.0 opens this
/// many. This release has one for each [`work::Class`], one for ranges, one during a repair, and
/// one on which a leader probes a follower.
pub const CONNECTIONS_OF_A_SHARD: usize = 9;

/// Starts the tasks of a shard. They end when the node stops.
///
/// `alter_partition` sends a request to the active controller. `follow_leaderships` is called whenever
/// [`work::Work::take_leaderships`] may have news.
pub fn start<E: Display + 'static>(
    context: Context,
    alter_partition: impl AsyncFn(AlterPartitionRequest) -> Result<AlterPartitionResponse, E> + 'static,
    follow_leaderships: impl Fn() + 'static,
) {
    let base = &context.base;
    if base.index == CONTROLLER_SHARD {
        base.node.status.throttles.configure(&base.view.config());
    }
    let context = Rc::new(context);
    spawn(keep_time(Rc::clone(&context), follow_leaderships));
    let links = Links::new(format!("broker-{}", context.base.node.id), &context.to_brokers);
    let links = Rc::new(links);
    spawn(first_writes::run(Rc::clone(&context), Rc::clone(&links)));
    spawn(fetcher::run(Rc::clone(&context), links));
    spawn(repair::run(Rc::clone(&context)));
    spawn(isr_changes::run(context, alter_partition));
}

/// Wakes the replicas at their deadlines.
async fn keep_time(context: Rc<Context>, follow_leaderships: impl Fn()) {
    let work = &context.replicas.work;
    while context.base.life.stage() < Stage::Stopping {
        let earlier = work.earlier.notified();
        follow_leaderships();
        for id in work.take_due(now()) {
            if let Some(partition) = context.replicas.find(id) {
                partition.tick();
            }
        }
        deadline(work.next_deadline(), earlier).await;
    }
}
