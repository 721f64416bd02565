//! Why the objects of a segment cannot be read.

use crate::chunks::CHUNK_BYTES_MAX;
use thiserror::Error;

/// Why the objects of a segment cannot be read. The caller adds the object's name.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FormatError {
    /// The manifest is no JSON of the known version, or contradicts itself.
    #[error("the manifest is damaged or has an unknown format: {0}")]
    Manifest(String),
    /// A chunk is read whole, and one of this size would take too much memory.
    #[error(
        "the segment has compressed or encrypted chunks of {0} bytes, and Flowstone reads at most {CHUNK_BYTES_MAX}; \
         mirror the topic instead"
    )]
    ChunksTooLarge(u32),
    /// The keyring lacks the key pair with this id.
    #[error(
        "the segment is encrypted with the key pair {0:?}; add that pair to rsm.config.encryption.key.pairs"
    )]
    MissingKey(String),
    /// The key pair with this id does not decrypt the segment's key.
    #[error(
        "the key pair {0:?} does not decrypt the segment; restore the key files that this id had at the upload"
    )]
    WrongKey(String),
    /// The store returned more or fewer bytes than the manifest states.
    #[error("the object is damaged: found {found} bytes where the manifest states {expected}")]
    Length {
        /// What the manifest states.
        expected: u64,
        /// What the store returned.
        found: u64,
    },
    /// The chunk or index at this position of its object fails its decryption or decompression.
    #[error("the object is damaged in the chunk at byte {0}")]
    Chunk(u64),
}

/// Fails with a damaged manifest unless the condition holds.
pub(crate) fn require(holds: bool, otherwise: &str) -> Result<(), FormatError> {
    if holds { Ok(()) } else { Err(damaged(otherwise)) }
}

pub(crate) fn damaged(reason: &str) -> FormatError {
    FormatError::Manifest(reason.to_owned())
}
