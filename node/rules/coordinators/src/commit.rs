//! OffsetCommit, TxnOffsetCommit and its markers, OffsetFetch and OffsetDelete.

use crate::classic::State;
use crate::config::{
    Config, OFFSET_METADATA_UNITS_MAX, OFFSETS_PER_GROUP_MAX, OVERDUE_WRITES_MAX,
    PENDING_OFFSETS_MAX,
};
use crate::error::Error;
use crate::group::{Group, Kind};
use crate::groups::{Batching, Effect, Groups, RequestId, turn};
use crate::members::may_fetch;
use crate::offsets::{Committed, OffsetKey, Offsets};
use crate::pending::{Entry, Marker};
use crate::records;
use crate::request::{
    Answer, Commit, CommitTopic, FetchTopic, FetchedOffset, FetchedTopic, OffsetCommit,
    OffsetDelete, OffsetFetch, PartitionResult, Request, Text, TopicResult,
};
use crate::writes::{Then, WriteId};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_types::{Now, ProducerId, Timestamp, Uuid, valid_topic_name};

impl Groups {
    /// `transaction` is the producer and its epoch, if the request is a TxnOffsetCommit.
    pub(crate) fn commit(
        &mut self,
        now: Now,
        id: RequestId,
        commit: OffsetCommit,
        transaction: Option<(ProducerId, i16)>,
        effects: &mut Vec<Effect>,
    ) {
        let key = commit.group.clone();
        let new = !self.by_id.contains_key(&key);
        let is_behind = self.is_overdue && self.writes.count() >= OVERDUE_WRITES_MAX;
        let allowed = match self.kind(&key) {
            _ if is_behind => Err(Error::CoordinatorNotAvailable),
            Some(kind) => kind.may_commit(&commit, transaction.is_some()),
            // A group without members is created by its first offset.
            None if commit.generation < 0 => Ok(()),
            None if commit.knows_epochs(transaction.is_some()) => Err(Error::GroupIdNotFound),
            None => Err(Error::IllegalGeneration),
        };
        if let Err(error) = allowed {
            let answer = Request::Commit(commit).refused(error);
            effects.push(Effect::Answer { id, answer });
            return;
        }
        let growth = |offsets: &Offsets, topic: &CommitTopic, one: &Commit| {
            let metadata = one.metadata.as_ref().map_or(0, String::len);
            offsets.growth(
                &topic.name,
                one.partition,
                metadata,
                transaction.map(|(producer, _)| producer),
            )
        };
        let none = Offsets::default();
        let offsets = self.by_id.get(&key).map_or(&none, |group| &group.offsets);
        let more = commit.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|one| growth(offsets, topic, one));
            offsets.topic_growth(&topic.name) + partitions.sum::<usize>()
        });
        let may_grow = self.may_grow(&key, more.sum(), effects);
        let group = self.by_id.entry(key.clone()).or_insert_with(|| Group::new(&key, now.wall));
        // Like a heartbeat, a commit shows that the member is alive.
        if let (Kind::Classic(classic), None) = (&mut group.kind, transaction)
            && matches!(classic.state, State::Stable { .. } | State::Preparing(_))
        {
            classic.hear_from(&commit.member, now.clock);
        }
        let write = self.writes.next();
        let mut records = Vec::new();
        let mut keys = Vec::new();
        let mut results = Vec::new();
        for topic in &commit.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for one in &topic.partitions {
                let known = group.offsets.has(&topic.name, one.partition);
                let pending = group.offsets.pending(&topic.name, one.partition);
                let is_crowded = |(producer, _)| {
                    pending.len() >= PENDING_OFFSETS_MAX
                        && pending.iter().all(|entry| entry.producer != producer)
                };
                let full = (!known && group.offsets.len() >= OFFSETS_PER_GROUP_MAX)
                    || transaction.is_some_and(is_crowded);
                let lacks_memory = !may_grow && growth(&group.offsets, topic, one) > 0;
                let error = problem_of(topic, one, full, &self.config)
                    .or(lacks_memory.then_some(Error::CoordinatorNotAvailable));
                partitions.push(PartitionResult { partition: one.partition, error });
                if error.is_some() {
                    continue;
                }
                let before = group.offsets.newest(&topic.name, one.partition);
                let value = committed(topic, one, before, commit.retention_ms, now.wall);
                let key = OffsetKey {
                    group: key.clone(),
                    topic: topic.name.clone(),
                    partition: one.partition,
                };
                records.push(records::offset(&key, &value));
                let value = Some(value);
                match transaction {
                    None => group.offsets.begin(&topic.name, one.partition, write, value),
                    Some((producer, _)) => {
                        group.offsets.begin_pending(&key, Entry { producer, write, value });
                    }
                }
                keys.push(key);
            }
            results.push(TopicResult { name: topic.name.clone(), id: topic.id, partitions });
        }
        let answer = Answer::Commit(results);
        if records.is_empty() {
            if new {
                self.forget(&key);
            }
            effects.push(Effect::Answer { id, answer });
        } else if let Some((producer, epoch)) = transaction {
            self.transactions.entry(producer).or_default().extend(keys.iter().cloned());
            let then = Then::Pending { producer, keys, answer: (id, answer) };
            let batching = Batching::Transaction { producer, epoch };
            turn(&self.config, &mut self.writes, now, effects).append_as(batching, records, then);
        } else {
            let then = Then::Offsets { keys, deleted: Vec::new(), answer: Some((id, answer)) };
            turn(&self.config, &mut self.writes, now, effects).append(records, then);
        }
        self.reschedule(&key);
    }

    /// Notes that the shell has just appended a marker of `producer`. The shell must report the returned write as
    /// durable. The transaction's offsets are then committed or dropped.
    pub fn marker_appended(&mut self, producer: ProducerId, committed: bool) -> WriteId {
        let keys = self.transactions.remove(&producer).unwrap_or_default();
        let marker = Marker { producer, write: self.writes.next(), committed };
        self.writes.begin(Then::Marker { marker, keys })
    }

    pub(crate) fn fetch(&mut self, id: RequestId, fetch: OffsetFetch, effects: &mut Vec<Effect>) {
        let allowed = match self.kind(&fetch.group) {
            Some(Kind::Consumer(group)) => may_fetch(group.members(), &fetch),
            Some(Kind::Streams(group)) => may_fetch(group.members(), &fetch),
            Some(_) | None => Ok(()),
        };
        if let Err(error) = allowed {
            effects.push(Effect::Answer { id, answer: Answer::Fetch(Err(error)) });
            return;
        }
        // As in Kafka 4, such a fetch waits for the writes of its offsets, so that it gets no outdated offset. Only
        // open transactions cause UNSTABLE_OFFSET_COMMIT (KIP-447).
        let waits = (fetch.require_stable && !self.is_stalled && self.may_change(&fetch))
            || self.may_be_outdated(&fetch);
        if let Some(newest) = self.writes.newest().filter(|_| waits) {
            self.stable_fetches.push_back((newest, id, fetch));
        } else {
            let answer = Answer::Fetch(Ok(self.fetched(&fetch)));
            effects.push(Effect::Answer { id, answer });
        }
    }

    fn may_change(&self, fetch: &OffsetFetch) -> bool {
        self.by_id.get(&fetch.group).is_some_and(|Group { offsets, .. }| match &fetch.topics {
            None => offsets.any_may_change(),
            Some(topics) => topics.iter().any(|topic| {
                topic.partitions.iter().any(|at| offsets.may_change(&topic.name, *at))
            }),
        })
    }

    /// Whether the coordinator before this one may have acknowledged a newer offset than the durable one. This one knows that
    /// only once its log is committed as far as it was loaded.
    fn may_be_outdated(&self, fetch: &OffsetFetch) -> bool {
        let Some(group) = self.by_id.get(&fetch.group).filter(|_| self.writes.await_loaded())
        else {
            return false;
        };
        let offsets = &group.offsets;
        let loaded = WriteId::UNCOMMITTED;
        match &fetch.topics {
            None => offsets.any_awaits(loaded),
            Some(topics) => topics.iter().any(|topic| {
                topic.partitions.iter().any(|at| offsets.awaits(&topic.name, *at, loaded))
            }),
        }
    }

    /// The writes in progress will take long. Fetches get the durable offsets now.
    pub(crate) fn stalled(&mut self, effects: &mut Vec<Effect>) {
        self.is_stalled = true;
        for (newest, id, fetch) in core::mem::take(&mut self.stable_fetches) {
            if self.may_be_outdated(&fetch) {
                self.stable_fetches.push_back((newest, id, fetch));
                continue;
            }
            let answer = Answer::Fetch(Ok(self.fetched(&fetch)));
            effects.push(Effect::Answer { id, answer });
        }
    }

    /// Ends the wait of a fetch. Its client asks again, so fetches would pile up while the writes take long.
    pub(crate) fn give_up_fetch(&mut self, id: RequestId, effects: &mut Vec<Effect>) {
        // The oldest give up first.
        if let Some(place) = self.stable_fetches.iter().position(|(_, other, _)| *other == id) {
            let (_, id, fetch) = self.stable_fetches.remove(place).expect("it was found there");
            let answer = Request::Fetch(fetch).refused(Error::FETCH_LATER);
            effects.push(Effect::Answer { id, answer });
        }
    }

    /// Answers the fetches whose writes are all complete.
    pub(crate) fn release_fetches(&mut self, effects: &mut Vec<Effect>) {
        let oldest = self.writes.oldest();
        while let Some((newest, _, _)) = self.stable_fetches.front()
            && oldest.is_none_or(|oldest| *newest < oldest)
        {
            let (_, id, fetch) = self.stable_fetches.pop_front().expect("it was looked at");
            let answer = Answer::Fetch(Ok(self.fetched(&fetch)));
            effects.push(Effect::Answer { id, answer });
        }
    }

    /// An unknown group has no offsets. That is not an error.
    fn fetched(&self, fetch: &OffsetFetch) -> Vec<FetchedTopic> {
        let offsets = self.by_id.get(&fetch.group).map(|group| &group.offsets);
        let stable = |topic: &Text, found: FetchedOffset| {
            let is_pending =
                |offsets: &Offsets| !offsets.pending(topic, found.partition).is_empty();
            if fetch.require_stable && offsets.is_some_and(is_pending) {
                missing_at(found.partition, Some(Error::UnstableOffsetCommit))
            } else {
                found
            }
        };
        let Some(topics) = &fetch.topics else {
            let all = offsets.into_iter().flat_map(Offsets::all_durable);
            return all
                .map(|(name, found)| FetchedTopic {
                    name: name.clone(),
                    id: Uuid::ZERO,
                    partitions: found
                        .into_iter()
                        .map(|(at, value)| stable(name, found_at(at, value)))
                        .collect(),
                })
                .collect();
        };
        let one = |topic: &FetchTopic, partition: i32| {
            let value = offsets.and_then(|offsets| offsets.durable(&topic.name, partition));
            // The offset of a deleted topic is not valid for a new topic of the same name.
            let same = |value: &&Committed| {
                value.topic_id.is_zero() || topic.id.is_zero() || value.topic_id == topic.id
            };
            let found = value.filter(same).map(|value| found_at(partition, value));
            stable(&topic.name, found.unwrap_or_else(|| missing_at(partition, None)))
        };
        let topic = |topic: &FetchTopic| FetchedTopic {
            name: topic.name.clone(),
            id: topic.id,
            partitions: topic.partitions.iter().map(|partition| one(topic, *partition)).collect(),
        };
        topics.iter().map(topic).collect()
    }

    pub(crate) fn delete_offsets(
        &mut self,
        now: Now,
        id: RequestId,
        delete: &OffsetDelete,
        effects: &mut Vec<Effect>,
    ) {
        let group = self.by_id.get_mut(&delete.group);
        let group = group.ok_or(Error::GroupIdNotFound).and_then(|group| match &group.kind {
            Kind::Classic(classic) => classic.may_delete_offsets().map(|()| group),
            Kind::Consumer(_) | Kind::Streams(_) => Ok(group),
            Kind::Share(_) => Err(Error::GroupIdNotFound),
        });
        let group = match group {
            Ok(group) => group,
            Err(error) => {
                return effects
                    .push(Effect::Answer { id, answer: Answer::DeleteOffsets(Err(error)) });
            }
        };
        let write = self.writes.next();
        let mut records = Vec::new();
        let mut keys = Vec::new();
        let mut results = Vec::new();
        for (topic, partitions) in &delete.topics {
            let subscribed = group.kind.is_subscribed_to(topic);
            let error = subscribed.then_some(Error::GroupSubscribedToTopic);
            let result = |partition: &i32| PartitionResult { partition: *partition, error };
            results.push(TopicResult {
                name: topic.clone(),
                id: Uuid::ZERO,
                partitions: partitions.iter().map(result).collect(),
            });
            for partition in partitions.iter().filter(|_| !subscribed) {
                if group.offsets.has(topic, *partition) {
                    let group_id = delete.group.clone();
                    let key =
                        OffsetKey { group: group_id, topic: topic.clone(), partition: *partition };
                    records.push(records::offset_tombstone(&key));
                    group.offsets.begin(topic, *partition, write, None);
                    keys.push(key);
                }
            }
        }
        let answer = Answer::DeleteOffsets(Ok(results));
        if records.is_empty() {
            effects.push(Effect::Answer { id, answer });
        } else {
            let then = Then::Offsets { keys, deleted: Vec::new(), answer: Some((id, answer)) };
            turn(&self.config, &mut self.writes, now, effects).append(records, then);
        }
    }
}

