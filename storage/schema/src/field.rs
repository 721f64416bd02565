//! How each type of field stands in bytes, in the old notation and the compact one (KIP-482).

use crate::reader::{DecodeError, Problem, Reader};
use crate::spec::EncodeError;
use crate::{Message, StrBytes, View, Writer, varint};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::Uuid;

/// The notation of one version of a message; the structs nested in it follow it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Encoding {
    /// The message's version.
    pub version: i16,
    /// Compact lengths and tagged fields.
    pub flexible: bool,
}

impl Encoding {
    /// The notation of `version` of the message `M`.
    pub const fn of<M: Message>(version: i16) -> Self {
        Self { version, flexible: version >= M::FLEXIBLE_SINCE }
    }
}

/// A value that can stand in a message.
pub trait Field: Sized {
    /// The fewest bytes it takes. Bounds the count of an array before memory is reserved for it.
    fn len_min(encoding: Encoding) -> usize;

    /// Appends it.
    fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError>;

    /// Reads it.
    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Its value, with the names of all fields within it.
    fn view(&self) -> View<'_>;

    /// Whether it is a null, which only some versions allow.
    fn is_null(&self) -> bool {
        false
    }

    /// Some instance that `version` can tell in full, made of `draw`, which gives any 64 bits at a
    /// call: a random source makes random instances, for tests.
    fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self;
}

/// A value that has a notation for null: `Option` of it is a [`Field`].
pub trait Nullable: Field {
    /// The bytes of null, at the fewest.
    fn null_len(encoding: Encoding) -> usize;

    /// Appends null.
    fn write_null(encoding: Encoding, out: &mut Writer);

    /// Appends the value where null could have stood.
    fn write_some(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        self.write(encoding, out)
    }

    /// Reads the value, or null.
    fn read_nullable(
        encoding: Encoding,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError>;
}

impl<T: Nullable> Field for Option<T> {
    #[inline]
    fn len_min(encoding: Encoding) -> usize {
        T::null_len(encoding)
    }

    fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        if let Some(value) = self {
            return value.write_some(encoding, out);
        }
        T::write_null(encoding, out);
        Ok(())
    }

    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        T::read_nullable(encoding, reader)
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }

    fn view(&self) -> View<'_> {
        self.as_ref().map_or(View::Null, T::view)
    }

    fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        (!draw().is_multiple_of(4)).then(|| T::example(version, draw))
    }
}

macro_rules! numbers {
    ($($number:ty as $kind:ident),+) => { $(
        impl Field for $number {
            #[inline]
            fn len_min(_: Encoding) -> usize {
                size_of::<Self>()
            }

            #[inline]
            fn write(&self, _: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
                out.put(&self.to_be_bytes());
                Ok(())
            }

            #[inline]
            fn read(_: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                reader.array().map(Self::from_be_bytes)
            }

            fn view(&self) -> View<'_> {
                View::$kind((*self).into())
            }

            #[allow(clippy::cast_lossless, reason = "one arm of the macro narrows, another does not")]
            fn example(_: i16, draw: &mut dyn FnMut() -> u64) -> Self {
                draw() as Self
            }
        }
    )+ };
}

numbers!(i8 as Integer, i16 as Integer, u16 as Integer, i32 as Integer, u32 as Integer);
numbers!(i64 as Integer, f64 as Float);

impl Field for bool {
    #[inline]
    fn len_min(_: Encoding) -> usize {
        1
    }

    #[inline]
    fn write(&self, _: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        out.put(&[u8::from(*self)]);
        Ok(())
    }

    #[inline]
    fn read(_: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.array().map(|[byte]| byte != 0)
    }

    fn view(&self) -> View<'_> {
        View::Bool(*self)
    }

    fn example(_: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        draw().is_multiple_of(2)
    }
}

impl Field for Uuid {
    #[inline]
    fn len_min(_: Encoding) -> usize {
        16
    }

