//! Problems that Kafka's APIs do not show: brokers that keep restarting, slow disks, and refused
//! batches and request versions.
//!
//! A shard logs each symptom, and keeps it for some minutes. DescribeLogDirs reports the symptoms
//! to `flowstone doctor` and the console.

use flowstone_base::Base;
use flowstone_base::life::Stage;
use flowstone_quorum::MetadataQuorum;
use flowstone_store::{CommitStats, HANGS_AFTER, Store};
use flowstone_types::{Instant, NodeId, Uuid};
use flowstone_wire::symptoms::{Kind, Symptom};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tracing::warn;

/// How long a symptom is reported after it last happened.
pub(crate) const KEPT: Duration = Duration::from_mins(5);
/// A symptom that continues is logged again after this time.
pub(crate) const LOG_EVERY: Duration = Duration::from_mins(1);
/// The most subjects of one kind that a shard keeps. Further subjects are neither logged nor
/// reported until one has expired.
const SUBJECTS_MAX: usize = 32;

/// This many restarts within [`RESTARTS_WINDOW`] are a symptom, as for the alert
/// FlowstoneNodeRestarts.
const RESTARTS: usize = 3;
const RESTARTS_WINDOW: Duration = Duration::from_mins(15);

/// The flushes of a directory are judged at this interval.
const FLUSHES_WINDOW: Duration = Duration::from_secs(20);
/// A disk is slow if its mean flush takes longer than this, as for the alert FlowstoneSlowDisk.
const FLUSH_MEAN_MAX: Duration = Duration::from_millis(100);
/// The flushes of a slow disk must also add up to this time. One late flush of an idle disk is not
/// a symptom.
const FLUSHES_TIME_MIN: Duration = Duration::from_secs(5);
/// The disks are checked once a second. If two checks are further apart than this, the node was
/// paused.
const CHECK_GAP_MAX: Duration = Duration::from_secs(2);

/// A node logs a warning if it knows no active controller for this long. An election takes less
/// time.
const NO_LEADER_MAX: Duration = Duration::from_secs(10);

/// The symptoms of one shard.
#[derive(Default)]
pub struct Watch {
    noted: BTreeMap<Kind, BTreeMap<String, Noted>>,
    brokers: BTreeMap<NodeId, Runs>,
    /// The incarnation id of each broker at the last check.
    incarnations: BTreeMap<NodeId, Uuid>,
    /// The start of the current [`FLUSHES_WINDOW`], and the commits of each log directory until then.
    flushes: (Instant, Vec<CommitStats>),
    looked_at: Instant,
    /// When the next warning is logged, while there is no active controller.
    no_leader_due: Option<Instant>,
}

struct Noted {
    text: String,
    last: Instant,
    logged: Instant,
}

/// The restarts of one broker.
struct Runs {
    incarnation: Uuid,
    /// The latest restarts, at most [`RESTARTS`].
    restarts: VecDeque<Instant>,
}

impl Watch {
    /// Notes that something has happened to a subject. `text` is called only if a line is logged.
    pub fn note(
        &mut self,
        now: Instant,
        kind: Kind,
        subject: String,
        text: impl FnOnce() -> String,
    ) {
        let subjects = self.noted.entry(kind).or_default();
        let is_full = subjects.len() >= SUBJECTS_MAX;
        match subjects.get_mut(&subject) {
            Some(noted) if now.since(noted.logged) < LOG_EVERY => noted.last = now,
            None if is_full => {}
            _ => {
                let text = text();
                warn!("{subject}: {text}");
                subjects.insert(subject, Noted { text, last: now, logged: now });
            }
        }
    }

    /// The symptoms of the last minutes.
    pub fn recent(&self, now: Instant) -> Vec<Symptom> {
        let all = self.noted.iter().flat_map(|(kind, subjects)| {
            subjects.iter().map(move |(subject, noted)| Symptom {
                kind: *kind as i8,
                subject: subject.clone(),
                text: noted.text.clone(),
                age_seconds: now.since(noted.last).as_secs() as i32,
                ..Symptom::default()
            })
        });
        all.collect()
    }

