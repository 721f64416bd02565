//! The features with finalized levels, including `metadata.version`.

use crate::records::{BrokerFeature, FeatureLevelRecord};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

/// The feature that determines the records in the log.
pub const METADATA_VERSION: &str = "metadata.version";
/// The feature of the metadata quorum. Its level is in control records, not in the image.
pub const KRAFT_VERSION: &str = "kraft.version";
/// The feature of the transaction protocol (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";
/// The feature of eligible leader replicas (KIP-966).
pub const ELR_VERSION: &str = "eligible.leader.replicas.version";
/// The feature of consumer groups (KIP-848).
pub const GROUP_VERSION: &str = "group.version";
/// The feature of streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
/// The feature of share groups (KIP-932).
pub const SHARE_VERSION: &str = "share.version";
/// The level of [`SHARE_VERSION`] with dead-letter topics (KIP-1191).
pub const SHARE_VERSION_DEAD_LETTERS: i16 = 2;

/// A level of `metadata.version`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MetadataVersion(pub i16);

/// All levels, with their names. The last field tells whether the record formats differ from the previous
/// level.
const VERSIONS: &[(i16, &str, bool)] = &[
    (7, "3.3-IV3", true),
    (8, "3.4-IV0", true),
    (9, "3.5-IV0", false),
    (10, "3.5-IV1", false),
    (11, "3.5-IV2", true),
    (12, "3.6-IV0", false),
    (13, "3.6-IV1", true),
    (14, "3.6-IV2", true),
    (15, "3.7-IV0", true),
    (16, "3.7-IV1", false),
    (17, "3.7-IV2", true),
    (18, "3.7-IV3", false),
    (19, "3.7-IV4", false),
    (20, "3.8-IV0", false),
    (21, "3.9-IV0", false),
    (22, "4.0-IV0", false),
    (23, "4.0-IV1", true),
    (24, "4.0-IV2", false),
    (25, "4.0-IV3", false),
    (26, "4.1-IV0", false),
    (27, "4.1-IV1", false),
    (28, "4.2-IV0", false),
    (29, "4.2-IV1", false),
    (30, "4.3-IV0", true),
    (31, "4.4-IV0", false),
    (32, "4.4-IV1", true),
    (33, "4.4-IV2", true),
];

impl MetadataVersion {
    /// The lowest level that Kafka 4.x supports.
    pub const MIN: Self = Self(7);
    /// The level of a newly formatted cluster. Kafka 4.3 and all releases of Flowstone can join such a cluster.
    pub const LATEST: Self = Self(30);
    /// The highest level that this release supports.
    pub const MAX: Self = Self(33);
    const V3_4_IV0: Self = Self(8);
    const V3_5_IV2: Self = Self(11);
    const V3_6_IV1: Self = Self(13);
    const V3_6_IV2: Self = Self(14);
    const V3_7_IV0: Self = Self(15);
    const V3_7_IV2: Self = Self(17);
    const V4_0_IV0: Self = Self(22);
    const V4_0_IV1: Self = Self(23);
    const V4_0_IV2: Self = Self(24);
    const V4_1_IV0: Self = Self(26);
    const V4_2_IV0: Self = Self(28);
    const V4_2_IV1: Self = Self(29);
    const V4_3_IV0: Self = Self(30);
    const V4_4_IV0: Self = Self(31);
    const V4_4_IV1: Self = Self(32);
    const V4_4_IV2: Self = Self(33);

    /// The level with a name such as `4.3-IV0`. For a release such as `4.3`, its newest level.
    pub fn from_name(name: &str) -> Option<Self> {
        let release = |full: &str| full.split_once('-').is_some_and(|(release, _)| release == name);
        let found = VERSIONS.iter().rev().find(|(_, full, _)| *full == name || release(full));
        found.map(|(level, _, _)| Self(*level))
    }

    /// Whether this release supports the level.
    pub fn is_known(self) -> bool {
        (Self::MIN..=Self::MAX).contains(&self)
    }

