//! What a broker tells about a group's lag beyond Kafka's fields: the age of the next record, since when an offset is unchanged,
//! and the consumers that a quota throttles. A broker that does not know a field answers without it.

use bytes::Bytes;
use flowstone_schema::extensions::{NEXT_RECORDS, THROTTLED_CONSUMERS, UNCHANGED_SINCE};
use flowstone_schema::{Message, UnknownTags, schema};
use flowstone_types::Timestamp;

use crate::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

/// The offsets of one ListOffsets request whose next records a broker reads. It does not know those of the others.
pub const NEXT_RECORDS_MAX: usize = 5_000;

schema! {
    /// For a partition in ListOffsets, from version 6 on. The request has only the offsets.
    message NextRecords = 0, versions 0..=0, flexible 0 {
        /// One for each offset.
        all: Vec<NextRecord>,
    }

    /// The first record that a consumer gets from an offset on. Transaction markers are no such records.
    struct NextRecord {
        /// The consumer's offset.
        from: i64,
        /// The offset of the record. It is the high watermark if no record is left, and -1 if it is not known.
        offset: i64 = -1,
        /// The timestamp of the record, or -1.
        timestamp: i64 = -1,
        /// Whether earlier records are in tiered storage. Those are not read.
        skips_tiered: bool,
    }
}

schema! {
    /// The consumers that one broker has throttled a moment ago. DescribeLogDirs carries it, so it needs Describe on the cluster.
    message ThrottledConsumers = 0, versions 0..=0, flexible 0 {
        /// One for each client id and host.
        all: Vec<ThrottledConsumer>,
    }

    /// A client whose fetch has exceeded a quota.
    struct ThrottledConsumer {
        /// Its `client.id`.
        client_id: String,
        /// Its IP address.
        host: String,
        /// Its principal.
        principal: String,
    }
}

impl NextRecords {
    /// Adds the field to the tags of a partition.
    pub fn add_to(&self, tags: &mut UnknownTags) {
        tags.insert(NEXT_RECORDS, self.to_vec(0).expect("it has only numbers").into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        Self::decode(0, &tags.get(NEXT_RECORDS)?[..]).ok()
    }
}

impl ThrottledConsumers {
    /// A request with the field, which asks for no log.
    pub fn request() -> DescribeLogDirsRequest {
        let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
        request.with_tag(THROTTLED_CONSUMERS, Bytes::new())
    }

    /// Whether a request has the field.
    pub fn are_asked(request: &DescribeLogDirsRequest) -> bool {
        request.unknown_tags.get(THROTTLED_CONSUMERS).is_some()
    }

    /// Adds the field to a response.
    pub fn answer(&self, response: DescribeLogDirsResponse) -> DescribeLogDirsResponse {
        response.with_tag(THROTTLED_CONSUMERS, self.to_vec(0).expect("its texts are short").into())
    }

    /// `None` if the broker does not tell them.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::decode(0, &response.unknown_tags.get(THROTTLED_CONSUMERS)?[..]).ok()
    }
}

/// When a group has first committed its present offset. Java's consumer commits the same offset again and again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnchangedSince(pub Timestamp);

impl UnchangedSince {
    /// Asks for the field, in the tags of a group in OffsetFetch.
    pub fn ask(tags: &mut UnknownTags) {
        tags.insert(UNCHANGED_SINCE, Bytes::new());
    }

    /// Whether the tags of a group ask for the field.
    pub fn is_asked(tags: &UnknownTags) -> bool {
        tags.get(UNCHANGED_SINCE).is_some()
    }

    /// Adds the field to the tags of a partition.
    pub fn add_to(self, tags: &mut UnknownTags) {
        tags.insert(UNCHANGED_SINCE, self.0.0.to_be_bytes().to_vec().into());
    }

    /// `None` if the field is missing.
    pub fn of(tags: &UnknownTags) -> Option<Self> {
        Some(Self(Timestamp(i64::from_be_bytes(*tags.get(UNCHANGED_SINCE)?.first_chunk()?))))
    }
}
