//! How far record arrays may be inflated, and compression: gzip, snappy, LZ4, zstd.

use alloc::boxed::Box;
use alloc::vec::Vec;
// The codecs write to `std::io` traits.
extern crate std;

use self::std::io::Write;

use flate2::write::GzEncoder;

use crate::header::Codec;
use crate::lz4;

/// How far a compressed record array may grow. Kafka has no such limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of all records of a batch. A check never holds them together, so this bounds its time.
    pub batch_bytes_max: usize,
    /// Bytes of one record, and of one block of snappy. A reader holds a record whole, a check does not.
    pub record_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // Java's producer fills batches by their compressed size. With the default max.message.bytes, equal
            // records of 900 bytes reach 400 MB. Of longer ones it splits the batch that is refused. Checking
            // this much takes a thread less than a second.
            batch_bytes_max: 512 << 20,
            record_bytes_max: 128 << 20, // Above socket.request.max.bytes, which uncompressed records obey.
        }
    }
}

impl Codec {
    /// Bytes that `len` compressed ones can become at most, by the codec's format.
    pub(crate) const fn inflated_max(self, len: usize) -> usize {
        let ratio = match self {
            Self::None => 1,
            Self::Snappy => SNAPPY_RATIO_MAX,
            Self::Lz4 => 255,
            Self::Gzip => 1032,
            Self::Zstd => 32 << 10, // 128 KiB of one byte take four.
        };
        len.saturating_mul(ratio)
    }
}

/// A snappy element of three bytes makes at most 64.
pub(crate) const SNAPPY_RATIO_MAX: usize = 22;
/// What snappy-java opens its stream with: name, version 1, readable from version 1.
pub(crate) const XERIAL_HEADER: [u8; 16] = *b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// Bytes of the name, by which a framed stream is told from a raw block.
pub(crate) const XERIAL_NAME_LEN: usize = 8;
/// Bytes that snappy-java compresses at a time.
const XERIAL_BLOCK_BYTES: usize = 32 << 10;

/// Compresses a record array that comes in pieces.
pub(crate) enum Deflater {
    None(Vec<u8>),
    Gzip(GzEncoder<Vec<u8>>),
    Snappy(Box<snap::raw::Encoder>, Vec<u8>),
    Lz4(Vec<u8>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Deflater {
    /// Each piece but the last has a multiple of these bytes, so that blocks are full.
    pub(crate) const PIECE_MULTIPLE: usize = lz4::BLOCK_BYTES;

    /// Will append to `out` what becomes of `bytes` bytes, where that number is known. `level` is by the codec's own scale, `None` for its
    /// default. Snappy has no levels. LZ4's level is not used: only its fast compressor exists here.
    pub(crate) fn new(
        codec: Codec,
        level: Option<i32>,
        bytes: Option<usize>,
        mut out: Vec<u8>,
    ) -> Self {
        match codec {
            Codec::None => Self::None(out),
            Codec::Gzip => {
                // -1 is Kafka's word for the default.
                let level =
                    level.and_then(|level| u32::try_from(level).ok()).filter(|level| *level <= 9);
                let level =
                    level.map_or_else(flate2::Compression::default, flate2::Compression::new);
                Self::Gzip(GzEncoder::new(out, level))
            }
            Codec::Snappy => {
                out.extend_from_slice(&XERIAL_HEADER);
                Self::Snappy(Box::new(snap::raw::Encoder::new()), out)
            }
            Codec::Lz4 => {
                lz4::begin(&mut out);
                Self::Lz4(out)
            }
            Codec::Zstd => {
                let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
                let mut encoder = zstd::Encoder::new(out, level).expect("zstd clamps its level");
                let pledged = bytes.map(|bytes| bytes as u64);
                encoder.set_pledged_src_size(pledged).expect("nothing was written yet");
                Self::Zstd(encoder)
            }
        }
    }

    pub(crate) fn write(&mut self, piece: &[u8]) {
        const TAKES: &str = "a vector takes everything";
        match self {
            Self::None(out) => out.extend_from_slice(piece),
            Self::Gzip(encoder) => encoder.write_all(piece).expect(TAKES),
            Self::Snappy(encoder, out) => {
                for block in piece.chunks(XERIAL_BLOCK_BYTES) {
                    let block = encoder.compress_vec(block).expect("a block is below 4 GiB");
                    out.extend_from_slice(&(block.len() as u32).to_be_bytes());
                    out.extend_from_slice(&block);
                }
            }
            Self::Lz4(out) => lz4::blocks(piece, out),
            Self::Zstd(encoder) => encoder.write_all(piece).expect(TAKES),
        }
    }

    /// Bytes of `out` so far, about.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::None(out) | Self::Snappy(_, out) | Self::Lz4(out) => out.len(),
            Self::Gzip(encoder) => encoder.get_ref().len(),
            Self::Zstd(encoder) => encoder.get_ref().len(),
        }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        match self {
            Self::None(out) | Self::Snappy(_, out) => out,
            Self::Gzip(encoder) => encoder.finish().expect("a vector takes everything"),
            Self::Lz4(mut out) => {
                lz4::end(&mut out);
                out
            }
            Self::Zstd(encoder) => encoder.finish().expect("the pledged bytes were written"),
        }
    }
}
