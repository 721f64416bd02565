//! The future directories of logs that move: `<topic>-<partition>.<id>-future`, as in Kafka.
//!
//! Startup may find a future directory. If the partition's own directory exists too, the future
//! directory only records the target, and the move begins again. Otherwise a switch was
//! interrupted, and the future directory has the log.

use std::rc::Rc;

use flowstone_log::names;
use flowstone_runtime::{fs, now, random_bytes};
use flowstone_types::PartitionId;
use tracing::{info, warn};

use super::{begin_move, in_dir, must_be_bound_for};
use crate::config::{LogSpec, Whereabouts};
use crate::error::{Action, StorageError};
use crate::home::{self, Owner};
use crate::log::OpenLog;
use crate::store::Shard;

/// Makes an empty future directory in the log directory `to`, on stable storage. Returns its name.
pub(super) async fn make_future(log: &OpenLog, to: usize) -> Result<String, StorageError> {
    let dir = &log.shard.config.dirs[to];
    let index = log.partition.index;
    let _permit = log.shard.disks[to].opening.acquire().await;
    must_be_bound_for(log, to)?;
    let unique = u128::from_be_bytes(random_bytes());
    let name = names::future_dir(&log.topic, index, unique).expect("the length was checked");
    // Kafka does not start with a future directory that lacks its topic id. So the directory is
    // first created under a name that startup removes.
    let unready = dir.path().join(names::retired_dir(&log.topic, index, unique, names::DELETE_DIR));
    let make = async {
        fs::create_dir_all(&unready).await.map_err(StorageError::io(Action::Make, &unready))?;
        home::make_durable(dir, &unready, log.partition.topic).await?;
        dir.add_future(&name);
        dir.rename(&unready, &dir.path().join(&name)).await
    };
    let made = make.await;
    if made.is_err() {
        log.shard.disks[to].retired.borrow_mut().push((now(), unready));
    }
    made.map(|()| name)
}

/// Deletes all future directories of this log, except in log directories that are offline.
pub(super) async fn discard_futures(log: &OpenLog) -> Result<(), StorageError> {
    for (at, name) in log.shard.futures_named(&log.topic, log.partition) {
        let _permit = log.shard.disks[at].deleting.acquire().await;
        in_dir(log, at, log.shard.config.dirs[at].discard(&[&name]).await)?;
    }
    Ok(())
}

/// Starts the move that an earlier run has left, or that was asked for before the log was open.
pub fn resume_move(log: &Rc<OpenLog>) {
    let shard = &log.shard;
    let index = log.partition.index;
    let wished = shard.take_wish(&log.topic, index);
    let left = shard.futures_named(&log.topic, log.partition).first().map(|(at, _)| *at);
    let Some(to) = wished.filter(|to| *to != log.dir() || left.is_some()).or(left) else {
        return;
    };
    if let Err(error) = begin_move(log, to) {
        let log = log.path();
        let to = shard.config.dirs[to].path().display();
        warn!(log = %log.display(), %to, %error, "cannot start a move between log directories");
    }
}

impl Shard {
    /// Removes a partition's assignment to a log directory, and returns that directory.
    pub(super) fn take_wish(&self, topic: &str, index: i32) -> Option<usize> {
        self.config.dirs.iter().position(|dir| dir.take_wish(topic, index))
    }

    /// The future directories of partitions with this name, in the log directories that are online.
    fn futures_named(&self, topic: &str, id: PartitionId) -> Vec<(usize, String)> {
        let online = self.config.dirs.iter().enumerate().filter(|(_, dir)| dir.failure().is_none());
        let of_dir = |(at, dir): (usize, &crate::LogDir)| {
            dir.futures_of(topic, id.index).into_iter().map(move |name| (at, name))
        };
        online.flat_map(of_dir).collect()
    }

    /// Completes an interrupted switch: if a log has only a future directory, that directory
    /// becomes the log's own. Fails if the log's own directory may be on a missing disk, because
    /// the future directory may then lack records.
    pub async fn finish_switch(&self, spec: &LogSpec) -> Result<(), StorageError> {
        let dirs = &self.config.dirs;
        let topic = &*spec.topic;
        let id = spec.id;
        let mut own = Vec::new();
        for (at, name) in self.futures_named(topic, id) {
            let path = dirs[at].path().join(&name);
            if let Owner::This | Owner::DamagedId(_) = home::owner(&path, id.topic).await? {
                own.push((at, name, path));
            }
        }
        let Some((at, name, path)) = own.first() else { return Ok(()) };
        for holding in (0..dirs.len()).filter(|at| dirs[*at].holds(topic, id.index)) {
            let owner = home::owner(&self.home(holding, topic, id), id.topic).await;
            if !matches!(owner, Ok(Owner::Other(_))) {
                return Ok(());
            }
        }
        let told = spec.whereabouts.directory();
        let is_sure = dirs.iter().all(|dir| dir.failure().is_none())
            && told.is_none_or(|told| dirs.iter().any(|dir| dir.directory_id() == told));
        match (own.get(1), spec.whereabouts) {
            (None, _) if is_sure => {}
            (_, Whereabouts::Copied(_)) => return Ok(()),
            (None, _) => return Err(StorageError::Missing { directory: told }),
            (Some((.., other)), _) => {
                return Err(StorageError::Twice { one: path.clone(), other: other.clone() });
            }
        }
        let new = self.home(*at, topic, id);
        let finish = async {
            self.clear_home(*at, topic, id).await?;
            dirs[*at].rename(path, &new).await
        };
        finish.await.inspect_err(|error| self.fail_dir(*at, error))?;
        dirs[*at].forget_future(name);
        dirs[*at].adopt(topic, id.index);
        info!(log = %new.display(), "completed a move between log directories that was interrupted");
        Ok(())
    }
}
