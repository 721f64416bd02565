//! Page-aligned memory for everything that does I/O: receive buffers, read buffers, tails of logs.
//!
//! Separate because both back ends need it, and because `flowstone.memory.bytes` limits it.
//!
//! A shard reserves address space for its share of the limit and divides it itself ([`Arena`]). So memory that was touched
//! once is reused for any size. A buffer that finds no place there, or belongs to a thread that is no shard, comes from the
//! allocator and goes back to it. The space suffices for the whole limit, because a busy shard gets the memory of idle ones.
//!
//! A buffer counts for the shard that made it until its last slice is dropped, on any thread ([`fit_buffers`]).
//!
//! Buffers for short use ([`Buffer::with_capacity`]) are kept apart from those for long use
//! ([`Buffer::lasting`]). They are reused while they are still in the processor's cache.
//!
//! Records have a region of their own ([`Cache`]), whose pages may be lent to the kernel, if the shard has enough memory in
//! huge pages. With small pages, replacing a lent page costs more than the copy that it saves.

mod arena;
mod buffer;
mod cache;
mod chunks;
mod numa;
mod pages;
mod readers;
mod region;
mod shared;

use std::cell::RefCell;
use std::io;
use std::iter::successors;
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::process::{Resource, getrlimit};

use self::arena::{Arena, class_of};
use self::cache::Cache;
use self::chunks::Kind;
use self::region::{HUGE_BYTES, Region};
use crate::local::Notify;

pub use self::buffer::Buffer;
pub(crate) use self::cache::{Lent, Loan};
pub use self::shared::SharedBuffer;

/// Alignment and granularity of all buffers: a page, which is also the largest block size that O_DIRECT
/// requires.
pub const PAGE_BYTES: usize = 4096;

/// A shard reserves this part of its share in addition, because free gaps often fit no other size. It is
/// touched only if nothing else fits. With buffers from the allocator instead, three times their size stays
/// resident.
const GAPS_PART: usize = 2;

/// The address space of all regions of a shard, in shares, for each share that it may use.
const ADDRESSES_PER_SHARE: usize = 4;

/// [`buffers_grown`] returns when buffers have taken one in this many bytes of the shard's share from the kernel.
const GROWTH_SHARE: usize = 32;

/// One call of [`release_free_memory`] releases at most this much, because the shard waits for the kernel.
const RELEASED_BYTES_MAX: usize = 256 << 20;

/// The limit for all shards together, if [`set_memory_limit`] was not called.
const MEMORY_BYTES_DEFAULT: usize = 64 << 20;

/// Below this limit, the process uses no large pages. The allocator touches only a small part of each large
/// page that it takes. That wastes up to 100 MiB beside producers of large batches, which is more than the limit
/// itself.
const LARGE_PAGES_FROM_BYTES: usize = 128 << 20;

/// A shard with a smaller share has no [`Cache`]. Huge pages that are filled or emptied in part would take too much of it.
const CACHE_FROM_BYTES: usize = 64 << 20;

/// Memory of all buffers of the process, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Memory {
    /// In buffers that are in use.
    pub used: u64,
    /// Free for reuse. At most this much is resident.
    pub pooled: u64,
}

/// The memory of the process's buffers now.
pub fn memory() -> Memory {
    let unused = Cache::all_unused_bytes() as u64;
    let all = lock_all();
    let sum = |of: fn(&Counters) -> &AtomicI64| {
        // A buffer may be freed on another thread than the one that allocated it. So the counter of one thread
        // can be negative, and the sum can be for a moment.
        all.iter().map(|counters| of(counters).load(Relaxed)).sum::<i64>().max(0) as u64
    };
    Memory { used: sum(|c| &c.used), pooled: sum(|c| &c.pooled) + unused }
}

