//! Judges a run by what its clients and its operator were told. It knows no feature, and reads no clock.
//!
//! - **Kept:** a record that was acknowledged or read stays at its offset, once and unchanged. A committed offset stays.
//! - **Gone:** an aborted, refused or removed record, a deleted key and a refused reader do not come back.
//! - **Live:** while Apache Kafka would give a service, the cluster gives it within a bound.
//! - **Honest:** while the cluster reports that it gives a service, it does so within that bound.
//!
//! The ledger decides which promises an [`Excuse`] has voided. [`flowstone_history`] judges all others, as in each scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_history::{Commits, Made, PartitionHistory, RecordId};
use flowstone_types::{Instant, Timestamp};

/// A replica that has caught up needs no failover to join the ISR.
const JOINS_WITHIN: Duration = Duration::from_secs(2);
/// A client has connected and sent a record within this time, and a calm cluster has then stored it or never will.
const ARRIVES_WITHIN: Duration = Duration::from_secs(5);
/// The offsets of an excuse that only its times can limit.
pub const ANY_OFFSET: Range<i64> = 0..i64::MAX;

/// A broken rule. The text begins with the rule and the kind of the fault, and has the details after a second colon.
pub type Verdict = Result<(), String>;

/// A partition of a topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: &'static str,
    /// The partition's index.
    pub index: i32,
}

impl TopicPartition {
    /// Partition 0 of a topic.
    pub const fn first(topic: &'static str) -> Self {
        Self { topic, index: 0 }
    }
}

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

/// The acknowledgement of a record or of a commit, or the delivery of a record. A delivery promises as much as `acks=all`.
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

/// A reason for which some records and commits may be missing. It never covers a record that is moved or doubled.
///
/// It must follow from the faults and the commands that were played, and from what was seen before them. What the product
/// reports afterwards may only narrow it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Excuse {
    /// A fault by which Apache Kafka loses them too, or a command that asks for the loss.
    pub name: &'static str,
    /// Only those of this partition.
    pub partition: TopicPartition,
    /// Only those of this kind.
    pub subject: Subject,
    /// Only those that this broker has acknowledged.
    pub broker: Option<i32>,
    /// Only those with at most this promise.
    pub acks: Acks,
    /// Only the records at these offsets. A group may go back only to one of them.
    pub offsets: Range<i64>,
    /// Only those that were promised in this time. An open end lasts until [`Ledger::note_calm`].
    pub times: Range<Instant>,
}

/// What may be missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    /// All kinds of records.
    Records,
    /// The records of transactions.
    Transactions,
    /// The commits of this group.
    Commits(&'static str),
}

impl Excuse {
    /// For the records of a partition at these offsets that were promised in these times.
    pub const fn of(
        partition: TopicPartition,
        name: &'static str,
        offsets: Range<i64>,
        times: Range<Instant>,
    ) -> Self {
        let subject = Subject::Records;
        Self { name, partition, subject, broker: None, acks: Acks::All, offsets, times }
    }

