//! Makes the three objects of a segment.

use crate::chunks::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, Chunks, SEAL_BYTES, StoredAs};
use crate::keyring::{Keyring, SegmentKey, WrappedKey};
use crate::manifest::{Indexes, Manifest, SegmentMetadata};
use bytes::Bytes;
use zstd::bulk::Compressor;

/// How a segment is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Encoding {
    /// The size of a chunk. It is brought between [`CHUNK_BYTES_MIN`] and [`CHUNK_BYTES_MAX`].
    pub chunk_bytes: u32,
    /// Whether chunks are compressed with zstd.
    pub compress: bool,
}

/// One upload. It takes the segment in pieces, in their order. Each piece but the last is a multiple of
/// [`Self::alignment`].
///
/// A store needs an object's size before its bytes. So a segment that is compressed passes twice: first through
/// [`Self::measure`], and then through [`Self::encode`].
pub struct Encoder {
    chunks: Chunks,
    key: Option<(SegmentKey, WrappedKey)>,
    compressor: Option<Compressor<'static>>,
}

impl Encoder {
    /// Draws the segment's key, if the keyring has an active pair.
    pub fn new(segment_bytes: u32, encoding: Encoding, keyring: &Keyring) -> Self {
        let chunk_bytes = encoding.chunk_bytes.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        let key = keyring.new_key();
        // The plugin cannot read an empty list of chunk sizes.
        let compress = encoding.compress && segment_bytes > 0;
        let stored = match (compress, &key) {
            (true, _) => StoredAs::Compressed(Vec::new()),
            (false, Some(_)) => StoredAs::Encrypted,
            (false, None) => StoredAs::Plain,
        };
        let compressor = compress.then(|| Compressor::new(ZSTD_LEVEL).expect("the level is valid"));
        Self { chunks: Chunks { chunk_bytes, segment_bytes, stored }, key, compressor }
    }

    /// The size of a chunk, or 1 if the segment is stored as it is.
    pub fn alignment(&self) -> usize {
        self.chunks.alignment() as usize
    }

    /// The size of the `.log` object. `None` while pieces remain to be measured.
    pub fn stored_bytes(&self) -> Option<u64> {
        match &self.chunks.stored {
            StoredAs::Compressed(ends) if ends.len() != self.chunks.count() => None,
            _ => Some(self.chunks.stored_bytes()),
        }
    }

    /// Notes the compressed size of the next piece.
    pub fn measure(&mut self, piece: &[u8]) {
        let (StoredAs::Compressed(ends), Some(zstd)) =
            (&mut self.chunks.stored, &mut self.compressor)
        else {
            return;
        };
        let added = if self.key.is_some() { SEAL_BYTES } else { 0 };
        for chunk in piece.chunks(self.chunks.chunk_bytes as usize) {
            let start = ends.last().copied().unwrap_or(0);
            ends.push(start + compress(zstd, chunk).len() as u32 + added);
        }
    }

    /// The bytes of the `.log` object for a piece. Without compression and encryption, that is the piece itself.
    pub fn encode(&mut self, piece: Bytes) -> Bytes {
        if self.chunks.stored == StoredAs::Plain {
            return piece;
        }
        let chunks = piece.chunks(self.alignment());
        let is_last =
            piece.len() % self.alignment() == self.chunks.segment_bytes as usize % self.alignment();
        assert!(
            is_last || piece.len().is_multiple_of(self.alignment()),
            "a piece has whole chunks"
        );
        let mut out = Vec::with_capacity(piece.len() + chunks.len() * SEAL_BYTES as usize);
        for chunk in chunks {
            let compressed = self.compressor.as_mut().map(|zstd| compress(zstd, chunk));
            self.append(compressed.as_deref().unwrap_or(chunk), &mut out);
        }
        out.into()
    }

    /// The `.indexes` object and the manifest.
    pub fn finish(
        self,
        metadata: SegmentMetadata,
        files: &Indexes<impl AsRef<[u8]>>,
    ) -> (Bytes, Manifest) {
        assert!(self.stored_bytes().is_some(), "the whole segment was measured");
        let mut object = Vec::new();
        let indexes = files.map(|file| {
            let start = object.len() as u64;
            if !file.as_ref().is_empty() {
                self.append(file.as_ref(), &mut object);
            }
            start..object.len() as u64
        });
        let key = self.key.map(|(_, wrapped)| wrapped);
        (object.into(), Manifest { metadata, chunks: self.chunks, indexes, key })
    }

    fn append(&self, chunk: &[u8], out: &mut Vec<u8>) {
        match &self.key {
            Some((key, _)) => key.cipher.seal(&key.context, chunk, out),
            None => out.extend_from_slice(chunk),
        }
    }
}

/// The frame states the chunk's size, which the plugin needs.
fn compress(zstd: &mut Compressor<'_>, chunk: &[u8]) -> Vec<u8> {
    zstd.compress(chunk).expect("zstd compresses any bytes")
}

/// The fastest regular level, because each chunk is compressed twice.
const ZSTD_LEVEL: i32 = 1;
