//! Reads the progress of `mode = copy` from MirrorMaker 2's offsets topic.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Cluster, Error, Fetcher, IsolationLevel, Network};
use flowstone_wire::ErrorCode;

use crate::config::{FlowConfig, Mode};
use crate::flow::Flow;
use crate::lane::resume::{EARLIEST, LATEST};
use crate::records::Progress;
use crate::state::{ADVICE, Name};
use crate::survey::Surveyed;

/// The latest record of each partition. `None` is a tombstone: the partition is copied from its start.
pub(crate) type Changes = BTreeMap<Name, Option<Progress>>;

/// The next offset to read in each partition of the offsets topic.
#[derive(Clone, Default)]
pub(crate) struct ProgressReader(BTreeMap<i32, i64>);

/// Whether the flow has written records of a topic of the source to the target's topic with this id. MirrorMaker 2 stores no ids.
pub(crate) fn has_progress(all: &Changes, source: &str, target_id: &str) -> bool {
    let of_topic = all.range((source.to_owned(), 0)..=(source.to_owned(), i32::MAX));
    of_topic
        .flat_map(|it| it.1)
        .any(|it| it.topic_ids.as_ref().is_none_or(|ids| ids.1 == target_id))
}

impl Surveyed {
    /// The ids of both topics, as the progress has them.
    pub(crate) fn topic_ids(&self) -> (String, String) {
        (self.source.id.to_string(), self.target_id().to_string())
    }

    /// The progress of a partition, if it is of these topics. A new topic in the target is filled from the start.
    pub(crate) fn progress(&self, all: &Changes, index: i32) -> Result<Option<Progress>, String> {
        let stored = all.get(&(self.source.name.clone(), index)).cloned().flatten();
        let (source_id, target_id) = self.topic_ids();
        match stored.as_ref().and_then(|it| it.topic_ids.as_ref()) {
            Some((_, id)) if *id != target_id => Ok(None),
            Some((id, _)) if *id != source_id => {
                Err(format!("the source's topic was deleted and created again. {ADVICE}"))
            }
            _ => Ok(stored.filter(|_| self.target.is_some())),
        }
    }
}

impl<N: Network + Clone> Flow<N> {
    /// All committed progress of the flow. `mode = exact` has none.
    pub(crate) async fn stored_progress(&self, target: &mut Cluster<N>) -> Result<Changes, Error> {
        self.read_progress(target, IsolationLevel::ReadCommitted).await
    }

    /// The same with the progress of open and aborted transactions. It does not wait for a process that has crashed.
    pub(crate) async fn progress_so_far(&self, target: &mut Cluster<N>) -> Result<Changes, Error> {
        self.read_progress(target, IsolationLevel::ReadUncommitted).await
    }

    async fn read_progress(
        &self,
        target: &mut Cluster<N>,
        isolation: IsolationLevel,
    ) -> Result<Changes, Error> {
        if self.config.mode == Mode::Exact {
            return Ok(Changes::new());
        }
        match ProgressReader::default().read_rest(target, &self.config, isolation).await {
            Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => Ok(Changes::new()),
            read => read,
        }
    }
}

impl ProgressReader {
    /// Reads the committed records that were written since the last call. It waits for open transactions.
    pub async fn read_to_end(
        &mut self,
        target: &mut Cluster<impl Network>,
        config: &FlowConfig,
    ) -> Result<Changes, Error> {
        self.read_rest(target, config, IsolationLevel::ReadCommitted).await
    }

    async fn read_rest(
        &mut self,
        target: &mut Cluster<impl Network>,
        config: &FlowConfig,
        isolation: IsolationLevel,
    ) -> Result<Changes, Error> {
        let topic = &config.offsets_topic;
        let indices = target.topic(topic).await?.indices();
        if self.0.len() != indices.len() {
            self.0 = target.offsets(topic, &indices, EARLIEST).await?;
        }
        let ends = target.offsets(topic, &indices, LATEST).await?;
        self.read_to(target, config, &ends, isolation).await
    }

    /// Reads the records before the caller's `own` records, and passes over these. It includes open and aborted
    /// transactions: two processes that waited for each other's transactions would never commit.
    pub async fn before(
        &mut self,
        target: &mut Cluster<impl Network>,
        config: &FlowConfig,
        own: &BTreeMap<i32, Range<i64>>,
    ) -> Result<Changes, Error> {
        let ends = own.iter().map(|(index, own)| (*index, own.start)).collect();
        let changes = self.read_to(target, config, &ends, IsolationLevel::ReadUncommitted).await?;
        self.0.extend(own.iter().map(|(index, own)| (*index, own.end)));
        Ok(changes)
    }

    /// Reads up to these offsets. After an error, the next call reads the same records again.
    async fn read_to(
        &mut self,
        target: &mut Cluster<impl Network>,
        config: &FlowConfig,
        ends: &BTreeMap<i32, i64>,
        isolation: IsolationLevel,
    ) -> Result<Changes, Error> {
        let topic = &config.offsets_topic;
        let mut fetcher = Fetcher::new(topic.clone(), self.0.clone(), isolation);
        let mut changes = Changes::new();
        let mut moved = target.network().now();
        loop {
            fetcher.positions.retain(|index, next| ends.get(index).is_some_and(|end| *next < *end));
            if fetcher.positions.is_empty() {
                self.0.extend(ends);
                return Ok(changes);
            }
            let before = fetcher.positions.clone();
            let fetched = fetcher.poll(target, Duration::from_millis(100), drop).await?;
            for record in fetched.into_iter().flat_map(|it| {
                let end = ends[&it.partition];
                it.records.into_iter().filter(move |record| record.offset.0 < end)
            }) {
                if let Some(name) =
                    record.key.and_then(|key| Progress::partition_of(&config.source.label, &key))
                {
                    changes.insert(name, record.value.and_then(|value| Progress::parse(&value)));
                }
            }
            let now = target.network().now();
            if fetcher.positions != before {
                moved = now;
            } else if now.since(moved) > target.timeout {
                return Err(Error::Invalid(format!(
                    "{topic} cannot be read to its end: another producer has a transaction open there"
                )));
            }
        }
    }
}
