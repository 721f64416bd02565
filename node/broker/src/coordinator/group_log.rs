//! Reads the records of `__consumer_offsets` into node/rules/coordinators.

use super::log::Replay;
use flowstone_coordinators::{Loading, Replayed};
use flowstone_replicas::partition::Partition;
use flowstone_types::ProducerId;
use std::collections::BTreeMap;
use tracing::warn;

/// What has been read of the partition so far.
#[derive(Default)]
pub struct GroupReplay {
    loading: Loading,
    /// Records of kinds that this release does not know, counted by kind.
    unknown: BTreeMap<i16, usize>,
}

impl Replay for GroupReplay {
    fn record(
        &mut self,
        transaction: Option<ProducerId>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> anyhow::Result<()> {
        let replayed = match transaction {
            Some(producer) => self.loading.replay_in_transaction(producer, key, value)?,
            None => self.loading.replay(key, value)?,
        };
        if let Replayed::Skipped { kind } = replayed {
            *self.unknown.entry(kind).or_default() += 1;
        }
        Ok(())
    }

    fn marker(&mut self, producer: ProducerId, is_commit: bool) {
        self.loading.replay_marker(producer, is_commit);
    }

    fn uncommitted(&mut self) {
        self.loading.uncommitted();
    }
}

impl GroupReplay {
    /// Everything was read.
    pub fn finish(self, partition: &Partition) -> Loading {
        let topic = &*partition.topic;
        let index = partition.id.index;
        if !self.unknown.is_empty() {
            let kinds = &self.unknown;
            warn!(
                topic,
                partition = index,
                ?kinds,
                "ignored records of group types that this release does not serve; the log keeps them"
            );
        }
        self.loading
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::group_cluster::{GroupCluster, TopicHashes};
    use crate::coordinator::log::{admit, admit_together, replay_batches, split};
    use bytes::Bytes;
    use flowstone_base::cluster_view::ClusterView;
    use flowstone_batch::{BatchBuilder, Codec, ControlType, EndTxnMarker, Rules, check};
    use flowstone_coordinators::{
        Answer, Batching, Config, Effect, Groups, Input, OffsetFetch, Record, Request, RequestId,
    };
    use flowstone_state_memory::Sender;
    use flowstone_types::{Instant, Now, Offset, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);

    /// An OffsetCommit record of group "g" for "t"-`partition`, as Kafka writes it (key version 1,
    /// value version 3).
    fn offset(partition: i32, offset: i64) -> Record {
        let mut key = vec![0, 1, 0, 1, b'g', 0, 1, b't'];
        key.extend(partition.to_be_bytes());
        let mut value = vec![0, 3];
        value.extend(offset.to_be_bytes());
        value.extend((-1_i32).to_be_bytes());
        value.extend([0, 0]);
        value.extend(5_i64.to_be_bytes());
        Record { key: key.into(), value: Some(value.into()) }
    }

    /// What a log's batches come to: offsets by partition of "t".
    fn loaded(log: impl IntoIterator<Item = Bytes>) -> Vec<(i32, i64)> {
        let mut replay = GroupReplay::default();
        for batch in log {
            replay_batches(&mut replay, &batch, Offset(i64::MAX)).unwrap();
        }
        let now = Now { clock: Instant::default(), wall: NOW };
        let mut effects = Vec::new();
        let mut groups: Groups = replay.loading.finish(Config::default(), now, &mut effects);
        let request = Request::Fetch(OffsetFetch {
            group: "g".into(),
            member: "".into(),
            member_epoch: -1,
            topics: None,
            require_stable: false,
        });
        let view =
            ClusterView::new(&flowstone_config::Config::dev("data", 9092, &[]).unwrap().config);
        groups.handle(
            now,
            &GroupCluster::of(&view, &TopicHashes::default()),
            Input::Request { id: RequestId(0), request, sender: Sender::BROKER },
            &mut effects,
        );
        let Some(Effect::Answer { answer: Answer::Fetch(Ok(topics)), .. }) = effects.pop() else {
            panic!("no answer in {effects:?}");
        };
        let found = topics.iter().flat_map(|topic| &topic.partitions);
        found.map(|found| (found.partition, found.offset)).collect()
    }

    fn plain(at: i64, record: &Record) -> Bytes {
        let mut builder = BatchBuilder::new(Offset(at));
        builder.push(NOW, Some(&record.key), record.value.as_deref(), &[]);
        builder.build()
    }

    fn in_transaction(at: i64, producer: i64, record: &Record) -> Bytes {
        let builder = BatchBuilder::new(Offset(at));
        let mut builder = builder.producer(ProducerId(producer), 0, 0).transactional();
        builder.push(NOW, Some(&record.key), record.value.as_deref(), &[]);
        builder.build()
    }

    fn marker(at: i64, producer: i64, kind: ControlType) -> Bytes {
        let builder = BatchBuilder::new(Offset(at));
        let mut builder = builder.producer(ProducerId(producer), 0, -1).transactional();
        builder.push_control(NOW, kind, &EndTxnMarker { coordinator_epoch: 0 }.value());
        builder.build()
    }

    #[test]
    fn offsets_of_transactions_count_once_they_are_committed() {
        use ControlType::{Abort, Commit};
        let log = [
            plain(0, &offset(0, 10)),
            in_transaction(1, 7, &offset(0, 20)),
            in_transaction(2, 8, &offset(1, 30)),
            in_transaction(3, 9, &offset(2, 40)),
            marker(4, 7, Commit),
            marker(5, 8, Abort),
            // Producer 9's transaction has no end.
        ];
        assert_eq!(loaded(log), [(0, 20)]);
    }

    /// "We always keep the most recent committed offset when we have a mix of transactional and
    /// regular offset commits" (Kafka's `OffsetMetadataManager.replayEndTransactionMarker`).
    #[test]
    fn a_later_commit_is_not_undone_by_a_transaction_that_ends_late() {
        let log = [
            in_transaction(0, 7, &offset(0, 20)),
            plain(1, &offset(0, 21)),
            marker(2, 7, ControlType::Commit),
        ];
        assert_eq!(loaded(log), [(0, 21)]);
    }

    #[test]
    fn compressed_batches_are_read() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut builder = BatchBuilder::new(Offset::ZERO).compressed(codec, None);
            for record in [offset(0, 1), offset(1, 2), offset(0, 3)] {
                builder.push(NOW, Some(&record.key), record.value.as_deref(), &[]);
            }
            assert_eq!(loaded([builder.build()]), [(0, 3), (1, 2)], "{codec:?}");
        }
    }

