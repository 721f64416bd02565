//! The server keys that have an effect. They are the fields of [`Settings`].

use super::{
    ANY, CompressedCheck, DataEncryption, Durability, Fallback, GZIP_LEVEL, IoMode, Key, Kind,
    LOG_FILTER, List, LogFilter, LogFormat, NON_EMPTY, Range, Treatment, Updates, Value, at_least,
    between, fallback, other_keys, real, typed_keys,
};
use crate::value::ShardPlacement;
use alloc::string::String;
use alloc::vec::Vec;

/// The only replica selector of Apache Kafka.
pub(crate) const RACK_AWARE_SELECTOR: &str =
    "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// The only authorizer of Apache Kafka.
pub(crate) const STANDARD_AUTHORIZER: &str =
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The authorizer of opa-kafka-plugin.
pub(crate) const OPA_AUTHORIZER: &str = "org.openpolicyagent.kafka.OpaAuthorizer";

/// The values of `flowstone.audit.events`.
const AUDIT_EVENTS: &[&str] = &["logins", "changes", "denials", "access"];

impl Settings {
    /// Whether the audit log has these events.
    pub fn audits(&self, events: &str) -> bool {
        !self.audit_dir.is_empty() && self.audit_events.0.iter().any(|name| name == events)
    }

    /// Whether a policy of the Open Policy Agent decides, instead of ACLs.
    pub fn has_policy(&self) -> bool {
        self.authorizer_class_name == OPA_AUTHORIZER
    }

    /// The entries of `flowstone.claims.principals`: a type of principal, and a claim. The claim of a wrong entry is empty.
    pub fn claim_principals(&self) -> impl Iterator<Item = (&str, &str)> {
        let entries = self.claim_principals.0.iter();
        let entries = entries.map(|entry| entry.split_once(':').unwrap_or((entry, "")));
        entries.map(|(kind, claim)| (kind.trim(), claim.trim()))
    }

    /// Whether permissions are enforced.
    pub fn has_authorizer(&self) -> bool {
        !self.authorizer_class_name.is_empty()
    }

    /// Whether a controllers' listener opens before the ACLs are known.
    pub fn starts_early(&self, listener: &str) -> bool {
        let is_it = |name: &String| name.trim().eq_ignore_ascii_case(listener);
        self.early_start_listeners.as_ref().is_none_or(|names| names.0.iter().any(is_it))
    }

    /// The principals in `super.users`.
    pub fn super_users(&self) -> Vec<&str> {
        let entries = self.super_users.as_deref().unwrap_or_default().split(';').map(str::trim);
        entries.filter(|entry| !entry.is_empty()).collect()
    }

    /// Whether consumers are told to read from a replica in their own rack (KIP-392).
    pub fn reads_from_near_replicas(&self) -> bool {
        self.replica_selector_class.as_deref() == Some(RACK_AWARE_SELECTOR)
    }
}

