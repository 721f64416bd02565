//! The address space of one shard's buffers. Other threads can return buffers to it.

use std::io;
use std::ops::Range;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

use super::{PAGE_BYTES, numa};

/// The size of a large page of the kernel.
pub const HUGE_BYTES: usize = 2 << 20;

/// Reserved address space. A page takes memory from its first use on. The last buffer in it releases the
/// region.
pub struct Region {
    mapped: NonNull<u8>,
    mapped_bytes: usize,
    start: NonNull<u8>,
    bytes: usize,
    returned: Mutex<Vec<(usize, usize)>>,
    any_returned: AtomicBool,
}

// SAFETY: the region only hands out addresses. Whoever takes a run of pages owns them alone.
unsafe impl Send for Region {}
// SAFETY: as above.
unsafe impl Sync for Region {}

impl Region {
    /// Reserves `bytes` of zeros. They take no memory yet.
    ///
    /// # Errors
    /// Returns the kernel's error if a limit (`ulimit -v`, vm.overcommit_memory=2) forbids so much address
    /// space.
    pub fn reserve(bytes: usize) -> io::Result<Self> {
        let mapped_bytes = bytes + HUGE_BYTES;
        let access = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses an address where we have no memory.
        let mapped = unsafe { mmap_anonymous(ptr::null_mut(), mapped_bytes, access, flags)? };
        let mapped = NonNull::new(mapped.cast::<u8>()).expect("a mapping is not at 0");
        let skip = mapped.align_offset(HUGE_BYTES);
        // SAFETY: `skip` is less than a large page, and the mapping is one large page longer.
        let start = unsafe { mapped.add(skip) };
        numa::prefer_this_node(start, bytes);
        let returned = Mutex::default();
        let any_returned = AtomicBool::new(false);
        let region = Self { mapped, mapped_bytes, start, bytes, returned, any_returned };
        // A core dump would walk through terabytes of unused addresses, and delay the restart.
        // SAFETY: the advice changes no byte.
        let _ = unsafe { region.advise(&(0..bytes / PAGE_BYTES), Advice::LinuxDontDump) };
        Ok(region)
    }

    /// Asks for huge pages. A kernel without them returns an error, which is harmless.
    pub fn prefer_huge_pages(&self) {
        // SAFETY: the advice changes no byte.
        let _ = unsafe { self.advise(&(0..self.bytes / PAGE_BYTES), Advice::LinuxHugepage) };
    }

    /// Has the kernel provide `pages` now, so that their first use does not wait.
    pub fn touch(&self, pages: Range<usize>) {
        // In steps, because the call keeps other threads from changing their mappings.
        let step = HUGE_BYTES / PAGE_BYTES;
        for first in (pages.start / step..pages.end / step).map(|count| count * step) {
            // SAFETY: the advice changes no byte, even of pages that are in use.
            if unsafe { self.advise(&(first..first + step), Advice::LinuxPopulateWrite) }.is_err() {
                return;
            }
        }
    }

    /// Gives pages back to the kernel. Whoever still refers to them keeps them as they are. The next use of their addresses
    /// gets new pages.
    ///
    /// # Safety
    /// No buffer may have any of the pages.
    pub unsafe fn discard(&self, pages: &Range<usize>) {
        if pages.len() * PAGE_BYTES < HUGE_BYTES {
            // This splits a huge page. Otherwise the kernel frees a part of one only when memory is short.
            // SAFETY: the advice changes no byte.
            let _ = unsafe { self.advise(pages, Advice::LinuxCold) };
        }
        // SAFETY: the caller guarantees that nothing reads or writes the pages.
        let discarded = unsafe { self.advise(pages, Advice::LinuxDontNeed) };
        discarded.expect("pages of our own mapping, which is not locked");
        #[cfg(feature = "sim")]
        crate::sim::pages::discarded(
            self.address_of(pages.start).addr().get(),
            pages.len() * PAGE_BYTES,
        );
    }

    /// # Safety
    /// The advice must not change the bytes of a buffer.
    unsafe fn advise(&self, pages: &Range<usize>, advice: Advice) -> rustix::io::Result<()> {
        assert!(pages.end * PAGE_BYTES <= self.bytes, "pages of another region");
        // SAFETY: the range is within the mapping. The caller guarantees the rest.
        unsafe {
            madvise(self.address_of(pages.start).as_ptr().cast(), pages.len() * PAGE_BYTES, advice)
        }
    }

    /// The addresses of its pages.
    pub fn addresses(&self) -> Range<usize> {
        self.start.addr().get()..self.start.addr().get() + self.bytes
    }

    /// The address of page `first`.
    pub fn address_of(&self, first: usize) -> NonNull<u8> {
        assert!(first * PAGE_BYTES < self.mapped_bytes, "a page of another region");
        // SAFETY: it is within the mapping.
        unsafe { self.start.add(first * PAGE_BYTES) }
    }

    /// The page at `address`, which came from [`Region::address_of`].
    pub fn page_at(&self, address: NonNull<u8>) -> usize {
        (address.addr().get() - self.start.addr().get()) / PAGE_BYTES
    }

    /// Returns `len` pages from a thread that does not own the region.
    pub fn give_from_afar(&self, first: usize, len: usize) {
        self.returned.lock().unwrap_or_else(PoisonError::into_inner).push((first, len));
        self.any_returned.store(true, Ordering::Release);
    }

    /// The runs of pages that other threads have returned.
    pub fn returned(&self) -> Vec<(usize, usize)> {
        if !self.any_returned.load(Ordering::Relaxed) {
            return Vec::new();
        }
        self.any_returned.store(false, Ordering::Relaxed);
        std::mem::take(&mut *self.returned.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // SAFETY: every buffer holds a reference to the region, so none is left.
        let ended = unsafe { munmap(self.mapped.as_ptr().cast(), self.mapped_bytes) };
        assert!(ended.is_ok(), "our own mapping ends");
    }
}
