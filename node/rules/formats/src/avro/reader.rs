//! Reads the binary encoding by a schema. Validation, the field rules and `flowstone consume --decode` all use this reader.
//!
//! Each length is checked against the bytes that are left. The caller descends into what [`Reader::value`] returns, and limits the
//! depth and the steps.

use super::{Field, Schema, Type, TypeId};
use crate::varint::{signed, unzigzag};

/// Why bytes are no value of their type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it all")]
pub enum Malformed {
    #[error("the value ends too early")]
    End,
    #[error("the number does not fit into an int")]
    Int,
    #[error("the number does not fit into a long")]
    Long,
    #[error("a boolean must be 0 or 1")]
    Boolean,
    #[error("the length is negative")]
    Length,
    #[error("the string is not valid UTF-8")]
    Utf8,
    #[error("the enum has no symbol with this index")]
    Symbol,
    #[error("the union has no branch with this index")]
    Branch,
    #[error("a block does not have the size that it declares")]
    BlockSize,
}

/// A scalar, or the start of a value that has others in it.
#[derive(Clone, Copy, Debug)]
pub enum Value<'s, 'b> {
    /// It takes no byte.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An int or a long.
    Integer(i64),
    /// A float.
    Float(f32),
    /// A double.
    Double(f64),
    /// A string. Only a strict reader has checked that it is UTF-8.
    String(&'b [u8]),
    /// Bytes with a length.
    Bytes(&'b [u8]),
    /// As many bytes as the type says.
    Fixed(&'b [u8]),
    /// The symbol of an enum.
    Symbol(&'s str),
    /// The value of this branch of a union follows.
    Branch {
        /// The position of the branch.
        index: usize,
        /// All branches.
        branches: &'s [TypeId],
    },
    /// Items of this type follow. [`Reader::next_item`] precedes each.
    Array(TypeId),
    /// Entries follow in the same way: a [`Reader::string`], and a value of this type.
    Map(TypeId),
    /// The value of each field follows.
    Record(&'s [Field]),
}

/// How far an array or a map is read. It begins as the default.
#[derive(Default)]
pub struct Items {
    left_in_block: u64,
    /// How many bytes are left after the block, if it declares its size.
    rest_after_block: Option<i64>,
}

impl Items {
    /// How many further items the current block declares.
    pub const fn left_in_block(&self) -> u64 {
        self.left_in_block
    }
}

/// Takes values from the front of some bytes.
///
/// A strict reader refuses all that some library would refuse or misread. Otherwise it takes what lenient libraries take: an int of
/// 64 bits, any byte as a boolean, and a block with a wrong size.
pub struct Reader<'s, 'b, const IS_STRICT: bool> {
    schema: &'s Schema,
    rest: &'b [u8],
}

impl<'s, 'b, const IS_STRICT: bool> Reader<'s, 'b, IS_STRICT> {
    /// A reader of these bytes.
    pub const fn new(schema: &'s Schema, bytes: &'b [u8]) -> Self {
        Self { schema, rest: bytes }
    }

    /// The bytes that are not read yet.
    pub const fn rest(&self) -> &'b [u8] {
        self.rest
    }

    /// Reads a scalar, or the start of another value. It is inlined, so that the caller's `match` merges with this one.
    #[expect(clippy::inline_always)]
    #[inline(always)]
    pub fn value(&mut self, id: TypeId) -> Result<Value<'s, 'b>, Malformed> {
        let schema = self.schema;
        Ok(match &schema[id].kind {
            Type::Null => Value::Null,
            Type::Boolean => match self.array::<1>()? {
                [2..=u8::MAX] if IS_STRICT => return Err(Malformed::Boolean),
                [byte] => Value::Boolean(byte != 0),
            },
            Type::Int => Value::Integer(self.int()?),
            Type::Long => Value::Integer(self.long()?),
            Type::Float => Value::Float(f32::from_le_bytes(self.array()?)),
            Type::Double => Value::Double(f64::from_le_bytes(self.array()?)),
            Type::String => Value::String(self.string()?),
            Type::Bytes => Value::Bytes(self.bytes()?),
            Type::Fixed(size) => Value::Fixed(self.take(*size)?),
            Type::Enum { symbols, .. } => {
                Value::Symbol(&symbols[self.index(symbols.len(), Malformed::Symbol)?])
            }
            Type::Union(branches) => {
                Value::Branch { index: self.index(branches.len(), Malformed::Branch)?, branches }
            }
            Type::Array(of) => Value::Array(*of),
            Type::Map(of) => Value::Map(*of),
            Type::Record(fields) => Value::Record(fields),
        })
    }

    /// Whether an array or a map has a further item. The caller then reads that item.
    #[inline]
    pub fn next_item(&mut self, items: &mut Items) -> Result<bool, Malformed> {
        if items.left_in_block == 0 {
            // A library that skips the field trusts the size.
            if IS_STRICT && items.rest_after_block.is_some_and(|it| it != self.rest.len() as i64) {
                return Err(Malformed::BlockSize);
            }
            let count = self.long()?;
            if count == 0 {
                return Ok(false);
            }
            let size = if count < 0 { Some(self.long()?) } else { None };
            items.rest_after_block = size.map(|size| (self.rest.len() as i64).saturating_sub(size));
            items.left_in_block = count.unsigned_abs();
        }
        items.left_in_block -= 1;
        Ok(true)
    }

    /// A string, such as the key of a map's entry. Only a strict reader checks that it is UTF-8.
    #[inline]
    pub fn string(&mut self) -> Result<&'b [u8], Malformed> {
        let bytes = self.bytes()?;
        if IS_STRICT && !bytes.is_ascii() && str::from_utf8(bytes).is_err() {
            return Err(Malformed::Utf8);
        }
        Ok(bytes)
    }

    #[inline]
    fn bytes(&mut self) -> Result<&'b [u8], Malformed> {
        let len = usize::try_from(self.long()?).map_err(|_| Malformed::Length)?;
        self.take(len)
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&'b [u8], Malformed> {
        self.rest.split_off(..len).ok_or(Malformed::End)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let array;
        (array, self.rest) = self.rest.split_first_chunk().ok_or(Malformed::End)?;
        Ok(*array)
    }

    #[inline]
    fn index(&mut self, count: usize, too_large: Malformed) -> Result<usize, Malformed> {
        usize::try_from(self.int()?).ok().filter(|index| *index < count).ok_or(too_large)
    }

    #[inline]
    fn int(&mut self) -> Result<i64, Malformed> {
        self.number::<32>(Malformed::Int)
    }

    #[inline]
    fn long(&mut self) -> Result<i64, Malformed> {
        self.number::<64>(Malformed::Long)
    }

    /// A strict reader refuses the bits that a library would drop.
    #[inline]
    fn number<const BITS: u32>(&mut self, too_large: Malformed) -> Result<i64, Malformed> {
        if !IS_STRICT {
            return signed(&mut self.rest).ok_or(Malformed::End);
        }
        let mut raw = 0;
        let mut shift = 0;
        let mut rest = self.rest;
        loop {
            let byte = *rest.split_off_first().ok_or(Malformed::End)?;
            if shift + 7 > BITS && byte >> (BITS - shift) != 0 {
                return Err(too_large);
            }
            raw |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                self.rest = rest;
                return Ok(unzigzag(raw));
            }
            shift += 7;
        }
    }
}