    /// Whether this level changed the record formats.
    pub fn changes_records(self) -> bool {
        VERSIONS.iter().any(|(level, _, changes)| *level == self.0 && *changes)
    }

    /// Whether the record formats differ between the two levels.
    pub fn records_differ(self, other: Self) -> bool {
        let (low, high) = (self.min(other), self.max(other));
        (low.0 + 1..=high.0).any(|level| Self(level).changes_records())
    }

    /// Whether registrations of brokers can contain a migration from ZooKeeper.
    pub fn has_zk_migration(self) -> bool {
        self >= Self::V3_4_IV0
    }

    /// Whether partitions can have eligible leader replicas (KIP-966), even if the feature is disabled.
    pub fn has_eligible_replicas(self) -> bool {
        self >= Self::V4_0_IV1
    }

    /// Whether the directories of replicas are stored (KIP-858).
    pub fn has_directories(self) -> bool {
        self >= Self::V3_7_IV2
    }

    /// Whether controllers are registered.
    pub fn has_controller_registration(self) -> bool {
        self >= Self::V3_7_IV0
    }

    /// Whether SCRAM credentials are in the log (KIP-900).
    pub fn has_scram(self) -> bool {
        self >= Self::V3_5_IV2
    }

    /// Whether delegation tokens are in the log (KAFKA-15219).
    pub fn has_delegation_tokens(self) -> bool {
        self >= Self::V3_6_IV2
    }

    /// Whether the log can have transactions (KIP-868).
    pub fn has_transactions(self) -> bool {
        self >= Self::V3_6_IV1
    }

    /// Whether log directories can be cordoned (KIP-1066).
    pub fn has_cordoned_directories(self) -> bool {
        self >= Self::V4_3_IV0
    }

    /// Whether the host of an ACL can be a range of addresses (KIP-1276).
    pub fn has_address_ranges(self) -> bool {
        self >= Self::V4_4_IV1
    }

    /// Whether the registration of a controller can be removed (KIP-1312).
    pub fn has_controller_unregistration(self) -> bool {
        self >= Self::V4_4_IV2
    }

    pub(crate) fn register_broker_version(self) -> i16 {
        match self {
            _ if self.has_cordoned_directories() => 4,
            _ if self.has_directories() => 3,
            _ if self.has_zk_migration() => 2,
            _ => 1,
        }
    }

    pub(crate) fn partition_version(self) -> i16 {
        match self {
            _ if self.has_eligible_replicas() => 2,
            _ if self.has_directories() => 1,
            _ => 0,
        }
    }
}

impl fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match VERSIONS.iter().find(|(level, _, _)| *level == self.0) {
            Some((_, name, _)) => f.write_str(name),
            None => write!(f, "unknown metadata.version {}", self.0),
        }
    }
}

/// A feature and its supported levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    /// Kafka's name.
    pub name: &'static str,
    /// The lowest level that this release supports.
    pub min: i16,
    /// The highest level that this release supports.
    pub max: i16,
    /// For each level from 1 on, the first `metadata.version` with which a new cluster has it.
    defaults: &'static [MetadataVersion],
}

impl Feature {
    /// The level in a new cluster that is formatted with `version`.
    pub fn default_at(&self, version: MetadataVersion) -> i16 {
        self.defaults.iter().filter(|since| version >= **since).count() as i16
    }

    /// The `metadata.version` that this level requires. Only [`ELR_VERSION`] has records of its own.
    pub fn needs_at(&self, level: i16) -> MetadataVersion {
        let has_records = self.name == ELR_VERSION && level > 0;
        if has_records { MetadataVersion::V4_0_IV1 } else { MetadataVersion::MIN }
    }
}

const fn feature(name: &'static str, defaults: &'static [MetadataVersion]) -> Feature {
    Feature { name, min: 0, max: defaults.len() as i16, defaults }
}