typed_keys! {
    /// The server keys that have an effect, with typed and checked values.
    Settings, SETTINGS;
    "process.roles" process_roles: List =
        required, Range::EachOf(&["broker", "controller"]), ReadOnly,
        "What this node is: broker, controller, or both.";
    "node.id" node_id: i32 = required, at_least(0), ReadOnly,
        "This node's number in the cluster, as in its meta.properties.";
    "broker.id" broker_id: i32 = "-1", ANY, ReadOnly,
        "Old name of node.id; where given, it must be the same number.";
    "controller.listener.names" controller_listener_names: List = required, ANY, ReadOnly,
        "Names of the listeners that controllers use among themselves and with brokers.";
    "controller.quorum.bootstrap.servers" controller_quorum_bootstrap_servers: List =
        "", ANY, ReadOnly,
        "Where to look for the metadata quorum, as host:port.";
    "controller.quorum.voters" controller_quorum_voters: List = "", ANY, ReadOnly,
        "The voters of a static metadata quorum, as id@host:port.";
    "broker.heartbeat.interval.ms" broker_heartbeat_interval_ms: i32 = "2000", ANY, ReadOnly,
        "Time between a broker's heartbeats to the controller.";
    "broker.session.timeout.ms" broker_session_timeout_ms: i32 = "9000", ANY, ReadOnly,
        "Time without a heartbeat after which the controller fences a broker.";
    "initial.broker.registration.timeout.ms" initial_registration_timeout_ms: i32 = "60000", ANY, ReadOnly,
        "Time a starting broker waits to be registered.";
    "controller.quorum.election.timeout.ms" quorum_election_timeout_ms: i32 = "1000", at_least(0), ReadOnly,
        "Time without a leader after which a voter starts an election.";
    "controller.quorum.fetch.timeout.ms" quorum_fetch_timeout_ms: i32 = "2000", at_least(0), ReadOnly,
        "Time without a successful fetch after which a voter becomes candidate, or a leader resigns.";
    "controller.quorum.election.backoff.max.ms" quorum_election_backoff_ms_max: i32 = "1000", at_least(0), ReadOnly,
        "Longest pause before an election is tried again.";
    "controller.quorum.request.timeout.ms" quorum_request_timeout_ms: i32 = "2000", at_least(0), ReadOnly,
        "How long a quorum request may take.";
    "controller.quorum.retry.backoff.ms" quorum_retry_backoff_ms: i32 = "20", at_least(0), ReadOnly,
        "Pause before a failed quorum request is sent again.";
    "controller.quorum.auto.join.enable" quorum_auto_join: bool = "false", ANY, ReadOnly,
        "Whether a controller adds itself to the voters.";
    "metadata.max.idle.interval.ms" metadata_idle_interval_ms: i32 = "500", at_least(0), ReadOnly,
        "How often an idle quorum leader writes a no-op record; 0 never.";
    "auto.leader.rebalance.enable" leader_rebalance: bool = "true", ANY, ReadOnly,
        "Whether leadership goes back to preferred replicas by itself.";
    "leader.imbalance.check.interval.seconds" leader_imbalance_check_seconds: i64 = "300", at_least(1), ReadOnly,
        "Time between two elections of preferred leaders. A replica that joins the ISR is elected within 5 seconds.";
    "controlled.shutdown.enable" controlled_shutdown: bool = "true", ANY, ReadOnly,
        "Whether a stopping broker hands over its partitions first.";
    "metadata.log.dir" metadata_log_dir: Option<String> = none, ANY, ReadOnly,
        "Where the metadata log is kept; the first of log.dirs where not set.";
    "metadata.log.max.record.bytes.between.snapshots" metadata_snapshot_bytes: i64 =
        "20971520", at_least(1), ReadOnly,
        "Bytes of metadata records after which a snapshot is taken.";
    "metadata.log.max.snapshot.interval.ms" metadata_snapshot_interval_ms: i64 =
        "3600000", at_least(0), ReadOnly,
        "Time after which a snapshot is taken if there are new metadata records; 0 never takes one for its age.";
    "metadata.max.retention.bytes" metadata_retention_bytes: i64 = "104857600", ANY, ReadOnly,
        "Size of the metadata log and its snapshots above which the oldest are deleted; -1 is no limit. The newest snapshot stays.";
    "metadata.max.retention.ms" metadata_retention_ms: i64 = "604800000", ANY, ReadOnly,
        "Age above which a snapshot and the metadata log before the next one are deleted; -1 is no limit. The newest snapshot stays.";
    "listeners" listeners: List = "PLAINTEXT://:9092", ANY, ReadOnly,
        "Addresses to listen on, as NAME://host:port; an empty host means all interfaces.";
    "advertised.listeners" advertised_listeners: Option<List> = none, ANY, ReadOnly,
        "Addresses that clients are told to connect to; listeners where not set.";
    "listener.security.protocol.map" listener_security_protocol_map: String =
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        ANY, ReadOnly,
        "The security protocol of each listener name.";
    "inter.broker.listener.name" inter_broker_listener_name: Option<String> = none, ANY, ReadOnly,
        "The listener that brokers use among themselves.";
    "security.inter.broker.protocol" security_inter_broker_protocol: String =
        "PLAINTEXT", Range::OneOf(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]), ReadOnly,
        "The security protocol brokers use among themselves, where no listener is named for it.";
    "authorizer.class.name" authorizer_class_name: String = "", ANY, ReadOnly,
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer enforces ACLs, org.openpolicyagent.kafka.OpaAuthorizer a policy of OPA; without one, every client may do everything.";
    "super.users" super_users: Option<String> = none, ANY, ReadOnly,
        "Principals that no ACL restricts, as User:name, separated by semicolons.";
    "allow.everyone.if.no.acl.found" allow_if_no_acl: bool = "false", ANY, ReadOnly,
        "Whether everyone may use a resource that has no ACL.";
    "flowstone.claims.principals" claim_principals: List = "", ANY, ReadOnly,
        "Claims of OAuth tokens that give a client further principals, as TYPE:CLAIM, such as Group:groups,Role:realm_access.roles.";
    "opa.authorizer.url" opa_url: Option<String> = none, ANY, ReadOnly,
        "The rule of an OPA server that decides, such as http://opa:8181/v1/data/kafka/authz/allow.";
    "opa.authorizer.allow.on.error" opa_allows_on_error: bool = "false", ANY, ReadOnly,
        "Whether an operation is allowed if the policy has no answer.";
    "opa.authorizer.cache.maximum.size" opa_cache_entries_max: i32 = "50000", at_least(0), ReadOnly,
        "Most decisions of the policy that this node keeps.";
    "opa.authorizer.cache.expire.after.seconds" opa_cache_seconds: i32 = "3600", at_least(0), ReadOnly,
        "Time for which a decision of the policy is kept.";
    "opa.authorizer.truststore.path" opa_truststore_path: Option<String> = none, ANY, ReadOnly,
        "Truststore for an OPA server with HTTPS; the CAs of this host where not set.";
    "flowstone.opa.policy.path" opa_policy_path: Option<String> = none, ANY, ReadOnly,
        "A Rego file, or a directory with *.rego and data.json files. The node evaluates it itself, instead of opa.authorizer.url.";
    "flowstone.opa.policy.rule" opa_policy_rule: String = "data.kafka.authz.allow", ANY, ReadOnly,
        "The rule in flowstone.opa.policy.path that decides.";
    "flowstone.opa.timeout.ms" opa_timeout_ms: i32 = "5000", at_least(1), ReadOnly,
        "Most time for one decision of the policy.";
    "early.start.listeners" early_start_listeners: Option<List> = none, ANY, ReadOnly,
        "Controllers' listeners that open before the ACLs are known, for super users only; all of them where not set.";
    "socket.request.max.bytes" socket_request_bytes_max: i32 = "104857600", at_least(1), ReadOnly,
        "Largest request that is read, in bytes.";
    "socket.listen.backlog.size" socket_backlog: i32 = "4096", at_least(1), ReadOnly,
        "Connections that may wait to be accepted, on each listener (Kafka: 50).";
    "socket.send.buffer.bytes" socket_send_buffer_bytes: i32 = "-1", ANY, ReadOnly,
        "Send buffer of each connection's socket; -1 lets the kernel adapt it (Kafka: 102400).";
    "socket.receive.buffer.bytes" socket_receive_buffer_bytes: i32 = "-1", ANY, ReadOnly,
        "Receive buffer of each connection's socket; -1 lets the kernel adapt it (Kafka: 102400).";
    "max.connections" connections_max: i32 = "2147483647", at_least(0), ClusterWide,
        "Most connections to this broker at a time.";
    "max.connections.per.ip" connections_per_ip_max: i32 = "2147483647", at_least(0), ClusterWide,
        "Most connections from one address at a time.";
    "max.connections.per.ip.overrides" connections_per_ip_overrides: String = "", ANY, ClusterWide,
        "Addresses with a limit of their own, as host:number separated by commas.";
    "max.connection.creation.rate" connection_rate_max: i32 = "2147483647", at_least(0), ClusterWide,
        "Most new connections a second; further ones wait. Can be set for a listener, too.";
    "connections.max.idle.ms" connections_idle_ms_max: i64 = "600000", ANY, ReadOnly,
        "Time without a request after which a connection is closed.";
    "log.dirs" log_dirs: Option<List> = none, ANY, ReadOnly,
        "Log directories, separated by commas; the default is log.dir.";
    "cordoned.log.dirs" cordoned_log_dirs: List = "", ANY, PerBroker,
        "Log directories that get no new partitions, or * for all.";
    "flowstone.drained" drained: bool = "false", ANY, PerBroker,
        "Set by flowstone cluster drain: the broker leads only the partitions that no other broker can lead.";
    "log.dir" log_dir: List = "/var/lib/flowstone", ANY, ReadOnly,
        "The log directory, if log.dirs is not set.";
    "num.partitions" num_partitions: i32 = "1", at_least(1), ReadOnly,
        "Partitions of a topic that is created without saying how many.";
    "default.replication.factor" default_replication_factor: i32 = "1", ANY, ReadOnly,
        "Replicas of a topic that is created without saying how many.";
    "auto.create.topics.enable" auto_create_topics: bool = "true", ANY, ReadOnly,
        "Whether asking for an unknown topic creates it.";
    "delete.topic.enable" delete_topics: bool = "true", ANY, ReadOnly,
        "Whether topics can be deleted.";
    "log.retention.check.interval.ms" log_retention_check_interval_ms: i64 =
        "300000", at_least(1), ReadOnly,
        "How often logs are looked at for what may be deleted.";
    "log.flush.offset.checkpoint.interval.ms" recovery_checkpoint_interval_ms: i32 =
        "60000", at_least(0), ReadOnly,
        "How often the checkpoints are written: recovery points, log starts, high watermarks.";
    "replica.high.watermark.checkpoint.interval.ms" high_watermark_checkpoint_interval_ms: i64 =
        "5000", ANY, ReadOnly,
        "How often the checkpoints are written while high watermarks of replicated partitions move.";
    "broker.rack" broker_rack: Option<String> = none, ANY, ReadOnly,
        "The rack of this broker, for replica placement and for clients that read from a near replica.";
    "replica.selector.class" replica_selector_class: Option<String> = none, ANY, ReadOnly,
        "org.apache.kafka.common.replica.RackAwareReplicaSelector has clients read from a replica in their own rack.";
    "replica.lag.time.max.ms" replica_lag_time_ms_max: i64 = "30000", ANY, ReadOnly,
        "Time without catching up after which a follower leaves the in-sync set.";
    "leader.replication.throttled.rate" leader_throttled_rate: i64 =
        "9223372036854775807", at_least(0), ClusterWide,
        "Bytes a second that throttled replicas send at most.";
    "follower.replication.throttled.rate" follower_throttled_rate: i64 =
        "9223372036854775807", at_least(0), ClusterWide,
        "Bytes a second that throttled replicas receive at most.";
    "replica.alter.log.dirs.io.max.bytes.per.second" log_dirs_throttled_rate: i64 =
        "9223372036854775807", at_least(0), ClusterWide,
        "Bytes a second that moves between data directories copy at most.";
    "replica.fetch.max.bytes" replica_fetch_bytes_max: i32 = "1048576", at_least(0), ReadOnly,
        "Bytes a follower asks for, of each partition.";
    "replica.fetch.wait.max.ms" replica_fetch_wait_ms_max: i32 = "500", ANY, ReadOnly,
        "How long a follower's fetch may wait for data; up to half a second longer if it is for hundreds of partitions.";
    "replica.fetch.min.bytes" replica_fetch_bytes_min: i32 = "1", ANY, ReadOnly,
        "Bytes a follower's fetch waits for.";
    "replica.fetch.backoff.ms" replica_fetch_backoff_ms: i32 = "1000", at_least(0), ReadOnly,
        "Pause after a follower's fetch failed.";
    "replica.fetch.response.max.bytes" replica_fetch_response_bytes_max: i32 =
        "10485760", at_least(0), ReadOnly,
        "Bytes a follower asks for, in one fetch.";
    "replica.socket.timeout.ms" replica_socket_timeout_ms: i32 = "30000", ANY, ReadOnly,
        "How long a follower's request may take.";
    "fetch.max.bytes" fetch_bytes_max: i32 = "57671680", at_least(1024), ReadOnly,
        "Most bytes in one fetch response; a first batch larger than this is still sent.";
    "max.request.partition.size.limit" describe_partitions_max: i32 = "2000", at_least(1), ReadOnly,
        "Most partitions in one DescribeTopicPartitions response.";
    "offsets.topic.num.partitions" offsets_topic_partitions: i32 = "50", at_least(1), ReadOnly,
        "Partitions of the topic that keeps groups and their offsets; must not change.";
    "offsets.topic.replication.factor" offsets_topic_replication_factor: i16 =
        "3", at_least(1), ReadOnly,
        "Replicas of the topic that keeps groups and their offsets.";
    "offsets.topic.segment.bytes" offsets_topic_segment_bytes: i32 =
        "104857600", at_least(1), ReadOnly,
        "Segment size of the topic that keeps groups and their offsets.";
    "offsets.retention.minutes" offsets_retention_minutes: i32 = "10080", at_least(1), ReadOnly,
        "How long an empty group's offsets are kept.";
    "offsets.retention.check.interval.ms" offsets_retention_check_interval_ms: i64 =
        "600000", at_least(1), ReadOnly,
        "How often expired offsets are looked for.";
    "offsets.commit.timeout.ms" offsets_commit_timeout_ms: i32 = "5000", at_least(1), ReadOnly,
        "How long a commit may take to be durable.";
    "transaction.state.log.num.partitions" transaction_log_partitions: i32 = "50", at_least(1), ReadOnly,
        "Partitions of the topic that keeps transactions; must not change.";
    "transaction.state.log.replication.factor" transaction_log_replication_factor: i16 =
        "3", at_least(1), ReadOnly,
        "Replicas of the topic that keeps transactions.";
    "transaction.state.log.min.isr" transaction_log_min_isr: i32 = "2", at_least(1), ReadOnly,
        "min.insync.replicas of the topic that keeps transactions.";
    "transaction.state.log.segment.bytes" transaction_log_segment_bytes: i32 =
        "104857600", at_least(1), ReadOnly,
        "Segment size of the topic that keeps transactions.";
    "transaction.max.timeout.ms" transaction_timeout_ms_max: i32 = "900000", at_least(1), ReadOnly,
        "Longest transaction.timeout.ms that a producer may have.";
    "transactional.id.expiration.ms" transactional_id_expiration_ms: i32 =
        "604800000", at_least(1), ReadOnly,
        "How long an unused transactional id is remembered.";
    "offset.metadata.max.bytes" offset_metadata_bytes_max: i32 = "4096", ANY, ReadOnly,
        "Longest text that may go with a committed offset.";
    "group.initial.rebalance.delay.ms" group_initial_rebalance_delay_ms: i32 =
        "3000", ANY, ReadOnly,
        "How long an empty group waits for more members before its first rebalance.";
    "group.min.session.timeout.ms" group_session_timeout_ms_min: i32 = "6000", ANY, ReadOnly,
        "Shortest session timeout a member may ask for.";
    "group.max.session.timeout.ms" group_session_timeout_ms_max: i32 = "1800000", ANY, ReadOnly,
        "Longest session timeout a member may ask for.";
    "group.max.size" group_size_max: i32 = "2147483647", at_least(1), ReadOnly,
        "Most members of one classic group.";
    "group.coordinator.rebalance.protocols" group_protocols: List =
        "classic,consumer,streams",
        Range::EachOf(&["consumer", "classic", "share", "streams"]), ReadOnly,
        "Group protocols that are enabled. classic is always enabled, and share groups depend only on the feature share.version.";
    "group.consumer.session.timeout.ms" consumer_session_timeout_ms: i32 =
        "45000", at_least(1), ReadOnly,
        "Session timeout of consumer groups.";
    "group.consumer.min.session.timeout.ms" consumer_session_timeout_ms_min: i32 =
        "45000", at_least(1), ReadOnly,
        "Shortest session timeout that a consumer group may set.";
    "group.consumer.max.session.timeout.ms" consumer_session_timeout_ms_max: i32 =
        "60000", at_least(1), ReadOnly,
        "Longest session timeout that a consumer group may set.";
    "group.consumer.heartbeat.interval.ms" consumer_heartbeat_interval_ms: i32 =
        "5000", at_least(1), ReadOnly,
        "Heartbeat interval of consumer groups.";
    "group.consumer.min.heartbeat.interval.ms" consumer_heartbeat_interval_ms_min: i32 =
        "5000", at_least(1), ReadOnly,
        "Shortest heartbeat interval that a consumer group may set.";
    "group.consumer.max.heartbeat.interval.ms" consumer_heartbeat_interval_ms_max: i32 =
        "15000", at_least(1), ReadOnly,
        "Longest heartbeat interval that a consumer group may set.";
    "group.consumer.max.size" consumer_group_size_max: i32 = "2147483647", at_least(1), ReadOnly,
        "Most members of one consumer group.";
    "group.consumer.assignors" consumer_assignors: List = "uniform,range", ANY, ReadOnly,
        "Assignors for consumer groups, the default first.";
    "group.consumer.migration.policy" consumer_migration_policy: String =
        "bidirectional",
        Range::OneOfIgnoringCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]), ReadOnly,
        "Whether groups with members may change between the classic and the consumer protocol.";
    "group.consumer.assignment.interval.ms" consumer_assignment_interval_ms: i32 =
        "1000", at_least(0), ClusterWide,
        "Shortest time between two assignments of a consumer group.";
    "group.consumer.min.assignment.interval.ms" consumer_assignment_interval_ms_min: i32 =
        "0", at_least(0), ReadOnly,
        "Shortest assignment interval that a consumer group may set.";
    "group.consumer.max.assignment.interval.ms" consumer_assignment_interval_ms_max: i32 =
        "15000", at_least(0), ReadOnly,
        "Longest assignment interval that a consumer group may set.";
    "group.consumer.regex.refresh.interval.ms" consumer_regex_refresh_interval_ms: i32 =
        "600000", at_least(10_000), ReadOnly,
        "How often subscribed regular expressions are matched again if no topic or ACL changes.";
    "group.streams.session.timeout.ms" streams_session_timeout_ms: i32 =
        "45000", at_least(1), ReadOnly,
        "Session timeout of streams groups.";
    "group.streams.min.session.timeout.ms" streams_session_timeout_ms_min: i32 =
        "45000", at_least(1), ReadOnly,
        "Shortest session timeout of a streams group.";
    "group.streams.max.session.timeout.ms" streams_session_timeout_ms_max: i32 =
        "60000", at_least(1), ReadOnly,
        "Longest session timeout of a streams group.";
    "group.streams.heartbeat.interval.ms" streams_heartbeat_interval_ms: i32 =
        "5000", at_least(1), ReadOnly,
        "Heartbeat interval of streams groups.";
    "group.streams.min.heartbeat.interval.ms" streams_heartbeat_interval_ms_min: i32 =
        "5000", at_least(1), ReadOnly,
        "Shortest heartbeat interval of a streams group.";
    "group.streams.max.heartbeat.interval.ms" streams_heartbeat_interval_ms_max: i32 =
        "15000", at_least(1), ReadOnly,
        "Longest heartbeat interval of a streams group.";
    "group.streams.max.size" streams_size_max: i32 =
        "2147483647", at_least(1), ReadOnly,
        "Most members of one streams group.";
    "group.streams.num.standby.replicas" streams_standby_replicas: i32 =
        "0", at_least(0), ReadOnly,
        "Standby replicas of each task of a streams group.";
    "group.streams.max.standby.replicas" streams_standby_replicas_max: i32 =
        "2", at_least(0), ReadOnly,
        "Most standby replicas that a streams group may set.";
    "group.streams.initial.rebalance.delay.ms" streams_initial_rebalance_delay_ms: i32 =
        "3000", at_least(0), ReadOnly,
        "How long an empty streams group waits for more members.";
    "group.streams.assignment.interval.ms" streams_assignment_interval_ms: i32 =
        "1000", at_least(0), ClusterWide,
        "Shortest time between two assignments of a streams group.";
    "group.streams.min.assignment.interval.ms" streams_assignment_interval_ms_min: i32 =
        "0", at_least(0), ReadOnly,
        "Shortest assignment interval that a streams group may set.";
    "group.streams.max.assignment.interval.ms" streams_assignment_interval_ms_max: i32 =
        "15000", at_least(0), ReadOnly,
        "Longest assignment interval that a streams group may set.";
    "quota.window.num" quota_samples: i32 = "11", at_least(1), ReadOnly,
        "Samples of a client quota, the current one included; what a client does not use adds up in the others.";
    "quota.window.size.seconds" quota_sample_seconds: i32 = "1", at_least(1), ReadOnly,
        "Length of a sample of a client quota.";
    "controller.quota.window.num" mutation_samples: i32 = "11", at_least(1), ReadOnly,
        "Samples for which an unused quota on changes of topics adds up.";
    "controller.quota.window.size.seconds" mutation_sample_seconds: i32 = "1", at_least(1), ReadOnly,
        "Length of a sample of the quota on changes of topics.";
    "log.cleaner.enable" cleaner_enable: bool = "true", ANY, ReadOnly,
        "Whether logs are compacted, those of internal topics too.";
    "log.cleaner.threads" cleaner_threads: i32 = "1", at_least(0), ClusterWide,
        "Logs that this broker compacts at the same time.";
    "log.cleaner.dedupe.buffer.size" cleaner_map_bytes: i64 = "134217728", ANY, ClusterWide,
        "Most memory for the keys of all running compactions. They get at most a sixteenth of flowstone.memory.bytes.";
    "log.cleaner.io.buffer.load.factor" cleaner_load_factor: f64 = "0.9", ANY, ClusterWide,
        "How full the key map of a compaction may get.";
    "log.cleaner.io.max.bytes.per.second" cleaner_bytes_per_second: f64 =
        "1.7976931348623157E308", ANY, ClusterWide,
        "Most bytes a second that compaction reads and writes on this broker.";
    "log.cleaner.backoff.ms" cleaner_backoff_ms: i64 = "15000", at_least(0), ClusterWide,
        "Time between two checks for logs to compact.";
    "group.share.session.timeout.ms" share_session_timeout_ms: i32 =
        "45000", at_least(1), ReadOnly,
        "Session timeout of share groups.";
    "group.share.min.session.timeout.ms" share_session_timeout_ms_min: i32 =
        "45000", at_least(1), ReadOnly,
        "Shortest session timeout of a share group.";
    "group.share.max.session.timeout.ms" share_session_timeout_ms_max: i32 =
        "60000", at_least(1), ReadOnly,
        "Longest session timeout of a share group.";
    "group.share.heartbeat.interval.ms" share_heartbeat_interval_ms: i32 =
        "5000", at_least(1), ReadOnly,
        "Heartbeat interval of share groups.";
    "group.share.min.heartbeat.interval.ms" share_heartbeat_interval_ms_min: i32 =
        "5000", at_least(1), ReadOnly,
        "Shortest heartbeat interval of a share group.";
    "group.share.max.heartbeat.interval.ms" share_heartbeat_interval_ms_max: i32 =
        "15000", at_least(1), ReadOnly,
        "Longest heartbeat interval of a share group.";
    "group.share.max.size" share_group_size_max: i32 =
        "200", between(1, 1000), ReadOnly,
        "Most members of one share group.";
    "group.share.assignment.interval.ms" share_assignment_interval_ms: i32 =
        "1000", at_least(0), ClusterWide,
        "Shortest time between two assignments of a share group.";
    "group.share.min.assignment.interval.ms" share_assignment_interval_ms_min: i32 =
        "0", at_least(0), ReadOnly,
        "Shortest assignment interval that a share group may set.";
    "group.share.max.assignment.interval.ms" share_assignment_interval_ms_max: i32 =
        "15000", at_least(0), ReadOnly,
        "Longest assignment interval that a share group may set.";
    "group.share.delivery.count.limit" share_deliveries: i32 =
        "5", between(2, 10), ReadOnly,
        "How often a record is delivered at most.";
    "group.share.min.delivery.count.limit" share_deliveries_min: i32 =
        "2", between(2, 5), ReadOnly,
        "Lowest delivery count limit that a share group may set.";
    "group.share.max.delivery.count.limit" share_deliveries_max: i32 =
        "10", between(5, 25), ReadOnly,
        "Highest delivery count limit that a share group may set.";
    "group.share.record.lock.duration.ms" share_lock_ms: i32 =
        "30000", between(1000, 3_600_000), ReadOnly,
        "How long a record is locked for the consumer that got it.";
    "group.share.min.record.lock.duration.ms" share_lock_ms_min: i32 =
        "15000", between(1000, 30_000), ReadOnly,
        "Shortest lock duration that a share group may set.";
    "group.share.max.record.lock.duration.ms" share_lock_ms_max: i32 =
        "60000", between(30_000, 3_600_000), ReadOnly,
        "Longest lock duration that a share group may set.";
    "group.share.partition.max.record.locks" share_locks: i32 =
        "2000", between(100, 10_000), ReadOnly,
        "Most records locked in one partition.";
    "group.share.min.partition.max.record.locks" share_locks_min: i32 =
        "100", between(100, 2000), ReadOnly,
        "Lowest number of record locks that a share group may set.";
    "group.share.max.partition.max.record.locks" share_locks_max: i32 =
        "4000", between(2000, 10_000), ReadOnly,
        "Highest number of record locks that a share group may set.";
    "errors.deadletterqueue.auto.create.topics.enable" dead_letter_auto_create: bool = "false", ANY, ClusterWide,
        "Whether a missing dead-letter topic is created.";
    "errors.deadletterqueue.topic.name.prefix" dead_letter_prefix: String = "dlq.", ANY, ClusterWide,
        "Prefix that the names of dead-letter topics must have.";
    "group.share.max.share.sessions" share_sessions_max: i32 =
        "2000", at_least(1), ReadOnly,
        "Most share sessions on one broker.";
    "share.coordinator.snapshot.update.records.per.snapshot" share_updates_per_snapshot: i32 =
        "500", between(0, 500), ReadOnly,
        "Updates between two snapshots of a share partition's state.";
    "share.coordinator.write.timeout.ms" share_write_timeout_ms: i32 =
        "5000", at_least(1), ReadOnly,
        "How long a write of share state may take.";
    "share.coordinator.state.topic.num.partitions" share_topic_partitions: i32 =
        "50", at_least(1), ReadOnly,
        "Partitions of the topic that keeps share state.";
    "share.coordinator.state.topic.replication.factor" share_topic_replication_factor: i16 =
        "3", at_least(1), ReadOnly,
        "Replicas of the topic that keeps share state.";
    "share.coordinator.state.topic.min.isr" share_topic_min_isr: i16 = "2", at_least(1), ReadOnly,
        "In-sync replicas of the topic that keeps share state.";
    "share.coordinator.state.topic.segment.bytes" share_topic_segment_bytes: i32 =
        "104857600", at_least(1), ReadOnly,
        "Segment size of the topic that keeps share state.";
    "producer.id.expiration.ms" producer_id_expiration_ms: i32 =
        "86400000", at_least(1), ClusterWide,
        "How long the producer ids of a partition are remembered after their last write.";
    "flowstone.shards" shards: Option<i32> = none, at_least(1), ReadOnly,
        "Shards, each a thread with a core of its own; where not set, one for each CPU, but not more than the CPU quota of the cgroup.";
    "flowstone.shard.placement" shard_placement: ShardPlacement = "load", Range::OneOf(ShardPlacement::NAMES), ReadOnly,
        "How partitions are placed on shards: load uses as few shards as the traffic allows; fixed never moves a partition; random moves them all the time, for fault tests.";
    "flowstone.cpus" cpus: Option<String> = none, ANY, ReadOnly,
        "CPUs to run on, such as 0-3,8; all that the process may use where not set.";
    "flowstone.controller.shard.dedicated" controller_shard_dedicated: Option<bool> = none, ANY, ReadOnly,
        "Whether the controller of a combined node has a shard without partitions and clients; where not set, from 8 shards on if there are other controllers.";
    "flowstone.memory.bytes" memory_bytes: Option<i64> = none, at_least(67_108_864), ReadOnly,
        "Most memory for caches, requests, responses, coordinators and compaction together; flowstone.memory.percent of the host or cgroup where not set.";
    "flowstone.memory.percent" memory_percent: i32 = "25", between(1, 80), ReadOnly,
        "Share of the host's or cgroup's memory for caches and requests, where flowstone.memory.bytes is not set.";
    "flowstone.memory.groups.percent" memory_groups_percent: f64 = "12.5", real(1.0, 59.0), ReadOnly,
        "Share of flowstone.memory.bytes for groups, their offsets and the state of share groups.";
    "flowstone.memory.transactions.percent" memory_transactions_percent: f64 = "6.25", real(1.0, 59.0), ReadOnly,
        "Share of flowstone.memory.bytes for transactional ids. With flowstone.memory.groups.percent, it may be at most 60.";
    "flowstone.memory.pretouch" memory_pretouch: bool = "false", ANY, ReadOnly,
        "Whether the memory of the cache is taken from the kernel before records need it. That happens only while a topic is flushed.";
    "flowstone.io" io: IoMode = "auto", Range::OneOf(IoMode::NAMES), ReadOnly,
        "uring needs io_uring to start; epoll is as durable but slower; auto takes epoll, with a warning, where io_uring is refused.";
    "flowstone.zero.copy" zero_copy: bool = "true", ANY, ReadOnly,
        "Whether large fetch responses on plaintext listeners are sent without a copy.";
    "flowstone.journal.bytes" journal_bytes: i64 = "2147483648", at_least(0), ReadOnly,
        "Most disk for the journals of a log directory, in which small commits of many partitions share one write; they grow with the load. 0 for none.";
    "flowstone.broker.disconnect.grace.ms" broker_disconnect_grace_ms: i32 = "500", at_least(1), ReadOnly,
        "Time after which the controller fences a broker that alone has lost all its connections, to the controller and to other brokers, if none comes back; broker.session.timeout.ms is the limit all the same.";
    "flowstone.silence.ms" silence_ms: i32 = "1000", at_least(0), ClusterWide,
        "Time after which a silent follower, or a replica on a slow disk, leaves the ISR if enough other replicas are healthy. Values from 1 to 99 count as 100. With 0, only Kafka's timeouts apply, and a leader that is cut off keeps its clients waiting.";
    "flowstone.two.racks" two_racks: bool = "false", ANY, ClusterWide,
        "Whether lagging replicas of other racks stay in the ISR while they make progress, if the ISR would otherwise be in one rack.";
    "flowstone.controller.witness" controller_witness: bool = "false", ANY, ReadOnly,
        "Whether this voter resigns as the active controller once another voter has caught up. Set it on the voter at the third site.";
    "flowstone.undelete.ms" undelete_ms: i64 = "0", at_least(0), ClusterWide,
        "Time for which a deleted topic stays on the disks, and can be undeleted; 0 for none. The value of the active controller applies.";
    "flowstone.undelete.free.percent" undelete_free_percent: i32 = "10", between(0, 100), ClusterWide,
        "Least free space on the volume of a log directory; below it, deleted topics are removed before flowstone.undelete.ms is over.";
    "flowstone.repair.pending" repair_pending: bool = "false", ANY, ClusterWide,
        "Whether retention, compaction and the removal of deleted topics wait. A repair of the metadata sets it, and flowstone metadata confirm removes it.";
    "flowstone.slow.request.ms" slow_request_ms: i32 = "100", at_least(0), ClusterWide,
        "Time from which a Produce or a Fetch is logged with what it waited for. A fetch's wait for records does not count. With 0, no request is logged.";
    "flowstone.metrics.listener" metrics_listener: String = "127.0.0.1:9644", ANY, ReadOnly,
        "Address of /metrics, /healthz and /readyz, as host:port; empty is off.";
    "flowstone.metrics.tls" metrics_tls: bool = "false", ANY, ReadOnly,
        "Whether other hosts get /metrics by HTTPS only. It uses the ssl.* keys, or those with listener.name.metrics. in front.";
    "flowstone.metrics.username" metrics_username: String = "prometheus", NON_EMPTY, ReadOnly,
        "The user for flowstone.metrics.password.";
    "flowstone.registry.listener" registry_listener: String = "", ANY, ReadOnly,
        "Address of the schema registry's REST API, as host:port; empty is off.";
    "flowstone.registry.security.listener.name" registry_security_listener: String =
        "", ANY, ReadOnly,
        "The listener whose TLS settings and users the schema registry uses. Empty is a listener that authenticates its clients, if possible with TLS.";
    "flowstone.registry.memory.bytes" registry_memory_bytes: i64 =
        "268435456", at_least(1_048_576), ReadOnly,
        "Size of the schema registry's table above which new schemas are refused. Compiled schemas take up to a quarter as much again. Both are in addition to flowstone.memory.bytes.";
    "flowstone.core.dumps" core_dumps: bool = "false", ANY, ReadOnly,
        "Whether a crash may write a core dump. A dump has passwords, private keys and records.";
    "flowstone.log.format" log_format: LogFormat = "auto", Range::OneOf(LogFormat::NAMES), ReadOnly,
        "How the daemon logs: human, json, or auto, which is human on a terminal.";
    "flowstone.log.filter" log_filter: LogFilter = "info", LOG_FILTER, ClusterWide,
        "What the daemon logs: a level, or levels by module, such as info,flowstone_store=debug.";
    "remote.log.storage.system.enable" remote_storage_enable: bool = "false", ANY, ReadOnly,
        "Whether topics can use tiered storage. The rsm.config keys name the store.";
    "remote.log.storage.manager.class.name" remote_plugin_class: Option<String> = none, NON_EMPTY, ReadOnly,
        "Not needed; io.aiven.kafka.tieredstorage.RemoteStorageManager is built in, and other classes are refused.";
    "remote.log.storage.manager.impl.prefix" remote_plugin_prefix: String = "rsm.config.", NON_EMPTY, ReadOnly,
        "Prefix of the keys of the store.";
    "remote.log.manager.task.interval.ms" remote_task_interval_ms: i64 = "30000", at_least(1), ReadOnly,
        "How often a tiered replica checks the store and its retention.";
    "remote.log.manager.copy.max.bytes.per.second" remote_copy_bytes_per_second: i64 =
        "9223372036854775807", at_least(1), ClusterWide,
        "Most bytes a second that a broker uploads to tiered storage.";
    "remote.log.manager.fetch.max.bytes.per.second" remote_fetch_bytes_per_second: i64 =
        "9223372036854775807", at_least(1), ClusterWide,
        "Most bytes a second that a broker reads from tiered storage.";
    "remote.fetch.max.wait.ms" remote_fetch_wait_ms_max: i32 = "500", at_least(1), ClusterWide,
        "How long a fetch without other records waits for tiered storage.";
    "remote.list.offsets.request.timeout.ms" remote_list_offsets_timeout_ms: i64 =
        "30000", at_least(1), ClusterWide,
        "How long a search for offsets in tiered storage may take, if the request has no timeout.";
    "follower.fetch.last.tiered.offset.enable" follower_fetch_last_tiered_offset: bool =
        "false", ANY, ClusterWide,
        "Whether an empty follower copies only the records that are not yet in tiered storage.";
    "flowstone.tiered.s3.ca.location" tiered_ca_location: Option<String> = none, ANY, ReadOnly,
        "PEM file with the CAs of the S3 server; the system's CAs where not set.";
    "flowstone.tiered.s3.sse" tiered_sse: Option<String> = none, Range::OneOf(&["AES256", "aws:kms"]), ReadOnly,
        "Server-side encryption that uploads ask for; the bucket's default where not set.";
    "flowstone.tiered.s3.sse.kms.key.id" tiered_kms_key_id: Option<String> = none, ANY, ReadOnly,
        "Id or ARN of the KMS key for uploads, which implies aws:kms. Without it, aws:kms uses Amazon's key aws/s3.";
    "flowstone.audit.dir" audit_dir: String = "", ANY, ReadOnly,
        "Directory of the audit log; empty is off.";
    "flowstone.audit.topic" audit_topic: Option<String> = none, ANY, ReadOnly,
        "Topic that gets a copy of each line of the audit log.";
    "flowstone.audit.events" audit_events: List =
        "logins,changes,denials,access", Range::EachOf(AUDIT_EVENTS), ReadOnly,
        "What the audit log has: logins, changes of the cluster, denials, and access to the data of topics.";
    "flowstone.audit.access.interval.ms" audit_access_interval_ms: i64 =
        "3600000", at_least(1000), ReadOnly,
        "Access of a principal from an address to a topic is in the audit log once in this time.";
    "flowstone.audit.file.bytes" audit_file_bytes: i64 =
        "104857600", at_least(65_536), ReadOnly,
        "Size at which the audit log starts a new file.";
    "flowstone.audit.files" audit_files: i32 = "10", at_least(2), ReadOnly,
        "Most files of the audit log. The oldest ones are removed.";
    "flowstone.audit.min.retention.ms" audit_min_retention_ms: i64 =
        "604800000", at_least(0), ReadOnly,
        "Files of the audit log with newer lines are kept beyond flowstone.audit.files, while a fifth of the disk is free.";
    "flowstone.data.encryption" data_encryption: DataEncryption =
        "any", Range::OneOf(DataEncryption::NAMES), ReadOnly,
        "With required, the daemon refuses to start if a log directory is not on an encrypted disk (LUKS) with ext4 or XFS.";
    "flowstone.data.buffered" data_buffered: bool = "false", ANY, ReadOnly,
        "Buffered instead of direct I/O, even where the file system has direct I/O; only with flowstoned dev.";
}

