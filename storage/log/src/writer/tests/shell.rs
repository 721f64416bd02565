//! Performs a writer's steps on a model of the disk. The beginning and the end of each disk
//! operation are separate events, so a test can put them in any order.

use std::collections::VecDeque;

use bytes::Bytes;
use flowstone_types::{Instant, LeaderEpoch, Offset};

use super::disk::{Disk, Place};
use crate::journal::Missing;
use crate::writer::{
    Cursor, DiskStep, EarlyRun, Extent, Flush, FlushScope, NextRun, QueuedBatch, SegmentEnd, Step,
    WriteKind, Writer,
};
use crate::{Durability, LogConfig};

const NOW: Instant = Instant(0);

/// What the clients, the operator and a failing disk do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Input {
    Append,
    AppendMarker,
    /// An append that ends the active segment.
    Roll,
    /// The same, with a gap in the offsets.
    RollWithGap,
    Configure(Durability),
    /// The running write finds no space.
    FullDisk,
    FailedWrite,
    FailedJournalWrite,
    /// The running write or removal of the marker file finds no space.
    FailedMarker,
}

/// What the log's tasks and a working disk do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    Step,
    /// As `Step`, but a run that is built goes to the journal.
    StepWithJournal,
    JournalEarly,
    EndJournalWrite,
    BeginWrite,
    BeginSynchronousWrite,
    EndWrite,
    BeginFlush,
    BeginFlushOfEnded,
    BeginMarkerWrite,
    /// Ends a flush, or a change of the marker file.
    EndFlush,
}

/// The operations that exclude each other as [`crate::Activity::Flush`].
#[derive(Clone, Hash, Debug)]
enum Flushing {
    /// With the written bytes of each file when it began.
    Segments(Flush, Vec<(Offset, u64)>),
    SynchronousWrite,
    MarkerWrite,
    MarkerRemoval,
}

#[derive(Clone, Hash, Debug)]
pub struct Shell {
    pub writer: Writer<()>,
    durability: Durability,
    /// Each batch, and the weakest mode that was in force before its acknowledgement.
    batches: Vec<(Place, Durability)>,
    markers: Vec<Offset>,
    pub acknowledged: Offset,
    disk: Disk,
    write: Option<(Extent, WriteKind)>,
    flushing: Option<Flushing>,
    journal_writes: VecDeque<(Offset, Offset, Missing)>,
}

fn config(durability: Durability) -> LogConfig {
    LogConfig { durability, ..LogConfig::default() }
}

impl Shell {
    pub fn new(durability: Durability) -> Self {
        Self {
            writer: Writer::new(&config(durability), Cursor::new(Offset::ZERO), Offset::ZERO),
            durability,
            batches: Vec::new(),
            markers: Vec::new(),
            acknowledged: Offset::ZERO,
            disk: Disk::default(),
            write: None,
            flushing: None,
            journal_writes: VecDeque::new(),
        }
    }

    /// `None` if this input is not possible now.
    pub fn take(&mut self, input: Input) -> Option<()> {
        self.writer.is_open().then_some(())?;
        match input {
            Input::Append | Input::AppendMarker | Input::Roll | Input::RollWithGap => {
                self.append(input)?;
            }
            Input::Configure(durability) => self.configure(durability)?,
            Input::FullDisk => {
                self.abandon_write()?;
                self.writer.found_no_space(Bytes::clone);
            }
            Input::FailedWrite => {
                self.abandon_write()?;
                self.writer.fail(());
                self.writer.drop_unwritten();
            }
            Input::FailedJournalWrite => {
                self.journal_writes.front()?;
                self.journal_writes.clear();
                self.writer.journal_write_failed();
            }
            Input::FailedMarker => {
                let is_marker = |it: &mut Flushing| {
                    matches!(it, Flushing::MarkerWrite | Flushing::MarkerRemoval)
                };
                self.flushing.take_if(is_marker)?;
            }
        }
        Some(())
    }

    fn append(&mut self, input: Input) -> Option<()> {
        self.writer.is_online().then_some(())?;
        let previous_end = self.writer.ends().appended();
        let offset = previous_end.plus(i64::from(input == Input::RollWithGap));
        let last = self.batches.last().map(|(place, _)| *place);
        let mut segment = last.map_or(Offset::ZERO, |last| last.segment);
        let mut position = last.map_or(0, |last| last.position + 1);
        match input {
            Input::Roll | Input::RollWithGap if position > 0 => {
                self.writer.seal(SegmentEnd { base: segment, bytes: position, next: offset });
                (segment, position) = (offset, 0);
            }
            Input::RollWithGap => {
                self.writer.replace_empty_segment(offset);
                segment = offset;
            }
            Input::Roll => return None,
            _ => {}
        }
        let is_control = input == Input::AppendMarker;
        self.markers.extend(is_control.then_some(offset));
        self.batches.push((Place { offset, segment, position }, self.durability));
        self.writer.append(QueuedBatch {
            bytes: Bytes::from_static(b"b"),
            previous_end,
            base: offset,
            last: offset,
            epoch: LeaderEpoch(0),
            is_control,
        });
        Some(())
    }

