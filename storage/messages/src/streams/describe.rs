//! StreamsGroupDescribe.

use super::{Endpoint, KeyValue, TaskAssignment, TaskOffset, TopicInfo};
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_schema::schema;

schema! {
    /// Asks for the state of groups.
    message StreamsGroupDescribeRequest = 89, versions 0..=1, flexible 0 {
        /// The groups.
        group_ids: Vec<String>,
        /// Whether to tell what the client may do with each group.
        include_authorized_operations: bool,
        /// Whether to describe the processors too (KIP-1331).
        include_topology_description: bool [since(1)],
    }

    /// The state of groups.
    message StreamsGroupDescribeResponse = 89, versions 0..=1, flexible 0 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// The groups.
        groups: Vec<DescribedStreamsGroup>,
    }

    /// The state of one group.
    struct DescribedStreamsGroup {
        /// The error.
        error_code: i16,
        /// What is wrong.
        error_message: Option<String>,
        /// The group.
        group_id: String,
        /// Kafka's name of the state.
        group_state: String,
        /// The group epoch.
        group_epoch: i32,
        /// The epoch of the target assignment.
        assignment_epoch: i32,
        /// The topology. Null after an error.
        topology: Option<DescribedTopology>,
        /// The members.
        members: Vec<DescribedStreamsMember>,
        /// What the client may do with the group.
        authorized_operations: i32 = i32::MIN,
        /// The processors of the topology.
        topology_description: Option<TopologyDescription> [since(1)],
        /// 0 if no description was asked for, 1 if none is stored, 2 after an error, 3 if there is one.
        topology_description_status: i8 [since(1)],
        /// The name of the assignor.
        assignor_name: Option<String> [since(1).ignorable()],
    }

    /// The topics of an application.
    struct DescribedTopology {
        /// The version of the topology.
        epoch: i32,
        /// The subtopologies, sorted.
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    /// The topics of a subtopology. Each list is sorted.
    struct DescribedSubtopology {
        /// The id within the topology.
        subtopology_id: String,
        /// The user's topics that it reads.
        source_topics: Vec<String>,
        /// The internal topics that it writes for other subtopologies.
        repartition_sink_topics: Vec<String>,
        /// The internal topics of its state stores.
        state_changelog_topics: Vec<TopicInfo>,
        /// The internal topics that it reads.
        repartition_source_topics: Vec<TopicInfo>,
    }

    /// One member, which is a stream thread.
    struct DescribedStreamsMember {
        /// The member's id.
        member_id: String,
        /// The member's epoch.
        member_epoch: i32,
        /// `group.instance.id`.
        instance_id: Option<String>,
        /// `client.rack`.
        rack_id: Option<String>,
        /// The client id.
        client_id: String,
        /// The client's address.
        client_host: String,
        /// The version of the member's topology.
        topology_epoch: i32,
        /// The instance of the application.
        process_id: String,
        /// `application.server`.
        user_endpoint: Option<Endpoint>,
        /// `client.tag.*`.
        client_tags: Vec<KeyValue>,
        /// How much state the member has.
        task_offsets: Vec<TaskOffset>,
        /// How much state there is.
        task_end_offsets: Vec<TaskOffset>,
        /// The tasks that the member has.
        assignment: TaskAssignment,
        /// The tasks that the member is to get.
        target_assignment: TaskAssignment,
        /// Whether the member uses the classic protocol.
        is_classic: bool,
    }

    /// The processors of a topology.
    struct TopologyDescription {
        /// The processors of each subtopology.
        subtopologies: Vec<SubtopologyDescription>,
        /// The stores that every instance has.
        global_stores: Vec<GlobalStoreDescription>,
    }

    /// The processors of a subtopology.
    struct SubtopologyDescription {
        /// The id within the topology.
        subtopology_id: String,
        /// The sources, processors and sinks.
        nodes: Vec<NodeDescription>,
    }

    /// The nodes that fill a global store.
    struct GlobalStoreDescription {
        /// The node that reads the topic.
        source: NodeDescription,
        /// The node that writes the store.
        processor: NodeDescription,
    }

    /// A source, a processor or a sink.
    struct NodeDescription {
        /// The node's name.
        name: String,
        /// Which of the three it is.
        node_type: i8,
        /// The topics of a source.
        source_topics: Vec<String>,
        /// The topic of a sink.
        sink_topic: Option<String>,
        /// The stores of a processor.
        stores: Vec<String>,
        /// The nodes that get its records.
        successors: Vec<String>,
    }
}

impl Eq for DescribedStreamsGroup {}

impl DescribedTopology {
    /// The name of each topic. A name may occur several times.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.subtopologies.iter().flatten().flat_map(|it| {
            let internal = it.state_changelog_topics.iter().chain(&it.repartition_source_topics);
            let named = it.source_topics.iter().chain(&it.repartition_sink_topics);
            named.chain(internal.map(|topic| &topic.name))
        })
    }
}
