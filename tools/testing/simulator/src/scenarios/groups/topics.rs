//! The topics of both groups, and the operator who changes them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use flowstone_wire::messages::CreatePartitionsRequest;
use flowstone_wire::messages::create_partitions_request::CreatePartitionsTopic;
use flowstone_wire::{ErrorCode, Uuid, topic_name};

use super::Partition;
use crate::client::{delete_request, find_coordinator_request, metadata_request};
use crate::scenarios::transactions::brokers::Brokers;
use crate::workload::pause;

const GROWN: &str = "t-grown";
const CREATED: &str = "t-created";
pub const DELETED: &str = "deleted";
/// The source topic of the streams group. The coordinator creates the next two.
pub const SOURCE: &str = "t-source";
pub const REPARTITION: &str = "repartition";
pub const CHANGELOG: &str = "changelog";
pub const REPARTITIONS: i32 = 2;

/// A regular expression or none, and the topics that a member gets with it.
pub type Subscription = (&'static str, &'static [&'static str]);
pub const BY_NAME: [Subscription; 3] =
    [("", &[GROWN, CREATED, DELETED]), ("", &[GROWN, SOURCE]), ("", &[SOURCE, DELETED])];
pub const BY_REGEX: [Subscription; 2] =
    [("t-.*", &[GROWN, CREATED, SOURCE]), (".*ted", &[CREATED, DELETED])];
pub const OF_STREAMS: Subscription = ("", &[SOURCE, REPARTITION]);

#[derive(Default)]
pub struct Topics {
    partitions: RefCell<BTreeMap<&'static str, i32>>,
    names: RefCell<BTreeMap<Uuid, &'static str>>,
    /// The changes so far.
    pub version: Cell<u8>,
}

#[derive(Clone, Copy)]
enum Change {
    Create,
    Grow,
    Delete(&'static str),
}

const CHANGES: [Change; 4] =
    [Change::Grow, Change::Delete(CHANGELOG), Change::Create, Change::Delete(DELETED)];

impl Topics {
    /// Creates the first topics, and `__consumer_offsets`.
    pub async fn begin(&self, mut brokers: Brokers) {
        for name in [GROWN, SOURCE, DELETED] {
            self.create(&mut brokers, name).await;
        }
        self.partitions.borrow_mut().insert(REPARTITION, REPARTITIONS);
        let request = find_coordinator_request("a");
        brokers.ask((3, 0), &request, |it| it.error_code).await.expect("it has a coordinator");
    }

    /// Makes all changes. A request that is repeated may find its change done.
    pub async fn change(&self, mut brokers: Brokers) {
        for change in CHANGES {
            pause(4_000).await;
            match change {
                Change::Create => self.create(&mut brokers, CREATED).await,
                Change::Grow => self.grow(&mut brokers).await,
                Change::Delete(name) => self.delete(&mut brokers, name).await,
            }
            self.version.set(self.version.get() + 1);
        }
    }

    pub fn are_final(&self) -> bool {
        usize::from(self.version.get()) == CHANGES.len()
    }

    /// The partitions of those topics that exist.
    pub fn partitions(&self, names: &[&str]) -> Vec<Partition> {
        let all = self.partitions.borrow();
        let named = all.iter().filter(|(name, _)| names.contains(*name));
        named.flat_map(|(name, count)| (0..*count).map(move |index| (*name, index))).collect()
    }

    /// The name of a topic. Like a real client, a member may have to wait for the metadata.
    pub async fn name(&self, id: Uuid) -> &'static str {
        while !self.names.borrow().contains_key(&id) {
            pause(100).await;
        }
        self.names.borrow()[&id]
    }

    pub fn id(&self, name: &str) -> Uuid {
        let names = self.names.borrow();
        *names.iter().find(|(_, known)| **known == name).expect("its name came from its id").0
    }

    async fn create(&self, brokers: &mut Brokers, name: &'static str) {
        const PARTITIONS: i32 = 2;
        brokers.create(name, PARTITIONS, 1, &[]).await;
        let request = metadata_request(name).with_allow_auto_topic_creation(false);
        let found = brokers.ask((12, 0), &request, |it| it.topics[0].error_code).await;
        self.names.borrow_mut().insert(found.expect("it exists").topics[0].topic_id, name);
        self.partitions.borrow_mut().insert(name, PARTITIONS);
    }

    async fn grow(&self, brokers: &mut Brokers) {
        const PARTITIONS: i32 = 4;
        let topic = CreatePartitionsTopic::default().with_name(topic_name(GROWN));
        let topic = topic.with_count(PARTITIONS).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        let request = request.with_timeout_ms(1_000);
        let grown = brokers.ask((3, 0), &request, |it| it.results[0].error_code).await;
        assert!(matches!(grown, Ok(_) | Err(ErrorCode::InvalidPartitions)), "{grown:?}");
        self.partitions.borrow_mut().insert(GROWN, PARTITIONS);
    }

    async fn delete(&self, brokers: &mut Brokers, name: &'static str) {
        let request = delete_request(name).with_timeout_ms(1_000);
        let is_gone = ErrorCode::UnknownTopicOrPartition as i16;
        let deleted = brokers.ask((5, 0), &request, |it| match it.responses[0].error_code {
            code if code == is_gone => 0,
            code => code,
        });
        deleted.await.expect("a topic can be deleted");
        self.partitions.borrow_mut().remove(name);
    }
}
