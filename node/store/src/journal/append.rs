//! Appends the frames of groups to the current file. Several appends may be in flight.
//!
//! A replay ends at the first frame that is not whole. Invariants:
//! - An append is reported after all earlier ones. If one fails, all later ones in flight fail too.
//! - The appends in flight are in one file, because files have no order. Together they hold that file's lock.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::journal::{Missing, Stamp};
use flowstone_runtime::local::Permit;
use flowstone_runtime::{File, sleep, spawn};

use super::frames::{frame, split};
use super::{Books, Journal, PREPARE_RETRY, Piece, passes};

/// If the last appends overlapped, an empty frame is written after this much idle time. That frame
/// records that they are durable.
const IDLE_AFTER: Duration = Duration::from_millis(20);

/// Counts the appends of a journal.
#[derive(Default)]
pub(super) struct Appends {
    placed: u64,
    ended: u64,
    failed: u64,
    /// The index of the last append's file, and the `generation` of that file's current use.
    file: (usize, u64),
    /// The lock of that file, while appends are in flight.
    lock: Option<Permit>,
    /// Whether the last append began before the previous one was durable.
    has_overlapped: bool,
    /// Whether the task `confirm_when_idle` is running.
    is_watched: bool,
}

impl Appends {
    /// Whether appends to the file with this index are in flight.
    pub fn are_in_file(&self, at: usize) -> bool {
        self.lock.is_some() && self.file.0 == at
    }
}

/// Frames that have their place in a file.
pub(crate) struct Append {
    /// Whether no other append was in flight when this one was placed.
    pub is_alone: bool,
    pub bytes: usize,
    number: u64,
    /// The `generation` of the file's use.
    generation: u64,
    /// How many frames the file has, including those of this append.
    frames: u64,
    file: File,
    position: u64,
    parts: Vec<Bytes>,
}

impl Append {
    /// Writes the frames. [`Journal::finish`] must follow.
    pub async fn write(&mut self) -> io::Result<()> {
        self.file.write_at(std::mem::take(&mut self.parts), self.position).await
    }
}

impl Journal {
    /// Gives pieces their position in the current file, which must have room for them. One task at
    /// a time may call this. `None` if an earlier append has failed meanwhile.
    pub async fn place(&self, pieces: &[Piece]) -> Option<Append> {
        let (at, is_alone, failed) = {
            let Books { files, current, appends, .. } = &mut *self.books.borrow_mut();
            let file = &mut files[*current];
            assert!(!file.emptying, "a file that is being emptied takes no frames");
            file.appends += 1;
            // The oldest segment is noted for every log, because any topic can become a compacted
            // one.
            for Piece { log, run, missing, .. } in pieces {
                file.oldest_segments.entry(log.id).or_insert(run.segment);
                if *missing == Missing::Directory {
                    file.new_logs.insert(log.id);
                }
            }
            let joins = appends.are_in_file(*current);
            (*current, !joins || !file.marks.is_empty(), appends.failed)
        };
        let lock = if is_alone { Some(self.lock_for_appends(at).await) } else { None };
        let Books { files, appends, .. } = &mut *self.books.borrow_mut();
        let file = &mut files[at];
        if appends.failed != failed {
            file.appends -= 1;
            self.changed.notify_all();
            return None;
        }
        assert!(
            appends.ended == appends.placed || appends.file == (at, file.generation),
            "the appends in flight are in one file"
        );
        assert!(appends.lock.is_some() != lock.is_some(), "the appends in flight share one lock");
        assert!(!file.is_torn, "no frame follows a failed append");
        assert!(file.settled > 0, "the first frame of a use is durable before the next one");
        let mut parts = Vec::with_capacity(pieces.len() + 1);
        let generation = file.generation;
        let settled = file.settled;
        let position = file.position;
        for pieces in split(pieces) {
            let stamp = Stamp { generation, number: file.frames, settled };
            frame(pieces, stamp, &mut self.frame_buffer.borrow_mut(), &mut parts);
            file.frames += 1;
        }
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        file.position += bytes as u64;
        file.used = file.used.max(file.position);
        let number = appends.placed;
        appends.placed += 1;
        appends.file = (at, generation);
        appends.has_overlapped = !is_alone;
        appends.lock = appends.lock.take().or(lock);
        let frames = file.frames;
        let file = file.file.clone();
        Some(Append { is_alone, bytes, number, generation, frames, file, position, parts })
    }

    /// Waits for the appends in flight, and then for the lock of a file.
    async fn lock_for_appends(&self, at: usize) -> Permit {
        while self.books.borrow().appends.lock.is_some() {
            self.changed.notified().await;
        }
        let writing = self.books.borrow().files[at].writing.clone();
        let lock = writing.acquire().await;
        // Write the pending marks of truncated or deleted logs (`marks.rs`) here, because on a busy
        // shard no other task would get the file's lock.
        if !self.books.borrow().files[at].marks.is_empty() {
            Box::pin(self.write_marks(at)).await;
        }
        lock
    }

    /// Ends an append, after waiting for all earlier ones. Returns whether a replay would find
    /// these pieces.
    pub async fn finish(
        self: &Rc<Self>,
        append: &Append,
        written: io::Result<()>,
        pieces: &[Piece],
    ) -> io::Result<bool> {
        while self.books.borrow().appends.ended < append.number {
            self.changed.notified().await;
        }
        let mut books = self.books.borrow_mut();
        let Books { files, appends, appended_bytes, closed, .. } = &mut *books;
        let at = appends.file.0;
        let file = &mut files[at];
        assert!(file.generation == append.generation, "the appends in flight are in one file");
        assert!(appends.lock.is_some(), "the appends in flight hold their file's lock");
        *appended_bytes += append.bytes as u64;
        file.appends -= 1;
        appends.ended += 1;
        if appends.ended == appends.placed {
            appends.lock = None;
            if appends.has_overlapped && !std::mem::replace(&mut appends.is_watched, true) {
                spawn(self.clone().confirm_when_idle());
            }
        }
        self.changed.notify_all();
        file.is_torn |= written.is_err();
        if file.is_torn {
            // The other batches of this file are still in memory: write them to their segments.
            appends.failed += 1;
            *closed |= written.as_ref().is_err_and(|error| !passes(error));
            drop(books);
            self.empty(at, PREPARE_RETRY);
            return written.map(|()| false);
        }
        file.settled = append.frames;
        for Piece { log, run, .. } in pieces {
            file.logs.insert(log.id, (log.clone(), run.next));
        }
        Ok(true)
    }

    /// Appends an empty frame once the journal is idle. Overlapping frames do not record that the
    /// others became durable. So without that frame, damage to them would look like a torn write.
    async fn confirm_when_idle(self: Rc<Self>) {
        loop {
            let placed = self.books.borrow().appends.placed;
            sleep(IDLE_AFTER).await;
            let (at, generation) = {
                let appends = &mut self.books.borrow_mut().appends;
                let is_needed = appends.lock.is_none() && appends.has_overlapped;
                if is_needed && appends.placed != placed {
                    continue;
                }
                appends.is_watched = false;
                if !is_needed {
                    return;
                }
                appends.file
            };
            return self.confirm(at, generation).await;
        }
    }
}
