//! One pass over one log: maps the dirty keys, then cleans and swaps one group of segments after the other.
//!
//! The shard only moves windows of bytes. Checksums, hashes and compression are computed on another
//! thread, one window at a time.

use std::io::ErrorKind;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::compaction::{
    Backlog, Checkpoint, Cleaned, Fed, KeyMap, Mapping, Rules, Span, SpanReader, Stage, Sweep,
    Uncleanable, groups,
};
use flowstone_log::scheduling::Class;
use flowstone_log::{Activity, End, FileKind, ProducerState, names};
use flowstone_runtime::{
    Buffer, File, OpenOptions, PAGE_BYTES, Yielder, deadline, fs, now, offload, random_bytes,
    wall_clock,
};
use flowstone_types::{Offset, ProducerId, Timestamp};
use tracing::info;

use super::output::{Output, discard};
use super::{Clock, Due, Stop, advance_expiry, compaction, next_pass, tombstones};
use crate::error::{Action, ReadError, StorageError};
use crate::home::write_file;
use crate::log::{Log, OpenLog};
use crate::tasks::Guard;

/// A pass under way.
pub(crate) struct Pass<'a> {
    pub log: &'a Rc<OpenLog>,
    clock: Clock,
    /// The activity of the task: a compaction pass, or a repair that swaps segments.
    activity: Activity,
}

/// A stage of the pass. It is lent to another thread while that thread processes a window.
struct Lent<S>(Option<Box<S>>);

impl<S> Lent<S> {
    fn get(&mut self) -> &mut S {
        self.0.as_mut().expect("the other thread has returned it")
    }
}

/// Runs a pass over a log of the log directory `at`, if the pass is still due when its turn comes.
/// Returns whether the key map was too small for the dirty records.
pub(super) async fn run(log: &Rc<OpenLog>, at: usize, clock: Clock) -> Result<bool, Stop> {
    let is_wanted = || compaction(log).is_some() && log.dir() == at;
    let _permit = log.shard.config.cleaner.permit(is_wanted).await.ok_or(Stop::Outdated)?;
    let time = clock.now();
    let Some(due) = next_pass(log, time) else { return Ok(false) };
    let _pass = log.tasks.try_begin(Activity::Pass).expect("a pass that is due may begin");
    let pass = Pass { log, clock, activity: Activity::Pass };
    match pass.clean(due, time).await {
        Ok(is_short) => Ok(is_short),
        Err(Stop::Storage(error)) if error.is_failed_write() => Err(Stop::Storage(error)),
        Err(stop) => {
            // An error from files that changed during the pass does not mean damage.
            let stop = pass.check().err().unwrap_or(stop);
            if matches!(stop, Stop::Outdated) {
                log.shard.config.cleaner.abandoned();
                info!(log = %log.path().display(), "compaction abandoned: the log was truncated, moved, reconfigured or closed, or its disk is full");
            }
            if log.state.borrow().writer.is_open()
                && let Err(error) = discard(&log.path()).await
            {
                log.shard.fail_dir(log.dir(), &error);
            }
            Err(stop)
        }
    }
}

/// Notes that a pass begins. Returns the rules and the checkpoint, as they are now.
fn begin(log: &OpenLog, due: &Due) -> (Rules, Checkpoint) {
    let mut state = log.state.borrow_mut();
    // The markers that decide the pass's records are below the high watermark.
    state.cleaning.pass_below = Some(state.high_watermark());
    let rules = Rules {
        delete_retention_ms: due.config.delete_retention_ms,
        index_interval_bytes: state.core.config().index_interval_bytes,
        segment_bytes: state.core.config().segment_bytes,
        expirable_below: due.expirable_below,
        last_batches: state.core.producers.last_batches(state.committed()),
    };
    (rules, Checkpoint { first_dirty: state.first_dirty(), ..state.cleaning.checkpoint.clone() })
}

impl<'a> Pass<'a> {
    /// A pass for a running repair.
    pub fn of_repair(log: &'a Rc<OpenLog>) -> Self {
        Self { log, clock: Clock { time: wall_clock(), at: now() }, activity: Activity::Repair }
    }

