//! Counts a shard's work on tiered storage, by topic (KIP-963).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Further topics count only for the total. Only a scrape removes the deleted ones.
const TOPICS_MAX: usize = 10_000;

/// A kind of work on the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteWork {
    /// The upload of a segment.
    Copy,
    /// A read of records.
    Fetch,
    /// The deletion of a segment.
    Delete,
    /// A follower's read of leader epochs and producer state.
    AuxState,
}

/// The counts of one kind of work.
#[derive(Clone, Copy, Default, Debug)]
pub struct Count {
    /// All attempts.
    pub requests: u64,
    /// The attempts that failed.
    pub errors: u64,
    /// The bytes of the others.
    pub bytes: u64,
}

/// The counts of each topic, indexed by [`RemoteWork`]. The empty name has the total.
pub type ByTopic = BTreeMap<Arc<str>, [Count; 4]>;

/// The counters of a shard.
#[derive(Debug)]
pub struct RemoteCounters(RefCell<ByTopic>);

impl Default for RemoteCounters {
    fn default() -> Self {
        Self(RefCell::new([(Arc::from(""), [Count::default(); 4])].into()))
    }
}

impl RemoteCounters {
    /// Counts an attempt that has succeeded.
    pub fn succeeded(&self, topic: &Arc<str>, work: RemoteWork, bytes: u64) {
        self.add(topic, work, |count| count.bytes += bytes);
    }

    /// Counts an attempt that has failed.
    pub fn failed(&self, topic: &Arc<str>, work: RemoteWork) {
        self.add(topic, work, |count| count.errors += 1);
    }

    /// The counts. Those of a topic that no longer exists are dropped.
    pub fn by_topic(&self, exists: impl Fn(&str) -> bool) -> ByTopic {
        let mut all = self.0.borrow_mut();
        all.retain(|topic, _| topic.is_empty() || exists(topic));
        all.clone()
    }

    fn add(&self, topic: &Arc<str>, work: RemoteWork, change: impl Fn(&mut Count)) {
        let mut all = self.0.borrow_mut();
        if all.len() < TOPICS_MAX {
            all.entry(Arc::clone(topic)).or_default();
        }
        for name in ["", &**topic] {
            if let Some(counts) = all.get_mut(name) {
                counts[work as usize].requests += 1;
                change(&mut counts[work as usize]);
            }
        }
    }
}
