//! Applies a new image to a shard: opens, leads, follows, reconfigures, closes and deletes its replicas.
//!
//! Images come one after the other. First, all replicas that are open follow the new one, which takes no time. Then logs
//! are deleted and opened. So a new topic can usually be written to as soon as the client that created it gets its answer,
//! and a new leader does not wait for the logs of other partitions.

use super::controller_link;
use super::cordons;
use super::hand_overs;
use super::stalls::silent_followers;
use crate::broker::Broker;
use crate::daemon::log_filter;
use crate::network::connected;
use flowstone_base::node::{CONTROLLER_SHARD, Node};
use flowstone_base::settings;
use flowstone_controller::told_directory;
use flowstone_metadata::{ConfigResource, Delta, Image, Partition as Told, ResourceKind, Topic};
use flowstone_quorum::Published;
use flowstone_replicas::partition::Partition;
use flowstone_replicas::replicas::{self, is_assigned};
use flowstone_replicas::replication;
use flowstone_replicas::replication::context::Context;
use flowstone_replicas::traffic::add;
use flowstone_runtime::local::{Semaphore, oneshot};
use flowstone_runtime::{deadline, now, spawn, wall_clock, yield_now};
use flowstone_shard::shard::Shard;
use flowstone_store::StorageError;
use flowstone_types::{PartitionId, Uuid};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// Logs that one shard opens at a time: enough to keep a disk's queue full.
const LOGS_AT_ONCE: usize = 64;

/// Opening logs is reported if it takes longer than this, and again after each such interval.
const TELL_AFTER: Duration = Duration::from_secs(1);

/// How long the next image may wait for new logs. It may have new leaders.
const OPENING_WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for a broker that is the only one. It has no other leaders, but perhaps another disk.
const OPENING_ALONE_MAX: Duration = Duration::from_secs(10);

/// A log to open, and whether its replica was assigned to this broker since it started.
type ToOpen = (PartitionId, bool);

/// Applies a new image. Returns once the shard's replicas follow it. Slow logs are opened in the background, and all logs
/// are deleted there. A log that cannot be opened is reported and left out.
pub async fn take_over(broker: &Rc<Broker>, published: Published) {
    let image = Arc::clone(&published.image);
    let delta = Arc::clone(&published.delta);
    let starts = !broker.replicas.follow_images.get();
    let before = broker.view.image();
    // Such a snapshot may be from a repair of the metadata. What it lacks was not deleted, so no log must follow it.
    // That holds too if this process has registered with the repaired controllers before it got their snapshot.
    let epoch_in = |image: &Image| image.brokers.get(&broker.node.id).map(|it| it.broker_epoch);
    let is_same_registration = epoch_in(&image).is_some_and(|it| Some(it) == epoch_in(&before));
    if published.is_snapshot && !starts && !is_same_registration {
        cease(broker);
    }
    watch(broker, published);
    let to_open = follow(broker, &before, &image, &delta);
    let deleted = delta.topics_deleted.values().map(|topic| &topic.name);
    broker.replicas.deleted_topics.remember(deleted, now());
    for topic in delta.topics_deleted.values() {
        delete_logs(broker, topic);
    }
    // The offsets of a deleted topic stay while it can be undeleted, and no new topic has its name.
    let created = delta.topics_created.iter().filter_map(|id| image.topics.with_id(*id));
    let replaced = created.flat_map(|topic| image.kept.undeletable_named(&topic.name));
    let mut ended = image.kept.ended_since(&before.kept).into_iter().chain(replaced);
    if let Some(id) = ended.find(|id| image.topics.with_id(*id).is_none()) {
        broker.coordinators().groups.topic_deleted(id);
    }
    if to_open.is_empty() {
        return;
    }
    let (done, opened) = oneshot();
    let opening = Rc::clone(broker);
    spawn(async move {
        open_logs(&opening, to_open).await;
        let _ = done.send(()); // The caller may have gone on.
    });
    if starts {
        // Who starts the node waits for it. Meanwhile, new images come.
        broker.replicas.first_opening.set(Some(opened));
    } else {
        let is_alone = image.brokers.len() == 1;
        let wait = if is_alone { OPENING_ALONE_MAX } else { OPENING_WAIT_MAX };
        deadline(now().after(wait), opened).await;
    }
}

