//! Pages that readers and the disk share, and that their owner may change while nobody else refers
//! to them.
//!
//! Invariant: bytes never change while a slice of them exists. A write or a send holds its slices
//! until the kernel is done with them.

use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_runtime::Buffer;

/// A buffer that several owners share.
#[derive(Clone)]
pub struct Pages(Arc<Buffer>);

impl Pages {
    pub fn new(buffer: Buffer) -> Self {
        Self(Arc::new(buffer))
    }

    /// The memory of the buffer.
    pub fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// Some of the bytes, without a copy.
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        struct Slice(Pages, Range<usize>);

        impl AsRef<[u8]> for Slice {
            fn as_ref(&self) -> &[u8] {
                &self.0[self.1.clone()]
            }
        }

        Bytes::from_owner(Slice(self.clone(), range))
    }

    /// The buffer, unless a clone or a slice exists. Bytes that were sent to a client must not be
    /// changed, because the kernel may still refer to them after their last slice is gone.
    pub fn unshared(&mut self) -> Option<&mut Buffer> {
        Arc::get_mut(&mut self.0)
    }
}

impl Deref for Pages {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_change_only_while_nobody_else_has_them() {
        let mut pages = Pages::new(Buffer::with_capacity(1));
        let append =
            |pages: &mut Pages| pages.unshared().map(|it| it.extend_from_slice(b"a")).is_some();
        assert!(append(&mut pages));
        let slice = pages.slice(0..1);
        assert!(!append(&mut pages));
        drop(slice);
        let clone = pages.clone();
        assert!(!append(&mut pages));
        drop(clone);
        assert!(append(&mut pages));
        assert_eq!(&pages[..], b"aa");
    }
}
