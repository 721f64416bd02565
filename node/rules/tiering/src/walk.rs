//! Finds and checks the batches that a reader wants, in the bytes of a remote segment.
//!
//! Invariant: damage never looks like a gap, because the reader would skip records. No checksum covers a batch's base offset
//! and length. So a gap counts only if the batches on both sides of it are whole, and the later one fits before its successor.

use core::ops::Range;

use flowstone_batch::{BatchHeader, HEADER_LEN, crc_ok, crc_ok_in_parts};
use flowstone_log::windows::{header_at, within};
use flowstone_types::Offset;

/// One read in one segment.
#[derive(Clone, Debug)]
pub struct Walk {
    /// The size of the segment.
    pub segment_bytes: u64,
    /// The offset after the whole segment.
    pub segment_end: Offset,
    /// The offsets to read.
    pub wanted: Range<Offset>,
    /// Only the first batch may be larger.
    pub bytes_max: usize,
    /// Where a batch begins.
    pub position: u64,
    /// The offset after the batch before that one, or the segment's base offset. `None` if the position is from an index. The
    /// batch must then begin before the wanted offsets.
    pub follows: Option<Offset>,
}

/// What is at [`Walk::position`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    /// So many bytes of wanted batches, and the offset after them.
    Batches(usize, Offset),
    /// The walk needs so many bytes. They end with a header, or with the segment.
    Needs(usize),
    /// The segment has no batch with wanted offsets.
    Gap,
    /// No batch of this segment.
    Damage,
}

impl Walk {
    /// Passes the batches before the wanted ones. `windows` have the segment's bytes from [`Walk::position`] on.
    pub fn advance(&mut self, mut windows: &[impl AsRef<[u8]>]) -> Found {
        let mut at = 0;
        let mut taken = 0;
        let mut next = self.clone();
        let end = loop {
            while let Some(first) = windows.first().map(AsRef::as_ref).filter(|it| it.len() <= at) {
                at -= first.len();
                windows = &windows[1..];
            }
            let room = if taken == 0 { usize::MAX } else { self.bytes_max.saturating_sub(taken) };
            let header = match next.check(windows, at, room) {
                Ok(header) => header,
                Err(end) => break end,
            };
            at += header.total_len();
            next.position += header.total_len() as u64;
            next.follows = Some(header.last_offset().plus(1));
            if header.last_offset() < self.wanted.start {
                self.clone_from(&next);
            } else {
                taken += header.total_len();
            }
        };
        next.follows.filter(|_| taken > 0).map_or(end, |next| Found::Batches(taken, next))
    }