/// Sets how many bytes the buffers of all shards together may use. Each of `shard_count` shards reserves its addresses
/// when it starts. If huge pages do not suit, the process uses none from now on.
pub fn set_memory_limit(bytes: usize, shard_count: usize) {
    MEMORY_BYTES_MAX.store(bytes, Relaxed);
    SHARES_MAX.store(shares_with_addresses(bytes, shard_count), Relaxed);
    if !do_huge_pages_suit(bytes, &huge_page_setting("hpage_pmd_size").unwrap_or_default()) {
        // The call fails only if the kernel has no large pages.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
}

/// How many even shares of the limit the buffers of one shard may take.
pub fn shard_shares_max() -> usize {
    SHARES_MAX.load(Relaxed)
}

/// For how many shares of `limit` each shard can reserve addresses. That is all of them, up to about 64 shards with 300 GiB.
fn shares_with_addresses(limit: usize, shard_count: usize) -> usize {
    let overcommit = std::fs::read_to_string("/proc/sys/vm/overcommit_memory").unwrap_or_default();
    if overcommit.trim() == "2" || getrlimit(Resource::As).current.is_some() {
        return 1; // Addresses count against a limit, which other uses of memory need too.
    }
    let fits = |shares: &usize| {
        let bytes = limit.saturating_mul(shares * ADDRESSES_PER_SHARE);
        isize::try_from(bytes).is_ok() && Region::reserve(bytes).is_ok()
    };
    let fewer = |shares: &usize| (*shares > 1).then_some(shares * 7 / 8);
    successors(Some(shard_count), fewer).find(fits).unwrap_or(1)
}

/// Sets whether records may be sent without a copy. Call it before the shards start.
pub fn set_zero_copy(is_on: bool) {
    IS_ZERO_COPY.store(is_on, Relaxed);
}

pub(crate) fn is_zero_copy() -> bool {
    IS_ZERO_COPY.load(Relaxed)
}

/// Bytes of this shard that are neither cached nor free: pages that were sent without a copy and are not read yet, and free
/// pages that share a huge page with others.
pub fn pinned_bytes() -> usize {
    let pages =
        POOL.with_borrow(|pool| pool.cache.as_ref().map(|cache| cache.chunks().pinned_pages()));
    pages.unwrap_or(0) * PAGE_BYTES + crate::ring::send_zc_bytes()
}

/// Gives free memory of this shard back to the kernel if more than `resident_max` bytes are resident. Returns the bytes that are
/// in use: in its buffers, or pinned. That is 0 in a simulation, whose shards have no memory of their own.
pub fn fit_buffers(resident_max: usize) -> usize {
    POOL.with_borrow_mut(|Pool { arena, cache, shard_count, shrunk_at, grown_bytes, .. }| {
        let Some(arena) = arena else { return 0 };
        *grown_bytes = 0;
        arena.collect();
        let [used, pooled, pinned] = cache.as_ref().map_or([0; 3], |cache| {
            let it = cache.chunks();
            [it.used_pages(), it.pooled_pages(), it.pinned_pages()].map(|pages| pages * PAGE_BYTES)
        });
        let used = used + arena.used() + FROM_ALLOCATOR.load(Relaxed) / *shard_count;
        let excess = (used + pooled + arena.pooled()).saturating_sub(resident_max);
        let state = [excess, pooled + pinned + arena.pooled()].map(|bytes| bytes / HUGE_BYTES);
        if std::mem::replace(shrunk_at, state) != state && excess >= HUGE_BYTES {
            // The region with more free memory is less likely to need it soon.
            let of_cache = if pooled > arena.pooled() { excess.min(pooled) } else { 0 };
            let missing = arena.shrink(excess - of_cache);
            cache.as_ref().inspect(|cache| cache.shrink(of_cache + missing));
        }
        used
    })
}

/// Gives a part of this shard's free memory back to the kernel, if more than `kept` bytes are free and resident.
pub fn release_free_memory(kept: usize) {
    POOL.with_borrow_mut(|Pool { arena, cache, counters, .. }| {
        let Some(arena) = arena else { return };
        let in_cache = cache.as_ref().map_or(0, |it| it.chunks().pooled_pages() * PAGE_BYTES);
        let excess = (in_cache + arena.pooled()).saturating_sub(kept).min(RELEASED_BYTES_MAX);
        if excess >= HUGE_BYTES {
            let of_cache = excess.min(in_cache);
            cache.as_ref().inspect(|cache| cache.shrink(of_cache));
            arena.shrink(excess - of_cache);
            counters.pooled.store(arena.pooled() as i64, Relaxed);
        }
    });
}

/// Returns once this shard's buffers have taken much new memory since the last [`fit_buffers`]. Never returns in a simulation.
/// Cancel-safe.
pub async fn buffers_grown() {
    POOL.with_borrow(|pool| Rc::clone(&pool.has_grown)).notified().await;
}

/// Has the kernel provide `bytes` of this shard's memory for records, on a thread beside the shard. The first records then
/// do not wait for new pages. Does nothing in a simulation.
pub async fn touch_memory(bytes: usize) {
    let touched = POOL.with_borrow_mut(|Pool { arena, cache, share, .. }| {
        let arena = arena.as_mut()?;
        let pages = bytes.min(*share) / PAGE_BYTES;
        let cache = cache.as_ref().inspect(|cache| cache.chunks().touch(pages));
        arena.touch(0, if cache.is_some() { 0 } else { pages });
        Some((Arc::clone(cache.map_or(&arena.region, |cache| &cache.region)), pages))
    });
    let Some((region, pages)) = touched else { return };
    // In short jobs, because checks of batches wait for the same threads.
    let step = 8 * HUGE_BYTES / PAGE_BYTES;
    for first in (0..pages).step_by(step) {
        let region = Arc::clone(&region);
        crate::offload(move || region.touch(first..pages.min(first + step))).await;
    }
}

/// This shard's share of the limit.
pub(crate) fn shard_share() -> usize {
    POOL.with_borrow(|pool| pool.share)
}

/// Whether this shard's records can be lent.
pub(crate) fn has_cache() -> bool {
    POOL.with_borrow(|pool| pool.cache.is_some())
}

fn own_cache() -> Option<Arc<Cache>> {
    POOL.with_borrow(|pool| pool.cache.clone())
}

/// Gives this thread a cache with this share and size of chunks, or none.
#[cfg(feature = "sim")]
pub(crate) fn simulate_cache(sizes: Option<(usize, usize)>) {
    let cache =
        sizes.map(|(share, chunk)| Cache::reserve(share, share, chunk).expect("address space"));
    POOL.with_borrow_mut(|pool| pool.cache = cache);
}

/// Reserves this thread's share of the limit, for one of `shard_count` shards. Other threads have no memory of
/// their own.
///
/// # Errors
/// Returns the kernel's error if a limit of the process forbids so much address space.
pub(crate) fn reserve_for_shard(shard_count: usize) -> io::Result<()> {
    let share = MEMORY_BYTES_MAX.load(Relaxed) / shard_count;
    let bytes_max = share * shard_count.min(shard_shares_max());
    let arena = Arena::reserve(bytes_max + bytes_max / GAPS_PART)?;
    let lends = is_zero_copy() && share >= CACHE_FROM_BYTES && has_huge_pages();
    // Without address space for it, responses to local peers are copied.
    let cache = lends.then(|| Cache::reserve(share, bytes_max, HUGE_BYTES).ok()).flatten();
    POOL.with_borrow_mut(|pool| {
        pool.arena = Some(arena);
        pool.cache = cache;
        pool.share = share;
        pool.shard_count = shard_count;
    });
    Ok(())
}

fn has_huge_pages() -> bool {
    let limit = MEMORY_BYTES_MAX.load(Relaxed);
    huge_page_setting("hpage_pmd_size").is_ok_and(|size| do_huge_pages_suit(limit, &size))
        && rustix::thread::transparent_huge_pages_are_disabled() == Ok(false)
        && huge_page_setting("enabled").is_ok_and(|mode| !mode.contains("[never]"))
}

/// With pages of 64 KiB, a huge page has 512 MiB. Its first touch would stop a shard, and could exceed its share.
fn do_huge_pages_suit(limit: usize, size: &str) -> bool {
    limit >= LARGE_PAGES_FROM_BYTES && size.trim().parse() == Ok(HUGE_BYTES)
}

fn huge_page_setting(name: &str) -> io::Result<String> {
    std::fs::read_to_string(format!("/sys/kernel/mm/transparent_hugepage/{name}"))
}

/// Bytes of the buffers that are in no shard's own memory. They count for all shards equally.
static FROM_ALLOCATOR: AtomicUsize = AtomicUsize::new(0);
static IS_ZERO_COPY: AtomicBool = AtomicBool::new(true);
static MEMORY_BYTES_MAX: AtomicUsize = AtomicUsize::new(MEMORY_BYTES_DEFAULT);
static SHARES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);
static ALL: Mutex<Vec<Arc<Counters>>> = Mutex::new(Vec::new());

