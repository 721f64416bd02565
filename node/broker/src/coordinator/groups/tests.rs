//! Coordinators on real logs, whose other replica never answers.

use crate::coordinator::runtime::Coordinators;
use flowstone_base::cluster_view::ClusterView;
use flowstone_config::Config;
use flowstone_coordinators::{
    Answer, Commit, CommitTopic, Error, Groups, Heartbeat, OffsetCommit, OffsetFetch, Request,
};
use flowstone_metadata::records::{RegisterBrokerRecord, TopicRecord};
use flowstone_metadata::{Delta, Image, MetadataVersion, Partition as Told};
use flowstone_partition::{FollowerFetch, Rules};
use flowstone_replicas::partition::Partition;
use flowstone_replicas::partition::shell::Shell;
use flowstone_replicas::replication::work::Work;
use flowstone_runtime::{Plan, launch, now, sleep, spawn};
use flowstone_state_memory::{Sender, StateMemory};
use flowstone_store::{
    LogConfig, LogDir, LogSpec, StorageError, Store, StoreConfig, Watcher, Whereabouts,
};
use flowstone_types::{CONSUMER_OFFSETS, LeaderEpoch, NodeId, Offset, PartitionId, Uuid};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const ME: NodeId = NodeId(1);
const TOPIC: Uuid = Uuid(0x77);
/// Nothing here takes as long.
const PATIENCE: Duration = Duration::from_mins(2);

const PARTITION: PartitionId = PartitionId { topic: TOPIC, index: 0 };

