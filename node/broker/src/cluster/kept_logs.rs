//! The logs of deleted topics that this broker keeps for an undelete: it reports them, and removes them in the end.
//!
//! The broker asks the controller to end a topic whose time is over, or whose disk space is needed. It removes the logs once its
//! metadata shows the end. Until then, another broker may undelete the topic.

use super::controller_link;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_base::node::Node;
use flowstone_controller::messages::AssignReplicasToDirsRequest;
use flowstone_controller::{is_kept_at, kept_until, to_release, told_directory};
use flowstone_metadata::Image;
use flowstone_metadata::kept::KeptTopic;
use flowstone_replicas::replicas::is_assigned;
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{guarded_clock, sleep, spawn};
use flowstone_shard::shard::Shard;
use flowstone_store::{LogDir, missing_bytes};
use flowstone_types::{NodeId, Uuid};
use flowstone_wire::undelete::{Deleted, DeletedLog, DeletedTopic};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// How often the times of kept topics and the free disk space are checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Starts the checks. The image must have this broker's registration: an older one may lack topics that are kept.
pub fn start(broker: &Rc<Broker>) {
    let broker = Rc::clone(broker);
    spawn(async move {
        // Each directory has a task of its own, because its disk may hang. So has the request to the controller.
        let removing: Rc<[_]> = broker.node.dirs.iter().map(|_| Semaphore::new(1)).collect();
        let asking = Semaphore::new(1);
        while is_serving(&broker) {
            if broker.view.config().settings.repair_pending {
                sleep(CHECK_EVERY).await;
                continue;
            }
            for (dir, removing) in broker.node.dirs.iter().zip(&*removing) {
                if dir.failure().is_none()
                    && !dir.kept_topics().is_empty()
                    && let Some(turn) = removing.try_acquire()
                {
                    let broker = Rc::clone(&broker);
                    let dir = dir.clone();
                    spawn(async move {
                        remove_ended(&broker, &dir).await;
                        drop(turn);
                    });
                }
            }
            if broker.view.image().kept.count() > 0
                && let Some(turn) = asking.try_acquire()
            {
                let broker = Rc::clone(&broker);
                let removing = Rc::clone(&removing);
                spawn(async move {
                    ask_to_end(&broker, &removing).await;
                    drop(turn);
                });
            }
            sleep(CHECK_EVERY).await;
        }
    });
}

fn is_serving(broker: &Broker) -> bool {
    broker.life.stage() < Stage::Stopping && !broker.membership().is_replaced.get()
}

async fn remove_ended(shard: &Shard, dir: &LogDir) {
    for topic in dir.kept_topics() {
        if shard.view.image().kept.undeletable(topic).is_some() {
            continue;
        }
        let mut partitions = 0;
        for (id, _) in dir.kept_logs(topic) {
            // The log of an undeleted topic stays until it is opened.
            let image = shard.view.image();
            let me = shard.node.id;
            if is_assigned(&image, id, me) || image.kept.has_replica(id, me) {
                continue;
            }
            match dir.remove_kept(id).await {
                Ok(()) => partitions += 1,
                Err(error) => {
                    warn!(%error, "cannot remove the log of a deleted topic; the next start tries again");
                }
            }
        }
        if partitions > 0 {
            info!(dir = %dir.path().display(), topic_id = %topic, partitions, "removed the kept logs of a deleted topic");
        }
    }
}

