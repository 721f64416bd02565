//! Places cached records in chunks, so that a page that was lent to the kernel is never used for another buffer.
//!
//! Separate because it is only arithmetic, without addresses or unsafe code.
//!
//! The kernel never says when it is done with a lent page. So the page is discarded, and a new one takes its address. That
//! is cheap only for a whole huge page, which is the size of a chunk. Buffers fill a chunk from front to back, and the chunk
//! is reused once all of them are gone.
//!
//! Invariants: between two uses of a page, its chunk was free. A chunk that was lent is discarded before its next use. No
//! more chunks are resident than were ever in use at once, or touched at the start.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Range;

use super::readers::Readers;

/// A chunk is sparse if buffers use at most one in this many of its pages.
const SPARSE_PART: usize = 4;
/// One chunk may be sparse for this many that may have loans. Beyond that, the unused pages of the oldest are discarded.
const SPARSE_SHARE: usize = 8;
/// The oldest chunks are sparse for a moment while their buffers are evicted.
const SPARSE_MIN: usize = 4;

/// What a buffer is for. Buffers of one kind live about equally long, so each kind has chunks of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The tail of a log.
    Tail,
    /// The tail of a log that nobody reads.
    Unread,
    /// Records that were read from disk.
    Read,
}

/// The place of a new buffer.
#[must_use]
pub struct Place {
    /// Its first page.
    pub first: usize,
    /// Pages that must be discarded before the buffer is written, and before the next place is taken.
    pub discard: Vec<Range<usize>>,
}

#[derive(Clone, Default)]
struct Chunk {
    is_used: bool,
    /// Whether further buffers may be placed in it.
    is_open: bool,
    /// Whether the kernel may refer to its pages.
    is_lent: bool,
    is_sparse: bool,
    /// Whether its buffers are of [`Kind::Tail`].
    has_tails: bool,
    /// Pages in buffers.
    live: usize,
    /// Pages that were discarded while it was sparse.
    trimmed: usize,
    /// Loans that a peer has not read yet.
    loans: usize,
    /// How many chunks were begun before it.
    age: u64,
}

/// The chunks of a region.
pub struct Chunks {
    chunk_pages: usize,
    /// Grows up to `count_max` as chunks are needed. Most shards use few of their addresses.
    all: Vec<Chunk>,
    count_max: usize,
    /// Free chunks that take memory.
    resident: BTreeSet<usize>,
    /// Free chunks that take none.
    absent: BTreeSet<usize>,
    /// Sparse chunks without loans, the oldest first.
    sparse: BTreeSet<(u64, usize)>,
    /// The first page of each buffer, and the page behind it.
    buffers: BTreeMap<usize, usize>,
    /// For each [`Kind`], the page behind its newest buffer.
    ends: [Option<usize>; 3],
    discard: Vec<Range<usize>>,
    begun: u64,
    live_pages: usize,
    /// Resident pages of the chunks in use.
    used_pages: usize,
    on_loan: usize,
    on_loan_max: usize,
    readers: Readers,
}

impl Chunks {
    /// `count` free chunks of `chunk_pages` pages. At most `on_loan_max` may have loans at once.
    pub fn new(count: usize, chunk_pages: usize, on_loan_max: usize) -> Self {
        Self {
            chunk_pages,
            all: Vec::new(),
            count_max: count,
            resident: BTreeSet::new(),
            absent: BTreeSet::new(),
            sparse: BTreeSet::new(),
            buffers: BTreeMap::new(),
            ends: [None; 3],
            discard: Vec::new(),
            begun: 0,
            live_pages: 0,
            used_pages: 0,
            on_loan: 0,
            on_loan_max,
            readers: Readers::default(),
        }
    }

    /// Notes that the first `pages` are being touched, so that they are used before others.
    pub fn touch(&mut self, pages: usize) {
        self.grow_to(pages / self.chunk_pages);
        let untouched = self.absent.split_off(&(pages / self.chunk_pages));
        self.resident.append(&mut std::mem::replace(&mut self.absent, untouched));
    }

    /// Resident pages that no buffer uses, and that cannot be reused yet.
    pub fn pinned_pages(&self) -> usize {
        self.used_pages - self.live_pages
    }

    /// Resident pages of the chunks in use.
    pub fn used_pages(&self) -> usize {
        self.used_pages
    }

