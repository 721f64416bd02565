//! Consumers of a simulated broker: each asks in its own way, and every partition must move on.
//!
//! Separate from the workload, which has what all clients share. Some read one partition, some all;
//! with fetch sessions (KIP-227) or without; with limits from none to a single byte; from an offset or
//! from a time on.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use flowstone_history::{RecordId, Violation};
use flowstone_runtime::{now, random_u64};
use flowstone_types::Instant;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::messages::{FetchRequest, FetchResponse};
use flowstone_wire::{ErrorCode, topic_name};

use crate::link::Link;
use crate::records::read_all;
use crate::workload::{Client, TOPIC, Workload, code, pause};

/// How much later than `fetch.max.wait.ms` a healthy broker may answer.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);
/// How long a leader may take to serve all that was acknowledged, once all is well.
const LEADER_LEARNS_WITHIN: Duration = Duration::from_secs(15);
/// ListOffsets: the log's start.
const EARLIEST: i64 = -2;

/// How a consumer fetches.
#[derive(Clone, Copy, Debug)]
struct Limits {
    in_session: bool,
    min_bytes: i32,
    max_bytes: i32,
    partition_max_bytes: i32,
    max_wait: Duration,
}

impl Limits {
    fn draw(partitions: usize) -> Self {
        let bytes = [0, 1, 5_000, 1 << 20, 1 << 20];
        let pick = |from: &[i32]| from[random_u64() as usize % from.len()];
        Self {
            in_session: random_u64().is_multiple_of(2),
            min_bytes: pick(&[0, 1, 1, 1, 10_000]),
            max_bytes: pick(&bytes),
            partition_max_bytes: if partitions > 1 { 1 << 20 } else { pick(&bytes) },
            max_wait: Duration::from_millis(pick(&[0, 50, 50, 300]) as u64),
        }
    }

    /// Everything there is, at once.
    const ALL: Self = Self {
        in_session: false,
        min_bytes: 0,
        max_bytes: 1 << 20,
        partition_max_bytes: 1 << 20,
        max_wait: Duration::ZERO,
    };
}

/// One consumer.
pub(crate) struct Consumer {
    all: Rc<Workload>,
    number: u32,
    link: Link,
    limits: Limits,
    /// Where it is in each of its partitions; those that were served last come last.
    positions: Vec<(i32, i64)>,
    /// The session's id and the epoch of the next request; and the positions and leader epochs that the broker knows.
    session: (i32, i32),
    known: BTreeMap<i32, (i64, i32)>,
    /// The leader epochs in its last fetch, by partition.
    epochs: Vec<i32>,
}

impl Consumer {
    /// One that reads these partitions from their start.
    pub fn new(all: Rc<Workload>, number: u32, partitions: impl Iterator<Item = i32>) -> Self {
        let positions: Vec<_> = partitions.map(|partition| (partition, 0)).collect();
        let link = Link::new(&all.servers);
        let limits = Limits::draw(positions.len());
        all.control.note(format_args!("consumer {number}: {positions:?}, {limits:?}"));
        Self {
            all,
            number,
            link,
            limits,
            positions,
            session: (0, 0),
            known: BTreeMap::new(),
            epochs: Vec::new(),
        }
    }

    /// Its life.
    pub async fn run(mut self) {
        while !self.all.stopping.get() {
            let read = self.fetch().await;
            let at = random_u64() as usize % self.positions.len();
            let (partition, position) = self.positions[at];
            match random_u64() % 8 {
                // One commits for each partition: see `Commits`.
                0 | 1 if self.number != partition as u32 => {}
                0 => self.all.commit(&mut self.link, partition, position).await,
                1 => _ = self.all.committed(&mut self.link, partition).await,
                2 if read == Some(0) => {
                    let start = self.start(partition);
                    self.positions[at].1 =
                        start + (random_u64() % ((position - start).max(0) as u64 + 1)) as i64;
                }
                3 => {
                    let wanted = self.all.plan.partitions[partition as usize].times.wanted();
                    self.look_up(partition, wanted.0).await;
                }
                _ => {}
            }
            self.all.rest().await;
        }
    }

