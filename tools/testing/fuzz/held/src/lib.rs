//! An allocator that measures how much memory a piece of code takes.
//!
//! Tests and fuzz targets use it to check that a decoder allocates little for hostile input. A test
//! program must install it with `#[global_allocator]`.
//!
//! Invariant: only the allocations of the measuring thread count.
#![expect(unsafe_code, reason = "a GlobalAlloc is unsafe to write; this one counts and passes on")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// The bytes that this thread holds now, and their peak since the measurement began.
    static HELD: Cell<isize> = const { Cell::new(0) };
    static MOST_HELD: Cell<isize> = const { Cell::new(0) };
}

/// The system's allocator, with counters.
#[derive(Debug)]
pub struct Counting;

// SAFETY: every call goes to the system's allocator unchanged; the counters neither allocate nor panic, and a
// thread whose counters are gone is not counted.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's contract is passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's contract is passed on.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller's contract is passed on.
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn count(bytes: isize) {
    let _ = HELD.try_with(|held| {
        held.set(held.get() + bytes);
        MOST_HELD.with(|most| most.set(most.get().max(held.get())));
    });
}

/// The most bytes that this thread held while `run` ran, beyond what it held before.
pub fn most_held(run: impl FnOnce()) -> usize {
    let before = HELD.get();
    MOST_HELD.set(before);
    run();
    usize::try_from(MOST_HELD.get() - before).expect("the most is never less")
}
