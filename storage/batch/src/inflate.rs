//! Inflates record arrays piece by piece.
//!
//! Separate because it is the only place that hands outside bytes to decompressors. Invariants: memory
//! grows with what a decompressor really produced, never with what a frame declares; and what
//! [`check_readable`] accepts, Kafka's Java consumer can read.

use bytes::Bytes;
use flate2::{Decompress, FlushDecompress, Status};
use zstd::zstd_safe::{
    DCtx, InBuffer, OutBuffer, find_frame_compressed_size, get_frame_content_size,
};

use crate::codecs::{Codecs, Output};
use crate::compress::{Limits, SNAPPY_RATIO_MAX, XERIAL_HEADER, XERIAL_NAME_LEN};
use crate::error::BatchError;
use crate::header::Codec;
use crate::lz4;
use crate::stored::Strictness;

/// Bytes that one call of [`Inflater::read`] makes at most, about. LZ4 and snappy go by blocks.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
/// A zstd frame that fits these bytes is inflated by one call, without a window of its own to copy from.
const WHOLE_BYTES_MAX: usize = 4 << 20;
/// A size that a zstd frame declares is believed up to these bytes, however little arrived.
const BELIEVED_BYTES: usize = 64 << 10;
/// The first room for a decoder has this many bytes for each compressed byte.
pub(crate) const USUAL_RATIO: usize = 8;
/// If the room was too small for a whole block or frame, the next attempt gets this multiple of it.
pub(crate) const ROOM_GROWTH: usize = 4;

/// A compressed record array on its way out.
pub(crate) struct Inflater {
    decoder: Decoder,
    limits: Limits,
    strictness: Strictness,
    made: usize,
}

