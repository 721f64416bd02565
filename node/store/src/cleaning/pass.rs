//! One pass over one log: maps the dirty keys, then cleans and swaps one group of segments after the other.
//!
//! The shard only moves windows of bytes. Checksums, hashes and compression are computed beside it, one window at a time.

use std::io::ErrorKind;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::compaction::{
    Backlog, Checkpoint, Cleaned, Fed, KeyMap, Mapping, Rules, Span, SpanReader, Stage, Sweep,
    groups,
};
use flowstone_log::{Activity, Compaction, FileKind, ProducerState, names};
use flowstone_runtime::{
    Buffer, File, OpenOptions, PAGE_BYTES, Yielder, deadline, fs, now, offload, random_bytes,
};
use flowstone_types::{Offset, ProducerId};
use tracing::info;

use super::output::{Output, discard};
use super::{Clock, Stop, advance_expiry, compaction, next_pass};
use crate::error::{Action, StorageError};
use crate::log::{Health, Inner, Log};
use crate::tasks::Guard;

/// How much is read at once, unless a single batch is larger: the largest pooled buffer.
const WINDOW_BYTES: usize = 1 << 20;

/// A pass under way.
pub(super) struct Pass<'a> {
    pub log: &'a Rc<Inner>,
    backlog: Backlog,
    log_start: Offset,
    clock: Clock,
}

/// Gives a log of the log directory `at` a pass, if that is still due when its turn comes. Returns whether the key map was too
/// small for the dirty records.
pub(super) async fn run(log: &Rc<Inner>, at: usize, clock: Clock) -> Result<bool, Stop> {
    let is_wanted = || compaction(log).is_some() && log.dir() == at;
    let _turn = log.shard.config.cleaner.turn(is_wanted).await.ok_or(Stop::Outdated)?;
    let Some((config, backlog)) = next_pass(log, clock.now()) else { return Ok(false) };
    let _pass = log.tasks.begin(Activity::Pass).await;
    let (log_start, rules) = begin(log, &config);
    let pass = Pass { log, backlog, log_start, clock };
    let outcome = match pass.clean(rules).await {
        Ok(is_short) => Ok(is_short),
        Err(Stop::Storage(error)) if error.is_failed_write() => Err(Stop::Storage(error)),
        Err(stop) => {
            // Files that changed under the pass are not damaged.
            let has_changed = pass.check().is_err() || log.state.borrow().core.start() != log_start;
            let stop = if has_changed { Stop::Outdated } else { stop };
            if log.state.borrow().goes_on()
                && let Err(error) = discard(&log.path()).await
            {
                log.shard.fail_dir(log.dir(), &error);
            }
            Err(stop)
        }
    };
    log.state.borrow_mut().cleaning.pass_below = None;
    outcome
}

/// Notes that a pass begins. Returns the log start offset and the rules, as they are now.
fn begin(log: &Inner, config: &Compaction) -> (Offset, Rules) {
    let mut state = log.state.borrow_mut();
    let committed = state.committed();
    state.cleaning.pass_below = Some(committed);
    let rules = Rules {
        delete_retention_ms: config.delete_retention_ms,
        index_interval_bytes: state.core.config().index_interval_bytes,
        segment_bytes: state.core.config().segment_bytes,
        expirable_below: state.cleaning.expiry.below().min(state.first_dirty()),
        last_batches: state.core.producers.last_batches(committed),
    };
    (state.core.start(), rules)
}

