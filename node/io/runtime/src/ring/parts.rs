//! A list of byte strings as I/O vectors for the kernel. It keeps their memory alive.

use bytes::Bytes;

/// Maximum number of vectors for one submission (UIO_MAXIOV).
const VECTORS_MAX: usize = 1024;

/// What is left to write or send.
pub(super) struct Parts {
    held: Vec<Bytes>,
    vectors: Vec<libc::iovec>,
    // Everything before this index is done.
    first: usize,
    bytes_max: usize,
    /// The beginning of the first part, if a test simulates a short result.
    #[cfg(test)]
    short: [libc::iovec; 1],
}

impl Parts {
    /// Each submission takes at most `bytes_max` bytes.
    pub(super) fn new(parts: Vec<Bytes>, bytes_max: usize) -> Self {
        let mut held = Vec::with_capacity(parts.len());
        for mut part in parts {
            while part.len() > bytes_max {
                held.push(part.split_to(bytes_max));
            }
            if !part.is_empty() {
                held.push(part);
            }
        }
        let vector =
            |part: &Bytes| libc::iovec { iov_base: part.as_ptr() as *mut _, iov_len: part.len() };
        let vectors = held.iter().map(vector).collect();
        Self {
            held,
            vectors,
            first: 0,
            bytes_max,
            #[cfg(test)]
            short: [libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 }],
        }
    }

    /// Whether everything is done.
    pub(super) fn is_empty(&self) -> bool {
        self.first == self.vectors.len()
    }

    /// The next vectors to submit, and their number. They do not move as long as `self` lives.
    pub(super) fn vectors(&mut self) -> (*mut libc::iovec, usize) {
        let left = &mut self.vectors[self.first..];
        #[cfg(test)]
        if super::op::at_once(left[0].iov_len) < left[0].iov_len {
            self.short[0] = left[0];
            self.short[0].iov_len = super::op::at_once(left[0].iov_len);
            return (self.short.as_mut_ptr(), 1);
        }
        let mut bytes = 0;
        let fits = |vector: &&libc::iovec| {
            bytes += vector.iov_len;
            bytes <= self.bytes_max
        };
        let count = left.iter().take(VECTORS_MAX).take_while(fits).count();
        (left.as_mut_ptr(), count)
    }

    /// Notes that the kernel took `bytes`.
    pub(super) fn advance(&mut self, mut bytes: usize) {
        while bytes > 0 {
            let vector = &mut self.vectors[self.first];
            if bytes < vector.iov_len {
                // SAFETY: it still points into its part, which `held` keeps alive.
                vector.iov_base = unsafe { vector.iov_base.byte_add(bytes) };
                vector.iov_len -= bytes;
                return;
            }
            bytes -= vector.iov_len;
            // Releases the memory now. `clear` would keep it until everything is sent.
            self.held[self.first] = Bytes::new();
            self.first += 1;
        }
    }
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
