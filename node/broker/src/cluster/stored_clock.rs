//! The content of the file `flowstone-clock`: the time that a node has believed last, and how long a jump has lasted.
//!
//! A node whose runs are all short would otherwise never believe its clock again. Only running time counts, because a stopped
//! node may keep a wrong clock for any time. This file reads no clock.

use flowstone_runtime::{JUMP_LASTS, JUMP_MS_MIN};
use flowstone_types::Timestamp;
use std::time::Duration;

/// What the next start knows about the time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredClock {
    /// The time by which ages were judged.
    pub believed: Timestamp,
    jump: Option<Jump>,
}

/// A wall clock that was not believed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Jump {
    /// The wall clock when the jump was first seen.
    seen: Timestamp,
    /// How long the node has run since then.
    lasted: Duration,
}

impl StoredClock {
    /// For a node without the file.
    pub const fn new(believed: Timestamp) -> Self {
        Self { believed, jump: None }
    }

    /// Believes a jump that has lasted, unless the `wall` clock of this start shows that it was corrected.
    pub fn at_start(self, wall: Timestamp) -> Self {
        let lasting = self.jump.filter(|it| it.lasted >= JUMP_LASTS && it.seen <= wall);
        lasting.map_or(self, |it| Self::new(it.seen))
    }

    /// Takes the clocks after the node has run for `elapsed` since the last call.
    pub fn advance(self, believed: Timestamp, wall: Timestamp, elapsed: Duration) -> Self {
        let jump = match self.jump {
            _ if wall.0.saturating_sub(believed.0) <= JUMP_MS_MIN => None,
            Some(Jump { seen, lasted }) if seen <= wall => {
                Some(Jump { seen, lasted: lasted.saturating_add(elapsed) })
            }
            Some(_) | None => Some(Jump { seen: wall, lasted: Duration::ZERO }),
        };
        Self { believed, jump }
    }

    /// Another node's clock is earlier. A jump has to last anew.
    pub const fn contradicted(self) -> Self {
        Self::new(self.believed)
    }

    /// One line of milliseconds: the believed time, and for a jump also its first time and its duration.
    pub fn encode(self) -> String {
        let believed = self.believed.0;
        match self.jump {
            None => format!("{believed}\n"),
            Some(Jump { seen, lasted }) => {
                format!("{believed} {} {}\n", seen.0, lasted.as_millis())
            }
        }
    }

    /// `None` if the text is damaged.
    pub fn decode(text: &str) -> Option<Self> {
        let time = |word: &str| word.parse().ok().map(Timestamp);
        match text.strip_suffix('\n')?.split(' ').collect::<Vec<_>>()[..] {
            [believed] => Some(Self::new(time(believed)?)),
            [believed, seen, lasted_ms] => {
                let lasted = Duration::from_millis(lasted_ms.parse().ok()?);
                let jump = Some(Jump { seen: time(seen)?, lasted });
                Some(Self { believed: time(believed)?, jump })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn day(number: i64) -> Timestamp {
        Timestamp(number * 86_400_000)
    }

    /// The file after runs of 25 minutes on these days. The run before them was on day 0.
    fn after_runs(days: &[i64]) -> StoredClock {
        days.iter().fold(StoredClock::new(day(0)), |stored, number| {
            let wall = day(*number);
            let stored = stored.at_start(wall);
            let stored = stored.advance(stored.believed, wall, Duration::ZERO);
            let stored = stored.advance(stored.believed, wall, Duration::from_mins(25));
            StoredClock::decode(&stored.encode()).unwrap()
        })
    }

    #[test]
    fn short_runs_add_up_until_the_first_jump_is_believed() {
        assert_eq!(after_runs(&[30, 32]).at_start(day(34)).believed, day(0));
        assert_eq!(after_runs(&[30, 32, 34]).at_start(day(900)).believed, day(30));
    }

    #[test]
    fn a_jump_that_is_corrected_or_contradicted_has_to_last_anew() {
        let lasting = after_runs(&[30, 30, 30]);
        assert_eq!(lasting.at_start(day(5)).believed, day(0));
        assert_eq!(lasting.contradicted().at_start(day(30)).believed, day(0));
        assert_eq!(after_runs(&[30, 30, 5]).at_start(day(30)).believed, day(0));
    }

    #[test]
    fn only_a_whole_line_is_read() {
        assert_eq!(after_runs(&[1]).encode(), "0 86400000 1500000\n");
        for wrong in ["", "7", "7 8\n", "7 8 -9\n", "x\n"] {
            assert_eq!(StoredClock::decode(wrong), None, "{wrong:?}");
        }
    }
}
