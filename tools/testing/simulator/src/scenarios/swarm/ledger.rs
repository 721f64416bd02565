//! Judges a run by what its clients and its operator were told. It knows no feature, and reads no clock.
//!
//! - **Kept:** an acknowledged record stays at its offset, and a committed offset stays. A loss needs an [`Excuse`].
//! - **Gone:** a removed record, a deleted key and a refused reader do not come back, in no copy.
//! - **Live:** while Apache Kafka would give a service, the cluster gives it within a bound.
//! - **Honest:** while the cluster reports that it gives a service, it does so within that bound.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use flowstone_types::Instant;

/// A replica that has caught up needs no failover to join the ISR.
const JOINS_WITHIN: Duration = Duration::from_secs(2);

/// A broken rule. The text begins with the rule and the kind of the fault, and has the details after a second colon.
pub type Verdict = Result<(), String>;

/// What a producer has waited for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Acks {
    /// Nothing: the record counts once the leader's connection has taken it.
    Zero,
    /// The leader.
    One,
    /// All in-sync replicas.
    All,
}

/// The acknowledgement of a record or of a commit.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    /// When it arrived.
    pub at: Instant,
    /// What it promises.
    pub acks: Acks,
    /// Who gave it.
    pub broker: i32,
    /// The record's offset, or the committed offset. `None` with `acks=0`.
    pub offset: Option<i64>,
}

/// A reason for which some acknowledged records and commits may be missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Excuse {
    /// A fault by which Apache Kafka loses them too, or a command that has announced the loss.
    pub name: &'static str,
    /// Only those of this topic.
    pub topic: Option<&'static str>,
    /// Only the commits of this group.
    pub group: Option<&'static str>,
    /// Only those that this broker has acknowledged.
    pub broker: Option<i32>,
    /// Only those with at most this promise.
    pub acks: Acks,
    /// Only those at these offsets.
    pub offsets: Range<i64>,
    /// Only those that were acknowledged in this time. An open end lasts until [`Ledger::close_excuses`].
    pub times: Range<Instant>,
}

impl Excuse {
    /// An open excuse for everything.
    pub const fn all(name: &'static str) -> Self {
        let (offsets, times) = (0..i64::MAX, Instant(0)..Instant::NEVER);
        Self { name, topic: None, group: None, broker: None, acks: Acks::All, offsets, times }
    }

    /// An open excuse for everything of one topic.
    pub fn of(topic: &'static str, name: &'static str) -> Self {
        Self { topic: Some(topic), ..Self::all(name) }
    }

    fn covers(&self, topic: &str, group: Option<&str>, receipt: Receipt) -> bool {
        self.topic.is_none_or(|it| it == topic)
            && (self.group.is_none() || self.group == group)
            && self.broker.is_none_or(|it| it == receipt.broker)
            && receipt.acks <= self.acks
            && receipt.offset.is_none_or(|offset| self.offsets.contains(&offset))
            && self.times.contains(&receipt.at)
    }
}

/// What a client waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Service {
    /// A write to a topic, by the producer with this name.
    Write(&'static str, &'static str),
    /// A change of the metadata.
    Change,
    /// Free space on the full disk of this node, which has segments that it may delete.
    Space(i32),
    /// A further copy of a topic: the replica on this broker is in the ISR.
    InSync(&'static str, i32),
    /// The part that this node has in the cluster.
    Node(i32),
    /// An answer of the tiered store.
    Store,
}

/// Why a service is expected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Expected {
    /// Apache Kafka would give it.
    Live,
    /// The cluster reports that it gives it.
    Honest,
}

/// Why something must not be seen again.
#[derive(Clone, Copy, Debug)]
struct Ban {
    why: &'static str,
    excuse: Option<&'static str>,
}

#[derive(Debug)]
struct Record {
    topic: &'static str,
    /// Only in a topic that keeps the last record of each key.
    key: Option<u32>,
    is_tombstone: bool,
    receipt: Option<Receipt>,
    ban: Option<Ban>,
}

/// All that was promised in a run.
#[derive(Default)]
pub struct Ledger {
    /// A record's id is its index.
    records: Vec<Record>,
    /// The offsets that were sent for each topic and group, in order.
    commits: BTreeMap<(&'static str, &'static str), Vec<Commit>>,
    /// By topic and user.
    refused: BTreeMap<(&'static str, &'static str), Ban>,
    excuses: Vec<Excuse>,
    used: BTreeSet<&'static str>,
    waiting_since: BTreeMap<(Service, Expected), Instant>,
}

struct Commit {
    offset: i64,
    /// Without one, the request may still take effect.
    receipt: Option<Receipt>,
}

impl Ledger {
    /// A record is about to be sent. Returns its id.
    pub fn sending(&mut self, topic: &'static str, key: Option<u32>, is_tombstone: bool) -> usize {
        self.records.push(Record { topic, key, is_tombstone, receipt: None, ban: None });
        self.records.len() - 1
    }

