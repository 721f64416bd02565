//! Which base offsets were listed. A store lists only forwards, so the segment before an offset takes a search.

use alloc::vec::Vec;
use core::ops::Range;
use flowstone_types::Offset;

/// The end of a listing that has reached the last object.
pub(super) const END: Offset = Offset(i64::MAX);

#[derive(Default)]
pub(super) struct ListedRanges {
    /// In order. They neither overlap nor touch.
    ranges: Vec<Range<Offset>>,
    /// The offsets that the last full page covered. A page that ran into listed offsets says little about the gap before them.
    page_span: Option<i64>,
}

impl ListedRanges {
    pub fn add(&mut self, mut new: Range<Offset>) {
        assert!(!new.is_empty(), "a listing makes progress");
        if new.end < END && self.ranges.iter().all(|it| !new.contains(&it.start)) {
            self.page_span = Some(new.end.0 - new.start.0);
        }
        let from = self.ranges.partition_point(|it| it.end < new.start);
        let to = self.ranges.partition_point(|it| it.start <= new.end);
        for joined in self.ranges.drain(from..to) {
            new = new.start.min(joined.start)..new.end.max(joined.end);
        }
        self.ranges.insert(from, new);
    }

    pub fn remove_from(&mut self, offset: Offset) {
        self.ranges.retain_mut(|range| {
            range.end = range.end.min(offset);
            range.start < range.end
        });
    }

    /// The first offset after `offset` that was not listed. `None` if `offset` was not listed.
    pub fn end_from(&self, offset: Offset) -> Option<Offset> {
        self.ranges.iter().find(|it| it.contains(&offset)).map(|it| it.end)
    }

    /// The last offsets at or before `offset` that were not listed. `0..0` if there are none.
    pub fn gap_up_to(&self, offset: Offset) -> Range<Offset> {
        let (before, rest) =
            self.ranges.split_at(self.ranges.partition_point(|it| it.end <= offset));
        let end = rest.first().map_or(END, |it| it.start).min(offset.plus(1));
        before.last().map_or(Offset::ZERO, |it| it.end)..end
    }

    /// Where to list in `gap`, to find the segments just before `offset`. The steps back grow while they find nothing, and
    /// halve the gap once they have gone too far.
    pub fn next_in(&self, gap: Range<Offset>, offset: Offset) -> Offset {
        let width = gap.end.0 - gap.start.0;
        let Some(page) = self.page_span.filter(|page| *page < width) else { return gap.start };
        let back = (page / 2).max((offset.0 - gap.end.0).saturating_mul(8));
        gap.end.plus(-back.clamp(1, width / 2))
    }
}
