//! BrokerRegistration (key 62), BrokerHeartbeat (63) and ControllerRegistration (70).

use alloc::string::String;
use alloc::vec::Vec;
use flowstone_schema::{extensions, schema};
use flowstone_types::Uuid;

schema! {
    /// Registers a broker.
    message BrokerRegistrationRequest = 62, versions 0..=4, flexible 0 {
        /// Its node id.
        broker_id: i32,
        /// The id of its cluster.
        cluster_id: String,
        /// A random id of its process.
        incarnation_id: Uuid,
        /// Its listeners for clients and brokers.
        listeners: Vec<RegisteredListener>,
        /// The features that it supports. Before version 4, features that start at level 0 are left out.
        features: Vec<RegisteredFeature>,
        /// Its rack.
        rack: Option<String>,
        /// Always false.
        is_migrating_zk_broker: bool [since(1)],
        /// The ids of its log directories that are online.
        log_dirs: Vec<Uuid> [since(2).ignorable()],
        /// The broker epoch that it stored at a clean shutdown. -1 if there is none.
        previous_broker_epoch: i64 [since(3).ignorable()] = -1,
        /// The broker epoch of its last run, if that run had `flowstone.durability=flushed`.
        flushed_broker_epoch: i64 [tag(extensions::FLUSHED_BROKER_EPOCH)] = -1,
        /// The topics that had a weaker durability in that run.
        unflushed_topics: Vec<Uuid> [tag(extensions::UNFLUSHED_TOPICS)],
    }

    /// A listener of a broker or controller.
    struct RegisteredListener {
        /// Its name.
        name: String,
        /// The advertised host.
        host: String,
        /// The advertised port.
        port: u16,
        /// Kafka's number of the security protocol.
        security_protocol: i16,
    }

    /// A feature of a broker or controller.
    struct RegisteredFeature {
        /// Its name.
        name: String,
        /// The lowest supported level.
        min_supported_version: i16,
        /// The highest supported level.
        max_supported_version: i16,
    }

    /// Answers [`BrokerRegistrationRequest`].
    message BrokerRegistrationResponse = 62, versions 0..=4, flexible 0 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// The broker epoch. -1 after an error.
        broker_epoch: i64 = -1,
    }

    /// Shows that a broker lives, and asks to change its state.
    message BrokerHeartbeatRequest = 63, versions 0..=2, flexible 0 {
        /// Its node id.
        broker_id: i32,
        /// Its broker epoch.
        broker_epoch: i64 = -1,
        /// The last offset of the metadata log that it has applied.
        current_metadata_offset: i64,
        /// Whether it wants to be fenced.
        want_fence: bool,
        /// Whether it wants to shut down.
        want_shut_down: bool,
        /// Its log directories that have failed.
        offline_log_dirs: Vec<Uuid> [since(1).tag(0).ignorable()],
        /// Its log directories that take no new replicas (KIP-1066). Null while it does not know them.
        cordoned_log_dirs: Option<Vec<Uuid>> [since(2).tag(1).ignorable()],
        /// The neighbours to which it has no connection.
        unreachable_brokers: Vec<i32> [tag(extensions::UNREACHABLE_BROKERS)],
        /// The voters that have just answered it. Empty unless the controller has asked for that.
        reached_voters: Option<Vec<i32>> [tag(extensions::REACHED_VOTERS)],
        /// The logs that may have lost their end in a crash, of the partitions that have no leader.
        recovered_logs: Vec<RecoveredLog> [tag(extensions::RECOVERED_LOGS)],
        /// The time that it believes, in milliseconds. -1 from a broker that does not tell it.
        wall_clock_ms: i64 [tag(extensions::WALL_CLOCK)] = -1,
    }

    /// A log that was not flushed when its broker crashed.
    struct RecoveredLog {
        /// The id of its topic.
        topic_id: Uuid,
        /// The index of its partition.
        partition_index: i32,
        /// The partition's leader epoch when the log was opened.
        leader_epoch: i32,
        /// Its log end offset after the recovery.
        end: i64,
    }

    /// Answers [`BrokerHeartbeatRequest`].
    message BrokerHeartbeatResponse = 63, versions 0..=2, flexible 0 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// Whether it has read its own registration.
        is_caught_up: bool,
        /// Whether it is fenced.
        is_fenced: bool = true,
        /// Whether it may shut down now.
        should_shut_down: bool,
        /// Whether the next heartbeats are to say which voters the broker reaches.
        wants_reached_voters: bool [tag(extensions::WANTS_REACHED_VOTERS)],
    }

    /// Registers a controller.
    message ControllerRegistrationRequest = 70, versions 0..=0, flexible 0 {
        /// Its node id.
        controller_id: i32,
        /// A random id of its process.
        incarnation_id: Uuid,
        /// Always false.
        zk_migration_ready: bool,
        /// Its controller listeners.
        listeners: Vec<RegisteredListener>,
        /// The features that it supports.
        features: Vec<RegisteredFeature>,
    }

    /// Answers [`ControllerRegistrationRequest`].
    message ControllerRegistrationResponse = 70, versions 0..=0, flexible 0 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// Its text.
        error_message: Option<String>,
    }
}