    /// Gives up about `pages` that no buffer uses: free chunks first, then large gaps in others. Returns what must be discarded
    /// before the next place is taken.
    pub fn shrink(&mut self, pages: usize) -> Vec<Range<usize>> {
        let goal = (self.used_pages + self.pooled_pages()).saturating_sub(pages);
        while self.used_pages + self.pooled_pages() > goal
            && let Some(index) = self.resident.pop_last()
        {
            self.release(index);
        }
        for index in 0..self.all.len() {
            let Chunk { is_used, is_open, loans, live, trimmed, .. } = self.all[index];
            let has_gaps = self.chunk_pages - live - trimmed >= self.chunk_pages / SPARSE_PART;
            if self.used_pages > goal && is_used && !is_open && loans == 0 && has_gaps {
                self.trim(index);
            }
        }
        take(&mut self.discard)
    }

    /// Resident pages of free chunks.
    pub fn pooled_pages(&self) -> usize {
        self.resident.len() * self.chunk_pages
    }

    /// Finds a place for `len` pages. Returns `None` if too few free chunks follow each other.
    pub fn take(&mut self, kind: Kind, len: usize) -> Option<Place> {
        let known = self.all.len();
        let needed = len.div_ceil(self.chunk_pages);
        if known < needed || !self.are_free(known - needed..known) {
            self.grow_to(known + needed);
        }
        let before = self.ends[kind as usize];
        let first = before.filter(|end| self.continues(*end, len)).or_else(|| self.find(len))?;
        let pages = first..first + len;
        for index in self.chunks_of(&pages) {
            if !self.all[index].is_used {
                self.begin(index);
                self.all[index].has_tails = kind == Kind::Tail;
            }
            self.all[index].live += self.overlap(index, &pages);
        }
        if kind == Kind::Tail {
            self.readers.add(len);
        }
        self.live_pages += len;
        self.buffers.insert(first, pages.end);
        self.ends[kind as usize] = Some(pages.end);
        let open = (pages.end - 1) / self.chunk_pages;
        self.all[open].is_open = true;
        if let Some(closed) = before.map(|end| (end - 1) / self.chunk_pages)
            && closed != open
        {
            self.all[closed].is_open = false;
            self.settle(closed);
        }
        self.trim_oldest();
        Some(Place { first, discard: take(&mut self.discard) })
    }

    /// Returns the pages of the buffer at `first`.
    pub fn give(&mut self, first: usize) {
        let pages = first..self.buffers.remove(&first).expect("a buffer is given back once");
        self.live_pages -= pages.len();
        for index in self.chunks_of(&pages) {
            self.all[index].live -= self.overlap(index, &pages);
            self.settle(index);
        }
    }

    /// Notes that a small response has so many `pages`, which begin at the page `first`. Returns whether to lend them.
    pub fn is_worth_lending(&mut self, first: usize, pages: usize) -> bool {
        let Chunk { has_tails, is_lent, .. } = self.all[first / self.chunk_pages];
        !has_tails || self.readers.send(pages) || is_lent
    }

    /// Notes that the kernel gets these pages of a buffer. Returns false, and notes nothing, if too much is on loan.
    #[must_use]
    pub fn lend(&mut self, pages: &Range<usize>) -> bool {
        let more = self.chunks_of(pages).filter(|index| self.all[*index].loans == 0).count();
        if self.on_loan + more > self.on_loan_max {
            return false;
        }
        self.on_loan += more;
        for index in self.chunks_of(pages) {
            let chunk = &mut self.all[index];
            assert!(chunk.live > 0, "only pages of a buffer are lent");
            chunk.is_lent = true;
            chunk.loans += 1;
            self.settle(index);
        }
        true
    }

    /// Notes that the peer has read these lent pages. They no longer count, but the kernel may still refer to them.
    pub fn end_loan(&mut self, pages: &Range<usize>) {
        for index in self.chunks_of(pages) {
            self.all[index].loans -= 1;
            self.on_loan -= usize::from(self.all[index].loans == 0);
            self.settle(index);
        }
    }

    fn grow_to(&mut self, count: usize) {
        for index in self.all.len()..count.min(self.count_max) {
            self.all.push(Chunk::default());
            self.absent.insert(index);
        }
    }

    /// Whether `len` pages can follow the buffer that ends at page `end`.
    fn continues(&self, end: usize, len: usize) -> bool {
        let more = end.div_ceil(self.chunk_pages)..(end + len).div_ceil(self.chunk_pages);
        let is_best = self.resident.is_empty() || self.resident.contains(&more.start);
        more.is_empty() || is_best && self.are_free(more)
    }