/// `removing` has one semaphore for each log directory, which is taken while kept logs are removed there.
async fn ask_to_end(broker: &Rc<Broker>, removing: &[Semaphore]) {
    let node = &broker.node;
    let image = broker.view.image();
    let now = guarded_clock();
    let expired = image.kept.all().filter(|kept| kept_until(&image, kept) <= now);
    let expired_topics: Vec<Uuid> = expired.map(|kept| kept.topic.id).collect();
    let mut released_topics = Vec::new();
    for ((dir, volume), removing) in node.dirs.iter().zip(&node.volumes).zip(removing) {
        let topics = dir.kept_topics();
        if topics.is_empty() || dir.failure().is_some() {
            continue;
        }
        let free_percent = broker.view.config().settings.undelete_free_percent;
        let missing = volume.space().await.map_or(0, |space| missing_bytes(&space, free_percent));
        // A removal in progress may free enough space.
        if missing == 0 || removing.try_acquire().is_none() {
            continue;
        }
        let bytes = |topic| dir.kept_logs(topic).iter().map(|(_, log)| log.bytes).sum();
        let held = topics.into_iter().map(|topic| (topic, bytes(topic))).collect();
        let released = to_release(&image, &held, missing);
        if let Some(oldest) = released.first().and_then(|id| image.kept.with_id(*id)) {
            broker.peer_log.line(|left_out| {
                warn!(left_out, dir = %dir.path().display(), topics = released.len(), oldest = &*oldest.topic.name, "the disk has less free space than flowstone.undelete.free.percent: asking the controller to remove deleted topics early");
            });
        }
        released_topics.extend(released);
    }
    if expired_topics.is_empty() && released_topics.is_empty() {
        return;
    }
    let request = AssignReplicasToDirsRequest {
        broker_id: node.id.0,
        broker_epoch: node.broker_epoch(),
        expired_topics,
        released_topics,
        ..AssignReplicasToDirsRequest::default()
    };
    // After a failure, the next check asks again.
    let _ = controller_link::ask(broker, request).await;
}

/// The kept topics with this name, or all for an empty name, with this broker's logs of them.
pub async fn report(shard: &Rc<Shard>, name: &str) -> Deleted {
    let image = shard.view.image();
    let now = guarded_clock();
    let named = image.kept.all().filter(|kept| name.is_empty() || *kept.topic.name == *name);
    let named: Vec<_> = named.filter(|kept| is_kept_at(&image, kept, now)).collect();
    let ids: Vec<Uuid> = named.iter().map(|kept| kept.topic.id).collect();
    let closing = move |shard: Rc<Shard>| {
        let mut ids = ids.clone();
        let image = shard.view.image();
        ids.retain(|id| image.topics.with_id(*id).is_some() || shard.replicas.holds_any(*id));
        async { ids }
    };
    let closing: BTreeSet<Uuid> = shard.on_all(closing).await.into_iter().flatten().collect();
    let mut topics = Vec::with_capacity(named.len());
    for kept in named {
        topics.push(DeletedTopic {
            name: kept.topic.name.to_string(),
            topic_id: kept.topic.id,
            deleted_ms: kept.deleted.0,
            until_ms: kept_until(&image, kept).0,
            released_by: kept.released_by.unwrap_or(NodeId::NONE).0,
            partitions: kept.topic.partition_count() as i32,
            is_closing: closing.contains(&kept.topic.id),
            logs: logs_of(&shard.node, kept, !name.is_empty()).await,
            ..DeletedTopic::default()
        });
    }
    Deleted {
        broker_epoch: shard.node.broker_epoch(),
        present_id: image.topics.named(name).map_or(Uuid::ZERO, |topic| topic.id),
        topics,
        ..Deleted::default()
    }
}

async fn logs_of(node: &Node, kept: &KeptTopic, checks_files: bool) -> Vec<DeletedLog> {
    let mut logs = Vec::new();
    for dir in node.dirs.iter().filter(|dir| dir.failure().is_none()) {
        for (id, log) in dir.kept_logs(kept.topic.id) {
            // A log in another directory may be of an earlier deletion.
            let told = kept.topic.partition(id.index).and_then(|it| told_directory(it, node.id));
            if told.is_none_or(|told| told == dir.directory_id())
                && (!checks_files || dir.has_kept(id).await.unwrap_or(false))
            {
                logs.push(DeletedLog {
                    index: id.index,
                    bytes: i64::try_from(log.bytes).unwrap_or(i64::MAX),
                    is_whole: log.is_whole,
                    ..DeletedLog::default()
                });
            }
        }
    }
    logs
}

/// Whether only a topic that can be undeleted has this name. Clients do not create such a topic by using it.
pub fn reserves(image: &Image, name: &str) -> bool {
    image.topics.named(name).is_none() && image.kept.undeletable_named(name).next().is_some()
}
