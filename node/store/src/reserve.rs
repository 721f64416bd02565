//! Disk space that a log directory holds back for steps that free space, but need a little first.
//!
//! Retention and a truncation write small files before they remove anything, and a deletion or a move renames a directory. On a
//! full disk, the reserve is emptied for such a step and filled again after it. The metadata log and `quorum-state` may use the
//! reserve too: without them the node does not start, and no topic can be deleted.
//!
//! Invariant: records, indexes and new partitions take space only while the reserve is whole. On a
//! full disk, hundreds of logs ask for space twice a second. If they got some space each time the
//! reserve is emptied, nothing would be left for the steps that free the disk.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use flowstone_log::names;
use flowstone_runtime::{File, OpenOptions, fs, sleep};
use tracing::warn;

use crate::cleaning::discard;
use crate::dir::{LogDir, lock};
use crate::error::{Action, StorageError};
use crate::home::flush_names;
use crate::journal::pieces::trim;
use crate::load::remove;
use crate::space::POLL_INTERVAL;
use crate::undelete::KeptLogs;

/// Enough for a checkpoint of 50,000 partitions, and for what a follower has fetched.
const RESERVE_BYTES: u64 = 4 << 20;
/// The reserve grows by this much at a time.
const STEP_BYTES: u64 = 256 << 10;
/// The metadata log does not get this last part, so that retention can still free the disk.
const LAST_BYTES: u64 = 1 << 20;

/// The state of a directory's reserve, which the shards share.
#[derive(Default)]
pub(crate) struct Reserve(Mutex<ReserveState>);

#[derive(Default)]
struct ReserveState {
    content: Content,
    is_being_filled: bool,
    /// The number of steps that use the reserve's space, or wait for it.
    borrowers: usize,
    /// The number of steps that take space outside the reserve.
    takers: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Content {
    /// The file has not been opened yet.
    #[default]
    Unknown,
    /// The file lacks some of its space.
    Short,
    /// The file has its size, or cannot get it on this file system.
    Whole,
}

/// Changes the state when a step ends, even if the step is cancelled.
struct StepGuard<'a>(&'a Reserve, fn(&mut ReserveState));

impl Reserve {
    /// Whether the free space is meant for a step that has emptied the reserve.
    pub fn is_lent(&self) -> bool {
        self.state().borrowers > 0
    }

    fn begin_filling(&self) -> Option<StepGuard<'_>> {
        let mut state = self.state();
        let is_due = state.content != Content::Whole && state.borrowers == 0;
        (is_due && !std::mem::replace(&mut state.is_being_filled, true))
            .then(|| StepGuard(self, |state| state.is_being_filled = false))
    }

    fn begin_taking(&self) -> Option<StepGuard<'_>> {
        let mut state = self.state();
        (state.content != Content::Short && state.borrowers == 0).then(|| {
            state.takers += 1;
            StepGuard(self, |state| state.takers -= 1)
        })
    }

    /// Returns once no running step would take the space that the reserve frees.
    async fn borrow(&self) -> StepGuard<'_> {
        self.state().borrowers += 1;
        let loan = StepGuard(self, |state| state.borrowers -= 1);
        self.wait_while(|state| state.takers > 0 || state.is_being_filled).await;
        assert!(self.state().takers == 0, "no step takes space while the reserve is lent");
        self.state().content = Content::Short;
        loan
    }

    async fn wait_while(&self, is_busy: fn(&ReserveState) -> bool) {
        while is_busy(&self.state()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, ReserveState> {
        lock(&self.0)
    }
}

impl Drop for StepGuard<'_> {
    fn drop(&mut self) {
        self.1(&mut self.0.state());
    }
}

impl LogDir {
    /// Creates or fills the reserve, unless it is whole. Call this repeatedly, because the disk may
    /// have no space now.
    pub async fn keep_reserve(&self) {
        let reserve = self.reserve();
        if self.failure().is_some() {
            return;
        }
        let Some(_filling) = reserve.begin_filling() else { return };
        let path = self.path().join(names::RESERVE);
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let fill = async {
            let file = File::open(&path, options).await?;
            // Allocate in steps, because the last borrower may have kept a part of the space.
            let from = file.len().await? / STEP_BYTES * STEP_BYTES;
            for at in (from..RESERVE_BYTES).step_by(STEP_BYTES as usize) {
                reserve.state().content = Content::Short;
                file.allocate(at, STEP_BYTES).await?;
            }
            Ok::<(), std::io::Error>(())
        };
        let error = fill.await.err().filter(|error| error.kind() != ErrorKind::Unsupported);
        match error.map(StorageError::io(Action::Allocate, &path)) {
            Some(error) if error.may_pass() => return,
            Some(error) => {
                warn!(%error, "no disk space is reserved: on a full disk, retention and truncations wait for space");
            }
            None => {}
        }
        reserve.state().content = Content::Whole;
    }

    /// Runs a step that takes space for `path` and keeps it. The disk counts as full unless the reserve has all of its own space.
    pub(crate) async fn beside_reserve<T>(
        &self,
        path: &Path,
        step: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let reserve = self.reserve();
        let mut taking = reserve.begin_taking();
        if taking.is_none() {
            Box::pin(self.keep_reserve()).await;
            reserve.wait_while(|state| state.is_being_filled).await;
            taking = reserve.begin_taking();
        }
        let Some(_taking) = taking else { return Err(StorageError::DiskFull(path.to_owned())) };
        step.await
    }

    /// Like `with_space`, for a step that frees space in the end, or keeps no space. If the disk
    /// stays full, repeats the step with the reserve.
    pub async fn with_reserve<T>(
        &self,
        step: impl AsyncFn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let done = self.with_space(&step).await;
        if !matches!(done, Err(StorageError::DiskFull(_))) {
            return done;
        }
        let Some(file) = open(self.path()).await else { return done };
        let done = {
            let _loan = self.reserve().borrow().await;
            if file.set_len(0).await.is_ok() { step().await } else { done }
        };
        self.keep_reserve().await;
        done
    }

    /// [`LogDir::with_reserve`] for a step of the metadata log, which keeps the space.
    pub(crate) async fn with_most_of_reserve<T>(
        &self,
        step: impl AsyncFn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let done = self.with_space(&step).await;
        if !matches!(done, Err(StorageError::DiskFull(_))) {
            return done;
        }
        let Some(file) = open(self.path()).await else { return done };
        if file.len().await.is_ok_and(|bytes| bytes > LAST_BYTES) {
            return Box::pin(self.with_reserve(step)).await;
        }
        done
    }
}

/// Runs a step of the journal's replay. If the disk is full, frees all space that the log directory
/// can spare, and repeats the step. That space is the reserve, the unused parts of the journal, and
/// the files that are marked for removal.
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
        let name = &entry.name;
        let path = dir.join(&entry.name);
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
            let is_leftover = |name: &String| names::classify(name) == names::Named::Leftover;
            let files = files.into_iter().map(|file| file.name).filter(is_leftover);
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
