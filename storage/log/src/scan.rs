//! Walks over the batches of a segment. Recovery gets whole batches that are verified, and readers
//! get whole batches.
//!
//! Pure: windows of bytes come in, decisions go out. Invariant: a batch counts only if all its
//! bytes are there, its offsets follow the previous batch, and its CRC is correct. The caller
//! chooses whether the CRC is checked.

use core::ops::Range;

use flowstone_batch::{BatchHeader, HEADER_LEN, LOG_OVERHEAD, crc_ok, crc_ok_in_parts};
use flowstone_types::Offset;

use crate::windows::{header_at, within};

/// Why a segment's batches end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// At the file's end, or at the start of space that was never written and holds zeros.
    Clean,
    /// In the middle of a batch: a write that did not finish.
    Torn,
    /// At bytes that are not a batch of this log.
    Invalid,
    /// At a batch whose CRC is wrong.
    Crc,
    /// At a whole record of message format v0 or v1. This is not damage, so nothing may be
    /// truncated.
    OldFormat(u8),
}

impl End {
    /// A description for the operator.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Clean => "end of data",
            Self::Torn => "an incomplete batch",
            Self::Invalid => "bytes that are not a batch",
            Self::Crc => "a batch with a wrong checksum",
            Self::OldFormat(_) => "records of a message format before v2",
        }
    }
}

/// What a [`Scanner`] has found at its position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// A batch. The scanner has moved past it.
    Batch(BatchHeader),
    /// A window of at least this many bytes from the scanner's position is needed.
    More(usize),
    /// There are no more batches.
    End(End),
}

/// Goes through one segment from front to back.
#[derive(Clone, Debug)]
pub struct Scanner {
    base: Offset,
    position: u64,
    next: Offset,
    file_bytes: u64,
    check_crc: bool,
    batch_end: Option<Offset>,
}

impl Scanner {
    /// Starts at `position` of the segment at `base`, whose file has `file_bytes`. A batch there
    /// must not start before `next`.
    pub const fn new(
        base: Offset,
        position: u64,
        next: Offset,
        file_bytes: u64,
        check_crc: bool,
    ) -> Self {
        Self { base, position, next, file_bytes, check_crc, batch_end: None }
    }

    /// Tells the scanner that a batch is known to end just before this offset. The scanner then
    /// checks the base offset of the last batch, which has no next batch to compare with.
    #[must_use]
    pub const fn with_batch_end(self, batch_end: Option<Offset>) -> Self {
        Self { batch_end, ..self }
    }

    /// Where the next batch would start. After the scan has ended, this is the size of the file's
    /// valid part.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Length of the file.
    pub const fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The offset after the last batch seen.
    pub const fn next(&self) -> Offset {
        self.next
    }

