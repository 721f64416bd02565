//! LZ4 frames: any that liblz4 writes are read, and those of Kafka's Java client are written.
//!
//! Our own framing around `lz4_flex`'s blocks, because a frame reader must not take memory by the
//! block size that the frame declares (4 MiB for 15 bytes), and must know a cut frame.
//! Format: <https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md>.

use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hasher;
use lz4_flex::block::{DecompressError, decompress_into, decompress_into_with_dict};
use twox_hash::XxHash32;

use crate::codecs::Output;
use crate::error::BatchError;
use crate::header::Codec;
use crate::inflate::{Progress, ROOM_GROWTH, USUAL_RATIO};

const MAGIC: u32 = 0x184D_2204;
pub(crate) const BLOCK_BYTES: usize = 64 << 10; // What the Java client writes.
const UNCOMPRESSED: u32 = 1 << 31;
/// Linked blocks refer back at most this far.
const WINDOW_BYTES: usize = 64 << 10;

const VERSION_MASK: u8 = 0b1100_0000;
const VERSION: u8 = 0b0100_0000;
const INDEPENDENT: u8 = 0b0010_0000;
const BLOCK_CHECKSUM: u8 = 0b0001_0000;
const CONTENT_SIZE: u8 = 0b0000_1000;
const CONTENT_CHECKSUM: u8 = 0b0000_0100;
/// A reserved bit, and dictionaries, which a record batch has no place for.
const UNSUPPORTED: u8 = 0b0000_0011;

/// A frame on its way out, block by block.
pub(crate) struct Frame {
    rest: Bytes,
    flags: u8,
    block_bytes_max: usize,
    content_size: Option<u64>,
    content: XxHash32,
    made: u64,
    /// The end of what was made, where blocks are linked.
    window: Vec<u8>,
}

/// Whether a frame's blocks refer to those before them.
pub(crate) fn has_linked_blocks(data: &[u8]) -> bool {
    data.get(size_of_val(&MAGIC)).is_some_and(|flags| flags & INDEPENDENT == 0)
}

impl Frame {
    pub(crate) fn open(data: &Bytes) -> Result<Self, BatchError> {
        let mut rest = &data[..];
        if take_u32(&mut rest)? != MAGIC {
            return Err(bad("no LZ4 frame"));
        }
        let descriptor = rest;
        let [flags, block_size] = take(&mut rest)?;
        if flags & VERSION_MASK != VERSION || flags & UNSUPPORTED != 0 {
            return Err(bad("a frame of another version or with a dictionary"));
        }
        let block_bytes_max = match block_size {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err(bad("an invalid block size")),
        };
        let content_size = if flags & CONTENT_SIZE == 0 {
            None
        } else {
            Some(u64::from_le_bytes(take(&mut rest)?))
        };
        let descriptor = &descriptor[..descriptor.len() - rest.len()];
        let [checksum] = take(&mut rest)?;
        // Kafka before 0.10 hashed the magic too (KAFKA-3160); v2 batches never had that excuse.
        if checksum != (XxHash32::oneshot(0, descriptor) >> 8) as u8 {
            return Err(bad("the frame descriptor's checksum"));
        }
        Ok(Self {
            rest: data.slice_ref(rest),
            flags,
            block_bytes_max,
            content_size,
            content: XxHash32::with_seed(0),
            made: 0,
            window: Vec::new(),
        })
    }

