//! The names of deleted topics, for new topics of the same name.
//!
//! An idempotent producer continues its sequence numbers when its topic is deleted and created again. An empty log accepts
//! only sequence 0 from a producer that it does not know. The leader of the new partition may not have had the old one, and
//! then knows none of its producers. So each shard remembers the names, and a new topic of such a name lets its producers
//! begin anywhere.

use flowstone_types::Instant;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of remembered names. Further ones are not remembered.
const NAMES_MAX: usize = 100_000;
/// How long names are remembered: the default of `producer.id.expiration.ms`.
const KEPT: Duration = Duration::from_hours(24);

/// The deleted topics that one shard remembers, and until when.
#[derive(Default)]
pub struct DeletedTopics(RefCell<BTreeMap<Arc<str>, Instant>>);

impl DeletedTopics {
    /// Remembers the names of deleted topics.
    pub fn remember<'a>(&self, names: impl Iterator<Item = &'a Arc<str>>, now: Instant) {
        let mut known = self.0.borrow_mut();
        known.retain(|_, until| *until > now);
        for name in names {
            if known.len() < NAMES_MAX || known.contains_key(name) {
                known.insert(Arc::clone(name), now.after(KEPT));
            }
        }
    }

    /// Whether a topic of this name was deleted.
    pub fn had(&self, name: &str) -> bool {
        self.0.borrow().contains_key(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_in_count_and_time() {
        let known = DeletedTopics::default();
        let names: Vec<Arc<str>> =
            (0..=NAMES_MAX).map(|number| format!("t{number}").into()).collect();
        let start = Instant::default();
        known.remember(names.iter(), start);
        assert!(known.had("t0") && !known.had(&names[NAMES_MAX]), "there is no room");
        known.remember(names[NAMES_MAX..].iter(), start.after(KEPT));
        assert!(known.had(&names[NAMES_MAX]) && !known.had("t0"), "too long ago");
    }
}
