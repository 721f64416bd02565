//! Finds the holes of a sealed segment, from windows of its file.
//!
//! Damage may hit a length, so the end of a hole is searched byte by byte. A checksum does not
//! cover the base offset, so the first batch after the damage counts only if the next one continues
//! its offsets. Otherwise that batch is part of the hole.

use bytes::Bytes;
use flowstone_batch::{BatchHeader, HEADER_LEN, crc_ok};
use flowstone_types::Offset;

use super::{Hole, Unfit};
use crate::compaction::Span;
use crate::epochs::Epochs;
use crate::scan::{End, Scanner, Step};

/// Goes through one segment from front to back.
pub struct Survey {
    span: Span,
    /// The size of the largest window.
    bytes_max: usize,
    position: u64,
    /// The offset after the last intact batch.
    next: Offset,
    /// The last batch has contradicted the leader epochs. If the next one does too, the epochs are wrong, and not the batches.
    was_in_doubt: bool,
}

/// Why [`Survey::feed`] returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Surveyed {
    /// The survey needs a window of at least this many bytes from [`Survey::position`].
    More(usize),
    /// The survey has found a hole, and has moved past it.
    Hole(Hole),
    /// The survey has seen the whole segment.
    End,
}

/// The window ends too early.
struct Short;

impl Survey {
    /// A survey at the start of a segment. It asks for no window larger than `bytes_max`.
    pub const fn new(span: Span, bytes_max: usize) -> Self {
        Self { span, bytes_max, position: 0, next: span.segment.base, was_in_doubt: false }
    }

    /// Where in the file the next window begins.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// The offset after the batches and holes that the survey has passed.
    pub const fn next_offset(&self) -> Offset {
        self.next
    }

    /// Looks at `window`, the file's bytes from [`Survey::position`] on.
    pub fn feed(&mut self, window: &Bytes, epochs: &Epochs) -> Result<Surveyed, Unfit> {
        let base = self.span.segment.base;
        let bytes = self.span.segment.bytes;
        let began = self.position;
        // A file may be longer than its batches, if its segment was not stored when it ended.
        while self.position < bytes && self.next < self.span.end {
            let rest = window.slice((self.position - began) as usize..);
            match Scanner::new(base, self.position, self.next, bytes, true).step(&rest) {
                Step::Batch(header) if header.last_offset() < self.span.end => {
                    let len = header.total_len();
                    let next = header.last_offset().plus(1);
                    let is_in_doubt = epochs.contradict(&header);
                    if !core::mem::replace(&mut self.was_in_doubt, is_in_doubt) && is_in_doubt {
                        return Ok(self.pass_hole(rest.slice(..len), next, true));
                    }
                    self.position += len as u64;
                    self.next = next;
                }
                Step::More(needed) if needed <= self.bytes_max => {
                    return Ok(Surveyed::More(needed));
                }
                Step::End(End::OldFormat(_)) => return Err(Unfit::OldFormat),
                Step::Batch(_) | Step::More(_) | Step::End(_) => {
                    let longer = (2 * rest.len()).max(HEADER_LEN).min(self.left());
                    return match self.end_of_hole(&rest) {
                        Ok((len, next)) => Ok(self.pass_hole(rest.slice(..len), next, false)),
                        Err(Short) if rest.len() >= self.bytes_max => {
                            Err(Unfit::TooLarge(self.bytes_max))
                        }
                        Err(Short) => Ok(Surveyed::More(longer.min(self.bytes_max))),
                    };
                }
            }
        }
        Ok(Surveyed::End)
    }

    /// The bytes of the segment from the position on.
    const fn left(&self) -> usize {
        (self.span.segment.bytes - self.position) as usize
    }

    fn pass_hole(&mut self, bytes: Bytes, next: Offset, is_readable: bool) -> Surveyed {
        let position = self.position;
        let offsets = self.next..next;
        let hole = Hole { position, bytes, offsets, is_readable };
        self.position = hole.end();
        self.next = next;
        Surveyed::Hole(hole)
    }

    /// The length of the hole at the start of `rest`, and the offset after the hole.
    fn end_of_hole(&self, rest: &[u8]) -> Result<(usize, Offset), Short> {
        let left = self.left();
        for at in 1..left {
            let Some(first) = self.intact_at(rest, at, self.next)? else { continue };
            let behind = at + first.total_len();
            let next = first.last_offset().plus(1);
            let is_continued = if behind + HEADER_LEN > left {
                next == self.span.end
            } else {
                rest.get(behind..behind + HEADER_LEN)
                    .ok_or(Short)?
                    .starts_with(&next.0.to_be_bytes())
            };
            if is_continued {
                return Ok((at, first.base_offset));
            }
            if let Some(second) = self.intact_at(rest, behind, next)? {
                return Ok((behind, second.base_offset));
            }
        }
        if rest.len() < left { Err(Short) } else { Ok((left, self.span.end)) }
    }

    /// The batch at `at` of `rest`, if it is whole, and has offsets of this segment from `next` on.
    fn intact_at(
        &self,
        rest: &[u8],
        at: usize,
        next: Offset,
    ) -> Result<Option<BatchHeader>, Short> {
        if at + HEADER_LEN > self.left() {
            return Ok(None);
        }
        let header = BatchHeader::parse(rest.get(at..at + HEADER_LEN).ok_or(Short)?);
        let fits = |it: &BatchHeader| {
            (next..=it.last_offset()).contains(&it.base_offset)
                && it.last_offset() < self.span.end
                && it.total_len() <= self.bytes_max.min(self.left() - at)
        };
        let Some(header) = header.ok().filter(fits) else { return Ok(None) };
        Ok(crc_ok(rest.get(at..at + header.total_len()).ok_or(Short)?).then_some(header))
    }
}
