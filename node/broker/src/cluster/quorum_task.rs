//! Takes part in the metadata quorum, and has every shard follow its images, one after the other.

use super::quorum;
use super::{flushed_run, ignored_settings, image_changes};
use crate::broker::Broker;
use flowstone_base::node::{CONTROLLER_SHARD, Node};
use flowstone_base::references;
use flowstone_metadata::{ConfigResource, Delta, Image, MetadataRecord};
use flowstone_quorum::{Follower, MetadataQuorum, Published};
use flowstone_runtime::{deadline, now, sleep, spawn};
use flowstone_security::acls::Acls;
use flowstone_shard::shard::Shard;
use flowstone_types::Instant;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Opens the metadata log, and starts to take part in the quorum.
pub async fn start(
    broker: &Rc<Broker>,
    bootstrap: Vec<MetadataRecord>,
) -> anyhow::Result<MetadataQuorum> {
    let settings =
        quorum::settings(&broker.node, broker.security.tls.to_controllers.clone(), bootstrap);
    let quorum = MetadataQuorum::open(settings, &broker.store).await?;
    assert!(
        broker.quorum().replica.set(quorum.clone()).is_ok(),
        "a node opens its metadata log once"
    );
    // On a full disk, the metadata log takes all free space with its first record, and `quorum-state` then needs the reserve.
    broker.node.metadata_dir.keep_reserve().await;
    quorum.run(follower(broker));
    spawn(note_leader(Rc::clone(broker), quorum.clone()));
    spawn(load_acls(Rc::clone(broker), quorum.clone()));
    spawn(confirm_metadata(Rc::clone(broker), quorum.clone()));
    spawn(warn_of_ignored_settings(Rc::clone(broker), quorum.clone()));
    Ok(quorum)
}

/// How often changes of `kraft.version` and of the voters are looked for, which need no new leader.
const LOOK: Duration = Duration::from_millis(500);

/// Tells all shards whether this node is the active controller.
async fn note_leader(shard: Rc<Shard>, quorum: MetadataQuorum) {
    while !quorum.is_stopping() {
        shard.node.follows_quorum(&quorum);
        deadline(now().after(LOOK), quorum.leader_changed()).await;
    }
}

async fn warn_of_ignored_settings(broker: Rc<Broker>, quorum: MetadataQuorum) {
    quorum.caught_up().await;
    for text in ignored_settings::find(&broker.view.config(), &broker.view.image()) {
        warn!("{text}");
    }
}

/// Tells the log cleaner how recent the metadata is that all shards follow. Tombstones wait for that.
async fn confirm_metadata(shard: Rc<Shard>, quorum: MetadataQuorum) {
    let timeout_ms = shard.node.config.settings.quorum_fetch_timeout_ms.max(0) as u64;
    // A replaced leader of the quorum answers with outdated metadata until it resigns, after 1.5 times this timeout.
    let replaced_leader_max = Duration::from_millis(2 * timeout_ms);
    loop {
        let began = now();
        catch_up(&quorum, LOOK).await;
        if quorum.is_stopping() {
            return;
        }
        let as_of = if quorum.is_only_voter() { began } else { began.before(replaced_leader_max) };
        shard.node.status.cleaner.set_metadata_as_of(as_of);
    }
}

/// Waits until all shards follow the metadata that is committed now, or the node stops. It checks after each `pause`.
async fn catch_up(quorum: &MetadataQuorum, pause: Duration) {
    // The first response may have been under way for long. The request for the second one was sent after it.
    for _ in 0..2 {
        let asked = now();
        sleep(pause).await;
        while !quorum.has_caught_up_since(asked) && !quorum.is_stopping() {
            sleep(pause).await;
        }
    }
}

/// Waits until all shards follow the changes that the active controller has confirmed, as far as this node knows that controller.
/// That takes up to a second if the metadata does not change. Returns false if `until` comes first. Any shard may call this.
pub async fn wait_for_metadata(broker: &Rc<Broker>, until: Instant) -> bool {
    const PAUSE: Duration = Duration::from_millis(100);
    let wait = move |broker: &Rc<Broker>| {
        // The only voter confirms a change when all its shards follow the change.
        let quorum = broker.quorum().replica().filter(|it| !it.is_only_voter()).cloned();
        async move {
            let Some(quorum) = quorum else { return true };
            deadline(until, catch_up(&quorum, PAUSE)).await.is_some()
        }
    };
    broker.call(CONTROLLER_SHARD, wait).await
}

/// Enforces the cluster's ACLs once they are known. The image on disk may lack the last ones.
async fn load_acls(broker: Rc<Broker>, quorum: MetadataQuorum) {
    if broker.security.acls_state().is_some() {
        quorum.caught_up().await;
        let _paused = broker.quorum().pause_images().await;
        enforce_acls(&broker, &broker.view.image()).await;
    }
    broker.quorum().knows_acls.set(true);
    broker.quorum().acls_known.notify_all();
}