/// Notes a new image, and its configs. No replica follows it.
pub fn watch(broker: &Rc<Broker>, published: Published) {
    let Published { image, delta, offset, .. } = published;
    let before = broker.view.image();
    let is_new =
        |&(topic, index): &(_, _)| before.topics.partition(PartitionId { topic, index }).is_none();
    let topics_changed = !delta.topics_created.is_empty() || !delta.topics_deleted.is_empty();
    let has_new_partitions = delta.partitions.iter().any(is_new);
    if topics_changed || delta.acls || has_new_partitions {
        broker.view.topics_changed_at.set(offset);
    }
    if !delta.configs.is_empty() {
        broker.view.configs_changed_at.set(offset);
    }
    if delta.scram || delta.delegation_tokens {
        connected::end_for_deleted_credentials(broker, &before, &image);
    }
    broker.new_logs.follow(has_new_partitions.then_some(before));
    broker.lost_coordinators.follow(&image, now());
    broker.view.set_image(Arc::clone(&image), offset);
    broker.replicas.outdate();
    if !delta.topics_created.is_empty() {
        broker.pending_topics().changed.notify_all();
    }
    let own = ConfigResource::broker(broker.node.id);
    if delta.configs.contains(&own) || delta.configs.contains(&ConfigResource::all_brokers()) {
        reconfigure(broker, &image);
    } else {
        let topics = delta.configs.iter().filter(|it| it.kind == ResourceKind::Topic);
        for topic in topics.filter_map(|it| image.topics.named(&it.name)) {
            reconfigure_topic(broker, topic);
        }
    }
    if delta.configs.contains(&own) {
        broker.security.tls.outdate();
    }
    if delta.client_quotas {
        broker.quotas.change(offset);
    }
    for topic in delta.topics_deleted.values() {
        broker.view.forget_topic(topic.id);
        broker.metrics.topic_deleted(topic.id);
    }
}

/// Lets the open replicas of this shard follow the image, which comes after `before`. Returns those that are not open.
///
/// Images from before the registration of this process say what an earlier process led. They change nothing here. After
/// that, another process may register with the same node id, if this one was not heard for long. Then this one ends.
fn follow(broker: &Rc<Broker>, before: &Image, image: &Arc<Image>, delta: &Delta) -> Vec<ToOpen> {
    let node = &broker.node;
    let replicas = &broker.replicas;
    if broker.membership().is_replaced.get() {
        return Vec::new();
    }
    let is_first = !replicas.follow_images.get();
    match whose(image, node) {
        Registration::Own => replicas.follow_images.set(true),
        Registration::None if is_first => return Vec::new(),
        Registration::None => {} // It was unregistered. It leads nothing until it has registered again.
        Registration::Other => {
            if !is_first {
                cease(broker);
            }
            return Vec::new();
        }
    }
    if is_first {
        start_replication(broker);
        spawn(silent_followers::watch(Rc::clone(broker)));
        spawn(open_hurried(Rc::clone(broker)));
    }
    let is_changed = |id: &PartitionId| delta.partitions.contains(&(id.topic, id.index));
    let ids: Vec<PartitionId> = if is_first || delta.brokers.contains(&node.id) {
        let topics = image.topics.iter();
        let all = topics.flat_map(|topic| {
            topic.partitions().map(|(index, _)| PartitionId { topic: topic.id, index })
        });
        all.filter(|id| is_changed(id) || is_assigned(image, *id, node.id)).collect()
    } else {
        delta
            .partitions
            .iter()
            .map(|(topic, index)| PartitionId { topic: *topic, index: *index })
            .collect()
    };
    let mut to_open = Vec::new();
    for id in ids.into_iter().filter(|id| broker.owners.of(*id) == broker.index) {
        let Some(told) = image.topics.partition(id) else { continue };
        let open = replicas.find(id);
        if let Some(partition) = &open {
            hand_overs::report_if_missed(node, partition, told.leader);
        }
        match open {
            Some(partition) if told.replicas.contains(&node.id) => {
                apply(broker, &partition, told, image);
            }
            Some(_) => remove(broker, id),
            None if told.replicas.contains(&node.id) => {
                let is_new = !is_first && !is_assigned(before, id, node.id);
                to_open.push((id, is_new));
            }
            None => {}
        }
    }
    if !delta.brokers.is_empty() {
        // Also those that lead only once their log is truncated.
        for partition in replicas.all() {
            partition.brokers_changed(image);
        }
    }
    hand_overs::begin(broker, image, delta);
    broker.coordinators().follow(&broker.replicas);
    to_open
}

fn start_replication(broker: &Rc<Broker>) {
    let context = Context {
        base: Rc::clone(&broker.base),
        replicas: Rc::clone(&broker.replicas),
        to_brokers: broker.security.tls.to_brokers.clone(),
        responses: Rc::clone(&broker.connections.memory.from_leaders),
    };
    let asking = Rc::clone(broker);
    let leading = Rc::clone(broker);
    let alter_partition = async move |request| controller_link::ask(&asking, request).await;
    replication::start(context, alter_partition, move || {
        leading.coordinators().follow(&leading.replicas);
    });
}

