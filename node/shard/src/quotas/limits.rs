//! The quota state of a shard, and the quotas of a connection's client.

use super::throttled::Throttled;
use flowstone_config::Settings;
use flowstone_quotas::{Kind, Pace, Paces, Window};
use flowstone_runtime::local::Notify;
use flowstone_runtime::now;
use flowstone_types::{Instant, Offset};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

/// The state of a client whose quotas have to be looked up.
const OUTDATED: u64 = u64::MAX;
/// The shortest throttle. A response cannot express a shorter throttle time.
pub const THROTTLE_MIN: Duration = Duration::from_millis(1);

/// The quotas as one shard knows them.
pub struct Quotas {
    /// Identifies the quotas of the cluster: the metadata offset of the image with their last change. 0 if there never were
    /// any.
    state: Cell<u64>,
    /// Notified when the quotas change.
    pub changed: Notify,
    /// The quota use of this node's clients. One shard tracks it for all shards.
    pub paces: RefCell<Paces>,
    /// The rate of the node's new connections. Only the listener's shard counts them.
    pub of_node: Pace,
    /// How long this shard has worked on the current request in earlier turns, and when this turn began.
    pub turn: Cell<(Duration, Instant)>,
    /// The consumers that this shard has just throttled.
    pub throttled: RefCell<Throttled>,
}

impl Quotas {
    /// No quotas.
    pub fn new(settings: &Settings) -> Self {
        let window = Window {
            samples: settings.quota_samples.unsigned_abs(),
            size: Duration::from_secs(settings.quota_sample_seconds.unsigned_abs().into()),
        };
        let paces = Paces::new(window);
        Self {
            state: Cell::new(0),
            changed: Notify::new(),
            of_node: paces.of_connections(),
            paces: RefCell::new(paces),
            turn: Cell::default(),
            throttled: RefCell::default(),
        }
    }

    /// Identifies the quotas of the cluster.
    pub fn state(&self) -> u64 {
        self.state.get()
    }

    /// Notes that the image at this offset has changed the quotas.
    pub fn change(&self, offset: Offset) {
        self.state.set(offset.0.unsigned_abs());
        self.throttled.take();
        self.changed.notify_all();
    }

    /// How long this shard has worked on the current request.
    pub fn worked(&self) -> Duration {
        let (before, since) = self.turn.get();
        before + now().since(since)
    }
}

/// The quotas that apply to a connection's client.
#[derive(Default)]
pub struct Limits {
    /// The state of the cluster's quotas in which these were looked up.
    state: u64,
    /// One pace for each kind of quota that the client has.
    pub paces: Vec<(Kind, Arc<Pace>)>,
    /// Bytes of its current request.
    pub request_bytes: usize,
    /// Whether its last fetch got no records because of a quota.
    pub was_refused: Cell<bool>,
    /// The client's next request is not read before this time. 0 if the client is not throttled.
    throttled_until: Cell<Instant>,
}

impl Limits {
    /// Whether these are the limits in this state of the cluster's quotas.
    pub fn are_of(&self, state: u64) -> bool {
        self.state == state
    }

    /// Marks the limits as outdated, because the client's name has changed.
    pub fn outdate(&mut self) {
        self.state = OUTDATED;
    }

    /// Stores the quotas that were looked up.
    pub fn set(&mut self, state: u64, paces: Vec<(Kind, Arc<Pace>)>) {
        self.state = state;
        self.paces = paces;
    }

    /// The client's quota of this kind, if it has one.
    pub fn pace(&self, kind: Kind) -> Option<&Pace> {
        self.paces.iter().find(|(of, _)| *of == kind).map(|(_, pace)| &**pace)
    }

    /// The most bytes in a fetch response, which is one second of the quota. A larger response
    /// would cause a longer throttle than the connection's other requests can wait.
    pub fn fetch_bytes_max(&self) -> usize {
        self.pace(Kind::Fetch).map_or(usize::MAX, |pace| pace.rate() as usize) // A cast saturates.
    }

    /// Throttles the client for this time. A time below a millisecond causes no throttle now, and
    /// only counts toward the client's next use.
    pub fn throttle(&self, now: Instant, time: Duration) {
        if time >= THROTTLE_MIN {
            self.throttled_until.set(self.throttled_until.get().max(now.after(time)));
        }
    }

    /// How long the client is throttled, for a response.
    pub fn throttle_time_ms(&self, now: Instant) -> i32 {
        let time = self.throttled_until.get().since(now);
        i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
    }

    /// Whether the client is throttled.
    pub fn is_throttled(&self) -> bool {
        self.throttled_until.get() != Instant(0)
    }

    /// Ends the throttle. Returns when it would be over.
    pub fn release(&self) -> Instant {
        self.throttled_until.take()
    }
}
