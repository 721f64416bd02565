//! Keeps track of the free pages of a region. Runs of pages have any length; the best fit is used first.
//!
//! Separate because it is only arithmetic, without addresses or unsafe code.
//!
//! Free runs are in lists by length, with a bit for each list that is not empty (two-level segregated fit,
//! Masmano 2004). So taking and returning pages takes the same time, however many runs are free. Neighbouring
//! free runs are merged. Pages that were never touched form one run, the longest. It is used only if no other
//! run fits.
//!
//! Invariants: a free page is in exactly one run. Two free runs never touch. `free` is the number of free
//! pages.

use std::iter::successors;
use std::ops::Range;

/// Lists for each doubling of the length.
const STEPS: usize = 1 << STEP_BITS;
const STEP_BITS: u32 = 4;
/// The number of doublings, enough for [`PAGES_MAX`].
const DOUBLINGS: usize = 28;
/// Maximum number of pages in a region: 8 TiB of memory.
pub const PAGES_MAX: usize = (1 << 31) - 1;

/// The free pages of a region.
pub struct Pages {
    /// The length of a free run, at its first and its last page. 0 for all other pages, and for the one behind
    /// the end.
    runs: Vec<u32>,
    /// For the first page of a free run: the next and the previous run of its list, each plus 1. 0 means none.
    links: Vec<[u32; 2]>,
    /// The first page of the first run of each list, plus 1. 0 if the list is empty.
    lists: [[u32; STEPS]; DOUBLINGS],
    /// One bit for each list of a doubling that is not empty.
    steps: [u16; DOUBLINGS],
    /// One bit for each doubling with such a list.
    doublings: u32,
    free: usize,
}

impl Pages {
    /// `count` free pages, at most [`PAGES_MAX`].
    pub fn new(count: usize) -> Self {
        assert!(count <= PAGES_MAX, "{count} pages");
        let runs = vec![0; count + 1];
        let links = vec![[0; 2]; count];
        let lists = [[0; STEPS]; DOUBLINGS];
        let steps = [0; DOUBLINGS];
        let mut pages = Self { runs, links, lists, steps, doublings: 0, free: 0 };
        pages.give(0, count);
        pages
    }

    /// The number of all pages.
    pub fn count(&self) -> usize {
        self.links.len()
    }

    /// The number of pages in use.
    pub fn taken(&self) -> usize {
        self.count() - self.free
    }

    /// The free runs, about in the order of falling length.
    pub fn longest_free(&self) -> impl Iterator<Item = Range<usize>> {
        let page = |link: u32| (link as usize).checked_sub(1);
        let list = move |head: &u32| successors(page(*head), move |at| page(self.links[*at][0]));
        self.lists.iter().flatten().rev().flat_map(list).map(|at| at..at + self.runs[at] as usize)
    }

    /// Takes `len` pages, at least 1, and returns the first. Returns `None` if no free run is long enough.
    pub fn take(&mut self, len: usize) -> Option<usize> {
        assert!(len > 0, "a run of no pages");
        let first = self.like(len).or_else(|| self.longer(len))?;
        let had = self.runs[first] as usize;
        self.unlink(first, had);
        if had > len {
            self.link(first + len, had - len);
        }
        self.free -= len;
        Some(first)
    }

    /// Returns the `len` pages from `first`.
    pub fn give(&mut self, mut first: usize, mut len: usize) {
        if len == 0 {
            return;
        }
        assert!(first + len <= self.count(), "pages of another region");
        let ends = [self.runs[first], self.runs[first + len - 1]];
        assert!(ends == [0; 2], "pages were given back twice");
        self.free += len;
        let behind = self.runs[first + len] as usize;
        if behind > 0 {
            self.unlink(first + len, behind);
            len += behind;
        }
        if let Some(before) = first.checked_sub(1).map(|last| self.runs[last] as usize)
            && before > 0
        {
            first -= before;
            self.unlink(first, before);
            len += before;
        }
        self.link(first, len);
    }

    /// The first run of the list for `len` pages, if it is long enough. If all runs have one length, this is
    /// the run that was returned last.
    fn like(&self, len: usize) -> Option<usize> {
        let (doubling, step) = list_of(len);
        let first = (self.lists[doubling][step] as usize).checked_sub(1)?;
        (self.runs[first] as usize >= len).then_some(first)
    }

