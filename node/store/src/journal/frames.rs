//! Lays the runs of a group out as frames.

use bytes::Bytes;
use flowstone_log::journal::books::Size;
use flowstone_log::journal::{
    Content, FRAME_ALIGN_BYTES, FRAME_HEAD_BYTES, MARK_BYTES, Mark, Place, Stamp, seal_frame,
    seal_marked_frame,
};
use flowstone_runtime::{Buffer, PAGE_BYTES, SharedBuffer};
use flowstone_types::PartitionId;

use super::Piece;

const _: () = assert!(FRAME_ALIGN_BYTES == PAGE_BYTES, "a frame is whole pages");

/// The size limit of a frame, unless a single run is larger.
const FRAME_BYTES: usize = 1 << 20;
/// The size of a [`FrameBuffer`]. In a larger frame, the padding costs little compared with the
/// copies.
const KEPT_BYTES: usize = 16 << 10;

/// The size of the frames of these pieces.
pub(super) fn framed_size(pieces: &[Piece]) -> Size {
    let mut size = Size::default();
    for pieces in split(pieces) {
        size.frames += 1;
        size.bytes += Layout::of(pieces).all as u64;
    }
    size
}

/// Splits the pieces into one slice for each frame.
pub(super) fn split(mut left: &[Piece]) -> impl Iterator<Item = &[Piece]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let mut count = 0;
        for piece in left {
            let next = piece.head_bytes() + piece.content_bytes();
            if count > 0 && bytes + next > FRAME_BYTES {
                break;
            }
            bytes += next;
            count += 1;
        }
        let (these, rest) = left.split_at(count);
        left = rest;
        (count > 0).then_some(these)
    })
}

/// The end positions of a frame's parts.
struct Layout {
    /// The end of the frame's head, the heads of its entries, and its marks.
    heads: usize,
    /// The end of the small runs, which are copied after the heads. `padded` is that end rounded up
    /// to whole pages.
    copied: usize,
    padded: usize,
    /// The end of the large runs' pages.
    all: usize,
}

impl Layout {
    fn of(pieces: &[Piece]) -> Self {
        let heads: usize = pieces.iter().map(Piece::head_bytes).sum();
        let heads = FRAME_HEAD_BYTES + heads;
        let mut copied = heads;
        let mut pages = 0;
        for Piece { run, is_copied, .. } in pieces {
            if *is_copied {
                copied += run.len();
            } else {
                pages += run.page_bytes();
            }
        }
        let padded = copied.next_multiple_of(PAGE_BYTES);
        Self { heads, copied, padded, all: padded + pages }
    }
}

/// A buffer that is reused for small frames. A small frame is mostly padding, and reuses the zeros
/// of the previous frame.
#[derive(Default)]
pub(super) struct FrameBuffer {
    pages: Option<SharedBuffer>,
    /// From here to the end of its capacity, the buffer has only zeros.
    zeros_from: usize,
}

impl FrameBuffer {
    /// The bytes that `write` appends to an empty buffer, padded with zeros to `padded` bytes.
    fn padded(&mut self, padded: usize, write: impl Fn(&mut Buffer)) -> Bytes {
        if padded <= KEPT_BYTES {
            let pages = self.pages.get_or_insert_with(|| {
                self.zeros_from = KEPT_BYTES;
                SharedBuffer::new(Buffer::with_capacity(KEPT_BYTES))
            });
            let written = pages.change(|buffer| {
                buffer.clear();
                write(buffer);
                let len = buffer.len();
                buffer.extend_with_zeros(self.zeros_from);
                buffer.set_len(padded);
                len
            });
            if let Some(len) = written {
                self.zeros_from = len;
                return pages.slice(0..padded);
            }
        }
        in_new_pages(padded, write)
    }
}

/// The same as [`FrameBuffer::padded`], in memory of its own.
fn in_new_pages(padded: usize, write: impl Fn(&mut Buffer)) -> Bytes {
    let mut buffer = Buffer::with_capacity(padded);
    write(&mut buffer);
    buffer.extend_with_zeros(padded);
    buffer.freeze()
}

