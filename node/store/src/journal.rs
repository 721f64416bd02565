//! The journal of one committer: one write makes small groups of many logs durable.
//!
//! Thirty small batches for sixteen logs cost sixteen writes and sixteen flushes in their segments,
//! but only one write here. The segments are written later, in large pieces. After a crash, a
//! *replay* copies the journal's batches into their segments. A *frame* is the unit that the journal
//! writes, with a checksum.
//!
//! `flowstone_log::journal::books` decides what is written where, and what is acknowledged. This
//! module has the files, and performs those decisions.
//!
//! Invariant: frames overwrite blocks that were written and flushed before, so a synchronous write
//! changes no metadata. Only marks can make a full file longer.
//!
//! The journal is optional. While it has no room (a file is being prepared, the disk is full, all files wait for
//! their segments), groups go to their segments directly.

mod append;
mod frames;
mod growth;
mod marks;
pub(crate) mod pieces;
mod reuse;
mod settle;

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::journal::books::{self, Effect};
use flowstone_log::journal::{Missing, Stamp};
use flowstone_runtime::local::{Notify, Semaphore};
use flowstone_runtime::{File, fs, now, random_u64, sleep, spawn};

use crate::dir::LogDir;
use crate::error::{Action, StorageError, is_exhausted, out_of_space};
use crate::log::OpenLog;
use crate::tail::Run;
use frames::{FrameBuffer, page_frame};

pub(crate) use growth::JournalSizes;

/// A journal counts as idle after this long without an append.
const IDLE_AFTER: Duration = Duration::from_millis(20);

type Books = books::Books<Rc<OpenLog>>;

/// One log's part of a write to the journal.
pub(crate) struct Piece {
    pub log: Rc<OpenLog>,
    pub run: Run,
    /// The checksum of the run's batches.
    pub checksum: u32,
    /// The files of the log that a replay may have to create.
    pub missing: Missing,
    /// Whether the batches are copied into their frame. Otherwise the frame has the run's own pages.
    pub is_copied: bool,
}

/// The journal.
pub(crate) struct Journal {
    dir: LogDir,
    direct_io: bool,
    /// The limit for all journals of the directory; 0 for no journal.
    dir_bytes_max: u64,
    /// Held while the logs of one journal file are flushed. Files are emptied one at a time,
    /// because most logs of the next file then need no flush.
    settling: Semaphore,
    prepared_bytes: Cell<u64>,
    frame_buffer: RefCell<FrameBuffer>,
    books: RefCell<Books>,
    /// The files, by their indexes in `books`. A closed journal has none.
    files: RefCell<Vec<JournalFile>>,
    /// Notified when a write has ended, or a file was made.
    changed: Notify,
}

struct JournalFile {
    path: PathBuf,
    /// The open file. It has O_DSYNC, so each write is durable when it returns.
    file: File,
}

impl Journal {
    /// A journal in `dir`. Its files are made when they are needed.
    pub fn new(dir: LogDir, direct_io: bool, dir_bytes_max: u64) -> Rc<Self> {
        Rc::new(Self {
            dir,
            direct_io,
            dir_bytes_max,
            settling: Semaphore::new(1),
            prepared_bytes: Cell::new(0),
            frame_buffer: RefCell::default(),
            books: RefCell::default(),
            files: RefCell::default(),
            changed: Notify::new(),
        })
    }

    /// The log directory that holds the journal.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Whether the configuration allows a journal.
    pub const fn is_enabled(&self) -> bool {
        self.dir_bytes_max > 0
    }

    /// The bytes of zeros that were written to create or extend the journal's files.
    pub fn prepared_bytes(&self) -> u64 {
        self.prepared_bytes.get()
    }

    /// Notes that segments were removed. The files may still hold their records.
    pub fn segments_removed(&self) {
        self.books.borrow_mut().segments_removed();
    }

    /// Begins to overwrite one more file with zeros, if a file may hold removed records. Call this
    /// repeatedly.
    pub fn erase_step(self: &Rc<Self>) {
        self.change(|books| books.erase_step(now()));
    }

    /// Makes all files give their space back. Groups go to their segments until the journal grows
    /// again.
    pub fn give_back(self: &Rc<Self>) {
        self.change(|books| books.give_back(now()));
    }

    /// Closes the journal. Removes its files if `all_stored` says that all batches are in their
    /// segments.
    pub async fn close(&self, all_stored: bool) {
        self.books.borrow_mut().close();
        while self.books.borrow().is_growing() {
            self.changed.notified().await;
        }
        self.books.borrow_mut().forget_logs();
        let files = self.files.take();
        self.changed.notify_all();
        if !all_stored {
            return;
        }
        for file in files {
            remove(&file.path).await;
        }
    }

    /// Gives the books an input, and starts a task for each effect.
    fn change<T>(self: &Rc<Self>, input: impl FnOnce(&mut Books) -> T) -> T {
        let result = input(&mut self.books.borrow_mut());
        loop {
            let Some(effect) = self.books.borrow_mut().next_effect() else { return result };
            self.clone().perform(effect);
        }
    }

    fn perform(self: Rc<Self>, effect: Effect) {
        match effect {
            Effect::Grow => spawn(self.add_file()),
            Effect::WritePage { file, position, stamp, marks } => {
                spawn(self.write_page(file, position, page_frame(stamp, &marks)));
            }
            Effect::Settle(file) => spawn(self.empty(file)),
            Effect::Reuse(file) => spawn(self.reuse(file)),
            Effect::WatchIdle => spawn(async move {
                sleep(IDLE_AFTER).await;
                while self.change(Books::watch_idle) {
                    sleep(IDLE_AFTER).await;
                }
            }),
        }
    }

    /// The file with this index. `None` once the journal is closed.
    fn file(&self, at: usize) -> Option<File> {
        self.files.borrow().get(at).map(|it| it.file.clone())
    }

    async fn write_page(self: Rc<Self>, at: usize, position: u64, page: Bytes) {
        let mut is_durable = false;
        if let Some(file) = self.file(at) {
            match file.write_at(vec![page], position).await {
                // After another write in this directory has failed, the disk may have dropped this one too.
                Ok(()) => is_durable = self.dir.failure().is_none(),
                Err(error) => self.give_way(error),
            }
        }
        self.change(|books| books.page_written(at, is_durable));
        self.changed.notify_all();
    }

    /// Handles an error while a file is created, extended or reused. A lack of space or resources
    /// is only logged. Any other error takes the log directory offline.
    fn give_way(&self, error: io::Error) {
        let dir = self.dir().display();
        if passes(&error) {
            tracing::warn!(%dir, %error, "cannot extend the journal: next attempt in a minute");
        } else {
            tracing::error!(%dir, %error, "cannot write to the journal");
            self.dir.fail(&StorageError::io(Action::Write, self.dir())(error));
        }
    }
}

/// Whether the error is temporary: the disk is full, or the system lacks a resource such as memory.
fn passes(error: &io::Error) -> bool {
    out_of_space(error) || is_exhausted(error)
}

/// Begins a use of a file, and returns its generation. The generation is new, so that a replay
/// cannot mistake frames of an earlier use for frames of this one.
async fn begin(file: &File) -> io::Result<u64> {
    let generation = random_u64();
    file.write_at(vec![page_frame(Stamp { generation, number: 0, settled: 0 }, &[])], 0).await?;
    Ok(generation)
}

async fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "journal file not removed: the next start removes it");
    }
}