    #[inline]
    fn write(&self, _: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        out.put(&self.to_bytes());
        Ok(())
    }

    #[inline]
    fn read(_: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.array().map(Self::from_bytes)
    }

    fn view(&self) -> View<'_> {
        View::Uuid(*self)
    }

    fn example(_: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        Self((u128::from(draw()) << 64) | u128::from(draw()))
    }
}

/// How a length stands before the old notation of strings (two bytes), or of bytes and arrays (four).
#[derive(Clone, Copy)]
enum OldLength {
    I16,
    I32,
}

impl OldLength {
    #[inline]
    const fn len(self, encoding: Encoding) -> usize {
        match self {
            _ if encoding.flexible => 1,
            Self::I16 => 2,
            Self::I32 => 4,
        }
    }

    /// `None` is null: -1, or 0 in the compact notation, which writes every other length plus one.
    #[inline]
    fn write(
        self,
        encoding: Encoding,
        len: Option<usize>,
        out: &mut Writer,
    ) -> Result<(), EncodeError> {
        let too_long = |len: Option<usize>| EncodeError::TooLong { len: len.unwrap_or(0) };
        let length = len.map_or(Ok(-1), i32::try_from).map_err(|_| too_long(len))?;
        match self {
            _ if encoding.flexible => {
                varint::write((length as u32).wrapping_add(1), &mut out.bytes);
            }
            Self::I16 => {
                let length = i16::try_from(length).map_err(|_| too_long(len))?;
                out.put(&length.to_be_bytes());
            }
            Self::I32 => out.put(&length.to_be_bytes()),
        }
        Ok(())
    }

    /// The length, or `None` for null.
    #[inline]
    fn read(self, encoding: Encoding, reader: &mut Reader<'_>) -> Result<Option<u32>, DecodeError> {
        if encoding.flexible {
            return Ok(reader.varint()?.checked_sub(1));
        }
        let length = match self {
            Self::I16 => i32::from(i16::from_be_bytes(reader.array()?)),
            Self::I32 => i32::from_be_bytes(reader.array()?),
        };
        if length < -1 {
            let count = length.into();
            let remaining = reader.remaining();
            return Err(Problem::BadCount { count, remaining }.into());
        }
        Ok(u32::try_from(length).ok())
    }
}

/// Most elements of an array, and characters of a string, in an example: small, so that they nest.
const EXAMPLE_LEN_MAX: u64 = 4;

macro_rules! text {
    ($text:ty, $take:ident, $convert:expr) => {
        impl Field for $text {
            #[inline]
            fn len_min(encoding: Encoding) -> usize {
                OldLength::I16.len(encoding)
            }

            fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
                OldLength::I16.write(encoding, Some(self.len()), out)?;
                out.put(self.as_bytes());
                Ok(())
            }

            fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Self::read_nullable(encoding, reader)?.ok_or_else(|| Problem::Null.into())
            }

            fn view(&self) -> View<'_> {
                View::Text(self)
            }

            fn example(_: i16, draw: &mut dyn FnMut() -> u64) -> Self {
                const LETTERS: [char; 8] = ['a', 'Z', '0', '.', '-', '_', 'ä', '界'];
                (0..draw() % EXAMPLE_LEN_MAX)
                    .map(|_| LETTERS[(draw() % 8) as usize])
                    .collect::<String>()
                    .into()
            }
        }

        impl Nullable for $text {
            #[inline]
            fn null_len(encoding: Encoding) -> usize {
                OldLength::I16.len(encoding)
            }

            fn write_null(encoding: Encoding, out: &mut Writer) {
                OldLength::I16.write(encoding, None, out).expect("null has no length");
            }

            fn read_nullable(
                encoding: Encoding,
                reader: &mut Reader<'_>,
            ) -> Result<Option<Self>, DecodeError> {
                let Some(len) = OldLength::I16.read(encoding, reader)? else { return Ok(None) };
                if len == 0 {
                    return Ok(Some(Self::default()));
                }
                reader.name_bytes = reader.name_bytes.max(len as usize);
                let text = $convert(reader.$take(len as usize)?);
                Ok(Some(text.map_err(|_| Problem::NotUtf8)?))
            }
        }
    };
}