    /// Called once a second. `quorum` is the replica of the metadata log, on the shard that has it.
    pub fn look(
        &mut self,
        now: Instant,
        base: &Base,
        store: &Store,
        quorum: Option<&MetadataQuorum>,
    ) {
        self.expire(now);
        self.look_at_disks(now, base.node.id, store, quorum.is_some());
        let image = base.view.image();
        let incarnations = || image.brokers.iter().map(|(id, it)| (*id, it.incarnation_id));
        self.forget_silence_of_restarted(incarnations().collect());
        // A node that starts replays old registrations.
        if let Some(quorum) = quorum
            && base.life.stage() == Stage::Ready
        {
            self.look_at_brokers(now, incarnations());
            self.look_at_quorum(now, quorum.figures().state);
        }
    }

    fn expire(&mut self, now: Instant) {
        for subjects in self.noted.values_mut() {
            subjects.retain(|_, noted| now.since(noted.last) < KEPT);
        }
    }

    /// A broker that has restarted was silent because it was down, and not because of a pause or of its network.
    fn forget_silence_of_restarted(&mut self, incarnations: BTreeMap<NodeId, Uuid>) {
        let before = std::mem::replace(&mut self.incarnations, incarnations);
        let Some(silent) = self.noted.get_mut(&Kind::SilentBroker) else { return };
        for (id, incarnation) in before {
            if self.incarnations.get(&id) != Some(&incarnation) {
                silent.remove(&format!("broker {id}"));
            }
        }
    }

    /// All shards share the record of a disk's progress, so only one shard has `reports_for_all`
    /// set.
    fn look_at_disks(&mut self, now: Instant, node: NodeId, store: &Store, reports_for_all: bool) {
        // Flushes that a pause has interrupted end before the next check. That check begins a new
        // window, and judges nothing.
        if now.since(std::mem::replace(&mut self.looked_at, now)) > CHECK_GAP_MAX {
            self.flushes = Default::default();
            return;
        }
        if !self.flushes.1.is_empty() && now.since(self.flushes.0) < FLUSHES_WINDOW {
            return;
        }
        let next = (now, store.commits().map(|(_, commits)| commits).collect());
        let (_, before) = std::mem::replace(&mut self.flushes, next);
        for ((dir, commits), before) in store.commits().zip(before) {
            let subject = || format!("broker {node} {}", dir.path().display());
            let hanging =
                reports_for_all.then(|| hang(dir.oldest_write_age(), dir.has_hanging_reads()));
            if let Some(text) = hanging.flatten().or_else(|| slowness(before, commits)) {
                self.note(now, Kind::SlowDisk, subject(), || text);
            }
            if reports_for_all && let Some(wait) = dir.limiting_flush_wait() {
                let ms = wait.as_millis();
                let text = || format!("flushing limits the producers: a batch waits for {ms} ms");
                self.note(now, Kind::FlushLimit, subject(), text);
            }
        }
    }

    fn look_at_brokers(&mut self, now: Instant, brokers: impl Iterator<Item = (NodeId, Uuid)>) {
        let mut known = std::mem::take(&mut self.brokers);
        for (id, incarnation) in brokers {
            let mut runs =
                known.remove(&id).unwrap_or(Runs { incarnation, restarts: VecDeque::new() });
            if std::mem::replace(&mut runs.incarnation, incarnation) != incarnation {
                runs.restarts.push_back(now);
                if runs.restarts.len() == RESTARTS
                    && runs
                        .restarts
                        .pop_front()
                        .is_some_and(|first| now.since(first) < RESTARTS_WINDOW)
                {
                    let minutes = RESTARTS_WINDOW.as_secs() / 60;
                    let text =
                        || format!("restarted at least {RESTARTS} times in {minutes} minutes");
                    self.note(now, Kind::Restarts, format!("broker {id}"), text);
                }
            }
            self.brokers.insert(id, runs);
        }
    }

    /// The leader's id is no evidence, because a prospective voter keeps the id of the last leader.
    fn look_at_quorum(&mut self, now: Instant, state: &str) {
        if ["leader", "follower", "observer"].contains(&state) {
            self.no_leader_due = None;
        } else if now >= *self.no_leader_due.get_or_insert(now.after(NO_LEADER_MAX)) {
            warn!(
                "there is no active controller: topics cannot be changed, and no leaders are elected. More than half of the voters must run"
            );
            self.no_leader_due = Some(now.after(LOG_EVERY));
        }
    }
}

