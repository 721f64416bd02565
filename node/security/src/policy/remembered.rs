//! The answers of the policy that a connection has. They stay the same while a request is handled.

use flowstone_access::Answers;
use flowstone_types::Instant;
use std::time::Duration;

/// A request that begins later than this after the first answer asks the shard's cache again.
const LIFE: Duration = Duration::from_secs(1);
/// If the answers take more memory, none are kept for the next request. That is enough for some 4,000 topics.
const BYTES_MAX: usize = 320 << 10;

/// The answers that a connection has.
#[derive(Default)]
pub struct Remembered {
    /// The answers.
    pub answers: Answers,
    /// A hash of what the policy is told about the client. It is made on first use.
    pub subject: Option<[u8; 32]>,
    /// How often the answers were forgotten.
    pub generation: u64,
    until: Instant,
}

impl Remembered {
    /// A request begins.
    pub fn begin(&mut self, now: Instant) {
        if now >= self.until {
            self.forget();
            self.until = now.after(LIFE);
        }
    }

    /// A request ends. Frees the answers if they are large.
    pub fn trim(&mut self) {
        if self.answers.bytes() > BYTES_MAX {
            self.forget();
        }
    }

    /// The client has other claims.
    pub fn outdate(&mut self) {
        self.subject = None;
        self.forget();
    }

    fn forget(&mut self) {
        self.answers = Answers::default();
        self.generation += 1;
    }
}
