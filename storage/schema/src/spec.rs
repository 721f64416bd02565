//! What a declaration says of a field, and how the tagged fields at a struct's end are written.

use crate::reader::{DecodeError, Problem, Reader};
use crate::{Encoding, Field, Writer, varint};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A version that no message reaches: "never flexible", "no upper end".
pub const NEVER: i16 = i16::MAX;

/// A field's versions and kind. Built in the declaration's brackets: `[since(2).tag(1)]`.
#[derive(Clone, Copy, Debug)]
pub struct FieldSpec {
    /// `Struct.field`, for errors.
    name: &'static str,
    first: i16,
    last: i16,
    nullable_first: i16,
    ignorable: bool,
    is_long_text: bool,
    tag: Option<u32>,
}

impl FieldSpec {
    /// In every version, with a place of its own, nullable (where its type can be null) in all.
    pub const fn named(name: &'static str) -> Self {
        Self {
            name,
            first: 0,
            last: NEVER,
            nullable_first: 0,
            ignorable: false,
            is_long_text: false,
            tag: None,
        }
    }

    /// From this version on.
    #[must_use]
    pub const fn since(self, first: i16) -> Self {
        Self { first, ..self }
    }

    /// Up to and including this version.
    #[must_use]
    pub const fn until(self, last: i16) -> Self {
        Self { last, ..self }
    }

    /// May be null from this version on only.
    #[must_use]
    pub const fn nullable_since(self, nullable_first: i16) -> Self {
        Self { nullable_first, ..self }
    }

    /// A value that the version has no place for is left out; otherwise it is an error.
    #[must_use]
    pub const fn ignorable(self) -> Self {
        Self { ignorable: true, ..self }
    }

    /// A string that does not count for [`Limits::repeated_bytes`](crate::Limits::repeated_bytes).
    #[must_use]
    pub const fn long_text(self) -> Self {
        Self { is_long_text: true, ..self }
    }

    /// A tagged field: written only where it differs from its default.
    #[must_use]
    pub const fn tag(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }

    /// Whether `version` has this field.
    #[inline]
    pub const fn exists_in(&self, version: i16) -> bool {
        self.first <= version && version <= self.last
    }

    /// Whether `version` has this field among the untagged ones.
    #[inline]
    pub const fn is_placed_in(&self, version: i16) -> bool {
        self.tag.is_none() && self.exists_in(version)
    }

    /// Whether a value other than the default matters in a version that does not have the field among the untagged ones.
    pub const fn is_compared(&self) -> bool {
        self.tag.is_some() || (!self.ignorable && (self.first > 0 || self.last < NEVER))
    }

    /// The tag's number.
    pub const fn tag_number(&self) -> Option<u32> {
        self.tag
    }

    #[inline]
    fn refuses(&self, value: &impl Field, version: i16) -> bool {
        self.nullable_first > 0 && version < self.nullable_first && value.is_null()
    }

    /// Appends the field.
    #[inline]
    pub fn write(
        &self,
        value: &impl Field,
        encoding: Encoding,
        out: &mut Writer,
    ) -> Result<(), EncodeError> {
        if self.refuses(value, encoding.version) {
            return Err(EncodeError::Null { field: self.name, version: encoding.version });
        }
        value.write(encoding, out)
    }

    /// Adds a value other than the default to the tagged fields. Without a tag in this version, it is left out or refused.
    #[cold]
    pub fn write_tagged(
        &self,
        value: &impl Field,
        encoding: Encoding,
        tags: &mut Vec<(u32, Vec<u8>)>,
    ) -> Result<(), EncodeError> {
        let version = encoding.version;
        match self.tag.filter(|_| encoding.flexible && self.exists_in(version)) {
            Some(tag) => {
                let mut out = Writer::default();
                self.write(value, encoding, &mut out)?;
                tags.push((tag, out.into_vec()));
                Ok(())
            }
            None if self.ignorable => Ok(()),
            None => Err(EncodeError::FieldNotInVersion { field: self.name, version }),
        }
    }

    /// Reads the field.
    #[inline]
    pub fn read<T: Field>(
        &self,
        encoding: Encoding,
        reader: &mut Reader<'_>,
    ) -> Result<T, DecodeError> {
        if let Some(tag) = self.tag.filter(|_| !self.exists_in(encoding.version)) {
            return Err(Problem::ForeignTag(tag).into());
        }
        let name_bytes = reader.name_bytes;
        let value = T::read(encoding, reader).map_err(|error| error.within(self.name))?;
        if self.is_long_text {
            reader.name_bytes = name_bytes;
        }
        if self.refuses(&value, encoding.version) {
            return Err(DecodeError { place: self.name, problem: Problem::Null });
        }
        Ok(value)
    }

