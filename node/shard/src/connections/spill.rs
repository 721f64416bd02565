//! A shard's spill file. It holds the bytes of parked transfers that are not in a segment.
//!
//! The file is in a log directory, and has no name. It is never flushed, and its space is freed
//! when its last block is dropped.
//!
//! Invariant: a disk that is full, fails or hangs only makes a write return false. The caller then still has its bytes.

use bytes::Bytes;
use flowstone_base::node::Node;
use flowstone_base::peer_log::PeerLog;
use flowstone_runtime::local::{Semaphore, oneshot};
use flowstone_runtime::{Buffer, File, OpenOptions, deadline, fs, now, shard_index, spawn};
use flowstone_store::LogDir;
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tracing::warn;

/// The unit in which the file's space is given out.
pub const BLOCK_BYTES: usize = 128 << 10;
/// The files of all shards take at most one in this many of a directory's free bytes.
const SPACE_SHARE: u64 = 8;
/// A directory with room for fewer blocks is skipped.
const BLOCKS_MIN: u64 = 8;
/// How long a transfer waits for a disk to take its bytes.
const DISK_WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause after a refusal, during which no write is tried.
const PAUSE: Duration = Duration::from_secs(1);

/// Gives out the blocks of one shard's spill file, and creates that file when it is needed.
pub struct Spill {
    /// The log directories. Each has a token that lives while an overdue operation runs there. A
    /// directory that hangs gets no further file.
    dirs: Vec<(LogDir, RefCell<Weak<()>>)>,
    /// The directory that is tried first.
    next_dir: Cell<usize>,
    shards: u64,
    file: RefCell<Weak<SpillFile>>,
    /// Only one transfer at a time may find or create the file.
    turn: Semaphore,
    refuses_until: Cell<Instant>,
    refusals: PeerLog,
}

struct SpillFile {
    file: File,
    /// The index of its directory.
    dir: usize,
    blocks_max: u64,
    /// Blocks that were ever given out.
    blocks: Cell<u64>,
    /// The positions of the blocks that were returned.
    free: RefCell<Vec<u64>>,
}

struct Block {
    file: Rc<SpillFile>,
    position: u64,
}

/// Bytes in the spill file.
#[derive(Default)]
pub struct Spilled {
    /// A write holds a reference to its block, so the block is not reused while the write hangs.
    blocks: Vec<Rc<Block>>,
    bytes: usize,
}

impl Spill {
    /// No file yet, on a shard of `node`.
    pub fn new(node: &Node) -> Self {
        Self {
            dirs: node.all_dirs().into_iter().map(|dir| (dir, RefCell::default())).collect(),
            next_dir: Cell::new(0),
            shards: node.shards as u64,
            file: RefCell::default(),
            turn: Semaphore::new(1),
            refuses_until: Cell::default(),
            refusals: PeerLog::default(),
        }
    }

    /// Whether the spill file has just refused bytes, and takes none now.
    pub fn is_refusing(&self) -> bool {
        now() < self.refuses_until.get()
    }

    /// Appends `bytes` to `to`. If this returns false, `to` keeps its earlier bytes, and must get
    /// no more.
    pub async fn append(&self, to: &mut Spilled, mut bytes: Bytes) -> bool {
        assert_eq!(
            to.blocks.len(),
            to.bytes.div_ceil(BLOCK_BYTES),
            "nothing is appended after a refusal"
        );
        let mut end = to.bytes;
        while !bytes.is_empty() {
            let used = end % BLOCK_BYTES;
            if used == 0 {
                let Some(block) = self.block().await else { return false };
                to.blocks.push(Rc::new(block));
            }
            let block = Rc::clone(&to.blocks[end / BLOCK_BYTES]);
            let file = Rc::downgrade(&block.file);
            let dir = block.file.dir;
            let part = bytes.split_to(bytes.len().min(BLOCK_BYTES - used));
            end += part.len();
            let position = block.position + used as u64;
            let write = async move { block.file.file.write_at(vec![part], position).await.ok() };
            if self.on_dir(dir, write).await.is_none() {
                if self.file.borrow().ptr_eq(&file) {
                    self.file.take();
                    self.next_dir.set(dir + 1);
                    self.refuse();
                }
                return false;
            }
        }
        to.bytes = end;
        true
    }