    /// The first page of free chunks for `len` pages.
    fn find(&self, len: usize) -> Option<usize> {
        let count = len.div_ceil(self.chunk_pages);
        let mut free = self.resident.iter().chain(&self.absent).copied();
        Some(free.find(|index| self.are_free(*index..index + count))? * self.chunk_pages)
    }

    fn are_free(&self, chunks: Range<usize>) -> bool {
        self.all.get(chunks).is_some_and(|chunks| chunks.iter().all(|chunk| !chunk.is_used))
    }

    fn begin(&mut self, index: usize) {
        if self.all[index].is_lent {
            self.discard.push(self.pages_of(index));
        }
        self.resident.remove(&index);
        // A chunk that takes new memory replaces a resident one that did not fit.
        if self.absent.remove(&index)
            && let Some(spare) = self.resident.pop_last()
        {
            self.release(spare);
        }
        self.begun += 1;
        self.used_pages += self.chunk_pages;
        self.all[index] = Chunk { is_used: true, age: self.begun, ..Chunk::default() };
    }

    /// Gives the memory of a free chunk back to the kernel.
    fn release(&mut self, index: usize) {
        self.discard.push(self.pages_of(index));
        self.all[index] = Chunk::default();
        self.absent.insert(index);
    }

    /// Frees a chunk that has changed, or notes whether it is sparse.
    fn settle(&mut self, index: usize) {
        let chunk = &mut self.all[index];
        let is_idle = !chunk.is_open && chunk.loans == 0;
        let is_sparse = is_idle
            && chunk.trimmed == 0
            && (1..=self.chunk_pages / SPARSE_PART).contains(&chunk.live);
        match (std::mem::replace(&mut chunk.is_sparse, is_sparse), is_sparse) {
            (false, true) => _ = self.sparse.insert((chunk.age, index)),
            (true, false) => _ = self.sparse.remove(&(chunk.age, index)),
            (false, false) | (true, true) => {}
        }
        if is_idle && chunk.live == 0 {
            chunk.is_used = false;
            self.used_pages -= self.chunk_pages - chunk.trimmed;
            if chunk.trimmed == 0 {
                self.resident.insert(index);
            } else {
                self.release(index);
            }
        }
    }

    /// Discards the unused pages of the oldest sparse chunk, if there are too many. Otherwise a response that is left unread
    /// could keep a whole chunk for each of its batches.
    fn trim_oldest(&mut self) {
        if self.sparse.len() > (self.on_loan_max / SPARSE_SHARE).max(SPARSE_MIN)
            && let Some(&(_, index)) = self.sparse.first()
        {
            self.trim(index);
        }
    }

    fn trim(&mut self, index: usize) {
        let Range { start, mut end } = self.pages_of(index);
        let within = self.buffers.range(..end).rev().take_while(|(_, behind)| **behind > start);
        for (&first, &behind) in within {
            self.discard.extend((behind < end).then_some(behind..end));
            end = first;
        }
        self.discard.extend((start < end).then_some(start..end));
        let chunk = &mut self.all[index];
        self.used_pages -= self.chunk_pages - chunk.live - chunk.trimmed;
        chunk.trimmed = self.chunk_pages - chunk.live;
        self.settle(index);
    }

    fn pages_of(&self, index: usize) -> Range<usize> {
        index * self.chunk_pages..(index + 1) * self.chunk_pages
    }

    fn chunks_of(&self, pages: &Range<usize>) -> Range<usize> {
        pages.start / self.chunk_pages..pages.end.div_ceil(self.chunk_pages)
    }