fn lock_all() -> std::sync::MutexGuard<'static, Vec<Arc<Counters>>> {
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

thread_local! {
    static POOL: RefCell<Pool> = RefCell::new(Pool::new());
}

/// The counters of one thread. Only that thread writes them, and all threads may read them, so a buffer costs
/// no shared write.
#[derive(Default)]
struct Counters {
    used: AtomicI64,
    pooled: AtomicI64,
}

impl Counters {
    fn used(&self, bytes: i64) {
        self.used.store(self.used.load(Relaxed) + bytes, Relaxed);
    }
}

/// Where the memory of a buffer belongs.
enum Home {
    Arena(Arc<Region>),
    Cache(Arc<Cache>),
}

/// The memory and the counters of one thread.
struct Pool {
    arena: Option<Arena>,
    cache: Option<Arc<Cache>>,
    share: usize,
    shard_count: usize,
    /// The excess and the free memory at the last look, in huge pages. While both stay, another look would free nothing.
    shrunk_at: [usize; 2],
    /// New memory outside of the cache since the last look.
    grown_bytes: usize,
    has_grown: Rc<Notify>,
    counters: Arc<Counters>,
}

impl Pool {
    fn new() -> Self {
        let counters = Arc::new(Counters::default());
        lock_all().push(Arc::clone(&counters));
        let (arena, cache, share, shrunk_at, grown_bytes, has_grown) = Default::default();
        Self { arena, cache, share, shard_count: 1, shrunk_at, grown_bytes, has_grown, counters }
    }

