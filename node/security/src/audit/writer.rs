//! Writes the audit log: one task, which continues the files of earlier runs.
//!
//! What it has written is on stable storage before it goes on. While it cannot write, events wait, and those that find no room
//! are lost. The log says then how many, and since when.

use super::{Mail, Post, Way, locked};
use anyhow::{Context, bail};
use bytes::Bytes;
use flowstone_audit::{End, FileName, Recorder, TAIL_BYTES, Torn};
use flowstone_config::Config;
use flowstone_runtime::local::{Receiver, Sender, oneshot};
use flowstone_runtime::{
    Buffer, File, Mailbox, OpenOptions, deadline, fs, guarded_clock, now, sleep, spawn, wall_clock,
    yield_now,
};
use flowstone_types::{Instant, Timestamp};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{error, info, warn};

/// A write ends after the line that reaches this size.
const WRITE_BYTES: usize = 64 << 10;
/// Events that are handled in a row. Other tasks of the shard wait meanwhile.
const EVENTS_IN_A_ROW: usize = 250;
/// How long the task waits for events before it looks whether earlier ones came again.
const WAIT: Duration = Duration::from_secs(1);
/// The pause between two writes, so that some events share a flush.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause after a write that failed.
const RETRY: Duration = Duration::from_secs(1);
/// How long a node that stops waits for the last lines.
const STOP_MAX: Duration = Duration::from_secs(5);
/// How often files are looked at that are kept only for `flowstone.audit.min.retention.ms`.
const LOOK_AT_KEPT: Duration = Duration::from_mins(1);
/// Such files are kept while one in so many bytes of the disk is free.
const FREE_SHARE: u64 = 5;

/// The log, as it was found.
pub struct Writer {
    dir: PathBuf,
    /// The files, oldest first. The last one is written.
    files: Vec<FileName>,
    files_max: usize,
    file_bytes: u64,
    min_retention_ms: i64,
    /// When old files are next looked at, unless a new file begins before.
    next_look: Instant,
    file: File,
    len: u64,
    recorder: Recorder,
    /// What a crash has left behind the last line.
    torn: Option<Torn>,
    post: Post,
    mail: Mailbox<Mail>,
    /// Lost events that the log tells of.
    lost_told: u64,
    /// Whether the node stops.
    stops: bool,
}

/// The task that writes.
pub struct Running {
    post: Post,
    done: Receiver<()>,
}

impl Writer {
    /// Finds the end of the log, or begins one. `None` if it is off.
    pub async fn open(config: &Config, way: &Way) -> anyhow::Result<Option<Self>> {
        let Some(post) = way.post.clone() else { return Ok(None) };
        let mail = way.mail.lock().expect("no shard panics and lives").take();
        let mail = mail.expect("there is one writer");
        let dir = config.settings.audit_dir.as_str();
        let opened = Self::find(config, Path::new(dir), post, mail).await;
        let opened = opened.with_context(|| {
            format!("flowstone.audit.dir: the audit log in {dir} cannot be continued")
        });
        opened.map(Some)
    }

    async fn find(
        config: &Config,
        dir: &Path,
        post: Post,
        mail: Mailbox<Mail>,
    ) -> anyhow::Result<Self> {
        let settings = &config.settings;
        let node = settings.node_id;
        fs::create_dir_all(dir).await?;
        let names =
            fs::read_dir(dir).await?.into_iter().filter_map(|entry| entry.name.parse().ok());
        let mut files: Vec<FileName> = names.filter(|name: &FileName| name.node == node).collect();
        files.sort_unstable();
        if files.is_empty() {
            files.push(FileName { node, first: 1 });
        }
        let newest = files[files.len() - 1];
        let mut file = open_file(dir, newest).await?;
        let mut len = file.len().await?;
        let End { mut last, mut torn, is_clean } = end_of(&file, len, newest).await?;
        if last.is_none() && len > TAIL_BYTES as u64 {
            bail!("{newest} does not end with an audit log line: move the files elsewhere");
        }
        if last.is_none() && torn.is_some() {
            // Nothing in it can be proved. It is kept for whoever wants to know.
            let path = dir.join(newest.to_string());
            fs::rename(&path, &path.with_extension("torn")).await?;
            file = open_file(dir, newest).await?;
            len = 0;
        }
        // The node may have been killed before the first line of a file was written.
        for name in files.iter().rev().skip(1) {
            if last.is_none() {
                let before = open_file(dir, *name).await?;
                let end = end_of(&before, before.len().await?, *name).await?;
                last = end.last;
                torn = end.torn.or(torn);
            }
        }
        if last.is_none() && newest.first != 1 {
            bail!("no file before {newest} contains an audit log line: move the files elsewhere");
        }
        if !is_clean && len > 0 {
            // What is behind its last line stays. The first line of the next file explains it.
            let first = last.map_or(1, |last| last.number + 1);
            let next = FileName { node, first };
            files.push(next);
            file = open_file(dir, next).await?;
            len = 0;
        }
        let last = last.unwrap_or_default();
        post.counts.last.store(last.number, Relaxed);
        Ok(Self {
            dir: dir.to_owned(),
            files,
            files_max: settings.audit_files.unsigned_abs() as usize,
            file_bytes: settings.audit_file_bytes.unsigned_abs(),
            min_retention_ms: settings.audit_min_retention_ms,
            next_look: now(),
            file,
            len,
            recorder: Recorder::new(node, last, settings.audit_access_interval_ms),
            torn,
            post,
            mail,
            lost_told: 0,
            stops: false,
        })
    }

