//! Whether another broker is silent: something waits for it, and it neither fetches nor answers a request.
//!
//! A busy broker may be late with its fetches, but it still answers.

use super::timing::Check;
use flowstone_types::Instant;

/// What a leader has heard of another broker.
#[derive(Clone, Copy, Default, Debug)]
pub struct Silence {
    hearing: Hearing,
    /// Its last fetch or response.
    heard: Instant,
    /// The first check since then at which something has waited for it.
    awaited_since: Option<Instant>,
}

/// The result of a check.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Hearing {
    /// It was heard, or nothing waits for it.
    #[default]
    Fine,
    /// It is overdue. Send it a request.
    Overdue,
    /// It is silent. Keep sending it requests.
    Silent,
}

impl Silence {
    /// The broker has fetched or answered at this time.
    pub fn heard(&mut self, at: Instant) {
        if at > self.heard {
            self.heard = at;
            self.awaited_since = None;
            self.hearing = Hearing::Fine;
        }
    }

    /// The result of the last check, unless the broker was heard since.
    pub const fn hearing(&self) -> Hearing {
        self.hearing
    }

    /// Makes a check. A silent broker stays so until it is heard, so that the next partition need not wait for it again.
    pub fn check(&mut self, check: Check, is_awaited: bool) -> Hearing {
        let Check { now, is_late, patience, .. } = check;
        self.hearing = match (self.hearing, self.awaited_since) {
            (Hearing::Silent, _) => Hearing::Silent,
            (_, Some(since)) if is_awaited && !is_late && now.since(since) >= patience => {
                Hearing::Silent
            }
            (_, Some(_)) if is_awaited && !is_late => Hearing::Overdue,
            _ => {
                self.awaited_since = is_awaited.then_some(now);
                Hearing::Fine
            }
        };
        self.hearing
    }
}
