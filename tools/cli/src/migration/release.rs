//! The release of a Kafka node, and what follows from it. The highest `metadata.version` that a node supports tells its release.

use flowstone_config::Config;
use flowstone_health::{judge, some_of};
use flowstone_metadata::features::METADATA_VERSION;
use flowstone_metadata::{Image, MetadataVersion};
use flowstone_wire::Api;
use flowstone_wire::messages::ApiVersionsResponse;
use flowstone_wire::messages::list_groups_response::ListedGroup;

use crate::client::Cluster;
use crate::failure::Failure;
use crate::finding::{Finding, State};

/// The oldest release that Flowstone replaces in place.
pub const KAFKA_3_9: MetadataVersion = MetadataVersion(21);
/// It has removed old requests and some configs, and has made the consumer protocol generally available.
pub const KAFKA_4_0: MetadataVersion = MetadataVersion(25);
/// It has the first levels of `share.version` and `streams.version`.
pub const KAFKA_4_1: MetadataVersion = MetadataVersion(27);
/// It has made share groups and streams groups generally available.
const KAFKA_4_2: MetadataVersion = MetadataVersion(29);

const MIRROR: &str = "See \"Clusters that need the mirror\" in docs/migration.md.";

/// The APIs and the features of the node with this configuration.
pub fn ask(cluster: &mut Cluster, config: &Config) -> Result<ApiVersionsResponse, Failure> {
    let id = config.settings.node_id;
    let node = if config.roles.broker { cluster.node(id)? } else { cluster.any()? };
    Ok(node.api_versions().clone())
}

/// The highest level of a node.
pub fn supported(versions: &ApiVersionsResponse) -> Option<MetadataVersion> {
    let feature = versions.supported_features.iter().find(|it| &*it.name == METADATA_VERSION)?;
    Some(MetadataVersion(feature.max_version))
}

/// The release with this highest level, such as `3.9`. `None` if it is newer than this Flowstone.
pub fn name(highest: MetadataVersion) -> Option<String> {
    let level = highest.is_known().then(|| highest.to_string())?;
    level.split_once('-').map(|(release, _)| release.to_owned())
}

/// Whether Flowstone can replace this node in place.
pub fn judge_version(versions: &ApiVersionsResponse) -> Finding {
    const CHECK: &str = "version";
    let wrong = |found: &str, advice: String| Finding::new(CHECK, State::Wrong, found, &advice);
    let finalized = |name: &str| versions.finalized_features.iter().find(|it| &*it.name == name);
    if finalized("confluent.metadata.version").is_some() {
        let advice = format!("Its metadata has another format than Apache Kafka's. {MIRROR}");
        return wrong("the node runs Confluent Server", advice);
    }
    let (Some(highest), Some(finalized)) = (supported(versions), finalized(METADATA_VERSION))
    else {
        let advice =
            format!("A cluster with ZooKeeper first needs Kafka's move to KRaft. {MIRROR}");
        return wrong("the node tells no metadata.version", advice);
    };
    let level = MetadataVersion(finalized.max_version_level);
    let found =
        format!("the node supports metadata.version {highest}, and the cluster has {level}");
    if highest < KAFKA_3_9 {
        wrong(&found, format!("Upgrade the cluster to Apache Kafka 3.9, or mirror it. {MIRROR}"))
    } else if level < MetadataVersion::MIN {
        wrong(&found, format!("Raise it to {} with kafka-features.sh.", MetadataVersion::MIN))
    } else if level > MetadataVersion::MAX {
        wrong(&found, format!("This Flowstone supports at most {}.", MetadataVersion::MAX))
    } else {
        Finding::good(CHECK, found)
    }
}

/// Until the move from ZooKeeper is finalized, the controllers also write to ZooKeeper, and say so.
pub fn zookeeper_move(versions: &ApiVersionsResponse, image: Option<&Image>) -> Option<Finding> {
    let mut controllers = image.into_iter().flat_map(|image| image.controllers.values());
    let (state, found) = if versions.zk_migration_ready {
        (State::Wrong, "this node has zookeeper.metadata.migration.enable=true".to_owned())
    } else {
        // A controller stays registered after it has left. One that runs gets the finding above.
        let id = controllers.find(|it| it.zk_migration_ready)?.controller_id;
        (State::Warning, format!("controller {id} has zookeeper.metadata.migration.enable=true"))
    };
    let advice = "The move from ZooKeeper is not finalized, and Flowstone writes nothing to ZooKeeper. Finalize it with Kafka first.";
    Some(Finding::new("ZooKeeper", state, found, advice))
}

/// A node does not tell which versions its clients use. But no client can use one that the node refuses.
pub fn old_clients(versions: &ApiVersionsResponse) -> Finding {
    // Like Flowstone, Kafka 4 advertises versions of Produce that it refuses.
    let is_kafka_3 = supported(versions).is_some_and(|highest| highest < KAFKA_4_0);
    let older = versions.api_keys.iter().filter_map(|api| {
        let row = Api::from_key(api.api_key)?.row();
        let lowest = if is_kafka_3 { row.lowest } else { row.advertised_lowest };
        (api.min_version < lowest).then(|| format!("{} before version {}", row.name, row.lowest))
    });
    let good = "Flowstone accepts each old request version that this node accepts";
    let advice = "Flowstone refuses these requests. Kafka's metric DeprecatedRequestsPerSec names each client software that has \
                  sent one. See \"Old clients\" in docs/clients.md.";
    judge("old clients", State::Warning, &older.collect::<Vec<_>>(), good, advice)
}