    /// Begins to write.
    pub fn start(self) -> Running {
        let (sender, done) = oneshot();
        let post = self.post.clone();
        spawn(self.run(sender));
        Running { post, done }
    }

    async fn run(mut self, done: Sender<()>) {
        let last = self.recorder.last();
        info!(audit_last = %last, dir = %self.dir.display(), "opened the audit log");
        let mut lines = Vec::new();
        self.recorder.started(wall_clock(), self.torn.as_ref(), &mut lines);
        let mut is_last = false;
        loop {
            if lines.is_empty() {
                yield_now().await;
            } else {
                self.write(std::mem::take(&mut lines)).await;
            }
            if is_last {
                break;
            }
            if self.post.mailer.is_empty() && !self.stops {
                sleep(PAUSE).await;
            }
            let surplus = self.next_file(&mut lines).await;
            if surplus > 0 {
                self.write(std::mem::take(&mut lines)).await;
                self.remove(surplus).await;
            }
            is_last = self.gather(&mut lines).await;
        }
        info!(audit_last = %self.recorder.last(), "closed the audit log");
        let _ = done.send(()); // The node may not have waited for it.
    }

    /// Waits for events, and makes lines of them. Returns whether these are the last lines.
    async fn gather(&mut self, lines: &mut Vec<u8>) -> bool {
        self.summarize(false, lines);
        let is_more = self.recorder.repeated(wall_clock(), EVENTS_IN_A_ROW, lines);
        let mut first = if is_more || self.stops || !lines.is_empty() {
            self.mail.try_recv()
        } else {
            deadline(now().after(WAIT), self.mail.recv()).await
        };
        for _ in 0..EVENTS_IN_A_ROW {
            match first.take().or_else(|| self.mail.try_recv()) {
                Some(Mail::Event(time, event)) => self.recorder.event(time, &event, lines),
                Some(Mail::Stop) => {
                    self.stops = true;
                    self.summarize(true, lines);
                    self.recorder.end();
                    return false;
                }
                None => break,
            }
            if lines.len() >= WRITE_BYTES {
                break;
            }
        }
        let counts = &self.post.counts;
        if counts.lost.load(Relaxed) > self.lost_told {
            // Shards change all three under this lock. Without it, the count could be seen before its time.
            let mut guard = locked(&counts.lost_principals);
            let lost = counts.lost.load(Relaxed);
            let since = Timestamp(counts.lost_since.swap(0, Relaxed));
            let principals = std::mem::take(&mut *guard);
            drop(guard);
            let principals = Vec::from_iter(principals).join("; ");
            self.recorder.lost(wall_clock(), lost - self.lost_told, since, &principals, lines);
            self.lost_told = lost;
        }
        let is_last = self.stops && !is_more;
        if is_last {
            self.recorder.stopped(wall_clock(), lines);
        }
        is_last
    }

    /// Takes what the gate has counted.
    fn summarize(&mut self, is_end: bool, lines: &mut Vec<u8>) {
        let time = wall_clock();
        let summaries = locked(&self.post.gate).summaries(time, is_end);
        for summary in &summaries {
            self.recorder.summary(time, summary, lines);
        }
    }