    /// For the commits of a group in these times. The group may go back to one of these offsets.
    pub const fn of_commits(
        (partition, group): (TopicPartition, &'static str),
        name: &'static str,
        offsets: Range<i64>,
        times: Range<Instant>,
    ) -> Self {
        Self { subject: Subject::Commits(group), ..Self::of(partition, name, offsets, times) }
    }

    fn covers(&self, partition: TopicPartition, subject: Subject, receipt: Receipt) -> bool {
        let is_record = !matches!(subject, Subject::Commits(_));
        self.partition == partition
            && (self.subject == subject || (is_record && self.subject == Subject::Records))
            && self.broker.is_none_or(|it| it == receipt.broker)
            && receipt.acks <= self.acks
            && receipt.offset.is_none_or(|offset| self.offsets.contains(&offset))
            && self.times.contains(&receipt.at)
    }
}

/// A record as its producer has made it.
#[derive(Clone, Debug)]
pub struct Sent {
    /// Where it goes.
    pub partition: TopicPartition,
    /// Whether the broker must keep the order of its producer.
    pub is_idempotent: bool,
    /// Whether it is part of a transaction.
    pub is_transactional: bool,
    /// Its timestamp.
    pub time: Timestamp,
    /// Only in a topic that keeps the last record of each key.
    pub key: Option<Bytes>,
    /// `None` for a tombstone.
    pub value: Option<Bytes>,
}

/// The committed records of a partition or of its copy, with their offsets.
pub type Log = [(i64, RecordId)];

/// What a client waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Service {
    /// A write to a partition, by the producer with this name.
    Write(TopicPartition, &'static str),
    /// The new records of a partition, for the consumer with this isolation level.
    Read(TopicPartition, &'static str),
    /// A change of the metadata.
    Change,
    /// Free space on a full disk, by the deletion of the local segment at this offset.
    Space(TopicPartition, i64),
    /// A further copy of a partition: the replica on this broker is in the ISR.
    InSync(TopicPartition, i32),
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
    since: Instant,
    excuse: Option<&'static str>,
}

#[derive(Debug)]
struct Record {
    id: RecordId,
    sent: Sent,
    sent_at: Instant,
    /// No broker appends it after this time.
    arrives_until: Instant,
    /// Whether no `read_committed` consumer may get it: its producer has not asked to commit its transaction.
    is_void: bool,
    receipt: Option<Receipt>,
    /// Its first and its last delivery at each offset.
    deliveries: Vec<Receipt>,
    removal: Option<Ban>,
}

impl Record {
    fn promises(&self) -> impl Iterator<Item = Receipt> {
        self.receipt.iter().chain(&self.deliveries).copied()
    }

    fn offset(&self) -> Option<i64> {
        self.promises().find_map(|it| it.offset)
    }

    /// Whether it may have reached the log after `other`, by their times.
    fn may_arrive_after(&self, other: &Self) -> bool {
        other.sent_at < self.arrives_until
    }

    const fn subject(&self) -> Subject {
        if self.sent.is_transactional { Subject::Transactions } else { Subject::Records }
    }
}

/// All that was promised in a run.
#[derive(Default)]
pub struct Ledger {
    /// The number in a record's id is its index.
    records: Vec<Record>,
    /// The records below this index are no longer on their way.
    arrived_count: usize,
    /// The offsets that were sent for each partition and group, in order.
    commits: BTreeMap<(TopicPartition, &'static str), Vec<Commit>>,
    /// By topic and user.
    refused: BTreeMap<(&'static str, &'static str), Ban>,
    /// With the time at which each was given.
    excuses: Vec<(Excuse, Instant)>,
    /// The scopes of [`Self::expired`].
    expired: Vec<Excuse>,
    used: BTreeSet<&'static str>,
    waiting_since: BTreeMap<(Service, Expected), Instant>,
}

struct Commit {
    offset: i64,
    /// Without one, the request may still take effect.
    receipt: Option<Receipt>,
}

impl Ledger {
    /// The id for the next record of a producer.
    pub const fn next_id(&self, producer: u32) -> RecordId {
        RecordId { producer, number: self.records.len() as u32 }
    }

    /// The record with that id is about to be sent. Its only header must have the id, from [`RecordId::value`].
    pub fn sending(&mut self, id: RecordId, sent: Sent, now: Instant) {
        assert_eq!(id, self.next_id(id.producer));
        self.records.push(Record {
            id,
            is_void: sent.is_transactional,
            sent,
            sent_at: now,
            arrives_until: Instant::NEVER,
            receipt: None,
            deliveries: Vec::new(),
            removal: None,
        });
    }

    /// The producer of a record is about to commit its transaction.
    pub fn committing(&mut self, id: RecordId) {
        self.records[id.number as usize].is_void = false;
    }

    /// A record is acknowledged.
    pub fn acknowledged(&mut self, id: RecordId, receipt: Receipt) {
        let record = &mut self.records[id.number as usize];
        record.receipt = Some(receipt);
        if receipt.acks != Acks::Zero {
            record.arrives_until = receipt.at;
        }
    }

    /// The producer of a record has got an error that must be definite, because it would send the record again.
    pub fn turned_down(&mut self, id: RecordId, now: Instant) {
        let ban = Ban { why: "an error for its producer", since: now, excuse: None };
        self.records[id.number as usize].removal = Some(ban);
    }

    /// Compares a record of a partition or of its copy with what was sent, and returns its id.
    pub fn identify(
        &self,
        partition: TopicPartition,
        found: &flowstone_batch::Record,
        is_committed: bool,
    ) -> Result<RecordId, String> {
        let id = found.headers.iter().next().and_then(|(_, value)| RecordId::of(value?));
        let record =
            id.and_then(|id| self.records.get(id.number as usize).filter(|it| it.id == id));
        let Some(Record { id, sent, is_void, .. }) =
            record.filter(|it| it.sent.partition == partition)
        else {
            return Err(format!("Kept: nobody has sent a record: {partition} has {found:?}"));
        };
        if (sent.time, &sent.key, &sent.value) != (found.timestamp, &found.key, &found.value) {
            return Err(format!("Kept: a record has changed: {sent:?} is {found:?}"));
        }
        if *is_void && is_committed {
            let offset = found.offset;
            return Err(format!(
                "Gone: a consumer gets a record that is not committed: {partition} at {offset}"
            ));
        }
        Ok(*id)
    }

    /// A consumer has got a record. A transaction may still be aborted unless the consumer is `read_committed`.
    pub fn delivered(&mut self, id: RecordId, receipt: Receipt, is_committed: bool) {
        let Record { sent, sent_at, deliveries, .. } = &mut self.records[id.number as usize];
        let when_sent = Receipt { at: *sent_at, ..receipt };
        let has_expired =
            self.expired.iter().any(|it| it.covers(sent.partition, Subject::Records, when_sent));
        if has_expired || (sent.is_transactional && !is_committed) {
            return;
        }
        match deliveries.iter_mut().filter(|it| it.offset == receipt.offset).nth(1) {
            Some(last) => *last = receipt,
            None => deliveries.push(receipt),
        }
    }

    /// A group has sent a commit. Without a receipt, its result is not known.
    pub fn committed(
        &mut self,
        place: (TopicPartition, &'static str),
        offset: i64,
        receipt: Option<Receipt>,
    ) {
        self.commits.entry(place).or_default().push(Commit { offset, receipt });
    }

    /// The offset of the record that was last acknowledged with `acks=1` or more.
    pub fn last_offset(&self, partition: TopicPartition) -> Option<i64> {
        self.records_of(partition).rev().find_map(|it| it.receipt?.offset)
    }

    /// The lowest offset that was promised for a record with this timestamp or a later one.
    pub fn first_offset_since(&self, partition: TopicPartition, time: Timestamp) -> Option<i64> {
        let young = self.records_of(partition).filter(|it| it.sent.time >= time);
        young.filter_map(Record::offset).min()
    }

    /// The offset of the commit that was last acknowledged.
    pub fn last_commit(&self, place: (TopicPartition, &'static str)) -> Option<i64> {
        self.commits.get(&place)?.iter().rev().find_map(|it| it.receipt?.offset)
    }

    /// Allows a loss.
    pub fn excuse(&mut self, excuse: Excuse, now: Instant) {
        if self.excuses.iter().all(|it| it.0 != excuse) {
            self.excuses.push((excuse, now));
        }
    }

    /// The cluster is calm. No excuse so far covers what is promised from now on, and no old request is on its way.
    pub fn note_calm(&mut self, now: Instant) {
        self.excuses.iter_mut().for_each(|(it, _)| it.times.end = it.times.end.min(now));
        while let Some(record) = self.records.get_mut(self.arrived_count)
            && now.since(record.sent_at) > ARRIVES_WITHIN
        {
            record.arrives_until = record.arrives_until.min(now);
            self.arrived_count += 1;
        }
    }

    /// A command has removed the records that this excuse covers. They must not come back.
    pub fn removed(&mut self, scope: &Excuse, now: Instant) {
        for record in &mut self.records {
            let has_offset = |it: Receipt| it.offset.is_some() || scope.offsets.end == i64::MAX;
            let is_covered = |it: Receipt| {
                has_offset(it) && scope.covers(record.sent.partition, record.subject(), it)
            };
            // A record that was lost and sent again has a new offset.
            let latest = record.promises().max_by_key(|it| (it.offset.is_some(), it.at));
            if latest.is_some_and(is_covered) {
                let since = record.removal.map_or(now, |it| it.since);
                record.removal = Some(Ban { why: scope.name, since, excuse: None });
            }
        }
    }

    /// A replica has deleted the records at these offsets that were sent in these times. Another replica may keep them and
    /// deliver them, which promises nothing.
    pub fn expired(&mut self, scope: Excuse) {
        self.expired.push(scope);
    }

    /// From now on, a user must read neither the topic nor a copy of it.
    pub fn refuse(&mut self, topic: &'static str, user: &'static str, why: &'static str) {
        self.refused.insert((topic, user), Ban { why, since: Instant(0), excuse: None });
    }

    /// The records of this partition and these offsets may come back, if they were removed in this time.
    pub fn excuse_revival(&mut self, scope: &Excuse) {
        for record in self.records.iter_mut().filter(|it| scope.partition == it.sent.partition) {
            let is_covered = record.offset().is_none_or(|it| scope.offsets.contains(&it));
            if let Some(ban) =
                record.removal.as_mut().filter(|it| is_covered && scope.times.contains(&it.since))
            {
                ban.excuse = Some(scope.name);
            }
        }
    }

    /// A user whom a topic has refused so far may read it again.
    pub fn excuse_reader(&mut self, topic: &'static str, user: &'static str, name: &'static str) {
        self.refused.entry((topic, user)).and_modify(|ban| ban.excuse = Some(name));
    }

    /// Judges a partition at rest.
    pub fn judge_records(&mut self, partition: TopicPartition, log: &Log) -> Verdict {
        for &(offset, id) in log {
            match self.records[id.number as usize].removal {
                Some(Ban { excuse: Some(name), .. }) => drop(self.used.insert(name)),
                Some(Ban { why, .. }) => {
                    return Err(format!(
                        "Gone: a record is back after {why}: {partition} at {offset}"
                    ));
                }
                None => {}
            }
        }
        self.judge_copy(partition, log)
    }

    /// Judges a copy of what a partition has now. It may keep records that were removed from the partition.
    pub fn judge_copy(&mut self, partition: TopicPartition, log: &Log) -> Verdict {
        self.judge_backup(partition, log, Instant::NEVER..Instant::NEVER)
    }

    /// Judges a copy that was made in these times. It has all that was promised before them, and nothing that was sent after them.
    pub fn judge_backup(
        &mut self,
        partition: TopicPartition,
        log: &Log,
        made: Range<Instant>,
    ) -> Verdict {
        let at = made.start;
        let mut found = BTreeMap::<RecordId, Vec<i64>>::new();
        let mut last_of_key = BTreeMap::new();
        for &(offset, id) in log {
            let record = &self.records[id.number as usize];
            found.entry(id).or_default().push(offset);
            last_of_key.extend(record.sent.key.as_ref().map(|key| (key, (offset, record))));
        }
        let mut history = PartitionHistory::default();
        let mut lost = Vec::new();
        let mut used = Vec::new();
        let broken =
            |violation| format!("Kept: a record is moved or doubled: {violation}, in {partition}");
        for record in self.records_of(partition) {
            let Record { id, sent, .. } = record;
            let offsets = found.remove(&record.id).unwrap_or_default();
            history.sending(*id, sent.is_idempotent, Made::of_batch(sent.time.0, 0, 1));
            if offsets.is_empty() && record.removal.is_some_and(|it| it.since < at) {
                continue;
            }
            let last_of_key = sent.key.as_ref().and_then(|key| last_of_key.get(key)).copied();
            for (place, promise) in record.promises().enumerate().filter(|it| it.1.at < at) {
                let is_delivery = place > 0 || record.receipt.is_none();
                // An idempotent producer sends a record again whose acknowledgement it has missed.
                let is_missing = offsets.is_empty()
                    || (is_delivery && !offsets.iter().any(|it| Some(*it) == promise.offset));
                if offsets.is_empty() && self.is_compacted(record, promise, last_of_key, &made) {
                    used.push("compaction");
                } else if is_missing
                    && let Some(name) = self.excuse_for(partition, record.subject(), promise, at)
                {
                    used.push(name);
                } else if let Some((back, _)) = last_of_key
                    && offsets.is_empty()
                    && sent.value.is_none()
                {
                    return Err(format!(
                        "Gone: a deleted key is back: {partition} at {back}, {record:?}"
                    ));
                } else if offsets.is_empty() {
                    lost.push((is_delivery, promise));
                    break;
                } else if let Some(offset) = promise.offset {
                    let told = if is_delivery {
                        history.read(offset, &id.value(0)).map(drop)
                    } else {
                        history.acknowledged(*id, offset)
                    };
                    told.map_err(broken)?;
                }
            }
        }
        self.used.extend(used);
        if let Some((is_delivery, first)) = lost.first() {
            let which = if *is_delivery {
                "that was read".to_owned()
            } else {
                format!("with acks={:?}", first.acks)
            };
            return Err(format!(
                "Kept: a record {which} is lost: {} of {partition}, the first with {first}",
                lost.len()
            ));
        }
        history.is_all_with_gaps(log).map_err(broken)
    }

    /// Judges the offset that a group has now.
    pub fn judge_offset(
        &mut self,
        (partition, group): (TopicPartition, &'static str),
        found: Option<i64>,
    ) -> Verdict {
        let commits = self.commits.get(&(partition, group)).map_or(&[][..], Vec::as_slice);
        let floor = self.last_commit((partition, group)).unwrap_or(0);
        let found = found.unwrap_or(0);
        let mut history = Commits::default();
        history.committing(floor);
        for commit in commits.iter().filter(|it| it.receipt.is_none()) {
            history.committing(commit.offset);
            history.unanswered(commit.offset);
        }
        let Err(violation) = history.is(floor, found) else { return Ok(()) };
        if commits.iter().all(|it| it.offset < found) {
            return Err(format!(
                "Kept: a committed offset skips records: {group} in {partition}: {violation}"
            ));
        }
        // The last commit is undone, and so is each earlier one above the offset.
        let mut receipts = commits.iter().rev().filter_map(|it| it.receipt);
        for receipt in
            receipts.next().into_iter().chain(receipts.take_while(|it| it.offset > Some(found)))
        {
            let undone = Receipt { offset: Some(found), ..receipt };
            let Some(name) =
                self.excuse_for(partition, Subject::Commits(group), undone, Instant::NEVER)
            else {
                return Err(format!(
                    "Kept: a committed offset is lost: {group} has {found} in {partition}, after {receipt}"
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

    fn records_of(&self, partition: TopicPartition) -> impl DoubleEndedIterator<Item = &Record> {
        self.records.iter().filter(move |it| it.sent.partition == partition)
    }

    /// The first excuse that covers a promise, of those that were given `before` a time.
    fn excuse_for(
        &self,
        partition: TopicPartition,
        subject: Subject,
        promise: Receipt,
        before: Instant,
    ) -> Option<&'static str> {
        let mut given = self.excuses.iter().filter(|(_, at)| *at < before);
        given.find(|(it, _)| it.covers(partition, subject, promise)).map(|(it, _)| it.name)
    }

    /// Whether compaction accounts for a missing record. `last_of_key` is what the log has last of its key, with the offset.
    fn is_compacted(
        &self,
        record: &Record,
        promise: Receipt,
        last_of_key: Option<(i64, &Record)>,
        made: &Range<Instant>,
    ) -> bool {
        let Sent { partition, key, value, .. } = &record.sent;
        if let Some((offset, last)) = last_of_key {
            return promise.offset.map_or(last.may_arrive_after(record), |own| offset > own);
        }
        let is_tombstone = |it: &&Record| it.sent.key == *key && it.sent.value.is_none();
        let may_have_landed = |it: &&Record| {
            let is_removed = it.removal.is_some_and(|ban| ban.since < made.start);
            !it.is_void && !is_removed && it.sent_at < made.end
        };
        let may_be_later = |it: &Record| {
            let offset = it.promises().filter_map(|it| it.offset).max();
            it.may_arrive_after(record) && offset.is_none_or(|it| Some(it) > promise.offset)
        };
        let tombstones = self.records_of(*partition).filter(is_tombstone);
        key.is_some() && (value.is_none() || tombstones.filter(may_have_landed).any(may_be_later))
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at.since(Instant(0)).as_secs_f64();
        write!(f, "offset {:?} from broker {} at {seconds:.3} s", self.offset, self.broker)
    }
}
