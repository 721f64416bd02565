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
    /// The longest pause before the attempt that follows so many `failures`, if there is one.
    pub(crate) fn pause(self, failures: u32, last: Failure) -> Option<Duration> {
        let first_pause = match last {
            Failure::Transient => self.first_pause,
            Failure::Throttled => THROTTLED_PAUSE,
        };
        let pause = first_pause * 2_u32.saturating_pow(failures - 1);
        (failures < self.attempts).then_some(pause.min(PAUSE_MAX))
    }
}

/// A failure that may pass.
#[derive(Clone, Copy)]
pub(crate) enum Failure {
    Transient,
    Throttled,
}

impl Failure {
    pub fn of(status: u16, code: &str) -> Option<Self> {
        match (status, code) {
            (429, _) | (_, "SlowDown" | "Throttling" | "RequestLimitExceeded") => {
                Some(Self::Throttled)
            }
            (408 | 409 | 500 | 502..=504, _)
            | (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => Some(Self::Transient),
            _ => None,
        }
    }
}
