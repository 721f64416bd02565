//! Lays the runs of a group out as frames.

use bytes::Bytes;
use flowstone_log::journal::{
    Content, FRAME_ALIGN_BYTES, FRAME_HEAD_BYTES, Place, Stamp, seal_frame,
};
use flowstone_runtime::{Buffer, PAGE_BYTES};

use super::Piece;
use crate::tail::Run;

const _: () = assert!(FRAME_ALIGN_BYTES == PAGE_BYTES, "a frame is whole pages");

/// Bytes of a frame, as long as no single run is larger.
const FRAME_BYTES: usize = 1 << 20;
/// A run of that many bytes goes into a frame with its own pages, uncopied; copying a shorter one costs
/// less than writing the rest of its pages.
const PAGED_BYTES_MIN: usize = 8 << 10;

/// The size of the frames of these pieces.
pub(super) fn framed_bytes(pieces: &[Piece]) -> u64 {
    split(pieces).map(|pieces| Layout::of(pieces).all as u64).sum()
}

/// Cuts pieces into frames' worth.
pub(super) fn split(mut left: &[Piece]) -> impl Iterator<Item = &[Piece]> {
    std::iter::from_fn(move || {
        let (mut bytes, mut count) = (0, 0);
        for piece in left {
            let next = piece.place().head_bytes() + piece.run.pages.len();
            if count > 0 && bytes + next > FRAME_BYTES {
                break;
            }
            (bytes, count) = (bytes + next, count + 1);
        }
        let (these, rest) = left.split_at(count);
        left = rest;
        (count > 0).then_some(these)
    })
}

/// Where in a frame its parts end.
struct Layout {
    /// The frame's head and those of its entries.
    heads: usize,
    /// The small runs, copied behind them; and that, in whole pages.
    copied: usize,
    padded: usize,
    /// The pages of the large runs.
    all: usize,
}

impl Layout {
    fn of(pieces: &[Piece]) -> Self {
        let heads: usize = pieces.iter().map(|piece| piece.place().head_bytes()).sum();
        let heads = FRAME_HEAD_BYTES + heads;
        let (mut copied, mut pages) = (heads, 0);
        for Piece { run, .. } in pieces {
            if run.len() < PAGED_BYTES_MIN {
                copied += run.len();
            } else {
                pages += run.pages.len();
            }
        }
        let padded = copied.next_multiple_of(PAGE_BYTES);
        Self { heads, copied, padded, all: padded + pages }
    }
}

/// Adds a frame of these pieces, whole pages, to `parts`.
pub(super) fn frame(pieces: &[Piece], stamp: Stamp, parts: &mut Vec<Bytes>) {
    let Layout { heads, copied, padded, all } = Layout::of(pieces);
    let mut head = Buffer::with_capacity(padded);
    head.extend_with_zeros(FRAME_HEAD_BYTES);
    let (mut copied_at, mut paged_at) = (heads, padded);
    for piece in pieces {
        let Run { start, pages_at, pages, .. } = &piece.run;
        let at = if piece.run.len() < PAGED_BYTES_MIN {
            copied_at += piece.run.len();
            copied_at - piece.run.len()
        } else {
            paged_at += pages.len();
            paged_at - pages.len() + (start - pages_at) as usize
        };
        let (bytes, end) = (at..at + piece.run.len(), piece.run.next);
        let content = Content { bytes, checksum: piece.checksum, end };
        piece.place().write_head(&content, |part| head.extend_from_slice(part));
    }
    let runs = || pieces.iter().map(|piece| &piece.run);
    for run in runs().filter(|run| run.len() < PAGED_BYTES_MIN) {
        head.extend_from_slice(run.batches());
    }
    head.extend_with_zeros(padded);
    seal_frame(
        &mut head[..heads],
        if all > padded { all } else { copied },
        stamp,
        pieces.len() as u32,
    );
    parts.push(head.freeze());
    parts.extend(runs().filter(|run| run.len() >= PAGED_BYTES_MIN).map(|run| run.pages.clone()));
}

impl Piece {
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
