//! The configs of a share group: its own, or else the server's.

use flowstone_config::{Config, Overrides, duration_ms};
use flowstone_coordinators::ShareConfig;
use flowstone_metadata::features::{SHARE_VERSION, SHARE_VERSION_DEAD_LETTERS};
use flowstone_metadata::{ConfigResource, Image, ResourceKind};
use flowstone_partition::Isolation;
use flowstone_share::Limits;
use std::time::Duration;

/// The configs with which partition leaders deliver records.
#[derive(Clone, Copy)]
pub struct Delivery {
    /// Locks and delivery counts.
    pub limits: Limits,
    /// `share.isolation.level`.
    pub isolation: Isolation,
}

/// Where a share partition without a start offset begins.
#[derive(Clone, Copy)]
pub enum Reset {
    /// At the log start offset.
    Earliest,
    /// At the high watermark.
    Latest,
    /// At the first record that is at most this many milliseconds old.
    ByDuration(i64),
}

/// The configs of one group.
pub struct GroupSettings<'a> {
    server: &'a Config,
    image: &'a Image,
    own: Option<&'a Overrides>,
}

impl<'a> GroupSettings<'a> {
    /// Looks the group up.
    pub fn of(server: &'a Config, image: &'a Image, group: &str) -> Self {
        let resource = ConfigResource { kind: ResourceKind::Group, name: group.to_owned() };
        Self { server, image, own: image.configs.get(&resource).map(|set| -> &Overrides { set }) }
    }

    fn number(&self, name: &str, default: i32) -> i32 {
        self.own.and_then(|own| self.server.group_number(own, name)).unwrap_or(default)
    }

    fn text(&self, name: &str) -> &str {
        self.own.and_then(|own| own.get(name)).map_or("", |text| text.trim())
    }

    /// The configs that the group coordinator uses.
    pub fn membership(&self) -> ShareConfig {
        let server = &self.server.settings;
        ShareConfig {
            session_timeout_ms: self
                .number("share.session.timeout.ms", server.share_session_timeout_ms),
            heartbeat_interval_ms: self
                .number("share.heartbeat.interval.ms", server.share_heartbeat_interval_ms),
            assignment_interval_ms: self
                .number("share.assignment.interval.ms", server.share_assignment_interval_ms),
            members_max: server.share_group_size_max as usize,
        }
    }

    /// The configs with which partition leaders deliver records.
    pub fn delivery(&self) -> Delivery {
        let server = &self.server.settings;
        let lock_ms = self.number("share.record.lock.duration.ms", server.share_lock_ms);
        let limits = Limits {
            lock: Duration::from_millis(lock_ms.unsigned_abs().into()),
            deliveries_max: self.number("share.delivery.count.limit", server.share_deliveries)
                as i16,
            in_flight_max: self
                .number("share.partition.max.record.locks", server.share_locks)
                .into(),
            may_renew: !self.text("share.renew.acknowledge.enable").eq_ignore_ascii_case("false"),
            has_dead_letter_topic: !self.dead_letter_topic().is_empty()
                && self.image.feature(SHARE_VERSION) >= SHARE_VERSION_DEAD_LETTERS,
        };
        let isolation = match self.text("share.isolation.level") {
            "read_committed" => Isolation::ReadCommitted,
            _ => Isolation::ReadUncommitted,
        };
        Delivery { limits, isolation }
    }

    /// `errors.deadletterqueue.topic.name`. It is empty if the group has none.
    pub fn dead_letter_topic(&self) -> &str {
        self.text("errors.deadletterqueue.topic.name")
    }

    /// `errors.deadletterqueue.copy.record.enable`.
    pub fn copies_dead_letters(&self) -> bool {
        self.text("errors.deadletterqueue.copy.record.enable").eq_ignore_ascii_case("true")
    }

    /// `share.auto.offset.reset`.
    pub fn reset(&self) -> Reset {
        match self.text("share.auto.offset.reset") {
            "earliest" => Reset::Earliest,
            text => {
                let duration = text.strip_prefix("by_duration:").and_then(duration_ms);
                duration.map_or(Reset::Latest, Reset::ByDuration)
            }
        }
    }
}