    /// The batch at `at` of the windows, if it may be passed or served.
    fn check(
        &self,
        windows: &[impl AsRef<[u8]>],
        at: usize,
        room: usize,
    ) -> Result<BatchHeader, Found> {
        let rest = match (self.segment_bytes - self.position) as usize {
            0 => return Err(Found::Gap),
            1..HEADER_LEN => return Err(Found::Damage),
            rest => rest,
        };
        let raw = header_at(windows, at).ok_or(Found::Needs(HEADER_LEN))?;
        let header = BatchHeader::parse(&raw).map_err(|_| Found::Damage)?;
        let bytes = header.total_len();
        let base = header.base_offset;
        let last = header.last_offset();
        let is_in_order = self.follows.map_or(base < self.wanted.start, |follows| base >= follows);
        if !is_in_order || bytes > rest || !(base..self.segment_end).contains(&last) {
            return Err(Found::Damage);
        }
        let needed = rest.min(bytes + HEADER_LEN);
        if bytes > room || within(windows, at..at + needed).map(<[u8]>::len).sum::<usize>() < needed
        {
            return Err(Found::Needs(needed));
        }
        let successor =
            || Some(BatchHeader::parse(&header_at(windows, at + bytes)?).ok()?.base_offset);
        // A consumer can seek past a damaged batch.
        if last < self.wanted.start && successor() == Some(last.plus(1)) {
            return Ok(header);
        }
        let is_whole = match windows[0].as_ref().get(at..at + bytes) {
            Some(batch) => crc_ok(batch),
            None => crc_ok_in_parts(&raw, within(windows, at + HEADER_LEN..at + bytes)),
        };
        if !is_whole || (self.follows != Some(base) && bytes < rest && successor() <= Some(last)) {
            return Err(Found::Damage);
        }
        match self.wanted.end {
            end if last < end => Ok(header),
            end if base >= end => Err(Found::Gap),
            _ => Err(Found::Damage),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::Timestamp;

    /// Batches of two records each.
    fn segment(bases: &[i64]) -> Vec<u8> {
        let batch = |base: &i64| {
            let mut batch = BatchBuilder::new(Offset(*base));
            (0..2).for_each(|_| batch.push(Timestamp(0), None, Some(b"value"), &[]));
            batch.build()
        };
        bases.iter().flat_map(batch).collect()
    }

    fn walk(bytes: &[u8], end: i64, wanted: Range<i64>) -> Walk {
        Walk {
            segment_bytes: bytes.len() as u64,
            segment_end: Offset(end),
            wanted: Offset(wanted.start)..Offset(wanted.end),
            bytes_max: usize::MAX,
            position: 0,
            follows: Some(Offset::ZERO),
        }
    }

    /// Gives the walk only what it needs, in windows of this size. Returns the position too.
    fn run(mut walk: Walk, bytes: &[u8], window: usize) -> (usize, Found) {
        let mut found = Found::Needs(0);
        while let Found::Needs(needed) = found {
            let windows: Vec<_> =
                bytes[walk.position as usize..][..needed].chunks(window).collect();
            found = walk.advance(&windows);
        }
        (walk.position as usize, found)
    }

    /// KAFKA-15388: reads were stuck in the gaps that compaction had left.
    #[test]
    fn gaps_are_passed_wherever_the_windows_end() {
        let bytes = segment(&[2, 4, 10]);
        let size = segment(&[0]).len();
        for window in 1..2 * size {
            let read = |wanted| run(walk(&bytes, 20, wanted), &bytes, window);
            assert_eq!(read(0..20), (0, Found::Batches(size, Offset(4))));
            assert_eq!(read(5..20), (size, Found::Batches(size, Offset(6))));
            assert_eq!(read(6..20), (2 * size, Found::Batches(size, Offset(12))));
            assert_eq!((read(6..10).1, read(12..20).1), (Found::Gap, Found::Gap));
        }
    }

    #[test]
    fn only_the_first_batch_exceeds_the_limit() {
        let bytes = segment(&[0, 2, 4, 6]);
        let size = segment(&[0]).len();
        for (bytes_max, count) in [(0, 1), (2 * size - 1, 1), (2 * size, 2), (usize::MAX, 3)] {
            let found = Walk { bytes_max, ..walk(&bytes, 8, 0..6) }.advance(&[&bytes]);
            assert_eq!(found, Found::Batches(count * size, Offset(2 * count as i64)));
        }
    }

    #[test]
    fn no_flipped_bit_makes_a_reader_skip() {
        let whole = segment(&[0, 2, 4, 6]);
        let size = segment(&[0]).len();
        // Nothing protects the leader epoch, at bytes 12 to 15.
        for bit in (0..whole.len() * 8).filter(|bit| !(12..16).contains(&(bit / 8 % size))) {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            for batch in 0..4 {
                let from = 2 * batch as i64;
                let follows = (batch == 0).then_some(Offset::ZERO);
                let found = run(Walk { follows, ..walk(&bytes, 8, from..8) }, &bytes, 50);
                let is_served = found == (batch * size, Found::Batches(size, Offset(from + 2)));
                assert!(is_served || found.1 == Found::Damage, "{bit} {from} {found:?}");
                if bit / 8 / size == batch || bit / 8 % size >= HEADER_LEN {
                    assert_eq!(is_served, bit / 8 / size != batch, "{bit} {from}");
                }
            }
        }
    }

    #[test]
    fn an_index_that_leads_past_the_offset_is_damage() {
        let bytes = segment(&[4, 6]);
        let mut indexed = Walk { follows: None, ..walk(&bytes, 8, 2..8) };
        assert_eq!(indexed.advance(&[&bytes]), Found::Damage);
    }
}
