//! The response to `ApiVersions`. Clients adapt their behaviour to it.

use flowstone_messages::ApiVersionsRequest;
use flowstone_messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use flowstone_schema::StrBytes;
use flowstone_types::AclOperation;

use crate::ErrorCode;
use crate::api::{Listener, RunsOn};
use crate::request::RequestHeader;
use crate::table::Api;

/// A feature, and the levels that this node supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SupportedFeature {
    /// Kafka's name, such as `metadata.version`.
    pub name: &'static str,
    /// Lowest level.
    pub min: i16,
    /// Highest level.
    pub max: i16,
}

/// A feature, and its finalized level in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FinalizedFeature {
    /// Kafka's name, such as `metadata.version`.
    pub name: String,
    /// The level.
    pub level: i16,
}

/// A request of other nodes, which only controller listeners take. It is not in the API table of clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerApi {
    /// Kafka's name, such as `BrokerHeartbeatRequest`.
    pub name: &'static str,
    /// Its API key.
    pub key: i16,
    /// Lowest supported version.
    pub lowest: i16,
    /// Highest supported version.
    pub highest: i16,
    /// The permission that the sender must have, on the cluster.
    pub needs: AclOperation,
}

/// What this node knows when it answers.
#[derive(Clone, Copy, Debug)]
pub struct VersionsAnswer<'a> {
    /// Whether the request came in on a controller listener, which has fewer APIs.
    pub on_controller_listener: bool,
    /// The requests of other nodes. Only controller listeners advertise them.
    pub of_peers: &'a [PeerApi],
    /// The features that this node supports.
    pub supported: &'a [SupportedFeature],
    /// The features that the cluster has finalized.
    pub finalized: &'a [FinalizedFeature],
    /// The offset in the metadata log up to which `finalized` is valid. -1 if it is unknown.
    pub finalized_epoch: i64,
    /// How long the client is throttled.
    pub throttle_time_ms: i32,
}

/// Clients accept a supported feature with a minimum of 0 from this version on.
const FEATURES_FROM_ZERO_SINCE: i16 = 4;

/// The response to `request`. Its version is that of [`RequestHeader::reply_to`].
pub fn api_versions_response(
    header: &RequestHeader,
    request: &ApiVersionsRequest,
    answer: &VersionsAnswer<'_>,
) -> ApiVersionsResponse {
    let mut response = ApiVersionsResponse::default();
    if let Some(error) = api_versions_error(header, request) {
        response.error_code = error as i16;
        if error == ErrorCode::UnsupportedVersion {
            // KIP-511: this one entry tells the client which version to use for its next attempt.
            response.api_keys.push(advertised(Api::ApiVersions));
        }
        return response;
    }
    let on_listener = |api: &&Api| match api.row().listener {
        Listener::Broker => !answer.on_controller_listener,
        Listener::BrokerAndController => true,
    };
    response.api_keys = Api::ALL.iter().filter(on_listener).map(|api| advertised(*api)).collect();
    if answer.on_controller_listener {
        response.api_keys.extend(answer.of_peers.iter().copied().map(of_peer));
        response.api_keys.sort_by_key(|api| api.api_key);
    }
    response.throttle_time_ms = answer.throttle_time_ms;
    if header.version >= 3 {
        // KAFKA-17011: older clients fail on a minimum of 0.
        let readable =
            |f: &&SupportedFeature| f.min > 0 || header.version >= FEATURES_FROM_ZERO_SINCE;
        let supported = answer.supported.iter().filter(readable);
        response.supported_features = supported.map(supported_feature).collect();
        response.finalized_features = answer.finalized.iter().map(finalized_feature).collect();
        response.finalized_features_epoch = answer.finalized_epoch;
    }
    response
}

/// Why a request gets no list of APIs. The client may correct it.
pub fn api_versions_error(
    header: &RequestHeader,
    request: &ApiVersionsRequest,
) -> Option<ErrorCode> {
    if !Api::ApiVersions.row().serves(header.version) {
        return Some(ErrorCode::UnsupportedVersion);
    }
    let name = &request.client_software_name;
    let version = &request.client_software_version;
    let is_valid = header.version < 3 || (valid_software(name) && valid_software(version));
    let has_both_or_none = request.cluster_id.is_some() == (request.node_id != -1);
    (!is_valid || !has_both_or_none).then_some(ErrorCode::InvalidRequest)
}

/// Leaves only those versions of forwarded requests that the active controller has too, because it closes the connection for
/// any other (KIP-590). Both lists are those of `ApiVersions` responses.
pub fn limit_to_controller(own: &mut Vec<ApiVersion>, of_controller: &[ApiVersion]) {
    let is_forwarded =
        |key| Api::from_key(key).is_some_and(|api| api.row().runs_on == RunsOn::Controller);
    own.retain_mut(|api| {
        if !is_forwarded(api.api_key) {
            return true;
        }
        let Some(other) = of_controller.iter().find(|it| it.api_key == api.api_key) else {
            return false;
        };
        api.min_version = api.min_version.max(other.min_version);
        api.max_version = api.max_version.min(other.max_version);
        api.min_version <= api.max_version
    });
}

fn advertised(api: Api) -> ApiVersion {
    let row = api.row();
    let mut version = ApiVersion::default();
    version.api_key = api as i16;
    version.min_version = row.advertised_lowest;
    version.max_version = row.highest;
    version
}

fn of_peer(api: PeerApi) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key)
        .with_min_version(api.lowest)
        .with_max_version(api.highest)
}

