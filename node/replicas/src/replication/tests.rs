//! Two replicas of a partition, on real files and without a network.

use super::answers::take;
use super::work::Work;
use crate::fetch::memory::Allowance;
use crate::fetch::partition_read::{Room, read_partition};
use crate::fetch::reader::Reader;
use crate::fetch::session::Wanted;
use crate::partition::shell::Shell;
use crate::partition::{NotAppended, Partition};
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Checked, Origin, check};
use flowstone_metadata::records::{PartitionChangeRecord, RegisterBrokerRecord, TopicRecord};
use flowstone_metadata::{Delta, Image, MetadataRecord, MetadataVersion};
use flowstone_partition::{Acks, FetchPosition, LeaderRange, NotCommitted, Refused, Rules};
use flowstone_runtime::{Plan, deadline, launch, now, sleep, wall_clock};
use flowstone_store::{LogConfig, LogDir, LogSpec, Store, StoreConfig, Whereabouts};
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId, ProducerId, Uuid};
use flowstone_wire::ErrorCode;
use flowstone_wire::fetch::LeaderAnswer;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const ID: PartitionId = PartitionId { topic: Uuid(0x77), index: 0 };
/// Nothing here takes as long.
const PATIENCE: Duration = Duration::from_secs(20);

/// One replica, with a store of its own.
struct Broker {
    id: NodeId,
    partition: Partition,
    work: Rc<Work>,
    _store: Store,
}

impl Broker {
    async fn start(folder: &Path, id: i32) -> Self {
        let path = folder.join(id.to_string());
        std::fs::create_dir_all(&path).unwrap();
        let dir = LogDir::open(&path, Uuid(1_000 + id as u128)).await.unwrap();
        let store = Store::new(StoreConfig { direct_io: false, ..StoreConfig::new(vec![dir]) });
        let id = NodeId(id);
        let work = Rc::<Work>::default();
        let shell = Shell::new(id, ID, Rules::default(), Rc::clone(&work));
        let spec = LogSpec {
            topic: "t".into(),
            id: ID,
            config: Arc::new(LogConfig::default()),
            leader_epoch: LeaderEpoch::NONE,
            whereabouts: Whereabouts::New,
        };
        let log = store.open(spec, shell.clone()).await.unwrap();
        Self { id, partition: Partition::open(ID, "t".into(), log, shell), work, _store: store }
    }

    fn apply(&self, image: &Arc<Image>) {
        self.partition.apply(self.id, image.topics.partition(ID).unwrap(), image);
    }

    /// Appends one record as the leader. Returns its offset.
    fn append(&self, value: &str) -> Offset {
        let appended = self.partition.append(batch(value), Origin::Client, Some(Acks::All));
        appended.unwrap().base_offset
    }

    /// Fetches once from `leader`, if this replica is ready to.
    async fn fetch(&self, leader: &Self) {
        if let Some(asked) = self.partition.fetch_position() {
            let answer = leader.answer(self.id, &asked).await;
            take(&self.partition, &asked, answer);
        }
    }

    async fn answer(&self, follower: NodeId, asked: &FetchPosition) -> LeaderAnswer {
        let wanted = Wanted {
            key: (),
            offset: asked.offset.0,
            durable: asked.durable.0,
            max_bytes: 1 << 20,
            current_leader_epoch: asked.leader_epoch.0,
            last_fetched_epoch: asked.last_fetched_epoch.unwrap_or(LeaderEpoch::NONE).0,
            log_start: asked.log_start.0,
            high_watermark: i64::MAX,
        };
        let reader = Reader::Follower {
            node: follower,
            broker_epoch: follower.0.into(),
            is_new: true,
            acknowledges: true,
            unanswered: 0,
            only_reports: false,
        };
        let room = Room { bytes: 1 << 20, is_empty: true, is_its_turn: true };
        let mut memory = Allowance(1 << 30);
        let read = read_partition(&self.partition, &wanted, &reader, room, &mut memory).await;
        match read.result {
            Err(refusal) => refused(refusal.code),
            Ok(read) => LeaderAnswer {
                diverging: read.diverging.map(|parted| (parted.epoch, parted.end)),
                records: read.parts.concat().into(),
                ..LeaderAnswer::without_records(read.high_watermark, read.log_start)
            },
        }
    }

