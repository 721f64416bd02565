//! A list of byte strings as I/O vectors for the kernel. It keeps their memory alive.

use bytes::{Buf, Bytes};

use super::op::at_once;

/// Maximum number of vectors for one submission (UIO_MAXIOV).
const VECTORS_MAX: usize = 1024;

pub(super) fn bytes_of(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

/// What is left to write or send.
pub(super) struct Parts {
    /// None is empty from `first` on.
    held: Vec<Bytes>,
    /// Everything before this index is done.
    first: usize,
    bytes_max: usize,
    /// The vector of a submission that has only one, as most have. That needs no allocation.
    single: libc::iovec,
    /// The vectors of any other submission.
    several: Vec<libc::iovec>,
}

impl Parts {
    /// Each submission takes at most `bytes_max` bytes.
    pub(super) fn new(mut held: Vec<Bytes>, bytes_max: usize) -> Self {
        held.retain(|part| !part.is_empty());
        Self { held, first: 0, bytes_max, single: vector(&[]), several: Vec::new() }
    }

    /// Whether everything is done.
    pub(super) fn is_empty(&self) -> bool {
        self.first == self.held.len()
    }

    /// What is left.
    pub(super) fn into_rest(mut self) -> Vec<Bytes> {
        self.held.split_off(self.first)
    }

    /// The next vectors to submit, and their number. They are valid until `self` moves or changes.
    pub(super) fn vectors(&mut self) -> (*mut libc::iovec, usize) {
        let left = &self.held[self.first..];
        let taken = at_once(left[0].len().min(self.bytes_max));
        if left.len() == 1 || taken < left[0].len() {
            self.single = vector(&left[0][..taken]);
            return (&raw mut self.single, 1);
        }
        let mut bytes = 0;
        let fits = |part: &&Bytes| {
            bytes += part.len();
            bytes <= self.bytes_max
        };
        let count = left.iter().take(VECTORS_MAX).take_while(fits).count();
        self.several.clear();
        self.several.extend(left[..count].iter().map(|part| vector(part)));
        (self.several.as_mut_ptr(), count)
    }

    /// Notes that the kernel took `bytes`.
    pub(super) fn advance(&mut self, mut bytes: usize) {
        while bytes > 0 {
            let part = &mut self.held[self.first];
            if bytes < part.len() {
                part.advance(bytes);
                return;
            }
            // This releases the memory now, and not when everything is sent.
            bytes -= std::mem::take(part).len();
            self.first += 1;
        }
    }
}

const fn vector(bytes: &[u8]) -> libc::iovec {
    libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer that reads slowly must not keep what it has read already.
    #[test]
    fn memory_goes_back_with_each_part() {
        let [first, second] = [vec![1; 8], vec![2; 8]].map(Bytes::from);
        let mut parts = Parts::new(vec![first.clone(), second.clone()], usize::MAX);
        parts.advance(9);
        assert!(first.is_unique());
        assert!(!second.is_unique());
    }

    #[test]
    fn short_writes_leave_the_rest() {
        let part = Bytes::from_static;
        let abc = || vec![part(b"abc"), part(b""), part(b"de"), part(b"f")];
        let mut parts = Parts::new(abc(), usize::MAX);
        let left = |parts: &mut Parts| {
            let (start, count) = parts.vectors();
            // SAFETY: `count` vectors from `start`, all of them over what `parts` holds.
            let vectors = unsafe { std::slice::from_raw_parts(start, count) };
            vectors.iter().map(|v| v.iov_len).collect::<Vec<_>>()
        };
        assert_eq!(left(&mut parts), [3, 2, 1]);
        parts.advance(2);
        assert_eq!(left(&mut parts), [1, 2, 1]);
        parts.advance(2);
        assert_eq!(left(&mut parts), [1, 1]);
        parts.advance(2);
        assert!(parts.is_empty());

        let mut parts = Parts::new(abc(), 2); // ab c de f
        for submitted in [vec![2], vec![1], vec![2], vec![1]] {
            assert_eq!(left(&mut parts), submitted);
            parts.advance(submitted.iter().sum());
        }
        assert!(parts.is_empty());
    }
}
