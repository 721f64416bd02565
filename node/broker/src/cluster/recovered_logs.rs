//! Tells the controller where the logs end that were not flushed when this broker crashed.
//!
//! If one of these replicas is elected, the metadata keeps that end. `coordinator/recovered_ends.rs` then lowers the offsets beyond it.
//! A stop before that keeps the evidence of the crash (`membership_task::epoch_for_marker`).

use crate::broker::Broker;
use flowstone_controller::lead_recovered_logs;
use flowstone_controller::messages::RecoveredLog;
use flowstone_log::Durability;
use flowstone_quorum::MetadataQuorum;
use flowstone_store::{Log, LogDir};
use flowstone_types::{NodeId, PartitionId};
use std::collections::BTreeSet;
use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;

/// The most logs in one heartbeat: about 3 MB, and well within the limit on the elements of a request.
const REPORTED_MAX: usize = 100_000;

/// The broker epoch of the last run, if that one has closed all directories in order. Otherwise -1: records may be
/// missing.
pub fn previous_epoch(dirs: &[LogDir]) -> i64 {
    let mut epochs = dirs.iter().map(LogDir::clean_broker_epoch);
    let first = epochs.next().flatten();
    first.filter(|first| epochs.all(|epoch| epoch == Some(*first))).unwrap_or(-1)
}

/// This broker's replicas that have no directory. Call it before the logs are opened.
pub fn without_directory(broker: &Broker) -> BTreeSet<PartitionId> {
    let node = &broker.node;
    let mut missing = BTreeSet::new();
    for topic in broker.view.image().topics.iter() {
        for (index, _) in topic.partitions().filter(|(_, it)| it.replicas.contains(&node.id)) {
            if !node.dirs.iter().any(|dir| dir.holds(&topic.name, index)) {
                missing.insert(PartitionId { topic: topic.id, index });
            }
        }
    }
    missing
}

/// Finds the logs that no other broker leads. They have just been opened, and no client is served yet. The `new` ones had no directory.
pub async fn find(broker: &Broker, new: BTreeSet<PartitionId>) {
    if previous_epoch(&broker.node.dirs) >= 0 {
        return;
    }
    let weak = broker.membership().last_run.borrow().as_ref().map(|run| run.except.clone());
    let new = Arc::new(new);
    let of_shard = move |broker: Rc<Broker>| {
        let image = broker.view.image();
        let recovered = |log: &Log| {
            let id = log.id();
            let was_weak = weak.as_ref().is_some_and(|topics| topics.contains(&id.topic));
            let may_lack_records = was_weak || log.config().durability != Durability::Flushed;
            // Such a log continues behind its remote records, so its end of 0 tells nothing.
            let continues_later = log.config().is_tiered && new.contains(&id);
            let partition =
                image.topics.partition(id).filter(|_| may_lack_records && !continues_later)?;
            [NodeId::NONE, broker.node.id].contains(&partition.leader).then(|| RecoveredLog {
                topic_id: id.topic,
                partition_index: id.index,
                leader_epoch: partition.leader_epoch.0,
                end: log.log_end().0,
                ..RecoveredLog::default()
            })
        };
        ready(broker.store.logs().iter().filter_map(recovered).collect::<Vec<_>>())
    };
    let all = broker.on_all(of_shard).await.concat();
    broker.membership().recovered_logs.replace(all);
}

/// The logs for the next heartbeat: those whose partitions have had no election since.
pub fn to_report(broker: &Broker) -> Vec<RecoveredLog> {
    let image = broker.view.image();
    let mut logs = broker.membership().recovered_logs.borrow_mut();
    logs.retain(|log| log.awaits_election(&image).is_some());
    logs.iter().take(REPORTED_MAX).cloned().collect()
}

/// The only broker of a cluster sends no heartbeats. It stores the ends itself, and waits until its image has them.
pub async fn store_alone(broker: &Broker, quorum: &MetadataQuorum) -> anyhow::Result<()> {
    let logs = broker.membership().recovered_logs.take();
    if !logs.is_empty() {
        let id = broker.node.id;
        let stored = quorum.decide(|active| lead_recovered_logs(active.image(), id, &logs)).await?;
        quorum.followed(stored.end).await;
    }
    Ok(())
}
