//! The state of this broker's membership in the cluster.

use flowstone_runtime::local::Notify;
use flowstone_types::Instant;
use std::cell::Cell;

/// What this broker wants from the controller, and what it was told.
#[derive(Default)]
pub struct Membership {
    /// Its logs are open, so it may lead.
    pub is_ready: Cell<bool>,
    /// It wants to shut down.
    pub leaves: Cell<bool>,
    /// It may shut down.
    pub may_stop: Cell<bool>,
    /// Another process has registered with this node id.
    pub is_replaced: Cell<bool>,
    /// Heartbeats are being sent.
    pub beats: Cell<bool>,
    /// When the controller has last answered one.
    pub answered: Cell<Instant>,
    /// One of these has changed.
    pub changed: Notify,
}