    /// Looks at `window`, the file's bytes from [`Scanner::position`] on.
    pub fn step(&mut self, window: &[u8]) -> Step {
        let left = self.file_bytes - self.position;
        if left == 0 {
            return Step::End(End::Clean);
        }
        if let Some(step) = old_message(window, left) {
            return step;
        }
        if left < HEADER_LEN as u64 {
            // The rest is shorter than any batch. It is a torn batch, or the zeros that fill a
            // page.
            return match window.get(..left as usize) {
                None => Step::More(left as usize),
                Some(rest) if rest.iter().all(|byte| *byte == 0) => Step::End(End::Clean),
                Some(_) => Step::End(End::Torn),
            };
        }
        let Some(start) = window.first_chunk::<HEADER_LEN>() else {
            return Step::More(HEADER_LEN);
        };
        if start[..LOG_OVERHEAD].iter().all(|byte| *byte == 0) && start[16] == 0 {
            return Step::End(End::Clean); // Allocated, never written.
        }
        let Ok(header) = BatchHeader::parse(start) else { return Step::End(End::Invalid) };
        let bytes = header.total_len();
        let relative_last = header.last_offset().0.wrapping_sub(self.base.0);
        if header.last_offset_delta < 0
            || header.base_offset < self.next
            || !(0..=i64::from(i32::MAX)).contains(&relative_last)
            || header.last_offset() == Offset(i64::MAX)
        // No offset follows it: the log could not end.
        {
            return Step::End(End::Invalid);
        }
        if bytes as u64 > left {
            return Step::End(End::Torn);
        }
        let Some(batch) = window.get(..bytes) else { return Step::More(bytes) };
        if self.check_crc {
            if !crc_ok(batch) {
                return Step::End(End::Crc);
            }
            // The CRC does not cover the base offset. Compaction leaves gaps, but the batch after a
            // gap still ends before the next batch. If it does not, its base offset is damaged.
            if header.base_offset != self.next {
                let after = window.get(bytes..bytes + HEADER_LEN);
                if after.is_none() && left >= (bytes + HEADER_LEN) as u64 {
                    return Step::More(bytes + HEADER_LEN);
                }
                let last = header.last_offset();
                let is_misplaced = match after.map(BatchHeader::parse) {
                    Some(Ok(after)) => after.base_offset <= last,
                    _ => self.batch_end.is_some_and(|end| self.next < end && end <= last),
                };
                if is_misplaced {
                    return Step::End(End::Invalid);
                }
            }
        }
        self.position += bytes as u64;
        self.next = header.last_offset().plus(1);
        Step::Batch(header)
    }
}

/// The message format (0 or 1), if the bytes begin with a whole record of Kafka before 0.11.
pub fn old_format(bytes: &[u8]) -> Option<u8> {
    match old_message(bytes, bytes.len() as u64) {
        Some(Step::End(End::OldFormat(version))) => Some(version),
        _ => None,
    }
}

/// Detects a whole record of message format v0 or v1 (Kafka before 0.11) by its length, version and
/// checksum. `window` has the first of the remaining `left` bytes.
fn old_message(window: &[u8], left: u64) -> Option<Step> {
    /// Magic and attributes, and the lengths of a key and a value that are null.
    const BYTES_MIN: usize = 1 + 1 + 4 + 4;
    const CRC_AT: usize = LOG_OVERHEAD;
    const MAGIC_AT: usize = CRC_AT + 4;
    let version = *window.get(MAGIC_AT)?;
    let number = |at: usize| Some(u32::from_be_bytes(*window.get(at..)?.first_chunk()?));
    let len = LOG_OVERHEAD + number(LOG_OVERHEAD - 4)? as usize;
    if version > 1 || len < MAGIC_AT + BYTES_MIN || len as u64 > left {
        return None;
    }
    let Some(covered) = window.get(MAGIC_AT..len) else { return Some(Step::More(len)) };
    (crc_fast::crc32_iso_hdlc(covered) == number(CRC_AT)?)
        .then_some(Step::End(End::OldFormat(version)))
}

/// What a reader asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The first offset wanted: the batch that holds it comes first.
    pub from: Offset,
    /// Only batches that end below this offset are returned.
    pub below: Offset,
    /// The most bytes to return.
    pub bytes_max: usize,
    /// Whether the first batch is returned even if it exceeds `bytes_max`.
    pub at_least_one: bool,
}

/// Why a [`cut`] ends where it does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CutEnd {
    /// The byte limit is reached, or the next batch reaches `below`.
    Enough,
    /// The window ends too early. The reader needs this many bytes from `Cut::range.end` on to
    /// continue.
    Window(usize),
    /// The next bytes are not a batch. They are the end of the data, or damage.
    NoBatch,
}

/// The whole batches of a window that answer a [`Wanted`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The bytes of the window to return. An empty range ends where the search should continue.
    pub range: Range<usize>,
    /// The offset after the last batch in `range`, or `from` if the range is empty.
    pub next: Offset,
    /// Why the range ends there.
    pub end: CutEnd,
    /// The size of the first batch, if it is left out because it is too large. Otherwise 0.
    pub left_out: usize,
    /// Whether a batch in `range` has no records.
    pub has_empty_batch: bool,
}