impl Pass<'_> {
    async fn clean(&self, rules: Rules) -> Result<bool, Stop> {
        let (log, cleaner, began) = (self.log, &self.log.shard.config.cleaner, now());
        let (spans, first_dirty) = (&self.backlog.spans, self.backlog.first_dirty);
        let cleanable = spans.last().expect("a log that is due has segments").end;
        // A `*.cleaned` file of an earlier pass would make a start abandon the swaps of this one.
        discard(&log.path()).await?;

        let settings = cleaner.settings();
        let map_bytes = settings.map_bytes / settings.passes_max.max(1);
        let (keys_max, secret) = ((cleanable.0 - first_dirty.0) as u64, random_bytes());
        let keys = offload(move || KeyMap::new(keys_max, map_bytes, settings.load_factor, secret));
        let mapping = Box::new(Mapping::new(keys.await, self.log_start, first_dirty));
        let (mapping, _) = self.read(self.backlog.dirty(), mapping, async |_| Ok(())).await?;
        let (end, keys) = (mapping.end(), mapping.keys());

        let segment_bytes = rules.segment_bytes;
        let mut sweep = Box::new(Sweep::new(*mapping, rules));
        let (mut bytes_before, mut bytes_after) = (0, 0);
        for group in groups(spans, end, segment_bytes) {
            let bytes: u64 = group.iter().map(|span| span.segment.bytes).sum();
            let cleaned_bytes;
            (sweep, cleaned_bytes) = self.clean_group(group, bytes, sweep).await?;
            (bytes_before, bytes_after) = (bytes_before + bytes, bytes_after + cleaned_bytes);
        }
        let checkpoint = sweep.checkpoint();
        offload(move || drop(sweep)).await; // Unmapping a large key map takes milliseconds.
        self.store(checkpoint).await?;
        advance_expiry(log);

        let took = now().since(began);
        cleaner.passed(took, (keys * KeyMap::SLOT_BYTES) as f64 / map_bytes.max(1) as f64);
        info!(log = %log.path().display(), first_dirty_offset = %end, keys, bytes_before, bytes_after, seconds = took.as_secs_f64(), "log compacted");
        Ok(end < cleanable)
    }

    /// Cleans a group of `bytes`. Returns how many bytes it has then.
    async fn clean_group(
        &self,
        group: &[Span],
        bytes: u64,
        mut sweep: Box<Sweep>,
    ) -> Result<(Box<Sweep>, u64), Stop> {
        let base = group[0].segment.base;
        sweep.begin_group(group, &self.open_transactions(base).await?, self.clock.now());
        if group.len() == 1 {
            let is_unchanged;
            (sweep, is_unchanged) = self.read(group, sweep, async |_| Ok(())).await?;
            if is_unchanged {
                return Ok((sweep, bytes));
            }
        }
        sweep.begin_output(base);
        let modified = group[group.len() - 1].segment.modified;
        let (mut output, mut cleaned) = (Output::create(self, base, bytes).await?, Vec::new());
        let write = async |sweep: &mut Sweep| {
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
        (sweep, _) = self.read(group, sweep, write).await?;
        cleaned.push(output.finish(sweep.end_output(), modified).await?);
        self.swap(group, &cleaned, sweep.checkpoint().first_dirty).await?;
        Ok((sweep, cleaned.iter().map(|segment| segment.bytes).sum()))
    }

    /// Gives a stage the batches of these segments, and calls `after` after each window. Returns whether it took all.
    async fn read<S: Stage + Send + 'static>(
        &self,
        spans: &[Span],
        mut stage: Box<S>,
        mut after: impl AsyncFnMut(&mut S) -> Result<(), Stop>,
    ) -> Result<(Box<S>, bool), Stop> {
        let log = self.log;
        for span in spans {
            let base = span.segment.base;
            let aborted = Log(log.clone()).aborted(base.max(self.log_start)..span.end).await?;
            stage.begin_segment(span, aborted);
            let direct = log.shard.config.direct_io;
            let path = log.log_path(base);
            let file = File::open(&path, OpenOptions { direct, ..OpenOptions::default() }).await;
            let file = file.map_err(StorageError::io(Action::Open, &path))?;
            let mut reader = SpanReader::new(*span);
            let mut fed = reader.feed(&Bytes::new(), &mut *stage, || ())?;
            while let Fed::More(bytes) = fed {
                let window = self.window(&file, span, reader.position(), bytes).await?;
                let step = offload(move || {
                    let mut yielder = Yielder::default();
                    (reader.feed(&window, &mut *stage, || yielder.give_way()), reader, stage)
                });
                let result;
                (result, reader, stage) = step.await;
                fed = result?;
                after(&mut stage).await?;
            }
            if fed == Fed::Stopped {
                return Ok((stage, false));
            }
        }
        Ok((stage, true))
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
        let (skip, left) = ((position - page) as usize, (span.segment.bytes - page) as usize);
        let buffer = Buffer::with_capacity((skip + bytes).max(left.min(WINDOW_BYTES)));
        let turn = self.log.disk().reading.acquire(self.log).await;
        let (result, buffer) = file.read_at(buffer, page).await;
        drop(turn);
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

    /// The producers that have a transaction open in the producer snapshot at `at`, if a recovery can use one.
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

    async fn store(&self, checkpoint: Checkpoint) -> Result<(), Stop> {
        let _step = self.step().await?;
        let text = {
            let mut state = self.log.state.borrow_mut();
            let cleaning = &mut state.cleaning;
            (cleaning.checkpoint, cleaning.is_uncleanable) = (checkpoint, false);
            cleaning.stored = cleaning.stored.max(checkpoint.first_dirty);
            checkpoint.encode(&state.core.epochs)
        };
        let file = self.log.path().join(names::CLEANER_CHECKPOINT);
        let written = fs::write_atomic(&file, text.into_bytes()).await;
        Ok(written.map_err(StorageError::io(Action::Write, &file))?)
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
        let (log, state) = (self.log, self.log.state.borrow());
        let is_online = matches!(state.health, Health::Online) && log.dir_failure().is_none();
        let is_wanted = state.core.config().compaction.is_some() && !log.shard.closed.get();
        let is_current = state.cleaning.pass_below.is_some() && log.tasks.may_begin(Activity::Pass);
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
