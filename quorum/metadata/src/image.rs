//! The image: the state of the cluster according to the metadata log. It is immutable and cheap to copy.
//!
//! Separate because everything uses it: the controller for its decisions, shards to serve clients, and
//! snapshots.
//!
//! Invariant: the same records in the same order give the same image on every node.

use crate::acls::Acls;
use crate::features::{METADATA_VERSION, MetadataVersion, serves};
use crate::kept::KeptTopics;
use crate::records::{
    DelegationTokenRecord, RegisterBrokerRecord, RegisterControllerRecord,
    UserScramCredentialRecord,
};
use crate::topics::Topics;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use flowstone_types::NodeId;
use imbl::OrdMap;

/// The state of the cluster at one offset of the metadata log. A clone costs a dozen reference counts. Images
/// share the parts that they have in common.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Image {
    /// Finalized feature levels above 0, including `metadata.version`.
    pub features: OrdMap<String, i16>,
    /// Registered brokers: their registration records, with all later changes.
    pub brokers: OrdMap<NodeId, Arc<RegisterBrokerRecord>>,
    /// Registered controllers.
    pub controllers: OrdMap<NodeId, Arc<RegisterControllerRecord>>,
    /// Topics and their partitions.
    pub topics: Topics,
    /// Deleted topics that can be undeleted.
    pub kept: KeptTopics,
    /// Configs that were set, by resource. No entry is empty.
    pub configs: OrdMap<ConfigResource, Arc<BTreeMap<String, String>>>,
    /// Client quotas, by entity. No entry is empty.
    pub client_quotas: OrdMap<QuotaEntity, Arc<BTreeMap<String, f64>>>,
    /// The first producer id that was not allocated yet.
    pub next_producer_id: i64,
    /// ACLs.
    pub acls: Acls,
    /// SCRAM credentials, by mechanism and user.
    pub scram: OrdMap<(i8, String), Arc<UserScramCredentialRecord>>,
    /// Delegation tokens, by id.
    pub delegation_tokens: OrdMap<String, Arc<DelegationTokenRecord>>,
}

/// The entity of a quota: pairs of entity type and name (`None` for the default), sorted by type.
pub type QuotaEntity = Vec<(String, Option<String>)>;

impl Image {
    /// A registered broker that is too old for one of Flowstone's own features.
    pub fn broker_without(&self, feature: &str) -> Option<NodeId> {
        self.brokers
            .iter()
            .find(|(_, broker)| !serves(&broker.features, feature))
            .map(|(id, _)| *id)
    }

    /// The `metadata.version`. The lowest one if the log has none yet.
    pub fn metadata_version(&self) -> MetadataVersion {
        self.features
            .get(METADATA_VERSION)
            .map_or(MetadataVersion::MIN, |level| MetadataVersion(*level))
    }

    /// The finalized level of a feature. 0 if it has none.
    pub fn feature(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// The value of a resource's config, if it was set.
    pub fn config(&self, resource: &ConfigResource, key: &str) -> Option<&str> {
        self.configs.get(resource)?.get(key).map(String::as_str)
    }

    /// The rack of a registered broker.
    pub fn rack(&self, id: NodeId) -> Option<&str> {
        self.brokers.get(&id)?.rack.as_deref()
    }

    /// Whether the broker can be a leader: it is registered, not fenced, and not shutting down.
    pub fn is_active(&self, broker: NodeId) -> bool {
        self.brokers.get(&broker).is_some_and(|b| !b.fenced && !b.in_controlled_shutdown)
    }

    /// The dynamic config of one broker that [`Self::is_drained`] reads.
    pub const DRAINED: &str = "flowstone.drained";

    /// Whether the broker is to lead only the partitions that no other broker can lead.
    pub fn is_drained(&self, broker: NodeId) -> bool {
        let value = self.config(&ConfigResource::broker(broker), Self::DRAINED);
        value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }
}

/// The type of a resource with configs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ResourceKind {
    /// A topic.
    Topic,
    /// A broker. An empty name stands for the default of all brokers.
    Broker,
    /// A subscription to client metrics.
    ClientMetrics,
    /// A group.
    Group,
}

impl ResourceKind {
    /// Kafka's number.
    pub const fn number(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }

    /// The type with Kafka's number. Loggers (8) are not included, because their levels are not stored.
    pub const fn from_number(number: i8) -> Option<Self> {
        match number {
            2 => Some(Self::Topic),
            4 => Some(Self::Broker),
            16 => Some(Self::ClientMetrics),
            32 => Some(Self::Group),
            _ => None,
        }
    }
}

/// A resource with configs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConfigResource {
    /// Its type.
    pub kind: ResourceKind,
    /// Its name.
    pub name: String,
}

impl ConfigResource {
    /// The topic with this name.
    pub fn topic(name: &str) -> Self {
        Self { kind: ResourceKind::Topic, name: name.to_string() }
    }

    /// The broker with this id.
    pub fn broker(id: NodeId) -> Self {
        Self { kind: ResourceKind::Broker, name: id.to_string() }
    }

    /// The default of all brokers.
    pub const fn all_brokers() -> Self {
        Self { kind: ResourceKind::Broker, name: String::new() }
    }
}

impl fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            ResourceKind::Topic => "TOPIC",
            ResourceKind::Broker => "BROKER",
            ResourceKind::ClientMetrics => "CLIENT_METRICS",
            ResourceKind::Group => "GROUP",
        };
        write!(f, "ConfigResource(type={kind}, name='{}')", self.name)
    }
}