/// Lets an open replica follow the image. If the image has another log directory for it, the controller must be told.
fn apply(shard: &Shard, partition: &Partition, told: &Arc<Told>, image: &Arc<Image>) {
    let me = shard.node.id;
    partition.apply(me, told, image);
    if told_directory(told, me) != Some(partition.log.directory_id()) {
        shard.replicas.work.place(partition.id);
    }
}

/// Whose registration an image has for this node id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Registration {
    None,
    /// That of this process.
    Own,
    /// That of another process.
    Other,
}

fn whose(image: &Image, node: &Node) -> Registration {
    match image.brokers.get(&node.id) {
        None => Registration::None,
        Some(broker) if broker.incarnation_id == node.incarnation => Registration::Own,
        Some(_) => Registration::Other,
    }
}

/// Closes all replicas of the shard, because this process has lost its registration. Nothing is acknowledged any more.
fn cease(broker: &Broker) {
    broker.coordinators().resign();
    let all = broker.replicas.all();
    close(broker, all.iter().map(|partition| partition.id));
    broker.membership().is_replaced.set(true);
    broker.membership().changed.notify_all();
}

/// Closes a replica that moved to another broker, and deletes its log.
fn remove(broker: &Rc<Broker>, id: PartitionId) {
    for partition in close(broker, std::iter::once(id)) {
        broker.coordinators().give_up(id);
        info!(
            topic = &*partition.topic,
            partition = id.index,
            "deleting a replica that was reassigned to another broker"
        );
        delete_log(broker, partition);
    }
}

/// Deletes the log of a closed replica in the background, since disks may be slow.
fn delete_log(shard: &Rc<Shard>, partition: Rc<Partition>) {
    shard.replicas.hold(partition.id);
    let shard = Rc::clone(shard);
    spawn(async move {
        let log = (*partition.log).clone();
        shard.replicas.delete(shard.node.id, &shard.store, &shard.view, partition.id, log).await;
    });
}

/// Closes replicas. Their counters stay in the totals.
fn close(shard: &Shard, ids: impl Iterator<Item = PartitionId>) -> Vec<Rc<Partition>> {
    let closed = shard.replicas.close(ids, &shard.view.image());
    // Before the first wait: a scrape must find each partition's totals here or there.
    for partition in &closed {
        shard.metrics.departed(partition.traffic.totals());
    }
    closed
}

async fn open_logs(broker: &Rc<Broker>, logs: Vec<ToOpen>) {
    let places = Semaphore::new(LOGS_AT_ONCE);
    let began = now();
    let mut told = now();
    let count = logs.len();
    for (id, is_new) in &logs {
        broker.replicas.to_open.add(*id, *is_new);
    }
    for (done, (id, _)) in logs.into_iter().enumerate() {
        let place = places.acquire().await;
        let Some(is_new) = broker.replicas.to_open.take(id) else { continue };
        let opening = Rc::clone(broker);
        spawn(async move {
            open_log(&opening, id, is_new).await;
            drop(place);
        });
        if now().since(told) > TELL_AFTER {
            told = now();
            info!(shard = broker.index, opened = done, of = count, "opening logs");
        }
    }
    let mut all = Vec::with_capacity(LOGS_AT_ONCE);
    while all.len() < LOGS_AT_ONCE {
        all.push(places.acquire().await); // Each permit comes back when its log is open.
    }
    if now().since(began) > TELL_AFTER {
        info!(shard = broker.index, opened = count, took = ?now().since(began), "opened logs");
    }
}

/// Opens the logs that writes wait for, before their turn.
async fn open_hurried(broker: Rc<Broker>) {
    let places = Semaphore::new(LOGS_AT_ONCE);
    loop {
        let id = broker.replicas.to_open.next_hurried().await;
        if broker.replicas.to_open.has(id) {
            let place = places.acquire().await;
            let opening = Rc::clone(&broker);
            spawn(async move {
                if let Some(is_new) = opening.replicas.to_open.take(id) {
                    open_log(&opening, id, is_new).await;
                }
                drop(place);
            });
            yield_now().await; // The log waits for its disk now.
        }
        broker.store.hurry(id);
    }
}

async fn open_log(broker: &Broker, id: PartitionId, is_new: bool) {
    // Two images may have queued this log. Then it is open by now, and may have moved.
    broker.owners.settled(std::iter::once(id)).await;
    if !broker.owners.is_here(id) {
        return;
    }
    let node = &broker.node;
    let store = &broker.store;
    let view = &broker.view;
    let replicas = &broker.replicas;
    let before = view.settings(id.topic).ok();
    let opened = replicas.open(node.id, store, view, id, is_new).await;
    broker.new_logs.opened.notify_all(); // The requests continue after this function, which does not wait again.
    let Some(partition) = opened else { return };
    node.status.users.begin(id.topic, wall_clock());
    let is_same = |now| before.is_some_and(|before| Rc::ptr_eq(&before, &now));
    if !view.settings(id.topic).is_ok_and(is_same) {
        reconfigure_partition(broker, &partition);
    }
    // Images that came meanwhile have left it out.
    let image = view.image();
    if let Some(told) = image.topics.partition(id)
        && whose(&image, node) != Registration::Other
    {
        apply(broker, &partition, told, &image);
        broker.coordinators().follow(&broker.replicas);
        if let Some(epoch) = replicas.take_step_down(id) {
            partition.prepare_to_step_down(epoch, now()).await;
        }
    }
}

