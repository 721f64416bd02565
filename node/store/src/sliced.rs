//! Tells how much memory a slice of a write keeps after the log's tail has released the write.
//!
//! A response may have one small batch of a large write, and its client may take minutes to read it.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The tail's side. Dropping it releases the write.
#[derive(Default)]
pub struct InTail(OnceCell<Arc<AtomicBool>>);

impl InTail {
    /// For a slice that leaves out `bytes` of the write.
    pub fn rest(&self, bytes: usize) -> RestOfWrite {
        RestOfWrite { is_released: Arc::clone(self.0.get_or_init(Arc::default)), bytes }
    }
}

impl Drop for InTail {
    fn drop(&mut self) {
        if let Some(is_released) = self.0.get() {
            is_released.store(true, Relaxed);
        }
    }
}

/// The other batches of a write that a read has a slice of. They stay in memory as long as the slice.
#[derive(Clone, Debug)]
pub struct RestOfWrite {
    is_released: Arc<AtomicBool>,
    bytes: usize,
}

impl RestOfWrite {
    /// The bytes that this slice is to blame for: none while the tail has the write, and then an equal share with all other
    /// slices of the write.
    pub fn kept_bytes(&self) -> usize {
        let is_released = self.is_released.load(Relaxed);
        if is_released { self.bytes / Arc::strong_count(&self.is_released) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_write_counts_once_for_all_its_slices() {
        let in_tail = InTail::default();
        let (one, two) = (in_tail.rest(900), in_tail.rest(800));
        assert_eq!((one.kept_bytes(), two.kept_bytes()), (0, 0));
        drop(in_tail);
        assert_eq!((one.kept_bytes(), two.kept_bytes()), (450, 400));
        drop(two);
        assert_eq!(one.kept_bytes(), 900);
    }
}
