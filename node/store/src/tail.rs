//! The newest batches of a log in memory, served without a copy and without a read.
//!
//! A *run* holds the whole batches of one write, in whole pages. To *build* a run is to copy
//! batches into such pages. The first page repeats the end of the previous run, because direct I/O
//! writes whole pages. A run is replaced by the next if that repeats all of it.
//!
//! Batches are appended to the last run in place, if its buffer has room, and no write has its last page.
//! A run of small batches has no zeros behind them, because further batches would overwrite those.
//! Its write gets a padded copy of the last page.
//! A log whose small batches fill their buffers quickly gets larger ones, so that few bytes are copied twice.
//!
//! A batch is copied into its run, and not received there, because direct I/O needs aligned pages.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::writer::{Extent, QueuedBatch};
use flowstone_log::{CutEnd, OffsetIndex, Wanted, cut, point_from_end};
use flowstone_runtime::{Buffer, PAGE_BYTES, SharedBuffer, now, turn_began};
use flowstone_types::{Instant, Offset};

use crate::read::ReadOut;

/// A commit that has run for this long may be hanging, so batches that wait behind it are copied
/// out of their requests.
const SLOW_COMMIT: Duration = Duration::from_millis(10);
/// A log counts as having readers for this long after a read.
const READ_LASTS: Duration = Duration::from_mins(1);
/// A log in the page cache keeps a run this long for its readers. Later readers read the kernel's
/// copy.
const CACHED_RUN_LASTS: Duration = Duration::from_millis(250);
/// A run up to this size is small: about half of its memory is padding, or repeats the end of the
/// previous run.
const SMALL_BYTES_MAX: usize = 2 * PAGE_BYTES;
/// The largest buffer in which a run of small batches grows.
const GROWING_BYTES_MAX: usize = 32 << 10;
/// If small batches have filled a buffer within this time, the next one is twice as large. So the
/// unused room in all buffers is at most about twice what arrives in this time.
const QUICK_FILL: Duration = Duration::from_secs(1);
/// How many consecutive small runs are merged into one.
const MERGED_RUNS: usize = 16;

/// Prepares a batch for a wait behind the running commit, which began at `commit`. If that commit is
/// slow, the batch is copied, so that it does not keep its whole request in memory.
pub fn copy_if_commit_is_slow(batch: &mut QueuedBatch, commit: Option<Instant>) {
    if commit.is_some_and(|began| began.after(SLOW_COMMIT) <= turn_began()) {
        batch.bytes = Bytes::copy_from_slice(&batch.bytes);
    }
}

/// The batches of one write, in whole pages.
pub struct Run {
    /// The base offset of the run's segment.
    pub segment: Offset,
    /// The log end offset before this run: its first offset, or the start of a gap that compaction
    /// has left before it.
    pub first: Offset,
    /// The offset after the run's last batch.
    pub next: Offset,
    /// Position of its first batch.
    pub start: u64,
    /// Position after its last batch.
    pub end: u64,
    /// Position of the first byte of `pages`: the page with `start`, or an earlier one if the run was built in place.
    pub pages_at: u64,
    /// The segment's bytes before `start`, and then the batches. If zeros follow, they end with a page.
    pages: SharedBuffer,
    /// When it was built.
    pub built: Instant,
    /// When its buffer was allocated.
    allocated: Instant,
    /// `first` and `start` before the run took over earlier runs. A reader at the log's end begins
    /// here, and so needs neither the index nor the headers of earlier batches.
    newest: (Offset, u64),
}

