//! The memory of a shard's cached records, whose pages may be lent to the kernel.
//!
//! `chunks.rs` decides; this file has the addresses. A [`Lent`] is the only thing that is spliced into a socket, and only
//! [`Lent::of`] makes one. So no page reaches the kernel that way unless it is discarded before its next use.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, Range};
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};

use bytes::Bytes;

use super::chunks::{Chunks, Kind, Place};
use super::region::{HUGE_BYTES, Region};
use super::{PAGE_BYTES, own_cache};

/// The address space of a cache, as a multiple of the most memory of its shard. Trimmed chunks take addresses, but little memory.
const ADDRESSES_TIMES: usize = 2;

/// At most one in this many bytes of a shard's share is in chunks that peers have not read. Beyond that, responses are
/// copied.
const ON_LOAN_SHARE: usize = 4;

/// All caches of the process, by their first address. A connection also sends records of other shards.
static ALL: RwLock<BTreeMap<usize, Weak<Cache>>> = RwLock::new(BTreeMap::new());

/// The memory of one shard's cached records. Only that shard takes from it. Any thread lends and gives back.
pub struct Cache {
    pub region: Arc<Region>,
    chunks: Mutex<Chunks>,
}

impl Cache {
    /// The cache of a shard with `share` bytes of memory, in chunks of `chunk_bytes`. The memory may grow to `bytes_max`.
    pub fn reserve(share: usize, bytes_max: usize, chunk_bytes: usize) -> io::Result<Arc<Self>> {
        let count = bytes_max / chunk_bytes * ADDRESSES_TIMES;
        let on_loan_max = share / chunk_bytes / ON_LOAN_SHARE;
        let region = Arc::new(Region::reserve(count * chunk_bytes)?);
        if chunk_bytes >= HUGE_BYTES {
            region.prefer_huge_pages();
        }
        let chunks = Mutex::new(Chunks::new(count, chunk_bytes / PAGE_BYTES, on_loan_max));
        let cache = Arc::new(Self { region, chunks });
        let mut all = ALL.write().unwrap_or_else(PoisonError::into_inner);
        all.insert(cache.region.addresses().start, Arc::downgrade(&cache));
        Ok(cache)
    }

    /// Bytes of all caches that are resident and in no buffer.
    pub fn all_unused_bytes() -> usize {
        let all: Vec<_> =
            ALL.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        let unused = |cache: Arc<Self>| {
            let chunks = cache.chunks();
            (chunks.pooled_pages() + chunks.pinned_pages()) * PAGE_BYTES
        };
        all.iter().filter_map(Weak::upgrade).map(unused).sum()
    }

    /// The address of `len` pages that the kernel does not refer to.
    pub fn take(&self, kind: Kind, len: usize) -> Option<NonNull<u8>> {
        let Place { first, discard } = self.chunks().take(kind, len)?;
        self.discard(discard);
        let start = self.region.address_of(first);
        #[cfg(feature = "sim")]
        crate::sim::pages::will_write(start.addr().get(), len * PAGE_BYTES);
        Some(start)
    }

    /// Gives about `bytes` that no buffer uses back to the kernel.
    pub fn shrink(&self, bytes: usize) {
        let discard = self.chunks().shrink(bytes / PAGE_BYTES);
        self.discard(discard);
    }

    fn discard(&self, all: Vec<Range<usize>>) {
        for pages in all {
            // SAFETY: the pages are in no buffer, and only this thread makes buffers of them.
            unsafe { self.region.discard(&pages) };
        }
    }

    /// The chunks. The lock is never held during a system call.
    pub fn chunks(&self) -> MutexGuard<'_, Chunks> {
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_address(address: usize) -> Option<Arc<Self>> {
        let has_it = |cache: &Arc<Self>| cache.region.addresses().contains(&address);
        own_cache().filter(has_it).or_else(|| {
            let all = ALL.read().unwrap_or_else(PoisonError::into_inner);
            let below = all.range(..=address).next_back()?.1.upgrade();
            // The last reference to a cache takes the lock when it is dropped.
            drop(all);
            below.filter(has_it)
        })
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let mut all = ALL.write().unwrap_or_else(PoisonError::into_inner);
        all.remove(&self.region.addresses().start);
    }
}

/// Bytes that are never written again, so the kernel may refer to them for any time.
pub struct Lent {
    bytes: Bytes,
    loan: Loan,
}

impl Lent {
    /// Returns `None` if the bytes are in no cache, or if peers have left too much of that cache unread.
    pub fn of(bytes: Bytes) -> Option<Self> {
        let address = bytes.as_ptr().addr();
        let cache = Cache::with_address(address).filter(|_| !bytes.is_empty())?;
        let from = address - cache.region.addresses().start;
        let pages = from / PAGE_BYTES..(from + bytes.len()).div_ceil(PAGE_BYTES);
        let is_lent = cache.chunks().lend(&pages);
        is_lent.then(|| Self { bytes, loan: Loan { cache, pages } })
    }

    /// Notes that a small response has `len` bytes, of which `part` is the longest part. Returns whether to lend them.
    pub fn is_worthwhile(part: &[u8], len: usize) -> bool {
        let address = part.as_ptr().addr();
        Cache::with_address(address).is_some_and(|cache| {
            let page = (address - cache.region.addresses().start) / PAGE_BYTES;
            cache.chunks().is_worth_lending(page, len / PAGE_BYTES)
        })
    }

    /// Releases the buffer, once the kernel has the pages.
    pub fn into_loan(self) -> Loan {
        self.loan
    }
}

impl Deref for Lent {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Counts lent pages as memory of their shard. Keep it until the peer has read them. Dropping it early changes no byte.
pub struct Loan {
    cache: Arc<Cache>,
    pages: Range<usize>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.cache.chunks().end_loan(&self.pages);
    }
}
