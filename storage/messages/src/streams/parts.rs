//! The structs that several messages and records have in common.

use alloc::string::String;
use alloc::vec::Vec;
use flowstone_schema::schema;

schema! {
    /// The topics of an application. The same bytes are the value of Kafka's record of type 23.
    message Topology = 23, versions 0..=0, flexible 0 {
        /// The version of the topology.
        epoch: i32,
        /// The parts that run as tasks of their own.
        subtopologies: Vec<Subtopology>,
    }

    /// A part of a topology. It has one task for each partition of its input.
    struct Subtopology {
        /// The id within the topology.
        subtopology_id: String,
        /// The user's topics that it reads.
        source_topics: Vec<String>,
        /// Regular expressions for such topics.
        source_topic_regex: Vec<String>,
        /// The internal topics of its state stores.
        state_changelog_topics: Vec<TopicInfo>,
        /// The internal topics that it writes for other subtopologies.
        repartition_sink_topics: Vec<String>,
        /// The internal topics that it reads.
        repartition_source_topics: Vec<TopicInfo>,
        /// The sets of input topics that need the same number of partitions.
        copartition_groups: Vec<CopartitionGroup>,
    }

    /// Input topics that need the same number of partitions. The numbers are positions in the subtopology's lists.
    struct CopartitionGroup {
        /// Positions in `source_topics`.
        source_topics: Vec<i16>,
        /// Positions in `source_topic_regex`.
        source_topic_regex: Vec<i16>,
        /// Positions in `repartition_source_topics`.
        repartition_source_topics: Vec<i16>,
    }

    /// An internal topic of an application.
    struct TopicInfo {
        /// The topic's name.
        name: String,
        /// The number of partitions, or 0 if the coordinator decides.
        partitions: i32,
        /// The replication factor, or 0 for the cluster's default.
        replication_factor: i16,
        /// The topic's configs.
        topic_configs: Vec<KeyValue>,
    }

    /// A config or a client tag.
    struct KeyValue {
        /// The name.
        key: String,
        /// The value.
        value: String,
    }

    /// The `application.server` of a member.
    struct Endpoint {
        /// The host name.
        host: String,
        /// The port.
        port: u16,
    }

    /// Tasks of one subtopology.
    struct TaskIds {
        /// The subtopology.
        subtopology_id: String,
        /// The partition of each task.
        partitions: Vec<i32>,
    }

    /// How much of a task's changelog a member has.
    struct TaskOffset {
        /// The subtopology.
        subtopology_id: String,
        /// The task's partition.
        partition: i32,
        /// The sum of the offsets.
        offset: i64,
    }

    /// The tasks of a member. The same bytes are the value of Kafka's record of type 21.
    message TaskAssignment = 21, versions 0..=0, flexible 0 {
        /// The tasks that it runs.
        active_tasks: Vec<TaskIds>,
        /// The tasks whose state it copies.
        standby_tasks: Vec<TaskIds>,
        /// The tasks whose state it copies before it takes them over.
        warmup_tasks: Vec<TaskIds>,
    }
}

impl Subtopology {
    /// The topics that its tasks read.
    pub fn inputs(&self) -> impl Iterator<Item = &String> {
        self.source_topics.iter().chain(self.repartition_source_topics.iter().map(|it| &it.name))
    }

    /// The internal topics that it needs.
    pub fn internal_topics(&self) -> impl Iterator<Item = &TopicInfo> {
        self.repartition_source_topics.iter().chain(&self.state_changelog_topics)
    }
}

impl Topology {
    /// The name of each topic. A name may occur several times.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.subtopologies.iter().flat_map(|it| {
            let changelogs = it.state_changelog_topics.iter().map(|topic| &topic.name);
            it.inputs().chain(&it.repartition_sink_topics).chain(changelogs)
        })
    }
}

impl Eq for TopicInfo {}