enum Decoder {
    Gzip { member: Decompress, rest: Bytes },
    Snappy { rest: Bytes, framed: bool },
    Lz4(lz4::Frame),
    ZstdWhole { data: Bytes, bytes_max: usize },
    Zstd { context: DCtx<'static>, data: Bytes, at: usize },
}

/// How far a decoder has come.
pub(crate) enum Progress {
    More,
    End,
    /// The array has ended with this fault, which Kafka's readers ignore.
    FlawedEnd(BatchError),
}

impl Inflater {
    /// Begins to inflate `data`; `codec` is not `None`.
    pub(crate) fn new(
        codec: Codec,
        data: Bytes,
        limits: &Limits,
        strictness: Strictness,
    ) -> Result<Self, BatchError> {
        let decoder = match codec {
            Codec::None => unreachable!("an uncompressed array is read where it lies"),
            Codec::Gzip => Decoder::Gzip { member: gzip_member(), rest: data },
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
        Ok(Self { decoder, limits: *limits, strictness, made: 0 })
    }

    /// Appends the next bytes to the output of `codecs`. Returns whether there may be more.
    pub(crate) fn read(&mut self, codecs: &mut Codecs) -> Result<bool, BatchError> {
        let limit = self.limits.batch_bytes_max;
        // One byte beyond the limit shows that the array exceeds it.
        let piece_bytes = PIECE_BYTES.min((limit - self.made).saturating_add(1));
        let out = &mut codecs.output;
        let before = out.len();
        let progress = match &mut self.decoder {
            Decoder::Gzip { member, rest } => {
                let wanted = rest.len().saturating_mul(USUAL_RATIO).max(self.made).max(1);
                let (made, progress) = gunzip(member, rest, out.room(wanted, piece_bytes))?;
                out.advance(made);
                progress
            }
            Decoder::Snappy { rest, framed } => {
                unsnappy(rest, *framed, self.limits.record_bytes_max.min(limit), out)?
            }
            Decoder::Lz4(frame) => frame.read(out)?,
            Decoder::ZstdWhole { data, bytes_max } => {
                let context = codecs.zstd_decoder.get_or_insert_with(DCtx::create);
                if unzstd_whole(context, data, *bytes_max, out)? {
                    Progress::End
                } else if *bytes_max == limit {
                    return Err(BatchError::Bomb { limit });
                } else {
                    // This context is not kept, because it gets a window.
                    self.decoder =
                        Decoder::Zstd { context: DCtx::create(), data: data.clone(), at: 0 };
                    Progress::More
                }
            }
            Decoder::Zstd { context, data, at } => {
                let room = out.room(piece_bytes, piece_bytes);
                let (made, progress) = unzstd_piece(context, data, at, room)?;
                out.advance(made);
                progress
            }
        };
        self.made += out.len() - before;
        match (progress, self.strictness) {
            _ if self.made > limit => Err(BatchError::Bomb { limit }),
            (Progress::More, _) => Ok(true),
            (Progress::End, _) | (Progress::FlawedEnd(_), Strictness::Stored) => Ok(false),
            (Progress::FlawedEnd(fault), Strictness::Produced) => Err(fault),
        }
    }
}

const GZIP_BAD: BatchError = BatchError::Compression(Codec::Gzip, "not a gzip stream, or cut");
/// The first bytes of a member: the magic number, and the method deflate (RFC 1952).
const GZIP_START: [u8; 3] = [0x1f, 0x8b, 8];

fn gzip_member() -> Decompress {
    const WINDOW_BITS: u8 = 15;
    Decompress::new_gzip(WINDOW_BITS)
}

/// Fills `room`, or inflates up to the end of a member. Returns the bytes that it has made.
fn gunzip(
    member: &mut Decompress,
    rest: &mut Bytes,
    room: &mut [u8],
) -> Result<(usize, Progress), BatchError> {
    let taken_before = member.total_in();
    let made_before = member.total_out();
    // `Finish` saves the copy into the window if the member ends in this call.
    let status = member.decompress(rest, room, FlushDecompress::Finish).map_err(|_| GZIP_BAD)?;
    *rest = rest.slice((member.total_in() - taken_before) as usize..);
    let made = (member.total_out() - made_before) as usize;
    let progress = match status {
        Status::StreamEnd if rest.is_empty() => Progress::End,
        Status::StreamEnd if rest.starts_with(&GZIP_START) => {
            *member = gzip_member();
            Progress::More
        }
        Status::StreamEnd => Progress::FlawedEnd(GZIP_BAD),
        Status::Ok | Status::BufError if made == room.len() => Progress::More,
        Status::Ok | Status::BufError => return Err(GZIP_BAD),
    };
    Ok((made, progress))
}

const SNAPPY_CUT: BatchError = BatchError::Compression(Codec::Snappy, "the framing is cut");
const SNAPPY_BAD: BatchError = BatchError::Compression(Codec::Snappy, "not a snappy block");

/// The next block of snappy-java's framing; or the only one, as librdkafka and franz-go write it.
fn unsnappy(
    rest: &mut Bytes,
    framed: bool,
    block_bytes_max: usize,
    out: &mut Output,
) -> Result<Progress, BatchError> {
    if !framed {
        unsnappy_block(rest, block_bytes_max, out)?;
        return Ok(Progress::End);
    }
    // Streams may follow each other, each with its header.
    while rest.starts_with(&XERIAL_HEADER[..XERIAL_NAME_LEN]) {
        if rest.len() < XERIAL_HEADER.len() {
            return Err(SNAPPY_CUT);
        }
        *rest = rest.slice(XERIAL_HEADER.len()..);
    }
    if rest.is_empty() {
        return Ok(Progress::End);
    }
    let Some((len, after)) = rest.split_first_chunk() else {
        return Ok(Progress::FlawedEnd(SNAPPY_CUT));
    };
    // CVE-2023-34455: the length is only a claim. Negative ones are above any length here.
    let len = u32::from_be_bytes(*len) as usize;
    let (block, after) = after.split_at_checked(len).ok_or(SNAPPY_CUT)?;
    unsnappy_block(block, block_bytes_max, out)?;
    *rest = rest.slice_ref(after);
    Ok(Progress::More)
}

fn unsnappy_block(block: &[u8], bytes_max: usize, out: &mut Output) -> Result<(), BatchError> {
    let len = snap::raw::decompress_len(block).map_err(|_| SNAPPY_BAD)?;
    if len > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(SNAPPY_BAD); // No block of this size makes that much.
    }
    if len > bytes_max {
        return Err(BatchError::Bomb { limit: bytes_max });
    }
    let made = snap::raw::Decoder::new().decompress(block, out.room(len, len));
    out.advance(made.map_err(|_| SNAPPY_BAD)?);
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
fn unzstd_whole(
    context: &mut DCtx<'static>,
    data: &[u8],
    bytes_max: usize,
    out: &mut Output,
) -> Result<bool, BatchError> {
    assert!(out.is_empty(), "a whole array comes first");
    let declared = get_frame_content_size(data).map_err(|_| ZSTD_BAD)?;
    let declared = declared.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let first = declared.unwrap_or(data.len().saturating_mul(USUAL_RATIO));
    // A declared size beyond what arrived times a fair ratio has to be earned step by step too.
    let fair = data.len().saturating_mul(USUAL_RATIO * ROOM_GROWTH).max(BELIEVED_BYTES);
    let mut wanted = first.clamp(1, fair);
    loop {
        let room = out.room(wanted, bytes_max);
        match context.decompress(room, data) {
            Ok(made) => {
                out.advance(made);
                return Ok(true);
            }
            Err(code) if code.wrapping_neg() != ZSTD_TOO_SMALL => return Err(zstd_error(code)),
            Err(_) if room.len() == bytes_max => return Ok(false),
            Err(_) => wanted = room.len().saturating_mul(ROOM_GROWTH),
        }
    }
}

/// Fills `room`, or inflates up to the end of `data`. Returns the bytes that it has made.
fn unzstd_piece(
    context: &mut DCtx<'static>,
    data: &[u8],
    at: &mut usize,
    room: &mut [u8],
) -> Result<(usize, Progress), BatchError> {
    let mut input = InBuffer { src: data, pos: *at };
    let mut output = OutBuffer::around(room);
    loop {
        let left = context.decompress_stream(&mut output, &mut input).map_err(zstd_error)?;
        *at = input.pos;
        if input.pos == data.len() && left == 0 {
            return Ok((output.pos(), Progress::End));
        }
        if output.pos() == output.capacity() {
            return Ok((output.pos(), Progress::More));
        }
        if input.pos == data.len() {
            return Err(ZSTD_BAD); // It wants more, and there is no more.
        }
    }
}

/// `ZSTD_error_memory_allocation`. zstd promises not to renumber the codes below 100.
const ZSTD_NO_MEMORY: usize = 64;
/// `ZSTD_error_dstSize_tooSmall`.
const ZSTD_TOO_SMALL: usize = 70;

const fn zstd_error(code: usize) -> BatchError {
    if code.wrapping_neg() == ZSTD_NO_MEMORY { BatchError::NoMemory } else { ZSTD_BAD }
}
