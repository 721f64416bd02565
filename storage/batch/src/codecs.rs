//! The buffer and the contexts of the codecs, which a caller may keep from one batch to the next.
//!
//! A new context costs more than the decoding of a small batch, and a new buffer must be cleared first.

use alloc::vec;
use alloc::vec::Vec;
use core::ops::Deref;
use core::{fmt, mem};

use zstd::zstd_safe::{CCtx, DCtx, compress_bound};

/// A larger buffer is freed after its batch.
const KEPT_BUFFER_BYTES_MAX: usize = 512 << 10;
/// A larger compressor is freed after its batch. The default level of zstd needs less for 256 KiB of records.
const KEPT_COMPRESSOR_BYTES_MAX: usize = 2 << 20;

/// The memory that the codecs work in. It is empty until the first batch needs it.
#[derive(Default)]
pub struct Codecs {
    pub(crate) output: Output,
    pub(crate) zstd_decoder: Option<DCtx<'static>>,
    pub(crate) zstd_encoder: ZstdEncoder,
}

impl Codecs {
    /// The bytes that it holds. Between batches, they are below 3 MiB.
    pub fn bytes(&self) -> usize {
        let decoder = self.zstd_decoder.as_ref().map_or(0, DCtx::sizeof);
        self.output.bytes.capacity() + decoder + self.zstd_encoder.bytes()
    }

    /// Frees what an unusual batch has made large.
    pub(crate) fn trim(&mut self) {
        if self.output.bytes.capacity() > KEPT_BUFFER_BYTES_MAX {
            self.output = Output::default();
        }
        if self.zstd_encoder.bytes() > KEPT_COMPRESSOR_BYTES_MAX {
            self.zstd_encoder = ZstdEncoder::default();
        }
    }
}

impl fmt::Debug for Codecs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Codecs").field("bytes", &self.bytes()).finish()
    }
}

/// Compresses whole record arrays with zstd.
#[derive(Default)]
pub(crate) struct ZstdEncoder(Option<CCtx<'static>>);

impl ZstdEncoder {
    /// One frame with `array`. `None` is the default level.
    pub(crate) fn compress(&mut self, array: &[u8], level: Option<i32>) -> Vec<u8> {
        let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
        let mut frame = Vec::with_capacity(compress_bound(array.len()));
        let context = self.0.get_or_insert_with(CCtx::create);
        context.compress(&mut frame, array, level).expect("the bound has room for any frame");
        frame
    }

    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, CCtx::sizeof)
    }
}

/// Inflated bytes, and room behind them. The room keeps its old content, so it is cleared only when it grows.
#[derive(Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    len: usize,
}

impl Output {
    /// Room for a decoder: at least `wanted` bytes, and more if they exist. It has at most `bytes_max`.
    pub(crate) fn room(&mut self, wanted: usize, bytes_max: usize) -> &mut [u8] {
        let end = self.len + wanted.min(bytes_max);
        if end > self.bytes.len() && self.len == 0 {
            self.bytes = Vec::new(); // The old buffer is freed first.
            self.bytes = vec![0; end];
        } else if end > self.bytes.len() {
            self.bytes.resize(end, 0);
        }
        let room = &mut self.bytes[self.len..];
        let len = room.len().min(bytes_max);
        &mut room[..len]
    }

    /// Notes that a decoder has filled the first `bytes` of the room.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.len += bytes;
        assert!(self.len <= self.bytes.len());
    }

    pub(crate) const fn clear(&mut self) {
        self.len = 0;
    }

    pub(crate) fn remove_front(&mut self, bytes: usize) {
        if bytes > 0 {
            self.bytes.copy_within(bytes..self.len, 0);
            self.len -= bytes;
        }
    }

    /// Gives away the first `bytes`, together with their buffer.
    pub(crate) fn take_front(&mut self, bytes: usize) -> Vec<u8> {
        let rest = self[bytes..].to_vec();
        self.len = rest.len();
        let mut front = mem::replace(&mut self.bytes, rest);
        front.truncate(bytes);
        front.shrink_to_fit();
        front
    }
}

impl Deref for Output {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}
