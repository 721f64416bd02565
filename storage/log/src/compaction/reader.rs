//! Hands the batches of one segment to a stage of a pass, from windows of its file.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_types::Offset;

use super::{Span, Uncleanable};
use crate::scan::{End, Scanner, Step};
use crate::transactions::AbortedTransaction;

/// A part of a pass that reads batches, in log order.
pub trait Stage {
    /// Announces that the next batches belong to `span`. `aborted` lists the aborted transactions
    /// that overlap the span, from the log start on. The log start may rise during a pass. The
    /// segments below it are then skipped.
    fn begin_segment(&mut self, span: &Span, log_start: Offset, aborted: Vec<AbortedTransaction>);

    /// Takes a whole batch with a correct checksum. `is_last` is true for the last batch of a
    /// segment.
    fn batch(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        is_last: bool,
    ) -> Result<ControlFlow<()>, Uncleanable>;
}

/// Why [`SpanReader::feed`] returned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fed {
    /// The reader needs a window of at least this many bytes from [`SpanReader::position`].
    More(usize),
    /// The stage has seen all batches of the segment.
    End,
    /// The stage wants no more batches.
    Stopped,
}

/// Goes through one segment from front to back.
pub struct SpanReader {
    span: Span,
    scanner: Scanner,
}

impl SpanReader {
    /// A reader at the start of the segment.
    pub const fn new(span: Span) -> Self {
        let base = span.segment.base;
        let bytes = span.segment.bytes;
        Self { span, scanner: Scanner::new(base, 0, base, bytes, true) }
    }

    /// Where in the file the next window begins.
    pub const fn position(&self) -> u64 {
        self.scanner.position()
    }

    /// The offset after the last batch that was read.
    pub const fn next_offset(&self) -> Offset {
        self.scanner.next()
    }

    /// Gives `stage` the whole batches of `window`, and calls `after_batch` after each.
    pub fn feed(
        &mut self,
        window: &Bytes,
        stage: &mut impl Stage,
        mut after_batch: impl FnMut(),
    ) -> Result<Fed, Uncleanable> {
        let mut at = 0;
        loop {
            let base = self.span.segment.base;
            let position = self.position();
            let found = match self.scanner.step(&window[at..]) {
                Step::More(bytes) => return Ok(Fed::More(bytes)),
                Step::Batch(header) if header.last_offset() < self.span.end => {
                    let batch = window.slice(at..at + header.total_len());
                    at += batch.len();
                    if stage.batch(&header, &batch, self.is_at_end())?.is_break() {
                        return Ok(Fed::Stopped);
                    }
                    after_batch();
                    continue;
                }
                Step::End(End::Clean) if self.is_at_end() => return Ok(Fed::End),
                // Zeros before the segment's end may be lost batches.
                Step::Batch(_) | Step::End(End::Clean) => End::Invalid,
                Step::End(found) => found,
            };
            return Err(Uncleanable::Segment { base, position, found });
        }
    }

    /// A file may be longer than its batches, if its segment was not stored when it ended.
    fn is_at_end(&self) -> bool {
        self.position() == self.span.segment.bytes || self.scanner.next() == self.span.end
    }
}
