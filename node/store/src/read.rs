//! Reading: the newest batches from memory, older ones from disk. Only whole batches with a correct checksum are served.

use std::cell::Cell;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_log::scheduling::Class;
use flowstone_log::windows::headers;
use flowstone_log::writer::QueuedBatch;
use flowstone_log::{Activity, Cut, CutEnd, Located, OffsetIndex, OnDisk, Wanted, cut, old_format};
use flowstone_runtime::{Boxed, Buffer, PAGE_BYTES, now};
use flowstone_types::{Instant, Offset};

use crate::error::{Action, ReadError, StorageError};
use crate::log::{Log, LogState, OpenLog};
use crate::read_cache::{Need, Window};

/// The smallest and the largest first read from disk. A smaller read would cost as much, and a
/// larger one is made in pieces (`ahead.rs`). A single batch may need more.
pub(crate) const READ_BYTES_MIN: usize = 64 << 10;
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

/// Damage is logged at most once per log in this time, because a consumer asks for a corrupt batch
/// again and again.
const DAMAGE_TOLD_EVERY: Duration = Duration::from_mins(1);

/// Limits the log lines about the damage of one log.
#[derive(Default)]
pub(crate) struct DamageLines {
    told: Cell<Option<Instant>>,
    left_out: Cell<u64>,
}

impl DamageLines {
    /// Calls `write` with the number of lines left out since the last one. If that was too recent,
    /// only counts this line as left out.
    pub fn tell(&self, write: impl FnOnce(u64)) {
        let now = now();
        if self.told.get().is_some_and(|told| now.since(told) < DAMAGE_TOLD_EVERY) {
            self.left_out.set(self.left_out.get() + 1);
            return;
        }
        self.told.set(Some(now));
        write(self.left_out.take());
    }
}

/// The result of a read: whole batches, in order. A part may hold many batches, and a batch may
/// span parts.
#[derive(Clone, Debug)]
pub struct ReadOut {
    /// The bytes.
    pub parts: Vec<Bytes>,
    /// The total length of `parts`.
    pub bytes: usize,
    /// The offset after the last batch. Without batches, it is the requested offset, or the end of
    /// the read if only a gap is left.
    pub next: Offset,
    /// The size of the buffers that the parts keep in memory. The cache and other reads may share them.
    pub held_bytes: usize,
    /// If there is no batch because the first one is larger than the limit: its size. Otherwise 0.
    pub left_out: usize,
    /// Whether a batch has no records. Compaction leaves such batches.
    pub has_empty_batch: bool,
}

impl ReadOut {
    pub(crate) fn of(parts: Vec<Bytes>, next: Offset, held_bytes: usize) -> Self {
        let bytes = parts.iter().map(Bytes::len).sum();
        Self { parts, bytes, next, held_bytes, left_out: 0, has_empty_batch: false }
    }

    /// A result without batches.
    pub fn nothing(from: Offset) -> Self {
        Self::of(Vec::new(), from, 0)
    }

    /// Adds the batches that were found, if there are any. `slice` takes them from their buffer,
    /// which has `memory` bytes.
    pub(crate) fn push(
        &mut self,
        found: &Cut,
        memory: usize,
        slice: impl FnOnce(Range<usize>) -> Bytes,
    ) {
        if self.bytes == 0 {
            self.left_out = found.left_out;
        }
        if !found.range.is_empty() {
            self.held_bytes += memory;
            self.parts.push(slice(found.range.clone()));
            self.bytes += found.range.len();
            self.next = found.next;
            self.has_empty_batch |= found.has_empty_batch;
        }
    }

    /// All batches in one slice, for callers that parse them. Several parts are copied.
    #[must_use]
    pub fn joined(mut self) -> Bytes {
        if self.parts.len() == 1 { self.parts.remove(0) } else { self.parts.concat().into() }
    }
}

/// Where to look on disk.
struct SegmentPosition {
    base: Offset,
    /// Bytes of the segment that are written.
    limit: u64,
    next: Option<Offset>,
    /// The offsets that the batches from `position` to `limit` may have.
    offsets: Range<Offset>,
    position: u64,
    /// Whether `position` comes from an index file, which may be damaged.
    is_indexed: bool,
    /// The position of the previous index entry, if the batch at `position` should end with the
    /// wanted offset.
    earlier: Option<u64>,
}

impl SegmentPosition {
    fn rest(&self) -> OnDisk {
        OnDisk { offsets: self.offsets.clone(), bytes: self.limit - self.position }
    }
}