    async fn clean(&self, due: Due, time: Timestamp) -> Result<bool, Stop> {
        let log = self.log;
        let cleaner = &self.log.shard.config.cleaner;
        let began = now();
        let (rules, checkpoint) = begin(log, &due);
        let mut left = &due.backlog.spans[..];
        let cleanable = left.last().expect("a log that is due has segments").end;
        assert!(cleanable <= log.state.borrow().committed(), "a pass reads only committed records");
        assert!(
            cleanable <= log.state.borrow().writer.cursor().segment,
            "a pass reads only sealed segments"
        );
        // A `*.cleaned` file of an earlier pass would make startup abandon the swaps of this pass.
        discard(&log.path()).await?;

        let settings = cleaner.settings();
        let map_bytes = settings.map_bytes / settings.passes_max.max(1);
        let (keys, mut group_bytes, sweep) = if due.only_expires {
            (0, 0, Sweep::of_expired(checkpoint, rules, time))
        } else {
            let keys_max = (cleanable.0 - checkpoint.first_dirty.0) as u64;
            let secret = random_bytes();
            let keys =
                offload(move || KeyMap::new(keys_max, map_bytes, settings.load_factor, secret));
            let mapping = self.map(&due.backlog, keys.await).await?;
            (mapping.keys(), rules.segment_bytes, Sweep::new(mapping, rules))
        };
        let end = sweep.end();
        let mut sweep = Lent(Some(Box::new(sweep)));
        let mut bytes_before = 0;
        let mut bytes_after = 0;
        loop {
            left = &left[left.partition_point(|span| span.end <= self.log_start())..];
            let Some(group) = groups(left, end, group_bytes).next() else { break };
            let bytes: u64 = group.iter().map(|span| span.segment.bytes).sum();
            let open = self.open_transactions(group[0].segment.base).await?;
            sweep.get().begin_group(group, &open, self.clock.sweep_time());
            let cleaned = self.clean_group(group, bytes, &mut sweep).await;
            if let Some(cleaned_bytes) = self.unless_deleted(&group[0], cleaned)? {
                bytes_before += bytes;
                bytes_after += cleaned_bytes;
                left = &left[group.len()..];
            } else {
                sweep.get().abandon_group();
                discard(&log.path()).await?;
                group_bytes = 0; // Retention would overtake the next large group too.
            }
        }
        let checkpoint = sweep.get().checkpoint();
        offload(move || drop(sweep)).await; // Unmapping a large key map takes milliseconds.
        self.store(checkpoint).await?;
        advance_expiry(log);

        let took = now().since(began);
        cleaner.passed(took, (keys * KeyMap::SLOT_BYTES) as f64 / map_bytes.max(1) as f64);
        info!(log = %log.path().display(), first_dirty_offset = %end, keys, bytes_before, bytes_after, seconds = took.as_secs_f64(), "log compacted");
        Ok(end < cleanable)
    }

    async fn map(&self, backlog: &Backlog, keys: KeyMap) -> Result<Mapping, Stop> {
        let mut mapping = Lent(Some(Box::new(Mapping::new(keys, backlog.first_dirty))));
        for span in backlog.dirty() {
            let took_all = self.read(span, &mut mapping, &mut async |_| Ok(())).await;
            if self.unless_deleted(span, took_all)? == Some(false) {
                break;
            }
        }
        Ok(*mapping.0.expect("the other thread has returned it"))
    }

    fn log_start(&self) -> Offset {
        self.log.state.borrow().core.start()
    }

    /// Returns `None` if work on a segment has failed and the segment is deleted. The key map is
    /// still valid for the later segments.
    fn unless_deleted<T>(&self, span: &Span, result: Result<T, Stop>) -> Result<Option<T>, Stop> {
        match result {
            Err(Stop::Storage(error)) if error.is_failed_write() => Err(error.into()),
            Err(_) if span.end <= self.log_start() => self.check().map(|()| None),
            result => result.map(Some),
        }
    }

