//! How much throttled replicas of this broker have sent and received (KIP-73), and its traffic with tiered storage (KIP-956), over all shards.
//!
//! Separate because a rate is for the whole broker. A mutex is held for one sum, and only for replicas that are throttled.

use flowstone_config::Config;
use flowstone_partition::ReplicationQuota;
use flowstone_runtime::now;
use flowstone_store::MoveThrottle;
use std::sync::{Mutex, PoisonError};

/// The throttles of a broker.
#[derive(Debug, Default)]
pub struct Throttles {
    /// What its leaders send: `leader.replication.throttled.rate`.
    pub leader: Throttle,
    /// What its followers receive: `follower.replication.throttled.rate`.
    pub follower: Throttle,
    /// What it uploads: `remote.log.manager.copy.max.bytes.per.second`.
    pub remote_copy: Throttle,
    /// What it reads from tiered storage: `remote.log.manager.fetch.max.bytes.per.second`.
    pub remote_fetch: Throttle,
    /// What moves between its log directories copy: `replica.alter.log.dirs.io.max.bytes.per.second`.
    log_dirs: Throttle,
}

/// What the configs of a topic say of this broker's replica of a partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttled {
    /// Its followers are throttled while it leads.
    pub as_leader: bool,
    /// It is throttled while it follows.
    pub as_follower: bool,
}

/// One of them.
#[derive(Debug)]
pub struct Throttle(Mutex<ReplicationQuota>);

impl Default for Throttle {
    fn default() -> Self {
        Self(Mutex::new(ReplicationQuota::new(None)))
    }
}

impl Throttles {
    /// Puts the configured rates in force.
    pub fn configure(&self, config: &Config) {
        let settings = &config.settings;
        let of_plugin = config.tiered.as_ref().and_then(|it| it.plugin.upload_bytes_per_second);
        self.remote_copy.set_rate(
            settings.remote_copy_bytes_per_second.min(of_plugin.map_or(i64::MAX, i64::from)),
        );
        self.remote_fetch.set_rate(settings.remote_fetch_bytes_per_second);
        self.leader.set_rate(settings.leader_throttled_rate);
        self.follower.set_rate(settings.follower_throttled_rate);
        self.log_dirs.set_rate(settings.log_dirs_throttled_rate);
    }
}

impl MoveThrottle for Throttles {
    fn record(&self, bytes: usize) {
        self.log_dirs.record(bytes);
    }

    fn is_exceeded(&self) -> bool {
        self.log_dirs.is_exceeded()
    }
}

impl Throttle {
    fn set_rate(&self, bytes_per_second: i64) {
        let rate = (bytes_per_second < i64::MAX).then_some(bytes_per_second.max(0).unsigned_abs());
        self.with(|quota| quota.set_rate(rate));
    }

    /// Counts bytes of throttled replicas.
    pub fn record(&self, bytes: usize) {
        if bytes > 0 {
            self.with(|quota| quota.record(bytes as u64, now()));
        }
    }

    /// Whether throttled replicas must wait.
    pub fn is_exceeded(&self) -> bool {
        self.with(|quota| quota.is_exceeded(now()))
    }

    fn with<T>(&self, ask: impl FnOnce(&mut ReplicationQuota) -> T) -> T {
        // A panic ends the process.
        ask(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
