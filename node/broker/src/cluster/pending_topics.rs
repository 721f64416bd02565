//! Topics that a shard is creating because clients asked for them.

use flowstone_runtime::local::Notify;
use flowstone_types::Instant;
use flowstone_wire::ErrorCode;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of topics that a shard creates at one time because clients asked for them. Further topics are
/// left out; their clients ask again.
const AT_ONCE_MAX: usize = 1000;
/// How long a failed creation is remembered: two heartbeat intervals of a streams group.
const FAILURE_KEPT: Duration = Duration::from_secs(10);

/// The names of these topics.
#[derive(Default)]
pub struct PendingTopics {
    under_way: RefCell<BTreeSet<String>>,
    /// The errors of recent creations, each with its time. At most [`AT_ONCE_MAX`].
    failures: RefCell<BTreeMap<String, (ErrorCode, Instant)>>,
    /// Tells when the controller has refused a topic, or this shard's image has a new one.
    pub(super) changed: Notify,
}

impl PendingTopics {
    /// Adds a topic. Returns false if it is being created already, or if too many are.
    pub fn begin(&self, name: &str) -> bool {
        let mut under_way = self.under_way.borrow_mut();
        under_way.len() < AT_ONCE_MAX && under_way.insert(name.to_owned())
    }

    /// Removes topics that were created, or could not be. Their earlier failures do not count any more.
    pub fn end(&self, names: &[String]) {
        let mut under_way = self.under_way.borrow_mut();
        for name in names {
            under_way.remove(name);
            self.failures.borrow_mut().remove(name);
        }
    }

    /// Notes that the controller has refused a topic.
    pub fn failed(&self, name: String, code: ErrorCode, now: Instant) {
        let mut failures = self.failures.borrow_mut();
        if failures.len() >= AT_ONCE_MAX {
            failures.clear();
        }
        failures.insert(name, (code, now));
        self.changed.notify_all();
    }

    /// Whether the controller has refused this topic recently, and is not being asked again.
    pub fn is_refused(&self, name: &str, now: Instant) -> bool {
        !self.under_way.borrow().contains(name) && self.failure(name, now).is_some()
    }

    /// Why the controller has refused this topic, if it did so recently.
    pub fn failure(&self, name: &str, now: Instant) -> Option<ErrorCode> {
        let (code, at) = *self.failures.borrow().get(name)?;
        (now.since(at) < FAILURE_KEPT).then_some(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_created_once_however_many_ask() {
        let creations = PendingTopics::default();
        let begun = ["a", "b", "a", "b", "c"].map(|name| creations.begin(name));
        assert_eq!(begun, [true, true, false, false, true]);
        creations.end(&["b".to_owned()]);
        assert!(creations.begin("b"));
        let many = (0..AT_ONCE_MAX * 2).filter(|n| creations.begin(&n.to_string()));
        assert_eq!(many.count(), AT_ONCE_MAX - 3);
    }

    #[test]
    fn a_failure_is_forgotten_so_that_the_creation_is_tried_again() {
        let creations = PendingTopics::default();
        let at = Instant::default();
        creations.failed("a".to_owned(), ErrorCode::InvalidReplicationFactor, at);
        assert_eq!(creations.failure("a", at), Some(ErrorCode::InvalidReplicationFactor));
        assert_eq!(creations.failure("a", at.after(FAILURE_KEPT)), None);
    }

    #[test]
    fn only_the_last_attempt_counts_as_a_refusal() {
        let creations = PendingTopics::default();
        let at = Instant::default();
        creations.failed("a".to_owned(), ErrorCode::InvalidReplicationFactor, at);
        assert!(creations.is_refused("a", at));
        creations.begin("a");
        assert!(!creations.is_refused("a", at));
        creations.end(&["a".to_owned()]);
        assert!(!creations.is_refused("a", at));
    }
}
