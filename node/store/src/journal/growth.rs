//! Adds files to a journal, as `flowstone_log::journal::size` decides. On a full disk, the files give their space back.
//!
//! Invariant: a file has its whole size before its first frame. Extending it would lock the file against commits, and make each
//! of them flush the file system's own log.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use flowstone_log::journal::size::Limits;
use flowstone_log::names;
use flowstone_log::space::limit;
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{
    File, OpenOptions, PAGE_BYTES, deadline, fs, now, random_u64, shard_count, shard_index, spawn,
};

use super::{Books, Journal, JournalFile, PREPARE_RETRY, ZERO_STEP_BYTES, begin, remove, zeros};
use crate::dir::lock;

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
    /// Begins to make another file if the load needs one. Returns whether one is being made.
    pub(super) fn grow(self: &Rc<Self>) -> bool {
        let mut books = self.books.borrow_mut();
        let logs = books.files.iter().map(|file| file.logs.len()).max().unwrap_or(0);
        if !books.preparing && books.bytes() < books.demand.bytes(logs) && now() >= books.prepare_at
        {
            books.preparing = true;
            spawn(self.clone().add_file());
        }
        books.preparing
    }

    async fn add_file(self: Rc<Self>) {
        let path = self.dir().join(names::journal(random_u64()));
        let made = self.make_file(&path).await.unwrap_or_else(|error| {
            self.give_way(error);
            None
        });
        let unused = if let Some(made) = made {
            self.books.borrow_mut().add(made)
        } else {
            self.books.borrow_mut().prepare_at = now().after(PREPARE_RETRY);
            Some(path)
        };
        if let Some(path) = unused {
            remove(&path).await;
        }
        self.books.borrow_mut().preparing = false;
        self.note_size();
        self.changed.notify_all();
    }

    /// Has all files emptied and cut to their first frame. Groups go to their segments until the journal grows again.
    pub fn give_back(self: &Rc<Self>) {
        let mut books = self.books.borrow_mut();
        books.prepare_at = now().after(PREPARE_RETRY);
        let mut going: Vec<usize> =
            (0..books.files.len()).filter(|at| books.files[*at].bytes > 0).collect();
        going.sort_by_key(|at| books.files[*at].logs.len()); // Unused files need no flush.
        for at in &going {
            (books.files[*at].is_to_give_back, books.files[*at].is_awaited) = (true, true);
        }
        drop(books);
        for at in going {
            self.empty(at, Duration::ZERO);
        }
    }

    /// Cuts a file whose new use has just begun. Its first frame stays: without that, old frames that a power cut brings back would
    /// look like damage.
    pub(super) async fn shrink(&self, at: usize, file: &File) -> io::Result<()> {
        file.set_len(PAGE_BYTES as u64).await?;
        if let Some(file) = self.books.borrow_mut().files.get_mut(at) {
            file.bytes = 0;
            file.used = file.position;
            file.is_to_give_back = false;
            file.is_to_erase = false;
        }
        self.note_size();
        Ok(())
    }

    fn note_size(&self) {
        self.dir.space().returned(); // Steps that wait for this journal try again.
        lock(&self.dir.journal_sizes().0).insert(shard_index(), self.books.borrow().bytes());
    }

    /// `None` if the journal is at its limit, closes, or gives its space back.
    async fn make_file(&self, path: &Path) -> io::Result<Option<JournalFile>> {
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
        let file = File::open(path, options).await?;
        file.allocate(0, bytes).await.or_else(|error| match error.kind() {
            io::ErrorKind::Unsupported => Ok(()),
            _ => Err(error),
        })?;
        let zeros = zeros();
        let appended = self.books.borrow().appended_bytes;
        for from in (0..bytes).step_by(ZERO_STEP_BYTES as usize) {
            self.pause_until_appended(appended + from / ZEROS_FACTOR).await;
            if self.books.borrow().closed || now() < self.books.borrow().prepare_at {
                return Ok(None);
            }
            let to = bytes.min(from + ZERO_STEP_BYTES);
            self.write_zeros(&file, &zeros, from, to).await?;
            self.prepared_bytes.update(|prepared| prepared + to - from);
            if to == bytes || to.is_multiple_of(UNFLUSHED_BYTES_MAX) {
                file.sync().await?;
            }
        }
        drop(file);
        fs::sync_dir(self.dir()).await?;
        let file = File::open(path, OpenOptions { dsync: true, ..options }).await?;
        Ok(Some(JournalFile {
            path: path.to_owned(),
            generation: begin(&file).await?,
            file,
            writing: Rc::new(Semaphore::new(1)),
            appends: 0,
            is_torn: false,
            marks: Vec::new(),
            frames: 1,
            settled: 1,
            position: PAGE_BYTES as u64,
            bytes,
            used: PAGE_BYTES as u64,
            is_to_erase: false,
            is_to_give_back: false,
            logs: BTreeMap::new(),
            oldest_segments: HashMap::default(),
            new_logs: BTreeSet::new(),
            emptying: false,
            is_awaited: false,
        }))
    }

    /// Under load, this returns just after a commit: the moment that is furthest from the next one.
    async fn pause_until_appended(&self, bytes: u64) {
        let until = now().after(ZEROS_PAUSE_MAX);
        let is_early = || {
            let books = self.books.borrow();
            books.had_room && books.appended_bytes < bytes
        };
        while is_early() && deadline(until, self.changed.notified()).await.is_some() {}
    }
}

impl Books {
    /// Adds a file. If it takes the place of one that has given its space back, returns the path of that one.
    fn add(&mut self, made: JournalFile) -> Option<PathBuf> {
        let Some(old) = self.files.iter_mut().find(|file| file.bytes == 0 && !file.emptying) else {
            self.files.push(made);
            return None;
        };
        assert!(old.logs.is_empty(), "a file that has given its space back has no batches");
        let writing = old.writing.clone(); // A task may still wait for it.
        Some(std::mem::replace(old, JournalFile { writing, ..made }).path)
    }
}
