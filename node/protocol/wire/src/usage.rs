//! Who uses which topic. DescribeLogDirs carries it in one more tagged field, from version 2 on, so it needs Describe on
//! the cluster. A broker that does not know the field answers without it.

use flowstone_schema::extensions::USAGE;
use flowstone_schema::{Message, schema};
use flowstone_types::Uuid;

use crate::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

schema! {
    /// The users of topics on one broker. It is also the content of the file `flowstone-usage`.
    message Usage = 0, versions 0..=0, flexible 0 {
        /// By topic.
        topics: Vec<TopicUsage>,
    }

    /// The users of one topic.
    struct TopicUsage {
        /// The topic.
        topic_id: Uuid,
        /// Since when the broker records them, in milliseconds since 1970.
        since_ms: i64,
        /// Its producers and consumers.
        users: Vec<UserUsage>,
    }

    /// What one client has done with a topic.
    struct UserUsage {
        /// The client.
        user: User,
        /// The bytes of its batches.
        bytes: i64,
        /// When it last wrote or read records, or began to fetch.
        last_ms: i64,
        /// Whether it is connected now.
        is_connected: bool,
    }

    /// A producer or a consumer. All texts are empty for the sum of those that have no entry of their own.
    struct User {
        /// Whether it writes.
        is_producer: bool,
        /// Its principal.
        principal: String,
        /// Its `client.id`.
        client_id: String,
        /// The name and version of its software (KIP-511).
        software: String,
        /// Its IP address.
        host: String,
    }
}

impl Usage {
    /// The request for one topic, or for all.
    pub fn request(topic: Option<Uuid>) -> DescribeLogDirsRequest {
        let field = topic.map_or_default(|id| id.0.to_be_bytes().to_vec());
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        request.with_tag(USAGE, field.into())
    }

    /// Adds the field to the response, if the request has it. `of` gets the request's topic.
    pub fn answer(
        request: &DescribeLogDirsRequest,
        of: impl FnOnce(Option<Uuid>) -> Self,
    ) -> DescribeLogDirsResponse {
        let response = DescribeLogDirsResponse::default();
        let Some(field) = request.unknown_tags.get(USAGE) else { return response };
        let topic = field[..].try_into().ok().map(|id| Uuid(u128::from_be_bytes(id)));
        response.with_tag(USAGE, of(topic).to_bytes().into())
    }

    /// `None` if the broker does not record the users of topics.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::from_bytes(response.unknown_tags.get(USAGE)?)
    }

    /// Its version, and then its fields.
    pub fn to_bytes(&self) -> Vec<u8> {
        [vec![0], self.to_vec(0).expect("its texts are short")].concat()
    }

    /// `None` if the bytes are damaged, or of another version.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(0, bytes.strip_prefix(&[0])?).ok()
    }
}
