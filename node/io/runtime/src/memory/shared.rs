//! A buffer that readers and the disk share, and to which its owner may append meanwhile.
//!
//! Invariant: bytes never change while a slice of them exists. A write or a send holds its slices
//! until the kernel is done with them.

use std::ops::{Deref, Range};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use super::Buffer;

/// A buffer with several users. A clone may read all bytes, and a slice only its own.
///
/// Bytes that were sent to a client must never be changed, because the kernel may still refer to
/// them after their last slice is gone.
#[derive(Clone)]
pub struct SharedBuffer(Arc<Contents>);

/// What the clones share. The slices share only `memory`.
struct Contents {
    /// Its own length is not kept up to date, and it is dereferenced only while no slice exists.
    memory: Arc<Buffer>,
    /// At most the capacity of `memory`.
    len: usize,
    /// No slice reaches beyond this position.
    sliced_to: AtomicUsize,
}

/// A range within the capacity of `memory`.
struct Slice {
    memory: Arc<Buffer>,
    range: Range<usize>,
}

impl SharedBuffer {
    /// Takes over the buffer and its bytes.
    pub fn new(buffer: Buffer) -> Self {
        let len = buffer.len();
        let memory = Arc::new(buffer);
        Self(Arc::new(Contents { memory, len, sliced_to: AtomicUsize::new(0) }))
    }

    /// The number of bytes that fit.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.0.memory.capacity()
    }

    /// Some of the bytes, without a copy.
    #[inline]
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        let Contents { memory, len, sliced_to } = &*self.0;
        assert!(range.start <= range.end && range.end <= *len, "{range:?} of {len} bytes");
        if range.end > sliced_to.load(Relaxed) {
            sliced_to.fetch_max(range.end, Relaxed);
        }
        Bytes::from_owner(Slice { memory: Arc::clone(memory), range })
    }

    /// Changes the whole buffer. Returns `None` if a clone or a slice exists.
    #[inline]
    pub fn change<T>(&mut self, change: impl FnOnce(&mut Buffer) -> T) -> Option<T> {
        let Contents { memory, len, sliced_to } = Arc::get_mut(&mut self.0)?;
        let buffer = Arc::get_mut(memory)?;
        buffer.set_len(std::mem::take(len));
        let changed = change(buffer);
        (*len, *sliced_to.get_mut()) = (buffer.len(), 0);
        Some(changed)
    }

    /// Makes `range.end` the length, and lends `range` for writing. Bytes that this adds are as
    /// those of [`Buffer::set_len`]. Returns `None` if a clone exists, or if a slice may reach
    /// beyond `range.start`.
    #[inline]
    pub fn rewrite(&mut self, range: Range<usize>) -> Option<&mut [u8]> {
        let Contents { memory, len, sliced_to } = Arc::get_mut(&mut self.0)?;
        assert!(
            range.start <= range.end && range.end <= memory.capacity(),
            "no room for {range:?}"
        );
        if *sliced_to.get_mut() > range.start {
            Arc::get_mut(memory)?;
            *sliced_to.get_mut() = 0;
        }
        *len = range.end;
        // SAFETY: the range is within the initialised memory. No slice reaches into it, no clone
        // exists, and `self` stays borrowed. So this is the only reference to these bytes.
        Some(unsafe { slice::from_raw_parts_mut(memory.start().add(range.start), range.len()) })
    }
}

impl Deref for SharedBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: `len` is within the initialised memory. Bytes change only through `&mut self` of
        // the last clone.
        unsafe { slice::from_raw_parts(self.0.memory.start(), self.0.len) }
    }
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        let Self { memory, range } = self;
        // SAFETY: the range is within the initialised memory, and ends at or before `sliced_to`.
        // Those bytes do not change while a slice shares `memory`.
        unsafe { slice::from_raw_parts(memory.start().add(range.start), range.len()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(buffer: &mut SharedBuffer, at: usize, text: &[u8]) -> bool {
        buffer.rewrite(at..at + text.len()).map(|bytes| bytes.copy_from_slice(text)).is_some()
    }

    #[test]
    fn only_bytes_behind_all_slices_change() {
        let mut buffer = SharedBuffer::new(Buffer::with_capacity(1));
        assert!(write(&mut buffer, 0, b"abc"));
        let slices = [buffer.slice(1..2), buffer.slice(0..1)];
        assert!(!write(&mut buffer, 1, b"x"));
        assert!(write(&mut buffer, 2, b"de"));
        assert_eq!((&buffer[..], slices.concat()), (&b"abde"[..], b"ba".to_vec()));
        assert_eq!(buffer.change(Buffer::clear), None);
        drop(slices);
        assert!(write(&mut buffer, 1, b"x"));
        assert_eq!(buffer.change(|it| it.extend_from_slice(b"y")), Some(()));
        assert_eq!(&buffer[..], b"axy");
    }

    #[test]
    fn nothing_changes_while_a_clone_exists() {
        let mut buffer = SharedBuffer::new(Buffer::with_capacity(1));
        let clone = buffer.clone();
        assert!(!write(&mut buffer, 0, b"a"));
        assert_eq!(buffer.change(Buffer::clear), None);
        drop(clone);
        assert!(write(&mut buffer, 0, b"a"));
    }
}
