//! Commits a group of logs that use the page cache (`page_cache.rs`). One job of another thread writes all of them.
//!
//! The shard never makes such a write itself, because the kernel may hold it until dirty pages have reached the drive.

use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_log::routing::Route;
use flowstone_log::writer::{Extent, WriteKind};
use flowstone_runtime::{CachedWrite, write_cached};

use super::group::Member;
use super::{Committer, Lane};
use crate::error::StorageError;
use crate::log::OpenLog;
use crate::tail::Unwritten;
use crate::tasks::Guard;

/// A log's write that is ready for the job.
struct Begun {
    _writing: Guard,
    extent: Extent,
}

impl Committer {
    /// One group is in flight. Batches that arrive meanwhile form the next one.
    pub(super) async fn run_cached_lane(self: Rc<Self>) {
        let mut lane = Lane::default();
        loop {
            let woken = self.to_page_cache.wake.notified();
            if self.to_page_cache.len() > 0 {
                self.commit(Route::PageCache, &mut lane).await;
            } else if self.stopped.get() {
                return;
            } else {
                woken.await;
            }
        }
    }

    pub(super) async fn in_page_cache(&self, members: &mut Vec<Member>, files_at_once: usize) {
        while !members.is_empty() {
            let count = members.len().min(files_at_once);
            let mut writes = Vec::with_capacity(count);
            let mut parts = Vec::with_capacity(count);
            for Member { log, run, .. } in members.drain(..count) {
                let bytes = log.build_more(run.map_or(0, |run| run.len()));
                let begun = begin(&log, &mut writes).await;
                parts.push((log, bytes, begun));
            }
            let mut results = write_cached(writes).await.into_iter();
            for (log, bytes, begun) in parts {
                let mut written = begun.and_then(|begun| match begun {
                    Some(begun) => {
                        let result = results.next().expect("each write has a result");
                        log.end_write(begun.extent, WriteKind::Cached, result)
                    }
                    None => Ok(()),
                });
                // One write takes a limited number of runs.
                if written.is_ok() && log.state.borrow().writer.unwritten_bytes() > 0 {
                    written = Box::pin(log.write()).await;
                }
                if let Err(error) = written {
                    log.trouble(&error);
                }
                log.report();
                log.flush_in_background();
                self.end(&log, Route::PageCache, bytes);
            }
        }
    }
}

/// Adds the write of the log's built runs to `writes`, if it has any.
async fn begin(
    log: &OpenLog,
    writes: &mut Vec<CachedWrite>,
) -> Result<Option<Begun>, StorageError> {
    let writing = log.tasks.begin(Activity::Write).await;
    assert!(log.state.borrow().writer.is_cached(), "a log keeps its mode during a group");
    let Some(Unwritten { extent, parts }) = log.state.borrow().next_write() else {
        return Ok(None);
    };
    let file = log.shard.file(log, extent.segment, false).await?;
    writes.push(CachedWrite { file, parts, offset: extent.start });
    Ok(Some(Begun { _writing: writing, extent }))
}
