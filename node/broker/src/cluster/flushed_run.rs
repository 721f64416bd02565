//! The file `flowstone-flushed`, which shows after a crash that this broker has lost no replicated record.
//!
//! Kafka's controller distrusts every replica of a crashed broker (KIP-966), because Kafka does not flush. With this file, the next
//! process tells the controller which replicas were flushed. They stay eligible to lead.
//!
//! Invariant: a topic is listed in the file, or the file is gone, before a log of that topic has a weaker durability. The
//! images do not wait for a disk that hangs. Such a topic stays flushed meanwhile.
//!
//! The file is in the metadata directory, and cannot show that another log directory is intact. So it lists those directories,
//! and each of them gets a copy at the start of the run.

use super::image_changes;
use super::membership::FlushedRun;
use crate::broker::Broker;
use flowstone_config::Durability;
use flowstone_log::names;
use flowstone_metadata::{ConfigResource, Delta, Image, Topic};
use flowstone_runtime::{deadline, fs, now, spawn};
use flowstone_shard::shard::Shard;
use flowstone_store::{Action, LogDir, StorageError, is_cut_allowed};
use flowstone_types::{Uuid, is_internal_topic};
use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{error, info, warn};

/// The file's first line. The broker epoch follows, and then the ids of the topics with a weaker durability, and of the
/// other log directories. Flowstone 0.5.0 lists no directories, and takes their ids for unknown topics.
const VERSION: &str = "0";
const KEY: &str = "flowstone.durability";
/// How long an image waits for the file. With its wait for new logs, that is less than the controller takes for old metadata.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(250);

fn path(shard: &Shard) -> PathBuf {
    shard.node.metadata_dir.path().join(names::FLUSHED)
}

/// Removes the file if one of the node's log directories may lack flushed records. `dirs` has their paths and ids.
///
/// Call this before the directories are opened. That removes the evidence, and this start may end before the broker registers.
pub async fn remove_if_refuted(metadata_dir: &Path, dirs: Vec<(&Path, Uuid)>) -> io::Result<()> {
    let ids = dirs.iter().map(|(_, id)| *id).collect();
    let run = read_in(metadata_dir, &ids).await;
    let expected = last_use(metadata_dir).await;
    for (dir, id) in dirs {
        if is_cut_allowed(dir).await {
            return remove(metadata_dir).await;
        }
        // An added directory is not listed. A file that lists its own directory is a copy, which may lack topics.
        let is_listed = run.as_ref().is_some_and(|run| run.dirs.contains(&id));
        if is_listed && (dir == metadata_dir || last_use(dir).await != expected) {
            warn!(
                "{} and {} were not left by the same shutdown or crash, so one may be an older copy: the replicas of this broker are not eligible to lead until they are in sync",
                dir.display(),
                metadata_dir.display()
            );
            return remove(metadata_dir).await;
        }
    }
    Ok(())
}

/// The broker epoch of the last run in a log directory, and the marker of that run's clean shutdown.
async fn last_use(dir: &Path) -> (Option<i64>, Option<Vec<u8>>) {
    let marker = fs::read(&dir.join(names::CLEAN_SHUTDOWN)).await.ok();
    (read_in(dir, &BTreeSet::new()).await.map(|run| run.epoch), marker)
}

async fn read_in(dir: &Path, dir_ids: &BTreeSet<Uuid>) -> Option<FlushedRun> {
    decode(&fs::read(&dir.join(names::FLUSHED)).await.ok()?, dir_ids)
}

/// Reads what the last process has left. A file that cannot be read shows nothing. Neither the file nor a clean shutdown counts
/// if a log may be truncated at its damage: as a leader, that log would make the intact replicas drop their records too.
pub async fn read(broker: &Broker) {
    for dir in &broker.node.dirs {
        if dir.may_cut_a_log().await {
            warn!(
                "{} has a file {}: the replicas of this broker are not eligible to lead until they are in sync",
                dir.path().display(),
                names::CUT_ALLOWED
            );
            broker.membership().may_lack_records.set(true);
            return;
        }
    }
    let ids = broker.node.dirs.iter().map(LogDir::directory_id).collect();
    let run = read_in(broker.node.metadata_dir.path(), &ids).await;
    broker.membership().last_run.replace(run);
}

