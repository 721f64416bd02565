//! Keeps disks apart. Each has its own threads and its own share of a ring's kernel workers, so a disk that hangs delays no other.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::offload::Pool;

/// Reads and writes that a shard has in flight on one disk. Most need no kernel worker, but each may.
const TRANSFERS_MAX: usize = 256;
/// The same for other operations on files. Nearly all need a kernel worker.
const OTHERS_MAX: usize = 64;
/// Threads for the directory operations of one disk.
const DIRECTORY_THREADS_MAX: usize = 64;
/// Threads for the file operations of one lane, without io_uring.
const FILE_THREADS_MAX: usize = 32;

/// The first one stands for all paths outside of the others.
static DISKS: OnceLock<Vec<Disk>> = OnceLock::new();

pub(super) struct Disk {
    root: PathBuf,
    pub directories: Pool,
    /// One for each lane.
    files: [Pool; 2],
}

/// Names the directories that may each be on a disk of their own. Call it once, before the shards start.
pub fn set_disks(roots: Vec<PathBuf>) {
    assert!(DISKS.set(disks_at(roots)).is_ok(), "the disks are set once, before their first use");
}

fn disks_at(roots: Vec<PathBuf>) -> Vec<Disk> {
    let disk = |root| Disk {
        root,
        directories: Pool::new(DIRECTORY_THREADS_MAX),
        files: [FILE_THREADS_MAX; 2].map(Pool::new),
    };
    std::iter::once(PathBuf::new()).chain(roots).map(disk).collect()
}

pub(super) fn disks() -> &'static [Disk] {
    DISKS.get_or_init(|| disks_at(Vec::new()))
}

/// The index of the disk that holds `path`. The kernel is not asked, because that could hang.
pub(super) fn disk_of(path: &Path) -> usize {
    let above = disks().iter().enumerate().filter(|(_, disk)| path.starts_with(&disk.root));
    above.max_by_key(|(_, disk)| disk.root.as_os_str().len()).map_or(0, |(index, _)| index)
}

/// With so many kernel workers for a ring, no operation waits for the worker of another.
pub(super) fn workers_max() -> usize {
    disks().len() * (TRANSFERS_MAX + OTHERS_MAX)
}

/// Operations that share a limit. Reads and writes do not wait behind the other operations of their disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Lane {
    pub disk: usize,
    pub is_transfer: bool,
}

impl Lane {
    /// The threads that make its calls without io_uring.
    pub(super) fn threads(self) -> &'static Pool {
        &disks()[self.disk].files[usize::from(self.is_transfer)]
    }
}

/// Limits the operations that one shard has in flight in each lane.
pub(super) struct Lanes<K>(Vec<[Queue<K>; 2]>);

struct Queue<K> {
    free: usize,
    /// Each has a task or an open file, whose numbers limit the queue.
    waiting: VecDeque<K>,
}

impl<K> Default for Lanes<K> {
    fn default() -> Self {
        let queue = |free| Queue { free, waiting: VecDeque::new() };
        Self(disks().iter().map(|_| [queue(OTHERS_MAX), queue(TRANSFERS_MAX)]).collect())
    }
}

impl<K> Lanes<K> {
    /// Whether the operation may begin. If not, a later [`Lanes::leave`] returns it.
    pub(super) fn enter(&mut self, lane: Lane, operation: K) -> bool {
        let queue = self.queue(lane);
        if queue.free == 0 {
            queue.waiting.push_back(operation);
            return false;
        }
        queue.free -= 1;
        true
    }

    /// Notes the end of an operation. Returns the one that begins in its place.
    pub(super) fn leave(&mut self, lane: Lane) -> Option<K> {
        let queue = self.queue(lane);
        let next = queue.waiting.pop_front();
        queue.free += usize::from(next.is_none());
        next
    }

    fn queue(&mut self, lane: Lane) -> &mut Queue<K> {
        &mut self.0[lane.disk][usize::from(lane.is_transfer)]
    }
}
