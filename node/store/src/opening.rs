//! Opens a log: finds its directory, checks which topic that directory belongs to, and loads it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use flowstone_log::compaction::Checkpoint;
use flowstone_log::scheduling::Class;
use flowstone_log::writer::Cursor;
use flowstone_log::{Log as Core, Opened, names};
use flowstone_runtime::local::{Permit, Semaphore, oneshot};
use flowstone_runtime::{fs, random_bytes, sleep, wall_clock};
use flowstone_types::{Offset, PartitionId};

use crate::cleaning::{Cleaning, Tombstones};
use crate::config::{LogSpec, Whereabouts};
use crate::dir::{CheckpointOffsets, Claim, LogDir};
use crate::error::{Action, StorageError};
use crate::home::{self, Owner};
use crate::load;
use crate::log::{Log, OpenLog, OpenLogState, Watcher};
use crate::read::DamageLines;
use crate::store::{Shard, Store};

/// How often an open checks whether the log of a deleted topic is gone.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A log's partition and its directory.
pub(crate) struct Identity {
    pub dir: usize,
    pub path: PathBuf,
    pub topic: Arc<str>,
    pub id: PartitionId,
}

impl Store {
    /// Opens a log. Creates its directory, or loads or recovers the existing one. A directory of
    /// another topic with the same name is renamed as stray. If that topic's log is still being
    /// deleted, this waits. Any number of opens may be requested at once, but only a few run at a
    /// time.
    pub async fn open(&self, spec: LogSpec, watcher: Rc<dyn Watcher>) -> Result<Log, StorageError> {
        self.open_for(spec, watcher, false).await
    }

    /// As `open`, but the log gets its own committer without a journal, so its commits never wait
    /// for other logs. The metadata log needs that, because elections depend on its commits.
    pub async fn open_apart(
        &self,
        spec: LogSpec,
        watcher: Rc<dyn Watcher>,
    ) -> Result<Log, StorageError> {
        self.open_for(spec, watcher, true).await
    }

    /// Lets a log that waits for its turn to be opened go before the others.
    pub fn hurry(&self, id: PartitionId) {
        if let Some(waiting) = self.0.to_open.borrow_mut().remove(&id) {
            let _ = waiting.send(()); // Its turn may have come.
        }
    }

    async fn open_for(
        &self,
        spec: LogSpec,
        watcher: Rc<dyn Watcher>,
        is_apart: bool,
    ) -> Result<Log, StorageError> {
        let shard = &self.0;
        let topic = Arc::clone(&spec.topic);
        let id = spec.id;
        // Claim the directory before waiting for a turn. The topic may be deleted meanwhile, and
        // the next topic of this name then waits for this log.
        let at = loop {
            while shard.config.dirs.iter().any(|dir| dir.has_other_topic_open(&topic, id)) {
                if shard.closed.get() {
                    return Err(StorageError::Closed);
                }
                sleep(DELETION_POLL_INTERVAL).await;
            }
            shard.finish_switch(&spec).await?;
            let at = shard.dir_of(&spec).await?;
            match shard.config.dirs[at].claim(&topic, id) {
                Claim::Granted => break at,
                Claim::Open => return Err(StorageError::AlreadyOpen(shard.home(at, &topic, id))),
                Claim::Awaits => {}
            }
        };
        let opened = self.open_at(at, shard.home(at, &topic, id), spec, watcher, is_apart).await;
        if opened.is_err() {
            shard.config.dirs[at].release(&topic, id.index);
        }
        opened
    }

