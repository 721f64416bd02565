//! Asks the processor to load memory that is needed soon.

/// Begins to load all of `value` into the processor's cache, and does not wait for that. So the
/// loads of several values overlap.
#[cfg(target_arch = "x86_64")]
#[inline]
pub fn prefetch<T>(value: &T) {
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    const CACHE_LINE_BYTES: usize = 64;

    let start = std::ptr::from_ref(value).cast::<i8>();
    for at in (0..size_of::<T>()).step_by(CACHE_LINE_BYTES) {
        // SAFETY: every x86-64 processor has SSE, and a prefetch changes nothing.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(start.wrapping_add(at)) };
    }
}

/// Does nothing, because stable Rust has no prefetch for this processor.
#[cfg(not(target_arch = "x86_64"))]
#[inline]
pub fn prefetch<T>(_value: &T) {}