    /// Puts lines on stable storage. After an error, all of them are written again to the same place.
    async fn write(&mut self, lines: Vec<u8>) {
        let lines = Bytes::from(lines);
        let is_retry = Cell::new(false);
        self.insist(async || {
            // A failed flush may have lost the new size of the file. Writing the same bytes again would not change the size.
            if is_retry.replace(true) {
                self.file.set_len(self.len).await?;
            }
            self.file.write_at(vec![lines.clone()], self.len).await?;
            self.file.datasync().await
        })
        .await;
        self.len += lines.len() as u64;
        self.post.counts.last.store(self.recorder.last().number, Relaxed);
    }

    /// Goes on in another file if this one is full. Returns how many files are too many. A line says that they are removed.
    async fn next_file(&mut self, lines: &mut Vec<u8>) -> usize {
        if self.len >= self.file_bytes {
            let last = self.recorder.last();
            let name = FileName { first: last.number + 1, ..self.files[self.files.len() - 1] };
            self.file = self.insist(async || open_file(&self.dir, name).await).await;
            self.len = 0;
            self.files.push(name);
            info!(audit_last = %last, file = %name, "rolled the audit log to a new file");
        } else if now() < self.next_look {
            return 0;
        }
        self.next_look = now().after(LOOK_AT_KEPT);
        let surplus = self.files.len().saturating_sub(self.files_max);
        // While the directory cannot be read, no file is removed.
        let surplus = if surplus == 0 { 0 } else { self.removable(surplus).await.unwrap_or(0) };
        if surplus > 0 {
            self.recorder.removed(wall_clock(), self.files[surplus].first - 1, lines);
        }
        surplus
    }

    /// How many of the `surplus` oldest files are removed. Recent ones stay while the disk has room: otherwise a client
    /// could erase the log by making changes.
    async fn removable(&self, surplus: usize) -> io::Result<usize> {
        let entries = fs::read_dir(&self.dir).await?;
        let space = fs::space(&self.dir).await?;
        let found = entries.iter().filter_map(|entry| Some((entry.name.parse().ok()?, entry)));
        let found: BTreeMap<FileName, _> = found.collect();
        let recent_since = guarded_clock().0.saturating_sub(self.min_retention_ms);
        let mut free = space.usable;
        for (count, name) in self.files[..surplus].iter().enumerate() {
            let Some(entry) = found.get(name) else { continue };
            if self.min_retention_ms > 0 && entry.modified.0 > recent_since {
                if free >= space.total / FREE_SHARE {
                    return Ok(count);
                }
                warn!(file = %name, "removing a file of the audit log before flowstone.audit.min.retention.ms: less than a fifth of the disk is free");
            }
            free += entry.len;
        }
        Ok(surplus)
    }

    async fn remove(&mut self, count: usize) {
        for name in self.files.drain(..count) {
            let path = self.dir.join(name.to_string());
            if let Err(why) = fs::remove_file(&path).await {
                error!(file = %path.display(), %why, "cannot remove an old file of the audit log");
            }
        }
    }

    /// Tries until it works. Events wait meanwhile.
    async fn insist<T>(&self, attempt: impl AsyncFn() -> io::Result<T>) -> T {
        let mut is_told = false;
        loop {
            let why = match attempt().await {
                Ok(done) if is_told => {
                    info!("writes to the audit log have resumed");
                    return done;
                }
                Ok(done) => return done,
                Err(why) => why,
            };
            self.post.counts.failures.fetch_add(1, Relaxed);
            if !is_told {
                let dir = self.dir.display();
                error!(%dir, %why, "the audit log cannot be written: events are queued, and are lost when the queue is full");
            }
            is_told = true;
            sleep(RETRY).await;
        }
    }
}

impl Running {
    /// Waits until all events are written, but not for long.
    pub async fn stop(self) {
        let until = now().after(STOP_MAX);
        while self.post.mailer.send(Mail::Stop).is_err() && now() < until {
            sleep(PAUSE).await;
        }
        if deadline(until, self.done).await.is_none() {
            let waiting = self.post.mailer.len();
            error!(waiting, "the audit log cannot be written: its last events are lost");
        }
    }
}

/// Opens a file of the log. Makes it if it does not exist.
async fn open_file(dir: &Path, name: FileName) -> io::Result<File> {
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    let file = File::open(&dir.join(name.to_string()), options).await?;
    fs::sync_dir(dir).await?;
    Ok(file)
}

async fn end_of(file: &File, len: u64, name: FileName) -> io::Result<End> {
    let from = len.saturating_sub(TAIL_BYTES as u64);
    let (read, buffer) = file.read_at(Buffer::with_capacity(TAIL_BYTES), from).await;
    read?;
    Ok(End::read(&buffer, name.first))
}