/// Waits until the cluster's ACLs are enforced.
pub async fn acls_known(broker: &Broker) {
    while !broker.quorum().knows_acls.get() {
        broker.quorum().acls_known.notified().await;
    }
}

/// Waits until this node enforces the ACLs that are committed now. Requests to the active controller may come before: it
/// decides as soon as it leads. Any shard may call this.
pub async fn acls_in_force(broker: &Rc<Broker>) {
    if broker.security.acls_state().is_none() {
        return; // There is no authorizer.
    }
    let wait = |broker: &Rc<Broker>| {
        let broker = Rc::clone(broker);
        async move {
            acls_known(&broker).await;
            if let Some(quorum) = broker.quorum().replica() {
                quorum.followed(quorum.committed_end()).await;
            }
        }
    };
    broker.call(CONTROLLER_SHARD, wait).await;
}

/// Enforces the ACLs of an image on all shards, if there is an authorizer.
async fn enforce_acls(shard: &Rc<Shard>, image: &Image) {
    let Some(before) = shard.security.acls() else { return };
    let acls = Acls::after(&before, &shard.node.config, image).await;
    let enforce = move |shard: Rc<Shard>| {
        shard.security.set_acls(Arc::clone(&acls));
        shard.replicas.outdate(); // Partitions that consumers have looked up may be closed to them now.
        async {}
    };
    shard.on_all(enforce).await;
    spawn(before.free());
}

fn follower(broker: &Rc<Broker>) -> Follower {
    let broker = Rc::clone(broker);
    Box::new(move |published| Box::pin(follow(Rc::clone(&broker), published)))
}

/// The futures of rare changes are boxed. Otherwise each image would allocate and copy their memory.
async fn follow(broker: Rc<Broker>, published: Published) {
    #[cfg(feature = "sim")]
    if let Some(watcher) = broker.quorum().image_watcher.get() {
        watcher(&published);
    }
    let _paused = broker.quorum().pause_images().await;
    if published.delta.acls && broker.quorum().knows_acls.get() {
        Box::pin(enforce_acls(&broker, &published.image)).await;
    }
    read_references(&broker.node, &published).await;
    let changes_brokers = !published.delta.brokers.is_empty();
    let is_one_leaving =
        published.image.brokers.values().any(|it| it.in_controlled_shutdown && !it.fenced);
    if broker.quorum().opens_logs.get() {
        flushed_run::follow(&broker, &published.image, &published.delta).await;
        take_over(&broker, published).await;
    } else {
        let watch = move |broker: Rc<Broker>| {
            let published = published.clone();
            async move { image_changes::watch(&broker, published) }
        };
        broker.on_all(watch).await;
    }
    if changes_brokers {
        broker.membership().brokers_changed.notify_all();
    }
    if is_one_leaving {
        // That broker may stop once the heartbeats of all others have reported this image.
        broker.membership().changed.notify_all();
    }
}

/// Reads what the dynamic configs of this broker refer to, if they have changed.
async fn read_references(node: &Node, Published { image, delta, .. }: &Published) {
    let own = [ConfigResource::all_brokers(), ConfigResource::broker(node.id)];
    if own.iter().any(|resource| delta.configs.contains(resource)) {
        let values = own.iter().filter_map(|it| image.configs.get(it)).flat_map(|it| it.values());
        let read = Box::pin(references::read(&node.config, values)).await;
        *node.status.references.lock().expect("no shard panics and lives") = read;
    }
}

/// Opens the logs of this broker, as the latest image has them. From now on, each new image changes them.
pub async fn open_logs(broker: &Rc<Broker>) {
    let paused = broker.quorum().pause_images().await;
    broker.quorum().opens_logs.set(true);
    let (image, offset) = broker.view.image_at();
    // The only node of a cluster leads its partitions after a crash anyway.
    if broker.membership().beats.get() {
        flushed_run::begin(broker, &image).await;
    }
    let delta = Arc::new(Delta::between(&Image::default(), &image));
    take_over(broker, Published { image, delta, offset, is_snapshot: false }).await;
    drop(paused);
    let opened = |broker: Rc<Broker>| async move {
        if let Some(opened) = broker.replicas.first_opening.take() {
            opened.await;
        }
    };
    broker.on_all(opened).await;
}

async fn take_over(broker: &Rc<Broker>, published: Published) {
    let take_over = move |broker: Rc<Broker>| {
        let published = published.clone();
        async move { image_changes::take_over(&broker, published).await }
    };
    broker.on_all(take_over).await;
}
