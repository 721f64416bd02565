//! How a record names its schema: an id or a GUID, before the bytes or in a header.

use std::fmt;

use flowstone_batch::Record;

use crate::limits::DEPTH_MAX;
use crate::varint::signed;

/// How a value names its schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SchemaId {
    /// The id in one registry.
    Number(u32),
    /// The same before a key. The subject of the keys may be in another context of the registry, which has its own ids.
    OfKey(u32),
    /// The GUID.
    Guid(u128),
}

impl SchemaId {
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        match bytes.split_off_first()? {
            0 => Some(Self::Number(u32::from_be_bytes(bytes.split_off(..4)?.try_into().ok()?))),
            1 => Some(Self::Guid(u128::from_be_bytes(bytes.split_off(..16)?.try_into().ok()?))),
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(id) | Self::OfKey(id) => id.fmt(f),
            Self::Guid(guid) => f.write_str(&uuid(*guid)),
        }
    }
}

/// A part of a record that may have a schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// `key` or `value`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// Its bytes, unless it is null.
    pub fn of(self, record: &Record) -> Option<&[u8]> {
        if self == Self::Key { record.key.as_deref() } else { record.value.as_deref() }
    }

    /// The name of the header that may have its framing.
    pub const fn header_name(self) -> &'static [u8] {
        match self {
            Self::Key => b"__key_schema_id",
            Self::Value => b"__value_schema_id",
        }
    }

    /// Newer serializers may put the framing into a header, instead of before the bytes. Returns the name and the content.
    pub fn framing_header(self, record: &Record) -> Option<(&[u8], Option<&[u8]>)> {
        let wanted = self.header_name();
        let header = record.headers.iter().filter(|(name, _)| *name == wanted).last();
        header.filter(|(_, content)| content.is_some())
    }

    /// The id in the header, or else at the start of the bytes. Also returns what follows the id there.
    pub fn schema_id(self, record: &Record) -> Option<(SchemaId, &[u8])> {
        let header = self.framing_header(record).and_then(|(_, content)| content);
        let mut rest = header.or(self.of(record))?;
        let id = match SchemaId::read(&mut rest)? {
            SchemaId::Number(id) if self == Self::Key => SchemaId::OfKey(id),
            id => id,
        };
        Some((id, rest))
    }

    /// The encoded value, given the `rest` after the id and the message indexes. `None` if a header has more than those.
    pub fn payload<'a>(self, record: &'a Record, rest: &'a [u8]) -> Option<&'a [u8]> {
        match self.framing_header(record) {
            Some(_) => self.of(record).filter(|_| rest.is_empty()),
            None => Some(rest),
        }
    }
}

/// Reads the indexes that choose a message within a Protobuf schema. An empty list stands for the first message.
pub fn message_indexes(bytes: &mut &[u8]) -> Option<Vec<usize>> {
    let mut next = || usize::try_from(signed(bytes)?).ok();
    match next()? {
        0 => Some(vec![0]),
        count @ 1..=DEPTH_MAX => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}

/// A GUID or a UUID in its usual form, with hyphens.
pub fn uuid(bits: u128) -> String {
    let digits = format!("{bits:032x}");
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
}
