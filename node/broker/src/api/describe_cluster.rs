//! DescribeCluster (key 60): the cluster's id and its brokers, or its controllers.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::metadata::broker_id;
use flowstone_access::Question;
use flowstone_base::node::Node;
use flowstone_metadata::{ConfigResource, Image, features};
use flowstone_shard::brokers::{self, Reachable};
use flowstone_shard::connections::client::Client;
use flowstone_types::{AclOperation, NodeId};
use flowstone_wire::messages::describe_cluster_response::DescribeClusterBroker;
use flowstone_wire::messages::{DescribeClusterRequest, DescribeClusterResponse};
use flowstone_wire::nodes::{self, Nodes};
use flowstone_wire::{ErrorCode, string};
use std::collections::BTreeSet;
use std::iter::once;

/// `endpoint_type` of brokers (KIP-919).
const BROKERS: i8 = 1;
/// From this version on, the answer can have fenced brokers (KIP-1073).
const FENCED_SINCE: i16 = 2;
/// `endpoint_type` of controllers.
const CONTROLLERS: i8 = 2;

impl Respond for DescribeClusterRequest {
    /// Answers with the brokers or the controllers, depending on the listener.
    async fn respond(
        request: Self,
        Call { shard, client, permissions, .. }: Call<'_>,
    ) -> DescribeClusterResponse {
        let node = &shard.node;
        let image = &shard.view.image();
        if client.on_controller_listener
            && let Err(refusal) = permissions.check_cluster(AclOperation::Alter)
        {
            return DescribeClusterResponse::default()
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text())));
        }
        let mut response = DescribeClusterResponse::default()
            .with_endpoint_type(request.endpoint_type)
            .with_cluster_id(string(node.cluster_id.clone()))
            .with_controller_id(broker_id(if client.on_controller_listener {
                node.quorum_leader()
            } else {
                node.id
            }));
        let refused = match (request.endpoint_type, client.on_controller_listener) {
            (BROKERS, false) | (CONTROLLERS, true) => None,
            (CONTROLLERS, false) => Some((
                ErrorCode::MismatchedEndpointType,
                "this is a broker listener: send requests for controller endpoints to a controller listener",
            )),
            (BROKERS, true) => Some((
                ErrorCode::MismatchedEndpointType,
                "this is a controller listener: send requests for broker endpoints to a broker listener",
            )),
            _ => Some((
                ErrorCode::UnsupportedEndpointType,
                "the endpoint type must be 1 (brokers) or 2 (controllers)",
            )),
        };
        if let Some((code, text)) = refused {
            return response.with_error_code(code as i16).with_error_message(Some(string(text)));
        }
        response.brokers = if client.on_controller_listener {
            controllers(image, client)
        } else {
            brokers(node, image, client, request.include_fenced_brokers)
        };
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = permissions.cluster_operations();
        }
        if Nodes::are_asked(&request) && permissions.allows_cluster(AclOperation::Describe) {
            response = all_nodes(image).answer(response);
        }
        response
    }
}

impl Handler for DescribeClusterRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        if ask.client.on_controller_listener {
            ask.cluster(AclOperation::Alter);
        }
        if Nodes::are_asked(request) {
            ask.cluster(AclOperation::Describe);
        }
        if request.include_cluster_authorized_operations {
            ask.extend(Question::cluster(AclOperation::Describe).each_operation());
        }
    }

    fn errors(response: &DescribeClusterResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn all_nodes(image: &Image) -> Nodes {
    let ids: BTreeSet<NodeId> =
        image.brokers.keys().chain(image.controllers.keys()).copied().collect();
    let all = ids.into_iter().map(|id| {
        let broker = image.brokers.get(&id);
        let registered = broker.map_or_else(|| &image.controllers[&id].features, |it| &it.features);
        let version = features::version(registered);
        let software = version.unwrap_or("Apache Kafka");
        // The broker reports a new cordon with its next heartbeat, and also one that is in its file.
        let configured = image.config(&ConfigResource::broker(id), "cordoned.log.dirs");
        let reported = broker.and_then(|it| it.cordoned_log_dirs.as_deref()).unwrap_or_default();
        nodes::Node {
            id: id.0,
            software: flowstone_audit::kept(software),
            incarnation: broker
                .map_or_else(|| image.controllers[&id].incarnation_id, |it| it.incarnation_id),
            supports_drain: version.is_some(),
            is_drained: image.is_drained(id),
            is_cordoned: !reported.is_empty() || configured.is_some_and(|it| !it.trim().is_empty()),
            ..nodes::Node::default()
        }
    });
    Nodes { all: all.collect(), ..Nodes::default() }
}

fn brokers(
    node: &Node,
    image: &Image,
    client: &Client,
    with_fenced: bool,
) -> Vec<DescribeClusterBroker> {
    let all = brokers::all(node, image, client.listener);
    let broker = |broker: Reachable| {
        let described = DescribeClusterBroker::default()
            .with_broker_id(broker_id(broker.id))
            .with_host(string(broker.endpoint.host))
            .with_port(i32::from(broker.endpoint.port))
            .with_rack(broker.rack.map(string));
        if client.version >= FENCED_SINCE {
            described.with_is_fenced(broker.is_fenced)
        } else {
            described
        }
    };
    all.filter(|broker| with_fenced || !broker.is_fenced).map(broker).collect()
}

/// The registered controllers that have a listener of this name.
fn controllers(image: &Image, client: &Client) -> Vec<DescribeClusterBroker> {
    let controllers = image.controllers.iter().filter_map(|(id, controller)| {
        let endpoint = controller.end_points.iter().find(|e| e.name == client.listener)?;
        let described = DescribeClusterBroker::default()
            .with_broker_id(broker_id(*id))
            .with_host(string(endpoint.host.clone()))
            .with_port(i32::from(endpoint.port));
        Some(described)
    });
    controllers.collect()
}
