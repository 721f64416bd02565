//! Encodes and decodes Kafka's messages and records, from one declaration of each.
//!
//! Metadata records, coordinator records, requests and responses all have the same encoding
//! (KIP-482 for the flexible versions). So they share one decoder, which is the one place that
//! checks a peer's lengths and counts. [`schema!`] declares a message, and implements the trait
//! [`Message`] for it.
//!
//! ```
//! flowstone_schema::schema! {
//!     /// One partition of a topic.
//!     message PartitionRecord = 3, versions 0..=2, flexible 0 {
//!         /// The partition's index.
//!         partition_id: i32 = -1,
//!         /// Brokers that hold it, the preferred leader first.
//!         replicas: Vec<i32>,
//!         /// Brokers that may become leader besides the in-sync ones.
//!         eligible: Option<Vec<i32>> [since(2).tag(1)],
//!     }
//! }
//! use flowstone_schema::Message;
//! let record = PartitionRecord { partition_id: 7, ..PartitionRecord::default() };
//! let mut bytes = Vec::new();
//! record.encode(2, &mut bytes).unwrap();
//! assert_eq!(bytes, [0, 0, 0, 7, 1, 0]); // Index; no replicas (length + 1); no tagged fields.
//! assert_eq!(PartitionRecord::decode(2, &bytes).unwrap(), record);
//! ```
//!
//! Pure. Invariant: the decoder never allocates more elements than the received bytes could encode.

#![no_std]

extern crate alloc;

pub mod extensions;
mod field;
mod macros;
mod reader;
mod spec;
mod text;
pub mod varint;
mod view;
mod writer;

pub use field::{Encoding, Field, Nullable};
pub use reader::{DecodeError, Limits, Problem, Reader};
pub use spec::{EncodeError, FieldSpec, NEVER, UnknownTags, read_tags, write_tags};
pub use text::StrBytes;
pub use view::View;
pub use writer::Writer;

use alloc::vec::Vec;
use bytes::Bytes;

/// A type of message or record, in every version of it.
pub trait Message: Field + Default {
    /// Kafka's name.
    const NAME: &'static str;
    /// The API key, or the record's type; -1 for data that travels without one.
    const KEY: i16;
    /// Oldest version that can be read and written.
    const VERSION_MIN: i16;
    /// Newest version that can be read and written.
    const VERSION_MAX: i16;
    /// First version in the compact notation with tagged fields (KIP-482). [`NEVER`] if no version
    /// has it.
    const FLEXIBLE_SINCE: i16;

    /// Appends this message in `version`. On an error `out` holds part of it.
    fn encode(&self, version: i16, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let mut writer = Writer::new(core::mem::take(out));
        let result = self.encode_to(version, &mut writer);
        *out = writer.into_vec();
        result
    }

    /// As `encode`, but without copying long byte fields.
    fn encode_to(&self, version: i16, out: &mut Writer) -> Result<(), EncodeError> {
        if !(Self::VERSION_MIN..=Self::VERSION_MAX).contains(&version) {
            return Err(EncodeError::UnknownVersion { name: Self::NAME, version });
        }
        self.write(Encoding::of::<Self>(version), out)
    }

    /// Encodes this message in `version` into a new vector.
    fn to_vec(&self, version: i16) -> Result<Vec<u8>, EncodeError> {
        let mut out = Vec::new();
        self.encode(version, &mut out)?;
        Ok(out)
    }

    /// Reads a message that fills `bytes` to the end.
    fn decode(version: i16, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let message = Self::decode_from(version, &mut reader)?;
        reader.finish(Self::NAME)?;
        Ok(message)
    }

    /// As `decode`, but the message's byte fields share the memory of `bytes`.
    fn decode_sharing(version: i16, bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::sharing(bytes);
        let message = Self::decode_from(version, &mut reader)?;
        reader.finish(Self::NAME)?;
        Ok(message)
    }

    /// Reads a message and leaves what follows it.
    fn decode_from(version: i16, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if !(Self::VERSION_MIN..=Self::VERSION_MAX).contains(&version) {
            return Err(DecodeError {
                place: Self::NAME,
                problem: Problem::UnknownVersion(version),
            });
        }
        Self::read(Encoding::of::<Self>(version), reader).map_err(|e| e.within(Self::NAME))
    }
}

/// A request, and the message that answers it. Both have the same versions.
pub trait Request: Message {
    /// The type of the response.
    type Response: Message;
}

/// Says which message answers each request.
#[macro_export]
macro_rules! answered {
    ($($request:ident by $response:ident),+ $(,)?) => { $(
        impl $crate::Request for $request {
            type Response = $response;
        }
    )+ };
}

/// Items that the macro's expansion needs. They are not for other use.
#[doc(hidden)]
pub mod __private {
    pub use alloc::vec::Vec;
}
