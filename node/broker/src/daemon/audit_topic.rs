//! Copies the audit log to `flowstone.audit.topic`.
//!
//! One task reads what the writer has put on stable storage. So nothing waits for the topic, and lines wait in the files while it is
//! away, also across restarts. A line may be copied twice. It is dropped only if its file is removed first.
//!
//! The copy makes no line for each batch. Another broker logs this node's login, and its access once in an interval.

use crate::broker::Broker;
use crate::cluster::auto_create::ensure_internal;
use crate::cluster::own_produce::produce;
use flowstone_audit::{FileName, TAIL_BYTES, ToCopy};
use flowstone_base::life::Stage;
use flowstone_batch::BatchBuilder;
use flowstone_links::Links;
use flowstone_runtime::{Buffer, File, OpenOptions, fs, sleep, spawn, wall_clock};
use flowstone_security::audit::Counts;
use flowstone_types::{Offset, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{error, info, warn};

/// How often it looks for new lines.
const LOOK: Duration = Duration::from_millis(500);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(1);
/// A failure is logged if it comes so often in a row. A new topic or a new leader causes a few.
const FAILURES_TOLD: u32 = 5;

/// The state of the copy.
struct Copier {
    broker: Rc<Broker>,
    name: String,
    dir: PathBuf,
    links: Links,
    /// The topic that has the lines so far. A new one with the same name gets all lines again.
    topic: Option<Uuid>,
    /// Where the next line is looked for: a file, and an offset in it.
    place: Option<(FileName, u64)>,
    /// The most lines in a batch. It is halved when a batch is above the topic's `max.message.bytes`.
    lines_max: u64,
}

/// Begins to copy, if a topic is set.
pub fn start(broker: &Rc<Broker>) {
    let settings = &broker.node.config.settings;
    let Some(name) = settings.audit_topic.clone() else { return };
    let links =
        Links::new(format!("node-{}-audit", broker.node.id), &broker.security.tls.to_brokers);
    let dir = settings.audit_dir.clone().into();
    spawn(
        Copier {
            broker: Rc::clone(broker),
            name,
            dir,
            links,
            topic: None,
            place: None,
            lines_max: u64::MAX,
        }
        .run(),
    );
}

impl Copier {
    async fn run(mut self) {
        let mut failures = 0_u32;
        while self.broker.life.stage() < Stage::Stopping {
            let outcome = self.step().await;
            let topic = &self.name;
            match outcome {
                Ok(has_more) => {
                    if std::mem::take(&mut failures) >= FAILURES_TOLD {
                        info!(topic, "producing to flowstone.audit.topic has resumed");
                    }
                    if !has_more {
                        sleep(LOOK).await;
                    }
                }
                Err(why) => {
                    failures = failures.saturating_add(1);
                    if failures == FAILURES_TOLD {
                        warn!(
                            topic,
                            "cannot produce to flowstone.audit.topic; events stay in the audit files and will be \
                             retried: {why}"
                        );
                    }
                    sleep(RETRY).await;
                }
            }
        }
    }

    fn counts(&self) -> &Counts {
        self.broker.security.audit.counts().expect("a topic needs flowstone.audit.dir")
    }

    /// Copies one batch. Returns whether more lines may wait.
    async fn step(&mut self) -> Result<bool, String> {
        let partition = self.partition().await?;
        let of_dir = |error: io::Error| format!("flowstone.audit.dir: {error}");
        if self.topic != Some(partition.topic) {
            let noted = self.noted(partition.topic).await.map_err(of_dir)?;
            self.counts().copied.store(noted, Relaxed);
            self.topic = Some(partition.topic);
            self.place = None;
        }
        let after = self.counts().copied.load(Relaxed);
        let last = self.counts().last.load(Relaxed);
        if after >= last {
            return Ok(false);
        }
        let (file, through) = self.file_after(after).await.map_err(of_dir)?;
        let before = after.max(file.first.saturating_sub(1));
        let through = through.min(last).min(before.saturating_add(self.lines_max));
        let offset = self.place.filter(|(known, _)| *known == file).map_or(0, |(_, at)| at);
        let bytes = self.read(file, offset).await.map_err(of_dir)?;
        let found = ToCopy::find(&bytes, after, through);
        if !found.lines.is_empty() {
            let mut batch = BatchBuilder::new(Offset::ZERO);
            let key = self.broker.node.id.to_string();
            for line in &found.lines {
                batch.push(wall_clock(), Some(key.as_bytes()), Some(line), &[]);
            }
            match produce(&self.broker, &self.links, (&self.name, partition), batch.build()).await {
                Err(why) if why.code == ErrorCode::MessageTooLarge && found.lines.len() > 1 => {
                    self.lines_max = found.lines.len() as u64 / 2;
                    return Ok(true);
                }
                produced => produced.map_err(|why| why.text())?,
            }
        }
        // If nothing can be read, the file has lost the rest of its lines.
        let copied = if found.read == 0 { through } else { found.last };
        let dropped = copied - after - found.lines.len() as u64;
        if dropped > 0 {
            self.counts().not_copied.fetch_add(dropped, Relaxed);
            error!(
                dropped,
                after,
                topic = self.name,
                "audit log files were deleted before their lines were produced to flowstone.audit.topic"
            );
        }
        self.place = Some((file, offset + found.read as u64));
        self.counts().copied.store(copied, Relaxed);
        if copied > after {
            let note = format!("{} {copied}\n", partition.topic);
            fs::write_atomic(&self.note_path(), note.into_bytes()).await.map_err(of_dir)?;
        }
        Ok(copied < last)
    }

    /// The partition of this node. Creates the topic if it does not exist.
    async fn partition(&self) -> Result<PartitionId, String> {
        ensure_internal(&self.broker, &self.name).await.map_err(|refusal| refusal.text())?;
        let image = self.broker.view.image();
        let topic =
            image.topics.named(&self.name).ok_or("this node does not know the topic yet")?;
        let index = self.broker.node.id.0.checked_rem(topic.partition_count() as i32);
        Ok(PartitionId { topic: topic.id, index: index.ok_or("the topic has no partitions yet")? })
    }

    /// The file that says how far the copy is: the id of the topic, and the number of a line.
    fn note_path(&self) -> PathBuf {
        self.dir.join(format!("audit-{}.copied", self.broker.node.id))
    }

    /// The last line that an earlier run has copied to this topic. Without a valid note, all that the files have is copied.
    async fn noted(&self, topic: Uuid) -> io::Result<u64> {
        let note = fs::read(&self.note_path()).await.unwrap_or_default();
        let number =
            str::from_utf8(&note).ok().and_then(|note| note.strip_prefix(&topic.to_string()));
        let number = number.and_then(|number| number.trim().parse().ok());
        match number.filter(|number| *number <= self.counts().last.load(Relaxed)) {
            Some(number) => Ok(number),
            None => Ok(self.file_after(0).await?.0.first.saturating_sub(1)),
        }
    }

    /// The file with the line after this one, or else the oldest file; and the highest number that it may have.
    async fn file_after(&self, line: u64) -> io::Result<(FileName, u64)> {
        let names =
            fs::read_dir(&self.dir).await?.into_iter().filter_map(|it| it.name.parse().ok());
        let mut files: Vec<FileName> =
            names.filter(|it: &FileName| it.node == self.broker.node.id.0).collect();
        files.sort_unstable();
        let at = files.partition_point(|file| file.first <= line + 1).saturating_sub(1);
        let through = files.get(at + 1).map_or(u64::MAX, |next| next.first - 1);
        Ok((*files.get(at).ok_or(io::ErrorKind::NotFound)?, through))
    }

    async fn read(&self, name: FileName, offset: u64) -> io::Result<Buffer> {
        let file = File::open(&self.dir.join(name.to_string()), OpenOptions::default()).await?;
        let (read, buffer) = file.read_at(Buffer::with_capacity(TAIL_BYTES), offset).await;
        read.map(|_| buffer)
    }
}
