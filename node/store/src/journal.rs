//! The journal of one committer: one write makes small groups of many logs durable.
//!
//! Thirty small batches for sixteen logs cost sixteen writes and sixteen flushes in their segments,
//! but only one write here. The segments are written later, in large pieces. After a crash, a
//! *replay* copies the journal's batches into their segments. The journal has several files, which
//! are used in turn. When half of the journal is used, it gets another file (`journal/growth.rs`),
//! or its full files are *emptied*: their batches are flushed in their segments
//! (`journal/settle.rs`).
//!
//! Invariants:
//! - A file is used again only when all its batches are flushed in their segments. A *frame* is the
//!   unit that the journal writes, with a checksum. Each use of a file begins with an empty frame,
//!   which is durable before the next frame follows.
//! - A file's writes overlap only as `journal/append.rs` allows.
//! - A replay never undoes a truncation or a deletion: see `journal/marks.rs`.
//! - Once segments are removed, no file keeps a copy of their records for long: see `journal/erase.rs`.
//! - Frames overwrite blocks that were written and flushed before, so a synchronous write changes no metadata. Only marks
//!   can make a full file longer: see `journal/marks.rs`.
//!
//! The journal is optional. While it has no room (a file is being prepared, the disk is full, all files wait for
//! their segments), groups go to their segments directly.

mod append;
mod erase;
mod frames;
mod growth;
mod marks;
pub(crate) mod pieces;
mod settle;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::journal::size::Demand;
use flowstone_log::journal::{Mark, Missing, Stamp};
use flowstone_runtime::local::{Notify, Permit, Semaphore};
use flowstone_runtime::{
    Buffer, File, PAGE_BYTES, deadline, fs, now, random_u64, sleep, spawn, turn_began,
};
use flowstone_types::{Instant, Offset, PartitionId};
use foldhash::fast::FixedState;

use crate::dir::LogDir;
use crate::error::{Action, StorageError, is_exhausted, out_of_space};
use crate::keep::keep_of;
use crate::log::{Health, Inner};
use crate::tail::Run;
use append::Appends;
use erase::Erasure;
use frames::{FrameBuffer, empty_frame, framed_bytes};

pub(crate) use growth::JournalSizes;

/// This many groups go to their segments before the journal is created, because a node without load
/// needs none.
const GROUPS_BEFORE: u32 = 8;
/// The size of one write that fills a file with zeros.
const ZERO_STEP_BYTES: u64 = 256 << 10;
/// How long until logs that could not be flushed are tried again.
const EMPTY_RETRY: Duration = Duration::from_secs(1);
/// How long a truncation or a move of a log keeps waiting for the journal's files to be emptied,
/// once a shutdown has begun.
const CLOSE_PATIENCE: Duration = Duration::from_secs(10);
/// How long until the next attempt to make a file for which there was no space.
const PREPARE_RETRY: Duration = Duration::from_mins(1);

/// One log's part of a write to the journal.
pub(crate) struct Piece {
    pub log: Rc<Inner>,
    pub run: Run,
    /// The checksum of the run's batches.
    pub checksum: u32,
    /// The files of the log that a replay may have to create.
    pub missing: Missing,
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
    changed: Notify,
}

#[derive(Default)]
struct Books {
    files: Vec<JournalFile>,
    current: usize,
    groups: u32,
    demand: Demand,
    /// Whether the last group has fitted into the journal.
    had_room: bool,
    appended_bytes: u64,
    preparing: bool,
    /// After a full disk, no file is created before this time.
    prepare_at: Instant,
    erasure: Erasure,
    /// Deleted logs whose records a file still has, by partition.
    deleted: BTreeMap<PartitionId, u64>,
    appends: Appends,
    /// Whether the journal takes no more frames, because a write has failed or the store is
    /// closing.
    closed: bool,
}