    /// Appends what the next block makes.
    pub(crate) fn read(&mut self, out: &mut Output) -> Result<Progress, BatchError> {
        let mut rest = &self.rest[..];
        let word = take_u32(&mut rest)?;
        let len = (word & !UNCOMPRESSED) as usize;
        if len == 0 {
            return self.end(rest);
        }
        if len > self.block_bytes_max {
            return Err(bad("a block above the frame's block size"));
        }
        let (block, mut rest) = rest.split_at_checked(len).ok_or(CUT)?;
        if self.flags & BLOCK_CHECKSUM != 0 && take_u32(&mut rest)? != XxHash32::oneshot(0, block) {
            return Err(bad("a block's checksum"));
        }
        let start = out.len();
        let made = if word & UNCOMPRESSED == 0 {
            self.decompress(block, out)?
        } else {
            out.room(len, len).copy_from_slice(block);
            len
        };
        out.advance(made);
        if self.flags & INDEPENDENT == 0 {
            self.window.extend_from_slice(&out[start + made.saturating_sub(WINDOW_BYTES)..]);
            self.window.drain(..self.window.len().saturating_sub(WINDOW_BYTES));
        }
        if self.flags & CONTENT_CHECKSUM != 0 {
            self.content.write(&out[start..]);
        }
        self.made += made as u64;
        self.rest = self.rest.slice_ref(rest);
        Ok(Progress::More)
    }

    /// Decodes a block into the room of `out`, which grows until it fits. Returns the bytes that it has made.
    fn decompress(&self, block: &[u8], out: &mut Output) -> Result<usize, BatchError> {
        let mut wanted = block.len() * USUAL_RATIO;
        loop {
            let room = out.room(wanted, self.block_bytes_max);
            let made = if self.flags & INDEPENDENT == 0 {
                decompress_into_with_dict(block, room, &self.window)
            } else {
                decompress_into(block, room)
            };
            match made {
                Ok(made) => return Ok(made),
                Err(DecompressError::OutputTooSmall { .. })
                    if room.len() < self.block_bytes_max =>
                {
                    wanted = room.len() * ROOM_GROWTH;
                }
                Err(_) => return Err(bad("a block")),
            }
        }
    }

    fn end(&self, mut rest: &[u8]) -> Result<Progress, BatchError> {
        let has_checksum = self.flags & CONTENT_CHECKSUM != 0;
        let fault = if has_checksum && take_u32(&mut rest)? != self.content.finish_32() {
            "the content's checksum"
        } else if self.content_size.is_some_and(|size| size != self.made) {
            "the content size"
        } else if !rest.is_empty() {
            "bytes after the frame"
        } else {
            return Ok(Progress::End);
        };
        Ok(Progress::FlawedEnd(bad(fault)))
    }
}

/// Begins a frame as the Java client writes it: independent blocks of 64 KiB, no checksums but the
/// descriptor's, no content size.
pub(crate) fn begin(out: &mut Vec<u8>) {
    out.extend_from_slice(&MAGIC.to_le_bytes());
    let descriptor = [VERSION | INDEPENDENT, 0x40];
    out.extend_from_slice(&descriptor);
    out.push((XxHash32::oneshot(0, &descriptor) >> 8) as u8);
}

/// The blocks of `data`.
pub(crate) fn blocks(data: &[u8], out: &mut Vec<u8>) {
    use lz4_flex::block::{compress_into, get_maximum_output_size};
    let mut scratch = vec![0; get_maximum_output_size(data.len().min(BLOCK_BYTES))];
    for block in data.chunks(BLOCK_BYTES) {
        match compress_into(block, &mut scratch) {
            Ok(len) if len < block.len() => {
                out.extend_from_slice(&(len as u32).to_le_bytes());
                out.extend_from_slice(&scratch[..len]);
            }
            Ok(_) | Err(_) => {
                out.extend_from_slice(&(block.len() as u32 | UNCOMPRESSED).to_le_bytes());
                out.extend_from_slice(block);
            }
        }
    }
}

/// Ends a frame.
pub(crate) fn end(out: &mut Vec<u8>) {
    out.extend_from_slice(&0u32.to_le_bytes());
}

const CUT: BatchError = BatchError::Compression(Codec::Lz4, "the frame is cut");

const fn bad(what: &'static str) -> BatchError {
    BatchError::Compression(Codec::Lz4, what)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], BatchError> {
    let (taken, after) = rest.split_first_chunk().ok_or(CUT)?;
    *rest = after;
    Ok(*taken)
}

fn take_u32(rest: &mut &[u8]) -> Result<u32, BatchError> {
    take(rest).map(u32::from_le_bytes)
}
