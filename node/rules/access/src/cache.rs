//! The decisions of a policy that one shard keeps.

use flowstone_types::Instant;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// A secure hash of all that a decision depends on. So an entry has the same size for each name.
type Key = [u8; 32];

/// Decisions, each for a fixed time. If there are too many, the oldest go.
pub struct DecisionCache {
    entries_max: usize,
    life: Duration,
    decisions: HashMap<Key, (bool, Instant)>,
    /// The keys, oldest first.
    order: VecDeque<Key>,
}

impl DecisionCache {
    /// An empty one. It keeps at most `entries_max` decisions, each for `life`.
    pub fn new(entries_max: usize, life: Duration) -> Self {
        Self { entries_max, life, decisions: HashMap::new(), order: VecDeque::new() }
    }

    /// The decision, unless it is too old.
    pub fn get(&self, key: &Key, now: Instant) -> Option<bool> {
        self.decisions.get(key).filter(|(_, ends)| now < *ends).map(|(allows, _)| *allows)
    }

    /// Keeps a decision.
    pub fn put(&mut self, key: Key, allows: bool, now: Instant) {
        self.trim(now);
        if self.decisions.insert(key, (allows, now.after(self.life))).is_none() {
            self.order.push_back(key);
        }
        self.trim(now);
    }

    /// How many decisions it has.
    pub fn entries(&self) -> usize {
        self.decisions.len()
    }

    fn trim(&mut self, now: Instant) {
        while let Some(oldest) = self.order.front()
            && (self.order.len() > self.entries_max || self.get(oldest, now).is_none())
        {
            self.decisions.remove(oldest);
            self.order.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decisions_go_when_they_are_old_or_too_many() {
        let at = |seconds| Instant(0).after(Duration::from_secs(seconds));
        let mut cache = DecisionCache::new(2, Duration::from_secs(10));
        (0..3).for_each(|n| cache.put([n; 32], n == 1, at(n.into())));
        let found = |now| [0, 1, 2].map(|n| cache.get(&[n; 32], at(now)));
        assert_eq!(found(10), [None, Some(true), Some(false)]);
        assert_eq!(found(11), [None, None, Some(false)]);
        cache.put([2; 32], true, at(20));
        assert_eq!((cache.entries(), cache.get(&[2; 32], at(29))), (1, Some(true)));
        for mut off in
            [DecisionCache::new(0, Duration::from_secs(10)), DecisionCache::new(9, Duration::ZERO)]
        {
            off.put([0; 32], true, at(0));
            assert_eq!(off.entries(), 0);
        }
    }
}
