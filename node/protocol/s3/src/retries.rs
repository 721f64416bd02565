//! When a request is repeated. The figures are those of the standard retry mode of AWS's SDKs.

use std::cell::Cell;
use std::time::Duration;

const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The longest first pause after the server has asked to slow down.
const THROTTLED_PAUSE: Duration = Duration::from_secs(1);
/// Retries spend tokens, and successes return them. So an outage does not multiply the load on the server.
const TOKENS: u32 = 500;

/// How often a request is repeated.
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    /// The most attempts, with the first one.
    pub attempts: u32,
    /// The first pause is a random part of this time, which then doubles.
    pub first_pause: Duration,
    /// Whether retries cease while most requests fail.
    pub has_quota: bool,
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

/// The attempts of one action.
pub(crate) struct Attempts<'a> {
    retries: Retries,
    /// Of all actions.
    tokens_spent: &'a Cell<u32>,
    failures: u32,
    /// The tokens that a success returns.
    refund: u32,
}

impl<'a> Attempts<'a> {
    pub fn new(retries: Retries, tokens_spent: &'a Cell<u32>) -> Self {
        Self { retries, tokens_spent, failures: 0, refund: 1 }
    }

    pub fn succeeded(&self) {
        self.tokens_spent.update(|spent| spent.saturating_sub(self.refund));
    }

    /// The longest pause before the next attempt, if there is one.
    pub fn failed(&mut self, failure: Failure) -> Option<Duration> {
        let (first_pause, tokens) = match failure {
            Failure::Transient => (self.retries.first_pause, 14),
            Failure::Throttled => (THROTTLED_PAUSE, 5),
        };
        self.failures += 1;
        let spent = if self.retries.has_quota { self.tokens_spent.get() + tokens } else { 0 };
        if self.failures >= self.retries.attempts || spent > TOKENS {
            return None;
        }
        if self.retries.has_quota {
            self.tokens_spent.set(spent);
            self.refund = tokens;
        }
        Some(PAUSE_MAX.min(first_pause * 2_u32.saturating_pow(self.failures - 1)))
    }
}
