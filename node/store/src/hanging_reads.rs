//! Keeps a log directory that hangs from taking the memory of fetch responses.
//!
//! A fetch holds its memory while it reads, and all directories share that memory. So a fetch gives up a read that hangs. One
//! read for the log goes on without a response. Until it ends, fetches that need that log's files fail at once.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::Offset;

use crate::error::{ReadError, StorageError};
use crate::log::Log;
use crate::read::{Glance, READ_BYTES_MAX, ReadOut};

/// A read hangs after this many seconds without progress. The seconds are counted one by one, so a
/// pause of the process counts as only one second.
const HANGS_AFTER_SECONDS: u32 = 5;
/// Once this many logs of a shard have hanging reads, fetches do not try the other logs of the
/// directory.
const HANGING_LOGS_MAX: usize = 4;

impl Log {
    /// As [`Log::read`], with no batch above `bytes_max`. Fails if the disk hangs. Records in memory are served in any case.
    pub async fn read_for_fetch(
        &self,
        from: Offset,
        below: Offset,
        bytes_max: usize,
    ) -> Result<ReadOut, ReadError> {
        match self.glance(from, below, bytes_max, false)? {
            Glance::Read(out) => Ok(out),
            Glance::Wanted(_) => Box::pin(self.read_unless_hanging(from, below, bytes_max)).await,
        }
    }

    async fn read_unless_hanging(
        &self,
        from: Offset,
        below: Offset,
        bytes_max: usize,
    ) -> Result<ReadOut, ReadError> {
        let log = &self.0;
        let at = self.0.dir();
        let hanging = &log.disk().hanging_reads;
        let progress = log.log_dir().progress();
        let is_refused =
            || hanging.borrow().contains(&log.id) || hanging.borrow().len() >= HANGING_LOGS_MAX;
        let mut read = pin!(self.read(from, below, bytes_max, false));
        let mut seconds = 0;
        while !is_refused() && seconds < HANGS_AFTER_SECONDS {
            let reads = progress.reads();
            if let Some(read) = deadline(now().after(Duration::from_secs(1)), read.as_mut()).await {
                return read;
            }
            // A drive with a long queue does not hang.
            let is_queued = progress.reads() > reads && log.tasks.may_begin(Activity::Read);
            seconds = if is_queued { 0 } else { seconds + 1 };
        }
        let error = StorageError::ReadHangs(log.path().to_path_buf());
        if !is_refused() {
            log.damage.tell(|left_out| tracing::warn!(left_out, "{error}"));
            hanging.borrow_mut().insert(log.id);
            progress.hanging_reads.fetch_add(1, Relaxed);
            let dir = log.log_dir().clone();
            let log = self.clone();
            spawn(async move {
                // The next fetch reports an error.
                let _ = log.read(from, below, bytes_max.min(READ_BYTES_MAX), false).await;
                log.0.shard.disks[at].hanging_reads.borrow_mut().remove(&log.0.id);
                dir.progress().hanging_reads.fetch_sub(1, Relaxed);
            });
        }
        Err(error.into())
    }
}
