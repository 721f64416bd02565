//! A page-aligned, owned region of memory with a length.
//!
//! Invariants: every byte of a buffer was initialised when its memory was allocated, so no length can expose
//! foreign memory. Its address and capacity are multiples of 4096, so it can always be used with O_DIRECT.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::slice;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::chunks::Kind;
use super::{FROM_ALLOCATOR, Home, PAGE_BYTES, POOL, class_of};

/// A page-aligned, owned region of memory with a length. Dereferences to its first `len` bytes.
pub struct Buffer {
    start: NonNull<u8>,
    capacity: usize,
    len: usize,
    lasting: bool,
    /// Where its memory belongs. `None` if it came from the allocator.
    home: Option<Home>,
}

// SAFETY: a buffer owns its memory alone and has no interior mutability, as `Vec<u8>` does.
unsafe impl Send for Buffer {}
// SAFETY: as above.
unsafe impl Sync for Buffer {}

impl Buffer {
    /// An empty buffer for short use, with room for at least `bytes`. The capacity is rounded up: to a power of
    /// two up to 1 MiB, above that to 4 KiB.
    pub fn with_capacity(bytes: usize) -> Self {
        Self::new(Self::capacity_for(bytes) / PAGE_BYTES, None)
    }

    /// The memory that [`Buffer::with_capacity`] takes.
    pub fn capacity_for(bytes: usize) -> usize {
        let pages = pages_of(bytes);
        let rounded = pages.next_power_of_two();
        PAGE_BYTES * if class_of(rounded).is_some() { rounded } else { pages }
    }

    /// An empty buffer for the tail of a log, with room for at least `bytes`, rounded up to 4 KiB. Such buffers should be
    /// freed about in the order in which they were made.
    pub fn lasting(bytes: usize) -> Self {
        Self::new(pages_of(bytes), Some(Kind::Tail))
    }

    /// The same, for a log that nobody reads. Its tail is evicted sooner.
    pub fn for_unread(bytes: usize) -> Self {
        Self::new(pages_of(bytes), Some(Kind::Unread))
    }

    /// The same, for records that are read from disk and are sent soon.
    pub fn for_read(bytes: usize) -> Self {
        Self::new(pages_of(bytes), Some(Kind::Read))
    }

    fn new(pages: usize, kind: Option<Kind>) -> Self {
        let capacity = pages * PAGE_BYTES;
        // A thread that is ending has no pool any more, and nobody reads its counters.
        let place = POOL.try_with(|pool| pool.borrow_mut().take(capacity, kind));
        let (start, home) = match place.ok().flatten() {
            Some((start, home)) => (start, Some(home)),
            None => (allocate(capacity), None),
        };
        Self { start, capacity, len: 0, lasting: kind.is_some(), home }
    }

    /// The number of bytes that fit.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the length. Bytes that this adds hold zeros or data of an earlier user. Write them before anyone
    /// reads them.
    #[inline]
    pub fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity, "{len} bytes in a buffer of {}", self.capacity);
        self.len = len;
    }

    /// Shortens the buffer to `len` bytes, if it is longer.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Empties it.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Appends `bytes`, which must fit.
    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let from = self.len;
        self.set_len(from + bytes.len());
        self[from..].copy_from_slice(bytes);
    }

    /// Appends zeros until it is `len` bytes long. Does nothing if it is longer.
    pub fn extend_with_zeros(&mut self, len: usize) {
        let from = self.len;
        if len > from {
            self.set_len(len);
            self[from..].fill(0);
        }
    }

    /// Makes the bytes shared and immutable, without a copy. The memory is released with the last clone.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }

    /// The address of the first of `capacity` bytes. Unlike a dereference, this borrows none of the bytes.
    #[inline]
    pub(crate) fn start(&self) -> *mut u8 {
        self.start.as_ptr()
    }

    #[cfg(test)]
    pub(super) fn is_at_home(&self) -> bool {
        self.home.is_some()
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let Self { start, capacity, lasting, .. } = *self;
        let given = POOL.try_with(|pool| {
            pool.borrow_mut().give(start, capacity, lasting, self.home.as_ref());
        });
        match &self.home {
            None => release(start, capacity),
            Some(Home::Cache(cache)) => cache.chunks().give(cache.region.page_at(start)),
            Some(Home::Arena(region)) if given.is_err() => {
                region.give_from_afar(region.page_at(start), capacity / PAGE_BYTES);
            }
            Some(Home::Arena(_)) => {}
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: `len <= capacity` bytes from `start` are ours and were initialised by the kernel or `allocate`.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`. `&mut self` makes this the only reference.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} of {} bytes)", self.len, self.capacity)
    }
}

/// The number of pages that hold `bytes`, at least one.
fn pages_of(bytes: usize) -> usize {
    bytes.div_ceil(PAGE_BYTES).max(1)
}

fn layout(capacity: usize) -> Layout {
    Layout::from_size_align(capacity, PAGE_BYTES).expect("a capacity that fits the address space")
}

fn allocate(capacity: usize) -> NonNull<u8> {
    FROM_ALLOCATOR.fetch_add(capacity, Relaxed);
    let layout = layout(capacity);
    // SAFETY: the layout is not empty, because a buffer has at least one page.
    let start = unsafe { alloc_zeroed(layout) };
    NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout))
}

fn release(start: NonNull<u8>, capacity: usize) {
    FROM_ALLOCATOR.fetch_sub(capacity, Relaxed);
    // SAFETY: `start` came from `allocate(capacity)`, and its only owner releases it.
    unsafe { dealloc(start.as_ptr(), layout(capacity)) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_classes_then_pages() {
        for (asked, got) in
            [(0, 4096), (1, 4096), (4097, 8192), (12_289, 16_384), (1 << 20, 1 << 20)]
        {
            assert_eq!(Buffer::with_capacity(asked).capacity(), got);
        }
        assert_eq!(Buffer::with_capacity((1 << 20) + 1).capacity(), (1 << 20) + 4096);
        assert_eq!(Buffer::lasting(8193).capacity(), 12_288);
        assert_eq!(Buffer::with_capacity(1).start() as usize % PAGE_BYTES, 0);
    }

    #[test]
    fn zeros_cover_what_was_left_there() {
        let mut buffer = Buffer::with_capacity(100);
        buffer.extend_from_slice(&[7; 100]);
        buffer.truncate(10);
        buffer.extend_with_zeros(100);
        assert_eq!((&buffer[..10], &buffer[10..]), (&[7; 10][..], &[0; 90][..]));
        assert_eq!(buffer.freeze().len(), 100);
    }
}