/// All features except `metadata.version` and `kraft.version`, sorted by name.
pub const FEATURES: &[Feature] = &[
    feature(ELR_VERSION, &[MetadataVersion::V4_1_IV0]),
    feature(GROUP_VERSION, &[MetadataVersion::V4_0_IV0]),
    feature(SHARE_VERSION, &[MetadataVersion::V4_2_IV0, MetadataVersion::V4_4_IV0]),
    feature(STREAMS_VERSION, &[MetadataVersion::V4_2_IV1]),
    feature(TRANSACTION_VERSION, &[MetadataVersion::V4_0_IV2; 2]),
];

/// The supported ranges of all features, sorted by name. Nodes send them in their registration and in
/// ApiVersions. A feature that is not listed counts as 0..0. If the cluster has a higher level, the node cannot
/// join.
pub fn supported() -> Vec<BrokerFeature> {
    let range = |name: &str, min, max| BrokerFeature {
        name: name.to_string(),
        min_supported_version: min,
        max_supported_version: max,
        ..BrokerFeature::default()
    };
    let mut all: Vec<_> = FEATURES.iter().map(|f| range(f.name, f.min, f.max)).collect();
    all.push(range(KRAFT_VERSION, 0, 1));
    all.push(range(METADATA_VERSION, MetadataVersion::MIN.0, MetadataVersion::MAX.0));
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// Flowstone's brokers list this in their registration. Level 0 means that the broker does not compact logs.
/// Brokers of Apache Kafka do not list it, and compact logs.
const COMPACTION: &str = "flowstone.compaction";

/// Flowstone's brokers list this if they take transactional writes and markers.
pub const TRANSACTIONS: &str = "flowstone.transactions";

/// Flowstone's brokers list this if they coordinate groups of the consumer protocol.
pub const CONSUMER_GROUPS: &str = "flowstone.consumer.groups";

/// Flowstone's brokers list this if they [hand over](crate::hand_over) a partition before its leader moves.
pub const HAND_OVER: &str = "flowstone.hand.over";

/// Flowstone's brokers list this if they have mirror topics. Brokers of Apache Kafka have none.
pub const MIRROR: &str = "flowstone.mirror";

/// Flowstone's brokers list this if they serve share groups.
pub const SHARE_GROUPS: &str = "flowstone.share.groups";

/// Flowstone's brokers list this if they write dead-letter topics.
pub const DEAD_LETTERS: &str = "flowstone.dead.letters";

/// Flowstone's brokers list this if they take the requests of the schema registry, and refuse other producers of its topic.
const REGISTRY: &str = "flowstone.registry";

/// Flowstone's brokers list this if they coordinate streams groups.
pub const STREAMS_GROUPS: &str = "flowstone.streams.groups";

/// Flowstone's brokers list this if they keep the logs of deleted topics for an undelete.
pub const UNDELETE: &str = "flowstone.undelete";

/// Flowstone's brokers list this if they know tiered topics. Level 1 means that the broker has a store.
pub const TIERED: &str = "flowstone.tiered";

/// What Flowstone's brokers list in their registration besides Kafka's features, each with its highest level. These
/// names are never finalized, because brokers of Apache Kafka could then not register.
const OWN_FEATURES: &[(&str, i16)] = &[
    (COMPACTION, 1),
    (CONSUMER_GROUPS, 1),
    (DEAD_LETTERS, 1),
    (HAND_OVER, 1),
    (MIRROR, 1),
    (REGISTRY, 1),
    (SHARE_GROUPS, 1),
    (STREAMS_GROUPS, 1),
    (TIERED, 0),
    (TRANSACTIONS, 1),
    (UNDELETE, 1),
];

/// The features in the registration of this release's broker.
pub fn supported_by_broker() -> Vec<BrokerFeature> {
    let mut all = supported();
    all.extend(OWN_FEATURES.iter().map(|(name, level)| BrokerFeature {
        name: (*name).to_string(),
        max_supported_version: *level,
        ..BrokerFeature::default()
    }));
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// The same for a broker that may have a store for tiered storage.
pub fn supported_with_store(has_store: bool) -> Vec<BrokerFeature> {
    let mut all = supported_by_broker();
    for feature in all.iter_mut().filter(|feature| feature.name == TIERED) {
        feature.max_supported_version = has_store.into();
    }
    all
}

/// A node lists a feature whose name is this prefix and its version. Every controller stores such a feature unchanged.
const VERSION_PREFIX: &str = "flowstone.version.";

/// Adds the version of a node to the features of its registration.
pub fn with_version(mut features: Vec<BrokerFeature>, version: &str) -> Vec<BrokerFeature> {
    features.push(BrokerFeature {
        name: [VERSION_PREFIX, version].concat(),
        ..BrokerFeature::default()
    });
    features.sort_by(|a, b| a.name.cmp(&b.name));
    features
}

/// The version in a registration. Apache Kafka lists none.
pub fn version(registered: &[BrokerFeature]) -> Option<&str> {
    registered.iter().find_map(|it| it.name.strip_prefix(VERSION_PREFIX))
}

/// Whether a broker that is registered with these features runs Flowstone.
pub fn is_flowstone(registered: &[BrokerFeature]) -> bool {
    registered.iter().any(|it| it.name == COMPACTION)
}

/// Whether a broker that is registered with these features serves one of Flowstone's own. A broker of Apache Kafka
/// serves them all.
pub fn serves(registered: &[BrokerFeature], name: &str) -> bool {
    let level =
        |name| registered.iter().find(|it| it.name == name).map(|it| it.max_supported_version);
    !is_flowstone(registered) || level(name).is_some_and(|level| level > 0)
}

/// Whether a broker that is registered with these features takes part in a hand-over. A broker of Apache Kafka does not.
pub fn hands_over(registered: &[BrokerFeature]) -> bool {
    registered.iter().any(|it| it.name == HAND_OVER && it.max_supported_version > 0)
}

/// Whether a broker that is registered with these features knows the schema registry. A broker of Apache Kafka does not.
pub fn has_registry(registered: &[BrokerFeature]) -> bool {
    registered.iter().any(|it| it.name == REGISTRY && it.max_supported_version > 0)
}

/// Whether a broker that is registered with these features compacts logs.
pub fn compacts_logs(registered: &[BrokerFeature]) -> bool {
    serves(registered, COMPACTION)
}

/// The records that formatting leaves for the first controller: `metadata.version`, then all features above
/// level 0, sorted by name. `chosen` overrides the defaults of `version`.
pub fn bootstrap_records(
    version: MetadataVersion,
    chosen: &[(String, i16)],
) -> Result<Vec<FeatureLevelRecord>, FeatureError> {
    let level = |name: &str, feature_level| FeatureLevelRecord {
        name: name.to_string(),
        feature_level,
        ..FeatureLevelRecord::default()
    };
    if !version.is_known() {
        return Err(FeatureError::OutOfRange {
            name: METADATA_VERSION.to_string(),
            level: version.0,
        });
    }
    for (name, level) in chosen {
        let known = FEATURES.iter().find(|feature| feature.name == name);
        let feature = known.ok_or_else(|| FeatureError::Unknown { name: name.clone() })?;
        if !(feature.min..=feature.max).contains(level) {
            return Err(FeatureError::OutOfRange { name: name.clone(), level: *level });
        }
    }
    let mut records = alloc::vec![level(METADATA_VERSION, version.0)];
    for feature in FEATURES {
        let chosen = chosen.iter().rev().find(|(name, _)| name == feature.name);
        match chosen.map_or(feature.default_at(version), |(_, level)| *level) {
            0 => {}
            above => records.push(level(feature.name, above)),
        }
    }
    Ok(records)
}

/// Why a feature level is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FeatureError {
    /// The feature does not exist.
    #[error("unknown feature {name}")]
    Unknown {
        /// The name given.
        name: String,
    },
    /// The feature does not have this level.
    #[error("feature {name} has no level {level} in this release")]
    OutOfRange {
        /// The name of the feature.
        name: String,
        /// The requested level.
        level: i16,
    },
}
