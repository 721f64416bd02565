//! Puts a stack of freed blocks for each small size in front of an allocator.
//!
//! A request allocates and frees a few dozen small blocks. mimalloc hands out all free blocks of a page before it reuses one, so
//! most of them have left the processor's cache. The block that was freed last is still there.
//!
//! Invariants: on every thread, a small block has the layout of its class, so any thread may reuse it. Only shards keep blocks.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::{self, null_mut};

/// The alignment of small blocks, and the step between the smallest classes.
const ALIGN: usize = 16;
/// Above this size, each doubling has four classes. mimalloc rounds in the same way.
const STEPS_FROM_BYTES: usize = 4 * ALIGN;
const BLOCK_BYTES_MAX: usize = 8 << 10;
const CLASSES: usize = class_of(BLOCK_BYTES_MAX) + 1;
/// The limits of one stack. Together, the stacks of a shard hold less than 512 KiB.
const STACK_BYTES_MAX: usize = 16 << 10;
const STACK_BLOCKS_MAX: usize = 128;

/// The allocator `A`, with the stacks in front of it. A process may have only one.
pub struct Recycling<A>(pub A);

struct Stack {
    /// Each block begins with the address of the next.
    top: Cell<*mut u8>,
    /// How many more blocks it takes.
    room: Cell<usize>,
}

thread_local! {
    // Without a destructor, so that it can be used at any time.
    static STACKS: [Stack; CLASSES] =
        const { [const { Stack { top: Cell::new(null_mut()), room: Cell::new(0) } }; CLASSES] };
}

/// From now on, this thread keeps freed blocks. They are not freed when it ends.
pub(super) fn begin() {
    STACKS.with(|stacks| {
        for (class, stack) in stacks.iter().enumerate() {
            stack.room.set((STACK_BYTES_MAX / layout_of(class).size()).min(STACK_BLOCKS_MAX));
        }
    });
}

/// The class of a block of `bytes`, which are at least one.
const fn class_of(bytes: usize) -> usize {
    let doublings = (((bytes - 1) | STEPS_FROM_BYTES) / STEPS_FROM_BYTES).ilog2();
    4 * doublings as usize + (((bytes - 1) / ALIGN) >> doublings)
}

fn layout_of(class: usize) -> Layout {
    let doublings = (class / 4).saturating_sub(1);
    let bytes = ((class - 4 * doublings + 1) * ALIGN) << doublings;
    Layout::from_size_align(bytes, ALIGN).expect("a small size")
}

#[inline]
fn small_class(layout: Layout) -> Option<usize> {
    (layout.size() <= BLOCK_BYTES_MAX && layout.align() <= ALIGN).then(|| class_of(layout.size()))
}

/// Where a block on a stack has the address of the next.
const fn link(block: *mut u8) -> *mut *mut u8 {
    block.cast()
}