text!(String, take, |bytes| str::from_utf8(bytes).map(ToString::to_string));
text!(StrBytes, take_bytes, StrBytes::from_utf8);

impl Field for Bytes {
    #[inline]
    fn len_min(encoding: Encoding) -> usize {
        OldLength::I32.len(encoding)
    }

    fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        if let Some(slices) = out.replacements.next() {
            OldLength::I32.write(encoding, Some(slices.iter().map(Self::len).sum()), out)?;
            out.replaced_at.push(out.written());
            for slice in slices {
                out.share(slice);
            }
        } else {
            OldLength::I32.write(encoding, Some(self.len()), out)?;
            out.share(self.clone());
        }
        Ok(())
    }

    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::read_nullable(encoding, reader)?.ok_or_else(|| Problem::Null.into())
    }

    fn view(&self) -> View<'_> {
        View::Bytes(self)
    }

    fn example(_: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        (0..draw() % EXAMPLE_LEN_MAX).map(|_| draw() as u8).collect()
    }
}

impl Nullable for Bytes {
    #[inline]
    fn null_len(encoding: Encoding) -> usize {
        OldLength::I32.len(encoding)
    }

    fn write_null(encoding: Encoding, out: &mut Writer) {
        assert_eq!(out.replacements.len(), 0, "a byte field that is replaced is not null");
        OldLength::I32.write(encoding, None, out).expect("null has no length");
    }

    /// Copies, unless the reader shares: a record that is kept must not keep the batch that it came in.
    fn read_nullable(
        encoding: Encoding,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError> {
        let Some(len) = OldLength::I32.read(encoding, reader)? else { return Ok(None) };
        reader.take_bytes(len as usize).map(Some)
    }
}

impl<T: Field> Field for Vec<T> {
    #[inline]
    fn len_min(encoding: Encoding) -> usize {
        OldLength::I32.len(encoding)
    }

    fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        OldLength::I32.write(encoding, Some(self.len()), out)?;
        self.iter().try_for_each(|element| element.write(encoding, out))
    }

    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::read_nullable(encoding, reader)?.ok_or_else(|| Problem::Null.into())
    }

    fn view(&self) -> View<'_> {
        View::List(self.iter().map(T::view).collect())
    }

    fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        (0..draw() % EXAMPLE_LEN_MAX).map(|_| T::example(version, draw)).collect()
    }
}

impl<T: Field> Nullable for Vec<T> {
    #[inline]
    fn null_len(encoding: Encoding) -> usize {
        OldLength::I32.len(encoding)
    }

    fn write_null(encoding: Encoding, out: &mut Writer) {
        OldLength::I32.write(encoding, None, out).expect("null has no length");
    }

    fn read_nullable(
        encoding: Encoding,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError> {
        let Some(count) = OldLength::I32.read(encoding, reader)? else { return Ok(None) };
        if count == 0 {
            return Ok(Some(Self::new()));
        }
        reader.count(count, T::len_min(encoding))?;
        let name_bytes = reader.name_bytes;
        let mut elements =
            Self::with_capacity((count as usize).min(RESERVE_BYTES_MAX / size_of::<T>().max(1)));
        for read in 0..count as usize {
            if read == elements.capacity() {
                elements.reserve_exact(count as usize - read);
            }
            elements.push(T::read(encoding, reader)?);
            reader.name_bytes = name_bytes;
        }
        Ok(Some(elements))
    }
}

/// An element in memory may be wider than on the wire, by its ids and its vectors: the rest of an
/// array is reserved only after this much was read, so that one false element early on costs no more.
const RESERVE_BYTES_MAX: usize = 64 * 1024;
