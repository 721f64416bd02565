//! Disk space that a log directory holds back for steps that free space, but need a little first.
//!
//! Retention and a truncation write small files before they remove anything, and a deletion or a move renames a directory. On a
//! full disk, the reserve is emptied for such a step and filled again after it. Meanwhile, other logs of the directory take no space.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use flowstone_log::names;
use flowstone_runtime::{File, OpenOptions, fs};
use tracing::warn;

use crate::cleaning::discard;
use crate::dir::LogDir;
use crate::error::{Action, StorageError};
use crate::home::flush_names;
use crate::journal::pieces::trim;
use crate::load::remove;
use crate::undelete::KeptLogs;

/// Enough for a checkpoint of 50,000 partitions, and for what a follower has fetched.
const RESERVE_BYTES: u64 = 4 << 20;
/// It grows by so much at a time.
const STEP_BYTES: u64 = 256 << 10;

/// What the shards know of a directory's reserve.
#[derive(Default)]
pub(crate) struct Reserve {
    /// Steps that use its space now.
    borrowers: AtomicUsize,
    /// The file has its size, or is getting it, or cannot get it on this file system.
    is_kept: AtomicBool,
    /// The directory is to have one.
    is_wanted: AtomicBool,
}

impl Reserve {
    /// Whether the free space is meant for a step that has emptied the reserve.
    pub fn is_lent(&self) -> bool {
        self.borrowers.load(SeqCst) > 0
    }
}

impl LogDir {
    /// Makes the reserve, or fills it, unless it is whole. Call it again and again: the disk may have no space now.
    pub async fn keep_reserve(&self) {
        let reserve = self.reserve();
        reserve.is_wanted.store(true, SeqCst);
        if self.failure().is_some() || reserve.is_lent() || reserve.is_kept.swap(true, SeqCst) {
            return;
        }
        let path = self.path().join(names::RESERVE);
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let fill = async {
            let file = File::open(&path, options).await?;
            // In steps: the last borrower may have kept a part of the space.
            let from = file.len().await? / STEP_BYTES * STEP_BYTES;
            for at in (from..RESERVE_BYTES).step_by(STEP_BYTES as usize) {
                file.allocate(at, STEP_BYTES).await?;
            }
            Ok::<(), std::io::Error>(())
        };
        let error = match fill.await {
            Err(error) if error.kind() != ErrorKind::Unsupported => error,
            Ok(()) | Err(_) => return,
        };
        match StorageError::io(Action::Allocate, &path)(error) {
            error if error.may_pass() => reserve.is_kept.store(false, SeqCst),
            error => {
                warn!(%error, "no disk space is reserved: on a full disk, retention and truncations wait for space");
            }
        }
    }

    /// Whether a log may take more space now. The reserve is filled first, so new records do not use it up over time.
    pub(crate) async fn may_grow(&self) -> bool {
        if self.reserve().is_wanted.load(SeqCst) {
            self.keep_reserve().await;
        }
        !self.reserve().is_lent()
    }

    /// [`LogDir::with_space`] for a step that leads to free space. If the disk stays full, does the step once more with the reserve.
    pub(crate) async fn with_reserve<T>(
        &self,
        step: impl AsyncFn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let done = self.with_space(&step).await;
        if !matches!(done, Err(StorageError::DiskFull(_))) {
            return done;
        }
        let Some(file) = open(self.path()).await else { return done };
        let done = {
            let _loan = Loan::of(self.reserve());
            if file.set_len(0).await.is_ok() { step().await } else { done }
        };
        self.keep_reserve().await;
        done
    }
}

/// Does a step of the journal's replay. If the disk is full, does it once more with all that the log directory can spare: the
/// reserve, the unused parts of the journal, and what was deleted and only waits for its removal.
pub(crate) async fn with_space_at_start<T>(
    dir: &Path,
    mut step: impl AsyncFnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    match step().await {
        Err(StorageError::DiskFull(_)) => {}
        done => return done,
    }
    warn!(dir = %dir.display(), "the disk is full: the replay of the journal uses the reserve file, unused journal space, and the space of deleted files");
    let list =
        async |path: &Path| fs::read_dir(path).await.map_err(StorageError::io(Action::List, path));
    for entry in list(dir).await? {
        let (name, path) = (&entry.name, dir.join(&entry.name));
        if name == names::RESERVE {
            fs::remove_file(&path).await.map_err(StorageError::io(Action::Remove, &path))?;
        } else if !entry.is_dir && name.starts_with(names::JOURNAL) {
            trim(&path).await?;
        } else if entry.is_dir && names::is_retired_dir(name) {
            if !KeptLogs::default().find(&path, name).await? {
                flush_names(dir).await?; // A power cut must not give a half-removed log its name back.
                fs::remove_dir_all(&path).await.map_err(StorageError::io(Action::Remove, &path))?;
            }
        } else if names::parse_partition_dir(name).is_some()
            && let Ok(files) = list(&path).await
        {
            let files =
                files.into_iter().map(|file| file.name).filter(|it| it != names::TOMBSTONE_STATE);
            let deleted: Vec<_> = files.filter(|it| it.ends_with(names::DELETED)).collect();
            remove(&path, &deleted).await?;
            discard(&path).await?;
        }
    }
    flush_names(dir).await?; // Some file systems give the space back only then.
    step().await
}

async fn open(dir: &Path) -> Option<File> {
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    File::open(&dir.join(names::RESERVE), options).await.ok()
}

/// Counts in [`Reserve::borrowers`]: also of a step that is given up on the way.
struct Loan<'a>(&'a Reserve);

impl<'a> Loan<'a> {
    fn of(reserve: &'a Reserve) -> Self {
        reserve.borrowers.fetch_add(1, SeqCst);
        Self(reserve)
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.is_kept.store(false, SeqCst);
        self.0.borrowers.fetch_sub(1, SeqCst);
    }
}
