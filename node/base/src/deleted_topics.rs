//! The names of deleted topics, for new topics of the same name.
//!
//! An idempotent producer continues its sequence numbers when its topic is deleted and created again. An empty log accepts
//! only sequence 0 from a producer that it does not know. The leader of the new partition may not have had the old one, and
//! then knows none of its producers. So each broker remembers the names, and a new topic of such a name lets its producers
//! begin anywhere.

use flowstone_types::Instant;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum number of remembered names. Further ones are not remembered. Each takes about 80 bytes more than its text.
const NAMES_MAX: usize = 100_000;
/// How long names are remembered: the default of `producer.id.expiration.ms`.
const KEPT: Duration = Duration::from_hours(24);
/// The least time between two searches for names whose time is over.
const EXPIRY_PAUSE: Duration = Duration::from_mins(1);

/// The deleted topics that a node remembers. Each shard tells of a deletion before it opens the next logs.
#[derive(Default, Debug)]
pub struct DeletedTopics(Mutex<Known>);

#[derive(Default, Debug)]
struct Known {
    /// Until when each name is remembered.
    names: BTreeMap<Arc<str>, Instant>,
    next_expiry: Instant,
}

impl DeletedTopics {
    /// Remembers the names of deleted topics.
    pub fn remember<'a>(&self, deleted: impl Iterator<Item = &'a Arc<str>>, now: Instant) {
        let Known { names, next_expiry } = &mut *self.known();
        if now >= *next_expiry {
            *next_expiry = now.after(EXPIRY_PAUSE);
            names.retain(|_, until| *until > now);
        }
        for name in deleted {
            if names.len() < NAMES_MAX || names.contains_key(name) {
                names.insert(Arc::clone(name), now.after(KEPT));
            }
        }
    }

    /// Whether a topic of this name was deleted.
    pub fn had(&self, name: &str) -> bool {
        self.known().names.contains_key(name)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
