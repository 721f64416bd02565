//! Inflates record arrays piece by piece.
//!
//! Separate because it is the only place that hands outside bytes to decompressors. Invariants: memory
//! grows with what a decompressor really produced, never with what a frame declares; and what
//! [`check_readable`] accepts, Kafka's Java consumer can read.

use alloc::vec::Vec;
// The decoder of gzip reads from `std::io` traits.
extern crate std;

use self::std::io::{Cursor, Read};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use zstd::zstd_safe::{
    DCtx, InBuffer, OutBuffer, find_frame_compressed_size, get_frame_content_size,
};

use crate::compress::{Limits, SNAPPY_RATIO_MAX, XERIAL_HEADER, XERIAL_NAME_LEN};
use crate::error::BatchError;
use crate::header::Codec;
use crate::lz4;

/// Bytes that one call of [`Inflater::read`] makes, about. LZ4 and snappy go by blocks.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
/// A zstd frame that fits these bytes is inflated by one call, without a window of its own to copy from.
const WHOLE_BYTES_MAX: usize = 4 << 20;
/// What a buffer has room for at first, however little arrived.
const FIRST_BYTES: usize = 64 << 10;

/// A compressed record array on its way out.
pub(crate) struct Inflater {
    decoder: Decoder,
    limits: Limits,
    made: usize,
}

enum Decoder {
    Gzip(MultiGzDecoder<Cursor<Bytes>>),
    Snappy { rest: Bytes, framed: bool },
    Lz4(lz4::Frame),
    ZstdWhole { data: Bytes, bytes_max: usize },
    Zstd { context: DCtx<'static>, data: Bytes, at: usize },
}

impl Inflater {
    /// Begins to inflate `data`; `codec` is not `None`.
    pub(crate) fn new(codec: Codec, data: Bytes, limits: &Limits) -> Result<Self, BatchError> {
        let decoder = match codec {
            Codec::None => unreachable!("an uncompressed array is read where it lies"),
            Codec::Gzip => Decoder::Gzip(MultiGzDecoder::new(Cursor::new(data))),
            Codec::Snappy => Decoder::Snappy {
                framed: data.starts_with(&XERIAL_HEADER[..XERIAL_NAME_LEN]),
                rest: data,
            },
            Codec::Lz4 => Decoder::Lz4(lz4::Frame::open(&data)?),
            Codec::Zstd => {
                let bytes_max = if zstd_window_bytes(&data)? > ZSTD_WINDOW_BYTES_MAX {
                    limits.record_bytes_max // The streaming decoder would refuse it.
                } else {
                    WHOLE_BYTES_MAX
                };
                Decoder::ZstdWhole { data, bytes_max: bytes_max.min(limits.batch_bytes_max) }
            }
        };
        Ok(Self { decoder, limits: *limits, made: 0 })
    }

