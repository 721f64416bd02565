//! Keeps disks apart. Each has its own threads and its own share of a ring's kernel workers, so a disk that hangs delays no other.
//!
//! Invariant: a shard starts a read or a write itself only if the kernel has no reason to make the shard's thread wait for the disk.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::offload::Pool;
use crate::turn_began;

/// Reads and writes that a shard has in flight on one disk. Most need no kernel worker, but each may.
const TRANSFERS_MAX: usize = 256;
/// The same for other operations on files. Nearly all need a kernel worker.
const OTHERS_MAX: usize = 64;
/// Threads for the directory operations of one disk.
const DIRECTORY_THREADS_MAX: usize = 64;
/// Threads for the file operations of one lane, without io_uring.
const FILE_THREADS_MAX: usize = 32;
/// Threads for the writes to the page cache of one disk. Each copies more than 1 GB a second. They are not pinned, so more
/// of them would take the cores from the shards.
const PAGE_CACHE_THREADS_MAX: usize = 4;
/// For this long after a write to the page cache, the kernel's write-back may fill the device's queue.
const WRITE_BACK_LASTS: Duration = Duration::from_mins(10);

/// Shards start transfers while one in this many places of a device's queue is in use. The file system needs places too.
const QUEUE_SHARE: usize = 2;

/// The first one stands for all paths outside of the others.
static DISKS: OnceLock<Vec<Disk>> = OnceLock::new();

/// When the kernel makes the thread wait that starts a transfer on a disk, although io_uring asks it not to. By default, never.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskBlocking {
    /// The requests that the device's queue holds, and the most bytes of one request. A further request waits for a place.
    pub queue: Option<(usize, usize)>,
    /// A write to new blocks may wait for the file system's journal, which records the extent.
    pub first_writes_block: bool,
    /// Any write may wait for that journal, which records the file's time.
    pub all_writes_block: bool,
}

pub(super) struct Disk {
    root: PathBuf,
    blocking: DiskBlocking,
    /// The device's requests for the transfers of all shards.
    requests: AtomicUsize,
    /// Until when the kernel may write back dirty pages of ours, on the monotonic clock. 0 if it has had none.
    written_back_until: AtomicU64,
    pub directories: Pool,
    pub page_cache: Pool,
    /// One for each lane.
    files: [Pool; 2],
}

/// Names the directories that may each be on a disk of their own. Call it once, before the shards start.
pub fn set_disks(roots: Vec<(PathBuf, DiskBlocking)>) {
    assert!(DISKS.set(disks_at(roots)).is_ok(), "the disks are set once, before their first use");
}

fn disks_at(roots: Vec<(PathBuf, DiskBlocking)>) -> Vec<Disk> {
    let disk = |(root, blocking)| Disk {
        root,
        blocking,
        requests: AtomicUsize::new(0),
        written_back_until: AtomicU64::new(0),
        directories: Pool::new(DIRECTORY_THREADS_MAX),
        page_cache: Pool::new(PAGE_CACHE_THREADS_MAX),
        files: [FILE_THREADS_MAX; 2].map(Pool::new),
    };
    std::iter::once((PathBuf::new(), DiskBlocking::default())).chain(roots).map(disk).collect()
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

impl Disk {
    /// Notes that the disk gets dirty pages.
    pub(super) fn note_cached_write(&self) {
        self.written_back_until.store(turn_began().after(WRITE_BACK_LASTS).0, Relaxed);
    }

    /// Whether the device's queue may have requests that no [`Transfer`] counts.
    fn may_write_back(&self) -> bool {
        let until = self.written_back_until.load(Relaxed);
        until > 0 && turn_began().0 < until
    }

    /// Counts a read or a write of `bytes` in the device's queue.
    pub(super) fn transfer(&self, bytes: usize) -> Transfer<'_> {
        let requests = self.blocking.queue.map_or(0, |(_, bytes_max)| bytes.div_ceil(bytes_max));
        self.requests.fetch_add(requests, Relaxed);
        Transfer { disk: self, requests }
    }
}

/// A read or a write counts in its device's queue until this is dropped.
pub(super) struct Transfer<'a> {
    disk: &'a Disk,
    requests: usize,
}

impl Transfer<'_> {
    /// Whether the thread that starts it may have to wait for a place in the device's queue.
    pub(super) fn may_block(&self) -> bool {
        let Disk { blocking, requests, .. } = self.disk;
        let is_crowded = |places| requests.load(Relaxed) > places / QUEUE_SHARE;
        blocking.queue.is_some_and(|(places, _)| is_crowded(places) || self.disk.may_write_back())
    }

    /// The same for a write, which may also wait for the file system.
    pub(super) fn write_may_block(&self, is_overwrite: bool) -> bool {
        let DiskBlocking { first_writes_block, all_writes_block, .. } = self.disk.blocking;
        all_writes_block || first_writes_block && !is_overwrite || self.may_block()
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.disk.requests.fetch_sub(self.requests, Relaxed);
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(blocking: DiskBlocking) -> Disk {
        disks_at(vec![(PathBuf::from("/data"), blocking)]).remove(1)
    }

    #[test]
    fn transfers_block_while_half_of_the_queue_is_in_use() {
        let disk = disk(DiskBlocking { queue: Some((16, 128 << 10)), ..DiskBlocking::default() });
        let large = disk.transfer(1 << 20);
        assert!(!large.may_block());
        let small = disk.transfer(4096);
        assert!(small.may_block() && small.write_may_block(true));
        drop(large);
        assert!(!small.may_block() && !small.write_may_block(false));
    }

    #[test]
    fn transfers_block_while_the_kernel_may_write_back() {
        crate::block_on(async {
            let queue = Some((16, 128 << 10));
            let disk = disk(DiskBlocking { queue, ..DiskBlocking::default() });
            assert!(!disk.transfer(4096).may_block());
            disk.note_cached_write();
            assert!(disk.transfer(4096).may_block());
        });
    }

    #[test]
    fn writes_block_as_their_file_system_says() {
        let blocks = |first_writes_block, all_writes_block| {
            let disk = disk(DiskBlocking { queue: None, first_writes_block, all_writes_block });
            let it = disk.transfer(1 << 30);
            [it.may_block(), it.write_may_block(true), it.write_may_block(false)]
        };
        assert_eq!(blocks(false, false), [false, false, false]);
        assert_eq!(blocks(true, false), [false, false, true]);
        assert_eq!(blocks(true, true), [false, true, true]);
    }
}