impl Run {
    /// Copies batches into pages, stamped with their offsets and epochs. `before` is what the first
    /// page holds in front of `start`.
    pub fn build<'a>(
        segment: Offset,
        start: u64,
        before: &[u8],
        batches: impl Iterator<Item = &'a QueuedBatch> + Clone,
        tail: &Tail,
    ) -> Self {
        let first = batches.clone().next().expect("a write has something to write").previous_end;
        let new_bytes = bytes_of(batches.clone());
        let bytes = before.len() + new_bytes;
        let mut pages = tail.buffer(bytes.max(tail.room_to_grow(new_bytes, turn_began())));
        pages.extend_from_slice(before);
        pages.set_len(bytes);
        let next = copy_stamped(&mut pages[before.len()..], batches);
        if new_bytes >= SMALL_BYTES_MAX {
            pages.extend_with_zeros(bytes.next_multiple_of(PAGE_BYTES));
        }
        let pages_at = start - before.len() as u64;
        assert!(pages_at.is_multiple_of(PAGE_BYTES as u64));
        let end = pages_at + bytes as u64;
        let built = turn_began();
        let pages = SharedBuffer::new(pages);
        let newest = (first, start);
        Self { segment, first, next, start, end, pages_at, pages, built, allocated: built, newest }
    }

    /// The run's batches.
    pub fn batches(&self) -> &[u8] {
        &self.pages[self.range()]
    }

    /// Where the run's batches belong.
    pub const fn extent(&self) -> Extent {
        Extent { segment: self.segment, start: self.start, end: self.end, next: self.next }
    }

    /// The size of the run's batches.
    pub fn len(&self) -> usize {
        (self.end - self.start) as usize
    }

    fn range(&self) -> std::ops::Range<usize> {
        let at = |position: u64| (position - self.pages_at) as usize;
        at(self.start)..at(self.end)
    }

    /// The size of [`Run::add_pages`] from the run's start.
    pub fn page_bytes(&self) -> usize {
        let before = (page_of(self.start) - self.pages_at) as usize;
        self.pages.len().next_multiple_of(PAGE_BYTES) - before
    }

    /// Adds the run's whole pages to `parts`, from the page with `position` on. They end with zeros, so
    /// that recovery finds nothing behind the last batch, whatever the disk held there.
    pub fn add_pages(&self, position: u64, parts: &mut Vec<Bytes>) {
        let from = page_of(position);
        let whole_to = self.pages_at + page_of(self.pages.len() as u64);
        parts.extend((from < whole_to).then(|| self.slice(from, whole_to)));
        let rest = &self.pages[(whole_to - self.pages_at) as usize..];
        if !rest.is_empty() {
            let mut page = Buffer::with_capacity(PAGE_BYTES);
            page.extend_from_slice(rest);
            page.extend_with_zeros(PAGE_BYTES);
            parts.push(page.freeze());
        }
    }

    /// Its pages between two positions of the segment.
    fn slice(&self, from: u64, to: u64) -> Bytes {
        self.pages.slice((from - self.pages_at) as usize..(to - self.pages_at) as usize)
    }

    /// The memory that the run holds.
    fn memory(&self) -> usize {
        self.pages.capacity()
    }

    /// Whether this many bytes fit after the run's batches.
    fn has_room(&self, bytes: usize) -> bool {
        self.range().end + bytes <= self.memory()
    }
}

fn bytes_of<'a>(batches: impl Iterator<Item = &'a QueuedBatch>) -> usize {
    batches.map(|batch| batch.bytes.len()).sum()
}

/// Copies batches to the start of `room`, with their offsets and epochs. Returns the offset after the last.
fn copy_stamped<'a>(mut room: &mut [u8], batches: impl Iterator<Item = &'a QueuedBatch>) -> Offset {
    let mut next = None;
    for batch in batches {
        let copy = room.split_off_mut(..batch.bytes.len()).expect("the batches fit");
        copy.copy_from_slice(&batch.bytes);
        flowstone_batch::stamp(copy, batch.base, batch.epoch);
        next = Some(batch.last.plus(1));
    }
    next.expect("a write has something to write")
}

/// The position of the page that has `position`.
const fn page_of(position: u64) -> u64 {
    position - position % PAGE_BYTES as u64
}

/// The most runs in one write to a segment.
const WRITE_RUNS_MAX: usize = 512;

/// The bytes of one write to a segment.
pub struct Unwritten {
    pub extent: Extent,
    /// Bytes that follow each other. For direct I/O, they are whole pages.
    pub parts: Vec<Bytes>,
}

/// The newest runs of one log, which are kept in memory.
#[derive(Default)]
pub struct Tail {
    runs: VecDeque<Run>,
    memory: usize,
    read_until: Cell<Instant>,
    /// Whether runs leave soon after their write, because the page cache has them.
    is_brief: bool,
}

impl Tail {
    /// Memory all runs hold, in bytes.
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Whether the log has readers. A follower's log usually has none.
    pub fn is_read(&self) -> bool {
        turn_began() < self.read_until.get()
    }