    /// Appends the next bytes to `out`. Returns whether there may be more.
    pub(crate) fn read(&mut self, out: &mut Vec<u8>) -> Result<bool, BatchError> {
        let before = out.len();
        let more = match &mut self.decoder {
            Decoder::Gzip(decoder) => {
                let piece = decoder.by_ref().take(PIECE_BYTES as u64).read_to_end(out);
                piece.map_err(|_| {
                    BatchError::Compression(Codec::Gzip, "not a gzip stream, or cut")
                })? == PIECE_BYTES
            }
            Decoder::Snappy { rest, framed } => {
                unsnappy(rest, *framed, self.limits.record_bytes_max, out)?
            }
            Decoder::Lz4(frame) => frame.read(out)?,
            Decoder::ZstdWhole { data, bytes_max } => {
                if !unzstd_whole(data, *bytes_max, out)? {
                    let context = DCtx::create();
                    let data = data.clone();
                    self.decoder = Decoder::Zstd { context, data, at: 0 };
                    return self.read(out);
                }
                false
            }
            Decoder::Zstd { context, data, at } => unzstd_piece(context, data, at, out)?,
        };
        self.made += out.len() - before;
        if self.made > self.limits.batch_bytes_max {
            return Err(BatchError::Bomb { limit: self.limits.batch_bytes_max });
        }
        Ok(more)
    }
}

const SNAPPY_CUT: BatchError = BatchError::Compression(Codec::Snappy, "the framing is cut");
const SNAPPY_BAD: BatchError = BatchError::Compression(Codec::Snappy, "not a snappy block");

/// The next block of snappy-java's framing; or the only one, as librdkafka and franz-go write it.
fn unsnappy(
    rest: &mut Bytes,
    framed: bool,
    block_bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<bool, BatchError> {
    if !framed {
        unsnappy_block(rest, block_bytes_max, out)?;
        return Ok(false);
    }
    // Streams may follow each other, each with its header.
    while rest.starts_with(&XERIAL_HEADER[..XERIAL_NAME_LEN]) {
        if rest.len() < XERIAL_HEADER.len() {
            return Err(SNAPPY_CUT);
        }
        *rest = rest.slice(XERIAL_HEADER.len()..);
    }
    if rest.is_empty() {
        return Ok(false);
    }
    let (len, after) = rest.split_first_chunk().ok_or(SNAPPY_CUT)?;
    // CVE-2023-34455: the length is only a claim. Negative ones are above any length here.
    let len = u32::from_be_bytes(*len) as usize;
    let (block, after) = after.split_at_checked(len).ok_or(SNAPPY_CUT)?;
    unsnappy_block(block, block_bytes_max, out)?;
    *rest = rest.slice_ref(after);
    Ok(true)
}

fn unsnappy_block(block: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<(), BatchError> {
    let len = snap::raw::decompress_len(block).map_err(|_| SNAPPY_BAD)?;
    if len > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(SNAPPY_BAD); // No block of this size makes that much.
    }
    if len > bytes_max {
        return Err(BatchError::Bomb { limit: bytes_max });
    }
    let start = out.len();
    out.resize(start + len, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..]).map_err(|_| SNAPPY_BAD)?;
    Ok(())
}

const ZSTD_BAD: BatchError = BatchError::Compression(Codec::Zstd, "not a zstd frame, or cut");

/// What zstd's own streaming decoder allows by default, and so every consumer.
const ZSTD_WINDOW_BYTES_MAX: u64 = 1 << 27;

/// Refuses what the formats allow and Kafka's clients cannot read. Only a produce asks: what a log holds is read.
pub(crate) fn check_readable(codec: Codec, data: &[u8]) -> Result<(), BatchError> {
    let fault = match codec {
        Codec::Lz4 if lz4::has_linked_blocks(data) => {
            "its blocks depend on each other, which Kafka's clients cannot read"
        }
        Codec::Zstd if zstd_window_bytes(data)? > ZSTD_WINDOW_BYTES_MAX => "a window above 128 MiB",
        Codec::None | Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd => return Ok(()),
    };
    Err(BatchError::Compression(codec, fault))
}

/// Bytes of its own output that a decompressor of `data` keeps, because what follows may refer to them.
/// [`check_readable`] refuses more than 128 MiB.
pub(crate) fn window_bytes(codec: Codec, data: &[u8]) -> usize {
    match codec {
        Codec::Zstd => zstd_window_bytes(data).unwrap_or(0).min(ZSTD_WINDOW_BYTES_MAX) as usize,
        Codec::None | Codec::Gzip | Codec::Snappy | Codec::Lz4 => 0, // 64 KiB at most.
    }
}

/// The largest window of the frames.
fn zstd_window_bytes(mut data: &[u8]) -> Result<u64, BatchError> {
    const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
    const SINGLE_SEGMENT: u8 = 0x20; // Then there is no window byte: the content is the window.
    const WINDOW_LOG_MIN: u8 = 10;
    let mut largest = 0;
    while !data.is_empty() {
        if let Some([descriptor, window]) = data.strip_prefix(&MAGIC).and_then(<[u8]>::first_chunk)
        {
            largest = largest.max(if descriptor & SINGLE_SEGMENT == 0 {
                let base = 1_u64 << (WINDOW_LOG_MIN + (window >> 3));
                base + base / 8 * u64::from(window & 7)
            } else {
                get_frame_content_size(data).map_err(|_| ZSTD_BAD)?.unwrap_or(0)
            });
        }
        let frame = find_frame_compressed_size(data).map_err(|_| ZSTD_BAD)?;
        data = data.get(frame..).ok_or(ZSTD_BAD)?;
    }
    Ok(largest)
}

/// All at once into a buffer that grows until it fits, while it is small: a streaming decoder copies all
/// that it makes. Returns whether it fitted.
fn unzstd_whole(data: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<bool, BatchError> {
    /// `ZSTD_error_dstSize_tooSmall`, which zstd promises not to renumber.
    const TOO_SMALL: usize = 70;
    assert!(out.is_empty(), "a whole array comes first");
    let declared = get_frame_content_size(data).map_err(|_| ZSTD_BAD)?;
    let declared = declared.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let first = declared.unwrap_or(data.len().saturating_mul(8));
    // A declared size beyond what arrived times a fair ratio has to be earned step by step too.
    let fair = data.len().saturating_mul(32).max(FIRST_BYTES);
    let mut room = first.clamp(1, fair).min(bytes_max);
    let mut context = DCtx::create();
    loop {
        *out = Vec::new(); // Not both at once, and nothing to copy.
        out.reserve_exact(room);
        match context.decompress(out, data) {
            Ok(_) => return Ok(true),
            Err(code) if code.wrapping_neg() == TOO_SMALL && room < bytes_max => {
                room = room.saturating_mul(4).min(bytes_max);
            }
            Err(code) if code.wrapping_neg() == TOO_SMALL => {
                *out = Vec::new();
                return Ok(false);
            }
            Err(_) => return Err(ZSTD_BAD),
        }
    }
}

fn unzstd_piece(
    context: &mut DCtx<'static>,
    data: &[u8],
    at: &mut usize,
    out: &mut Vec<u8>,
) -> Result<bool, BatchError> {
    out.reserve(PIECE_BYTES);
    let start = out.len();
    let mut input = InBuffer { src: data, pos: *at };
    let mut output = OutBuffer::around_pos(out, start);
    loop {
        let left = context.decompress_stream(&mut output, &mut input).map_err(|_| ZSTD_BAD)?;
        *at = input.pos;
        if input.pos == data.len() && left == 0 {
            return Ok(false);
        }
        if output.pos() == output.capacity() {
            return Ok(true);
        }
        if input.pos == data.len() {
            return Err(ZSTD_BAD); // It wants more, and there is no more.
        }
    }
}