/// What is known of the rest of a segment, from the start of a window on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OnDisk {
    /// The offsets that its batches may have. They end at the next segment, or at the written end of the log.
    pub offsets: Range<Offset>,
    /// Its bytes.
    pub bytes: u64,
}

impl OnDisk {
    /// Whether there is room for another batch after the first `bytes`.
    const fn continues_behind(&self, bytes: usize) -> bool {
        (bytes + HEADER_LEN) as u64 <= self.bytes
    }
}

/// Finds the batches wanted in `window`, which starts with a batch. Bytes from a `segment` on disk
/// are checked: a batch with a wrong CRC is rejected. The CRC does not cover the base offset. So a
/// batch must also have offsets of its segment, and must either continue the previous batch
/// exactly, or end before the next one.
pub fn cut(window: &[u8], wanted: Wanted, segment: Option<&OnDisk>) -> Cut {
    let mut start = 0;
    let mut at = 0;
    let mut next = wanted.from;
    let mut left_out = 0;
    let mut follows = segment.map(|segment| segment.offsets.start);
    let mut has_empty_batch = false;
    let end = loop {
        let rest = &window[at..];
        if rest.len() < HEADER_LEN {
            break CutEnd::Window(HEADER_LEN);
        }
        let Ok(header) = BatchHeader::parse(rest) else { break CutEnd::NoBatch };
        let bytes = header.total_len();
        let last = header.last_offset();
        if follows.is_some_and(|follows| header.base_offset < follows)
            || segment.is_some_and(|segment| last >= segment.offsets.end)
        {
            break CutEnd::NoBatch;
        }
        let continues = follows == Some(header.base_offset);
        follows = segment.map(|_| last.plus(1));
        if last < wanted.from {
            if bytes > rest.len() {
                break CutEnd::Window(bytes);
            }
            // This batch is before the wanted offsets, so it is skipped. Only the last skipped
            // batch is checked. A gap may follow that batch. If a damaged length caused the gap,
            // and not compaction, the gap hides the wanted batch.
            if segment.is_some() {
                let after = rest.get(bytes..bytes + HEADER_LEN).map(BatchHeader::parse);
                let is_last = !matches!(after, Some(Ok(after)) if after.base_offset <= wanted.from);
                if is_last && !crc_ok(&rest[..bytes]) {
                    break if after.is_some() {
                        CutEnd::NoBatch
                    } else {
                        CutEnd::Window(bytes + HEADER_LEN)
                    };
                }
            }
            at += bytes;
            start = at;
            continue;
        }
        let first = start == at;
        let fits = at + bytes - start <= wanted.bytes_max || (first && wanted.at_least_one);
        let is_above = last >= wanted.below;
        // If the first batch only seemed to reach `below`, the reader would get neither records nor an error.
        let ends_here = if is_above { !first || segment.is_none() } else { !fits };
        if ends_here {
            left_out = if first && !is_above { bytes } else { 0 };
            break CutEnd::Enough;
        }
        if bytes > rest.len() {
            break CutEnd::Window(bytes);
        }
        if header.last_offset_delta < 0 || (segment.is_some() && !crc_ok(&rest[..bytes])) {
            break CutEnd::NoBatch;
        }
        if !continues && segment.is_some_and(|it| it.continues_behind(at + bytes)) {
            let Some(after) = rest.get(bytes..bytes + HEADER_LEN) else {
                break CutEnd::Window(bytes + HEADER_LEN);
            };
            if BatchHeader::parse(after).is_ok_and(|after| after.base_offset <= last) {
                break CutEnd::NoBatch;
            }
        }
        if is_above {
            break CutEnd::Enough;
        }
        at += bytes;
        next = last.plus(1);
        has_empty_batch |= header.count == 0;
    };
    Cut { range: start..at, next, end, left_out, has_empty_batch }
}