/// Whether bytes that were read at a position from the index begin as they must: with a batch at or
/// before the offset `from`.
fn is_indexed_at(window: &[u8], from: Offset) -> bool {
    BatchHeader::parse(window).is_ok_and(|header| header.base_offset <= from)
}

/// The result of looking for a read's batches in memory.
pub(crate) enum Glance {
    /// Memory has answered the read.
    Read(ReadOut),
    /// The batches must be read from disk.
    Wanted(Wanted),
}

impl Log {
    /// Reads whole batches below the offset `below`. The first batch holds `from`, or follows it if
    /// compaction has left a gap. Returns at most `bytes_max` bytes, but at least one batch if
    /// `at_least_one`. The result is empty at the log's end, and may have less than the log has.
    pub async fn read(
        &self,
        from: Offset,
        below: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<ReadOut, ReadError> {
        let wanted = loop {
            match self.glance(from, below, bytes_max, at_least_one)? {
                Glance::Read(out) => return Ok(out),
                Glance::Wanted(wanted) if self.0.may_read() => break wanted,
                Glance::Wanted(_) => self.0.tasks.until(|| self.0.may_read()).await,
            }
        };
        let _reading = self.0.tasks.begin(Activity::Read).await;
        let mut out = self.read_stored(wanted).await?;
        if bytes_max > READ_BYTES_MAX {
            self.read_more(&mut out, below, bytes_max).await;
        }
        Ok(out)
    }

    /// Extends a read from disk up to `bytes_max`, by further reads from disk. An error only ends
    /// the extension, because the next read reports it.
    async fn read_more(&self, out: &mut ReadOut, below: Offset, bytes_max: usize) {
        while out.bytes > 0
            && out.bytes + READ_BYTES_MIN <= bytes_max
            && self.0.may_read()
            && !self.is_at_hand(out.next)
            && let Ok(Glance::Wanted(wanted)) =
                self.glance(out.next, below, bytes_max - out.bytes, false)
            && let Ok(more) = self.read_stored(wanted).await
            && more.bytes > 0
        {
            out.parts.extend(more.parts);
            out.bytes += more.bytes;
            out.held_bytes += more.held_bytes;
            out.next = more.next;
            out.has_empty_batch |= more.has_empty_batch;
        }
    }

    /// As `read`, for a task that already holds an `Activity` which blocks truncations. So this
    /// read needs no `Activity::Read` of its own.
    pub(crate) async fn read_on(&self, from: Offset, below: Offset) -> Result<ReadOut, ReadError> {
        self.read_on_within(from, below, READ_BYTES_MAX).await
    }

    /// As `read_on`, for at most `bytes_max` bytes, but at least one batch.
    pub(crate) async fn read_on_within(
        &self,
        from: Offset,
        below: Offset,
        bytes_max: usize,
    ) -> Result<ReadOut, ReadError> {
        match self.glance(from, below, bytes_max, true)? {
            Glance::Read(out) => Ok(out),
            Glance::Wanted(wanted) => self.read_stored(wanted).await,
        }
    }

    /// Answers a read from memory if possible. Otherwise says what to read from disk.
    pub(crate) fn glance(
        &self,
        from: Offset,
        below: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Glance, ReadError> {
        let state = self.0.state.borrow();
        match state.writer.status() {
            LogState::Online | LogState::Full => {}
            LogState::Failed(error) => return Err(error.clone().into()),
            LogState::Closed => return Err(ReadError::Closed),
        }
        let (start, end) = (state.core.start(), state.readable());
        state.must_have(from)?;
        if from > end {
            return Err(ReadError::OutOfRange { offset: from, start, end });
        }
        let wanted = Wanted { from, below: below.min(end), bytes_max, at_least_one };
        if from >= wanted.below {
            return Ok(Glance::Read(ReadOut::nothing(from)));
        }
        let active = state.core.active();
        if let Some(out) = state.tail.read(wanted, active.base, &active.index) {
            return Ok(Glance::Read(out));
        }
        if from >= state.writer.ends().written() {
            return Ok(Glance::Read(waiting(state.writer.queued_batches(), wanted)));
        }
        Ok(Glance::Wanted(wanted))
    }

    fn read_stored(&self, wanted: Wanted) -> Boxed<'_, Result<ReadOut, ReadError>> {
        Box::pin(async move {
            let from = wanted.from;
            let read = loop {
                // Batches from the offset `written` on are not in their segment yet.
                let written = self.0.state.borrow().writer.ends().written();
                let stored = Wanted { below: wanted.below.min(written), ..wanted };
                match self.0.read_disk(stored).await {
                    Ok(Some(out)) => {
                        self.0.check_epochs(&out.parts);
                        break Ok(out);
                    }
                    Err(error) => {
                        self.0.read_failed(from, &error);
                        break Err(error);
                    }
                    Ok(None) if stored.below == wanted.below => {
                        break Ok(ReadOut::nothing(wanted.below));
                    }
                    Ok(None) => {}
                }
                // The disk has only a gap from the wanted offset on, so the next batch is in memory.
                let Wanted { below, bytes_max, at_least_one, .. } = wanted;
                match self.glance(written, below, bytes_max, at_least_one) {
                    Ok(Glance::Read(out)) if out.bytes == 0 => {
                        break Ok(ReadOut { next: from, ..out });
                    }
                    Ok(Glance::Read(out)) => break Ok(out),
                    // The batch was written to disk meanwhile, so read the disk again.
                    Ok(Glance::Wanted(_)) => {}
                    Err(error) => break Err(error),
                }
            };
            if read.is_err() && !self.0.is_closed() {
                // If retention has removed the segment meanwhile, report that instead of the read
                // error.
                self.0.state.borrow().must_have(from)?;
            }
            read
        })
    }

    /// The file and the position of the first batch that a read from `from` returns. `None` if no segment has that batch
    /// now. The file may change at any time, so the caller must check what it reads there.
    pub async fn locate(&self, from: Offset) -> Option<(PathBuf, u64)> {
        let _reading = self.0.tasks.try_begin(Activity::Read)?;
        let is_stored =
            from >= self.local_start() && from < self.0.state.borrow().writer.ends().written();
        if !is_stored || self.0.is_closed() {
            return None;
        }
        let SegmentPosition { base, limit, mut position, .. } = self.0.place(from).await.ok()?;
        let wanted = Wanted { from, below: from, bytes_max: 0, at_least_one: false };
        while position < limit {
            let positions = position..limit.min(position + 2 * PAGE_BYTES as u64);
            let window = self.0.read_window(base, positions, Need::Now).await.ok()?;
            let before = cut(&window.bytes, wanted, None);
            position += match (before.end, before.range.end) {
                (CutEnd::Enough, at) => return Some((self.0.log_path(base), position + at as u64)),
                (CutEnd::Window(batch_bytes), 0) => batch_bytes as u64,
                (CutEnd::Window(_), at) => at as u64,
                (CutEnd::NoBatch, _) => return None,
            };
        }
        None
    }

    /// Whether a read from `from` on finds its first batch in memory.
    pub fn is_at_hand(&self, from: Offset) -> bool {
        let state = self.0.state.borrow();
        from >= state.writer.ends().written() || state.tail.covers(from)
    }

    /// The bytes from the batch with `from` to the log's end, too high by at most one index
    /// interval. `usize::MAX` if `from` is before the active segment.
    pub fn bytes_from(&self, from: Offset) -> usize {
        self.bytes_between(from, Offset(i64::MAX))
    }

    /// As `bytes_from`, up to the offset `below`. It reads nothing from disk. The result is exact
    /// for offsets that are in memory, or at which a read from disk has ended.
    pub fn bytes_between(&self, from: Offset, below: Offset) -> usize {
        let state = self.0.state.borrow();
        let active = state.core.active();
        if from < active.base {
            return usize::MAX;
        }
        let position = |offset| {
            if offset >= state.core.end() {
                return active.bytes;
            }
            let indexed = u64::from(active.index.floor(offset));
            let of_reader =
                || Some(self.0.shard.cursors.borrow_mut().get((self.0.id, offset))?.position);
            state.tail.position(offset, active.base, indexed).or_else(of_reader).unwrap_or(indexed)
        };
        position(below).saturating_sub(position(from)) as usize
    }
}

/// Copies of batches that wait for their write. Followers get them before they are on disk, and so do consumers in `memory` mode.
fn waiting<'a>(batches: impl Iterator<Item = &'a QueuedBatch>, wanted: Wanted) -> ReadOut {
    let mut out = ReadOut::nothing(wanted.from);
    for batch in batches {
        if batch.last < wanted.from {
            continue;
        }
        if batch.last >= wanted.below {
            break;
        }
        let len = batch.bytes.len();
        let is_first = out.bytes == 0;
        if out.bytes + len > wanted.bytes_max && !(is_first && wanted.at_least_one) {
            out.left_out = if is_first { len } else { 0 };
            break;
        }
        let mut stamped = batch.bytes.to_vec();
        flowstone_batch::stamp(&mut stamped, batch.base, batch.epoch);
        out.parts.push(stamped.into());
        out.bytes += len;
        out.next = batch.last.plus(1);
        out.has_empty_batch |= len == flowstone_batch::HEADER_LEN;
    }
    ReadOut { held_bytes: out.bytes, ..out }
}

