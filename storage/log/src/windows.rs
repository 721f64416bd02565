//! Batches in several windows of bytes that follow each other. A batch or its header may span windows.

use core::ops::Range;

use flowstone_batch::{BatchHeader, HEADER_LEN};

/// The positions and the header of each batch. The windows must have whole batches that were checked.
pub fn headers(
    mut windows: &[impl AsRef<[u8]>],
) -> impl Iterator<Item = (Range<usize>, BatchHeader)> {
    let mut passed = 0;
    let mut position = 0;
    core::iter::from_fn(move || {
        while position - passed >= windows.first()?.as_ref().len() {
            passed += windows.split_off_first()?.as_ref().len();
        }
        let header =
            header_at(windows, position - passed).and_then(|raw| BatchHeader::parse(&raw).ok());
        let start = position;
        let header = header.expect("the batches were checked");
        position += header.total_len();
        Some((start..position, header))
    })
}

/// The bytes of a batch header at `position` of `windows`, if they are all there.
pub fn header_at(windows: &[impl AsRef<[u8]>], position: usize) -> Option<[u8; HEADER_LEN]> {
    let mut raw = [0; HEADER_LEN];
    let mut len = 0;
    for part in within(windows, position..position + HEADER_LEN) {
        raw[len..][..part.len()].copy_from_slice(part);
        len += part.len();
    }
    (len == HEADER_LEN).then_some(raw)
}

/// The parts of `windows` that lie at `positions`.
pub fn within(
    windows: &[impl AsRef<[u8]>],
    positions: Range<usize>,
) -> impl Iterator<Item = &[u8]> {
    windows.iter().map(AsRef::as_ref).scan(0, move |start, window| {
        if *start >= positions.end {
            return None;
        }
        let at = |position: usize| position.saturating_sub(*start).min(window.len());
        let part = &window[at(positions.start)..at(positions.end)];
        *start += window.len();
        Some(part)
    })
}