other_keys! {
    /// The defaults of topic keys. They are read through [`TopicConfig`].
    TOPIC_DEFAULTS;
    Treatment::Used => {
        "min.insync.replicas" Int = "1", at_least(1), ClusterWide,
            "Replicas that must be in sync before a write with acks=all is taken.";
        "log.retention.hours" Int = "168", ANY, ReadOnly,
            "Hours that records are kept; see log.retention.ms.";
        "log.retention.minutes" Int = none, ANY, ReadOnly,
            "Minutes that records are kept; goes before the hours.";
        "log.retention.ms" Long = none, ANY, ClusterWide,
            "Milliseconds that records are kept, -1 for ever; goes before the minutes and hours.";
        "log.retention.bytes" Long = "-1", ANY, ClusterWide,
            "Size above which a partition's oldest segments are deleted; -1 is no limit.";
        "log.segment.bytes" Int = "1073741824", at_least(1_048_576), ClusterWide,
            "Size that closes a segment.";
        "log.roll.hours" Int = "168", at_least(1), ReadOnly,
            "Hours after which a segment is closed even if it is not full; see log.roll.ms.";
        "log.roll.ms" Long = none, ANY, ClusterWide,
            "Milliseconds after which a segment is closed even if it is not full; goes before the hours.";
        "log.roll.jitter.hours" Int = "0", at_least(0), ReadOnly,
            "Most hours taken off log.roll at random, so that segments do not all close at once.";
        "log.roll.jitter.ms" Long = none, ANY, ClusterWide,
            "Most milliseconds taken off log.roll at random; goes before the hours.";
        "log.cleanup.policy" List = "delete", Range::EachOf(&["compact", "delete"]), ClusterWide,
            "What happens to old records: delete, compact, or both.";
        "log.index.size.max.bytes" Int = "10485760", at_least(4), ClusterWide,
            "Largest offset index of a segment.";
        "log.index.interval.bytes" Int = "4096", at_least(0), ClusterWide,
            "Bytes of records between two entries of the offset index.";
        "log.flush.interval.messages" Long = "9223372036854775807", at_least(1), ClusterWide,
            "Records after which a partition is flushed, in the weaker durability modes.";
        "log.flush.interval.ms" Long = none, ANY, ClusterWide,
            "Longest time that a record stays unflushed, in the weaker durability modes.";
        "log.flush.scheduler.interval.ms" Long = "9223372036854775807", ANY, ReadOnly,
            "How often it is looked whether a partition must be flushed; stands in for log.flush.interval.ms.";
        "log.segment.delete.delay.ms" Long = "60000", at_least(0), ClusterWide,
            "Time a deleted segment's files stay under their .deleted names.";
        "log.preallocate" Boolean = "false", ANY, ClusterWide,
            "Whether a segment's file has its full size from the start.";
        "message.max.bytes" Int = "1048588", at_least(0), ClusterWide,
            "Largest record batch, after compression.";
        "log.message.timestamp.type" String =
            "CreateTime", Range::OneOf(&["CreateTime", "LogAppendTime"]), ClusterWide,
            "Whose time a record carries: CreateTime or LogAppendTime.";
        "log.message.timestamp.before.max.ms" Long =
            "9223372036854775807", at_least(0), ClusterWide,
            "How far a record's timestamp may be behind the broker's clock.";
        "log.message.timestamp.after.max.ms" Long = "3600000", at_least(0), ClusterWide,
            "How far a record's timestamp may be ahead of the broker's clock.";
        "compression.type" String =
            "producer",
            Range::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), ClusterWide,
            "How records are compressed in the log; producer keeps them as they came.";
        "compression.gzip.level" Int = "-1", GZIP_LEVEL, ClusterWide,
            "Level of gzip compression; -1 is its default.";
        "compression.lz4.level" Int = "9", between(1, 17), ClusterWide,
            "Level of lz4 compression, for Kafka's sake: our compressor has one level only, a fast one.";
        "compression.zstd.level" Int = "3", between(-131_072, 22), ClusterWide,
            "Level of zstd compression.";
        "log.cleaner.min.cleanable.ratio" Double = "0.5", real(0.0, 1.0), ClusterWide,
            "Share of uncompacted bytes from which a log is compacted.";
        "log.cleaner.delete.retention.ms" Long = "86400000", at_least(0), ClusterWide,
            "Time that tombstones are kept.";
        "log.cleaner.min.compaction.lag.ms" Long = "0", at_least(0), ClusterWide,
            "Time that a record stays uncompacted at least.";
        "log.cleaner.max.compaction.lag.ms" Long = "9223372036854775807", at_least(1), ClusterWide,
            "Time after which a record is compacted at the latest.";
        "unclean.leader.election.enable" Boolean = "false", ANY, ClusterWide,
            "Whether a replica that is not in sync may lead when no other can, at the price of records.";
        "log.local.retention.ms" Long = "-2", at_least(-2), ClusterWide,
            "Time that records stay here when they are remote too; -2 is the retention time.";
        "log.local.retention.bytes" Long = "-2", at_least(-2), ClusterWide,
            "Bytes that stay here when they are remote too; -2 is the retention size.";
        "log.remote.copy.lag.ms" Long = "0", at_least(-1), ClusterWide,
            "Age at which a closed segment is uploaded; -1 is the local retention time.";
        "log.remote.copy.lag.bytes" Long = "-1", at_least(-1), ClusterWide,
            "Newer bytes at which a closed segment is uploaded, whatever its age; -1 is the local retention size.";
        "flowstone.durability" String = "flushed", Range::OneOf(Durability::NAMES), ClusterWide,
            "When a write is acknowledged: flushed to stable storage, written to the page cache as in Apache Kafka, or in memory.";
        "flowstone.compressed.check" String =
            "full", Range::OneOf(CompressedCheck::NAMES), ClusterWide,
            "What is checked of a compressed batch: full opens it as Kafka does, header trusts its producer.";
    }
}