    fn configure(&mut self, durability: Durability) -> Option<()> {
        (durability != self.durability).then_some(())?;
        self.durability = durability;
        self.writer.reconfigure(&config(durability));
        for (place, weakest) in &mut self.batches {
            if place.offset >= self.acknowledged && durability as u8 > *weakest as u8 {
                *weakest = durability;
            }
        }
        Some(())
    }

    fn abandon_write(&mut self) -> Option<()> {
        self.write.take()?;
        self.flushing.take_if(|it| matches!(it, Flushing::SynchronousWrite));
        Some(())
    }

    /// `None` if this event is not possible now.
    pub fn perform(&mut self, event: Event) -> Option<()> {
        self.writer.is_open().then_some(())?;
        match event {
            Event::Step => self.step(),
            Event::StepWithJournal => self.build_for_journal(),
            Event::JournalEarly => self.journal_early(),
            Event::EndJournalWrite => self.end_journal_write(),
            Event::BeginWrite => self.begin_write(self.writer.write_kind()),
            Event::BeginSynchronousWrite => {
                self.writer.may_write_synchronously().then_some(())?;
                self.begin_flushing(|_| Some(Flushing::SynchronousWrite))?;
                self.begin_write(WriteKind::Synchronous)
            }
            Event::EndWrite => self.end_write(),
            Event::BeginFlush => {
                self.writer.wants_flush().then_some(())?;
                self.begin_flush(FlushScope::All)
            }
            Event::BeginFlushOfEnded => {
                (self.writer.first_unflushed_segment() < self.writer.cursor().segment)
                    .then_some(())?;
                self.begin_flush(FlushScope::Ended)
            }
            Event::BeginMarkerWrite => self.begin_flushing(|shell| {
                let marked = shell.writer.begin_marker_write(false)?;
                shell.disk.marker.get_or_insert(marked);
                Some(Flushing::MarkerWrite)
            }),
            Event::EndFlush => self.end_flushing(),
        }
    }

    fn step(&mut self) -> Option<()> {
        match self.writer.next_step() {
            Step::Idle => return None,
            Step::Build(run) => self.build(run),
            Step::Disk(DiskStep::Write) => self.begin_write(self.writer.write_kind())?,
            Step::Disk(DiskStep::Flush) => self.begin_flush(FlushScope::All)?,
            Step::Disk(DiskStep::RemoveMarker) => self.begin_flushing(|shell| {
                assert!(shell.writer.begin_marker_removal());
                shell.disk.is_marker_durable = false;
                Some(Flushing::MarkerRemoval)
            })?,
            Step::SwitchMode => self.writer.switch_mode(),
            Step::CutAndEndSegment(end) if !self.disk.file(end.base).is_cut => {
                self.disk.file(end.base).is_cut = true;
            }
            Step::EndSegment | Step::CutAndEndSegment(_) | Step::ReplaceSegment => {
                self.writer.segment_ended();
            }
        }
        Some(())
    }

    /// Creates the segment's file if it has none. Otherwise builds the run.
    fn build(&mut self, run: NextRun) {
        let Cursor { segment, built, has_file, .. } = self.writer.cursor();
        if !has_file {
            let is_name_durable = !self.writer.defers_flushes();
            self.disk.create(segment, is_name_durable);
            self.writer.file_created(is_name_durable);
            self.writer.set_allocated(u64::from(u32::MAX));
            return;
        }
        let (_, next) = self.offsets_of(run);
        let end = built + run.bytes as u64;
        self.writer.built(run, Extent { segment, start: built, end, next });
    }

    fn offsets_of(&self, run: NextRun) -> (Offset, Offset) {
        let batches = self.writer.batches_of(run);
        (batches.clone().next().unwrap().previous_end, batches.last().unwrap().last.plus(1))
    }

    fn build_for_journal(&mut self) -> Option<()> {
        let Step::Build(run) = self.writer.next_step() else { return None };
        let (first, end) = self.offsets_of(run);
        (self.writer.cursor().has_file && !self.writer.is_submitted(end)).then_some(())?;
        self.build(run);
        self.writer.may_journal(first, run.bytes).then_some(())?;
        self.begin_journal_write(first, end, Missing::Nothing);
        Some(())
    }