/// Opens the logs that failed before for lack of disk space or file descriptors.
pub async fn retry_offline(broker: &Rc<Broker>) {
    let again = broker.replicas.to_be_tried_again(&broker.view.image(), broker.node.id);
    if !again.is_empty() {
        open_logs(broker, again.into_iter().map(|id| (id, false)).collect()).await;
    }
}

/// Closes the replicas of a deleted topic, and deletes their logs.
fn delete_logs(broker: &Rc<Broker>, topic: &Topic) {
    let ids = topic.partitions().map(|(index, _)| PartitionId { topic: topic.id, index });
    for partition in close(broker, ids) {
        delete_log(broker, partition);
    }
    broker.coordinators().topic_deleted(topic.id);
}

/// Applies the dynamic broker configs of an image to the logs.
fn reconfigure(broker: &Broker, image: &Image) {
    let problems = broker.view.reconfigure(&broker.node, image);
    add(&broker.metrics.metadata_problems, problems.len() as u64);
    let is_repair_pending = broker.view.config().settings.repair_pending;
    let was_repair_pending = broker.replicas.work.saves_truncated.replace(is_repair_pending);
    if broker.index == CONTROLLER_SHARD {
        match (was_repair_pending, is_repair_pending) {
            (false, true) => warn!(
                "the metadata was repaired: retention, compaction and the removal of deleted topics wait for `flowstone metadata confirm`"
            ),
            (true, false) => info!("the repair of the metadata is confirmed"),
            _ => {}
        }
        broker.node.status.throttles.configure(&broker.view.config());
        let cleaner = settings::cleaner(&broker.view.config().settings, &broker.node.memory);
        broker.node.status.cleaner.reconfigure(cleaner);
        log_filter::change(&broker.view.config().settings.log_filter);
        cordons::apply(&broker.node.dirs, &broker.view.config());
        broker.membership().changed.notify_all(); // The next heartbeat names the cordoned directories.
        for text in problems {
            warn!("a dynamic broker config is ignored: {text}");
        }
    }
    broker.connections.counts.limits_changed();
    let expiration = broker.view.config().settings.producer_id_expiration_ms;
    broker.store.expire_producers_after(i64::from(expiration));
    for partition in broker.replicas.all() {
        reconfigure_partition(broker, &partition);
    }
}

/// Lets only these topics have a weaker durability, or all for `None`.
pub fn allow_unflushed(shard: &Shard, topics: Option<&BTreeSet<Uuid>>) {
    let Some(before) = shard.view.unflushed_topics.replace(topics.cloned()) else { return };
    let image = shard.view.image();
    let added: Vec<_> = match topics {
        Some(ids) => ids.difference(&before).filter_map(|id| image.topics.with_id(*id)).collect(),
        None => image.topics.iter().collect(),
    };
    for topic in added {
        reconfigure_topic(shard, topic);
    }
}

/// Applies the configs of one topic. Those of the others are not looked at, because there may be thousands.
fn reconfigure_topic(shard: &Shard, topic: &Topic) {
    shard.view.forget_topic(topic.id);
    let ids = topic.partitions().map(|(index, _)| PartitionId { topic: topic.id, index });
    for partition in ids.filter_map(|id| shard.replicas.find(id)) {
        reconfigure_partition(shard, &partition);
    }
}

fn reconfigure_partition(shard: &Shard, partition: &Rc<Partition>) {
    if let Ok(settings) = shard.view.settings(partition.id.topic) {
        if shard.replicas.lacks_store_for(&settings) {
            return partition.log.take_offline(&StorageError::Tiered);
        }
        let is_turned_on = settings.log.is_tiered && !partition.log.config().is_tiered;
        partition.log.reconfigure(Arc::clone(&settings.log));
        partition.reconfigure(replicas::rules(&shard.view, &settings));
        partition.throttle(shard.node.id, &settings);
        let was_turned_off = partition.remote().is_some();
        partition.follow_tiering(shard.replicas.tier.as_ref(), &settings);
        if let Some(remote) = partition.remote().filter(|_| is_turned_on) {
            remote.turned_on(was_turned_off);
        }
    }
}
