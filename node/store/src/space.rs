//! The one owner of a log directory's free space. All shards share it.
//!
//! Three things take space before there are records for it: active segments (`allocation.rs`),
//! journals (`journal/growth.rs`), and the reserve (`reserve.rs`). Segments and journals get a
//! small part of what is free, as `flowstone_log::space` decides. A *step* is a file operation that
//! needs space. It runs in [`LogDir::with_space`], which *recalls* the space of segments and
//! journals if the disk is full. Only steps that free space, and the metadata log, may also use the
//! reserve. The metadata log keeps its space, because a deletion is a record in that log.

use std::rc::{Rc, Weak};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use flowstone_log::space::{Claim, Ledger};
use flowstone_runtime::{Mailbox, Mailer, Space, fs, mailbox, now, sleep, spawn};
use flowstone_types::Instant;

use crate::dir::{LogDir, lock};
use crate::disk::AT_ONCE;
use crate::error::StorageError;
use crate::gather::gather_bounded;
use crate::log::OpenLog;
use crate::store::Shard;

/// The least time between two measurements of the free space. Each shard ticks once a second.
const MEASURE_PAUSE: Duration = Duration::from_millis(900);
/// With less free space, a disk counts as full.
const FULL_BYTES: u64 = 16 << 20;
/// A file operation on a full disk waits this long for the shards to free preallocated space. The
/// time starts again whenever some space comes back.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often a file operation on a full disk checks whether space has come back.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The pause after a shard has given space back, before it checks all its logs again.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// The space of one log directory.
#[derive(Default)]
pub(crate) struct SpaceOwner(Mutex<Books>);

#[derive(Default)]
struct Books {
    ledger: Ledger,
    shards: Vec<Mailer<Recall>>,
    /// How many times a file has given space back.
    returns: u64,
    /// Until when steps wait for a file to give space back. `None` if no step has waited since
    /// space was last taken or given back.
    awaited_until: Option<Instant>,
    /// When the next measurement may begin.
    measure_at: Instant,
}

/// Which preallocated disk space the shards must free.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recall {
    /// The space that a log has preallocated beyond its fair share.
    Excess,
    /// All space that the logs have preallocated, and the space of the journals.
    All,
}

impl Books {
    fn recall(&self, recall: Recall) {
        for shard in &self.shards {
            // If the shard has a recall pending, this one is dropped. It is repeated if still
            // necessary.
            let _ = shard.send(recall);
        }
    }
}

impl SpaceOwner {
    /// The free bytes, as far as they are known.
    pub fn free(&self) -> u64 {
        self.books().ledger.free
    }

    /// See [`Ledger::grant`].
    pub fn grant(&self, claim: &mut Claim, wanted: u64, left: u64) -> u64 {
        let mut books = self.books();
        let granted = books.ledger.grant(claim, wanted, left);
        books.awaited_until.take_if(|_| granted > 0);
        granted
    }

    /// How many bytes a log may keep allocated ahead after a recall.
    pub fn kept_after(&self, recall: Recall, claim: Claim) -> u64 {
        match recall {
            Recall::Excess => self.books().ledger.share(claim),
            Recall::All => 0,
        }
    }

    /// See [`Ledger::reduce`].
    pub fn reduce(&self, claim: &mut Claim, held: u64) {
        self.books().ledger.reduce(claim, held);
    }

    /// See [`Ledger::release`].
    pub fn release(&self, claim: &mut Claim) {
        self.books().ledger.release(claim);
    }

    /// Notes that a file has grown.
    pub fn taken(&self, bytes: u64) {
        let ledger = &mut self.books().ledger;
        ledger.free = ledger.free.saturating_sub(bytes);
    }

    /// Notes that the disk has refused an allocation. No space is preallocated until the free space
    /// is measured again.
    pub fn refused(&self) {
        self.books().ledger.free = 0;
    }

    /// Notes that a file has given space back, so the steps that wait try again.
    pub fn returned(&self) {
        let mut books = self.books();
        books.returns += 1;
        books.awaited_until = None;
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        lock(&self.0)
    }
}

impl LogDir {
    /// Runs a file operation. Repeats it while the disk is full and segments or journals give space
    /// back.
    pub(crate) async fn with_space<T>(
        &self,
        step: impl AsyncFn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        loop {
            let returns = self.space().books().returns;
            let done = step().await;
            if !matches!(done, Err(StorageError::DiskFull(_))) || !self.take_back(returns).await {
                return done;
            }
        }
    }

    /// Asks all shards to free their preallocated space and their journals. Returns whether some
    /// space has come back since the counter `Books::returns` had the value `returns`.
    async fn take_back(&self, returns: u64) -> bool {
        self.space().refused();
        loop {
            // Read the journals' size before the counter `returns`. A journal that frees space
            // increments the counter first, so the freed space cannot be missed in both.
            let journal_bytes = self.journal_sizes().total();
            {
                let mut books = self.space().books();
                if books.returns != returns {
                    return true;
                }
                if books.ledger.held() + journal_bytes == 0 {
                    return false;
                }
                books.recall(Recall::All);
                if now() >= *books.awaited_until.get_or_insert(now().after(PATIENCE)) {
                    return false;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the disk has almost no free space.
    pub(crate) fn is_full(&self) -> bool {
        self.space().free() < FULL_BYTES
    }

    /// Measures the volume's free space, and recalls the space that logs hold in excess.
    pub(crate) async fn measure_space(&self) -> std::io::Result<Space> {
        let space = fs::space(self.path()).await?;
        let mut books = self.space().books();
        books.ledger.free = space.usable;
        if books.ledger.has_excess() {
            books.recall(Recall::Excess);
        }
        Ok(space)
    }

    /// Begins a measurement, unless one is running or has just ended.
    pub(crate) fn follow_space(&self) {
        let mut books = self.space().books();
        if now() < books.measure_at || self.failure().is_some() {
            return;
        }
        books.measure_at = Instant::NEVER;
        drop(books);
        let dir = self.clone();
        spawn(async move {
            // After an error, the last measurement stays valid. A failing disk is reported by the
            // writes.
            let _ = dir.measure_space().await;
            dir.space().books().measure_at = now().after(MEASURE_PAUSE);
        });
    }
}

impl Shard {
    /// Makes this shard give space back whenever one of its log directories recalls some.
    pub fn answer_recalls(self: &Rc<Self>) {
        for (at, dir) in self.config.dirs.iter().enumerate() {
            let (mailer, recalls) = mailbox(1);
            dir.space().books().shards.push(mailer);
            spawn(answer(Rc::downgrade(self), at, recalls));
        }
    }

    async fn give_back(&self, at: usize, recall: Recall) {
        if recall == Recall::All {
            self.committers[at].journal.give_back();
        }
        let has_too_much = |log: &&Rc<OpenLog>| {
            let claim = log.state.borrow().claim;
            log.dir() == at && claim.held() > log.log_dir().space().kept_after(recall, claim)
        };
        let logs =
            self.logs.borrow().values().map(|it| &it.0).filter(has_too_much).cloned().collect();
        let at_once = AT_ONCE.min(self.config.open_files_max);
        gather_bounded(logs, at_once, |log: Rc<OpenLog>| log.give_back(recall)).await;
    }
}

async fn answer(shard: Weak<Shard>, at: usize, mut recalls: Mailbox<Recall>) {
    loop {
        let recall = recalls.recv().await;
        let Some(shard) = shard.upgrade() else { return };
        shard.give_back(at, recall).await;
        drop(shard);
        sleep(ROUND_PAUSE).await;
        // Drop a recall that arrived meanwhile, because this round has probably served it.
        recalls.try_recv();
    }
}