/// The groups of a protocol that this release has only as a preview. Their records may have another format.
pub fn preview_groups(groups: &[ListedGroup], highest: MetadataVersion) -> Option<Finding> {
    let is_preview = |group: &&ListedGroup| match group.group_type.to_lowercase().as_str() {
        "consumer" => highest < KAFKA_4_0,
        "share" | "streams" => highest < KAFKA_4_2,
        _ => false,
    };
    let previews = groups.iter().filter(is_preview);
    let names: Vec<_> =
        previews.map(|it| format!("{} ({})", it.group_id.as_str(), it.group_type)).collect();
    let advice = "This release of Kafka has only a preview of their protocol. Delete these groups, or upgrade Kafka first.";
    (!names.is_empty()).then(|| Finding::new("groups", State::Wrong, some_of(&names), advice))
}

#[cfg(test)]
mod tests {
    use flowstone_metadata::records::RegisterControllerRecord;
    use flowstone_types::NodeId;
    use flowstone_wire::messages::api_versions_response::{
        ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
    };
    use flowstone_wire::string;

    use super::*;

    fn node(feature: &str, highest: i16, level: i16) -> ApiVersionsResponse {
        let supported = SupportedFeatureKey::default().with_name(string(feature));
        let finalized = FinalizedFeatureKey::default().with_name(string(feature));
        ApiVersionsResponse::default()
            .with_supported_features(vec![supported.with_max_version(highest)])
            .with_finalized_features(vec![finalized.with_max_version_level(level)])
    }

    #[test]
    fn the_levels_are_those_of_their_releases() {
        let names = [KAFKA_3_9, KAFKA_4_0, KAFKA_4_1, KAFKA_4_2].map(|it| name(it).unwrap());
        assert_eq!(names, ["3.9", "4.0", "4.1", "4.2"]);
        assert_eq!(name(MetadataVersion(99)), None);
    }

    #[test]
    fn a_node_needs_kafka_3_9_and_a_level_that_flowstone_knows() {
        let state = |(highest, level)| judge_version(&node(METADATA_VERSION, highest, level)).state;
        assert_eq!([(21, 21), (21, 7), (30, 21), (40, 33)].map(state), [State::Good; 4]);
        assert_eq!([(20, 20), (21, 6), (40, 34)].map(state), [State::Wrong; 3]);
    }

    #[test]
    fn zookeeper_and_confluent_server_are_told_the_way_that_works() {
        let confluent = judge_version(&node("confluent.metadata.version", 130, 130));
        assert_eq!(confluent.found, "the node runs Confluent Server");
        let zookeeper = judge_version(&ApiVersionsResponse::default());
        assert!(zookeeper.advice.contains("move to KRaft"), "{zookeeper:?}");
        for refused in [confluent, zookeeper] {
            assert_eq!((refused.state, refused.advice.ends_with(MIRROR)), (State::Wrong, true));
        }
    }

    #[test]
    fn an_unfinished_move_from_zookeeper_is_named() {
        let state = |is_own, of_other| {
            let mut image = Image::default();
            let other =
                RegisterControllerRecord { zk_migration_ready: of_other, ..Default::default() };
            image.controllers.insert(NodeId(0), other.into());
            let versions = ApiVersionsResponse::default().with_zk_migration_ready(is_own);
            zookeeper_move(&versions, Some(&image)).map(|it| it.state)
        };
        assert_eq!(state(true, false), Some(State::Wrong));
        assert_eq!(state(false, true), Some(State::Warning));
        assert_eq!(state(false, false), None);
    }

    #[test]
    fn requests_that_only_kafka_accepts_are_named() {
        let api = |key| ApiVersion::default().with_api_key(key).with_min_version(0);
        let found = |highest| {
            let versions = node(METADATA_VERSION, highest, 21).with_api_keys(vec![api(0), api(1)]);
            old_clients(&versions).found
        };
        assert_eq!(found(25), "Fetch before version 4");
        assert_eq!(found(21), "Produce before version 3, Fetch before version 4");
    }

    #[test]
    fn groups_of_a_preview_are_named() {
        let group = |kind| {
            ListedGroup::default().with_group_id(string("g").into()).with_group_type(string(kind))
        };
        let groups = ["classic", "Consumer", "share"].map(group);
        let found = |highest| preview_groups(&groups, highest).map(|it| it.found);
        assert_eq!(found(KAFKA_3_9).unwrap(), "g (Consumer), g (share)");
        assert_eq!(found(KAFKA_4_1).unwrap(), "g (share)");
        assert_eq!(found(KAFKA_4_2), None);
    }
}