/// Describes a hanging disk, from the age of its oldest running flush. `None` if the disk does not
/// hang.
fn hang(running: Duration, has_hanging_reads: bool) -> Option<String> {
    if running > HANGS_AFTER {
        return Some(format!(
            "the disk hangs: a flush has been running for {} s",
            running.as_secs()
        ));
    }
    has_hanging_reads.then(|| "the disk hangs: reads of records do not end".to_owned())
}

/// Describes a slow disk, from its commit counters at both ends of a window. `None` if the disk is
/// not slow.
fn slowness(before: CommitStats, after: CommitStats) -> Option<String> {
    let nanos = after.nanos - before.nanos;
    let mean = Duration::from_nanos(nanos.checked_div(after.groups - before.groups)?);
    (mean > FLUSH_MEAN_MAX && Duration::from_nanos(nanos) >= FLUSHES_TIME_MIN)
        .then(|| format!("the disk is slow: a flush takes {} ms on average", mean.as_millis()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default().after(Duration::from_secs(seconds))
    }

    #[test]
    fn three_restarts_within_a_quarter_of_an_hour_are_a_symptom() {
        let is_symptom = |starts: &[u64]| {
            let mut watch = Watch::default();
            for (run, second) in starts.iter().enumerate() {
                watch.look_at_brokers(at(*second), [(NodeId(6), Uuid(run as u128))].into_iter());
            }
            watch.recent(at(2000)).iter().any(|it| it.subject == "broker 6")
        };
        assert!(!is_symptom(&[0, 10, 20]));
        assert!(is_symptom(&[0, 10, 20, 30]));
        assert!(!is_symptom(&[0, 10, 20, 1000]));
        assert!(is_symptom(&[0, 10, 990, 1000, 1010]));
    }

    #[test]
    fn a_restart_ends_the_symptom_of_silence() {
        let mut watch = Watch::default();
        watch.note(at(0), Kind::SilentBroker, "broker 6".to_owned(), String::new);
        for (incarnation, symptoms) in [(1, 1), (1, 1), (2, 0)] {
            watch.forget_silence_of_restarted([(NodeId(6), Uuid(incarnation))].into());
            assert_eq!(watch.recent(at(1)).len(), symptoms);
        }
    }

    #[test]
    fn a_disk_is_slow_if_many_flushes_are_late_or_one_hangs() {
        let judged = |groups, ms: u64, running| {
            let after = CommitStats { groups, nanos: ms * 1_000_000, ..CommitStats::default() };
            let hanging = hang(Duration::from_secs(running), false);
            hanging.or_else(|| slowness(CommitStats::default(), after))
        };
        assert_eq!(
            [judged(0, 0, 0), judged(1, 900, 0), judged(1000, 19_000, 1)],
            [None, None, None]
        );
        assert_eq!(
            judged(20, 10_000, 0).unwrap(),
            "the disk is slow: a flush takes 500 ms on average"
        );
        assert_eq!(judged(0, 0, 12).unwrap(), "the disk hangs: a flush has been running for 12 s");
        assert!(hang(Duration::ZERO, true).unwrap().starts_with("the disk hangs: reads"));
    }

    #[test]
    fn symptoms_are_limited_and_expire() {
        let mut watch = Watch::default();
        for topic in 0..100 {
            watch.note(at(0), Kind::RefusedBatches, format!("topic {topic}"), String::new);
        }
        watch.note(at(0), Kind::SlowDisk, "disk".to_owned(), String::new);
        assert_eq!(watch.recent(at(0)).len(), SUBJECTS_MAX + 1);
        watch.note(at(50), Kind::SlowDisk, "disk".to_owned(), || unreachable!("logged 50 s ago"));
        watch.expire(at(310));
        assert_eq!(
            watch.recent(at(310)).iter().map(|it| it.age_seconds).collect::<Vec<_>>(),
            [260]
        );
    }
}