/// [`cut`] for the first batch of `windows`, which follow each other. The batch may span any number
/// of them. A batch that does not end among the wanted offsets is rejected.
pub fn cut_first(windows: &[impl AsRef<[u8]>], wanted: Wanted, segment: &OnDisk) -> Cut {
    let none =
        |end| Cut { range: 0..0, next: wanted.from, end, left_out: 0, has_empty_batch: false };
    let Some(raw) = header_at(windows, 0) else { return none(CutEnd::Window(HEADER_LEN)) };
    let Ok(header) = BatchHeader::parse(&raw) else { return none(CutEnd::NoBatch) };
    let bytes = header.total_len();
    let last = header.last_offset();
    let Range { start, end } = segment.offsets;
    if header.base_offset < start || !(wanted.from..wanted.below.min(end)).contains(&last) {
        return none(CutEnd::NoBatch);
    }
    if bytes > wanted.bytes_max && !wanted.at_least_one {
        return Cut { left_out: bytes, ..none(CutEnd::Enough) };
    }
    let needs_next = header.base_offset != start && segment.continues_behind(bytes);
    let needed = if needs_next { bytes + HEADER_LEN } else { bytes };
    if needed > windows.iter().map(|window| window.as_ref().len()).sum() {
        return none(CutEnd::Window(needed));
    }
    let after = header_at(windows, bytes).and_then(|raw| BatchHeader::parse(&raw).ok());
    let is_misplaced = needs_next && after.is_some_and(|after| after.base_offset <= last);
    if header.last_offset_delta < 0
        || is_misplaced
        || !crc_ok_in_parts(&raw, within(windows, HEADER_LEN..bytes))
    {
        return none(CutEnd::NoBatch);
    }
    Cut {
        range: 0..bytes,
        next: last.plus(1),
        has_empty_batch: header.count == 0,
        ..none(CutEnd::Window(HEADER_LEN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::{LeaderEpoch, Timestamp};

    /// A segment of batches with two records each, the first at `base`.
    fn segment(base: i64, count: i64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for at in 0..count {
            let mut batch = BatchBuilder::new(Offset(base + 2 * at)).leader_epoch(LeaderEpoch(3));
            for _ in 0..2 {
                batch.push(Timestamp(1000 + at), Some(b"key"), Some(b"value"), &[]);
            }
            bytes.extend_from_slice(&batch.build());
        }
        bytes
    }

    /// How many batches a scan finds, how it ends, and where.
    fn scan(bytes: &[u8], base: i64) -> (usize, End, u64) {
        let mut scanner = Scanner::new(Offset(base), 0, Offset(base), bytes.len() as u64, true);
        let mut count = 0;
        let mut window = 0;
        loop {
            let at = scanner.position() as usize;
            match scanner.step(&bytes[at..(at + window).min(bytes.len())]) {
                Step::Batch(_) => count += 1,
                Step::More(wanted) => {
                    assert!(wanted > window, "asks for more than it was given");
                    window = wanted;
                }
                Step::End(end) => return (count, end, scanner.position()),
            }
        }
    }

    /// Found by fuzzing: the log's end would be an offset below all others.
    #[test]
    fn no_batch_ends_with_the_last_offset_there_is() {
        let near = i64::MAX - 10;
        assert_eq!(scan(&segment(near, 5), near), (5, End::Clean, segment(near, 5).len() as u64));
        let over = segment(near + 1, 5);
        let four = segment(near + 1, 4).len() as u64;
        assert_eq!(scan(&over, near + 1), (4, End::Invalid, four));
    }

    #[test]
    fn whole_batches_are_found_whatever_the_window() {
        let mut bytes = segment(100, 5);
        let len = bytes.len() as u64;
        assert_eq!(scan(&bytes, 100), (5, End::Clean, len));
        bytes.resize(bytes.len() + 10_000, 0);
        assert_eq!(scan(&bytes, 100), (5, End::Clean, len), "zeros were never written");
        bytes.truncate(len as usize + 17);
        assert_eq!(scan(&bytes, 100), (5, End::Clean, len));
    }

    #[test]
    fn no_cut_no_flip_and_no_garbage_gives_a_wrong_batch() {
        let whole = segment(0, 4);
        let batch = whole.len() / 4;
        for cut in 1..batch {
            let (count, end, at) = scan(&whole[..whole.len() - cut], 0);
            assert_eq!((count, at as usize), (3, 3 * batch));
            // What is left of it may be zeros, the first bytes of a small offset.
            let is_zeros = whole[3 * batch..whole.len() - cut].iter().all(|byte| *byte == 0);
            assert_eq!(end, if is_zeros { End::Clean } else { End::Torn }, "{cut}");
        }
        // Bytes 12..16 are the leader epoch, which nothing protects (nor does Kafka).
        for bit in (0..batch * 8).filter(|bit| !(12..16).contains(&(bit / 8))) {
            let mut flipped = whole.clone();
            flipped[2 * batch + bit / 8] ^= 1 << (bit % 8);
            let (count, end, at) = scan(&flipped, 0);
            assert_eq!((count, at as usize), (2, 2 * batch), "bit {bit}");
            assert_ne!(end, End::Clean, "bit {bit}");
        }
        let mut garbage = whole.clone();
        garbage.extend((0..999_u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8));
        let (count, end, at) = scan(&garbage, 0);
        assert_eq!((count, at as usize), (4, whole.len()));
        assert_ne!(end, End::Clean);
    }

    /// Written by Kafka's MemoryRecords with magic 0 and 1: offset 0, key "k", value "v", time 7.
    #[test]
    fn old_formats_are_no_damage() {
        let message = |version: u8| {
            let time: &[u8] = if version == 0 { &[] } else { &[0, 0, 0, 0, 0, 0, 0, 7] };
            let body = [&[version, 0], time, &[0, 0, 0, 1, b'k', 0, 0, 0, 1, b'v']].concat();
            let crc = crc_fast::crc32_iso_hdlc(&body).to_be_bytes();
            let len = (crc.len() + body.len()) as u32;
            [&[0; 8], &len.to_be_bytes()[..], &crc, &body].concat()
        };
        for version in [0, 1] {
            let one = message(version);
            for bytes in [one.clone(), one.repeat(9), [one.clone(), vec![0; 500]].concat()] {
                assert_eq!(scan(&bytes, 0), (0, End::OldFormat(version), 0), "{version}");
            }
            let mixed = [segment(0, 2), one.clone()].concat();
            assert_eq!(scan(&mixed, 0).1, End::OldFormat(version), "behind batches of v2");
            let mut damaged = one.repeat(9);
            damaged[20] ^= 1;
            assert_eq!(scan(&damaged, 0).1, End::Invalid);
        }
    }

    #[test]
    fn an_older_batch_never_passes_for_the_next() {
        let mut bytes = segment(10, 2);
        bytes.extend(segment(10, 1));
        assert_eq!(scan(&bytes, 10).0, 2);
        assert_eq!(scan(&segment(9, 1), 10), (0, End::Invalid, 0), "before its segment");
    }

    #[test]
    fn gaps_that_compaction_left_are_no_damage() {
        let mut bytes = segment(0, 2);
        bytes.extend(segment(1000, 2));
        assert_eq!(scan(&bytes, 0).0, 4);
    }

    #[test]
    fn a_cut_hands_out_whole_batches_only() {
        let bytes = segment(0, 5);
        let batch = bytes.len() / 5;
        let wanted =
            Wanted { from: Offset(3), below: Offset(8), bytes_max: 1 << 20, at_least_one: true };
        let got = cut(&bytes, wanted, Some(&ALL));
        assert_eq!((got.range, got.next, got.end), (batch..4 * batch, Offset(8), CutEnd::Enough));
        let small = Wanted { bytes_max: 1, ..wanted };
        assert_eq!(cut(&bytes, small, Some(&ALL)).range, batch..2 * batch, "one in any case");
        assert!(cut(&bytes, Wanted { at_least_one: false, ..small }, Some(&ALL)).range.is_empty());
        assert_eq!(
            cut(&bytes, Wanted { below: Offset(3), ..wanted }, Some(&ALL)).range.len(),
            0,
            "batch 2..4 reaches 3"
        );
        let window = cut(&bytes[..2 * batch + 70], wanted, Some(&ALL));
        assert_eq!((window.range, window.end), (batch..2 * batch, CutEnd::Window(batch)));
        let mut flipped = bytes.clone();
        flipped[2 * batch + 65] ^= 1;
        assert_eq!(cut(&flipped, wanted, Some(&ALL)).range, batch..2 * batch);
        assert_eq!(cut(&flipped, wanted, Some(&ALL)).end, CutEnd::NoBatch);
    }

    /// The base offset is outside of the CRC. Found by fuzzing: what a bit made of it was served as it stood.
    #[test]
    fn a_batch_whose_offset_was_bent_is_not_handed_out() {
        let bytes = segment(10, 5); // 10, 12, 14, 16, 18
        let batch = bytes.len() / 5;
        let wanted =
            Wanted { from: Offset(10), below: Offset(99), bytes_max: 1 << 20, at_least_one: true };
        let bent = |number: usize, base: i64, from: i64| {
            let mut bytes = bytes.clone();
            bytes[number * batch..][..8].copy_from_slice(&base.to_be_bytes());
            let got = cut(&bytes, Wanted { from: Offset(from), ..wanted }, Some(&OF));
            (got.range.end / batch, got.end)
        };
        assert_eq!(bent(4, 18, 10), (5, CutEnd::Window(HEADER_LEN)), "as it was");
        for (base, why) in [
            (2, "before its segment"),
            (12, "not behind the one before"),
            (15, "onto the next"),
            (30, "behind its segment"),
        ] {
            assert_eq!(bent(2, base, 10), (2, CutEnd::NoBatch), "{base}: {why}");
            assert_eq!(bent(2, base, 14), (2, CutEnd::NoBatch), "{base}, asked for: {why}");
        }
        assert_eq!(bent(0, 15, 10), (0, CutEnd::NoBatch), "the first of a window");
    }

    /// Of batches with 1,024 bytes, one is twice as long by a flipped bit: it seems to end where the next one does.
    #[test]
    fn a_damaged_length_does_not_hide_the_batch_behind_it() {
        let mut bytes = Vec::new();
        for at in 0..5 {
            let mut batch = BatchBuilder::new(Offset(at));
            batch.push(Timestamp(1000), None, Some(&[7; 954]), &[]);
            bytes.extend_from_slice(&batch.build());
        }
        let batch = 1024;
        assert_eq!(bytes.len(), 5 * batch);
        let wanted = |from: i64| Wanted {
            from: Offset(from),
            below: Offset(9),
            bytes_max: 1,
            at_least_one: true,
        };
        let first = |bytes: &[u8], from: i64| {
            let got = cut(bytes, wanted(from), Some(&ALL));
            (got.range.start / batch, got.range.len() / batch, got.end)
        };
        assert_eq!(first(&bytes, 2), (2, 1, CutEnd::Enough), "as it was");
        let mut bent = bytes.clone();
        bent[batch + 10] ^= 4; // Of the length, in bytes 8..12.
        assert_eq!(first(&bent, 2), (1, 0, CutEnd::NoBatch), "hidden by the one before");
        assert_eq!(first(&bent, 3), (3, 1, CutEnd::Enough), "behind both");
        // The window, or the segment, ends behind them.
        let more = CutEnd::Window(2 * batch + HEADER_LEN);
        assert_eq!(first(&bent[..3 * batch], 2), (1, 0, more));
        // What compaction left out.
        let gap = [&bytes[..2 * batch], &bytes[3 * batch..]].concat();
        assert_eq!(first(&gap, 2), (2, 1, CutEnd::Enough));
    }

    const OF: OnDisk = OnDisk { offsets: Offset(10)..Offset(20), bytes: u64::MAX };
    const ALL: OnDisk = OnDisk { offsets: Offset(0)..Offset(i64::MAX), bytes: u64::MAX };

    /// The index has led to the batch, so the previous one is not in the window.
    #[test]
    fn a_raised_offset_is_found_whatever_is_wanted() {
        let mut bytes = segment(12, 4);
        let batch = bytes.len() / 4;
        bytes[7] = 13;
        let end = |window: &[u8], from, below| {
            let [from, below] = [from, below].map(Offset);
            cut(window, Wanted { from, below, bytes_max: 1, at_least_one: true }, Some(&OF)).end
        };
        assert_eq!(end(&bytes, 13, 20), CutEnd::NoBatch);
        assert_eq!(end(&bytes, 12, 14), CutEnd::NoBatch, "it seems to be uncommitted");
        assert_eq!(end(&bytes[..batch], 13, 20), CutEnd::Window(batch + HEADER_LEN));
    }

    #[test]
    fn a_known_end_of_a_batch_checks_the_last_one() {
        let count = |last_base: i64, known: i64| {
            let bytes = [segment(0, 2), segment(last_base, 1)].concat();
            let scanner = Scanner::new(Offset(0), 0, Offset(0), bytes.len() as u64, true);
            let mut scanner = scanner.with_batch_end(Some(Offset(known)));
            let steps = (0..3).map(|_| scanner.step(&bytes[scanner.position() as usize..]));
            steps.filter(|step| matches!(step, Step::Batch(_))).count()
        };
        assert_eq!([count(4, 6), count(260, 4), count(260, 262)], [3, 3, 3]);
        assert_eq!([count(5, 6), count(260, 6)], [2, 2]);
    }

    #[test]
    fn a_batch_is_checked_wherever_windows_divide_it() {
        let mut builder = BatchBuilder::new(Offset(7));
        builder.push(Timestamp(1), None, Some(&[5; 40]), &[]);
        let whole = builder.build().to_vec();
        let wanted =
            Wanted { from: Offset(7), below: Offset(9), bytes_max: 1000, at_least_one: false };
        let first = |bytes: &[u8], at: usize, wanted| {
            let windows = [&bytes[..at / 2], &bytes[at / 2..at], &bytes[at..]];
            let segment = OnDisk { offsets: Offset(0)..Offset(100), bytes: whole.len() as u64 };
            cut_first(&windows, wanted, &segment)
        };
        for at in HEADER_LEN / 2..whole.len() {
            let found = first(&whole, at, wanted);
            assert_eq!((found.range, found.next), (0..whole.len(), Offset(8)));
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert_eq!(first(&damaged, at, wanted).end, CutEnd::NoBatch, "{at}");
            let needed = if at < HEADER_LEN { HEADER_LEN } else { whole.len() };
            assert_eq!(first(&whole[..at], at, wanted).end, CutEnd::Window(needed));
        }
        assert_eq!(first(&whole, 9, Wanted { bytes_max: 70, ..wanted }).end, CutEnd::Enough);
        assert_eq!(first(&whole, 9, Wanted { below: Offset(7), ..wanted }).end, CutEnd::NoBatch);
        assert_eq!(first(&whole, 9, Wanted { from: Offset(8), ..wanted }).end, CutEnd::NoBatch);
    }
}