    /// The whole of its first partition, from a broker that is well.
    pub async fn whole(&mut self) -> Vec<(i64, RecordId)> {
        let partition = self.positions[0].0;
        self.limits = Limits::ALL;
        self.positions = vec![(partition, self.start(partition))];
        let mut log = Vec::new();
        let patience = now().after(LEADER_LEARNS_WITHIN);
        loop {
            let from = self.positions[0].1;
            let Some(response) = self.ask().await else {
                pause(100).await;
                continue;
            };
            let answer = response.responses.first().map(|topic| &topic.partitions[0]);
            let Some(answer) = answer else { continue };
            let read = self.take(from, answer).await;
            let start = self.start(partition);
            log.retain(|(offset, _)| *offset >= start); // Retention goes on meanwhile.
            match read {
                Some(read) if read.is_empty() && answer.high_watermark == from => {
                    // A follower may lag behind what others were told is committed, acknowledged or not.
                    let committed = self.all.with(partition, |history| {
                        history.acknowledged_end().max(history.watermark())
                    });
                    if from >= committed || now() >= patience {
                        return log;
                    }
                    // A new leader may still have to learn how far the records are committed.
                    self.link.find_leader(partition).await;
                    pause(100).await;
                }
                Some(read) => log.extend(read),
                None => pause(100).await,
            }
        }
    }

    /// Fetches once; returns how many records came, `None` where there was no answer.
    async fn fetch(&mut self) -> Option<usize> {
        let response = self.ask().await?;
        let mut count = 0;
        // Of a session, what is not in the answer has nothing new.
        let mut silent: Vec<i32> = self.positions.iter().map(|(partition, _)| *partition).collect();
        for answer in response.responses.iter().flat_map(|topic| &topic.partitions) {
            silent.retain(|partition| *partition != answer.partition_index);
            let asked = self.positions.iter().find(|(it, _)| *it == answer.partition_index);
            let from = asked.expect("it was asked for").1;
            count += self.take(from, answer).await?.len();
        }
        for partition in silent {
            self.moved(partition, false);
        }
        Some(count)
    }

    async fn ask(&mut self) -> Option<FetchResponse> {
        let (id, epoch) = self.session;
        self.epochs =
            self.all.numbers().map(|partition| self.all.leader_epoch(partition)).collect();
        let epoch_of = |partition: i32| self.epochs[partition as usize];
        let is_full = !self.limits.in_session || epoch == 0;
        let wanted = |(partition, position): &(i32, i64)| {
            let mut wanted = FetchPartition::default();
            wanted.partition = *partition;
            wanted.fetch_offset = *position;
            wanted.current_leader_epoch = epoch_of(*partition);
            wanted.partition_max_bytes = self.limits.partition_max_bytes;
            wanted
        };
        let changed = |(partition, position): &&(i32, i64)| {
            is_full || self.known.get(partition) != Some(&(*position, epoch_of(*partition)))
        };
        let partitions: Vec<_> = self.positions.iter().filter(changed).map(wanted).collect();
        let mut topic = FetchTopic::default();
        topic.topic = topic_name(TOPIC);
        topic.partitions = partitions;
        let mut request = FetchRequest::default();
        request.replica_id = (-1).into();
        request.max_wait_ms = self.limits.max_wait.as_millis() as i32;
        request.min_bytes = self.limits.min_bytes;
        request.max_bytes = self.limits.max_bytes;
        (request.session_id, request.session_epoch) =
            if self.limits.in_session { (id, epoch) } else { (0, -1) };
        request.topics = if topic.partitions.is_empty() { Vec::new() } else { vec![topic] };
        let floors: Vec<_> = self.all.numbers().map(|it| (it, self.all.watermark(it))).collect();
        let sent = self.positions.iter().map(|(it, position)| (*it, (*position, epoch_of(*it))));
        let asked = now();
        let sent = sent.collect();
        let response = self.link.ask(11, &request).await;
        self.session = (0, 0);
        let response = response?;
        self.is_in_time(asked);
        if response.error_code != 0 {
            let code = code(response.error_code);
            let is_lost = [ErrorCode::FetchSessionIdNotFound, ErrorCode::InvalidFetchSessionEpoch];
            assert!(is_lost.contains(&code) || code.is_retriable(), "fetch: {code:?}");
            self.all.control.note(format_args!("fetch: {code:?}"));
            return None;
        }
        if self.limits.in_session && response.session_id != 0 {
            self.session = (response.session_id, epoch + 1);
            self.known = sent;
        }
        for answer in response.responses.iter().flat_map(|topic| &topic.partitions) {
            if answer.error_code == 0 {
                // A new leader learns from the others how far the records are committed.
                let is_known = self.all.is_alone();
                let floor = if is_known { floors[answer.partition_index as usize].1 } else { 0 };
                let told = answer.high_watermark;
                self.all.check(answer.partition_index, |history| history.watermark_is(floor, told));
            }
        }
        Some(response)
    }