    async fn block(&self) -> Option<Block> {
        let _turn = self.turn.acquire().await;
        if self.is_refusing() {
            return None;
        }
        let current = self.file.borrow().upgrade();
        let file = if current.is_some() { current } else { self.create().await };
        let block = file.and_then(Block::of);
        if block.is_none() {
            self.refuse();
        }
        block
    }

    fn refuse(&self) {
        self.refuses_until.set(now().after(PAUSE));
        self.refusals.line(|left_out| {
            warn!(left_out, "slow clients keep memory that others need, because the log directory does not take their requests and responses. Check its free space and its disk, or raise flowstone.memory.bytes");
        });
    }

    /// Creates the file in the first directory that works.
    async fn create(&self) -> Option<Rc<SpillFile>> {
        for at in (self.next_dir.get()..).take(self.dirs.len()).map(|at| at % self.dirs.len()) {
            let (dir, late) = &self.dirs[at];
            let works = dir.failure().is_none() && late.borrow().strong_count() == 0;
            let create = SpillFile::create(dir.clone(), at, self.shards);
            if works && let Some(file) = self.on_dir(at, create).await {
                self.file.replace(Rc::downgrade(&file));
                return Some(file);
            }
        }
        None
    }

    /// [`in_time`] for the directory with the index `at`.
    async fn on_dir<T: 'static>(
        &self,
        at: usize,
        work: impl Future<Output = Option<T>> + 'static,
    ) -> Option<T> {
        let running = Rc::new(());
        let token = Rc::downgrade(&running);
        let result = in_time(async move { (work.await, running).0 }).await;
        if token.strong_count() > 0 {
            self.dirs[at].1.replace(token);
        }
        result
    }
}

impl SpillFile {
    async fn create(dir: LogDir, at: usize, shards: u64) -> Option<Rc<Self>> {
        let usable = fs::space(dir.path()).await.ok()?.usable;
        let blocks_max = usable / SPACE_SHARE / shards / BLOCK_BYTES as u64;
        if blocks_max < BLOCKS_MIN {
            return None;
        }
        // A crash between these two steps leaves an empty file, which the next attempt reuses.
        let path = dir.path().join(format!(".flowstone-spill-{}", shard_index()));
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = File::open(&path, options).await.ok()?;
        fs::remove_file(&path).await.ok()?;
        Some(Rc::new(Self {
            file,
            dir: at,
            blocks_max,
            blocks: Cell::new(0),
            free: RefCell::default(),
        }))
    }
}

impl Block {
    /// A free block, unless the file is full.
    fn of(file: Rc<SpillFile>) -> Option<Self> {
        let reused = file.free.borrow_mut().pop();
        let position = reused.or_else(|| {
            let blocks = file.blocks.get();
            (blocks < file.blocks_max).then(|| file.blocks.replace(blocks + 1) * BLOCK_BYTES as u64)
        })?;
        Some(Self { file, position })
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.file.free.borrow_mut().push(self.position);
    }
}

impl Spilled {
    /// How many bytes there are.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the bytes to `into`.
    pub async fn read(&self, into: &mut Buffer) -> io::Result<()> {
        for (block, start) in self.blocks.iter().zip((0..self.bytes).step_by(BLOCK_BYTES)) {
            let bytes = BLOCK_BYTES.min(self.bytes - start);
            let buffer = Buffer::with_capacity(bytes);
            let (result, buffer) = block.file.file.read_at(buffer, block.position).await;
            result?;
            into.extend_from_slice(buffer.get(..bytes).ok_or(io::ErrorKind::UnexpectedEof)?);
        }
        Ok(())
    }
}

/// The result of work on a disk, or `None` if the disk takes too long. The work then continues in
/// the background.
pub(super) async fn in_time<T: 'static>(
    work: impl Future<Output = Option<T>> + 'static,
) -> Option<T> {
    let (done, result) = oneshot();
    spawn(async move { drop(done.send(work.await)) });
    deadline(now().after(DISK_WAIT_MAX), result).await??
}
