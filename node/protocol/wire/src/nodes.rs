//! The versions and states of all nodes. DescribeCluster carries them in one more tagged field, for a client with Describe on
//! the cluster. A broker that does not know the field answers without it.

use flowstone_schema::extensions::NODES;
use flowstone_schema::{Message, schema};
use flowstone_types::Uuid;

use crate::messages::{DescribeClusterRequest, DescribeClusterResponse};

schema! {
    /// The registered brokers and controllers, also those that are down.
    message Nodes = 0, versions 0..=0, flexible 0 {
        /// One for each node id.
        all: Vec<Node>,
    }

    /// One node.
    struct Node {
        /// Its node id.
        id: i32,
        /// What it ran when it registered, such as `0.2.0` or `Apache Kafka`.
        software: String,
        /// Whether it keeps leaders off drained brokers while it is the active controller.
        supports_drain: bool,
        /// Whether it is drained.
        is_drained: bool,
        /// Whether one of its log directories is cordoned.
        is_cordoned: bool,
        /// The id of the process that has registered last.
        incarnation: Uuid [tag(0)],
    }
}

impl Nodes {
    /// Adds the field to a request.
    pub fn ask(request: DescribeClusterRequest) -> DescribeClusterRequest {
        request.with_tag(NODES, bytes::Bytes::new())
    }

    /// Whether a request has the field.
    pub fn are_asked(request: &DescribeClusterRequest) -> bool {
        request.unknown_tags.get(NODES).is_some()
    }

    /// Adds the field to a response.
    pub fn answer(&self, response: DescribeClusterResponse) -> DescribeClusterResponse {
        response.with_tag(NODES, self.to_vec(0).expect("its texts are short").into())
    }

    /// `None` if the broker does not tell them.
    pub fn of(response: &DescribeClusterResponse) -> Option<Self> {
        Self::decode(0, &response.unknown_tags.get(NODES)?[..]).ok()
    }
}
