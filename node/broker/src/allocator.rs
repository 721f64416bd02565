//! The daemon's allocator. mimalloc returns freed memory to the system, and survives a request for more memory than there is.
//!
//! The crate `mimalloc` asks for an aligned block each time. That takes twice the instructions of `mi_malloc`, and often a larger block.
#![expect(unsafe_code, reason = "a GlobalAlloc is unsafe to write")]

use libmimalloc_sys::mi_malloc;
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

/// As C's `malloc`, `mi_malloc` aligns each block of at least this size so far (`MI_MAX_ALIGN_SIZE`), and a smaller one to a word.
const MALLOC_ALIGN_BYTES: usize = 16;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

struct Allocator;

// SAFETY: each block is from mimalloc, which frees and resizes the blocks of all its functions alike.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= MALLOC_ALIGN_BYTES && layout.align() <= layout.size() {
            // SAFETY: it takes any size, and the block has the layout's alignment.
            unsafe { mi_malloc(layout.size()).cast() }
        } else {
            // SAFETY: the caller keeps the same contract.
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}