    /// Finds a place for `bytes`, which are whole pages. Returns `None` if the allocator must provide it.
    fn take(&mut self, bytes: usize, kind: Option<Kind>) -> Option<(NonNull<u8>, Home)> {
        self.counters.used(bytes as i64);
        let len = bytes / PAGE_BYTES;
        // A tail of one page is replaced by the next write, and would leave a gap in its chunk.
        if let (Some(cache), Some(kind), 2..) = (&self.cache, kind, len)
            && let Some(start) = cache.take(kind, len)
        {
            return Some((start, Home::Cache(Arc::clone(cache))));
        }
        let arena = self.arena.as_mut()?;
        let before = arena.resident();
        let first = arena.take(len, kind.is_some());
        self.grown_bytes += if first.is_some() { arena.resident() - before } else { bytes };
        if self.grown_bytes > self.share / GROWTH_SHARE {
            self.has_grown.notify_all();
        }
        let first = first?;
        self.counters.pooled.store(arena.pooled() as i64, Relaxed);
        Some((arena.region.address_of(first), Home::Arena(Arc::clone(&arena.region))))
    }

    /// Notes the end of a buffer, and releases its place in an arena.
    fn give(&mut self, start: NonNull<u8>, bytes: usize, lasting: bool, home: Option<&Home>) {
        self.counters.used(-(bytes as i64));
        let Some(Home::Arena(home)) = home else { return };
        let first = home.page_at(start);
        let len = bytes / PAGE_BYTES;
        match &mut self.arena {
            Some(arena) if Arc::ptr_eq(&arena.region, home) => {
                arena.give(first, len, lasting);
                self.counters.pooled.store(arena.pooled() as i64, Relaxed);
            }
            _ => home.give_from_afar(first, len),
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Buffers allocated here may still exist on other threads, so this thread's counts are kept.
        let mut all = lock_all();
        all.retain(|counters| !Arc::ptr_eq(counters, &self.counters));
        let left = self.counters.used.load(Relaxed);
        if let Some(heir) = all.first() {
            heir.used.fetch_add(left, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::arena::AT_HAND_BYTES_MAX;
    use super::*;

    /// Runs `test` on a thread that is a shard with `bytes` of memory.
    fn on_a_shard(bytes: usize, test: impl FnOnce() + Send + 'static) {
        let run = move || {
            let arena = Arena::reserve(bytes).unwrap();
            POOL.with_borrow_mut(|pool| pool.arena = Some(arena));
            test();
        };
        std::thread::spawn(run).join().unwrap();
    }

    fn of_the_arena<T>(read: impl FnOnce(&Arena) -> T) -> T {
        POOL.with_borrow(|pool| read(pool.arena.as_ref().expect("a shard")))
    }

    #[test]
    fn what_was_used_a_moment_ago_is_used_next() {
        on_a_shard(8 << 20, || {
            let mut buffer = Buffer::with_capacity(8192);
            buffer.extend_from_slice(b"left over");
            let start = buffer.start();
            let lasting = Buffer::lasting(8192);
            drop(buffer);
            drop(lasting);
            assert_eq!(Buffer::with_capacity(8000).start(), start);
            let many: Vec<_> = (0..4).map(|_| Buffer::with_capacity(1 << 20)).collect();
            drop(many);
            assert!(of_the_arena(|arena| arena.at_hand_bytes) <= AT_HAND_BYTES_MAX);
        });
    }

    #[test]
    fn memory_of_one_size_serves_another_and_the_limit_stands() {
        on_a_shard(8 << 20, || {
            for bytes in [4096, 16 << 10, 69_632, 1 << 20, 3 << 20, 4096] {
                let all: Vec<_> = (0..(8 << 20) / bytes).map(|_| Buffer::lasting(bytes)).collect();
                assert!(all.iter().all(Buffer::is_at_home), "{bytes}");
            }
            assert_eq!(of_the_arena(|arena| arena.pages.taken()), 0);
            let beyond: Vec<_> = (0..3).map(|_| Buffer::lasting(4 << 20)).collect();
            assert_eq!(beyond.iter().filter(|buffer| buffer.is_at_home()).count(), 2);
        });
    }

    #[test]
    fn frozen_buffers_end_on_other_threads_and_come_home() {
        on_a_shard(8 << 20, || {
            let buffer = Buffer::lasting(1 << 20);
            let held = memory().used;
            assert!(held >= 1 << 20);
            let bytes = buffer.freeze();
            std::thread::spawn(move || drop(bytes)).join().unwrap();
            assert_eq!(of_the_arena(|arena| arena.pages.taken()), 256, "nobody asked yet");
            drop(Buffer::lasting(1));
            assert_eq!(of_the_arena(|arena| arena.pages.taken()), 0);
        });
    }

    #[test]
    fn a_buffer_counts_until_its_last_slice_and_free_memory_goes_back() {
        on_a_shard(32 << 20, || {
            let mut buffer = Buffer::lasting((8 << 20) + 4096);
            buffer.extend_from_slice(&vec![7; buffer.capacity()]);
            let slice = buffer.freeze().slice(8 << 20..);
            drop(Buffer::lasting(16 << 20));
            assert!(fit_buffers(usize::MAX) > 8 << 20);
            assert!(of_the_arena(Arena::pooled) >= 16 << 20, "there is room to keep it");
            fit_buffers(0);
            assert!(of_the_arena(Arena::pooled) < 64 << 10);
            assert_eq!(slice, [7; 4096][..]);
            std::thread::spawn(move || drop(slice)).join().unwrap();
            fit_buffers(0);
            assert_eq!(of_the_arena(|arena| (arena.used(), arena.pooled())), (0, 0));
        });
    }

    #[test]
    fn huge_pages_of_a_kernel_with_64_kib_pages_are_not_used() {
        assert!(do_huge_pages_suit(64 << 30, "2097152\n"));
        assert!(!do_huge_pages_suit(64 << 30, "536870912\n"));
        assert!(!do_huge_pages_suit(64 << 20, "2097152\n"));
    }

    /// As when a shard ends while a reply of its is on its way.
    #[test]
    fn a_buffer_outlives_its_shard() {
        let (send, receive) = std::sync::mpsc::channel();
        on_a_shard(8 << 20, move || {
            let mut buffer = Buffer::lasting(5000);
            buffer.extend_from_slice(b"still here");
            send.send(buffer.freeze()).unwrap();
        });
        assert_eq!(&receive.recv().unwrap()[..], b"still here");
    }

    #[test]
    fn who_is_no_shard_keeps_nothing() {
        assert!(!Buffer::with_capacity(8192).is_at_home());
    }
}
