//! Logs with a weaker durability than `flushed` are written through the kernel's page cache, as in Apache Kafka.
//!
//! No acknowledgement waits for the drive, unless `flush.messages` asks for that. So a segment ends
//! without its flush, which follows in the background. A power cut may then keep a later segment,
//! and lose the end of an earlier one. The *marker* ([`names::UNFLUSHED`]) tells recovery that such
//! a gap is a loss, and that the log ends there.
//!
//! Invariants:
//! - A segment ends without its flush only while the marker is durable.
//! - The marker is gone before the log gets a gap of its own, from a truncation or from its leader's compaction.
//! - A file is never written in both ways at once. All is flushed before the first direct write.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::recovery::encode_unflushed;
use flowstone_log::{Activity, Durability, LogConfig, names};
use flowstone_runtime::{sleep, spawn};
use flowstone_types::Offset;

use crate::error::StorageError;
use crate::flush::Scope;
use crate::home::write_file;
use crate::load::remove;
use crate::log::{Inner, State};
use crate::room::Room;
use crate::tail::Tail;

/// The most segments of a log that wait for their flush. Their indexes stay in memory until then.
const ENDED_SEGMENTS_MAX: usize = 256;
/// How long until a flush that found no file descriptor is tried again.
const FLUSH_RETRY: Duration = Duration::from_millis(500);

/// What one log has in the page cache.
pub(crate) struct PageCache {
    /// Whether the log's segments are written and read through the page cache. It follows the
    /// durability mode with the next batch.
    pub is_used: bool,
    /// The segments that have ended and are not flushed, each with its base offset and its end.
    pub ended: VecDeque<(Offset, Offset)>,
    /// Whether a segment was created since the partition's directory was last flushed.
    pub has_new_name: bool,
    marker: Marker,
    /// Whether the task of [`Inner::flush_behind`] is running.
    is_flushing: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Marker {
    Absent,
    /// It is being written or removed, or that has failed. The writer was in this segment.
    Doubtful(Offset),
    Durable,
}

impl PageCache {
    /// The state of a log that is flushed, and has no marker.
    pub fn new(config: &LogConfig) -> Self {
        Self {
            is_used: config.durability != Durability::Flushed,
            ended: VecDeque::new(),
            has_new_name: false,
            marker: Marker::Absent,
            is_flushing: false,
        }
    }

    /// Whether the next segment may begin before the earlier ones, and its own name, are flushed.
    pub fn may_flush_later(&self) -> bool {
        self.marker == Marker::Durable && self.ended.len() < ENDED_SEGMENTS_MAX
    }

    /// Notes that the log goes on in a flushed copy of its segments.
    pub const fn moved(&mut self) {
        self.has_new_name = false;
        self.marker = Marker::Absent;
    }
}

impl State {
    /// Whether the log must enter or leave the page cache before its next batch. Batches that were
    /// journaled early get their segment first, as in a flushed log.
    pub fn must_follow_durability(&self) -> bool {
        let is_wanted = self.core.config().durability != Durability::Flushed;
        self.page_cache.is_used != is_wanted && !self.has_early_batches()
    }

    /// All segments below this base offset have ended, and are flushed.
    pub fn first_unflushed_segment(&self) -> Offset {
        self.page_cache.ended.front().map_or(self.writer.base, |(base, _)| *base)
    }
}

impl Inner {
    /// The limit on waiting bytes in which this log counts. Each way has its own, so that flushed
    /// logs on a stalled drive do not stop the others.
    pub fn room(&self, state: &State) -> &Room {
        let disk = self.disk();
        if state.page_cache.is_used { &disk.cached_room } else { &disk.room }
    }

