//! The coordinator's configuration, and limits on what clients can store.

use crate::assignors::Assignor;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_state_memory::StateMemory;
use flowstone_types::millis;

/// The configuration keys of the coordinator. The config table has already checked the values.
#[derive(Clone, Debug)]
pub struct Config {
    /// `group.min.session.timeout.ms`.
    pub session_timeout_ms_min: i32,
    /// `group.max.session.timeout.ms`.
    pub session_timeout_ms_max: i32,
    /// `group.initial.rebalance.delay.ms`: how long an empty group waits for more members (KIP-134).
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`; never more than [`GROUP_MEMBERS_MAX`].
    pub group_size_max: i32,
    /// `offset.metadata.max.bytes`, which Kafka counts in UTF-16 units.
    pub offset_metadata_max: i32,
    /// `offsets.retention.minutes`, in milliseconds.
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub cleanup_interval_ms: i64,
    /// The keys of consumer groups.
    pub consumer: ConsumerConfig,
    /// The node's memory for groups.
    pub memory: StateMemory,
}

/// The keys `group.consumer.*`.
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// `group.consumer.session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// `group.consumer.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: i32,
    /// `group.consumer.assignment.interval.ms`: the least time between two target assignments of a group.
    pub assignment_interval_ms: i32,
    /// `group.consumer.regex.refresh.interval.ms`.
    pub regex_refresh_interval_ms: i32,
    /// `group.consumer.max.size`; never more than [`GROUP_MEMBERS_MAX`].
    pub group_size_max: i32,
    /// `group.consumer.assignors`. The first is the default.
    pub assignors: Vec<Assignor>,
    /// `group.consumer.migration.policy`.
    pub migration: Migration,
}

/// In which directions a group with members may change its protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Migration {
    /// In both.
    Bidirectional,
    /// From the classic protocol to the consumer protocol.
    Upgrade,
    /// From the consumer protocol to the classic protocol.
    Downgrade,
    /// In neither. Classic members cannot join a consumer group.
    Disabled,
}

impl Default for ConsumerConfig {
    /// Kafka 4.3's defaults.
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            regex_refresh_interval_ms: 600_000,
            group_size_max: i32::MAX,
            assignors: [Assignor::Uniform, Assignor::Range].into(),
            migration: Migration::Bidirectional,
        }
    }
}

impl ConsumerConfig {
    pub(crate) fn members_max(&self) -> usize {
        members_max(self.group_size_max)
    }

    /// The configured assignor that clients call `name`.
    pub(crate) fn assignor(&self, name: &str) -> Option<Assignor> {
        self.assignors.iter().copied().find(|assignor| assignor.name() == name)
    }
}

pub(crate) fn members_max(configured: i32) -> usize {
    usize::try_from(configured).unwrap_or(0).min(GROUP_MEMBERS_MAX)
}

impl Default for Config {
    /// Kafka 4.3's defaults.
    fn default() -> Self {
        Self {
            session_timeout_ms_min: 6_000,
            session_timeout_ms_max: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            group_size_max: i32::MAX,
            offset_metadata_max: 4_096,
            offsets_retention_ms: 7 * 24 * 60 * 60 * 1_000,
            cleanup_interval_ms: 600_000,
            consumer: ConsumerConfig::default(),
            memory: StateMemory::default(),
        }
    }
}

impl Config {
    /// The maximum number of members of a group.
    pub(crate) fn members_max(&self) -> usize {
        members_max(self.group_size_max)
    }

    /// It is never zero, because the clean-up would then never end.
    pub(crate) fn cleanup_interval(&self) -> Duration {
        millis(self.cleanup_interval_ms.max(1))
    }

    pub(crate) fn initial_delay(&self) -> Duration {
        millis(self.initial_rebalance_delay_ms)
    }
}

/// Longest group id. The key of a record stores it with a 16-bit length.
pub const GROUP_ID_BYTES_MAX: usize = i16::MAX as usize;
/// Longest text of a member. A group's record stores each with a 16-bit length. The member id is one of these
/// texts and 37 more bytes.
pub const MEMBER_TEXT_BYTES_MAX: usize = i16::MAX as usize - 37;
/// Maximum number of members of one group, and also of member ids that were given out and not used yet. Kafka's
/// `group.max.size` has no limit. A rebalance with this many members already sends 10 000 subscriptions to the
/// leader.
pub const GROUP_MEMBERS_MAX: usize = 10_000;
/// Maximum number of protocols in one JoinGroup. The Java client sends one for each assignor, and has five.
pub const PROTOCOLS_MAX: usize = 100;
/// Maximum size of the texts and metadata in one JoinGroup or heartbeat. The record of one such member just fits into a
/// batch (1 MiB).
pub const JOIN_BYTES_MAX: usize = 1_000_000;
/// Maximum memory for the members of one group. The leader gets all of it in one response, and the part for the
/// chosen protocol must fit into a record. Real groups need far less.
pub const GROUP_BYTES_MAX: usize = 64 << 20;
/// After a timeout, offset commits are refused while so many writes are in progress. Clients repeat their commits, and each one
/// would wait in memory for as long as a disk hangs.
pub const OVERDUE_WRITES_MAX: usize = 64;
/// Maximum number of offsets in one group. The API accepts only partitions that exist.
pub const OFFSETS_PER_GROUP_MAX: usize = 500_000;
/// Maximum number of open transactions with an offset of one group for one partition. A partition has one
/// consumer, so there are rarely more than two.
pub const PENDING_OFFSETS_MAX: usize = 100;
/// The highest effective value of `offset.metadata.max.bytes`, in UTF-16 units. A record with a client's own
/// retention time has 16 bits for the length, and a unit takes up to 3 bytes (3 x 10 922 = 32 766).
pub const OFFSET_METADATA_UNITS_MAX: usize = i16::MAX as usize / 3;
/// Maximum number of tombstones in one step of the clean-up. A step then takes about a millisecond, and its
/// records fit into a batch (1 000 records x about 100 bytes). The next step follows at once.
pub const CLEANUP_RECORDS_MAX: usize = 1_000;
/// Maximum number of offsets and groups that one step checks. At some 0.1 us each, that takes about a
/// millisecond.
pub const STEP_LOOKS_MAX: usize = 10_000;
/// How long a new member may wait for its first answer. It has no id for heartbeats yet, so a client that has
/// gone away would not be noticed otherwise (KIP-394).
pub const NEW_MEMBER_JOIN_TIMEOUT_MS: i32 = 5 * 60 * 1_000;
/// Maximum size of the tombstones of members that time out together: a quarter of a batch. The others follow at once.
pub const REMOVAL_BYTES_MAX: usize = 256 << 10;