struct JournalFile {
    path: PathBuf,
    /// The open file. It has O_DSYNC, so each write is durable when it returns.
    file: File,
    /// Held while frames are written to the file.
    writing: Rc<Semaphore>,
    /// How many appends to the file are in flight, or wait for its lock.
    appends: usize,
    /// Whether an append has failed since the file was last emptied. A replay may end at that
    /// frame.
    is_torn: bool,
    /// The logs that wait for a mark of their truncation or deletion in this file
    /// (`journal/marks.rs`).
    marks: Vec<(u64, PartitionId, Mark)>,
    /// A random number that identifies this use of the file. `frames` counts the frames of this
    /// use, including the empty first one.
    generation: u64,
    frames: u64,
    /// How many of those frames are durable, without a gap.
    settled: u64,
    position: u64,
    /// The file's size. It is 0 once the file has given its space back.
    bytes: u64,
    /// The end of the frames of this use and of earlier ones. Zeros follow.
    used: u64,
    /// Whether the file's frames must be overwritten with zeros before its next use.
    is_to_erase: bool,
    /// Whether the file gives its space back when it is next emptied.
    is_to_give_back: bool,
    /// The logs with batches in this file, each with the offset after its last batch here.
    logs: BTreeMap<u64, (Rc<Inner>, Offset)>,
    /// For each log, the oldest segment that a frame of this use may refer to. Frames whose write
    /// has failed count too.
    oldest_segments: HashMap<u64, Offset, FixedState>,
    /// The logs whose directories a replay of this file would create.
    new_logs: BTreeSet<u64>,
    emptying: bool,
    /// Whether a task waits until the file is empty.
    is_awaited: bool,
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

    /// Whether these pieces fit now. If the journal is getting full, starts to make room for later
    /// ones.
    pub fn has_room(self: &Rc<Self>, pieces: &[Piece]) -> bool {
        let bytes = framed_bytes(pieces);
        let mut books = self.books.borrow_mut();
        books.groups = books.groups.saturating_add(1);
        if books.closed || books.groups <= GROUPS_BEFORE {
            return false;
        }
        books.demand.add(bytes, turn_began());
        let before = books.current;
        let fits = books.choose_file(bytes);
        if books.current != before && books.files[before].is_used() {
            spawn(self.clone().confirm(before, books.files[before].generation));
        }
        books.had_room = fits;
        if fits && !books.is_half_full() {
            return true;
        }
        let could_fit = books.files.iter().any(|file| file.takes(PAGE_BYTES as u64, bytes));
        let count = books.files.len();
        let in_use = fits.then_some(books.current);
        drop(books);
        let grows_in_time = self.grow() && fits;
        if could_fit && !grows_in_time {
            for at in (0..count).filter(|at| Some(*at) != in_use) {
                if self.books.borrow().files[at].is_used() {
                    self.empty(at, Duration::ZERO);
                }
            }
        }
        fits
    }

    /// Waits until no journal file refers to this log, so that a replay restores nothing of it. No
    /// batch of the log may be on its way to the journal. Logs that wait at the same time share the
    /// work of emptying the files.
    pub async fn release(self: &Rc<Self>, log: &Inner) -> Result<(), StorageError> {
        let mut closing = None;
        let is_wanted = || {
            let is_late = log.shard.closed.get()
                && now() >= closing.get_or_insert_with(now).after(CLOSE_PATIENCE);
            !is_late && log.state.borrow().goes_on()
        };
        self.release_while(|file| file.oldest_segments.contains_key(&log.id), is_wanted).await
    }

    /// Waits until a replay would write nothing to this log's segments below `end`, which are
    /// sealed. The log may go on taking batches.
    pub async fn release_below(
        self: &Rc<Self>,
        log: &Inner,
        end: Offset,
        is_wanted: impl FnMut() -> bool,
    ) -> Result<(), StorageError> {
        let names =
            |file: &JournalFile| file.oldest_segments.get(&log.id).is_some_and(|it| *it < end);
        self.release_while(names, is_wanted).await
    }

