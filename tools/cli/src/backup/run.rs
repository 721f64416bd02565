//! `flowstone backup run`: reads the source, and passes everything to the backup's writer.
//!
//! A failure of one partition, broker or request is a *problem*: it is printed once, and tried again while the rest goes on.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use flowstone_backup::{Error, NotAppended, Place, Sizes, Writer};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_response::PartitionData;
use indicatif::ProgressBar;
use regex::Regex;
use serde_json::json;

use super::fetch::{Wanted, fetch};
use super::location::Location;
use super::survey::{self, Generations};
use super::{failure, now, progress};
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::{bytes_text, say};
use crate::{Common, units};

const EXAMPLES: &str = "\
Examples:
  flowstone backup run /mnt/backup --once
  flowstone backup run /mnt/backup --topics 'orders,sensors\\..*' --expire-after 30d
  flowstone backup run s3://backups/plant --s3-endpoint https://s3.example.net --key-file backup.keys

A second run continues where the first one stopped.";

/// How often the metadata is read again while there is a problem.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The pause after a round that found few records.
const PAUSE: Duration = Duration::from_millis(250);
/// With fewer bytes in a round, the backup is up to date.
const ROUND_BYTES_MIN: usize = 256 << 10;
/// How long a manifest waits for the records that the cluster had when the manifest was due.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// The longest time between two expiries.
const EXPIRE_EVERY: Duration = Duration::from_hours(1);
/// The most problems that are printed at a time. One broker may lead thousands of partitions.
const PROBLEMS_PRINTED_MAX: usize = 20;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Run {
    #[command(flatten)]
    location: Location,
    /// Only these topics: names or regular expressions, separated by commas [default: all but the internal topics]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = whole_name)]
    topics: Vec<Regex>,
    /// Not these topics
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = whole_name)]
    exclude: Vec<Regex>,
    /// Stop when the backup has the records that the cluster had at the start
    #[arg(long)]
    once: bool,
    /// How often everything that was read is made restorable
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = units::duration)]
    interval: Duration,
    /// Delete records and topics from the backup this long after the cluster has deleted them [default: never]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    expire_after: Option<Duration>,
    /// Do not read ACLs. Reading them needs DESCRIBE on the cluster
    #[arg(long)]
    no_acls: bool,
}

/// Before and after a regular expression, so that it matches whole names.
const WHOLE: (&str, &str) = ("^(?:", ")$");

fn whole_name(text: &str) -> Result<Regex, String> {
    Regex::new(&[WHOLE.0, text.trim(), WHOLE.1].concat()).map_err(|why| why.to_string())
}

impl Run {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // The second one ends the process at once. The last manifest stays valid.
            signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&stop))?;
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        let (archive, mut cluster) = (self.location.archive(common)?, common.connect()?);
        cluster.refresh(None)?;
        let unmatched =
            |pattern: &&Regex| !cluster.topics().keys().any(|name| pattern.is_match(name));
        for pattern in self.topics.iter().filter(unmatched) {
            let text = &pattern.as_str()[WHOLE.0.len()..pattern.as_str().len() - WHOLE.1.len()];
            eprintln!("flowstone: no topic matches `{text}` of --topics");
        }
        let writer =
            Writer::open(archive, self.location.manifest, Sizes::default()).map_err(failure)?;
        let mut session = Session {
            options: self,
            common,
            cluster,
            writer,
            generations: Generations::new(),
            delete_retention_ms: BTreeMap::new(),
            goals: BTreeMap::new(),
            problems: BTreeMap::new(),
            resting: BTreeMap::new(),
            rounds: 0,
            bytes: 0,
            missed: 0,
            bar: if self.once {
                progress(0, "{human_pos} of {human_len} offsets")
            } else {
                ProgressBar::hidden()
            },
        };
        let result = session.copy(&stop);
        session.bar.finish_and_clear();
        result
    }

    fn is_chosen(&self, topic: &str) -> bool {
        let matches = |patterns: &[Regex]| patterns.iter().any(|pattern| pattern.is_match(topic));
        (self.topics.is_empty() || matches(&self.topics)) && !matches(&self.exclude)
    }

    fn keep_ms(&self) -> Option<i64> {
        self.expire_after.map(|time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }
}