// SAFETY: a block is with its caller, on one stack, or with `A`. Its class is at least as large and as aligned as the caller's layout,
// and `A` gets it back with the layout that it was allocated with.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Recycling<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = small_class(layout) else {
            // SAFETY: the caller guarantees it.
            return unsafe { self.0.alloc(layout) };
        };
        STACKS.with(|stacks| {
            let Stack { top, room } = &stacks[class];
            let block = top.get();
            if block.is_null() {
                // SAFETY: no class is empty.
                return unsafe { self.0.alloc(layout_of(class)) };
            }
            // SAFETY: `dealloc` has written this address, and nobody has used the block since.
            top.set(unsafe { link(block).read() });
            room.set(room.get() + 1);
            block
        })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(class) = small_class(layout) else {
            // SAFETY: the caller guarantees it.
            return unsafe { self.0.dealloc(block, layout) };
        };
        STACKS.with(|stacks| {
            let Stack { top, room } = &stacks[class];
            if room.get() == 0 {
                // SAFETY: `alloc` has got the block from `A` with this layout.
                return unsafe { self.0.dealloc(block, layout_of(class)) };
            }
            // SAFETY: the block is ours now, and has room for an address.
            unsafe { link(block).write(top.replace(block)) };
            room.set(room.get() - 1);
        });
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let layout = small_class(layout).map_or(layout, layout_of);
        // SAFETY: the caller guarantees that the layout is not empty.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size fits a layout with this alignment.
        let new = unsafe { Layout::from_size_align_unchecked(bytes, layout.align()) };
        match (small_class(layout), small_class(new)) {
            // SAFETY: the caller guarantees it.
            (None, None) => unsafe { self.0.realloc(block, layout, bytes) },
            (before, after) if before == after => block,
            // SAFETY: both blocks have the bytes that are copied. The old one is freed only if there is a new one.
            _ => unsafe {
                let moved = self.alloc(new);
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, layout.size().min(bytes));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::alloc::System;
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    /// Checks that each block comes back with its layout.
    #[derive(Default)]
    struct Checked(RefCell<BTreeMap<*mut u8, Layout>>);

    // SAFETY: every call goes to the system's allocator unchanged.
    unsafe impl GlobalAlloc for Checked {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            // SAFETY: the caller guarantees it.
            let block = unsafe { System.alloc(layout) };
            self.0.borrow_mut().insert(block, layout);
            block
        }

        unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
            assert_eq!(self.0.borrow_mut().remove(&block), Some(layout));
            // SAFETY: the caller guarantees it.
            unsafe { System.dealloc(block, layout) }
        }
    }

    /// Runs `test` with stacks of its own. Returns the bytes that they hold in the end.
    fn kept_after(is_shard: bool, test: fn(&Recycling<Checked>)) -> usize {
        let run = move || {
            if is_shard {
                begin();
            }
            let allocator = Recycling(Checked::default());
            test(&allocator);
            allocator.0.0.take().values().map(Layout::size).sum()
        };
        std::thread::spawn(run).join().unwrap()
    }

    fn layout(bytes: usize, align: usize) -> Layout {
        Layout::from_size_align(bytes, align).unwrap()
    }

    #[test]
    fn a_size_gets_the_smallest_class_that_holds_it() {
        let sizes: Vec<_> = (0..CLASSES).map(|class| layout_of(class).size()).collect();
        assert_eq!(sizes[..13], [16, 32, 48, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320]);
        for bytes in 1..=BLOCK_BYTES_MAX {
            assert_eq!(class_of(bytes), sizes.partition_point(|size| *size < bytes));
        }
    }

    #[test]
    fn the_block_that_was_freed_last_is_used_next() {
        // SAFETY: each block is freed once, with its layout.
        let kept = kept_after(true, |allocator| unsafe {
            let blocks = [(); 3].map(|()| allocator.alloc(layout(100, 4)));
            for block in blocks {
                allocator.dealloc(block, layout(100, 4));
            }
            assert_eq!([97, 112].map(|it| allocator.alloc(layout(it, 16))), [blocks[2], blocks[1]]);
            assert_ne!(allocator.alloc(layout(100, 64)), blocks[0]);
        });
        assert_eq!(kept, 3 * 112 + 100);
    }

    #[test]
    fn a_shard_keeps_little_and_other_threads_nothing() {
        // SAFETY: each block is freed once, with its layout.
        let test = |allocator: &Recycling<Checked>| unsafe {
            for bytes in (1..2 * BLOCK_BYTES_MAX).step_by(16) {
                for block in [(); 200].map(|()| allocator.alloc(layout(bytes, 1))) {
                    allocator.dealloc(block, layout(bytes, 1));
                }
            }
        };
        assert!((256 << 10..512 << 10).contains(&kept_after(true, test)));
        assert_eq!(kept_after(false, test), 0);
    }

    #[test]
    fn a_block_keeps_its_bytes_when_it_grows_and_shrinks() {
        // SAFETY: the block is used within its size, and passed on with its layout.
        let kept = kept_after(false, |allocator| unsafe {
            let (mut block, mut bytes) = (allocator.alloc_zeroed(layout(5, 1)), 5);
            block.write(7);
            for next in [16, 17, 8192, 8193, 100_000, 8000, 5] {
                (block, bytes) = (allocator.realloc(block, layout(bytes, 1), next), next);
                assert_eq!(std::slice::from_raw_parts(block, 5), [7, 0, 0, 0, 0]);
                assert!(allocator.0.0.borrow()[&block].size() >= bytes);
            }
            allocator.dealloc(block, layout(bytes, 1));
        });
        assert_eq!(kept, 0);
    }
}