    #[test]
    fn a_change_of_a_group_may_exceed_the_size_limit_but_a_single_record_may_not() {
        let records: Vec<Record> = (0..100).map(|index| offset(index, 1)).collect();
        for (limit, is_taken) in [(1_000, true), (70, false)] {
            let mut rules = Rules { max_message_bytes: limit, ..Rules::default() };
            admit_together(&records, &mut rules);
            let batch = split(&records, Batching::One, limit, NOW).next().unwrap();
            assert_eq!(check(batch, &rules, NOW).is_ok(), is_taken, "{limit}");
        }
    }

    #[test]
    fn records_are_split_where_a_batch_would_be_too_large() {
        let records: Vec<Record> = (0..100).map(|index| offset(index, 1)).collect();
        let batches: Vec<Bytes> = split(&records, Batching::Split, 1_000, NOW).collect();
        assert!(batches.len() > 1);
        assert!(batches.iter().all(|batch| batch.len() <= 1_000));
        let want: Vec<_> = (0..100).map(|index| (index, 1)).collect();
        assert_eq!(loaded(batches), want, "all of them, in order");
        assert_eq!(split(&records, Batching::One, 1_000, NOW).count(), 1);
        // One that fits no batch has its own, and is refused for its size.
        assert_eq!(split(&records[..3], Batching::Split, 10, NOW).count(), 3);
        let mut rules = Rules { max_message_bytes: 10, ..Rules::default() };
        assert!(
            check(split(&records, Batching::Split, 10, NOW).next().unwrap(), &rules, NOW).is_err()
        );
        admit(&records, &mut rules);
        for batch in split(&records, Batching::Split, rules.max_message_bytes, NOW) {
            assert!(check(batch, &rules, NOW).is_ok(), "it is in the log already");
        }
    }
}