    /// Whether a replay may find records of this log.
    pub fn refers_to(&self, log: &Inner) -> bool {
        self.books.borrow().files.iter().any(|file| file.oldest_segments.contains_key(&log.id))
    }

    /// Notes that a closed log is being deleted.
    pub fn deleted(&self, log: &Inner) {
        let mut books = self.books.borrow_mut();
        if books.files.iter().any(|file| file.logs.contains_key(&log.id)) {
            books.deleted.insert(log.partition, log.id);
        }
    }

    /// Waits until no journal file has records of a deleted log of this partition. A replica that
    /// is reassigned away and back has the same topic id, so a replay would write the old records
    /// into its new log.
    pub async fn release_deleted(
        self: &Rc<Self>,
        id: PartitionId,
        is_wanted: impl FnMut() -> bool,
    ) -> Result<(), StorageError> {
        let Some(log) = self.books.borrow().deleted.get(&id).copied() else { return Ok(()) };
        self.release_while(|file| file.logs.contains_key(&log), is_wanted).await
    }

    async fn release_while(
        self: &Rc<Self>,
        names: impl Fn(&JournalFile) -> bool,
        mut is_wanted: impl FnMut() -> bool,
    ) -> Result<(), StorageError> {
        loop {
            let changed = self.changed.notified();
            let naming: Vec<usize> = {
                let books = self.books.borrow();
                (0..books.files.len()).filter(|at| names(&books.files[*at])).collect()
            };
            if naming.is_empty() {
                return Ok(());
            }
            if let Some(error) = self.dir.failure() {
                return Err(error);
            }
            if !is_wanted() || self.books.borrow().closed {
                return Err(StorageError::Closed);
            }
            for at in naming {
                self.books.borrow_mut().files[at].is_awaited = true;
                self.empty(at, Duration::ZERO);
            }
            deadline(now().after(EMPTY_RETRY), changed).await;
        }
    }

    /// Closes the journal. Removes its files if `all_stored` says that all batches are in their
    /// segments.
    pub async fn close(&self, all_stored: bool) {
        self.books.borrow_mut().closed = true;
        loop {
            let changed = self.changed.notified();
            if !self.books.borrow().preparing {
                break;
            }
            changed.await;
        }
        let files = std::mem::take(&mut self.books.borrow_mut().files);
        self.changed.notify_all();
        if !all_stored {
            return;
        }
        for file in files {
            remove(&file.path).await;
        }
    }

