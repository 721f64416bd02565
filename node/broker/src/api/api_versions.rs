//! ApiVersions (key 18): the supported APIs and features. Clients adapt to them.

use crate::cluster::node_apis::PEER_APIS;
use crate::cluster_view::ClusterView;
use crate::network::client::Client;
use crate::node::Node;
use flowstone_audit::kept;
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::features::{FEATURES, Feature, KRAFT_VERSION, METADATA_VERSION};
use flowstone_wire::messages::{ApiVersionsRequest, ApiVersionsResponse};
use flowstone_wire::{
    FinalizedFeature, RequestHeader, SupportedFeature, VersionsAnswer, api_versions_response,
};

/// Answers in any version (KIP-511).
pub fn handle(
    node: &Node,
    view: &ClusterView,
    client: &Client,
    header: &RequestHeader,
    request: &ApiVersionsRequest,
) -> ApiVersionsResponse {
    if view.policy.get().is_some() && !request.client_software_name.is_empty() {
        let (name, version) = (&request.client_software_name, &request.client_software_version);
        client.software.replace(Some(Box::new((kept(name), kept(version)))));
    }
    let (image, offset) = view.image_at();
    let mut finalized: Vec<FinalizedFeature> = image
        .features
        .iter()
        .map(|(name, level)| FinalizedFeature { name: name.clone(), level: *level })
        .collect();
    // `kraft.version` is in the quorum's control records, not in the image. Level 0 is not reported.
    let kraft_version = Some(node.kraft_version()).filter(|level| *level > 0);
    let name = KRAFT_VERSION.to_owned();
    finalized.extend(kraft_version.map(|level| FinalizedFeature { name, level }));
    let supported = supported();
    let answer = VersionsAnswer {
        on_controller_listener: client.on_controller_listener,
        of_peers: PEER_APIS,
        supported: &supported,
        finalized: &finalized,
        finalized_epoch: offset.0,
        throttle_time_ms: 0,
    };
    api_versions_response(header, request, &answer)
}

/// The features that this release supports.
fn supported() -> Vec<SupportedFeature> {
    let own = |f: &Feature| SupportedFeature { name: f.name, min: f.min, max: f.max };
    let (lowest, latest) = (MetadataVersion::MIN.0, MetadataVersion::LATEST.0);
    let mut all: Vec<_> = FEATURES.iter().map(own).collect();
    all.push(SupportedFeature { name: KRAFT_VERSION, min: 0, max: 1 });
    all.push(SupportedFeature { name: METADATA_VERSION, min: lowest, max: latest });
    all
}