    /// Cleans a group of `bytes`. Returns the group's size afterwards.
    async fn clean_group(
        &self,
        group: &[Span],
        bytes: u64,
        sweep: &mut Lent<Sweep>,
    ) -> Result<u64, Stop> {
        let base = group[0].segment.base;
        if let [span] = group
            && self.read(span, sweep, &mut async |_| Ok(())).await?
        {
            return Ok(bytes); // Nothing changes.
        }
        sweep.get().begin_output(base);
        let modified = group[group.len() - 1].segment.modified;
        let mut output = Output::create(self, base, bytes).await?;
        let mut cleaned = Vec::new();
        let mut write = async |sweep: &mut Sweep| {
            for piece in sweep.take_output() {
                match piece {
                    Cleaned::Batch(batch) => output.write(&batch).await?,
                    Cleaned::Roll { full, next } => {
                        let next = Output::create(self, next, bytes).await?;
                        let ended = std::mem::replace(&mut output, next);
                        cleaned.push(ended.finish(*full, modified).await?);
                    }
                }
            }
            Ok(())
        };
        for span in group {
            if group[0].end <= self.log_start() {
                return Err(Stop::Outdated);
            }
            self.read(span, sweep, &mut write).await?;
        }
        cleaned.push(output.finish(sweep.get().end_output(), modified).await?);
        self.check()?;
        tombstones::expire_below(self.log, sweep.get().expired_below());
        tombstones::store(self.log).await?;
        self.swap(group, &cleaned, sweep.get().end()).await?;
        Ok(cleaned.iter().map(|segment| segment.bytes).sum())
    }