    /// How many runs at the front satisfy `is_before`.
    fn count_while(&self, is_before: impl Fn(&Run) -> bool) -> usize {
        point_from_end(self.runs.len(), |at| is_before(&self.runs[at]))
    }

    /// Allocates the pages of a run, next to those of runs that will be evicted at about the same
    /// time.
    fn buffer(&self, bytes: usize) -> Buffer {
        match bytes {
            ..=SMALL_BYTES_MAX => Buffer::with_capacity(bytes),
            _ if self.is_brief => Buffer::with_capacity(bytes),
            _ if self.is_read() => Buffer::lasting(bytes),
            _ => Buffer::for_unread(bytes),
        }
    }

    /// The size of the buffer for a new run with `bytes` of batches, if further batches are likely
    /// to be appended to that run soon. Otherwise 0.
    fn room_to_grow(&self, bytes: usize, now: Instant) -> usize {
        let is_filled_quickly =
            |last: &&Run| !last.has_room(bytes) && now < last.allocated.after(QUICK_FILL);
        let last = self.runs.back().filter(|_| bytes < SMALL_BYTES_MAX).filter(is_filled_quickly);
        last.map_or(0, |last| (2 * last.memory()).min(GROWING_BYTES_MAX))
    }

    /// As [`Run::build`], but in the buffer of the last run, if the batches fit, and
    /// no write has that buffer's last page. [`Tail::push`] must follow.
    pub fn build_in_place<'a>(
        &mut self,
        segment: Offset,
        start: u64,
        batches: impl Iterator<Item = &'a QueuedBatch> + Clone,
    ) -> Option<Run> {
        let last = self.runs.back_mut().filter(|run| run.segment == segment && run.end == start)?;
        let first = batches.clone().next()?.previous_end;
        let bytes = bytes_of(batches.clone());
        if !last.has_room(bytes) {
            return None;
        }
        let used = last.range().end;
        let len = last.pages.len().max(used + bytes);
        let next = copy_stamped(last.pages.rewrite(used..len)?, batches);
        let end = start + bytes as u64;
        let pages = last.pages.clone();
        let newest = (first, start);
        Some(Run { first, next, start, end, pages, built: turn_began(), newest, ..*last })
    }

    /// Merges the newest small runs, to save their padding. Only runs below `written` are merged,
    /// because they are in their segment.
    pub fn merge_small_runs(&mut self, written: Offset) {
        let end = self.count_while(|run| run.next <= written);
        let is_small = |run: &&Run| {
            run.memory() <= SMALL_BYTES_MAX && run.segment == self.runs[end - 1].segment
        };
        let count = self.runs.range(..end).rev().take_while(is_small).count();
        for at in (end - count..end).step_by(MERGED_RUNS).take(count / MERGED_RUNS).rev() {
            let small: Vec<Run> = self.runs.drain(at..at + MERGED_RUNS).collect();
            let first = &small[0];
            let Run { next, end, .. } = &small[MERGED_RUNS - 1];
            let mut pages = self.buffer((end - first.pages_at) as usize);
            pages.extend_from_slice(&first.pages[..first.range().start]);
            for run in &small {
                assert_eq!(
                    first.pages_at + pages.len() as u64,
                    run.start,
                    "runs follow each other"
                );
                pages.extend_from_slice(run.batches());
                self.memory -= run.memory();
            }
            pages.extend_with_zeros(pages.capacity());
            self.memory += pages.len();
            let pages = SharedBuffer::new(pages);
            self.runs.insert(at, Run { next: *next, end: *end, pages, built: now(), ..*first });
        }
    }

    /// Copies the newest runs, up to `bytes_max`, into this shard's memory. All runs must be in
    /// their segments.
    pub fn copy_newest(&self, bytes_max: usize) -> Self {
        let mut copy = Self { read_until: self.read_until.clone(), ..Self::default() };
        for run in self.runs.iter().rev() {
            if copy.memory + run.pages.len() > bytes_max {
                break;
            }
            let mut pages = copy.buffer(run.pages.len());
            pages.extend_from_slice(&run.pages);
            copy.memory += pages.capacity();
            copy.runs.push_front(Run { pages: SharedBuffer::new(pages), built: now(), ..*run });
        }
        copy
    }

    /// When the oldest run was built.
    pub fn oldest(&self) -> Option<Instant> {
        self.runs.front().map(|run| run.built)
    }

    /// Adds the run that is being written now. Drops earlier runs whose bytes it repeats
    /// completely.
    pub fn push(&mut self, run: &Run) {
        let mut run = Run { pages: run.pages.clone(), ..*run };
        while let Some(last) = self.runs.back()
            && last.segment == run.segment
            && last.start >= run.pages_at
        {
            assert_eq!(last.end, run.start, "runs follow each other");
            run.start = last.start;
            run.first = last.first;
            self.memory -= last.memory();
            self.runs.pop_back();
        }
        self.memory += run.memory();
        self.runs.push_back(run);
    }

    /// Drops the oldest run if it is below `written`, and so in its segment. Returns how much
    /// memory it held.
    pub fn drop_oldest(&mut self, written: Offset) -> Option<usize> {
        let dropped = self.runs.pop_front_if(|run| run.next <= written)?.memory();
        self.memory -= dropped;
        Some(dropped)
    }

    /// Drops the runs below `written`, which the page cache has, unless readers may want them soon.
    /// The newest `kept` runs stay, so that further batches can be appended in place.
    pub fn drop_cached(&mut self, written: Offset, kept: usize) {
        self.is_brief = true;
        let lasts = if self.is_read() { CACHED_RUN_LASTS } else { Duration::ZERO };
        while self.runs.len() > kept
            && self.oldest().is_some_and(|built| built.after(lasts) <= turn_began())
            && self.drop_oldest(written).is_some()
        {}
    }

    /// As [`Tail::unwritten`], but only the bytes of the batches, for the page cache.
    pub fn unwritten_batches(&self, written: Offset, position: u64) -> Option<Unwritten> {
        let from = self.count_while(|run| run.next <= written);
        let to = self.runs.len().min(from + WRITE_RUNS_MAX);
        let first = self.runs.get(from)?;
        assert!((first.start..first.end).contains(&position), "the run continues its segment");
        let batches = |run: &Run| run.slice(run.start.max(position), run.end);
        let parts = self.runs.range(from..to).map(batches).collect();
        let Run { segment, next, end, .. } = self.runs[to - 1];
        Some(Unwritten { extent: Extent { segment, start: position, end, next }, parts })
    }

    /// The pages of the next write to the segment, which ends at the offset `written` and at
    /// `position`. They all belong to one segment, because the next segment begins only after this
    /// one is completely written.
    pub fn unwritten(&self, written: Offset, position: u64) -> Option<Unwritten> {
        let from = self.count_while(|run| run.next <= written);
        let to = self.runs.len().min(from + WRITE_RUNS_MAX);
        let (first, last) = (self.runs.get(from)?, &self.runs[to - 1]);
        assert!((first.pages_at..first.end).contains(&position), "the run continues its segment");
        // A run that has grown in place may begin with pages that are completely written. Those are
        // skipped.
        let at = page_of(position);
        let mut taken_to = at;
        let mut parts = Vec::with_capacity(to - from + 1);
        for (run, next) in self.runs.range(from..to).zip(self.runs.range(from + 1..to)) {
            assert_eq!(
                (run.segment, run.end),
                (next.segment, next.start),
                "runs follow each other"
            );
            // Take the page in which the next run begins from that run, which has all of the page's
            // bytes.
            parts.extend((taken_to < next.pages_at).then(|| run.slice(taken_to, next.pages_at)));
            taken_to = next.pages_at;
        }
        last.add_pages(taken_to, &mut parts);
        let Run { segment, next, end, .. } = *last;
        Some(Unwritten { extent: Extent { segment, start: at, end, next }, parts })
    }

    /// Drops the runs that begin at or after `end`.
    pub fn truncate(&mut self, end: Offset) {
        while let Some(run) = self.runs.pop_back_if(|run| run.first >= end) {
            self.memory -= run.memory();
        }
    }

    /// Drops the runs that reach beyond `end`, the new end of the log. If no run ends exactly
    /// there, drops all runs, because the runs must have no gap.
    pub fn end_at(&mut self, end: Offset) {
        while let Some(run) = self.runs.pop_back_if(|run| run.next > end) {
            self.memory -= run.memory();
        }
        if self.runs.back().is_some_and(|run| run.next != end) {
            *self = Self::default();
        }
    }

    /// The bytes of `segment` from the start of the page that holds `position`, up to `position`.
    /// `None` unless the last run ends there.
    pub fn page_before(&self, segment: Offset, position: u64) -> Option<Bytes> {
        let last = self.runs.back()?;
        if last.segment != segment || last.end != position {
            return None;
        }
        Some(last.slice(page_of(position), position))
    }

    /// Whether the batch with `offset` is here.
    pub fn covers(&self, offset: Offset) -> bool {
        self.run_with(offset).is_some()
    }

    fn run_with(&self, offset: Offset) -> Option<usize> {
        let at = self.count_while(|run| run.first <= offset).checked_sub(1)?;
        (offset < self.runs.back()?.next).then_some(at)
    }

    /// The position of the batch with `offset` in the segment at `active`, if that batch is in
    /// memory or follows the last run. `indexed` is the position of that batch or an earlier one,
    /// from the index.
    pub fn position(&self, offset: Offset, active: Offset, indexed: u64) -> Option<u64> {
        let run = self.runs.get(self.count_while(|run| run.next < offset))?;
        if run.segment != active || offset < run.first {
            return None;
        }
        // Readers at the log's end ask for these two.
        let known = [run.newest, (run.next, run.end)];
        if let Some((_, position)) = known.into_iter().find(|(at, _)| *at == offset) {
            return Some(position);
        }
        let start = indexed.clamp(run.start, run.end);
        let wanted = Wanted { from: offset, below: offset, bytes_max: 0, at_least_one: false };
        let before = cut(&run.batches()[(start - run.start) as usize..], wanted, None);
        Some(start + before.range.start as u64)
    }

    /// Reads the wanted batches. `None` if the first of them is not in memory. `index` is the
    /// offset index of the segment at `active`.
    pub fn read(&self, wanted: Wanted, active: Offset, index: &OffsetIndex) -> Option<ReadOut> {
        self.read_until.set(turn_began().after(READ_LASTS));
        let at = self.run_with(wanted.from)?;
        let mut out = ReadOut::of(Vec::with_capacity(1), wanted.from, 0);
        for run in self.runs.range(at..) {
            let mut range = run.range();
            if let (first, start) = run.newest
                && first == wanted.from
            {
                range.start += (start - run.start) as usize;
            } else if run.first < wanted.from && run.segment == active {
                let indexed = u64::from(index.floor(wanted.from));
                if (run.start..run.end).contains(&indexed) {
                    range.start += (indexed - run.start) as usize;
                }
            }
            let at_least_one = wanted.at_least_one && out.bytes == 0;
            let bytes_max = wanted.bytes_max.saturating_sub(out.bytes);
            let at = range.start;
            let batches = &run.pages[range];
            let found = cut(batches, Wanted { bytes_max, at_least_one, ..wanted }, None);
            out.push(&found, run.memory(), |it| run.pages.slice(at + it.start..at + it.end));
            match found.end {
                CutEnd::Enough => break,
                // The read has taken all of this run, and continues with the next.
                CutEnd::Window(_) => {}
                CutEnd::NoBatch => {
                    unreachable!("a run holds what was checked before it was appended")
                }
            }
        }
        Some(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_runtime::block_on;
    use flowstone_types::LeaderEpoch;

    /// A tail, and the bytes that its segment must get.
    #[derive(Default)]
    struct Writer {
        tail: Tail,
        expected: Vec<u8>,
        next: i64,
    }

    impl Writer {
        /// Builds a batch of `len` bytes. Returns whether that happened in place.
        fn append(&mut self, len: usize) -> bool {
            let base = Offset(self.next);
            let epoch = LeaderEpoch(3);
            let start = self.expected.len();
            let mut bytes = vec![self.next as u8 | 0x80; len];
            let batch = QueuedBatch {
                bytes: bytes.clone().into(),
                previous_end: base,
                base,
                last: base,
                epoch,
                is_control: false,
            };
            flowstone_batch::stamp(&mut bytes, base, epoch);
            let batches = std::iter::once(&batch);
            let in_place = self.tail.build_in_place(Offset::ZERO, start as u64, batches.clone());
            let is_in_place = in_place.is_some();
            let run = in_place.unwrap_or_else(|| {
                let before = self.tail.page_before(Offset::ZERO, start as u64).unwrap_or_default();
                Run::build(Offset::ZERO, start as u64, &before, batches, &self.tail)
            });
            assert_eq!((run.first, run.next, run.batches()), (base, base.plus(1), &bytes[..]));
            self.tail.push(&run);
            self.expected.extend(bytes);
            self.next += 1;
            is_in_place
        }

        /// The write for a segment that ends at this offset and position. It must have the expected bytes, and then zeros.
        fn write(&self, written: i64, position: usize) -> Unwritten {
            let unwritten = self.tail.unwritten(Offset(written), position as u64).unwrap();
            assert_eq!(
                unwritten.extent.start,
                page_of(position as u64),
                "no whole page is written twice"
            );
            let mut expected = self.expected[unwritten.extent.start as usize..].to_vec();
            expected.resize(expected.len().next_multiple_of(PAGE_BYTES), 0);
            assert_eq!(unwritten.parts.concat(), expected);
            assert!(unwritten.parts.iter().all(|part| !part.is_empty()));
            unwritten
        }
    }

    #[test]
    fn a_run_grows_in_place_unless_a_write_has_its_last_page() {
        block_on(async {
            let mut writer = Writer::default();
            assert_eq!([1000, 1000].map(|len| writer.append(len)), [false, true]);
            let in_flight = writer.write(0, 0);
            let before = in_flight.parts.concat();
            assert_eq!(
                [1000, 1096].map(|len| writer.append(len)),
                [true; 2],
                "the write has a copy"
            );
            assert_eq!(in_flight.parts.concat(), before);
            assert_eq!(writer.tail.memory(), PAGE_BYTES);
            // The page is full. Then small batches fill the padding of any run.
            let in_place = [5000, 100, 20_000, 100].map(|len| writer.append(len));
            assert_eq!(in_place, [false, true, false, true]);
            let in_flight = writer.write(2, 2000);
            let before = in_flight.parts.concat();
            assert!(!writer.append(100));
            assert_eq!(in_flight.parts.concat(), before);
        });
    }

    #[test]
    fn a_write_has_no_bytes_of_an_earlier_user_of_its_buffer() {
        block_on(async {
            let mut writer = Writer::default();
            writer.append(1000);
            let pages = &mut writer.tail.runs[0].pages;
            pages.rewrite(1000..PAGE_BYTES).unwrap().fill(7);
            pages.rewrite(1000..1000).unwrap();
            writer.write(0, 0);
            assert!(writer.append(1000));
            writer.write(1, 1000);
        });
    }

    #[test]
    fn only_a_log_that_fills_its_buffers_quickly_gets_larger_ones() {
        block_on(async {
            let mut writer = Writer::default();
            for _ in 0..124 {
                writer.append(1024);
            }
            writer.write(0, 0);
            let tail = &writer.tail;
            let now = turn_began();
            let kib: Vec<_> = tail.runs.iter().map(|run| run.memory() >> 10).collect();
            assert_eq!((kib, tail.memory()), (vec![4, 8, 16, 32, 32, 32], 124 << 10));
            assert_eq!(tail.room_to_grow(1024, now), GROWING_BYTES_MAX);
            assert_eq!(tail.room_to_grow(1024, now.after(QUICK_FILL)), 0);
            assert_eq!(tail.room_to_grow(SMALL_BYTES_MAX, now), 0);
        });
    }

    #[test]
    fn a_run_grows_in_place_while_a_reader_has_its_batches() {
        block_on(async {
            let mut writer = Writer::default();
            writer.append(1024);
            let last = writer.tail.runs.back().unwrap();
            let read = last.slice(last.start, last.end);
            let before = last.batches().to_vec();
            assert!(writer.append(1024));
            assert_eq!(read, before);
            writer.write(0, 0);
        });
    }

    #[test]
    fn a_write_has_the_new_pages_wherever_the_last_one_has_ended() {
        block_on(async {
            let mut writer = Writer::default();
            let mut ends = vec![0];
            for number in 0..60 {
                writer.append([100, 1100, 3000, 61, 5000, 700, 9000][number % 7] + number);
                for (written, position) in ends.iter().enumerate().rev().take(8) {
                    writer.write(written as i64, *position);
                }
                ends.push(writer.expected.len());
            }
        });
    }
}