    /// Fetches from `leader` until `is_done`.
    async fn follow(&self, leader: &Self, is_done: impl Fn(&Partition) -> bool) {
        let until = now().after(PATIENCE);
        while !is_done(&self.partition) {
            assert!(now() < until, "{:?}", self.partition.fetch_position());
            self.fetch(leader).await;
            for _ in self.work.take_due(now()) {
                self.partition.tick();
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn records(&self) -> Bytes {
        let log = &self.partition.log;
        log.read(log.log_start(), log.log_end(), 1 << 20, true).await.unwrap().joined()
    }
}

fn refused(code: ErrorCode) -> LeaderAnswer {
    LeaderAnswer {
        error_code: code as i16,
        ..LeaderAnswer::without_records(Offset(-1), Offset(-1))
    }
}

fn batch(value: &str) -> Checked {
    let mut builder = BatchBuilder::new(Offset::ZERO);
    builder.push(wall_clock(), None, Some(value.as_bytes()), &[]);
    check(builder.build(), &flowstone_batch::Rules::default(), wall_clock()).unwrap()
}

/// A record of an idempotent producer.
fn numbered(sequence: i32) -> Checked {
    let mut builder = BatchBuilder::new(Offset::ZERO).producer(ProducerId(7), 0, sequence);
    builder.push(wall_clock(), None, Some(b"value"), &[]);
    check(builder.build(), &flowstone_batch::Rules::default(), wall_clock()).unwrap()
}

/// An image with brokers 1 and 2, which have a replica each. Broker 1 leads.
fn image(isr: &[i32]) -> Image {
    let topic = TopicRecord { name: "t".into(), topic_id: ID.topic, ..TopicRecord::default() };
    let isr = isr.iter().copied().map(NodeId).collect();
    let partition =
        flowstone_metadata::Partition::new(vec![NodeId(1), NodeId(2)], vec![Uuid::ZERO; 2], isr);
    let brokers = [1, 2].map(|id| RegisterBrokerRecord {
        broker_id: id,
        broker_epoch: id.into(),
        fenced: false,
        ..RegisterBrokerRecord::default()
    });
    let mut image = Image::default();
    let records = brokers.map(MetadataRecord::from).into_iter();
    let partition = partition.to_record(ID, MetadataVersion::LATEST);
    for record in records.chain([topic.into(), partition.into()]) {
        image.apply(record, &mut Delta::default()).unwrap();
    }
    image
}

/// The same, led by `leader` in the next epoch.
fn led_by(image: &Image, leader: i32) -> Image {
    let change = PartitionChangeRecord {
        partition_id: ID.index,
        topic_id: ID.topic,
        leader,
        ..PartitionChangeRecord::default()
    };
    let mut image = image.clone();
    image.apply(change.into(), &mut Delta::default()).unwrap();
    image
}

/// Runs a test on a shard of its own, with a folder.
fn live<F: Future<Output = ()> + 'static>(name: &str, life: fn(PathBuf) -> F) {
    let folder = std::env::temp_dir().join(format!("{name}-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.clone();
    launch(Plan { cpus: vec![0] }, move |_| life(path.clone())).unwrap();
    std::fs::remove_dir_all(folder).unwrap();
}

async fn two(folder: &Path, image: &Arc<Image>) -> [Broker; 2] {
    let both = [Broker::start(folder, 1).await, Broker::start(folder, 2).await];
    for broker in &both {
        broker.apply(image);
    }
    both
}

#[test]
fn what_all_in_sync_replicas_have_is_committed() {
    live("replicas", |folder| async move {
        let [one, two] = two(&folder, &image(&[1, 2]).into()).await;
        let end = one.append("a").plus(1);
        let mut waits = Box::pin(one.partition.acknowledged(Acks::All, end, Instant::NEVER));
        let own = one.partition.acknowledged(Acks::Leader, end, Instant::NEVER);
        assert_eq!(own.await, Some(Ok(())), "acks=1 waits for the own disk only");
        assert!(deadline(now().after(Duration::from_millis(20)), &mut waits).await.is_none());
        two.follow(&one, |it| it.high_watermark() == end).await;
        assert_eq!(waits.await, Some(Ok(())));
        assert_eq!(one.records().await, two.records().await);
        let late = one.partition.acknowledged(Acks::All, end.plus(1), now());
        one.partition.tick();
        assert_eq!(late.await, Some(Err(NotCommitted::TimedOut)));
    });
}

/// A producer that hears NOT_ENOUGH_REPLICAS sends the records with new sequence numbers: they would be there twice.
#[test]
fn a_retry_is_no_new_append_while_too_few_replicas_are_in_sync() {
    live("retry", |folder| async move {
        let first = image(&[1, 2]);
        let [one, two] = two(&folder, &first.clone().into()).await;
        one.partition.reconfigure(Rules { min_insync_replicas: 2, ..Rules::default() });
        let send =
            |sequence| one.partition.append(numbered(sequence), Origin::Client, Some(Acks::All));
        let end = send(0).unwrap().last_offset.plus(1);
        two.follow(&one, |it| it.high_watermark() == end).await;
        two.fetch(&one).await; // Tells that it has the record.
        let later = send(1).unwrap().last_offset.plus(1);
        let change = PartitionChangeRecord {
            partition_id: ID.index,
            topic_id: ID.topic,
            isr: Some(vec![1]),
            ..PartitionChangeRecord::default()
        };
        let mut shrunk = first;
        shrunk.apply(change.into(), &mut Delta::default()).unwrap();
        one.apply(&shrunk.into());
        assert!(send(2).is_err());
        // All transactional offsets have sequence 0. They are no retries, and would be acknowledged without being stored.
        let offsets = one.partition.append(numbered(0), Origin::Coordinator, Some(Acks::All));
        assert!(matches!(offsets, Err(NotAppended::Refused(Refused::NotEnoughReplicas))));
        for (sequence, end, outcome) in [(0, end, Some(Ok(()))), (1, later, None)] {
            let again = send(sequence).unwrap();
            assert!(again.duplicate && again.last_offset.plus(1) == end, "{again:?}");
            let told = one.partition.acknowledged(Acks::All, end, Instant::NEVER);
            let told = deadline(now().after(Duration::from_millis(20)), told).await;
            assert_eq!(told.flatten(), outcome, "{sequence}");
        }
        assert_eq!(one.partition.log.log_end(), later);
    });
}

#[test]
fn records_that_a_new_leader_does_not_have_are_removed() {
    live("truncation", |folder| async move {
        let first = image(&[1, 2]);
        let [one, two] = two(&folder, &first.clone().into()).await;
        one.append("both have this");
        two.follow(&one, |it| it.high_watermark() == Offset(1)).await;
        let lost = one.append("only the first has this").plus(1);
        one.append("and this");
        let waits = one.partition.acknowledged(Acks::All, lost, Instant::NEVER);
        let second = Arc::new(led_by(&first, 2));
        for broker in [&one, &two] {
            broker.apply(&second);
        }
        assert_eq!(waits.await, Some(Err(NotCommitted::NotLeader)));
        assert!(one.partition.append(batch("x"), Origin::Client, None).is_err());
        two.append("the second goes on");
        one.follow(&two, |it| it.high_watermark() == Offset(2)).await;
        assert_eq!(one.records().await, two.records().await);
    });
}

#[test]
fn a_replica_that_is_too_far_behind_starts_anew() {
    live("anew", |folder| async move {
        let [one, two] = two(&folder, &image(&[1]).into()).await;
        for value in ["a", "b", "c"] {
            one.append(value);
        }
        one.partition.committed(Offset(3)).await.unwrap().unwrap();
        let deleted = one.partition.delete_records(Some(Offset(2)), now()).await;
        assert_eq!(deleted.unwrap_err().code, ErrorCode::RequestTimedOut, "the other has them");
        two.fetch(&one).await;
        let asked = two.work.take_ranges();
        assert_eq!(asked, [(ID, LeaderEpoch(0))]);
        let range = LeaderRange { start: Offset(2), end: Offset(3) };
        two.partition.leader_range(LeaderEpoch(0), range);
        two.follow(&one, |it| it.high_watermark() == Offset(3)).await;
        assert_eq!(two.partition.log.log_start(), Offset(2));
        assert_eq!(one.records().await, two.records().await);
        two.fetch(&one).await;
        let change = one.work.take_isr_changes();
        assert_eq!(change[&ID].isr.len(), 2, "it may join the ISR");
    });
}

/// Saving the records delays the truncation, so their flush ends after the replica has given them up.
#[test]
fn a_flush_that_ends_during_a_truncation_makes_no_dropped_record_durable() {
    live("late-flush", |folder| async move {
        let first = image(&[1, 2]);
        let [one, two] = two(&folder, &first.clone().into()).await;
        one.append("a");
        two.follow(&one, |it| it.high_watermark() == Offset(1)).await;
        one.append("b");
        two.fetch(&one).await;
        two.apply(&led_by(&first, 1).into());
        two.work.saves_truncated.set(true);
        two.partition
            .leader_range(LeaderEpoch(1), LeaderRange { start: Offset(0), end: Offset(2) });
        while two.partition.fetch_position().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        let position = two.partition.fetch_position().unwrap();
        assert_eq!((position.offset, position.durable), (Offset(1), Offset(1)));
    });
}

#[test]
fn timing_a_leader_that_learns_of_it_later_is_asked_again_soon() {
    live("new-leader", |folder| async move {
        let first = image(&[1, 2]);
        let [one, two] = two(&folder, &first.clone().into()).await;
        let again = Arc::new(led_by(&first, 1));
        two.apply(&again);
        let source = two.partition.source().unwrap();
        two.work.take_fetches(source, Vec::new());
        let asked = now();
        two.fetch(&one).await;
        while two.work.take_fetches(source, Vec::new()).is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
        assert!(now().since(asked) < Rules::default().fetch_backoff);
    });
}

#[test]
fn a_follower_that_cannot_copy_logs_why() {
    live("cannot-copy", |folder| async move {
        let mut image = image(&[1, 2]);
        let [one, two] = two(&folder, &image.clone().into()).await;
        one.append("a");
        let copied = one.answer(two.id, &two.partition.fetch_position().unwrap()).await;
        two.follow(&one, |it| it.high_watermark() == Offset(1)).await;
        let of_later_epoch = {
            let mut batch = batch("b").bytes.to_vec();
            flowstone_batch::stamp(&mut batch, Offset(1), LeaderEpoch(99));
            Bytes::from(batch)
        };
        let with = |records| LeaderAnswer { records, ..copied.clone() };
        for (case, answer) in [
            ("an error", refused(ErrorCode::CorruptMessage)),
            ("no batch", with(vec![7; 100].into())),
            ("a batch below the log end", copied.clone()),
            ("a later epoch", with(of_later_epoch)),
        ] {
            image = led_by(&image, 1); // A new epoch ends the pause after an error.
            two.apply(&image.clone().into());
            let before = two.work.lines.count();
            take(&two.partition, &two.partition.fetch_position().unwrap(), answer);
            assert_eq!(two.work.lines.count(), before + 1, "{case}");
        }
    });
}