    /// A run from the shortest list whose runs are all longer than `len`.
    fn longer(&self, len: usize) -> Option<usize> {
        let (doubling, step) = list_of(len);
        let above = |from: usize| u32::MAX.checked_shl(from as u32).unwrap_or(0);
        let steps = u32::from(self.steps[doubling]) & above(step + 1);
        let (doubling, steps) = if steps != 0 {
            (doubling, steps)
        } else {
            let doublings = self.doublings & above(doubling + 1);
            let doubling = doublings.trailing_zeros() as usize;
            (doubling, u32::from(*self.steps.get(doubling)?))
        };
        Some(self.lists[doubling][steps.trailing_zeros() as usize] as usize - 1)
    }

    fn link(&mut self, first: usize, len: usize) {
        (self.runs[first], self.runs[first + len - 1]) = (len as u32, len as u32);
        let (doubling, step) = list_of(len);
        let next = std::mem::replace(&mut self.lists[doubling][step], first as u32 + 1);
        self.links[first] = [next, 0];
        if next > 0 {
            self.links[next as usize - 1][1] = first as u32 + 1;
        }
        self.steps[doubling] |= 1 << step;
        self.doublings |= 1 << doubling;
    }

    fn unlink(&mut self, first: usize, len: usize) {
        (self.runs[first], self.runs[first + len - 1]) = (0, 0);
        let (doubling, step) = list_of(len);
        let [next, previous] = self.links[first];
        if next > 0 {
            self.links[next as usize - 1][1] = previous;
        }
        if previous > 0 {
            self.links[previous as usize - 1][0] = next;
            return;
        }
        self.lists[doubling][step] = next;
        if next == 0 {
            self.steps[doubling] &= !(1 << step);
            if self.steps[doubling] == 0 {
                self.doublings &= !(1 << doubling);
            }
        }
    }
}

/// The doubling and the step of the list for free runs of `len` pages. Up to 31 pages, each length has its own
/// list. Above that, there are 16 lists for each doubling.
fn list_of(len: usize) -> (usize, usize) {
    let Some(shift) = len.ilog2().checked_sub(STEP_BITS) else { return (0, len) };
    (shift as usize + 1, (len >> shift) - STEPS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_run_takes_no_page_more_than_it_has() {
        let mut pages = Pages::new(1021);
        let runs = [5, 1, 2, 1000, 1, 12].map(|len| (pages.take(len).unwrap(), len));
        assert_eq!((pages.taken(), pages.take(1)), (1021, None));
        for (first, len) in runs {
            pages.give(first, len);
        }
        assert_eq!((pages.taken(), pages.take(1021)), (0, Some(0)));
    }

    #[test]
    fn what_was_used_before_is_used_again() {
        let mut pages = Pages::new(65_536);
        for round in 0..10_000 {
            let len = 1 + round * 7 % 40;
            let one = pages.take(len).unwrap();
            let other = pages.take(3).unwrap();
            assert!(one + len <= 43 && other + 3 <= 43);
            pages.give(one, len);
            pages.give(other, 3);
        }
    }

    #[test]
    fn each_length_has_its_list() {
        let lists: Vec<_> = (1..100_000).map(list_of).collect();
        assert!(lists.is_sorted() && lists[..31].windows(2).all(|two| two[0] != two[1]));
        assert_eq!(list_of(PAGES_MAX), (DOUBLINGS - 1, STEPS - 1));
    }

    #[test]
    #[should_panic(expected = "given back twice")]
    fn a_page_comes_back_once() {
        let mut pages = Pages::new(1024);
        let (first, _) = (pages.take(1).unwrap(), pages.take(1).unwrap());
        pages.give(first, 1);
        pages.give(first, 1);
    }

    /// Against a map of who has what: no run meets another, and all pages come back.
    #[test]
    fn runs_never_meet() {
        let mut pages = Pages::new(3000);
        let mut held = BTreeMap::new();
        let mut random = 1_u64;
        for _ in 0..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let len = 1 + (random >> 33) as usize % [3, 40, 700][(random >> 60) as usize % 3];
            match pages.take(len) {
                Some(first) if random >> 63 == 0 || held.len() < 20 => {
                    let before = held.range(..first + len).next_back();
                    assert!(before.is_none_or(|(other, len)| other + len <= first));
                    held.insert(first, len);
                }
                Some(first) => pages.give(first, len),
                None => {
                    for (first, len) in std::mem::take(&mut held) {
                        pages.give(first, len);
                    }
                }
            }
            assert_eq!(pages.taken(), held.values().sum::<usize>());
        }
        for (first, len) in held {
            pages.give(first, len);
        }
        assert_eq!(pages.take(3000), Some(0));
    }
}
