//! Copies records that a follower is about to truncate, and remembers the copies.
//!
//! A copy is one segment in a `*-stray` directory, which no broker uses or deletes. It has no `partition.metadata`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use flowstone_log::{FileKind, names};
use flowstone_runtime::{DirEntry, File, OpenOptions, fs, random_bytes};
use flowstone_types::Offset;

use crate::dir::{LogDir, lock};
use crate::log::Log;

/// Bytes that are copied at a time, unless a batch is larger. Many replicas may truncate at once.
const COPY_BYTES: usize = 64 << 10;
/// An optional copy checks the free space again after this many bytes.
const SPACE_LOOK_BYTES: u64 = 4 << 20;
/// An optional copy leaves one in this many bytes of the volume free. With less, `flowstone doctor`
/// reports the disk as full.
const FREE_SHARE: u64 = 20;
/// The most copies that a log directory remembers. Once these are removed, the next start finds the
/// others.
const REMEMBERED_MAX: usize = 32;

/// How much a copy matters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveNeed {
    /// The copy may take all free space.
    Required,
    /// The copy fails before the disk is nearly full.
    IfRoom,
}

/// The directories with saved records in one log directory.
#[derive(Default)]
pub(crate) struct SavedCopies(Mutex<BTreeSet<PathBuf>>);

impl SavedCopies {
    /// Finds the saved copies among the entries of the log directory `dir`.
    pub async fn find(dir: &Path, entries: &[DirEntry]) -> Self {
        let copies = Self::default();
        for entry in entries.iter().filter(|it| it.is_dir && it.name.ends_with(names::STRAY_DIR)) {
            let path = dir.join(&entry.name);
            if fs::exists(&path.join(names::PARTITION_METADATA)).await.is_ok_and(|has| !has) {
                copies.add(path);
            }
        }
        copies
    }

    fn add(&self, path: PathBuf) {
        let mut all = lock(&self.0);
        if all.len() < REMEMBERED_MAX {
            all.insert(path);
        }
    }
}

impl LogDir {
    /// The directories with saved records that the operator has not removed yet.
    pub async fn saved_copies(&self) -> Vec<PathBuf> {
        let known = lock(&self.saved().0).clone();
        for path in known {
            if fs::exists(&path).await.is_ok_and(|exists| !exists) {
                lock(&self.saved().0).remove(&path);
            }
        }
        lock(&self.saved().0).iter().cloned().collect()
    }
}

impl Log {
    /// Whether a truncation to `offset` removes records that are known to be committed.
    pub fn has_committed_from(&self, offset: Offset) -> bool {
        offset.max(self.local_start()) < self.0.state.borrow().committed()
    }

    /// Copies the records from `from` to `end` into a new directory, on stable storage. Returns that directory.
    pub async fn save_copy(
        &self,
        from: Offset,
        end: Offset,
        need: SaveNeed,
    ) -> io::Result<PathBuf> {
        let unique = u128::from_be_bytes(random_bytes());
        let name = names::retired_dir(self.topic(), self.id().index, unique, names::STRAY_DIR);
        let dir = self.path().with_file_name(name);
        if let Err(error) = self.copy_into(&dir, from, end, need).await {
            let _ = fs::remove_dir_all(&dir).await; // It may not exist.
            return Err(error);
        }
        self.0.log_dir().saved().add(dir.clone());
        Ok(dir)
    }

    async fn copy_into(
        &self,
        dir: &Path,
        mut from: Offset,
        end: Offset,
        need: SaveNeed,
    ) -> io::Result<()> {
        fs::create_dir_all(dir).await?;
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = File::open(&dir.join(names::segment_file(from, FileKind::Log)), options).await?;
        let mut position = 0;
        let mut next_look = 0;
        while from < end {
            if need == SaveNeed::IfRoom && position >= next_look {
                check_room(dir).await?;
                next_look = position + SPACE_LOOK_BYTES;
            }
            let read = self.read(from, end, COPY_BYTES, true).await.map_err(io::Error::other)?;
            if read.next <= from {
                return Err(io::Error::other(format!("the log has no batch at offset {from}")));
            }
            from = read.next;
            let bytes = read.bytes as u64;
            if bytes > 0 {
                file.write_at(vec![read.joined()], position).await?;
            }
            position += bytes;
        }
        file.sync().await?;
        file.close().await?;
        fs::sync_dir(dir).await?;
        fs::sync_dir(dir.parent().expect("it is in a log directory")).await
    }
}

async fn check_room(dir: &Path) -> io::Result<()> {
    let space = fs::space(dir).await?;
    if space.usable < space.total / FREE_SHARE + SPACE_LOOK_BYTES {
        return Err(io::Error::other("the disk is nearly full"));
    }
    Ok(())
}