    /// Replaces `field` by an example, if `version` has the field.
    pub fn example<T: Field>(&self, field: &mut T, version: i16, draw: &mut dyn FnMut() -> u64) {
        let value = self.exists_in(version).then(|| T::example(version, draw));
        if let Some(value) = value.filter(|value| !self.refuses(value, version)) {
            *field = value;
        }
    }
}

/// Tagged fields that the declaration does not have: kept, and written back as they came.
///
/// Each struct of a message has this field, and nearly all have no such tags. `None` is small, and quick to drop.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UnknownTags(Option<Box<[(u32, Bytes)]>>);

impl From<Vec<(u32, Bytes)>> for UnknownTags {
    fn from(tags: Vec<(u32, Bytes)>) -> Self {
        Self((!tags.is_empty()).then(|| tags.into()))
    }
}

impl UnknownTags {
    /// All tags with their values.
    #[inline]
    pub fn all(&self) -> &[(u32, Bytes)] {
        self.0.as_deref().unwrap_or_default()
    }

    /// The value of a tag.
    #[inline]
    pub fn get(&self, tag: u32) -> Option<&Bytes> {
        self.all().iter().rfind(|(other, _)| *other == tag).map(|(_, value)| value)
    }

    /// Sets the value of a tag.
    pub fn insert(&mut self, tag: u32, value: Bytes) {
        let others = self.0.take().into_iter().flatten().filter(|(other, _)| *other != tag);
        self.0 = Some(others.chain([(tag, value)]).collect());
    }
}

/// Writes the tagged fields: count, then tag, length and bytes of each, the lowest tag first.
#[inline]
pub fn write_tags(known: Vec<(u32, Vec<u8>)>, unknown: &UnknownTags, out: &mut Writer) {
    if known.is_empty() && unknown.0.is_none() {
        out.put(&[0]);
    } else {
        write_each_tag(known, unknown, out);
    }
}

fn write_each_tag(mut known: Vec<(u32, Vec<u8>)>, unknown: &UnknownTags, out: &mut Writer) {
    known.extend(unknown.all().iter().map(|(tag, value)| (*tag, value.to_vec())));
    known.sort_by_key(|(tag, _)| *tag);
    varint::write(known.len() as u32, &mut out.bytes);
    for (tag, value) in known {
        varint::write(tag, &mut out.bytes);
        varint::write(value.len() as u32, &mut out.bytes);
        out.put(&value);
    }
}

/// Reads the value of a tag that it knows, and says whether it did.
type KnownTags<'a> = dyn FnMut(u32, &mut Reader<'_>) -> Result<bool, DecodeError> + 'a;

/// Reads the tagged fields, and returns those that `known` does not take.
#[inline]
pub fn read_tags(
    reader: &mut Reader<'_>,
    known: &mut KnownTags<'_>,
) -> Result<UnknownTags, DecodeError> {
    if reader.take_no_tags() { Ok(UnknownTags::default()) } else { read_each_tag(reader, known) }
}

fn read_each_tag(
    reader: &mut Reader<'_>,
    known: &mut KnownTags<'_>,
) -> Result<UnknownTags, DecodeError> {
    let count = reader.varint()?;
    let mut unknown = Vec::new();
    reader.read_part(reader.rest(), |fields| fields.count(count, 1))?;
    for _ in 0..count {
        let tag = reader.varint()?;
        let len = reader.varint()?;
        let bytes = reader.take(len as usize)?;
        let (is_known, left) =
            reader.read_part(bytes, |value| (known(tag, value), value.remaining()));
        if !is_known? {
            unknown.push((tag, Bytes::copy_from_slice(bytes)));
        } else if left > 0 {
            return Err(Problem::TagTooLong(left).into());
        }
    }
    unknown.sort_by_key(|(tag, _)| *tag);
    Ok(unknown.into())
}

/// A message that cannot be written in the version asked for.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EncodeError {
    /// The version is outside the declared range.
    #[error("{name} has no version {version}")]
    UnknownVersion {
        /// The message.
        name: &'static str,
        /// The version asked for.
        version: i16,
    },
    /// A field holds a value that would be lost: this version has no place for it.
    #[error("{field} cannot be told in version {version}")]
    FieldNotInVersion {
        /// The field.
        field: &'static str,
        /// The version asked for.
        version: i16,
    },
    /// A field is null where the version does not allow it.
    #[error("{field} must not be null in version {version}")]
    Null {
        /// The field.
        field: &'static str,
        /// The version asked for.
        version: i16,
    },
    /// A string of more than 32,767 bytes in an old, inflexible version, or 2 GiB of anything.
    #[error("a value of {len} bytes or elements is too long for its length field")]
    TooLong {
        /// Its length.
        len: usize,
    },
}