/// Writes the file for this run. The broker is registered, and opens its logs by this image next.
pub async fn begin(broker: &Rc<Broker>, image: &Image) {
    let node = &broker.node;
    let is_other = |dir: &&LogDir| dir.path() != node.metadata_dir.path();
    let online = node.dirs.iter().filter(|dir| dir.failure().is_none());
    let others: Vec<_> = online.filter(is_other).collect();
    let except = weak_topics(image, image.topics.iter());
    let dirs = others.iter().map(|dir| dir.directory_id()).collect();
    let run = FlushedRun { epoch: node.broker_epoch(), except, dirs };
    let run = is_default_flushed(broker, image).then_some(run);
    if let Some(run) = &run {
        for dir in others {
            Box::pin(store_copy(dir, run)).await;
        }
    }
    broker.membership().wanted_run.replace(run.clone());
    store(broker, run).await;
    tell_shards(broker).await;
    spawn(keep_current(Rc::clone(broker)));
}

/// Has the file updated, before the logs follow a new image. Images are paused.
pub async fn follow(broker: &Broker, image: &Image, delta: &Delta) {
    if delta.configs.is_empty() && delta.topics_created.is_empty() {
        return;
    }
    let membership = broker.membership();
    let Some(mut run) = membership.wanted_run.borrow().clone() else { return };
    let wanted = if is_default_flushed(broker, image) {
        let changed = delta.configs.iter().filter_map(|it| image.topics.named(&it.name));
        let created = delta.topics_created.iter().filter_map(|id| image.topics.with_id(*id));
        let weak = weak_topics(image, changed.chain(created));
        if weak.is_subset(&run.except) {
            return;
        }
        run.except
            .retain(|id| image.topics.with_id(*id).is_some() || image.kept.with_id(*id).is_some());
        run.except.extend(weak);
        Some(run)
    } else {
        None
    };
    membership.wanted_run.replace(wanted);
    membership.run_changed.notify_all();
    let until = now().after(WRITE_WAIT_MAX);
    while !is_current(broker) {
        if deadline(until, membership.run_changed.notified()).await.is_none() {
            info!(
                "topics with a weaker {KEY} stay flushed until {} is updated",
                path(broker).display()
            );
            return;
        }
    }
    tell_shards(broker).await;
}

fn is_current(broker: &Broker) -> bool {
    let membership = broker.membership();
    *membership.this_run.borrow() == *membership.wanted_run.borrow()
}

/// The one task that updates the file. It ends once the file is gone.
async fn keep_current(broker: Rc<Broker>) {
    let membership = broker.membership();
    while membership.this_run.borrow().is_some() {
        if is_current(&broker) {
            membership.run_changed.notified().await;
            continue;
        }
        let wanted = membership.wanted_run.borrow().clone();
        store(&broker, wanted).await;
        membership.run_changed.notify_all();
        // No partition is on its way to another shard meanwhile.
        let _paused = broker.quorum().pause_images().await;
        tell_shards(&broker).await;
    }
}

/// Lets the logs have the durability that the file allows. Images are paused.
async fn tell_shards(broker: &Broker) {
    let except = broker.membership().this_run.borrow().as_ref().map(|run| run.except.clone());
    let tell = move |broker: Rc<Broker>| {
        image_changes::allow_unflushed(&broker, except.as_ref());
        ready(())
    };
    broker.on_all(tell).await;
}

fn is_weak(image: &Image, resource: &ConfigResource) -> bool {
    image.config(resource, KEY).is_some_and(|value| !value.trim().eq_ignore_ascii_case("flushed"))
}

/// Whether no layer of the broker's configuration has a weaker durability.
fn is_default_flushed(shard: &Shard, image: &Image) -> bool {
    shard.node.config.topic(None).durability == Durability::Flushed
        && !is_weak(image, &ConfigResource::all_brokers())
        && !is_weak(image, &ConfigResource::broker(shard.node.id))
}