    async fn open_at(
        &self,
        at: usize,
        path: PathBuf,
        spec: LogSpec,
        watcher: Rc<dyn Watcher>,
        is_apart: bool,
    ) -> Result<Log, StorageError> {
        let shard = &self.0;
        let dir = &self.0.config.dirs[at];
        let LogSpec { topic, id, config, leader_epoch, whereabouts } = spec;
        shard.committers[at].journal.release_deleted(id, || !shard.closed.get()).await?;
        let (_permit, class) = shard.turn_to_open(at, id).await;
        let _opening = dir.progress().opening();
        if shard.closed.get() {
            return Err(StorageError::Closed);
        }
        if let Some(error) = dir.failure() {
            return Err(error);
        }
        if let Some(error) = dir.not_redone(&topic, id) {
            return Err(error);
        }
        let is_undeleted = shard.bring_back(at, &topic, id).await?;
        let may_be_needed = is_undeleted || whereabouts.may_be_needed();
        let exists = shard.take_home(at, &topic, id, may_be_needed).await?;
        let stored =
            if exists { dir.offsets(&topic, id.index) } else { CheckpointOffsets::default() };
        let load::Loaded { opened, cursor, unstored, is_stored, gave_up, cleaned, tombstones } =
            if exists {
                let CheckpointOffsets { recovery_point, start, high_watermark } = stored;
                let found = load::Found {
                    path: &path,
                    direct: shard.config.direct_io,
                    clean: dir.is_clean(&topic, id.index),
                    distrusted: dir.is_distrusted(),
                    recovery_point,
                    start: start.unwrap_or(Offset::ZERO),
                    is_start_shared: start.is_some() && watcher.is_replicated(),
                    high_watermark,
                    config: &config,
                };
                let loaded = dir.with_reserve(|| Box::pin(load::load(&found))).await;
                if let Err(StorageError::DamagedLog { known, .. }) = loaded {
                    dir.held(&topic, id.index, known);
                    if let Err(error) = dir.checkpoint().await {
                        tracing::warn!(%error, "offset checkpoints not written: next attempt at the next checkpoint");
                    }
                }
                loaded?
            } else {
                let _place = match class {
                    Class::Background => Some(shard.disks[at].creating.acquire().await),
                    _ => None,
                };
                home::create(dir, &path, &topic, id.index, id.topic, class).await?;
                let opened = Opened::empty(wall_clock());
                let cursor = Cursor::new(Offset::ZERO);
                let unstored = Vec::new();
                let cleaned = Checkpoint::default();
                load::Loaded {
                    opened,
                    cursor,
                    unstored,
                    is_stored: true,
                    gave_up: false,
                    cleaned,
                    tombstones: Tombstones::none_removed(),
                }
            };
        if let Some(error) = dir.failure() {
            return Err(error);
        }
        if shard.closed.get() {
            return Err(StorageError::Closed);
        }
        // The log counts as recovered only now. The results of the recovery are in memory until a
        // clean shutdown of the open log stores them.
        dir.recovered(&topic, id.index);
        // Only committed records are deleted or compacted.
        let committed = opened.local_start.max(cleaned.first_dirty);
        let stored_high_watermark = stored.high_watermark.max(committed).min(opened.end);
        // The seed is the same on all replicas, so that their segments end at the same offsets.
        let jitter_seed = id.topic.0 as u64 ^ (u64::from(id.index.unsigned_abs()) << 40);
        let mut core = Core::new(config, jitter_seed, opened);
        core.lead(leader_epoch);
        let cleaning = Cleaning::new(cleaned, tombstones);
        let mut state = OpenLogState::opened(core, cursor, unstored, is_stored);
        state.cleaning = cleaning;
        let identity = Identity { dir: at, path, topic, id };
        let log = self.new_log(identity, state, stored_high_watermark, watcher, is_apart);
        // Note the stored high watermark. From now on, the log's owner sets newer values.
        let (start, end) = (log.log_start(), log.durable_end());
        log.0.note_offsets(end, start, stored_high_watermark);
        log.0.store_sealed();
        if gave_up {
            dir.checkpoint().await?;
            load::remove(&log.path(), &[names::CUT_ALLOWED.to_owned()]).await?;
        }
        shard.logs.borrow_mut().insert(log.0.id, log.clone());
        log.0.begin_housekeeping();
        crate::moving::resume_move(&log.0);
        Box::pin(log.0.find_lost_segments()).await;
        Ok(log)
    }

    /// Makes a log of this store, which does not list it yet.
    pub(crate) fn new_log(
        &self,
        identity: Identity,
        state: OpenLogState,
        stored_high_watermark: Offset,
        watcher: Rc<dyn Watcher>,
        is_apart: bool,
    ) -> Log {
        let shard = &self.0;
        let Identity { dir: at, path, topic, id } = identity;
        let number = shard.next_id.get();
        shard.next_id.set(number + 1);
        let log = Log(Rc::new(OpenLog {
            id: number,
            shard: shard.clone(),
            dir: Cell::new(at),
            own_committer: is_apart.then(|| shard.new_committer(at)),
            path: RefCell::new(path.into()),
            topic,
            partition: id,
            watcher,
            state: RefCell::new(state),
            tasks: Rc::default(),
            indexing: Semaphore::new(1),
            damage: DamageLines::default(),
            stored_high_watermark,
            is_changed: Cell::new(false),
            traffic: Cell::default(),
        }));
        log.0.count_indexes(&mut log.0.state.borrow_mut());
        log
    }
}

