//! Reading from bytes that arrived, and what can be wrong with them.

use crate::varint;
use bytes::Bytes;

/// Bytes not read yet.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// The buffer that `rest` is a part of, where byte fields may share its memory.
    shared: Option<&'a Bytes>,
    limits: Limits,
    /// How much of the limits is used.
    used: Limits,
    /// The longest string so far in this struct and in those around it.
    pub(crate) name_bytes: usize,
}

/// How much one message may contain.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Array elements and tagged fields.
    pub elements: u64,
    /// The sum over all arrays of their count times the longest string before them, in their struct or in one around it.
    pub repeated_bytes: u64,
}

impl Limits {
    /// Only the number of bytes limits the message.
    pub const NONE: Self = Self { elements: u64::MAX, repeated_bytes: u64::MAX };
}

impl<'a> Reader<'a> {
    /// Reads from the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Self {
        let used = Limits { elements: 0, repeated_bytes: 0 };
        Self { rest: bytes, shared: None, limits: Limits::NONE, used, name_bytes: 0 }
    }

    /// Reads from the start of `bytes`. Byte fields share its memory instead of copying.
    pub fn sharing(bytes: &'a Bytes) -> Self {
        Self { shared: Some(bytes), ..Self::new(bytes) }
    }

    /// Refuses the next message if it is beyond these limits.
    #[must_use]
    pub const fn within(self, limits: Limits) -> Self {
        Self { limits, shared: self.shared, ..Self::new(self.rest) }
    }

    /// Counts array elements or tagged fields against the limits, before memory is reserved for them. Each has `len_min` bytes or more.
    #[inline]
    pub(crate) fn count(&mut self, count: u32, len_min: usize) -> Result<(), Problem> {
        let limits = self.limits;
        let remaining = self.rest.len();
        let elements = u64::from(count);
        // An element of no bytes would let a count stand for nothing that arrived: take it for one.
        if elements * len_min.max(1) as u64 > remaining as u64 {
            return Err(Problem::BadCount { count: count.into(), remaining });
        }
        self.used.elements += elements;
        self.used.repeated_bytes += elements * self.name_bytes as u64;
        if self.used.elements > limits.elements {
            return Err(Problem::TooManyElements(limits.elements));
        }
        if self.used.repeated_bytes > limits.repeated_bytes {
            return Err(Problem::LongNames(limits.repeated_bytes));
        }
        Ok(())
    }

    /// Reads from `part` instead of the rest, within the same limits.
    pub(crate) fn read_part<T>(&mut self, part: &'a [u8], read: impl FnOnce(&mut Self) -> T) -> T {
        let mut inner = Self { rest: part, name_bytes: 0, ..*self };
        let value = read(&mut inner);
        self.used = inner.used;
        value
    }

    /// How many bytes are left.
    pub const fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// What is left.
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Takes the next `count` bytes.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(Problem::EndsEarly)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Takes the next `count` bytes, to keep.
    #[inline]
    pub fn take_bytes(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        let taken = self.take(count)?;
        Ok(self.shared.map_or_else(|| Bytes::copy_from_slice(taken), |all| all.slice_ref(taken)))
    }

    /// Takes the next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(Problem::EndsEarly)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// An unsigned variable-length integer.
    #[inline]
    pub fn varint(&mut self) -> Result<u32, DecodeError> {
        let [byte @ ..0x80, rest @ ..] = self.rest else { return self.long_varint() };
        self.rest = rest;
        Ok((*byte).into())
    }

    #[inline(never)]
    fn long_varint(&mut self) -> Result<u32, DecodeError> {
        let (value, len) = varint::read(self.rest).ok_or(Problem::BadVarint)?;
        self.rest = &self.rest[len..];
        Ok(value)
    }

    /// Takes the count of tagged fields if it is 0, as it is in most structs. Returns whether it was.
    #[inline]
    pub const fn take_no_tags(&mut self) -> bool {
        let [0, rest @ ..] = self.rest else { return false };
        self.rest = rest;
        true
    }

    /// Checks that nothing is left.
    pub fn finish(&self, place: &'static str) -> Result<(), DecodeError> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(DecodeError { place, problem: Problem::TrailingBytes(left) }),
        }
    }
}

/// Bytes that are no such message: where reading stopped, and why.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct DecodeError {
    /// The message, or `Struct.field`, that was being read.
    pub place: &'static str,
    /// What is wrong with it.
    pub problem: Problem,
}

impl DecodeError {
    /// Names the place, unless an inner one was named already.
    #[must_use]
    pub fn within(self, place: &'static str) -> Self {
        if self.place.is_empty() { Self { place, ..self } } else { self }
    }
}

impl From<Problem> for DecodeError {
    fn from(problem: Problem) -> Self {
        Self { place: "", problem }
    }
}

/// What can be wrong with bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Problem {
    /// The message has no such version.
    #[error("unknown version {0}")]
    UnknownVersion(i16),
    /// A fixed-size value or a length reaches past the end.
    #[error("the bytes end too early")]
    EndsEarly,
    /// A variable-length integer that does not end, or exceeds 32 bits.
    #[error("a variable-length integer is cut short or too large")]
    BadVarint,
    /// More elements than the bytes left can hold, or fewer than none.
    #[error("a count of {count} elements, but {remaining} bytes are left")]
    BadCount {
        /// The count as read.
        count: i64,
        /// The bytes that were left.
        remaining: usize,
    },
    /// More than [`Limits::elements`].
    #[error("more than {0} array elements and tagged fields")]
    TooManyElements(u64),
    /// More than [`Limits::repeated_bytes`].
    #[error("names that add up to more than {} MiB if they are repeated for each partition or other array element", .0 >> 20)]
    LongNames(u64),
    /// Null where the version does not allow it.
    #[error("null is not allowed here")]
    Null,
    /// A string that is not UTF-8.
    #[error("a string is not UTF-8")]
    NotUtf8,
    /// A tagged field that belongs to other versions.
    #[error("tag {0} does not belong to this version")]
    ForeignTag(u32),
    /// A tagged field that is shorter than the length before it says.
    #[error("{0} bytes are left over in a tagged field")]
    TagTooLong(usize),
    /// The message ended before the bytes did.
    #[error("{0} bytes follow the end")]
    TrailingBytes(usize),
}