    fn overlap(&self, index: usize, pages: &Range<usize>) -> usize {
        let chunk = self.pages_of(index);
        chunk.end.min(pages.end) - chunk.start.max(pages.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Chunks of 16 pages, and what a kernel knows of their pages.
    struct Model {
        chunks: Chunks,
        live: BTreeSet<usize>,
        lent: BTreeSet<usize>,
        resident: BTreeSet<usize>,
        discarded: usize,
    }

    impl Model {
        fn new(count: usize, on_loan_max: usize) -> Self {
            let [live, lent, resident] = [const { BTreeSet::new() }; 3];
            Self { chunks: Chunks::new(count, 16, on_loan_max), live, lent, resident, discarded: 0 }
        }

        fn discard(&mut self, discard: Vec<Range<usize>>) {
            for page in discard.into_iter().flatten() {
                assert!(!self.live.contains(&page), "page {page} of a buffer is discarded");
                self.lent.remove(&page);
                self.resident.remove(&page);
                self.discarded += 1;
            }
        }

        fn take(&mut self, kind: Kind, len: usize) -> Option<Range<usize>> {
            let Place { first, discard } = self.chunks.take(kind, len)?;
            self.discard(discard);
            for page in first..first + len {
                assert!(!self.lent.contains(&page), "lent page {page} is written again");
                assert!(self.live.insert(page), "page {page} is in two buffers");
                self.resident.insert(page);
            }
            Some(first..first + len)
        }

        fn give(&mut self, pages: Range<usize>) {
            self.chunks.give(pages.start);
            for page in pages {
                self.live.remove(&page);
            }
        }

        fn lend(&mut self, pages: &Range<usize>) -> bool {
            let is_lent = self.chunks.lend(pages);
            self.lent.extend(pages.clone().filter(|_| is_lent));
            is_lent
        }

        /// Passes buffers through a cache that holds 20 of them. `keeps` says which of them stay beyond that.
        fn pass(&mut self, count: usize, len: usize, keeps: impl Fn(usize) -> bool) {
            let mut cache = VecDeque::new();
            for number in 0..count {
                let pages = self.take(Kind::Tail, len).unwrap();
                cache.extend((!keeps(number)).then_some(pages));
                if cache.len() > 20 {
                    self.give(cache.pop_front().unwrap());
                }
            }
        }
    }

    #[test]
    fn pages_that_were_not_lent_are_reused_as_they_are() {
        let mut model = Model::new(64, 8);
        model.pass(1000, 5, |_| false);
        assert_eq!(model.discarded, 0);
        assert!(model.resident.len() <= 20 * 5 + 3 * 16, "{}", model.resident.len());
        assert!(model.chunks.all.len() <= 10, "unused addresses cost no memory");
    }

    #[test]
    fn unread_pages_count_and_are_limited() {
        let mut model = Model::new(64, 2);
        let all = [(); 3].map(|()| model.take(Kind::Read, 16).unwrap());
        assert_eq!(all.each_ref().map(|pages| model.lend(pages)), [true, true, false]);
        model.give(all[0].clone());
        assert_eq!(model.chunks.pinned_pages(), 16);
        model.chunks.end_loan(&all[0]);
        assert_eq!(model.chunks.pinned_pages(), 0);
        assert!(model.lend(&all[2]));
        assert_eq!((model.take(Kind::Tail, 2), model.discarded), (Some(0..2), 16));
    }

    #[test]
    fn a_buffer_that_stays_keeps_no_whole_chunk() {
        let mut model = Model::new(256, 8);
        model.pass(1000, 2, |number| number % 8 == 3);
        let unused = model.resident.len() - model.live.len();
        assert!(unused <= (SPARSE_MIN + 4) * 16, "{unused}");
    }

    #[test]
    fn no_lent_page_is_written_again_and_all_memory_counts() {
        let mut model = Model::new(128, 16);
        let mut held = Vec::new();
        let mut loans = Vec::new();
        let mut random = 1_u64;
        let mut draw = |bound: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) as usize % bound
        };
        for _ in 0..10_000 {
            let kind = [Kind::Tail, Kind::Read][draw(2)];
            let most = [3, 3, 10, 50][draw(4)];
            held.extend(model.take(kind, 1 + draw(most)));
            let pages = held[draw(held.len())].clone();
            loans.extend((draw(3) == 0 && model.lend(&pages)).then_some(pages));
            if held.len() > 40 {
                model.give(held.swap_remove(draw(held.len())));
            }
            if loans.len() > 5 {
                model.chunks.end_loan(&loans.swap_remove(draw(loans.len())));
            }
            if draw(50) == 0 {
                let discard = model.chunks.shrink(draw(200));
                model.discard(discard);
            }
            let chunks = &model.chunks;
            let counted = model.live.len() + chunks.pinned_pages() + chunks.pooled_pages();
            let leaving: usize = chunks.discard.iter().map(ExactSizeIterator::len).sum();
            assert!(model.resident.len() <= counted + leaving);
        }
    }
}
