//! Adds files to a journal, as `flowstone_log::journal::size` decides.
//!
//! Invariant: a file has its whole size before its first frame. Extending it would lock the file against commits, and make each
//! of them flush the file system's own log.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::journal::size::Limits;
use flowstone_log::names;
use flowstone_log::scheduling::Class;
use flowstone_log::space::limit;
use flowstone_runtime::{
    Buffer, File, OpenOptions, deadline, fs, now, random_u64, shard_count, shard_index,
};

use super::{Journal, JournalFile, begin, remove};
use crate::dir::{lock, mark_journal};

/// The size of one write that fills a file with zeros.
const ZERO_STEP_BYTES: u64 = 256 << 10;
/// The most zeros in one write, when the zeros have fallen behind the frames.
const CATCH_UP_BYTES_MAX: u64 = 8 * ZERO_STEP_BYTES;
/// Zeros are written this many times as fast as frames. The journal doubles when half of it is left, so 2 would be just in time.
const ZEROS_FACTOR: u64 = 4;
/// The longest pause between two steps of zeros: 8 MiB a second.
const ZEROS_PAUSE_MAX: Duration = Duration::from_millis(32);
/// Zeros between two flushes. One large flush would delay commits.
const UNFLUSHED_BYTES_MAX: u64 = 32 * ZERO_STEP_BYTES;

/// The sizes of the journals of a log directory, by shard.
#[derive(Default)]
pub(crate) struct JournalSizes(Mutex<BTreeMap<usize, u64>>);

impl JournalSizes {
    /// The bytes of all journals.
    pub fn total(&self) -> u64 {
        lock(&self.0).values().sum()
    }

    /// Counts the next file of this shard's journal, which has `bytes`. Returns the file's size.
    fn next_file(&self, limits: Limits, bytes: u64) -> Option<u64> {
        let mut sizes = lock(&self.0);
        sizes.remove(&shard_index());
        let file = limits.next_file(bytes, sizes.values().copied());
        sizes.insert(shard_index(), bytes + file.unwrap_or(0));
        file
    }
}

impl Journal {
    pub(super) async fn add_file(self: Rc<Self>) {
        let path = self.dir().join(names::journal(random_u64()));
        let made = self.make_file(&path).await.unwrap_or_else(|error| {
            self.give_way(error);
            None
        });
        let is_made = made.is_some();
        let unused = match made {
            Some((file, bytes, generation)) => {
                let at = self.books.borrow_mut().add_file(bytes, generation);
                self.put_file(at, JournalFile { path, file }).map(|old| old.path)
            }
            None => Some(path),
        };
        if let Some(path) = unused {
            remove(&path).await;
        }
        self.books.borrow_mut().growth_ended(is_made, now());
        self.note_size();
        self.changed.notify_all();
    }

    /// Stores a file at this index. Returns the previous file with that index.
    fn put_file(&self, at: usize, file: JournalFile) -> Option<JournalFile> {
        let mut files = self.files.borrow_mut();
        if let Some(old) = files.get_mut(at) {
            return Some(std::mem::replace(old, file));
        }
        files.push(file);
        None
    }

    pub(super) fn note_size(&self) {
        self.dir.space().returned(); // Steps that wait for this journal try again.
        lock(&self.dir.journal_sizes().0).insert(shard_index(), self.books.borrow().bytes());
    }

    /// Makes a file, and returns it with its size and its generation. `None` if the journal is at its limit, closes, or gives its space back.
    async fn make_file(&self, path: &Path) -> io::Result<Option<(File, u64, u64)>> {
        let space = self.dir.measure_space().await?;
        let limits = Limits::new(self.dir_bytes_max, space.total, shard_count());
        let bytes = self.dir.journal_sizes().next_file(limits, self.books.borrow().bytes());
        let Some(bytes) = bytes.filter(|it| *it <= limit(space.usable)) else { return Ok(None) };
        let options = OpenOptions {
            create: true,
            write: true,
            direct: self.direct_io,
            ..OpenOptions::default()
        };
        mark_journal(self.dir.path()).await?;
        let file = File::open(path, options).await?;
        file.allocate(0, bytes).await.or_else(|error| match error.kind() {
            io::ErrorKind::Unsupported => Ok(()),
            _ => Err(error),
        })?;
        let zeros = zeros();
        let offered = self.books.borrow().offered_bytes();
        let mut from = 0;
        while from < bytes {
            self.pause_until_offered(offered + from / ZEROS_FACTOR).await;
            if !self.books.borrow().may_grow(now()) {
                return Ok(None);
            }
            let due = (self.books.borrow().offered_bytes() - offered) * ZEROS_FACTOR;
            let steps = due.saturating_sub(from).min(CATCH_UP_BYTES_MAX) / ZERO_STEP_BYTES;
            let to = bytes.min(from + steps.max(1) * ZERO_STEP_BYTES);
            // Zeros that are late get the class of work that commits need. On a slow drive, single
            // steps would never catch up.
            let class = if steps > 1 { Class::Flush } else { Class::Background };
            let turn = self.dir.drive().turn(class, (to - from) as usize).await;
            turn.run(file.write_at(steps_of(&zeros, from, to).collect(), from)).await?;
            self.prepared_bytes.update(|prepared| prepared + to - from);
            if to == bytes || to / UNFLUSHED_BYTES_MAX > from / UNFLUSHED_BYTES_MAX {
                file.sync().await?;
            }
            from = to;
        }
        drop(file);
        fs::sync_dir(self.dir()).await?;
        let file = File::open(path, OpenOptions { dsync: true, ..options }).await?;
        let generation = begin(&file).await?;
        Ok(Some((file, bytes, generation)))
    }

    pub(super) async fn write_zeros(&self, file: &File, from: u64, to: u64) -> io::Result<()> {
        let zeros = zeros();
        for (at, pages) in
            (from..).step_by(ZERO_STEP_BYTES as usize).zip(steps_of(&zeros, from, to))
        {
            self.dir.drive().write_in_steps(file, pages, at).await?;
        }
        Ok(())
    }

    /// Under load, this returns just after a commit, when the next commit is furthest away.
    async fn pause_until_offered(&self, bytes: u64) {
        let until = now().after(ZEROS_PAUSE_MAX);
        let is_early = || {
            let books = self.books.borrow();
            books.had_room() && books.offered_bytes() < bytes
        };
        while is_early() && deadline(until, self.changed.notified()).await.is_some() {}
    }
}

/// A buffer of zeros for one step.
fn zeros() -> Bytes {
    let mut zeros = Buffer::with_capacity(ZERO_STEP_BYTES as usize);
    zeros.extend_with_zeros(ZERO_STEP_BYTES as usize);
    zeros.freeze()
}

/// The zeros between two positions, step by step.
fn steps_of(zeros: &Bytes, from: u64, to: u64) -> impl Iterator<Item = Bytes> {
    let starts = (from..to).step_by(ZERO_STEP_BYTES as usize);
    starts.map(move |at| zeros.slice(..ZERO_STEP_BYTES.min(to - at) as usize))
}