    /// A record is acknowledged.
    pub fn acknowledged(&mut self, id: usize, receipt: Receipt) {
        self.records[id].receipt = Some(receipt);
    }

    /// A group has sent a commit, with or without success.
    pub fn committed(
        &mut self,
        (topic, group): (&'static str, &'static str),
        offset: i64,
        receipt: Option<Receipt>,
    ) {
        self.commits.entry((topic, group)).or_default().push(Commit { offset, receipt });
    }

    /// The offset of the record that was last acknowledged with `acks=1` or more.
    pub fn last_offset(&self, topic: &str) -> Option<i64> {
        self.records.iter().rev().filter(|it| it.topic == topic).find_map(|it| it.receipt?.offset)
    }

    /// The offset of the commit that was last acknowledged.
    pub fn last_commit(&self, place: (&'static str, &'static str)) -> Option<i64> {
        self.commits.get(&place)?.iter().rev().find_map(|it| it.receipt?.offset)
    }

    /// Allows a loss.
    pub fn excuse(&mut self, excuse: Excuse) {
        if !self.excuses.contains(&excuse) {
            self.excuses.push(excuse);
        }
    }

    /// No excuse so far covers what is acknowledged from now on.
    pub fn close_excuses(&mut self, now: Instant) {
        self.excuses.iter_mut().for_each(|it| it.times.end = it.times.end.min(now));
    }

    /// A command has removed the records that this excuse covers. They must not come back.
    pub fn removed(&mut self, scope: &Excuse) {
        for record in &mut self.records {
            let has_offset = |it: Receipt| it.offset.is_some() || scope.offsets.end == i64::MAX;
            if record
                .receipt
                .is_some_and(|it| has_offset(it) && scope.covers(record.topic, None, it))
            {
                record.ban = Some(Ban { why: scope.name, excuse: None });
            }
        }
    }

    /// The transaction of a record is aborted.
    pub fn aborted(&mut self, id: usize) {
        self.records[id].ban = Some(Ban { why: "abort", excuse: None });
    }

    /// From now on, a user must read neither the topic nor a copy of it.
    pub fn refuse(&mut self, topic: &'static str, user: &'static str, why: &'static str) {
        self.refused.insert((topic, user), Ban { why, excuse: None });
    }

    /// The records of a topic that were removed so far may come back.
    pub fn excuse_revival(&mut self, topic: &str, name: &'static str) {
        let records = self.records.iter_mut().filter(|it| it.topic == topic);
        let bans = records.filter_map(|it| it.ban.as_mut()).filter(|it| it.why != "abort");
        bans.for_each(|ban| ban.excuse = Some(name));
    }

    /// A user whom a topic has refused so far may read it again.
    pub fn excuse_reader(&mut self, topic: &'static str, user: &'static str, name: &'static str) {
        self.refused.entry((topic, user)).and_modify(|ban| ban.excuse = Some(name));
    }

    /// Judges all committed records of a topic, as offsets and ids.
    pub fn judge_records(&mut self, topic: &str, read: &[(i64, usize)]) -> Verdict {
        for &(offset, id) in read {
            let record = &self.records[id];
            assert_eq!(record.topic, topic, "Kept: a record is in another topic");
            match record.ban {
                Some(Ban { excuse: Some(name), .. }) => drop(self.used.insert(name)),
                Some(Ban { why, .. }) => {
                    return Err(format!("Gone: a record is back after {why}: {topic} at {offset}"));
                }
                None => {}
            }
        }
        self.judge_kept(topic, read, Instant::NEVER)?;
        let last: BTreeMap<_, _> =
            read.iter().filter_map(|&(offset, id)| Some((self.records[id].key?, offset))).collect();
        for record in self.records.iter().filter(|it| it.topic == topic && it.is_tombstone) {
            let (Some(receipt), Some(&found)) =
                (record.receipt, record.key.and_then(|it| last.get(&it)))
            else {
                continue;
            };
            if receipt.offset.is_some_and(|offset| found < offset) {
                let Some(name) = self.excuse_for(topic, None, receipt) else {
                    return Err(format!(
                        "Gone: a deleted key is back: {topic} at {found}, {record:?}"
                    ));
                };
                self.used.insert(name);
            }
        }
        Ok(())
    }