    /// Gives a stage the batches of a segment, and calls `after` after each window. Returns whether
    /// the stage took all batches.
    async fn read<S: Stage + Send + 'static>(
        &self,
        span: &Span,
        stage: &mut Lent<S>,
        after: &mut impl AsyncFnMut(&mut S) -> Result<(), Stop>,
    ) -> Result<bool, Stop> {
        let log = self.log;
        let base = span.segment.base;
        loop {
            let start = self.log_start();
            if span.end <= start {
                return Err(Stop::Outdated);
            }
            let aborted = Log(log.clone()).aborted(base.max(start)..span.end).await;
            if self.log_start() == start {
                stage.get().begin_segment(span, start, aborted?);
                break;
            }
        }
        let path = log.log_path(base);
        let direct = log.shard.config.direct_io;
        let file = File::open(&path, OpenOptions { direct, ..OpenOptions::default() }).await;
        let file = file.map_err(StorageError::io(Action::Open, &path))?;
        let mut reader = SpanReader::new(*span);
        let failed = |reader: &SpanReader, stop: Stop| self.read_failed(span, reader, stop);
        let first = reader.feed(&Bytes::new(), stage.get(), || ());
        let mut fed = first.map_err(|it| failed(&reader, it.into()))?;
        while let Fed::More(bytes) = fed {
            let window = self.window(&file, span, reader.position(), bytes).await;
            let window = window.map_err(|stop| failed(&reader, stop))?;
            let mut lent = Lent(stage.0.take());
            let step = offload(move || {
                let mut yielder = Yielder::default();
                (reader.feed(&window, lent.get(), || yielder.give_way()), reader, lent)
            });
            let result;
            (result, reader, *stage) = step.await;
            fed = result.map_err(|it| failed(&reader, it.into()))?;
            after(stage.get()).await?;
        }
        if fed == Fed::End && reader.next_offset() < span.end {
            let _reading = log.tasks.begin(Activity::Read).await;
            log.check_end(base).await?;
        }
        Ok(fed == Fed::End)
    }

    /// Reports the damage, if that is why `reader` has stopped.
    fn read_failed(&self, span: &Span, reader: &SpanReader, stop: Stop) -> Stop {
        let offset = reader.next_offset();
        let path = self.log.log_path(span.segment.base);
        let error = match &stop {
            // An error from files that changed during the pass does not mean damage.
            _ if self.check().is_err() => return stop,
            Stop::Uncleanable(Uncleanable::Segment { position, found, .. })
                if !matches!(found, End::OldFormat(_)) =>
            {
                ReadError::Corrupt { path, position: *position, offset }
            }
            Stop::Storage(error) => error.clone().into(),
            Stop::Uncleanable(_) | Stop::Outdated | Stop::Read(_) => return stop,
        };
        self.log.read_failed(offset, &error);
        stop
    }

    /// At least `bytes` of a segment from `position` on.
    async fn window(
        &self,
        file: &File,
        span: &Span,
        position: u64,
        bytes: usize,
    ) -> Result<Bytes, Stop> {
        self.pace().await?;
        let page = position - position % PAGE_BYTES as u64;
        let skip = (position - page) as usize;
        let left = (span.segment.bytes - page) as usize;
        let drive = self.log.log_dir().drive();
        let buffer = Buffer::with_capacity((skip + bytes).max(left.min(drive.step_bytes())));
        let turn = drive.turn(Class::Background, buffer.capacity()).await;
        let (result, buffer) = turn.run(file.read_at(buffer, page)).await;
        let path = self.log.log_path(span.segment.base);
        self.log
            .shard
            .config
            .cleaner
            .count(result.map_err(StorageError::io(Action::Read, &path))?, 0);
        if buffer.len() < skip + bytes {
            let what = format!("{} bytes at {page}, {} were expected", buffer.len(), skip + bytes);
            return Err(StorageError::Damaged { path, what }.into());
        }
        Ok(buffer.freeze().slice(skip..))
    }

    /// The producers that have a transaction open in the producer snapshot at `at`, if a recovery
    /// can use that snapshot.
    async fn open_transactions(&self, at: Offset) -> Result<Vec<ProducerId>, Stop> {
        let path = self.log.file_path(at, FileKind::Snapshot);
        let bytes = match fs::read(&path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            read => read.map_err(StorageError::io(Action::Read, &path))?,
        };
        let time = self.clock.now();
        let open = offload(move || {
            let state = ProducerState::load(&bytes, at, time).unwrap_or_default();
            state.active().filter_map(|it| it.transaction_start.map(|_| it.id)).collect()
        });
        Ok(open.await)
    }

    pub async fn store(&self, checkpoint: Checkpoint) -> Result<(), Stop> {
        let _step = self.step().await?;
        let text = {
            let mut state = self.log.state.borrow_mut();
            let cleaning = &mut state.cleaning;
            cleaning.stored = cleaning.stored.max(checkpoint.first_dirty);
            cleaning.checkpoint = checkpoint;
            cleaning.is_uncleanable = false;
            state.cleaning.checkpoint.encode(&state.core.epochs)
        };
        Ok(write_file(&self.log.path(), names::CLEANER_CHECKPOINT, text).await?)
    }

    /// Waits for the bandwidth limit, then checks that the pass may go on.
    pub async fn pace(&self) -> Result<(), Stop> {
        while let Some(delay) = self.log.shard.config.cleaner.delay() {
            self.check()?;
            deadline(now().after(delay), self.log.tasks.until(|| self.check().is_err())).await;
        }
        self.check()
    }

    /// Whether the pass may go on.
    pub fn check(&self) -> Result<(), Stop> {
        let log = self.log;
        let state = self.log.state.borrow();
        let is_online = state.writer.is_online() && log.dir_failure().is_none();
        let has_task =
            self.activity == Activity::Repair || state.core.config().compaction.is_some();
        let is_wanted = has_task && !log.shard.closed.get();
        let is_current = state.cleaning.is_untruncated() && log.tasks.may_begin(self.activity);
        if is_online && is_wanted && is_current { Ok(()) } else { Err(Stop::Outdated) }
    }

    /// Begins a change of the log's files, if the pass may go on.
    pub async fn step(&self) -> Result<Guard, Stop> {
        let tasks = &self.log.tasks;
        tasks.until(|| tasks.may_begin(Activity::PassStep) || self.check().is_err()).await;
        self.check()?;
        Ok(tasks.begin(Activity::PassStep).await)
    }
}
