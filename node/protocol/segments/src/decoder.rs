//! Reads the `.log` and `.indexes` objects of a segment.
//!
//! The encryption does not bind a chunk to its position, and a plain chunk has no checksum. So a reader also checks the
//! checksums and offsets of the batches.

use crate::chunks::{Chunks, Span};
use crate::error::FormatError;
use crate::keyring::{Keyring, SegmentKey};
use crate::manifest::Manifest;
use bytes::Bytes;
use std::io::Cursor;
use std::ops::Range;
use zstd::bulk::Decompressor;

/// Decrypts and decompresses parts of one segment, on any thread.
pub struct Decoder {
    chunks: Chunks,
    key: Option<SegmentKey>,
}

impl Decoder {
    /// Decrypts the segment's key. RSA needs milliseconds for that, so a shard offloads the call and keeps the result.
    pub fn new(manifest: &Manifest, keyring: &Keyring) -> Result<Self, FormatError> {
        let key = manifest.key.as_ref().map(|key| keyring.open(key)).transpose()?;
        Ok(Self { chunks: manifest.chunks.clone(), key })
    }

    /// Whether decoding returns the stored bytes themselves.
    pub fn is_plain(&self) -> bool {
        self.key.is_none() && !self.chunks.is_compressed()
    }

    /// The bytes at `span.segment`, from the bytes at `span.stored`. Allocates the result, and one stored chunk.
    pub fn decode(&self, span: &Span, stored: Bytes) -> Result<Bytes, FormatError> {
        check_length(&span.stored, &stored)?;
        if self.is_plain() {
            return Ok(stored);
        }
        if length(&span.segment) / ZSTD_RATIO_MAX > stored.len() {
            return Err(FormatError::Chunk(span.stored.start));
        }
        let mut zstd = self.chunks.is_compressed().then(Decompressor::default);
        let mut out = Vec::with_capacity(length(&span.segment));
        let mut rest = &stored[..];
        for chunk in self.chunks.each(span.segment.clone()) {
            let bytes = rest.split_off(..length(&chunk.stored)).expect("the length was checked");
            let end = out.len() + length(&chunk.segment);
            if self.append(bytes, zstd.as_mut(), &mut out).is_none() || out.len() != end {
                return Err(FormatError::Chunk(chunk.stored.start));
            }
        }
        Ok(out.into())
    }

    /// One index, from the bytes at its `range` of the `.indexes` object.
    pub fn index(&self, range: &Range<u64>, stored: Bytes) -> Result<Bytes, FormatError> {
        check_length(range, &stored)?;
        let Some(key) = self.key.as_ref().filter(|_| !stored.is_empty()) else { return Ok(stored) };
        let index = key.cipher.open(&key.context, &stored);
        index.map(Bytes::from).ok_or(FormatError::Chunk(range.start))
    }

    fn append(
        &self,
        chunk: &[u8],
        zstd: Option<&mut Decompressor<'_>>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let decrypted = match &self.key {
            Some(key) if zstd.is_none() => return key.cipher.open_into(&key.context, chunk, out),
            Some(key) => Some(key.cipher.open(&key.context, chunk)?),
            None => None,
        };
        // zstd writes into the spare capacity, and fails if it needs more.
        let start = out.len() as u64;
        let mut end = Cursor::new(out);
        end.set_position(start);
        zstd?.decompress_to_buffer(decrypted.as_deref().unwrap_or(chunk), &mut end).ok().map(drop)
    }
}

fn length(range: &Range<u64>) -> usize {
    (range.end - range.start) as usize
}

fn check_length(range: &Range<u64>, stored: &[u8]) -> Result<(), FormatError> {
    let expected = range.end - range.start;
    let found = stored.len() as u64;
    if found == expected { Ok(()) } else { Err(FormatError::Length { expected, found }) }
}

/// A block of zstd has at least 4 bytes, and yields at most 128 KiB.
const ZSTD_RATIO_MAX: usize = 32 << 10;
