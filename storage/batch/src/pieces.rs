//! Whole records of a compressed array, piece by piece, so that an array of any size is read in little
//! memory.
//!
//! Separate because the check of a produce and the iterator over records both go this way.

use alloc::vec::Vec;
use bytes::Bytes;
use core::mem;

use crate::compress::Limits;
use crate::error::BatchError;
use crate::header::Codec;
use crate::inflate::{Inflater, PIECE_BYTES};
use crate::long::{self, LongRecord};
use crate::varint::{Cursor, ReadError};

/// A compressed record array, read from the front.
pub(crate) struct Pieces {
    inflater: Option<Inflater>, // `None` when all is inflated.
    buffer: Vec<u8>,            // Inflated and not yet handed out.
    count: i32,                 // Records of the array.
    records: i32,               // Those still to be handed out.
    record_bytes_max: usize,
    is_first: bool,
}

/// Some records, whole, in their order.
pub(crate) struct Piece {
    /// Their bytes; with damage, or bytes after the last record, whatever follows them.
    pub bytes: Vec<u8>,
    /// How many they are.
    pub records: i32,
    /// Whether this is the whole array.
    pub is_all: bool,
}

impl Pieces {
    /// `count` as the batch's header has it.
    pub(crate) fn new(
        codec: Codec,
        data: Bytes,
        count: i32,
        limits: &Limits,
    ) -> Result<Self, BatchError> {
        let inflater = Some(Inflater::new(codec, data, limits)?);
        let record_bytes_max = limits.record_bytes_max;
        let buffer = Vec::new();
        Ok(Self { inflater, buffer, count, records: count, record_bytes_max, is_first: true })
    }

    /// The next records, whole; `None` when all were handed out and nothing follows them.
    pub(crate) fn next(&mut self) -> Result<Option<Piece>, BatchError> {
        loop {
            match self.inflate()? {
                Step::Piece(piece) => return Ok(Some(piece)),
                Step::Long => {} // More of it comes with the next step.
                Step::End => return Ok(None),
            }
        }
    }

    /// As [`Pieces::next`], for who needs no keys and values: a record longer than a piece is not held.
    pub(crate) fn next_checked(&mut self) -> Result<Option<Found>, BatchError> {
        match self.inflate()? {
            Step::Piece(piece) => Ok(Some(Found::Piece(piece))),
            Step::Long => {
                let index = self.count - self.records;
                let record = long::pass(&mut self.inflater, &mut self.buffer, index)?;
                self.records -= 1;
                self.is_first = false;
                Ok(Some(Found::Long(record)))
            }
            Step::End => Ok(None),
        }
    }

    fn inflate(&mut self) -> Result<Step, BatchError> {
        while let Some(inflater) = &mut self.inflater {
            if self.records == 0 && !self.buffer.is_empty() {
                break; // Bytes after the last record.
            }
            if !inflater.read(&mut self.buffer)? {
                self.inflater = None;
            } else if self.buffer.len() >= PIECE_BYTES {
                match whole_records(&self.buffer, self.records) {
                    Whole::Records { count: 0, next_bytes, .. } => {
                        if next_bytes > self.record_bytes_max {
                            return Err(BatchError::Bomb { limit: self.record_bytes_max });
                        }
                        if next_bytes > 0 {
                            return Ok(Step::Long);
                        }
                    }
                    Whole::Records { count, bytes, .. } => {
                        return Ok(Step::Piece(self.hand_out(count, bytes)));
                    }
                    Whole::Damaged => break,
                }
            }
        }
        self.inflater = None;
        let is_done = self.records == 0 && self.buffer.is_empty();
        Ok(if is_done {
            Step::End
        } else {
            Step::Piece(self.hand_out(self.records, self.buffer.len()))
        })
    }

    fn hand_out(&mut self, records: i32, bytes: usize) -> Piece {
        let rest = self.buffer.split_off(bytes);
        let bytes = mem::replace(&mut self.buffer, rest);
        let is_all = mem::take(&mut self.is_first) && self.inflater.is_none();
        self.records -= records;
        Piece { bytes, records, is_all }
    }
}

/// What a check gets to see of an array.
pub(crate) enum Found {
    Piece(Piece),
    Long(LongRecord),
}

enum Step {
    Piece(Piece),
    /// The record at the front of the buffer is longer than a piece.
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
