//! Fetches records, passes them to the writer, and knows how far each partition has to be read.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_batch::gap_batch;
use flowstone_client::{Error, Network, RETRY_EVERY, batch_identity, check};
use flowstone_types::{Offset, Timestamp};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_response::PartitionData;

use super::Session;
use super::fetch::{Fetched, Wanted, end_offsets, fetch};
use super::problems::Subject;
use crate::{CommandError, Event, NotAppended, PartitionKey, Topic};

/// How long a fetch waits for records that exist. A broker that is short of memory has none for a fetch that cannot wait.
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(500);

/// The source's end offset at some time. Only reaching it completes a partition; an empty response does not.
pub(super) struct Goal {
    offset: i64,
    time: i64,
    /// Set by a fetch, which also shows that the source's log continues the backup.
    is_reached: bool,
    /// Whether the source has shown the backup's last batch, since this goal was set and since a fetch has last failed.
    is_compared: bool,
}

impl<N: Network> Session<'_, N> {
    /// Fetches from one leader after the other, while the writer has room. Returns the bytes that were taken.
    /// It pauses if it has got none of the records that are missing. It reads `only` that generation, or all.
    pub(super) async fn round(&mut self, only: Option<u32>) -> Result<usize, CommandError> {
        let room = self.writer.make_room().await;
        if !self.problems.note_store(Subject::Segments, room)? {
            self.cluster.network().sleep(RETRY_EVERY).await;
            return Ok(0);
        }
        let before = self.bytes;
        self.rounds += 1;
        self.is_behind = false;
        for (leader, mut wanted) in self.wanted() {
            wanted.retain(|it| only.is_none_or(|generation| it.generation == generation));
            if wanted.is_empty()
                || self.resting.get(&leader).is_some_and(|until| self.now() < *until)
                || self.writer.make_room().await.is_err()
            {
                continue;
            }
            let began = self.now();
            let time = self.host.wall_clock();
            let fetched = self.ask(leader, &wanted, time).await;
            let is_timeout = self.is_timeout(began);
            let Some(fetched) =
                self.problems.note_request(Subject::Broker(leader), fetched, is_timeout)
            else {
                for goal in self.goals.values_mut() {
                    goal.is_compared = false;
                }
                self.resting.insert(leader, self.now().after(self.elapsed(began) * 4));
                continue;
            };
            for (key, mut data) in fetched.partitions {
                let topic = &self.writer.manifest().topics[&key.generation];
                if !topic.takes_records() || !self.goals.contains_key(&key) {
                    continue;
                }
                if fetched.is_empty
                    && may_end_without_batch(topic)
                    && data.high_watermark > self.writer.position(key).0
                {
                    data.records = Some(gap_batch(Offset(data.high_watermark), Timestamp::NONE));
                }
                let taken = self.take(key, &data, time).await;
                self.problems.note(Subject::Partition(key), taken);
            }
        }
        if self.bytes == before && !self.is_complete() {
            self.cluster.network().sleep(RETRY_EVERY).await;
        }
        Ok(self.bytes - before)
    }

    /// The next round asks for the source's end offsets again, in `only` that generation or in all.
    pub(super) fn renew_goals(&mut self, only: Option<u32>) {
        let is_renewed = |key: &PartitionKey| only.is_none_or(|it| it == key.generation);
        for (key, goal) in self.goals.extract_if(.., |key, _| is_renewed(key)) {
            if !goal.is_reached {
                self.overdue.entry(key).or_insert(goal);
            }
        }
    }

    /// Asks a leader for the goals that its partitions lack, and then for records.
    async fn ask(&mut self, leader: i32, wanted: &[Wanted], time: i64) -> Result<Fetched, Error> {
        let ends =
            end_offsets(&mut self.cluster, leader, wanted, |key| !self.goals.contains_key(&key))
                .await?;
        for (key, end) in ends {
            match end {
                Ok(offset) => {
                    self.writer.see_source_end(key, offset, time);
                    self.goals
                        .insert(key, Goal { offset, time, is_reached: false, is_compared: false });
                    self.host.report(Event::Planned(self.lag(key)));
                }
                Err(error) => _ = self.problems.note(Subject::Partition(key), Err(error)),
            }
        }
        let lags = |Wanted { generation, indices, .. }: &Wanted| {
            indices
                .iter()
                .any(|&index| self.lag(PartitionKey { generation: *generation, index }) > 0)
        };
        let wait = if wanted.iter().any(lags) {
            FETCH_WAIT.min(self.cluster.timeout / 2)
        } else {
            Duration::ZERO
        };
        fetch(&mut self.cluster, leader, wanted, &self.writer, wait).await
    }

    /// The partitions to fetch, by leader. Their order rotates, since a full response leaves out the last ones.
    fn wanted(&mut self) -> BTreeMap<i32, Vec<Wanted>> {
        let mut all = BTreeMap::<i32, Vec<Wanted>>::new();
        let mut leaderless = Vec::new();
        for (name, generation) in self.generations.iter().map(|(name, it)| (name, *it)) {
            let topic = &self.writer.manifest().topics[&generation];
            if !topic.takes_records() {
                continue; // The next survey begins a new generation, or reads the configs.
            }
            let layout = self
                .cluster
                .topics()
                .get(name)
                .filter(|it| topic.id == flowstone_wire::hyphenated(it.id));
            let mut by_leader = BTreeMap::<i32, Vec<i32>>::new();
            for key in self.writer.manifest().keys_of(generation) {
                match layout
                    .and_then(|it| it.partitions.get(key.index as usize))
                    .map(|it| it.leader)
                {
                    _ if self.options.once && self.has_reached(key) => {}
                    Some(leader @ 0..) => by_leader.entry(leader).or_default().push(key.index),
                    _ => leaderless.push((key, format!("{name}-{}", key.index))),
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
            .retain(|subject| !matches!(subject, Subject::Broker(id) if !all.contains_key(id)));
        for (key, name) in leaderless {
            self.problems.note(
                Subject::Partition(key),
                check(|| name, ErrorCode::LeaderNotAvailable as i16, None),
            );
        }
        all
    }

    /// Takes one partition of the response to a fetch that was sent after `time`.
    async fn take(
        &mut self,
        key: PartitionKey,
        data: &PartitionData,
        time: i64,
    ) -> Result<(), CommandError> {
        let topic = self.writer.manifest().topics[&key.generation].name.clone();
        let name = format!("{topic}-{}", key.index);
        let position = self.writer.position(key).0;
        let lag = self.lag(key);
        let now = self.host.wall_clock();
        let lost = || format!("{name}: the cluster has lost records before offset {position}");
        if data.diverging_epoch.end_offset >= 0 {
            return Err(self.end_generation(key.generation, &lost()));
        }
        if data.error_code == ErrorCode::OffsetOutOfRange as i16 {
            let start = self.cluster.offsets(&topic, &[key.index], -2).await?.remove(&key.index);
            if let Some(start) = start.filter(|start| *start > position) {
                self.host.report(Event::Advanced(lag.min((start - position) as u64)));
                return self.skip(key, &topic, start);
            }
            let end = self.cluster.offsets(&topic, &[key.index], -1).await?.remove(&key.index);
            if end.is_some_and(|end| (0..position).contains(&end)) {
                return Err(self.end_generation(key.generation, &lost()));
            }
        }
        check(|| format!("fetch of {name}"), data.error_code, None)?;
        let fetched = data.records.as_deref().unwrap_or_default();
        if !fetched.is_empty() && Box::pin(self.has_other_last_batch(key, &topic)).await? {
            return Err(self.end_generation(key.generation, &lost()));
        }
        if self.writer.may_miss_tombstones(key, fetched, now) {
            let why = format!(
                "{name}: the backup was behind for longer than delete.retention.ms, so it may lack tombstones after offset {position}"
            );
            return Err(self.end_generation(key.generation, &why));
        }
        let doubt = self.writer.see_slow_first_copy(key, fetched, now);
        self.doubts.extend(doubt.map(|it| (key, it)));
        self.writer.see_compacted(key, fetched, data.high_watermark);
        match self.writer.append(key, fetched) {
            Ok(()) => {}
            Err(NotAppended::Diverged) => return Err(self.end_generation(key.generation, &lost())),
            Err(why) => return Err(CommandError::Damaged(format!("{name}: {why}"))),
        }
        if self.writer.position(key).0 > position {
            self.bytes += fetched.len();
            self.host.report(Event::Advanced(lag - self.lag(key)));
        }
        self.writer.see_stable_offset(key, data.last_stable_offset, data.high_watermark);
        self.check_goals(key, data.high_watermark, time);
        Box::pin(self.judge_slow_copy(key, &topic)).await;
        self.writer.see_source_start(key, data.log_start_offset);
        if let Some(keep_ms) = self.options.keep_ms() {
            self.writer.see_log_start(key, data.log_start_offset, keep_ms, now);
        }
        Ok(())
    }

    /// Whether the source has another batch in the place of the backup's last one.
    async fn has_other_last_batch(
        &mut self,
        key: PartitionKey,
        topic: &str,
    ) -> Result<bool, Error> {
        let goal = self.goals.get_mut(&key).expect("only a partition with a goal takes records");
        if let Some((end, last)) = self.writer.manifest().partition(key).last_batch
            && !goal.is_compared
        {
            let layout = self.cluster.topic(topic).await?;
            let leader = self.cluster.node(layout.partition(key.index)?.leader).await?;
            let found = leader.batch_at((topic, layout.id, key.index), end - 1).await?;
            if found.as_ref().and_then(batch_identity).is_some_and(|it| it != last) {
                return Ok(true);
            }
        }
        goal.is_compared = true;
        Ok(false)
    }

    /// Notes up to which time the backup has all records of a partition.
    fn check_goals(&mut self, key: PartitionKey, high_watermark: i64, time: i64) {
        let (position, _) = self.writer.position(key);
        self.is_behind |= position < high_watermark;
        if let Some(overdue) = self.overdue.get(&key).filter(|it| position >= it.offset) {
            self.writer.see_caught_up(key, overdue.time);
            self.overdue.remove(&key);
        }
        let goal = self.goals.get_mut(&key).expect("only a partition with a goal takes records");
        if position >= goal.offset {
            goal.is_reached = true;
            self.writer
                .see_caught_up(key, if position >= high_watermark { time } else { goal.time });
        } else if high_watermark < goal.offset {
            self.goals.remove(&key); // An unclean election may have shortened the log.
        }
    }

    /// Continues at the source's log start offset.
    fn skip(&mut self, key: PartitionKey, topic: &str, start: i64) -> Result<(), CommandError> {
        let missed = self.writer.missed_before(key, start);
        let index = key.index;
        if missed > 0 && !self.options.selection.is_purged(topic) {
            self.missed += missed;
            let (first, last) = (start - missed, start - 1);
            self.host.warn(format!(
                "{topic}-{index}: the cluster has deleted the offsets {first} to {last} before they were backed up"
            ));
        }
        if self.writer.skip_to(key, start) {
            return Ok(());
        }
        let why = format!(
            "{topic}-{index}: the deleted offsets may have had tombstones or transaction markers"
        );
        Err(self.end_generation(key.generation, &why))
    }

    /// The next survey finds the new generation. Returns the problem to print.
    fn end_generation(&mut self, generation: u32, why: &str) -> CommandError {
        self.writer.diverge(generation, self.host.wall_clock());
        CommandError::Damaged(format!(
            "{why}. The records so far stay in generation {generation} of the backup, and the topic is copied again as a new generation"
        ))
    }

    /// The offsets between the position and the goal.
    fn lag(&self, key: PartitionKey) -> u64 {
        self.goals
            .get(&key)
            .map_or(0, |goal| (goal.offset - self.writer.position(key).0).max(0) as u64)
    }

    pub(super) fn has_reached(&self, key: PartitionKey) -> bool {
        self.goals.get(&key).is_some_and(|goal| goal.is_reached)
    }

    /// Whether the source's log has continued each partition of a generation since its goal was set.
    pub(super) fn is_continued(&self, generation: u32) -> bool {
        let mut keys = self.writer.manifest().keys_of(generation);
        keys.all(|key| self.goals.get(&key).is_some_and(|it| it.is_reached || it.is_compared))
    }

    pub(super) fn is_complete(&self) -> bool {
        let mut keys = self.generations.values().flat_map(|it| self.writer.manifest().keys_of(*it));
        self.problems.is_empty() && keys.all(|key| self.has_reached(key))
    }
}

/// The cleaner of Apache Kafka 3 removes even the last batch of a log (KAFKA-17076). Such a broker sends a batch whenever
/// there is one (KIP-74), so its empty response shows that none is left. Only Kafka 3 has `message.format.version`.
/// For a topic that is tiered now, an empty response may also mean that the store is slow.
fn may_end_without_batch(topic: &Topic) -> bool {
    let value = |key: &str| topic.configs.get(key).or(topic.defaults.get(key));
    let is_kafka_3 = value("message.format.version").is_some();
    let is_flowstone = topic.defaults.keys().any(|key| key.starts_with("flowstone."));
    let is_tiered = value("remote.storage.enable").is_some_and(|it| it == "true");
    is_kafka_3 && !is_flowstone && !is_tiered && !topic.compactions.is_empty()
}

fn rotate<T>(items: &mut [T], steps: usize) {
    items.rotate_left(steps % items.len().max(1));
}
