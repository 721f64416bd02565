//! Partition directories that no log uses: those that a crash left of deleted topics, and future directories.
//!
//! Separate from [`crate::Store::delete`], which has a log to close.

use std::io::ErrorKind;
use std::path::PathBuf;

use flowstone_log::names;
use flowstone_runtime::{fs, random_bytes, spawn};
use flowstone_types::Timestamp;
use tracing::warn;

use crate::dir::{FoundPartition, LogDir};
use crate::error::{Action, StorageError};

impl LogDir {
    /// A new name here for a partition's directory that is given up. A start removes what has such a name.
    pub(crate) fn retired_path(&self, topic: &str, index: i32) -> PathBuf {
        let unique = u128::from_be_bytes(random_bytes());
        self.path().join(names::retired_dir(topic, index, unique, names::DELETE_DIR))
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
        let (path, to) = (self.path().join(&found.name), self.path().join(name));
        fs::rename(&path, &to).await.map_err(StorageError::io(Action::Rename, &path))?;
        match names::parse_future_dir(&found.name) {
            Some(_) => self.forget_future(&found.name),
            None => self.forget(&found.topic, found.index),
        }
        self.sync().await?;
        Ok(to)
    }

    /// Gives up the partition directories with these names, which no store has opened: renamed when it returns, on
    /// stable storage, and removed meanwhile or with the next start.
    pub async fn discard(&self, directories: &[&str]) -> Result<(), StorageError> {
        let mut retired = Vec::with_capacity(directories.len());
        for name in directories {
            let future = names::parse_future_dir(name);
            let (topic, index) =
                future.or_else(|| names::parse_partition_dir(name)).expect("a partition's name");
            let path = self.path().join(name);
            let to = self.retired_path(topic, index);
            match fs::rename(&path, &to).await {
                Ok(()) => retired.push(to),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // The disk has no space for another name, and gets it back this way.
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    let removed = fs::remove_dir_all(&path).await;
                    removed.map_err(StorageError::io(Action::Remove, &path))?;
                }
                Err(error) => return Err(StorageError::io(Action::Rename, &path)(error)),
            }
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
