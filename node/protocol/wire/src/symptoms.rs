//! Recent trouble that Kafka's APIs do not show. DescribeLogDirs carries it in one more tagged field, from version 2 on, so it
//! needs Describe on the cluster. A broker that does not know the field answers without it.

use flowstone_schema::extensions::SYMPTOMS;
use flowstone_schema::{Message, schema};

use crate::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

/// The values of [`Symptom::kind`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(i8)]
pub enum Kind {
    /// Another broker restarts again and again.
    Restarts = 0,
    /// The flushes of a log directory are slow, or do not end.
    SlowDisk = 1,
    /// Batches for a topic were refused as invalid or too large.
    RefusedBatches = 2,
    /// A client sends a request version that is not supported.
    RefusedVersion = 3,
    /// The broker uses epoll, because io_uring is refused.
    UringRefused = 4,
    /// No trouble: the broker uses io_uring, or the epoll that it is configured to use.
    IoAsWanted = 5,
    /// Another broker was silent, and has left ISRs early.
    SilentBroker = 6,
    /// This broker was cut off from the controller and from followers, and has sent clients away.
    CutOff = 7,
    /// The test writes of a log directory are slow, so its replicas leave their ISRs.
    SlowReplicas = 8,
    /// A replica has records that it cannot read.
    DamagedSegment = 9,
    /// A topic with `flowstone.value.validation=report` has taken records that do not fit their schemas.
    InvalidRecords = 10,
    /// Producers send more than a log directory can flush.
    FlushLimit = 11,
    /// The broker's clock has jumped ahead and is not believed yet, or is behind the active controller's.
    WrongClock = 20,
    /// A follower has saved committed records before it truncated its log.
    SavedRecords = 21,
}

schema! {
    /// What one broker has noticed in the last minutes.
    message Symptoms = 0, versions 0..=0, flexible 0 {
        /// One for each kind and subject.
        all: Vec<Symptom>,
        /// The replicas that take no records now.
        broken: Vec<BrokenReplicas> [tag(0)],
        /// Why the broker does not follow the metadata now. Empty if it does.
        metadata_problem: String [tag(1)],
        /// One for each kind of request that the broker has answered.
        times: Vec<RequestTimes> [tag(2)],
        /// One for each kind of request and cause.
        slow: Vec<SlowRequests> [tag(3)],
    }

    /// Where the time of the recent requests of one kind went.
    struct RequestTimes {
        /// Kafka's name for them, such as `FetchConsumer`.
        request: String,
        /// In the order in which a request passes them.
        stages: Vec<StageTimes>,
    }

    /// The time that requests spend in one stage.
    struct StageTimes {
        /// Its name, such as `request queue`.
        stage: String,
        /// The median.
        median_micros: i64,
        /// The 99th percentile.
        p99_micros: i64,
    }

    /// The recent slow requests of one kind that waited for the same thing. The other fields describe the latest.
    struct SlowRequests {
        /// Kafka's name for them.
        request: String,
        /// What they waited for, such as `follower 5`.
        waited_for: String,
        /// How many there were in a row, less than five minutes apart.
        count: i64,
        /// The longest stage.
        stage: String,
        /// The partition, such as `orders-3`. Empty if the wait was not for a partition.
        partition: String,
        /// The time of the request.
        micros: i64,
        /// How long ago it was answered.
        age_seconds: i32,
    }

    /// The replicas of one topic that take no records for one reason.
    struct BrokenReplicas {
        /// The topic's name.
        topic: String,
        /// The indexes of the partitions.
        partitions: Vec<i32>,
        /// The reason, such as `its disk is full`.
        reason: String,
        /// The broker with the replicas, if their leader reports them. -1 if they are this broker's own.
        follower: i32 [tag(0)] = -1,
    }

    /// The latest trouble of one kind with one subject.
    struct Symptom {
        /// The number of a [`Kind`].
        kind: i8,
        /// The broker, the log directory, the client or the topic, such as `topic orders`.
        subject: String,
        /// What has happened to the subject.
        text: String,
        /// How long ago it last happened.
        age_seconds: i32,
    }
}

impl Symptom {
    /// The subject of a [`Kind::DamagedSegment`].
    pub fn replica(topic: &str, index: i32, broker: i32) -> String {
        format!("{topic}-{index} on broker {broker}")
    }
}

impl Symptoms {
    /// Adds the field to a request.
    pub fn ask(request: DescribeLogDirsRequest) -> DescribeLogDirsRequest {
        request.with_tag(SYMPTOMS, bytes::Bytes::new())
    }

    /// Whether a request has the field.
    pub fn are_asked(request: &DescribeLogDirsRequest) -> bool {
        request.unknown_tags.get(SYMPTOMS).is_some()
    }

    /// Adds the field to a response.
    pub fn answer(&self, response: DescribeLogDirsResponse) -> DescribeLogDirsResponse {
        response.with_tag(SYMPTOMS, self.to_vec(0).expect("its texts are short").into())
    }

    /// `None` if the broker does not tell them.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::decode(0, &response.unknown_tags.get(SYMPTOMS)?[..]).ok()
    }
}