    fn journal_early(&mut self) -> Option<()> {
        let EarlyRun { run, segment, position } = self.writer.early_run(usize::MAX)?;
        let (first, end) = self.offsets_of(run);
        let (place, _) = self.batches.iter().find(|(place, _)| place.offset >= first).unwrap();
        assert_eq!((segment, position), (place.segment, place.position));
        self.writer.may_journal(first, run.bytes).then_some(())?;
        self.begin_journal_write(first, end, Missing::Segment);
        Some(())
    }

    fn begin_journal_write(&mut self, first: Offset, end: Offset, missing: Missing) {
        self.writer.journal_write_begun(end);
        self.journal_writes.push_back((first, end, missing));
    }

    fn end_journal_write(&mut self) -> Option<()> {
        let (first, end, missing) = self.journal_writes.pop_front()?;
        self.disk.journal.extend((first.0..end.0).map(|offset| (Offset(offset), missing)));
        self.writer.journal_write_done(first, end, missing);
        Some(())
    }

    fn begin_write(&mut self, kind: WriteKind) -> Option<()> {
        (self.write.is_none() && self.writer.unwritten_bytes() > 0).then_some(())?;
        let Cursor { segment, written, built, .. } = self.writer.cursor();
        let file = self.disk.file(segment);
        assert!(kind == WriteKind::Cached || file.cached <= file.stable, "a page is still dirty");
        let is_last = |place: &&Place| place.segment == segment && place.position == built - 1;
        let next = self.batches.iter().map(|it| &it.0).find(is_last).unwrap().offset.plus(1);
        self.write = Some((Extent { segment, start: written, end: built, next }, kind));
        Some(())
    }

    fn end_write(&mut self) -> Option<()> {
        let (extent, kind) = self.write.take()?;
        let file = self.disk.file(extent.segment);
        file.written = extent.end;
        match kind {
            WriteKind::Cached => file.cached = extent.end,
            WriteKind::Direct => {}
            WriteKind::Synchronous => {
                if file.stable == extent.start {
                    file.stable = extent.end;
                }
                self.flushing = None;
            }
        }
        self.writer.write_done(extent, kind, NOW);
        Some(())
    }

    fn begin_flushing(&mut self, begin: impl Fn(&mut Self) -> Option<Flushing>) -> Option<()> {
        self.flushing.is_none().then_some(())?;
        self.flushing = Some(begin(self)?);
        Some(())
    }

    fn begin_flush(&mut self, scope: FlushScope) -> Option<()> {
        self.begin_flushing(|shell| {
            let written = shell.disk.files.iter().map(|file| (file.base, file.written)).collect();
            Some(Flushing::Segments(shell.writer.plan_flush(scope), written))
        })
    }

    fn end_flushing(&mut self) -> Option<()> {
        match self.flushing.take()? {
            Flushing::SynchronousWrite => return None,
            Flushing::Segments(flush, written) => {
                for (base, bytes) in written.iter().filter(|it| flush.segments().any(|b| b == it.0))
                {
                    self.disk.file(*base).stable = *bytes;
                }
                if flush.has_directory() {
                    self.disk.flush_names(written.len());
                }
                self.writer.flush_done(&flush, NOW);
            }
            Flushing::MarkerWrite => {
                self.disk.is_marker_durable = true;
                self.writer.marker_written();
            }
            Flushing::MarkerRemoval => {
                self.disk.marker = None;
                self.writer.marker_removed();
            }
        }
        Some(())
    }

    /// Takes the writer's acknowledgements, and checks what a kill or a power cut would leave now.
    pub fn check(&mut self) -> Result<(), &'static str> {
        self.writer.assert_invariants();
        self.writer.resume_if_idle();
        self.acknowledged = self.writer.acknowledge().unwrap_or(self.acknowledged);
        let places: Vec<Place> = self.batches.iter().map(|(place, _)| *place).collect();
        for (at, (place, weakest)) in self.batches.iter().enumerate() {
            if place.offset >= self.acknowledged {
                break;
            }
            let so_far = || places[..=at].iter().copied();
            let is_flushed =
                *weakest == Durability::Flushed || self.markers.contains(&place.offset);
            if is_flushed && !so_far().all(|it| self.disk.survives_power_cut(it)) {
                return Err("a power cut takes a batch that was acknowledged as flushed");
            }
            if *weakest == Durability::Written && !so_far().all(|it| self.disk.survives_kill(it)) {
                return Err("a kill takes a batch that was acknowledged as written");
            }
        }
        self.disk.check_holes(&places)
    }
}