fn supported_feature(feature: &SupportedFeature) -> SupportedFeatureKey {
    let mut key = SupportedFeatureKey::default();
    key.name = StrBytes::from_static_str(feature.name);
    key.min_version = feature.min;
    key.max_version = feature.max;
    key
}

fn finalized_feature(feature: &FinalizedFeature) -> FinalizedFeatureKey {
    let mut key = FinalizedFeatureKey::default();
    key.name = StrBytes::from(feature.name.clone());
    key.min_version_level = feature.level;
    key.max_version_level = feature.level;
    key
}

/// KIP-511: `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`, because it becomes the label of a metric.
fn valid_software(text: &str) -> bool {
    let alphanumeric = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    alphanumeric(bytes.first())
        && alphanumeric(bytes.last())
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ReplyTo, client};

    const ANSWER: VersionsAnswer<'_> = VersionsAnswer {
        on_controller_listener: false,
        of_peers: &[PeerApi {
            name: "FetchRequest",
            key: 1,
            lowest: 12,
            highest: 18,
            needs: AclOperation::ClusterAction,
        }],
        supported: &[
            SupportedFeature { name: "metadata.version", min: 7, max: 30 },
            SupportedFeature { name: "group.version", min: 0, max: 1 },
        ],
        finalized: &[],
        finalized_epoch: 12,
        throttle_time_ms: 0,
    };

    #[test]
    fn the_table_is_what_is_advertised() {
        let response = ask(3, "flowstone", "1.0", &ANSWER);
        let keys: Vec<_> = response.api_keys.iter().map(|key| key.api_key).collect();
        assert_eq!(keys, Api::ALL.iter().map(|api| *api as i16).collect::<Vec<_>>());
        let produce = &response.api_keys[0];
        assert_eq!((produce.min_version, produce.max_version), (0, 13));
        assert_eq!(response.finalized_features_epoch, 12);
        let controller = VersionsAnswer { on_controller_listener: true, ..ANSWER };
        let response = ask(3, "flowstone", "1.0", &controller);
        assert!(response.api_keys.iter().all(|key| key.api_key != Api::Produce as i16));
        assert!(response.api_keys.iter().any(|key| key.api_key == Api::CreateTopics as i16));
        assert_eq!((response.api_keys[0].api_key, response.api_keys[0].min_version), (1, 12));
    }

    #[test]
    fn forwarded_requests_have_only_the_versions_of_the_controller() {
        let up_to =
            |api: Api, highest| advertised(api).with_min_version(0).with_max_version(highest);
        let of_kafka_3_9 = [
            up_to(Api::Fetch, 17),
            up_to(Api::CreateTopics, 7),
            up_to(Api::AlterPartitionReassignments, 0),
        ];
        let mut own = ask(3, "a", "1", &ANSWER).api_keys;
        limit_to_controller(&mut own, &of_kafka_3_9);
        let range = |api: Api| {
            let found = own.iter().find(|it| it.api_key == api as i16);
            found.map(|it| it.min_version..=it.max_version)
        };
        assert_eq!(range(Api::AlterPartitionReassignments), Some(0..=0));
        assert_eq!(range(Api::CreateTopics), Some(2..=7));
        assert_eq!(range(Api::UnregisterController), None);
        assert_eq!(range(Api::Fetch), Some(4..=18));
    }

    /// KAFKA-17011: "omit supported features whose minimum is 0 before version 4".
    #[test]
    fn features_from_zero_need_version_four() {
        let names = |version| {
            let response = ask(version, "a", "1", &ANSWER);
            response.supported_features.iter().map(|f| f.name.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(names(4), ["metadata.version", "group.version"]);
        assert_eq!(names(3), ["metadata.version"]);
        assert!(names(2).is_empty());
    }

    /// KIP-511: a version 0 body, UNSUPPORTED_VERSION and our own range.
    #[test]
    fn an_unknown_version_gets_our_range() {
        let response = ask(77, "", "", &ANSWER);
        assert_eq!(response.error_code, 35);
        assert_eq!(response.api_keys.len(), 1);
        assert_eq!((response.api_keys[0].api_key, response.api_keys[0].max_version), (18, 5));
    }

    #[test]
    fn software_names_become_labels() {
        for (name, good) in [
            ("apache-kafka-java", true),
            ("a", true),
            ("v1.2-rc.3", true),
            ("", false),
            ("-a", false),
            ("a.", false),
            ("a b", false),
            ("ä", false),
        ] {
            assert_eq!(ask(3, name, "1", &ANSWER).error_code, if good { 0 } else { 42 }, "{name}");
            assert_eq!(ask(3, "a", name, &ANSWER).error_code, if good { 0 } else { 42 }, "{name}");
            assert_eq!(ask(0, name, "1", &ANSWER).error_code, 0, "no such field before 3");
        }
    }

    /// Asks over the wire, so that what each version can carry is tested too.
    fn ask(
        version: i16,
        name: &str,
        software: &str,
        answer: &VersionsAnswer<'_>,
    ) -> ApiVersionsResponse {
        let header =
            RequestHeader { api: Api::ApiVersions, version, correlation_id: 1, client_id: None };
        let mut request = ApiVersionsRequest::default();
        request.client_software_name = StrBytes::from(name.to_owned());
        request.client_software_version = StrBytes::from(software.to_owned());
        let response = api_versions_response(&header, &request, answer);
        let reply: ReplyTo = header.reply_to();
        let mut parts = Vec::new();
        reply.encode(&response.into(), &mut parts).unwrap();
        client::decode::<ApiVersionsRequest>(reply.version, parts[0].slice(4..)).unwrap()
    }
}
