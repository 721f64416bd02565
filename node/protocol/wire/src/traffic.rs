//! The traffic of each topic. DescribeLogDirs carries it in one more tagged field, from version 2 on, so it needs Describe on
//! the cluster. A broker that does not know the field answers without it.

use flowstone_schema::extensions::TRAFFIC;
use flowstone_schema::{Message, schema};
use flowstone_types::Uuid;

use crate::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

schema! {
    /// The counters of one broker. They fall when the broker restarts, or loses a replica.
    message Traffic = 0, versions 0..=0, flexible 0 {
        /// The topics that have had traffic.
        topics: Vec<TopicTraffic>,
    }

    /// The sum of a topic's replicas on one broker, without replication.
    struct TopicTraffic {
        /// The topic.
        topic_id: Uuid,
        /// The bytes of the batches from producers.
        bytes_in: i64,
        /// The offsets that consumers have passed.
        offsets_out: i64,
        /// The bytes of the batches for consumers.
        bytes_out: i64,
    }
}

impl Traffic {
    /// A request with the field, which asks for no log.
    pub fn request() -> DescribeLogDirsRequest {
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        request.with_tag(TRAFFIC, bytes::Bytes::new())
    }

    /// Whether a request has the field.
    pub fn is_asked(request: &DescribeLogDirsRequest) -> bool {
        request.unknown_tags.get(TRAFFIC).is_some()
    }

    /// Adds the field to a response.
    pub fn answer(&self, response: DescribeLogDirsResponse) -> DescribeLogDirsResponse {
        response.with_tag(TRAFFIC, self.to_vec(0).expect("it has only numbers").into())
    }

    /// `None` if the broker does not tell it.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::decode(0, &response.unknown_tags.get(TRAFFIC)?[..]).ok()
    }
}
