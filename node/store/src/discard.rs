//! Removes partition directories that no log uses: directories of deleted topics that a crash has
//! left, and future directories.
//!
//! This module is separate from [`crate::Store::delete`], which must first close a log.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use flowstone_log::names;
use flowstone_runtime::{fs, random_bytes, spawn};
use flowstone_types::Timestamp;
use tracing::warn;

use crate::dir::{FoundPartition, LogDir};
use crate::error::{Action, StorageError};
use crate::load::remove;

impl LogDir {
    /// A new path for a partition's directory that marks it for removal. Startup removes
    /// directories with such a name.
    pub(crate) fn retired_path(&self, topic: &str, index: i32) -> PathBuf {
        let unique = u128::from_be_bytes(random_bytes());
        self.path().join(names::retired_dir(topic, index, unique, names::DELETE_DIR))
    }

    /// Renames the partition directory at `path` for removal, without a flush. Returns the new
    /// path, or `None` if the directory is gone. If the disk has no space for the longer name, the
    /// directory is removed at once.
    pub(crate) async fn retire(
        &self,
        path: &Path,
        topic: &str,
        index: i32,
    ) -> Result<Option<PathBuf>, StorageError> {
        let to = self.retired_path(topic, index);
        let rename = async || match fs::rename(path, &to).await {
            Ok(()) => Ok(Some(to.clone())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::io(Action::Rename, path)(error)),
        };
        match self.with_reserve(rename).await {
            Err(StorageError::DiskFull(_)) => remove_in_place(path).await.map(|()| None),
            renamed => renamed,
        }
    }

    /// When `partition.metadata` in this directory was last written. A broker writes the file only for a replica that is
    /// assigned to the broker.
    pub async fn assigned_at(&self, found: &FoundPartition) -> Option<Timestamp> {
        let entries = fs::read_dir(&self.path().join(&found.name)).await.ok()?;
        let file = entries.iter().find(|entry| entry.name == names::PARTITION_METADATA)?;
        Some(file.modified)
    }

    /// Renames a partition directory that no store has opened to `*-stray`. Nothing uses or deletes such a directory. Returns
    /// its new path.
    pub async fn keep_as_stray(&self, found: &FoundPartition) -> Result<PathBuf, StorageError> {
        let unique = u128::from_be_bytes(random_bytes());
        let name = names::retired_dir(&found.topic, found.index, unique, names::STRAY_DIR);
        let path = self.path().join(&found.name);
        let to = self.path().join(name);
        fs::rename(&path, &to).await.map_err(StorageError::io(Action::Rename, &path))?;
        match names::parse_future_dir(&found.name) {
            Some(_) => self.forget_future(&found.name),
            None => self.forget(&found.topic, found.index),
        }
        self.sync().await?;
        Ok(to)
    }

    /// Deletes the partition directories with these names, which no store has opened. They are
    /// durably renamed when this returns. They are removed in the background, or at the next start.
    pub async fn discard(&self, directories: &[&str]) -> Result<(), StorageError> {
        let mut retired = Vec::with_capacity(directories.len());
        for name in directories {
            let future = names::parse_future_dir(name);
            let (topic, index) =
                future.or_else(|| names::parse_partition_dir(name)).expect("a partition's name");
            retired.extend(self.retire(&self.path().join(name), topic, index).await?);
            match future {
                Some(_) => self.forget_future(name),
                None => self.forget(topic, index),
            }
        }
        self.sync().await?;
        let dir = self.clone();
        spawn(async move {
            for path in retired {
                if let Err(error) = fs::remove_dir_in_steps(&path, dir.deletion_pause()).await {
                    warn!(path = %path.display(), %error, "deleted partition not removed: the next start removes it");
                }
            }
        });
        Ok(())
    }
}

/// Removes a directory that still has its partition's name. The topic id is removed last.
/// Otherwise, after a crash, the next topic of this name would adopt the segments without a topic
/// id.
async fn remove_in_place(path: &Path) -> Result<(), StorageError> {
    let entries = fs::read_dir(path).await.map_err(StorageError::io(Action::List, path))?;
    let files = entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name);
    remove(path, &files.filter(|it| it != names::PARTITION_METADATA).collect::<Vec<_>>()).await?;
    fs::remove_dir_all(path).await.map_err(StorageError::io(Action::Remove, path))
}
