//! The transactions of `mode = copy`. Each has the records that the lanes have written, and their progress.
//!
//! No batch is sent twice. If the outcome of a request is unknown, a new producer epoch aborts the transaction, and all
//! partitions continue at the committed progress. The requests are those of transaction version 1, which every broker has.
//!
//! Each process has its own transactional id, so fencing does not keep two processes from copying one partition. The
//! offsets topic does. Invariant: a process commits only if no other process has written progress of its partitions
//! between the start of its session and its own progress. A session starts with the outcome of all earlier progress.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use flowstone_batch::{BatchBuilder, sequence_plus};
use flowstone_client::{Cluster, Error, Network, check, partition_of};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use flowstone_wire::messages::produce_request::PartitionProduceData;
use flowstone_wire::messages::{
    self, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, TransactionalId,
};
use flowstone_wire::{ErrorCode, Uuid, by_topic, string, topic_name};

use crate::flow::{Flow, RETRY_AFTER};
use crate::progress::ProgressReader;
use crate::records::Progress;
use crate::state::{Name, Shared, State};
use crate::tasks::race;
use crate::topics::internal_topic;

/// After a kill without a successor, `read_committed` consumers of the target wait so long.
const TIMEOUT_MS: i32 = 60_000;
/// No lane writes during a commit. So a transaction stays open for some times as long as the last commit took.
const OPEN_PER_COMMIT: u32 = 8;
const OPEN_MIN: Duration = Duration::from_millis(500);
const OPEN_MAX: Duration = Duration::from_secs(10);
/// The pause while the coordinator completes the previous transaction.
const CONCURRENT_PAUSE: Duration = Duration::from_millis(20);
/// Progress records in one batch: at most 500 KB.
const RECORDS_AT_ONCE: usize = 1000;

/// One epoch of the producer.
struct Session<'a, N: Network> {
    flow: &'a Flow<N>,
    target: &'a mut Cluster<N>,
    /// How far the offsets topic is known to have no progress of another process.
    checked: ProgressReader,
    coordinator: i32,
    producer: (ProducerId, i16),
    offsets_partitions: usize,
    /// The next sequence number in each partition of the offsets topic that was written.
    sequences: BTreeMap<i32, i32>,
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) fn transactional_id(&self) -> TransactionalId {
        self.transactional_id_of(self.own_share().rank)
    }

    /// That of a task of MirrorMaker 2, so that the same ACLs apply.
    fn transactional_id_of(&self, rank: u16) -> TransactionalId {
        TransactionalId(string(format!("{}-MirrorSourceConnector-{rank}", self.config.group)))
    }

    /// Aborts the open transaction of this id. Returns its coordinator, and the new producer.
    async fn fence(
        &self,
        target: &mut Cluster<N>,
        id: TransactionalId,
    ) -> Result<(i32, (ProducerId, i16)), Error> {
        let coordinator = target.transaction_coordinator(&id).await?;
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        while_concurrent(target, async |target| {
            let response = target.call(coordinator, |_| request.clone()).await?;
            check(|| format!("transactional id {}", id.0), response.error_code, None)?;
            Ok((coordinator, (ProducerId(response.producer_id.0), response.producer_epoch)))
        })
        .await
    }

    /// Stops the partitions of a topic to which the mirror may not write, so that the next transaction does not need them.
    fn stop_if_denied(&self, target: &str, error: &Error) {
        for partition in self.state.borrow().partitions.values() {
            let mut partition = partition.borrow_mut();
            if partition.topic.name == target && error.is(ErrorCode::TopicAuthorizationFailed) {
                self.stop_partition(&mut partition, error.to_string());
            }
        }
    }

    pub(crate) async fn commit_transactions(&self) {
        let mut target = self.clients().1;
        let mut reader = ProgressReader::default();
        loop {
            let Err(error) = self.run_session(&mut target, &mut reader).await;
            self.warn(error);
            self.change(|state| {
                state.transaction.producer = None;
                state.transaction.must_abort = true;
                state.transaction.version += 1;
            });
            self.until(|state| state.writes == 0).await;
            self.sleep(RETRY_AFTER).await;
        }
    }

    async fn run_session(
        &self,
        target: &mut Cluster<N>,
        reader: &mut ProgressReader,
    ) -> Result<Infallible, Error> {
        let config = &self.config;
        let count = self.own_share().count;
        let offsets = internal_topic(
            target,
            &config.offsets_topic,
            config.offsets_partitions,
            config.replication.offsets,
        )
        .await?;
        let (coordinator, producer) = self.fence(target, self.transactional_id()).await?;
        // The transaction of a process that is gone would hold up `read_committed` consumers until its timeout.
        let vacant = self.membership.borrow().vacant_ranks(count);
        for rank in vacant {
            match self.fence(target, self.transactional_id_of(rank)).await {
                Err(error) if !error.may_pass() => self.warn(error),
                fenced => drop(fenced?),
            }
        }
        self.membership.borrow_mut().forget_vacant_ranks(count);
        let changes = reader.read_to_end(target, config).await?;
        self.change(|state| {
            for partition in state.partitions.values() {
                let mut partition = partition.borrow_mut();
                partition.pause(self.now(), Duration::ZERO);
                partition.producing = None;
            }
            let transaction = &mut state.transaction;
            transaction.progress.extend(changes);
            transaction.producer = Some(producer);
            transaction.must_abort = false;
            transaction.wanted.clear();
            reopen(state);
        });
        let offsets_partitions = offsets.partitions.len();
        let mut session = Session {
            flow: self,
            target,
            checked: reader.clone(),
            coordinator,
            producer,
            offsets_partitions,
            sequences: BTreeMap::new(),
        };
        let mut open_for = OPEN_MIN;
        loop {
            session.add_for(open_for).await?;
            let began = self.now();
            session.commit().await?;
            open_for = (self.now().since(began) * OPEN_PER_COMMIT).clamp(OPEN_MIN, OPEN_MAX);
        }
    }
}

