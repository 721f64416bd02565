//! The parts of Avro's binary encoding. Each length is checked against the bytes that are left.

use super::MALFORMED;
use crate::Cause;
use flowstone_formats::varint::signed;

pub(super) struct Input<'a> {
    pub rest: &'a [u8],
}

impl<'a> Input<'a> {
    pub(super) fn long(&mut self) -> Result<i64, Cause> {
        signed(&mut self.rest).ok_or(MALFORMED)
    }

    pub(super) fn index(&mut self, count: usize) -> Result<usize, Cause> {
        usize::try_from(self.long()?).ok().filter(|index| *index < count).ok_or(MALFORMED)
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Cause> {
        let len = self.index(usize::MAX)?;
        self.take(len)
    }

    pub(super) fn string(&mut self) -> Result<&'a str, Cause> {
        str::from_utf8(self.bytes()?).map_err(|_| MALFORMED)
    }

    pub(super) fn take(&mut self, len: usize) -> Result<&'a [u8], Cause> {
        self.rest.split_off(..len).ok_or(MALFORMED)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Cause> {
        self.take(N)?.try_into().map_err(|_| MALFORMED)
    }

    /// The number of items in the next block of an array or a map. `None` after the last block.
    pub(super) fn block(&mut self) -> Result<Option<u64>, Cause> {
        let count = self.long()?;
        if count < 0 {
            self.long()?; // The size of the block.
        }
        Ok((count != 0).then_some(count.unsigned_abs()))
    }
}
