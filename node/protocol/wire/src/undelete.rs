//! The two steps of `flowstone topics undelete`, each in one more tagged field of a request of Kafka.
//!
//! 1. DescribeLogDirs asks each broker which logs of deleted topics it keeps. Other brokers answer without the field.
//! 2. CreateTopics passes these answers to the controller. The request has 0 partitions, so a controller that does not know
//!    the field refuses it, and creates no empty topic.

use bytes::Bytes;
use flowstone_schema::extensions::{KEPT_LOGS, UNDELETE};
use flowstone_schema::{Message, schema};
use flowstone_types::Uuid;

use crate::messages::create_topics_request::CreatableTopic;
use crate::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use crate::topic_name;

/// The first version of CreateTopics with tagged fields.
pub const SINCE_VERSION: i16 = 5;

schema! {
    /// The deleted topics that one broker knows.
    message Deleted = 0, versions 0..=0, flexible 0 {
        /// The broker epoch.
        broker_epoch: i64,
        /// The id of the topic that has the asked name now. Zero if there is none.
        present_id: Uuid,
        /// The topics.
        topics: Vec<DeletedTopic>,
    }

    /// A deleted topic whose `flowstone.undelete.ms` is not over.
    struct DeletedTopic {
        /// Its name.
        name: String,
        /// Its id.
        topic_id: Uuid,
        /// When it was deleted, in milliseconds since 1970.
        deleted_ms: i64,
        /// When its time is over.
        until_ms: i64,
        /// The broker that needed its disk space, or -1.
        released_by: i32,
        /// The number of its partitions.
        partitions: i32,
        /// Whether the broker is still closing logs of the topic, so that more may follow.
        is_closing: bool,
        /// The logs that the broker keeps.
        logs: Vec<DeletedLog>,
    }

    /// A kept log.
    struct DeletedLog {
        /// The partition.
        index: i32,
        /// The size of its segments.
        bytes: i64,
        /// False if a crash may have cost records that were not flushed.
        is_whole: bool,
    }

    /// Asks the controller to undelete a topic.
    message Undelete = 0, versions 0..=0, flexible 0 {
        /// Its id.
        topic_id: Uuid,
        /// When it was deleted.
        deleted_ms: i64,
        /// What the brokers have answered.
        brokers: Vec<BrokerLogs>,
    }

    /// The logs of the topic on one broker.
    struct BrokerLogs {
        /// The broker.
        broker_id: i32,
        /// Its broker epoch.
        broker_epoch: i64,
        /// The logs that it keeps.
        logs: Vec<DeletedLog>,
    }
}

impl Deleted {
    /// The request for the topics of one name, or for all. Only with a name, the broker checks the logs on its disks.
    pub fn request(name: Option<&str>) -> DescribeLogDirsRequest {
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        request.with_tag(KEPT_LOGS, name.unwrap_or_default().to_owned().into())
    }

    /// The name in a request with the field. It is empty for all topics.
    pub fn asked(request: &DescribeLogDirsRequest) -> Option<&str> {
        str::from_utf8(request.unknown_tags.get(KEPT_LOGS)?).ok()
    }

    /// Adds the field to a response.
    pub fn add_to(&self, response: DescribeLogDirsResponse) -> DescribeLogDirsResponse {
        response.with_tag(KEPT_LOGS, field(self))
    }

    /// `None` if the broker does not keep deleted topics.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::decode(0, response.unknown_tags.get(KEPT_LOGS)?).ok()
    }
}

impl Undelete {
    /// The topic of a CreateTopics request.
    pub fn to_topic(&self, name: &str) -> CreatableTopic {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(0)
            .with_replication_factor(-1)
            .with_tag(UNDELETE, field(self))
    }

    /// Reads the field. `None` if it is missing or not valid.
    pub fn of(topic: &CreatableTopic) -> Option<Self> {
        Self::decode(0, topic.unknown_tags.get(UNDELETE)?).ok()
    }
}

fn field(message: &impl Message) -> Bytes {
    message.to_vec(0).expect("the names of topics are short").into()
}
