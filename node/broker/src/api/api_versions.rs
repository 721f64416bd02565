//! ApiVersions (key 18): the supported APIs and features. Clients adapt to them.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::node_apis::PEER_APIS;
use flowstone_audit::kept;
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::features::{FEATURES, Feature, KRAFT_VERSION, METADATA_VERSION};
use flowstone_security::software::Software;
use flowstone_wire::messages::{ApiVersionsRequest, ApiVersionsResponse};
use flowstone_wire::{
    ErrorCode, FinalizedFeature, ReplyTo, RequestHeader, SupportedFeature, VersionsAnswer,
    api_versions_response, limit_to_controller,
};
use std::iter::once;

impl Respond for ApiVersionsRequest {
    /// Answers in any version (KIP-511).
    async fn respond(
        request: Self,
        Call { shard, client, reply_to, .. }: Call<'_>,
    ) -> ApiVersionsResponse {
        let node = &shard.node;
        let view = &shard.view;
        // `reply_to` has version 0 if the version of the request is unknown.
        let ReplyTo { api, correlation_id, .. } = reply_to;
        let header =
            &RequestHeader { api, version: client.version, correlation_id, client_id: None };
        if !request.client_software_name.is_empty() {
            let name = &request.client_software_name;
            let version = &request.client_software_version;
            client
                .software
                .replace(Some(Box::new(Software { name: kept(name), version: kept(version) })));
            client.entry.note_names(client);
        }
        // The address of a broker may belong to another node now (KIP-1242). As in Kafka, controllers do not check that.
        if let Some(cluster_id) = &request.cluster_id
            && request.node_id != -1
            && (cluster_id.as_bytes(), request.node_id) != (node.cluster_id.as_bytes(), node.id.0)
            && !client.on_controller_listener
        {
            let code = ErrorCode::RebootstrapRequired as i16;
            return ApiVersionsResponse::default().with_error_code(code);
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
        let mut response = api_versions_response(header, &request, &answer);
        let of_controller = node.status.controller_apis.lock().expect("no shard panics and lives");
        if let Some(apis) = of_controller.as_deref().filter(|_| !client.on_controller_listener) {
            limit_to_controller(&mut response.api_keys, apis);
        }
        response
    }
}

impl Handler for ApiVersionsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &ApiVersionsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

/// The features that this release supports.
fn supported() -> Vec<SupportedFeature> {
    let own = |f: &Feature| SupportedFeature { name: f.name, min: f.min, max: f.max };
    let lowest = MetadataVersion::MIN.0;
    let latest = MetadataVersion::MAX.0;
    let mut all: Vec<_> = FEATURES.iter().map(own).collect();
    all.push(SupportedFeature { name: KRAFT_VERSION, min: 0, max: 1 });
    all.push(SupportedFeature { name: METADATA_VERSION, min: lowest, max: latest });
    all
}
