//! A search that begins at the end of a list.
//!
//! Most readers want the newest records. A binary search would load a dozen cache lines of old entries for each of them.

/// Like `partition_point` for the positions below `len`. Its steps grow with the result's distance from `len`.
#[inline]
pub fn point_from_end(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    let mut step = 1_usize;
    while low < high {
        let at = high.saturating_sub(step).max(low.midpoint(high));
        if is_before(at) {
            low = at + 1;
        } else {
            high = at;
        }
        step = step.saturating_mul(2);
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::cell::Cell;

    fn search(len: usize, point: usize) -> (usize, u32) {
        let steps = Cell::new(0);
        let found = point_from_end(len, |at| {
            assert!(at < len);
            steps.set(steps.get() + 1);
            at < point
        });
        (found, steps.get())
    }

    #[test]
    fn every_point_is_found() {
        for len in 0..70 {
            assert!((0..=len).all(|point| search(len, point).0 == point), "{len}");
        }
    }

    #[test]
    fn the_newest_entries_take_few_steps() {
        let len = 1 << 20;
        assert_eq!([0, 1, 2].map(|behind| search(len, len - behind).1), [1, 3, 3]);
        assert!([0, 1, len / 2].iter().all(|point| search(len, *point).1 <= 40));
    }
}