/// Whether a topic of a user is flushed. Without such topics, whether a new one would be.
pub fn has_flushed_topics(shard: &Shard, image: &Image) -> bool {
    let is_default = shard.view.config().topic(None).durability == Durability::Flushed;
    let is_flushed = |topic: &Arc<Topic>| {
        let resource = ConfigResource::topic(&topic.name);
        image.config(&resource, KEY).map_or(is_default, |_| !is_weak(image, &resource))
    };
    let mut topics = image.topics.iter().filter(|it| !is_internal_topic(&it.name)).peekable();
    if topics.peek().is_some() { topics.any(is_flushed) } else { is_default }
}

fn weak_topics<'a>(image: &Image, topics: impl Iterator<Item = &'a Arc<Topic>>) -> BTreeSet<Uuid> {
    let weak = topics.filter(|topic| is_weak(image, &ConfigResource::topic(&topic.name)));
    weak.map(|topic| topic.id).collect()
}

/// Writes the file. Removes it for `None`, and if it cannot be written.
async fn store(broker: &Broker, mut run: Option<FlushedRun>) {
    let path = path(broker);
    if let Some(text) = run.as_ref().map(encode)
        && let Err(error) = fs::write_atomic(&path, text.into_bytes()).await
    {
        warn!(%error, "cannot write {}: after a crash, the replicas of this broker are not eligible to lead", path.display());
        run = None;
    }
    if run.is_none()
        && let Err(error) = remove(broker.node.metadata_dir.path()).await
    {
        error!(%error, "cannot remove {}: remove it before the next start", path.display());
    }
    if run.is_none() {
        broker.membership().wanted_run.replace(None);
    }
    broker.membership().this_run.replace(run);
}

/// Writes the copy for another log directory. It replaces that of the last run, so it may use the reserve.
async fn store_copy(dir: &LogDir, run: &FlushedRun) {
    let path = dir.path().join(names::FLUSHED);
    let write = async || {
        let written = fs::write_atomic(&path, encode(run).into_bytes()).await;
        written.map_err(StorageError::io(Action::Write, &path))
    };
    if let Err(error) = dir.with_reserve(write).await {
        warn!(%error, "cannot write {}: after a crash, the replicas of this broker are not eligible to lead", path.display());
    }
}

/// Removes the file from stable storage, if it exists.
async fn remove(metadata_dir: &Path) -> io::Result<()> {
    match fs::remove_file(&metadata_dir.join(names::FLUSHED)).await {
        Ok(()) => fs::sync_dir(metadata_dir).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn encode(run: &FlushedRun) -> String {
    let lines = [VERSION.to_owned(), run.epoch.to_string()].into_iter();
    let ids = run.except.iter().chain(&run.dirs);
    lines.chain(ids.map(Uuid::to_string)).map(|line| line + "\n").collect()
}

/// The file does not mark which ids are directories. So an id counts as a topic unless it is in `dir_ids`.
fn decode(bytes: &[u8], dir_ids: &BTreeSet<Uuid>) -> Option<FlushedRun> {
    let mut lines = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.lines();
    lines.next().filter(|version| *version == VERSION)?;
    let epoch = lines.next()?.parse().ok()?;
    let ids: Vec<Uuid> = lines.map(|id| id.parse().ok()).collect::<Option<_>>()?;
    let (dirs, except) = ids.into_iter().partition(|id| dir_ids.contains(id));
    Some(FlushedRun { epoch, except, dirs })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_file_of_this_version_is_believed() {
        let run = FlushedRun { epoch: 42, except: [Uuid(7)].into(), dirs: [Uuid(6)].into() };
        let dir_ids = [Uuid(5), Uuid(6)].into();
        let text = "0\n42\nAAAAAAAAAAAAAAAAAAAABw\nAAAAAAAAAAAAAAAAAAAABg\n";
        assert_eq!((&*encode(&run), decode(text.as_bytes(), &dir_ids)), (text, Some(run)));
        for wrong in ["", "0\n4", "1\n42\n", "0\n42\nAAAA\n"] {
            assert_eq!(decode(wrong.as_bytes(), &dir_ids), None, "{wrong:?}");
        }
    }
}