/// A frame without entries: one page.
pub(super) fn page_frame(stamp: Stamp, marks: &[(PartitionId, Mark)]) -> Bytes {
    if marks.is_empty() {
        let layout = Layout::of(&[]);
        return in_new_pages(layout.padded, |head| write_head(&[], &layout, stamp, head));
    }
    let frame = flowstone_log::journal::mark_frame(stamp, marks);
    in_new_pages(PAGE_BYTES, |page| page.extend_from_slice(&frame))
}

/// Adds a frame of these pieces, whole pages, to `parts`.
pub(super) fn frame(
    pieces: &[Piece],
    stamp: Stamp,
    kept: &mut FrameBuffer,
    parts: &mut Vec<Bytes>,
) {
    let layout = Layout::of(pieces);
    parts.push(kept.padded(layout.padded, |head| write_head(pieces, &layout, stamp, head)));
    for Piece { run, .. } in pieces.iter().filter(|piece| !piece.is_copied) {
        run.add_pages(run.start, parts);
    }
}

/// Writes the heads of a frame and its small runs into an empty buffer.
fn write_head(pieces: &[Piece], layout: &Layout, stamp: Stamp, head: &mut Buffer) {
    assert!(stamp.settled <= stamp.number, "a frame counts only earlier frames as durable");
    let Layout { heads, copied, padded, all } = *layout;
    head.extend_with_zeros(FRAME_HEAD_BYTES);
    let mut copied_at = heads;
    let mut paged_at = padded;
    for piece in pieces {
        let at = if piece.is_copied {
            copied_at += piece.run.len();
            copied_at - piece.run.len()
        } else {
            let pages_bytes = piece.run.page_bytes();
            paged_at += pages_bytes;
            paged_at - pages_bytes + piece.run.start as usize % PAGE_BYTES
        };
        let bytes = at..at + piece.run.len();
        let end = piece.run.next;
        let content = Content { bytes, checksum: piece.checksum, end };
        piece.place().write_head(&content, |part| head.extend_from_slice(part));
    }
    let has_marks = head.len() < heads;
    if has_marks {
        let mark = |piece: &Piece| Some(piece.missing.mark()?.encode(piece.log.partition));
        pieces.iter().filter_map(mark).for_each(|mark| head.extend_from_slice(&mark));
    }
    for piece in pieces.iter().filter(|piece| piece.is_copied) {
        head.extend_from_slice(piece.run.batches());
    }
    assert_eq!(head.len(), copied, "the frame follows its layout");
    let len = if all > padded { all } else { copied };
    let seal = if has_marks { seal_marked_frame } else { seal_frame };
    seal(&mut head[..heads], len, stamp, pieces.len() as u32);
}

impl Piece {
    /// The size of the piece's entry head and mark.
    fn head_bytes(&self) -> usize {
        self.place().head_bytes() + self.missing.mark().map_or(0, |_| MARK_BYTES)
    }

    /// The size of the piece's run in a frame.
    fn content_bytes(&self) -> usize {
        if self.is_copied { self.run.len() } else { self.run.page_bytes() }
    }

    fn place(&self) -> Place<'_> {
        Place {
            topic_id: self.log.partition.topic,
            topic: &self.log.topic,
            index: self.log.partition.index,
            segment: self.run.segment,
            position: self.run.start,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_frame_has_bytes_of_an_earlier_one() {
        let mut kept = FrameBuffer::default();
        let mut frame = |len: usize| {
            let mut expected = vec![7; len];
            let padded = len.next_multiple_of(PAGE_BYTES);
            let frame = kept.padded(padded, |buffer| buffer.extend_from_slice(&expected));
            expected.resize(padded, 0);
            assert_eq!(frame, expected, "{len} bytes");
            frame
        };
        let address = frame(100).as_ptr();
        for len in [9000, 50, 4097, KEPT_BYTES, 4096, 12_289, 3000] {
            assert_eq!(frame(len).as_ptr(), address);
        }
        assert_ne!(frame(KEPT_BYTES + 1).as_ptr(), address);
        let in_flight = frame(2000);
        assert_ne!(frame(10).as_ptr(), address);
        assert_eq!(in_flight[1999], 7);
        drop(in_flight);
        assert_eq!(frame(20).as_ptr(), address);
    }
}
