//! The 26 metadata records of Kafka 4.3.1.
//!
//! [`crate::Image`] defines their meaning, and [`crate::MetadataRecord`] their format.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::schema;
use flowstone_types::Uuid;

/// The `leader` of a [`PartitionChangeRecord`] that leaves the leader as it is.
pub const NO_LEADER_CHANGE: i32 = -2;

schema! {
    /// A broker has registered, with a new epoch. It starts fenced.
    message RegisterBrokerRecord = 0, versions 0..=4, flexible 0 {
        /// The broker's node id.
        broker_id: i32,
        /// From the migration from ZooKeeper. Always false.
        is_migrating_zk_broker: bool [since(2)],
        /// A random id of the process.
        incarnation_id: Uuid,
        /// The controller sets it. It is not higher than this record's offset, and never goes back.
        broker_epoch: i64,
        /// Its endpoints.
        end_points: Vec<BrokerEndpoint>,
        /// The feature levels that it supports.
        features: Vec<BrokerFeature>,
        /// Its rack.
        rack: Option<String>,
        /// Whether it is fenced.
        fenced: bool = true,
        /// Whether it is in controlled shutdown.
        in_controlled_shutdown: bool [since(1)],
        /// The ids of its online log directories (KIP-858).
        log_dirs: Vec<Uuid> [since(3).tag(0)],
        /// Cordoned log directories, which take no new replicas. Null until the broker has reported them
        /// (KIP-1066).
        cordoned_log_dirs: Option<Vec<Uuid>> [since(4).tag(1)],
    }

    /// An endpoint of a broker.
    struct BrokerEndpoint {
        /// The listener's name.
        name: String,
        /// The advertised host.
        host: String,
        /// The advertised port.
        port: u16,
        /// 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
        security_protocol: i16,
    }

    /// The supported levels of a feature.
    struct BrokerFeature {
        /// The feature's name.
        name: String,
        /// Lowest level supported.
        min_supported_version: i16,
        /// Highest level supported.
        max_supported_version: i16,
    }

    /// A broker was unregistered.
    message UnregisterBrokerRecord = 1, versions 0..=0, flexible 0 {
        /// The broker's node id.
        broker_id: i32,
        /// The broker epoch.
        broker_epoch: i64,
    }

    /// A topic was created. Its configs and partitions follow.
    message TopicRecord = 2, versions 0..=0, flexible 0 {
        /// Its name.
        name: String,
        /// Its id.
        topic_id: Uuid,
    }

    /// A partition was created.
    message PartitionRecord = 3, versions 0..=2, flexible 0 {
        /// Its index in the topic.
        partition_id: i32 = -1,
        /// Its topic.
        topic_id: Uuid,
        /// Its replicas, the preferred leader first.
        replicas: Vec<i32>,
        /// The in-sync replicas.
        isr: Vec<i32>,
        /// Replicas that a reassignment removes.
        removing_replicas: Vec<i32>,
        /// Replicas that a reassignment adds.
        adding_replicas: Vec<i32>,
        /// The leader, or -1.
        leader: i32 = -1,
        /// 1 after an unclean election until the leader has recovered, else 0.
        leader_recovery_state: i8 [tag(0)],
        /// Grows with each new leader.
        leader_epoch: i32 = -1,
        /// Grows with each change.
        partition_epoch: i32 = -1,
        /// The log directory of each replica, in the same order (KIP-858).
        directories: Vec<Uuid> [since(1)],
        /// Replicas outside the ISR that have all committed records (KIP-966).
        eligible_leader_replicas: Option<Vec<i32>> [since(2).tag(1)],
        /// The last known leader, if there are no in-sync and no eligible replicas (KIP-966).
        last_known_elr: Option<Vec<i32>> [since(2).tag(2)],
    }

    /// A config was set or removed.
    message ConfigRecord = 4, versions 0..=0, flexible 0 {
        /// 2 topic, 4 broker, 16 client metrics, 32 group.
        resource_type: i8,
        /// The name of the resource. Empty for the default of all brokers.
        resource_name: String,
        /// The key.
        name: String,
        /// The value. Null removes the config.
        value: Option<String>,
    }

    /// A partition was changed. Null and the special negative values mean no change.
    message PartitionChangeRecord = 5, versions 0..=2, flexible 0 {
        /// Its index in the topic.
        partition_id: i32 = -1,
        /// Its topic.
        topic_id: Uuid,
        /// The new ISR.
        isr: Option<Vec<i32>> [tag(0)],
        /// The new leader. -1 for none, -2 for no change. Every value except -2 starts a new leader epoch.
        leader: i32 [tag(1)] = -2,
        /// The new replicas.
        replicas: Option<Vec<i32>> [tag(2)],
        /// The new removing replicas.
        removing_replicas: Option<Vec<i32>> [tag(3)],
        /// The new adding replicas.
        adding_replicas: Option<Vec<i32>> [tag(4)],
        /// The new recovery state. -1 for no change.
        leader_recovery_state: i8 [tag(5)] = -1,
        /// The new eligible leader replicas.
        eligible_leader_replicas: Option<Vec<i32>> [since(2).tag(6)],
        /// The new last known leader.
        last_known_elr: Option<Vec<i32>> [since(2).tag(7)],
        /// The new directories.
        directories: Option<Vec<Uuid>> [since(1).tag(8)],
    }

    /// A broker was fenced (before 3.3; later versions use [`BrokerRegistrationChangeRecord`]).
    message FenceBrokerRecord = 7, versions 0..=0, flexible 0 {
        /// The broker's node id.
        id: i32,
        /// Its epoch.
        epoch: i64,
    }

    /// A broker was unfenced (before 3.3).
    message UnfenceBrokerRecord = 8, versions 0..=0, flexible 0 {
        /// The broker's node id.
        id: i32,
        /// Its epoch.
        epoch: i64,
    }

    /// A topic was deleted, with its partitions and configs.
    message RemoveTopicRecord = 9, versions 0..=0, flexible 0 {
        /// Its id.
        topic_id: Uuid,
    }

    /// A delegation token was created or renewed.
    message DelegationTokenRecord = 10, versions 0..=0, flexible 0 {
        /// The principal that owns it.
        owner: String,
        /// The principal that asked for it.
        requester: String,
        /// The principals that may renew it.
        renewers: Vec<String>,
        /// When it was created, in ms.
        issue_timestamp: i64,
        /// When it expires even if it is renewed, in ms.
        max_timestamp: i64,
        /// When it expires unless it is renewed, in ms.
        expiration_timestamp: i64,
        /// Its id.
        token_id: String,
    }

    /// A SCRAM credential was set.
    message UserScramCredentialRecord = 11, versions 0..=0, flexible 0 {
        /// The user.
        name: String,
        /// 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
        mechanism: i8,
        /// The salt.
        salt: Bytes,
        /// The key for checking the client.
        stored_key: Bytes,
        /// The key for proving the server's identity.
        server_key: Bytes,
        /// The number of iterations.
        iterations: i32,
    }

    /// The finalized level of a feature has changed.
    message FeatureLevelRecord = 12, versions 0..=0, flexible 0 {
        /// The feature.
        name: String,
        /// Its level. 0 removes the feature.
        feature_level: i16,
    }

    /// A client quota was set or removed.
    message ClientQuotaRecord = 14, versions 0..=0, flexible 0 {
        /// The entity: a user, a client id, both, or an IP address.
        entity: Vec<EntityData>,
        /// The quota's key.
        key: String,
        /// The value.
        value: f64,
        /// Whether it is removed.
        remove: bool,
    }

    /// One part of a quota's entity.
    struct EntityData {
        /// `user`, `client-id` or `ip`.
        entity_type: String,
        /// Its name. Null for the default.
        entity_name: Option<String>,
    }

    /// A block of producer ids was allocated.
    message ProducerIdsRecord = 15, versions 0..=0, flexible 0 {
        /// The broker that got the block.
        broker_id: i32,
        /// The epoch of that broker.
        broker_epoch: i64 = -1,
        /// The first id after the block.
        next_producer_id: i64,
    }

    /// The registration of a broker was changed.
    message BrokerRegistrationChangeRecord = 17, versions 0..=3, flexible 0 {
        /// The broker's node id.
        broker_id: i32,
        /// Its epoch.
        broker_epoch: i64,
        /// 1 fenced, -1 unfenced, 0 no change.
        fenced: i8 [tag(0)],
        /// 1 in controlled shutdown, 0 no change.
        in_controlled_shutdown: i8 [since(1).tag(1)],
        /// The new online log directories. Empty for no change.
        log_dirs: Vec<Uuid> [since(2).tag(2)],
        /// The new cordoned log directories. Null for no change.
        cordoned_log_dirs: Option<Vec<Uuid>> [since(3).tag(3)],
    }

    /// An ACL was added.
    message AccessControlEntryRecord = 18, versions 0..=0, flexible 0 {
        /// Its id.
        id: Uuid,
        /// The resource type.
        resource_type: i8,
        /// The resource name.
        resource_name: String,
        /// The pattern type: 3 literal, 4 prefixed.
        pattern_type: i8,
        /// The principal, as `User:name`.
        principal: String,
        /// The host.
        host: String,
        /// The operation.
        operation: i8,
        /// 2 deny, 3 allow.
        permission_type: i8,
    }

    /// An ACL was removed.
    message RemoveAccessControlEntryRecord = 19, versions 0..=0, flexible 0 {
        /// Its id.
        id: Uuid,
    }

    /// No effect. Apache Kafka's controllers write it to an idle log.
    message NoOpRecord = 20, versions 0..=0, flexible 0 {}

    /// From the migration from ZooKeeper. No effect.
    message ZkMigrationStateRecord = 21, versions 0..=0, flexible 0 {
        /// The state.
        zk_migration_state: i8,
    }

    /// A SCRAM credential was removed.
    message RemoveUserScramCredentialRecord = 22, versions 0..=0, flexible 0 {
        /// The user.
        name: String,
        /// The mechanism.
        mechanism: i8,
    }

    /// The following records take effect only after an [`EndTransactionRecord`] (KIP-868).
    message BeginTransactionRecord = 23, versions 0..=0, flexible 0 {
        /// The purpose of the transaction.
        name: Option<String> [tag(0)],
    }

    /// The records of the transaction take effect.
    message EndTransactionRecord = 24, versions 0..=0, flexible 0 {}

    /// The records of the transaction have no effect.
    message AbortTransactionRecord = 25, versions 0..=0, flexible 0 {
        /// The reason.
        reason: Option<String> [tag(0)],
    }

    /// A delegation token was removed.
    message RemoveDelegationTokenRecord = 26, versions 0..=0, flexible 0 {
        /// Its id.
        token_id: String,
    }

    /// A controller has registered.
    message RegisterControllerRecord = 27, versions 0..=0, flexible 0 {
        /// Its node id.
        controller_id: i32,
        /// A random id of the process.
        incarnation_id: Uuid,
        /// From the migration from ZooKeeper. Always false.
        zk_migration_ready: bool,
        /// Its endpoints.
        end_points: Vec<BrokerEndpoint>,
        /// The feature levels that it supports.
        features: Vec<BrokerFeature>,
    }

    /// Eligible leader replicas were removed, because `min.insync.replicas` has changed (KIP-966).
    message ClearElrRecord = 28, versions 0..=0, flexible 0 {
        /// The topic. Empty for all topics.
        topic_name: String,
    }

    /// The registration of a controller was removed (KIP-1312).
    message UnregisterControllerRecord = 29, versions 0..=0, flexible 0 {
        /// Its node id.
        controller_id: i32,
    }
}
