//! A shard's own memory, for all buffers that are never lent to the kernel.

use std::io;
use std::sync::Arc;

use super::PAGE_BYTES;
use super::pages::{PAGES_MAX, Pages};
use super::region::Region;

/// Sizes of buffers for short use: 4 KiB << 0..=8, that is 4 KiB to 1 MiB. Larger ones have the exact number of
/// pages.
const CLASS_COUNT: usize = 9;

/// Bytes of free short-use buffers that a shard keeps for the next use: half of a usual second-level cache.
pub const AT_HAND_BYTES_MAX: usize = 1 << 20;

/// Memory is given back in blocks of 64 KiB, the largest size of a kernel's small pages.
const BLOCK_PAGES: usize = 16;

/// A region, and which of its pages are free.
pub struct Arena {
    pub region: Arc<Region>,
    pub pages: Pages,
    /// The first pages of the short-use buffers that were freed last, by class. They still count as taken in
    /// `pages`.
    at_hand: [Vec<usize>; CLASS_COUNT],
    pub at_hand_bytes: usize,
    /// Whether each block takes memory, up to the last one that was ever used.
    is_resident: Vec<bool>,
    resident_pages: usize,
}

impl Arena {
    pub fn reserve(bytes: usize) -> io::Result<Self> {
        let pages = Pages::new((bytes / PAGE_BYTES).min(PAGES_MAX));
        let region = Arc::new(Region::reserve(pages.count() * PAGE_BYTES)?);
        region.prefer_huge_pages();
        let (at_hand, is_resident) = Default::default();
        Ok(Self { region, pages, at_hand, at_hand_bytes: 0, is_resident, resident_pages: 0 })
    }

    pub fn take(&mut self, len: usize, lasting: bool) -> Option<usize> {
        self.collect();
        if let Some(class) = class_of(len).filter(|_| !lasting)
            && let Some(first) = self.at_hand[class].pop()
        {
            self.at_hand_bytes -= len * PAGE_BYTES;
            return Some(first);
        }
        self.pages.take(len).inspect(|first| self.touch(*first, len))
    }

    pub fn give(&mut self, first: usize, len: usize, lasting: bool) {
        let bytes = len * PAGE_BYTES;
        match class_of(len) {
            Some(class) if !lasting && self.at_hand_bytes + bytes <= AT_HAND_BYTES_MAX => {
                self.at_hand[class].push(first);
                self.at_hand_bytes += bytes;
            }
            _ => self.pages.give(first, len),
        }
    }

    /// Takes back the buffers that have ended on other threads.
    pub fn collect(&mut self) {
        for (first, len) in self.region.returned() {
            self.pages.give(first, len);
        }
    }

    /// Notes that these pages take memory.
    pub fn touch(&mut self, first: usize, len: usize) {
        let end = (first + len).div_ceil(BLOCK_PAGES);
        if end > self.is_resident.len() {
            self.is_resident.resize(end, false);
        }
        for is in &mut self.is_resident[first / BLOCK_PAGES..end] {
            self.resident_pages += if std::mem::replace(is, true) { 0 } else { BLOCK_PAGES };
        }
    }

    /// Bytes in buffers.
    pub fn used(&self) -> usize {
        self.pages.taken() * PAGE_BYTES - self.at_hand_bytes
    }

    /// Bytes that take memory.
    pub fn resident(&self) -> usize {
        self.resident_pages * PAGE_BYTES
    }

    /// Resident bytes that are in no buffer.
    pub fn pooled(&self) -> usize {
        self.resident() - self.used()
    }

    /// Gives up to `bytes` of them back to the kernel, those first that would be reused last. Returns how many are missing.
    pub fn shrink(&mut self, bytes: usize) -> usize {
        let goal = self.resident_pages.saturating_sub(bytes / PAGE_BYTES);
        for run in self.pages.longest_free().take_while(|run| run.len() >= BLOCK_PAGES) {
            let before = self.resident_pages;
            let end = run.end / BLOCK_PAGES;
            let mut first = end.min(self.is_resident.len());
            while first > run.start.div_ceil(BLOCK_PAGES) && self.resident_pages > goal {
                first -= 1;
                if std::mem::take(&mut self.is_resident[first]) {
                    self.resident_pages -= BLOCK_PAGES;
                }
            }
            if self.resident_pages < before {
                // SAFETY: the pages are free, and only this thread makes buffers of them.
                unsafe { self.region.discard(&(first * BLOCK_PAGES..end * BLOCK_PAGES)) };
            }
        }
        self.resident_pages.saturating_sub(goal) * PAGE_BYTES
    }
}

/// The size class of short-use buffers of `len` pages, if there is one.
pub fn class_of(len: usize) -> Option<usize> {
    let class = len.trailing_zeros() as usize;
    (len.is_power_of_two() && class < CLASS_COUNT).then_some(class)
}