    async fn write_zeros(&self, file: &File, zeros: &Bytes, from: u64, to: u64) -> io::Result<()> {
        for at in (from..to).step_by(ZERO_STEP_BYTES as usize) {
            let pages = zeros.slice(..ZERO_STEP_BYTES.min(to - at) as usize);
            self.dir.drive().write_in_steps(file, pages, at).await?;
        }
        Ok(())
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

    /// Appends an empty frame to a journal file, which records that the earlier frames are durable.
    /// Without that frame, a replay would take damage to the last appends for a torn write.
    async fn confirm(self: Rc<Self>, at: usize, generation: u64) {
        let _writing = self.lock(at).await;
        let goes_on = |file: &JournalFile| file.generation == generation && !file.emptying;
        if self.books.borrow().files.get(at).is_some_and(goes_on) {
            self.append_page(at, empty_frame).await;
        }
    }

    /// Waits until no other task writes to a file.
    async fn lock(&self, at: usize) -> Option<Permit> {
        let writing = self.books.borrow().files.get(at)?.writing.clone();
        Some(writing.acquire().await)
    }

    /// Appends a frame of one page to a file that the caller has locked. Returns whether the frame is durable.
    async fn append_page(&self, at: usize, frame: impl FnOnce(Stamp) -> Bytes) -> bool {
        assert!(!self.books.borrow().appends.are_in_file(at), "only appends overlap in a file");
        let (file, position, stamp) = match self.books.borrow_mut().files.get_mut(at) {
            Some(file) if !file.is_torn => {
                file.used = file.used.max(file.position + PAGE_BYTES as u64);
                let generation = file.generation;
                let number = file.frames;
                (file.file.clone(), file.position, Stamp { generation, number, settled: number })
            }
            Some(_) | None => return false,
        };
        if let Err(error) = file.write_at(vec![frame(stamp)], position).await {
            self.give_way(error);
            return false; // The position stays, so the next frame overwrites this one.
        }
        if let Some(file) = self.books.borrow_mut().files.get_mut(at) {
            file.frames += 1;
            file.settled = file.frames;
            file.position += PAGE_BYTES as u64;
        }
        // After another write in this directory has failed, the disk may have dropped this one too.
        self.dir.failure().is_none()
    }

    /// Starts a task that *empties* a journal file: it writes and flushes the file's batches in
    /// their segments. The file can be used again `pause` after that.
    fn empty(self: &Rc<Self>, at: usize, pause: Duration) {
        if std::mem::replace(&mut self.books.borrow_mut().files[at].emptying, true) {
            return;
        }
        let journal = self.clone();
        spawn(async move {
            while journal.books.borrow().files.get(at).is_some_and(|file| file.appends > 0) {
                journal.changed.notified().await;
            }
            loop {
                let logs: Vec<(Rc<Inner>, Offset)> = match journal.books.borrow().files.get(at) {
                    Some(file) => file.logs.values().cloned().collect(),
                    None => return, // The journal is closed.
                };
                let left = journal.settle(logs).await;
                if journal.books.borrow().closed {
                    return;
                }
                let is_empty = left.is_empty() || journal.set_aside(at, &left).await;
                if is_empty && journal.use_again(at).await {
                    sleep(pause).await;
                    if let Some(file) = journal.books.borrow_mut().files.get_mut(at) {
                        file.emptying = false;
                    }
                    return;
                }
                sleep(EMPTY_RETRY).await;
            }
        });
    }

    /// Copies the batches of offline logs from a journal file to a separate file, which the next
    /// start replays. Otherwise the journal file could never be reused for the other logs. Returns
    /// `false` if that is not possible now.
    async fn set_aside(&self, at: usize, logs: &[Rc<Inner>]) -> bool {
        let is_offline = |log: &Rc<Inner>| matches!(log.state.borrow().health, Health::Failed(_));
        if self.dir.failure().is_some() || !logs.iter().all(is_offline) {
            return false;
        }
        let path = self.books.borrow().files.get(at).map(|file| file.path.clone());
        let Some(path) = path else { return false }; // The journal is closed.
        let name = |log: &Rc<Inner>| {
            let PartitionId { topic, index } = log.partition;
            (log.topic.to_string(), index, topic)
        };
        if let Err(error) = keep_of(&path, &logs.iter().map(name).collect()).await {
            tracing::warn!(%error, "the journal keeps records of partitions that are offline: next attempt in a second");
            return false;
        }
        for log in logs {
            if let Health::Failed(cause) = &log.state.borrow().health {
                self.dir.keeps_for_next_start(name(log), cause);
            }
        }
        if let Some(file) = self.books.borrow_mut().files.get_mut(at) {
            file.logs.retain(|id, _| logs.iter().all(|log| log.id != *id));
        }
        true
    }

    /// Begins a new use of a file whose batches are all flushed in their segments. Returns `false`
    /// if the disk had no space for that.
    async fn use_again(&self, at: usize) -> bool {
        let file = self.books.borrow().files.get(at).map(|file| file.file.clone());
        let Some(file) = file else { return true }; // The journal is closed.
        let begun = async {
            self.begin_use(at, &file).await?;
            // Erase the old frames only after the new first frame has made them invalid. Before
            // that, a replay would take a gap among them for damage.
            self.clear(at, &file).await
        };
        match begun.await {
            Err(error) if passes(&error) => return false,
            Err(error) => {
                self.books.borrow_mut().closed = true;
                self.changed.notify_all();
                self.give_way(error);
            }
            Ok(()) => {}
        }
        true
    }

    async fn begin_use(&self, at: usize, file: &File) -> io::Result<()> {
        let _writing = self.lock(at).await;
        let generation = begin(file).await?;
        let Books { files, deleted, .. } = &mut *self.books.borrow_mut();
        if let Some(file) = files.get_mut(at) {
            assert!(file.emptying, "a file is emptied before it is used again");
            assert!(file.appends == 0, "a file is used again only after its appends");
            file.logs.clear();
            file.oldest_segments.clear();
            file.new_logs.clear();
            file.marks.clear();
            file.is_torn = false;
            file.settled = 1;
            file.generation = generation;
            file.frames = 1;
            file.is_awaited = false;
            file.position = PAGE_BYTES as u64;
        }
        deleted.retain(|_, log| files.iter().any(|file| file.logs.contains_key(log)));
        self.changed.notify_all();
        Ok(())
    }

    /// Removes the frames of the file's earlier uses: shrinks the file if it must free its disk
    /// space, or overwrites them with zeros if they must be erased.
    async fn clear(&self, at: usize, file: &File) -> io::Result<()> {
        let plan = |file: &JournalFile| (file.is_to_give_back, file.is_to_erase, file.used);
        let plan = self.books.borrow().files.get(at).map(plan);
        match plan {
            Some((true, ..)) => self.shrink(at, file).await?,
            Some((false, true, used)) => {
                self.write_zeros(file, &zeros(), PAGE_BYTES as u64, used).await?;
                if let Some(file) = self.books.borrow_mut().files.get_mut(at) {
                    file.used = file.position;
                    file.is_to_erase = false;
                }
            }
            Some((false, false, _)) | None => {}
        }
        Ok(())
    }
}

impl JournalFile {
    /// Whether the file has more than its empty first frame.
    const fn is_used(&self) -> bool {
        self.frames > 1
    }

