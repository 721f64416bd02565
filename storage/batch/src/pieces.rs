//! Whole records of a compressed array, piece by piece, so that an array of any size is read in little
//! memory.
//!
//! Separate because the check of a produce and the iterator over records both go this way.

use bytes::Bytes;
use core::mem;

use crate::codecs::Codecs;
use crate::compress::Limits;
use crate::error::BatchError;
use crate::header::Codec;
use crate::inflate::{Inflater, PIECE_BYTES};
use crate::long::{self, LongRecord};
use crate::stored::Strictness;
use crate::varint::{Cursor, ReadError};

/// A compressed record array, read from the front. Each call must get the same [`Codecs`], whose output is empty at first.
pub(crate) struct Pieces {
    /// `None` when all is inflated.
    inflater: Option<Inflater>,
    /// The bytes at the front of the output that the last call has handed out.
    handed_out: usize,
    /// The records of the array.
    count: i32,
    /// Those that are still to be handed out.
    records: i32,
    record_bytes_max: usize,
    strictness: Strictness,
}

/// Some records, whole, in their order.
pub(crate) struct Piece<B> {
    /// Their bytes; with damage, or bytes after the last record, whatever follows them.
    pub bytes: B,
    /// How many they are.
    pub records: i32,
}

impl Pieces {
    /// `count` as the batch's header has it.
    pub(crate) fn new(
        codec: Codec,
        data: Bytes,
        count: i32,
        limits: &Limits,
        strictness: Strictness,
    ) -> Result<Self, BatchError> {
        let inflater = Some(Inflater::new(codec, data, limits, strictness)?);
        let record_bytes_max = limits.record_bytes_max;
        Ok(Self { inflater, handed_out: 0, count, records: count, record_bytes_max, strictness })
    }

    /// The next records, whole; `None` when all were handed out and nothing follows them.
    pub(crate) fn next<'a>(
        &mut self,
        codecs: &'a mut Codecs,
    ) -> Result<Option<Piece<&'a [u8]>>, BatchError> {
        loop {
            match self.inflate(codecs)? {
                Step::Piece(records) => return Ok(Some(self.piece(records, codecs))),
                Step::Long => {} // More of it comes with the next step.
                Step::End => return Ok(None),
            }
        }
    }

    /// As [`Pieces::next`], for a caller that keeps the bytes.
    pub(crate) fn next_owned(
        &mut self,
        codecs: &mut Codecs,
    ) -> Result<Option<Piece<Bytes>>, BatchError> {
        let Some(Piece { records, .. }) = self.next(codecs)? else { return Ok(None) };
        let bytes = codecs.output.take_front(mem::take(&mut self.handed_out));
        Ok(Some(Piece { bytes: bytes.into(), records }))
    }

    /// As [`Pieces::next`], but a record that is longer than a piece is not held.
    pub(crate) fn next_without_values<'a>(
        &mut self,
        codecs: &'a mut Codecs,
    ) -> Result<Option<Found<'a>>, BatchError> {
        match self.inflate(codecs)? {
            Step::Piece(records) => Ok(Some(Found::Piece(self.piece(records, codecs)))),
            Step::Long => {
                let index = self.count - self.records;
                let record = long::pass(&mut self.inflater, codecs, index, self.strictness)?;
                self.records -= 1;
                Ok(Some(Found::Long(record)))
            }
            Step::End => Ok(None),
        }
    }

    /// Whether nothing is left to inflate or to hand out.
    pub(crate) const fn has_ended(&self) -> bool {
        self.inflater.is_none() && self.records == 0
    }

    fn inflate(&mut self, codecs: &mut Codecs) -> Result<Step, BatchError> {
        codecs.output.remove_front(mem::take(&mut self.handed_out));
        while let Some(inflater) = &mut self.inflater {
            if self.records == 0 && !codecs.output.is_empty() {
                break; // Bytes after the last record.
            }
            if !inflater.read(codecs)? {
                self.inflater = None;
            } else if codecs.output.len() >= PIECE_BYTES {
                match whole_records(&codecs.output, self.records) {
                    Whole::Records { count: 0, next_bytes, .. } => {
                        if next_bytes > self.record_bytes_max {
                            return Err(BatchError::Bomb { limit: self.record_bytes_max });
                        }
                        if next_bytes > 0 {
                            return Ok(Step::Long);
                        }
                    }
                    Whole::Records { count, bytes, .. } => return Ok(self.hand_out(count, bytes)),
                    Whole::Damaged => break,
                }
            }
        }
        self.inflater = None;
        let is_done = self.records == 0 && codecs.output.is_empty();
        Ok(if is_done { Step::End } else { self.hand_out(self.records, codecs.output.len()) })
    }

    const fn hand_out(&mut self, records: i32, bytes: usize) -> Step {
        self.handed_out = bytes;
        self.records -= records;
        Step::Piece(records)
    }

    fn piece<'a>(&self, records: i32, codecs: &'a Codecs) -> Piece<&'a [u8]> {
        Piece { bytes: &codecs.output[..self.handed_out], records }
    }
}

/// What a check or a search gets to see of an array.
pub(crate) enum Found<'a> {
    Piece(Piece<&'a [u8]>),
    Long(LongRecord),
}

enum Step {
    /// So many records at the front of the output are handed out.
    Piece(i32),
    /// The record at the front of the output is longer than a piece.
    Long,
    End,
}

/// How far the records at the front of a buffer are whole.
enum Whole {
    Records {
        count: i32,
        bytes: usize,
        next_bytes: usize,
    },
    /// A length that no record has: whoever decodes the records finds and names it.
    Damaged,
}

/// Goes by the records' lengths alone, and over `count_max` records at most.
fn whole_records(buffer: &[u8], count_max: i32) -> Whole {
    let mut cursor = Cursor::new(buffer);
    let mut count = 0;
    let mut next_bytes = 0;
    while count < count_max {
        let mut next = cursor;
        let len = match next.varint().map(usize::try_from) {
            Ok(Ok(len)) => len,
            Err(ReadError::End) => break,
            Ok(Err(_)) | Err(ReadError::TooLong) => return Whole::Damaged,
        };
        if next.take(len).is_err() {
            next_bytes = len;
            break;
        }
        cursor = next;
        count += 1;
    }
    Whole::Records { count, bytes: buffer.len() - cursor.rest().len(), next_bytes }
}