impl Shard {
    /// Waits until a log may be opened in this log directory. Also returns how urgent that is.
    async fn turn_to_open(&self, at: usize, id: PartitionId) -> (Permit, Class) {
        let disk = &self.disks[at];
        let (hurry, hurried) = oneshot();
        self.to_open.borrow_mut().insert(id, hurry);
        let mut in_turn = pin!(async { (disk.opening.acquire().await, Class::Background) });
        let mut first = pin!(async {
            hurried.await;
            (disk.opening_first.acquire().await, Class::Flush)
        });
        let permit = poll_fn(|context| match in_turn.as_mut().poll(context) {
            Poll::Pending => first.as_mut().poll(context),
            ready @ Poll::Ready(_) => ready,
        });
        let permit = permit.await;
        self.to_open.borrow_mut().remove(&id);
        permit
    }

    /// The directory of a partition in one of the log directories.
    pub fn home(&self, at: usize, topic: &str, id: PartitionId) -> PathBuf {
        self.config.dirs[at].path().join(names::partition_dir(topic, id.index))
    }

    /// Renames a directory as stray if it has the partition's name but another log. Returns whether
    /// the log's own directory exists.
    ///
    /// Records without a readable topic id may belong to a deleted topic. They count as the log's
    /// own only if `may_be_needed` is set.
    async fn take_home(
        &self,
        at: usize,
        topic: &str,
        id: PartitionId,
        may_be_needed: bool,
    ) -> Result<bool, StorageError> {
        let path = self.home(at, topic, id);
        // Check the disk even if no directory is known, because a failed deletion may have left
        // one.
        if !fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
            return Ok(false);
        }
        match home::owner(&path, id.topic).await? {
            Owner::This => {}
            Owner::DamagedId(error) => return Err(error),
            Owner::Nobody | Owner::Unreadable(_)
                if !may_be_needed && home::is_written(&path).await? =>
            {
                let stray = self.put_aside(at, topic, id).await?;
                tracing::warn!(path = %path.display(), renamed_to = %stray, "partition directory has no topic id, and may be that of a deleted topic of this name: renamed, not deleted");
                return Ok(false);
            }
            Owner::Unreadable(error) if home::is_written(&path).await? => return Err(error),
            Owner::Nobody | Owner::Unreadable(_) => home::adopt(&path, id.topic).await?,
            Owner::Other(found) => {
                let stray = self.put_aside(at, topic, id).await?;
                tracing::warn!(path = %path.display(), %found, wanted = %id.topic, renamed_to = %stray, "partition directory belongs to another topic of this name: renamed, not deleted");
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The log directory that has a partition. For a new partition, the directory that should get
    /// it.
    async fn dir_of(&self, spec: &LogSpec) -> Result<usize, StorageError> {
        let dirs = &self.config.dirs;
        let topic = &*spec.topic;
        let id = spec.id;
        // As in Kafka: while the directory that the metadata names is offline, any other directory
        // can only have an older log.
        if let Some(at) = self.named_offline(spec.whereabouts)? {
            return Ok(at);
        }
        if let Some(at) = self.choose_kept(spec).await? {
            return Ok(at);
        }
        let holding: Vec<usize> =
            (0..dirs.len()).filter(|at| dirs[*at].holds(topic, id.index)).collect();
        let Some(first) = holding.first() else { return self.place_new(spec) };
        if holding.len() == 1 {
            return Ok(*first);
        }
        // One of the directories may belong to an older topic, whose deletion a crash has undone.
        let mut own = Vec::with_capacity(holding.len());
        for at in &holding {
            match home::owner(&self.home(*at, topic, id), id.topic).await {
                Ok(Owner::This | Owner::DamagedId(_)) | Err(_) => own.push(*at),
                Ok(Owner::Other(_) | Owner::Nobody | Owner::Unreadable(_)) => {}
            }
        }
        // Or a new log was created while the directory with the previous log was missing. Only the
        // newer log has all records.
        let told = spec.whereabouts.directory();
        let named = own.iter().find(|at| Some(dirs[**at].directory_id()) == told);
        let chosen = match (named, &own[..], spec.whereabouts) {
            (Some(at), ..) | (None, [at], _) | (None, [at, ..], Whereabouts::Copied(_)) => *at,
            (None, [], _) => return Ok(*first),
            (None, [one, other, ..], _) => {
                let [one, other] = [one, other].map(|at| self.home(*at, topic, id));
                return Err(StorageError::Twice { one, other });
            }
        };
        for at in own.into_iter().filter(|at| *at != chosen) {
            let path = self.home(at, topic, id);
            let used = self.home(chosen, topic, id);
            let path = path.display();
            let used = used.display();
            match self.put_aside(at, topic, id).await {
                Ok(stray) => {
                    dirs[at].forget(topic, id.index);
                    tracing::warn!(%path, %used, renamed_to = %stray, "older log of a partition that has a newer one in another log directory: renamed, not deleted");
                }
                Err(error) => {
                    tracing::warn!(%path, %used, %error, "older log of a partition that has a newer one in another log directory: not used");
                }
            }
        }
        Ok(chosen)
    }

    /// The directory that the metadata names, if it is offline. Fails if that directory may be an
    /// offline directory whose id is unknown.
    fn named_offline(&self, told: Whereabouts) -> Result<Option<usize>, StorageError> {
        let Some(directory) = told.directory() else { return Ok(None) };
        let dirs = &self.config.dirs;
        let at = dirs.iter().position(|dir| dir.directory_id() == directory);
        if at.is_none()
            && dirs.iter().any(|dir| dir.directory_id().is_zero() && dir.failure().is_some())
        {
            return Err(StorageError::Missing { directory: Some(directory) });
        }
        Ok(at.filter(|at| dirs[*at].failure().is_some()))
    }

    /// Frees a partition's name in a log directory, for its log that moves there.
    pub async fn clear_home(
        &self,
        at: usize,
        topic: &str,
        id: PartitionId,
    ) -> Result<(), StorageError> {
        let path = self.home(at, topic, id);
        if fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
            let stray = self.put_aside(at, topic, id).await?;
            self.config.dirs[at].forget(topic, id.index);
            tracing::warn!(path = %path.display(), renamed_to = %stray, "partition directory is in the way of a log that moves: renamed, not deleted");
        }
        Ok(())
    }

    /// Durably renames a partition's directory that must not be used. Returns its new name.
    async fn put_aside(
        &self,
        at: usize,
        topic: &str,
        id: PartitionId,
    ) -> Result<String, StorageError> {
        let path = self.home(at, topic, id);
        let unique = u128::from_be_bytes(random_bytes());
        let stray = names::retired_dir(topic, id.index, unique, names::STRAY_DIR);
        let dir = &self.config.dirs[at];
        let renamed = dir.rename(&path, &dir.path().join(&stray)).await;
        renamed.inspect_err(|error| self.fail_dir(at, error))?;
        Ok(stray)
    }

    /// Chooses the directory of a new log, and counts the log there in the same step.
    /// All shards open the partitions of a topic at once, and each choice must count the earlier ones.
    fn place_new(&self, spec: &LogSpec) -> Result<usize, StorageError> {
        let dirs = &self.config.dirs;
        let _placing = dirs[0].lock_placement();
        let at = self.dir_for_new(spec.whereabouts)?;
        let is_wished =
            |dir: &LogDir| dir.failure().is_none() && dir.is_wished(&spec.topic, spec.id.index);
        let at = dirs.iter().position(is_wished).unwrap_or(at);
        if dirs[at].failure().is_none() {
            dirs[at].adopt(&spec.topic, spec.id.index);
        }
        Ok(at)
    }

    /// The directory for a new log. This is the directory that the metadata names, or else the one
    /// with the fewest partitions.
    fn dir_for_new(&self, told: Whereabouts) -> Result<usize, StorageError> {
        let dirs = &self.config.dirs[..self.config.dirs_for_new];
        let directory = told.directory();
        let at = dirs.iter().position(|dir| Some(dir.directory_id()) == directory);
        let are_online = dirs.iter().all(|dir| dir.failure().is_none());
        if let Some(at) = at {
            // The log may have moved to the offline directory just before the controller would have
            // been told.
            let may_begin = are_online || matches!(told, Whereabouts::Copied(_));
            return if may_begin { Ok(at) } else { Err(StorageError::Missing { directory: None }) };
        }
        let may_begin = match told {
            Whereabouts::New => true,
            Whereabouts::NewIn(_) | Whereabouts::In(_) => false,
            Whereabouts::Untold | Whereabouts::Copied(_) => are_online,
        };
        if !may_begin {
            return Err(StorageError::Missing { directory });
        }
        // Avoid directories that cannot be written, unless all directories are like that.
        let burden = |dir: &LogDir| {
            let is_offline = dir.failure().is_some();
            (is_offline, dir.is_cordoned(), dir.is_full(), dir.is_slow(), dir.partition_count())
        };
        let burdens = dirs.iter().map(burden).enumerate();
        Ok(burdens.min_by_key(|(_, burden)| *burden).map_or(0, |(at, _)| at))
    }
}
