//! The objects of tiered storage, as Aiven's plugin for Apache Kafka writes and reads them. No I/O.
//!
//! A segment is three objects ([`names`]):
//!
//! 1. `.log` is the segment in [`Chunks`]. Each chunk may be compressed with zstd, and then encrypted with AES-256-GCM.
//! 2. `.indexes` is the segment's [`Indexes`], one after the other. Each may be encrypted.
//! 3. `.rsm-manifest` is the [`Manifest`]. It is written last.
//!
//! An [`Encoder`] makes the objects, and a [`Decoder`] reads them. Each segment has its own key, which the manifest holds
//! under an RSA key of the [`Keyring`].

mod checksums;
mod chunks;
mod decoder;
mod description;
mod encoder;
mod error;
mod json;
mod keyring;
mod manifest;
pub mod names;

pub use chunks::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, Chunks, Span};
pub use decoder::Decoder;
pub use description::TopicDescription;
pub use encoder::{Encoder, Encoding};
pub use error::FormatError;
pub use flowstone_tls::{RsaKeyError, RsaKeyPair};
pub use keyring::{Keyring, KeyringError, WrappedKey};
pub use manifest::{Indexes, MANIFEST_BYTES_MAX, Manifest, SegmentMetadata};
pub use names::{Object, Part, SegmentId, StartMarker};