/// Runs a test on a shard of its own, with a folder.
fn live<F: Future<Output = ()> + 'static>(name: &str, life: fn(PathBuf) -> F) {
    let folder = std::env::temp_dir().join(format!("{name}-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.clone();
    launch(Plan { cpus: vec![0] }, move |_| life(path.clone())).unwrap();
    std::fs::remove_dir_all(folder).unwrap();
}

/// A broker that leads the only partition of `__consumer_offsets`, and is the only one in sync.
struct Broker {
    store: Store,
    work: Rc<Work>,
    image: Arc<Image>,
    coordinators: Coordinators<Groups>,
}

impl Broker {
    async fn start(folder: &Path) -> Self {
        let dir = LogDir::open(folder, Uuid(1_000)).await.unwrap();
        let topic = TopicRecord {
            name: CONSUMER_OFFSETS.into(),
            topic_id: TOPIC,
            ..TopicRecord::default()
        };
        let me = RegisterBrokerRecord {
            broker_id: ME.0,
            fenced: false,
            ..RegisterBrokerRecord::default()
        };
        let told = Told::new(vec![ME, NodeId(2)], vec![Uuid::ZERO; 2], vec![ME]);
        let told = told.to_record(PARTITION, MetadataVersion::LATEST);
        let mut image = Image::default();
        for record in [me.into(), topic.into(), told.into()] {
            image.apply(record, &mut Delta::default()).unwrap();
        }
        let image = Arc::new(image);
        let view = ClusterView::new(&Config::dev("data", 9092, &[]).unwrap().config);
        view.set_image(Arc::clone(&image), Offset::ZERO);
        let coordinators = Coordinators::<Groups>::new(Rc::new(view), StateMemory::default());
        Self {
            store: Store::new(StoreConfig { direct_io: false, ..StoreConfig::new(vec![dir]) }),
            work: Rc::default(),
            image,
            coordinators,
        }
    }

    /// Leads the partition with this `min.insync.replicas`, and coordinates its groups.
    async fn lead(&self, min_insync_replicas: usize) -> (Rc<Partition>, Rc<Shell>) {
        let (partition, shell) = self.open(min_insync_replicas).await;
        self.take_over(&partition);
        self.until_loaded().await;
        (partition, shell)
    }

    async fn open(&self, min_insync_replicas: usize) -> (Rc<Partition>, Rc<Shell>) {
        let rules = Rules { min_insync_replicas, ..Rules::default() };
        let shell = Shell::new(ME, PARTITION, rules, Rc::clone(&self.work));
        let spec = LogSpec {
            topic: CONSUMER_OFFSETS.into(),
            id: PARTITION,
            config: Arc::new(LogConfig::default()),
            leader_epoch: LeaderEpoch::NONE,
            whereabouts: Whereabouts::New,
        };
        let log = self.store.open(spec, shell.clone()).await.unwrap();
        let partition = Partition::open(PARTITION, CONSUMER_OFFSETS.into(), log, shell.clone());
        partition.apply(ME, self.image.topics.partition(PARTITION).unwrap(), &self.image);
        (Rc::new(partition), shell)
    }

    fn take_over(&self, partition: &Rc<Partition>) {
        self.coordinators.follow(partition);
    }

    async fn until_loaded(&self) {
        let until = now().after(PATIENCE);
        while self.commit().await == Some(Error::CoordinatorLoadInProgress) {
            assert!(now() < until, "its groups are not loaded");
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Commits an offset of group "g".
    async fn commit(&self) -> Option<Error> {
        let one =
            Commit { partition: 0, offset: 7, leader_epoch: -1, in_epoch: None, metadata: None };
        let topic = CommitTopic { name: "t".into(), id: Uuid::ZERO, partitions: vec![one] };
        let request = Request::Commit(OffsetCommit {
            version: 8,
            group: "g".into(),
            generation: -1,
            member: "".into(),
            instance: None,
            retention_ms: -1,
            topics: vec![topic],
        });
        match self.coordinators.ask(PARTITION, request, Sender::BROKER).await {
            Answer::Commit(topics) => topics[0].partitions[0].error,
            other => panic!("{other:?}"),
        }
    }
}

/// Clients repeat their commits for hours. None of them may stay.
#[test]
fn commits_are_refused_at_once_while_too_few_replicas_are_in_sync() {
    live("groups-refused", |folder| async move {
        let broker = Broker::start(&folder).await;
        let (partition, _) = broker.lead(2).await;
        for _ in 0..10 {
            assert_eq!(broker.commit().await, Some(Error::CoordinatorNotAvailable));
        }
        assert_eq!(partition.log.log_end(), Offset::ZERO, "nothing is in the log");
        partition.reconfigure(Rules { min_insync_replicas: 1, ..Rules::default() });
        assert_eq!(broker.commit().await, None);
    });
}

#[test]
fn timing_commits_are_refused_at_once_while_too_few_replicas_are_in_sync() {
    live("groups-refused-at-once", |folder| async move {
        let broker = Broker::start(&folder).await;
        let _led = broker.lead(2).await;
        let began = now();
        for _ in 0..10 {
            assert_eq!(broker.commit().await, Some(Error::CoordinatorNotAvailable));
        }
        assert!(now().since(began) < Duration::from_secs(2));
    });
}

/// A lag monitor asks for all groups in one request. Each confirmation costs every follower two fetches, or a time-out.
#[test]
fn one_confirmation_counts_for_all_groups_of_a_request() {
    live("groups-confirmed", |folder| async move {
        let broker = Broker::start(&folder).await;
        let (partition, _) = broker.lead(1).await;
        let told = Told::clone(broker.image.topics.partition(PARTITION).unwrap());
        let told = Told { isr: [ME, NodeId(2)].into(), partition_epoch: 1, ..told };
        partition.apply(ME, &Arc::new(told), &broker.image);
        let fetch = FollowerFetch {
            node: NodeId(2),
            broker_epoch: -1,
            leader_epoch: None,
            offset: partition.log.log_end(),
            durable: partition.log.log_end(),
            unanswered: 0,
            last_fetched_epoch: None,
            log_start: Offset::ZERO,
            high_watermark: None,
        };
        spawn(async move {
            for _ in 0..2 {
                sleep(Duration::from_millis(1)).await;
                partition.follower_reads(&fetch, true).unwrap();
            }
        });
        let of_group = |_| OffsetFetch {
            group: "g".into(),
            member: "".into(),
            member_epoch: -1,
            topics: None,
            require_stable: false,
        };
        let fetches = (0..3).map(of_group).collect();
        let answers = broker
            .coordinators
            .fetch_offsets(PARTITION, fetches, async |_| std::future::pending().await)
            .await;
        let is_told = |answer: &&Answer| matches!(answer, Answer::Fetch(Ok(it)) if it.len() == 1);
        assert_eq!(answers.iter().filter(is_told).count(), 3, "{answers:?}");
        // The follower hangs now.
        let answers =
            broker.coordinators.fetch_offsets(PARTITION, vec![of_group(0)], async |_| Ok(())).await;
        assert!(is_told(&&answers[0]), "{answers:?}");
    });
}

/// Or members of quiet groups would stay with this broker, while another one coordinates the group.
#[test]
fn a_coordinator_whose_log_failed_is_given_up_without_a_write() {
    live("groups-failed", |folder| async move {
        let broker = Broker::start(&folder).await;
        let (partition, shell) = broker.lead(1).await;
        assert_eq!(broker.work.take_leaderships(), [PARTITION], "it has begun to lead");
        shell.failed(&StorageError::Closed);
        for id in broker.work.take_leaderships() {
            assert!(!partition.is_led());
            broker.coordinators.give_up(id);
        }
        let heartbeat =
            Heartbeat { group: "g".into(), generation: 1, member: "m".into(), instance: None };
        let answer =
            broker.coordinators.ask(PARTITION, Request::Heartbeat(heartbeat), Sender::BROKER).await;
        assert_eq!(answer, Answer::Heartbeat(Err(Error::NotCoordinator)));
    });
}

/// This broker stays the leader, so no other one would serve these groups.
#[test]
fn groups_are_loaded_once_their_log_can_be_read() {
    live("groups-unreadable", |folder| async move {
        let before = Broker::start(&folder).await;
        before.lead(1).await;
        before.store.shutdown().await.unwrap();

        let broker = Broker::start(&folder).await;
        let (partition, _) = broker.open(1).await;
        let segment = partition.log.path().join("00000000000000000000.log");
        let aside = folder.join("aside");
        std::fs::rename(&segment, &aside).unwrap();
        broker.take_over(&partition);
        sleep(Duration::from_millis(200)).await;
        assert_eq!(broker.commit().await, Some(Error::CoordinatorLoadInProgress));
        std::fs::rename(&aside, &segment).unwrap();
        broker.until_loaded().await;
        assert_eq!(broker.commit().await, None);
    });
}
