//! Finds events that come again and again.

use flowstone_tls::sha256;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// Events that are remembered. With more, the interval ends early.
const EVENTS_MAX: usize = 50_000;

/// The events of one interval, by the hash of their fields.
pub struct Repeats {
    /// Milliseconds.
    length: i64,
    /// The number of the interval since 1970.
    interval: i64,
    seen: HashMap<[u8; 32], Again>,
}

/// An event that came again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Again {
    /// The number of its line.
    pub line: u64,
    /// How often it came after that.
    pub count: u64,
}

impl Repeats {
    /// For intervals of so many milliseconds.
    pub fn new(length: i64) -> Self {
        Self { length, interval: 0, seen: HashMap::new() }
    }

    /// Whether the event is new in this interval. `line` is the number that its line gets then.
    pub fn is_new(&mut self, fields: &str, line: u64) -> bool {
        self.is_new_among(1, fields, line)
    }

    /// The same for an event that came `count` times.
    pub fn is_new_among(&mut self, count: u64, fields: &str, line: u64) -> bool {
        match self.seen.entry(sha256(fields.as_bytes())) {
            Entry::Occupied(mut seen) => {
                seen.get_mut().count += count;
                false
            }
            Entry::Vacant(new) => {
                new.insert(Again { line, count: count - 1 });
                true
            }
        }
    }

    /// Begins another interval, if it is time. Returns the events of the old one that came again, in the order of their lines.
    pub fn turn(&mut self, ms: i64) -> Vec<Again> {
        let interval = ms.div_euclid(self.length);
        // Events of several shards are not quite in the order of their times. A clock may be set back by more.
        let is_same = (self.interval - 1..=self.interval).contains(&interval);
        if is_same && self.seen.len() < EVENTS_MAX {
            return Vec::new();
        }
        self.interval = interval;
        self.end()
    }

    /// Forgets the events of this interval. Returns those that came again.
    pub fn end(&mut self) -> Vec<Again> {
        let seen = std::mem::take(&mut self.seen).into_values();
        let mut again: Vec<Again> = seen.filter(|seen| seen.count > 0).collect();
        again.sort_unstable();
        again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_new_once_in_an_interval() {
        let mut repeats = Repeats::new(10);
        assert_eq!(repeats.turn(50), []);
        assert!(repeats.is_new("a", 1) && repeats.is_new("b", 2) && repeats.is_new("c", 3));
        assert!(!repeats.is_new("c", 4) && !repeats.is_new("a", 4) && !repeats.is_new("a", 4));
        assert_eq!(repeats.turn(59), []);
        let again = [Again { line: 1, count: 2 }, Again { line: 3, count: 1 }];
        assert_eq!(repeats.turn(60), again);
        assert!(repeats.is_new("a", 4));
        assert_eq!(repeats.turn(59), []);
        assert!(!repeats.is_new("a", 5), "it is a little late");
        assert_eq!(repeats.turn(20), [Again { line: 4, count: 1 }], "the clock was set back");
        assert!(repeats.is_new("a", 5));
    }

    #[test]
    fn few_events_are_remembered() {
        let mut repeats = Repeats::new(10);
        for event in 0..EVENTS_MAX * 2 + 10 {
            repeats.turn(0);
            assert!(repeats.is_new(&event.to_string(), 1));
        }
        assert!(repeats.seen.len() <= EVENTS_MAX);
    }
}