/// Lets the lanes write in a new transaction.
fn reopen(state: &mut State) {
    let transaction = &mut state.transaction;
    transaction.added.clear();
    transaction.has_work = false;
    transaction.is_ending = false;
    transaction.version += 1;
}

impl<N: Network + Clone> Session<'_, N> {
    /// Waits for work. Then adds the partitions that the lanes want, for the given time.
    async fn add_for(&mut self, time: Duration) -> Result<(), Error> {
        let flow = self.flow;
        let is_asked =
            |state: &State| state.transaction.must_abort || !state.transaction.wanted.is_empty();
        flow.until(|state| is_asked(state) || state.transaction.has_work).await;
        let end = flow.now().after(time);
        loop {
            self.check_not_aborted()?;
            let wanted = flow.change(|state| std::mem::take(&mut state.transaction.wanted));
            self.add(wanted).await?;
            if flow.now() >= end || flow.is_stopping() {
                return Ok(());
            }
            race(
                flow.until(|state| is_asked(state) || flow.is_stopping()),
                flow.sleep(end.since(flow.now())),
            )
            .await;
        }
    }

    fn check_not_aborted(&self) -> Result<(), Error> {
        if self.flow.state.borrow().transaction.must_abort {
            return Err(Error::Invalid(
                "the transaction is aborted, and its records are copied again".to_owned(),
            ));
        }
        Ok(())
    }

    async fn add(&mut self, mut partitions: BTreeSet<Name>) -> Result<(), Error> {
        partitions.retain(|name| !self.flow.state.borrow().transaction.added.contains(name));
        if partitions.is_empty() {
            return Ok(());
        }
        let topics =
            by_topic(partitions.iter().map(|(topic, index)| (topic, *index)), |topic, indices| {
                AddPartitionsToTxnTopic::default()
                    .with_name(topic_name(topic))
                    .with_partitions(indices)
            });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.flow.transactional_id())
            .with_v3_and_below_producer_id(messages::ProducerId(self.producer.0.0))
            .with_v3_and_below_producer_epoch(self.producer.1)
            .with_v3_and_below_topics(topics);
        let flow = self.flow;
        let coordinator = self.coordinator;
        while_concurrent(self.target, async |target| {
            let connection = target.node(coordinator).await?;
            let version = connection.version_in::<AddPartitionsToTxnRequest>(0..=3)?;
            let response = target.call_in(coordinator, version, &request).await?;
            let mut result = Ok(());
            for topic in &response.results_by_topic_v3_and_below {
                let codes = topic.results_by_partition.iter().map(|it| it.partition_error_code);
                for code in codes.filter(|it| *it != ErrorCode::OperationNotAttempted as i16) {
                    let added = check(|| format!("transaction in {}", topic.name.0), code, None);
                    result =
                        added.inspect_err(|it| flow.stop_if_denied(&topic.name, it)).and(result);
                }
            }
            result
        })
        .await
        .inspect_err(|_| flow.change(|state| state.is_stale = true))?;
        flow.change(|state| {
            state.transaction.added.extend(partitions);
            state.transaction.has_work = true;
            state.transaction.version += 1;
        });
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), Error> {
        let flow = self.flow;
        flow.change(|state| state.transaction.is_ending = true);
        flow.until(|state| state.writes == 0).await;
        self.check_not_aborted()?;
        let progress: Vec<(Shared, Progress)> =
            flow.state.borrow().partitions.values().filter_map(progress_of).collect();
        let checked = self.check_topic_ids(&progress).await;
        checked.inspect_err(|_| flow.change(|state| state.is_stale = true))?;
        self.write_progress(&progress).await?;
        if !flow.state.borrow().transaction.added.is_empty() {
            let request = EndTxnRequest::default()
                .with_transactional_id(flow.transactional_id())
                .with_producer_id(messages::ProducerId(self.producer.0.0))
                .with_producer_epoch(self.producer.1)
                .with_committed(true);
            let version =
                self.target.node(self.coordinator).await?.version_in::<EndTxnRequest>(0..=4)?;
            let response = self.target.call_in(self.coordinator, version, &request).await?;
            check(|| "commit of the transaction".to_owned(), response.error_code, None)?;
        }
        flow.change(|state| {
            for (partition, progress) in progress {
                let partition = &mut *partition.borrow_mut();
                let producing =
                    partition.producing.as_mut().expect("only a new session removes it");
                partition.copied = Some(progress.next);
                partition.translation.append(&mut producing.runs);
                state.transaction.progress.insert(partition.name(), Some(progress));
            }
            reopen(state);
        });
        Ok(())
    }

    /// The writes name their topics. A topic that was created again has taken them, and is then filled from the start.
    async fn check_topic_ids(&mut self, progress: &[(Shared, Progress)]) -> Result<(), Error> {
        let topics = progress.iter().map(|(partition, _)| partition.borrow().topic.clone());
        let ids: BTreeMap<_, _> = topics.map(|it| (it.name.clone(), it.target_id())).collect();
        if !ids.is_empty() {
            self.target.refresh(Some(&ids.keys().cloned().collect::<Vec<_>>())).await?;
        }
        let topics = self.target.topics();
        match ids.iter().find(|(name, id)| topics.get(*name).is_none_or(|it| it.id != **id)) {
            Some((name, _)) => Err(Error::Invalid(format!(
                "{name} was deleted and created again. The transaction is aborted"
            ))),
            None => Ok(()),
        }
    }

    async fn write_progress(&mut self, all: &[(Shared, Progress)]) -> Result<(), Error> {
        let config = &self.flow.config;
        let now = self.flow.host.wall_clock();
        let topic = &config.offsets_topic;
        for some in all.chunks(RECORDS_AT_ONCE) {
            let mut batches: BTreeMap<i32, BatchBuilder> = BTreeMap::new();
            for (partition, progress) in some {
                let (name, index) = partition.borrow().name();
                let key = Progress::key(&config.source.label, &name, index);
                let batch = batches.entry(partition_of(&key, self.offsets_partitions));
                let batch = batch.or_insert_with(|| BatchBuilder::new(Offset::ZERO));
                batch.push(now, Some(&key), Some(&progress.value()), &[]);
            }
            let indices: Vec<i32> = batches.keys().copied().collect();
            self.add(indices.iter().map(|index| (topic.clone(), *index)).collect()).await?;
            let mut written = BTreeMap::new();
            for (leader, indices) in self.target.topic(topic).await?.by_leader(&indices)? {
                let mut all = Vec::new();
                let mut counts = Vec::new();
                for index in indices {
                    let batch = batches.remove(&index).expect("each partition has one leader");
                    let sequence = self.sequences.entry(index).or_default();
                    let first =
                        std::mem::replace(sequence, sequence_plus(*sequence, batch.count()));
                    counts.push((index, i64::from(batch.count())));
                    let batch =
                        batch.producer(self.producer.0, self.producer.1, first).transactional();
                    let data = PartitionProduceData::default().with_index(index);
                    all.push((topic.clone(), Uuid::ZERO, data.with_records(Some(batch.build()))));
                }
                // If this connection fails, the next session replaces it when it reads the topic.
                let bases = self.flow.produce(self.target.node(leader).await?, all).await?;
                for ((index, count), base) in counts.into_iter().zip(bases) {
                    written.insert(index, base.map(|base| base..base + count)?);
                }
            }
            let share = self.flow.own_share();
            let others = self.checked.before(self.target, config, &written).await?;
            if let Some((name, index)) = others.keys().find(|(name, index)| share.has(name, *index))
            {
                return Err(Error::Invalid(format!(
                    "another process has copied {name}-{index} too. The transaction is aborted"
                )));
            }
        }
        self.check_not_aborted()
    }
}

/// The progress of a partition that has some in this transaction.
fn progress_of(shared: &Shared) -> Option<(Shared, Progress)> {
    let partition = shared.borrow();
    let acked = &partition.producing.as_ref()?.acked;
    (Some(acked.next) != partition.copied).then(|| (shared.clone(), acked.clone()))
}

/// Repeats a request that the coordinator has refused without any effect.
async fn while_concurrent<N: Network, T>(
    target: &mut Cluster<N>,
    mut attempt: impl AsyncFnMut(&mut Cluster<N>) -> Result<T, Error>,
) -> Result<T, Error> {
    let deadline = target.network().now().after(target.timeout);
    loop {
        match attempt(target).await {
            Err(error)
                if (error.is(ErrorCode::ConcurrentTransactions)
                    || error.is(ErrorCode::CoordinatorLoadInProgress))
                    && target.network().now() < deadline =>
            {
                target.network().sleep(CONCURRENT_PAUSE).await;
            }
            done => return done,
        }
    }
}
