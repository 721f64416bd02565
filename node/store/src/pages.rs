//! Pages that readers and the disk share, and that their owner may change while nobody else refers
//! to them.
//!
//! Invariant: bytes never change while a slice of them exists. A write or a send holds its slices
//! until the kernel is done with them.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_runtime::Buffer;

/// A buffer that reads as [`Bytes`].
#[derive(Clone)]
pub struct Pages {
    buffer: Arc<Buffer>,
    /// All of `buffer`. This value and its slices together hold one reference to the buffer.
    bytes: Bytes,
}

impl Pages {
    pub fn new(buffer: Buffer) -> Self {
        let buffer = Arc::new(buffer);
        Self { bytes: bytes_of(&buffer), buffer }
    }

    /// Changes the buffer, unless a clone or a slice exists. The buffer must come from
    /// `Buffer::with_capacity`, because the kernel may still refer to the pages of other buffers
    /// after their last slice is gone.
    pub fn change<T>(&mut self, change: impl FnOnce(&mut Buffer) -> T) -> Option<T> {
        self.bytes = Bytes::new();
        let changed = Arc::get_mut(&mut self.buffer).map(change);
        self.bytes = bytes_of(&self.buffer);
        changed
    }
}

impl Deref for Pages {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

fn bytes_of(buffer: &Arc<Buffer>) -> Bytes {
    struct Owner(Arc<Buffer>);

    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Owner(Arc::clone(buffer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_change_only_while_nobody_else_has_them() {
        let mut pages = Pages::new(Buffer::with_capacity(1));
        let append = |pages: &mut Pages| pages.change(|it| it.extend_from_slice(b"a")).is_some();
        assert!(append(&mut pages));
        let slice = pages.slice(..1);
        assert!(!append(&mut pages));
        assert!(!append(&mut pages), "the slice is older than the last attempt");
        drop(slice);
        let clone = pages.clone();
        assert!(!append(&mut pages));
        drop(clone);
        assert!(append(&mut pages));
        assert_eq!(&pages[..], b"aa");
    }
}