    /// Judges whether a topic, or a copy of it, has what was acknowledged before a time.
    pub fn judge_kept(&mut self, topic: &str, read: &[(i64, usize)], before: Instant) -> Verdict {
        let mut found = BTreeMap::<usize, Vec<i64>>::new();
        for &(offset, id) in read {
            found.entry(id).or_default().push(offset);
        }
        let mut lost = Vec::new();
        for (id, record) in self.records.iter().enumerate().filter(|it| it.1.topic == topic) {
            let Some(receipt) = record.receipt.filter(|it| it.at < before) else { continue };
            let offsets = found.remove(&id).unwrap_or_default();
            if matches!(offsets[..], [at] if receipt.offset.is_none_or(|offset| offset == at)) {
                continue;
            }
            let is_compacted = offsets.is_empty() && self.is_replaced(id);
            match is_compacted.then_some("compaction").or(self.excuse_for(topic, None, receipt)) {
                Some(name) => drop(self.used.insert(name)),
                None => lost.push((receipt, offsets)),
            }
        }
        let Some((first, offsets)) = lost.first() else { return Ok(()) };
        let (what, count) =
            (if offsets.is_empty() { "lost" } else { "moved or doubled" }, lost.len());
        Err(format!(
            "Kept: a record with acks={:?} is {what}: {count} of {topic}, the first with {first}, found at {offsets:?}",
            first.acks
        ))
    }

    /// Judges the offset that a group has now.
    pub fn judge_offset(
        &mut self,
        (topic, group): (&'static str, &'static str),
        found: Option<i64>,
    ) -> Verdict {
        let commits = self.commits.get(&(topic, group)).map_or(&[][..], Vec::as_slice);
        let unanswered = commits.iter().filter(|it| it.receipt.is_none());
        let mut lowest = unanswered.map(|it| it.offset).min().unwrap_or(i64::MAX);
        for receipt in commits.iter().rev().filter_map(|it| it.receipt) {
            lowest = lowest.min(receipt.offset.unwrap_or(0));
            if found >= Some(lowest) {
                break;
            }
            let Some(name) = self.excuse_for(topic, Some(group), receipt) else {
                return Err(format!(
                    "Kept: a committed offset is lost: {group} has {found:?} in {topic}, after {receipt}"
                ));
            };
            self.used.insert(name);
        }
        Ok(())
    }

    /// Judges that a user can read a topic, or its copy with this name.
    pub fn judge_reader(&mut self, topic: &'static str, user: &'static str, copy: &str) -> Verdict {
        match self.refused.get(&(topic, user)) {
            Some(Ban { excuse: Some(name), .. }) => drop(self.used.insert(name)),
            Some(Ban { why, .. }) => {
                return Err(format!("Gone: a user reads in spite of {why}: {user} reads {copy}"));
            }
            None => {}
        }
        Ok(())
    }

    /// A service that Apache Kafka would give is not expected, for this reason.
    pub fn waive(&mut self, name: &'static str) {
        self.used.insert(name);
    }

    /// A client has got a service.
    pub fn served(&mut self, service: Service) {
        self.waiting_since.retain(|(waiting, _), _| *waiting != service);
    }

    /// Replaces the list of the services that are expected. Judges those that were expected for all of `bound`. The
    /// reports of the cluster say nothing about the time after `reported_until`.
    pub fn expect(
        &mut self,
        all: &[(Service, Expected)],
        now: Instant,
        reported_until: Instant,
        bound: Duration,
    ) -> Verdict {
        self.waiting_since.retain(|key, _| all.contains(key));
        for &(service, why) in all {
            let bound = if matches!(service, Service::InSync(..)) { JOINS_WITHIN } else { bound };
            let (until, what) = match why {
                Expected::Live => (now, "Apache Kafka would serve a client that waits"),
                Expected::Honest => {
                    (now.min(reported_until), "the cluster reports no problem while a client waits")
                }
            };
            if until > self.waiting_since.entry((service, why)).or_insert(now).after(bound) {
                return Err(format!("{why:?}: {what}: {service:?} for {bound:?}"));
            }
        }
        Ok(())
    }

    /// The records that were sent, and those that were acknowledged.
    pub fn counts(&self) -> (u64, u64) {
        let acknowledged = self.records.iter().filter(|it| it.receipt.is_some());
        (self.records.len() as u64, acknowledged.count() as u64)
    }

    /// The excuses without which a rule would be broken.
    pub const fn used_excuses(&self) -> &BTreeSet<&'static str> {
        &self.used
    }

    fn excuse_for(&self, topic: &str, group: Option<&str>, it: Receipt) -> Option<&'static str> {
        self.excuses.iter().find(|excuse| excuse.covers(topic, group, it)).map(|excuse| excuse.name)
    }

    /// Whether a record is a tombstone, or another record of its key may be behind it.
    fn is_replaced(&self, id: usize) -> bool {
        let record = &self.records[id];
        let offset = |it: &Record| it.receipt.and_then(|it| it.offset);
        let is_behind = |(other_id, other): (usize, &Record)| {
            let may_be_late = offset(other).is_none() || offset(other) > offset(record);
            other_id != id && other.key == record.key && (other_id > id || may_be_late)
        };
        let mut others = self.records.iter().enumerate().filter(|it| it.1.topic == record.topic);
        record.is_tombstone || (record.key.is_some() && others.any(is_behind))
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at.since(Instant(0)).as_secs_f64();
        write!(f, "offset {:?} from broker {} at {seconds:.3} s", self.offset, self.broker)
    }
}
