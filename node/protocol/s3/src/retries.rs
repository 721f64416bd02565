//! When a request is repeated. The pauses are those of the standard retry mode of AWS's SDKs.
//!
//! An outage needs no quota of retries: after one failed call, a shard makes no further calls until the store answers again.

use std::time::Duration;

const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The longest first pause after the server has asked to slow down.
const THROTTLED_PAUSE: Duration = Duration::from_secs(1);

/// How often a request is repeated.
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    /// The most attempts, with the first one.
    pub attempts: u32,
    /// The first pause is a random part of this time, which then doubles.
    pub first_pause: Duration,
}

impl Retries {
    /// The first pause after this response. `None` if a further attempt would end alike.
    pub(crate) fn first_pause_after(self, status: u16, code: &str) -> Option<Duration> {
        match (status, code) {
            (429, _) | (_, "SlowDown" | "Throttling" | "RequestLimitExceeded") => {
                Some(THROTTLED_PAUSE)
            }
            (408 | 409 | 500 | 502..=504, _)
            | (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => Some(self.first_pause),
            _ => None,
        }
    }

    /// The longest pause before the attempt that follows so many `failures`, if there is one.
    pub(crate) fn pause(self, failures: u32, first_pause: Duration) -> Option<Duration> {
        let pause = first_pause * 2_u32.saturating_pow(failures - 1);
        (failures < self.attempts).then_some(pause.min(PAUSE_MAX))
    }
}
