//! The journals of a log directory: what their frames bring, and the batches that a segment lacks until the node
//! stops cleanly or starts again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_log::journal::{Contents, FRAME_HEAD_BYTES, Frame, Next, Walk, frame_len};
use flowstone_log::names;
use flowstone_types::{Offset, Uuid};
use serde_json::json;

use super::Report;

/// A piece of a segment, where it stands in a journal.
pub(super) struct Piece {
    position: u64,
    file: PathBuf,
    at: u64,
    len: usize,
}

/// Pieces by their topic, partition, segment, and the position behind them. Topics go by their id: a journal may still
/// have pieces of a deleted topic with the same name.
pub(super) type Pieces = BTreeMap<(Uuid, i32, Offset, u64), Piece>;

/// The whole pieces of all journals of a log directory.
pub(super) fn pieces(dir: &Path) -> io::Result<Pieces> {
    let mut pieces = Pieces::new();
    for entry in fs::read_dir(dir)? {
        let file = entry?.path();
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if !name.starts_with(names::JOURNAL) {
            continue;
        }
        for (frame_at, frame) in read(&file)?.frames {
            for entry in frame.entries.into_iter().filter(|entry| entry.is_whole) {
                let at = frame_at + entry.bytes.start as u64;
                let len = entry.bytes.len();
                let end = entry.position + len as u64;
                let piece = Piece { position: entry.position, file: file.clone(), at, len };
                pieces.insert((entry.topic_id, entry.index, entry.segment, end), piece);
            }
        }
    }
    Ok(pieces)
}

/// The bytes of a segment from `position` on, as far as one piece has them.
pub(super) fn behind(
    pieces: &Pieces,
    (topic, index): (Uuid, i32),
    segment: Offset,
    position: u64,
) -> io::Result<Option<Bytes>> {
    let ending_at = |end| (topic, index, segment, end);
    let later = pieces.range(ending_at(position + 1)..=ending_at(u64::MAX));
    let piece = later.map(|(_, piece)| piece).find(|piece| piece.position <= position);
    let Some(piece) = piece else { return Ok(None) };
    let skipped = position - piece.position;
    let mut bytes = vec![0; piece.len - skipped as usize];
    File::open(&piece.file)?.read_exact_at(&mut bytes, piece.at + skipped)?;
    Ok(Some(bytes.into()))
}

/// The frames of one file, as a start after a crash would take them.
fn read(path: &Path) -> io::Result<Contents> {
    let file = File::open(path)?;
    let mut walk = Walk::default();
    loop {
        match walk.found(frame(&file, walk.at())?) {
            Next::Read => {}
            Next::Look if look_behind(&file, &mut walk)? => {}
            Next::Look => return Ok(walk.end()),
        }
    }
}

fn look_behind(file: &File, walk: &mut Walk) -> io::Result<bool> {
    for at in walk.places_behind(file.metadata()?.len()) {
        if let Some(frame) = frame(file, at)?
            && walk.behind(at, frame)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn frame(file: &File, at: u64) -> io::Result<Option<Frame>> {
    let mut head = [0; FRAME_HEAD_BYTES];
    let Some(len) = read_at(file, &mut head, at)?.then(|| frame_len(&head)).flatten() else {
        return Ok(None);
    };
    let mut bytes = vec![0; len];
    Ok(if read_at(file, &mut bytes, at)? { Frame::parse(&bytes) } else { None })
}

/// Fills the buffer; `false` where the file ends before.
fn read_at(file: &File, buffer: &mut [u8], at: u64) -> io::Result<bool> {
    match file.read_exact_at(buffer, at) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        other => other.map(|()| true),
    }
}

impl Report<'_> {
    /// A journal's file: the pieces of segments that it brings.
    pub(super) fn journal(&mut self, path: &Path) -> anyhow::Result<()> {
        let Contents { frames, lost } = read(path)?;
        self.begin(path, "journal", &format!("{} frames", frames.len()))?;
        for (at, entry) in
            frames.iter().flat_map(|(at, frame)| frame.entries.iter().map(move |e| (at, e)))
        {
            let segment = names::partition_dir(&entry.topic, entry.index);
            let bytes = entry.bytes.len();
            let end = entry.end.map(|end| end.0);
            let up_to = end.map_or_else(String::new, |end| format!(", offsets below {end}"));
            let line = format!(
                "{segment}: {bytes} bytes at {} of the segment at offset {}{up_to}",
                entry.position, entry.segment
            );
            let object = json!({
                "frame_position": at, "topic": entry.topic, "partition": entry.index,
                "segment": entry.segment.0, "position": entry.position, "bytes": bytes, "end_offset": end,
            });
            self.tell(path, &line, object)?;
            if !entry.is_whole {
                self.damage(path, &format!("position {at}: these bytes are not what was written"))?;
            }
        }
        if let Some(at) = lost {
            self.damage(
                path,
                &format!("position {at}: a frame that was on stable storage is gone"),
            )?;
        }
        Ok(())
    }
}