impl OpenLog {
    fn may_read(&self) -> bool {
        self.tasks.may_begin(Activity::Read)
    }

    /// Reads batches from disk. `None` if the disk has no batch between `wanted.from` and
    /// `wanted.below`.
    pub async fn read_disk(self: &Rc<Self>, wanted: Wanted) -> Result<Option<ReadOut>, ReadError> {
        let Some(out) = self.read_batches(wanted).await? else { return Ok(None) };
        self.check_gaps(wanted.from, &out.parts).await?;
        Ok(Some(out))
    }

    async fn read_batches(self: &Rc<Self>, wanted: Wanted) -> Result<Option<ReadOut>, ReadError> {
        if let Some(out) = self.read_ahead(wanted).await {
            return Ok(Some(out));
        }
        let mut place = self.place(wanted.from).await?;
        let mut read_bytes =
            wanted.bytes_max.saturating_add(PAGE_BYTES).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let mut is_index_believed = true;
        loop {
            if place.position >= place.limit {
                // The segment ends with a gap in the offsets, so the wanted batch is the first of
                // the next segment.
                Box::pin(self.check_end(place.base)).await?;
                let next = place.next.filter(|next| *next < wanted.below);
                let Some(next) = next else { return Ok(None) };
                place = self.place(next).await?;
                continue;
            }
            let end = (place.position + read_bytes as u64).next_multiple_of(PAGE_BYTES as u64);
            let read = self.window(place.base, place.position..end.min(place.limit)).await?;
            let window = read.bytes.clone();
            if place.is_indexed && !is_indexed_at(&window, wanted.from) {
                // The index is damaged: it points into the middle of a batch, or past the wanted
                // offset.
                if !std::mem::take(&mut is_index_believed) {
                    return Err(self.corrupt(place.base, place.position, wanted.from));
                }
                self.rebuild_indexes(place.base, place.limit).await?;
                place = self.place(wanted.from).await?;
                continue;
            }
            if let Some(earlier) = place.earlier.take()
                && BatchHeader::parse(&window).is_ok_and(|it| it.last_offset() < wanted.from)
            {
                // This batch's base offset may be damaged, and the read would then skip it. Only
                // the previous batch can show that, so start at the previous index entry.
                place.position = earlier;
                place.is_indexed &= earlier > 0;
                continue;
            }
            let found = cut(&window, wanted, Some(&place.rest()));
            let at = place.position + found.range.end as u64;
            // A batch's length must end within the segment. Otherwise it is damaged, and the caller
            // would wait for that much memory.
            let is_within = |bytes: usize| at + bytes as u64 <= place.limit;
            if !found.range.is_empty() || found.end == CutEnd::Enough && is_within(found.left_out) {
                let mut out = ReadOut::nothing(wanted.from);
                out.push(&found, read.memory, |range| window.slice(range));
                self.has_served(place.base, &(place.position..at), Some(out.next), out.bytes);
                return Ok(Some(out));
            }
            let is_file_short = place.position + (window.len() as u64) < end.min(place.limit);
            match found.end {
                CutEnd::Window(bytes)
                    if at == place.limit || is_within(bytes) && !is_file_short =>
                {
                    if let Some((_, passed)) = headers(&[&window[..found.range.end]]).last() {
                        place.offsets.start = passed.last_offset().plus(1);
                    }
                    place.position = at;
                    place.is_indexed = false;
                    read_bytes = read_bytes.max(bytes + PAGE_BYTES);
                }
                CutEnd::Enough | CutEnd::Window(_) | CutEnd::NoBatch => {
                    return Err(match old_format(&window[found.range.end..]) {
                        Some(version) => self.old_format(place.base, version),
                        None => self.corrupt(place.base, at, wanted.from),
                    });
                }
            }
        }
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.state.borrow().writer.status(), LogState::Closed)
    }

    /// Whether the log has a segment at `base`.
    pub fn has_segment(&self, base: Offset) -> bool {
        self.state.borrow().core.locate(base).base == base
    }

    /// Bytes of a segment that are written. 0 if the segment is gone.
    pub fn limit(&self, base: Offset) -> u64 {
        let state = self.state.borrow();
        if base == state.writer.cursor().segment {
            return state.writer.cursor().written;
        }
        let located = state.core.locate(base);
        if located.base == base { located.bytes } else { 0 }
    }

    /// The offset after the written batches of the segment at `base`.
    pub fn written_end(&self, base: Offset) -> Offset {
        let state = self.state.borrow();
        let written = state.writer.ends().written();
        state.core.locate(base).next.map_or(written, |next| next.min(written))
    }

    /// Where on disk to start looking for `offset`.
    async fn place(self: &Rc<Self>, offset: Offset) -> Result<SegmentPosition, ReadError> {
        let floors = |index: &OffsetIndex| [offset, offset.plus(-1)].map(|it| index.floor(it));
        let (Located { base, bytes, next }, known) = {
            let state = self.state.borrow();
            let mut located = state.core.locate(offset);
            if offset < located.base {
                // Retention removed the segment while the read waited. The reader must not skip to the next one.
                state.must_have(offset)?;
            }
            if located.base == state.writer.cursor().segment {
                located.bytes = state.writer.cursor().written;
            }
            let known = if offset <= located.base {
                Some([0; 2])
            } else if located.base == state.core.active().base {
                Some(floors(&state.core.active().index))
            } else {
                state.sealing.get(&located.base).map(|sealed| floors(&sealed.index))
            };
            (located, known)
        };
        let offsets = base..self.written_end(base);
        let [position, before] = match known {
            Some(known) => known,
            None => floors(&self.indexes(base, bytes).await?.index),
        };
        let is_indexed = known.is_none() && position > 0;
        let (position, earlier) = (position.into(), (before < position).then_some(before.into()));
        Ok(SegmentPosition { base, limit: bytes, next, offsets, position, is_indexed, earlier })
    }

    /// Reads the bytes of the segment at `base` at `positions`; fewer if its file ends before.
    pub async fn read_window(
        self: &Rc<Self>,
        base: Offset,
        positions: Range<u64>,
        need: Need,
    ) -> Result<Window, ReadError> {
        let file = self.shard.file_for_read(self, base, positions.clone()).await?;
        let position = positions.start;
        let page = position - position % PAGE_BYTES as u64;
        let skip = (position - page) as usize;
        let wanted = (positions.end - page) as usize;
        let (permits, class) = match need {
            Need::Now => (&self.disk().reading, Class::Fetch),
            Need::Later => (&self.disk().reading_ahead, Class::ReadAhead),
        };
        let permit = permits.acquire().await;
        let turn = self.log_dir().drive().turn(class, wanted).await;
        self.shard.shrink_cache();
        let (result, buffer) = turn.run(file.read_at(Buffer::for_read(wanted), page)).await;
        drop(permit);
        self.log_dir().progress().count_read();
        if self.is_closed() {
            // A new log may have the same path by now, so the bytes may not be this log's.
            return Err(ReadError::Closed);
        }
        let read = result.map_err(StorageError::io(Action::Read, &self.log_path(base)));
        if let Err(error) = &read
            && !error.may_pass()
            && self.has_segment(base)
        {
            self.damage.tell(|left_out| {
                tracing::error!(%error, position, left_out, "records cannot be read, and consumers stop there until they are repaired. Check the disk");
            });
        }
        read?;
        let end = buffer.len().min(wanted);
        let memory = buffer.capacity();
        if end <= skip {
            return Err(self.corrupt(base, position, Offset(-1)));
        }
        Ok(Window { bytes: buffer.freeze().slice(skip..end), memory })
    }

    pub fn old_format(&self, base: Offset, version: u8) -> ReadError {
        let error = ReadError::OldFormat { path: self.log_path(base), version };
        self.damage.tell(|left_out| tracing::warn!(left_out, "{error}"));
        error
    }

    pub fn corrupt(&self, base: Offset, position: u64, offset: Offset) -> ReadError {
        // Drop the segment's cached bytes, because the next read from disk may return intact ones.
        self.shard.reads.borrow_mut().forget(self.id, Some(base));
        let path = self.log_path(base);
        if self.has_segment(base) {
            self.damage.tell(|left_out| {
                tracing::error!(path = %path.display(), position, %offset, left_out, "corrupt batch: it is not served, and consumers stop there until it is repaired. See \"Damaged files\" in docs/repair.md");
            });
        }
        ReadError::Corrupt { path, position, offset }
    }
}