    /// Whether frames of `bytes` fit at `position`, and leave a page for [`Journal::confirm`].
    const fn takes(&self, position: u64, bytes: u64) -> bool {
        position + bytes + PAGE_BYTES as u64 <= self.bytes
    }
}

impl Books {
    /// The size of all files.
    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Stays in the current file if `bytes` fit, or goes on to the next free file that takes them. Returns whether they fit.
    fn choose_file(&mut self, bytes: u64) -> bool {
        let chosen = (self.current..self.files.len()).chain(0..self.current).find(|at| {
            let file = &self.files[*at];
            let is_open = !file.emptying && (*at == self.current || !file.is_used());
            is_open && file.takes(file.position, bytes)
        });
        self.current = chosen.unwrap_or(self.current);
        chosen.is_some()
    }

    /// Whether more than half of the journal is used. Files that are being emptied count as free.
    fn is_half_full(&self) -> bool {
        let used = |(at, file): (usize, &JournalFile)| match at {
            _ if file.emptying || !file.is_used() => 0,
            _ if at == self.current => file.position,
            _ => file.bytes,
        };
        self.files.iter().enumerate().map(used).sum::<u64>() > self.bytes() / 2
    }
}

/// A buffer of zeros for one write.
fn zeros() -> Bytes {
    let mut zeros = Buffer::with_capacity(ZERO_STEP_BYTES as usize);
    zeros.extend_with_zeros(ZERO_STEP_BYTES as usize);
    zeros.freeze()
}

/// Whether the error is temporary: the disk is full, or the system lacks a resource such as memory.
fn passes(error: &io::Error) -> bool {
    out_of_space(error) || is_exhausted(error)
}

/// Begins a use of a file, and returns its generation. The generation is new, so that a replay
/// cannot mistake frames of an earlier use for frames of this one.
async fn begin(file: &File) -> io::Result<u64> {
    let generation = random_u64();
    file.write_at(vec![empty_frame(Stamp { generation, number: 0, settled: 0 })], 0).await?;
    Ok(generation)
}

async fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "journal file not removed: the next start removes it");
    }
}