    fn is_in_time(&self, asked: Instant) {
        // In a cluster, this includes the way to another broker.
        if self.all.is_alone() && self.all.is_well_since(asked) {
            let took = now().since(asked);
            let limit = self.limits.max_wait + ANSWER_MARGIN;
            assert!(took <= limit, "a fetch was answered after {took:?}: {:?}", self.limits);
        }
    }

    /// Judges what came of one partition from offset `from` on, and goes on behind it.
    async fn take(&mut self, from: i64, answer: &PartitionData) -> Option<Vec<(i64, RecordId)>> {
        let partition = answer.partition_index;
        match code(answer.error_code) {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => {
                let start =
                    self.list(partition, self.epochs[partition as usize], EARLIEST).await??;
                let start = start.max(self.start(partition)); // After a crash, what was deleted may be back.
                if start <= from {
                    let what = "the end of the log";
                    let before = from;
                    let back = Violation::WentBack { what, before, after: answer.high_watermark };
                    self.all.check(partition, |_| Err::<(), _>(back));
                }
                self.all.starts_at(partition, start);
                self.go_to(partition, start);
                return None;
            }
            code if code.is_retriable() => {
                self.all.control.note(format_args!("fetch: {code:?}"));
                self.link.find_leader(partition).await;
                return None;
            }
            code => panic!("fetch: {code:?}"),
        }
        if answer.log_start_offset <= from {
            self.all.starts_at(partition, answer.log_start_offset.max(self.start(partition)));
        }
        let bytes = answer.records.clone().unwrap_or_default();
        let read = read_all(&bytes, from, |offset, given| {
            self.all.check(partition, |history| history.given(offset, given))
        });
        let end = from + read.len() as i64;
        let is_committed = read.is_empty() || end <= answer.high_watermark;
        assert!(is_committed, "served above the high watermark");
        if !read.is_empty() {
            self.go_to(partition, end);
        }
        self.moved(partition, !read.is_empty());
        Some(read)
    }

    /// Goes on at `position`; without a session, the others are asked for first then.
    fn go_to(&mut self, partition: i32, position: i64) {
        self.positions.retain(|(it, _)| *it != partition);
        self.positions.push((partition, position));
    }

    /// Notes that the consumer was served: it got something of a partition, or there is nothing more.
    fn moved(&self, partition: i32, has_read: bool) {
        let position = self.positions.iter().find(|(it, _)| *it == partition).expect("its own").1;
        if has_read || position >= self.all.watermark(partition) {
            self.all.served(Client::Consumer(self.number, partition));
        }
    }

    /// Where a partition starts, as far as anybody knows.
    fn start(&self, partition: i32) -> i64 {
        self.all.with(partition, |history| history.start())
    }

    /// Asks for the first record from a time on; `None` where there was no answer.
    pub async fn look_up(&mut self, partition: i32, time: i64) -> Option<()> {
        let floor = self.all.watermark(partition);
        let found = self.list(partition, self.all.leader_epoch(partition), time).await?;
        self.all.judge_time(partition, floor, time, found);
        Some(())
    }

    /// What ListOffsets says: the first offset from a time on, if there is one.
    async fn list(&mut self, partition: i32, epoch: i32, time: i64) -> Option<Option<i64>> {
        let answer = self.link.list_offset(partition, epoch, time).await?;
        match code(answer.error_code) {
            ErrorCode::None => Some(Some(answer.offset).filter(|offset| *offset >= 0)),
            code if code.is_retriable() => {
                self.all.control.note(format_args!("offsets: {code:?}"));
                self.link.find_leader(partition).await;
                None
            }
            code => panic!("offsets: {code:?}"),
        }
    }
}