    /// Lets the log enter or leave the page cache. The caller is the one task that builds its runs.
    pub async fn follow_durability(self: &Rc<Self>) -> Result<(), StorageError> {
        self.write().await?;
        if self.state.borrow().page_cache.is_used {
            self.flush().await?;
            self.remove_marker().await?;
        }
        let mut state = self.state.borrow_mut();
        if !state.goes_on() || !state.must_follow_durability() {
            return Ok(());
        }
        assert_eq!(state.unwritten_bytes(), 0, "a run is written in the way that it was built for");
        if state.page_cache.is_used {
            assert!(!state.ends.is_flush_needed(), "a direct write finds no dirty page");
            state.tail = Tail::default(); // Its first pages may lack the bytes before their batches.
        }
        let waiting = state.room_waiting + state.room_in_flight;
        self.room(&state).give(waiting);
        state.page_cache.is_used = !state.page_cache.is_used;
        self.room(&state).take(waiting);
        Ok(())
    }

    /// Removes the marker, if there may be one. All batches of the log are flushed.
    pub async fn remove_marker(&self) -> Result<(), StorageError> {
        if self.state.borrow().page_cache.marker == Marker::Absent {
            return Ok(());
        }
        let _flushing = self.tasks.begin(Activity::Flush).await;
        {
            let mut state = self.state.borrow_mut();
            if !state.goes_on() {
                return Ok(());
            }
            assert!(state.page_cache.ended.is_empty(), "the marker outlasts unflushed segments");
            state.page_cache.marker = Marker::Doubtful(state.writer.base);
        }
        remove(&self.path(), &[names::UNFLUSHED.to_owned()]).await?;
        self.state.borrow_mut().page_cache.marker = Marker::Absent;
        Ok(())
    }

    /// Starts a task for the marker, and for the flushes of ended segments, `flush.messages` and `flush.ms`.
    pub fn flush_behind(self: &Rc<Self>) {
        if self.state.borrow().page_cache.is_flushing || !self.has_work_behind() {
            return;
        }
        self.state.borrow_mut().page_cache.is_flushing = true;
        let log = self.clone();
        spawn(async move {
            while log.has_work_behind() {
                let flushed = log.step_behind().await;
                log.report();
                log.store_sealed();
                if flushed.is_err() && log.state.borrow().goes_on() {
                    sleep(FLUSH_RETRY).await;
                }
            }
            log.state.borrow_mut().page_cache.is_flushing = false;
        });
    }

    fn has_work_behind(&self) -> bool {
        let state = self.state.borrow();
        let PageCache { is_used, ended, .. } = &state.page_cache;
        *is_used
            && state.goes_on()
            && (!ended.is_empty() || state.wants_flush() || self.wants_marker(&state))
    }

    /// A full disk may refuse the marker. That is tried once for each segment.
    fn wants_marker(&self, state: &State) -> bool {
        let is_due = match state.page_cache.marker {
            Marker::Absent => true,
            Marker::Doubtful(base) => base != state.writer.base,
            Marker::Durable => false,
        };
        is_due
            && state.page_cache.is_used
            && state.core.config().durability != Durability::Flushed
            && state.writer.position > 0
            && state.goes_on()
            && !self.is_suspended()
    }

    async fn step_behind(self: &Rc<Self>) -> Result<(), StorageError> {
        let committer = self.committer().clone();
        let _permit = committer.flushing.acquire().await;
        let _flushing = self.tasks.begin(Activity::Flush).await;
        if self.state.borrow().wants_flush() {
            self.flush_segments(Scope::All).await?;
            committer.count_flush();
            self.report();
        }
        if self.wants_marker(&self.state.borrow()) {
            self.write_marker().await;
        }
        self.flush_segments(Scope::Ended).await
    }

    async fn write_marker(&self) {
        let base = self.state.borrow().writer.base;
        self.state.borrow_mut().page_cache.marker = Marker::Doubtful(base);
        let path = self.path();
        let write = write_file(&path, names::UNFLUSHED, encode_unflushed(base));
        match self.log_dir().beside_reserve(&path, write).await {
            Ok(()) => self.state.borrow_mut().page_cache.marker = Marker::Durable,
            Err(error) if error.may_pass() => {} // The segment is flushed when it ends.
            Err(error) => self.fail(&error),
        }
    }
}