fn problem_of(topic: &CommitTopic, one: &Commit, full: bool, config: &Config) -> Option<Error> {
    let units_max = usize::try_from(config.offset_metadata_max).unwrap_or(0);
    let units_max = units_max.min(OFFSET_METADATA_UNITS_MAX);
    // A text has no more UTF-16 units than UTF-8 bytes, so most texts need not be counted.
    let too_large =
        |text: &String| text.len() > units_max && text.encode_utf16().count() > units_max;
    if one.metadata.as_ref().is_some_and(too_large) {
        Some(Error::OffsetMetadataTooLarge)
    } else if !valid_topic_name(&topic.name) || one.partition < 0 {
        Some(Error::InvalidRequest)
    } else if full {
        Some(Error::UnknownServerError)
    } else {
        None
    }
}

fn committed(
    topic: &CommitTopic,
    one: &Commit,
    before: Option<&Committed>,
    retention_ms: i64,
    now: Timestamp,
) -> Committed {
    let unchanged = before.filter(|before| before.offset == one.offset);
    Committed {
        offset: one.offset,
        leader_epoch: one.leader_epoch,
        in_epoch: one.in_epoch,
        metadata: one.metadata.as_deref().unwrap_or("").into(),
        at: now,
        unchanged_since: unchanged.map_or(now, |before| before.unchanged_since),
        expires_at: (retention_ms != -1).then(|| Timestamp(now.0.saturating_add(retention_ms))),
        topic_id: topic.id,
    }
}

fn found_at(partition: i32, value: &Committed) -> FetchedOffset {
    FetchedOffset {
        partition,
        offset: value.offset,
        leader_epoch: value.leader_epoch,
        in_epoch: value.in_epoch,
        metadata: value.metadata.to_string(),
        unchanged_since: Some(value.unchanged_since),
        error: None,
    }
}

fn missing_at(partition: i32, error: Option<Error>) -> FetchedOffset {
    FetchedOffset {
        partition,
        offset: -1,
        leader_epoch: -1,
        in_epoch: None,
        metadata: String::new(),
        unchanged_since: None,
        error,
    }
}