/// What a problem is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Segments,
    Manifest,
    Expiry,
    Metadata,
    Configs,
    Acls,
    Groups,
    Broker(i32),
    Partition(Place),
}

/// The high watermark of a partition at its first fetch, where `--once` ends, or when a manifest was due.
struct Goal {
    offset: i64,
    time: i64,
}

struct Session<'a> {
    options: &'a Run,
    common: &'a Common,
    cluster: Cluster,
    writer: Writer,
    generations: Generations,
    /// `delete.retention.ms` of the compacted topics, by generation.
    delete_retention_ms: BTreeMap<u32, i64>,
    goals: BTreeMap<Place, Goal>,
    problems: BTreeMap<Subject, anyhow::Error>,
    /// Brokers that have failed, and when they are asked again. Their timeouts must not slow the others.
    resting: BTreeMap<i32, Instant>,
    rounds: usize,
    /// Bytes that were read since the last manifest.
    bytes: usize,
    /// Offsets that the source had deleted before this run read them.
    missed: i64,
    bar: ProgressBar,
}

impl Session<'_> {
    fn copy(&mut self, stop: &AtomicBool) -> anyhow::Result<()> {
        let Run { once, interval, .. } = *self.options;
        self.survey(true)?;
        let (mut surveyed, mut committed) = (Instant::now(), Instant::now());
        let (mut expired, mut idle_since) = (None::<Instant>, None);
        while !(stop.load(Ordering::Relaxed) || once && self.is_complete()) {
            let bytes = self.round()?;
            idle_since = (bytes == 0).then(|| idle_since.unwrap_or_else(Instant::now));
            let idle = idle_since.map(|since| since.elapsed()).unwrap_or_default();
            if once && idle > self.common.timeout {
                break;
            }
            // The first manifest does not wait for the interval.
            let is_due = committed.elapsed() >= interval
                || (!once && expired.is_none() && self.is_complete());
            if !self.problems.is_empty() && surveyed.elapsed() >= RETRY_EVERY {
                self.survey(false)?;
                surveyed = Instant::now();
            }
            if is_due {
                self.catch_up()?;
                let commit = self.commit();
                committed = Instant::now();
                if self.note_store(Subject::Manifest, commit)?
                    && expired.is_none_or(|at| at.elapsed() >= EXPIRE_EVERY)
                {
                    self.expire()?;
                    expired = Some(committed);
                }
            }
            if idle > PAUSE || (!once && bytes < ROUND_BYTES_MIN) {
                std::thread::sleep(PAUSE);
            }
        }
        // A cluster that does not answer must not delay the end.
        let is_silent =
            |subject: &Subject| matches!(subject, Subject::Metadata | Subject::Broker(_));
        if !once && !self.problems.keys().any(is_silent) {
            self.catch_up()?;
        }
        self.commit().map_err(failure)?;
        if !once {
            return Ok(());
        }
        self.expire()?;
        if let Some((_, problem)) = self.problems.pop_first() {
            return Err(problem.context("the backup is not complete"));
        }
        if !self.is_complete() {
            bail!("the backup is not complete. Run it again to continue");
        }
        if self.missed > 0 {
            bail!(
                "the backup lacks {} offsets that the cluster had deleted. Run the backup more often, or raise the retention",
                self.missed
            );
        }
        Ok(())
    }

    /// Reads all metadata and then the records, so that a manifest has the records of its new partitions and group offsets.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        self.survey(true)?;
        if !self.options.once {
            self.goals.retain(|place, goal| self.writer.position(*place).0 < goal.offset);
        }
        let began = Instant::now();
        loop {
            let is_stuck = self.round()? == 0 && !self.problems.is_empty();
            if is_stuck || self.is_complete() || began.elapsed() >= CATCH_UP_MAX {
                return Ok(());
            }
        }
    }

    /// Reads the cluster's metadata. It reads configs, ACLs and groups too if `all` is set, or if they have a problem.
    fn survey(&mut self, all: bool) -> anyhow::Result<()> {
        let refreshed = self.cluster.refresh(None);
        if !self.note(Subject::Metadata, refreshed) {
            return Ok(());
        }
        let options = self.options;
        let generations =
            survey::topics(&self.cluster, &mut self.writer, |name| options.is_chosen(name));
        let before = std::mem::replace(&mut self.generations, generations.map_err(failure)?);
        let (topics, brokers) = (&self.writer.manifest().topics, &self.cluster.brokers);
        let is_current = |place: &Place| {
            topics.get(&place.generation).is_some_and(|topic| topic.ended.is_none())
        };
        self.goals.retain(|place, _| is_current(place));
        self.delete_retention_ms.retain(|generation, _| topics.contains_key(generation));
        self.problems.retain(|subject, _| match subject {
            Subject::Partition(place) => is_current(place),
            Subject::Broker(id) => brokers.contains_key(id),
            _ => true,
        });
        let all = all || before != self.generations;
        if all || self.problems.contains_key(&Subject::Configs) {
            let read = survey::configs(
                &mut self.cluster,
                &mut self.writer,
                &self.generations,
                &mut self.delete_retention_ms,
            );
            self.note(Subject::Configs, read);
        }
        if !options.no_acls && (all || self.problems.contains_key(&Subject::Acls)) {
            let read = survey::acls(&mut self.cluster, &mut self.writer);
            self.note(Subject::Acls, read);
        }
        if all || self.problems.contains_key(&Subject::Groups) {
            let read = survey::groups(&mut self.cluster, &mut self.writer, &self.generations);
            self.note(Subject::Groups, read);
        }
        Ok(())
    }

    /// Fetches from one leader after the other, while the writer has room. Returns the bytes that were taken.
    fn round(&mut self) -> anyhow::Result<usize> {
        let room = self.writer.make_room();
        if !self.note_store(Subject::Segments, room)? {
            return Ok(0);
        }
        let before = self.bytes;
        self.rounds += 1;
        for (leader, wanted) in self.wanted() {
            let began = Instant::now();
            if self.resting.get(&leader).is_some_and(|until| began < *until)
                || self.writer.make_room().is_err()
            {
                continue;
            }
            match fetch(&mut self.cluster, leader, &wanted, &self.writer) {
                Ok(answers) => {
                    self.problems.remove(&Subject::Broker(leader));
                    let is_empty = answers
                        .values()
                        .all(|data| data.records.as_ref().is_none_or(bytes::Bytes::is_empty));
                    for (place, data) in answers {
                        let taken = self.take(place, &data, is_empty);
                        self.note(Subject::Partition(place), taken);
                    }
                }
                Err(failure) => {
                    self.resting.insert(leader, Instant::now() + began.elapsed() * 4);
                    self.note(Subject::Broker(leader), Err(failure));
                }
            }
        }
        Ok(self.bytes - before)
    }

    /// The partitions to fetch, by leader. Their order rotates, since a full response leaves out the last ones.
    fn wanted(&mut self) -> BTreeMap<i32, Vec<Wanted>> {
        let (mut all, mut leaderless) = (BTreeMap::<i32, Vec<Wanted>>::new(), Vec::new());
        for (name, generation) in self.generations.iter().map(|(name, it)| (name, *it)) {
            let topic = &self.writer.manifest().topics[&generation];
            if topic.ended.is_some() {
                continue; // The next survey begins a new generation.
            }
            let count = topic.partitions.len() as i32;
            let layout = self.cluster.topics().get(name).filter(|it| topic.id == it.id.to_string());
            let mut by_leader = BTreeMap::<i32, Vec<i32>>::new();
            for place in (0..count).map(|index| Place { generation, index }) {
                match layout
                    .and_then(|it| it.partitions.get(place.index as usize))
                    .map(|it| it.leader)
                {
                    _ if self.options.once && self.has_reached(place) => {}
                    Some(leader @ 0..) => by_leader.entry(leader).or_default().push(place.index),
                    _ => leaderless.push((place, format!("{name}-{}", place.index))),
                }
            }
            for (leader, mut indices) in by_leader {
                rotate(&mut indices, self.rounds);
                let id = layout.expect("it has a leader").id;
                all.entry(leader).or_default().push(Wanted {
                    generation,
                    name: name.clone(),
                    id,
                    indices,
                });
            }
        }
        for topics in all.values_mut() {
            rotate(topics, self.rounds);
        }
        self.problems
            .retain(|subject, _| !matches!(subject, Subject::Broker(id) if !all.contains_key(id)));
        for (place, name) in leaderless {
            self.note(
                Subject::Partition(place),
                check(|| name, ErrorCode::LeaderNotAvailable as i16, None),
            );
        }
        all
    }

    /// Takes one partition of a response. `is_empty` says that the whole response has no batch.
    fn take(&mut self, place: Place, data: &PartitionData, is_empty: bool) -> Result<(), Failure> {
        let topic = self.writer.manifest().topics[&place.generation].name.clone();
        let (name, (position, _)) =
            (format!("{topic}-{}", place.index), self.writer.position(place));
        let appended = if data.diverging_epoch.end_offset >= 0 {
            Err(NotAppended::Diverged)
        } else if data.error_code == ErrorCode::OffsetOutOfRange as i16 {
            let mut offset = |at| {
                Ok::<_, Failure>(
                    self.cluster.offsets(&topic, &[place.index], at)?.get(&place.index).copied(),
                )
            };
            match (offset(-2)?, offset(-1)?) {
                (Some(start), _) if start > position => {
                    let missed = self.writer.skip_to(place, start);
                    if missed > 0 {
                        self.missed += missed;
                        self.warn(format!("{name}: the cluster has deleted the offsets {position} to {} before they were backed up", start - 1));
                    }
                    self.bar.inc(if self.goals.contains_key(&place) {
                        (start - position) as u64
                    } else {
                        0
                    });
                    return Ok(());
                }
                (_, Some(end)) if (0..position).contains(&end) => Err(NotAppended::Diverged),
                _ => return check(|| format!("fetch of {name}"), data.error_code, None),
            }
        } else {
            check(|| format!("fetch of {name}"), data.error_code, None)?;
            let fetched = data.records.as_deref().unwrap_or_default();
            let retention_ms = self.delete_retention_ms.get(&place.generation);
            if retention_ms
                .is_some_and(|ms| self.writer.may_miss_tombstones(place, fetched, *ms, now()))
            {
                let why = format!(
                    "{name}: the backup was behind for longer than delete.retention.ms, so it may lack tombstones after offset {position}"
                );
                return Err(self.end_generation(place.generation, &why));
            }
            self.writer.append(place, fetched)
        };
        match appended {
            Ok(()) => {}
            Err(NotAppended::Diverged) => {
                let why = format!("{name}: the cluster has lost records before offset {position}");
                return Err(self.end_generation(place.generation, &why));
            }
            Err(why) => return Err(Failure::Damaged(format!("{name}: {why}"))),
        }
        let (reached, _) = self.writer.position(place);
        if reached > position {
            self.bytes += data.records.as_ref().map_or(0, bytes::Bytes::len);
        }
        let goal = self.goals.entry(place).or_insert_with(|| {
            self.bar.inc_length((data.high_watermark - position).max(0) as u64);
            Goal { offset: data.high_watermark, time: now() }
        });
        self.bar.inc((reached.min(goal.offset) - position).max(0) as u64);
        // Compaction may leave no batch between the position and the high watermark.
        if is_empty && data.high_watermark >= goal.offset {
            goal.offset = reached.min(goal.offset);
        }
        if reached >= goal.offset {
            let time = if reached >= data.high_watermark { now() } else { goal.time };
            self.writer.see_caught_up(place, time);
        }
        if let Some(keep_ms) = self.options.keep_ms() {
            self.writer.see_log_start(place, data.log_start_offset, keep_ms, now());
        }
        Ok(())
    }

    /// The next survey begins a new generation. Returns the problem to print.
    fn end_generation(&mut self, generation: u32, why: &str) -> Failure {
        self.writer.diverge(generation, now());
        Failure::Damaged(format!(
            "{why}. The records so far stay in generation {generation} of the backup, and the topic is copied again as a new generation"
        ))
    }

    fn has_reached(&self, place: Place) -> bool {
        self.goals.get(&place).is_some_and(|goal| self.writer.position(place).0 >= goal.offset)
    }

    fn is_complete(&self) -> bool {
        self.problems.is_empty()
            && self.generations.values().copied().all(|generation| {
                let count = self.writer.manifest().topics[&generation].partitions.len() as i32;
                (0..count).all(|index| self.has_reached(Place { generation, index }))
            })
    }

    fn commit(&mut self) -> Result<(), Error> {
        let number = self.writer.commit(now())?;
        self.problems
            .retain(|subject, _| !matches!(subject, Subject::Segments | Subject::Manifest));
        let (bytes, topics, problems) =
            (std::mem::take(&mut self.bytes), self.generations.len(), self.problems.len());
        let line = if self.common.json {
            json!({ "manifest": number, "topics": topics, "new_bytes": bytes, "problems": problems }).to_string()
        } else {
            let end = if problems == 0 { String::new() } else { format!(", {problems} problems") };
            format!(
                "Wrote manifest {number}: {topics} topics, {} of new records{end}.",
                bytes_text(bytes as f64)
            )
        };
        // A closed output must not end the backup.
        drop(self.bar.suspend(|| say(line)));
        Ok(())
    }

    fn expire(&mut self) -> anyhow::Result<()> {
        let Some(keep_ms) = self.options.keep_ms() else { return Ok(()) };
        let expired = self.writer.expire(keep_ms, now());
        let topics = &self.writer.manifest().topics;
        self.generations.retain(|_, generation| topics.contains_key(generation));
        if let Ok(bytes @ 1..) = expired {
            self.warn(format!("{} of records have expired", bytes_text(bytes as f64)));
        }
        self.note_store(Subject::Expiry, expired.map(drop)).map(drop)
    }

    /// Notes the outcome of an attempt. Returns whether it has succeeded.
    fn note(&mut self, subject: Subject, outcome: Result<(), impl Into<anyhow::Error>>) -> bool {
        let Err(problem) = outcome.map_err(Into::into) else {
            self.problems.remove(&subject);
            return true;
        };
        let is_new =
            self.problems.get(&subject).is_none_or(|old| old.to_string() != problem.to_string());
        if is_new && self.problems.len() < PROBLEMS_PRINTED_MAX {
            self.warn(&problem);
        }
        self.problems.insert(subject, problem);
        false
    }

    /// As [`Self::note`], but an error that no further attempt can mend ends the command.
    fn note_store(&mut self, subject: Subject, outcome: Result<(), Error>) -> anyhow::Result<bool> {
        match outcome {
            Ok(()) | Err(Error::Store(_) | Error::Missing(_) | Error::Damaged(_)) => {
                Ok(self.note(subject, outcome))
            }
            Err(error) => Err(failure(error)),
        }
    }

    fn warn(&self, text: impl Display) {
        self.bar.suspend(|| eprintln!("flowstone: {text}"));
    }
}

fn rotate<T>(items: &mut [T], steps: usize) {
    items.rotate_left(steps % items.len().max(1));
}
