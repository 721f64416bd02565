//! The file `flowstone-remote-time`: what a replica has learned about its copies, so that it need not ask the store again.

use crate::error::RemoteError;
use crate::log::RemoteLog;
use flowstone_log::names::REMOTE_TIME;
use flowstone_store::Log;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};
use tracing::debug;

/// The records below an offset. The epoch of the last one tells whether the log still has that history.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Below(Offset, i32);

impl Below {
    fn of(log: &Log, end: Offset) -> Self {
        let LeaderEpoch(epoch) = log.epoch_of(end.plus(-1));
        Self(end, epoch)
    }

    /// Its end, if it has all records that the log has only in the store.
    fn end_in(self, log: &Log) -> Option<Offset> {
        let is_within = (log.local_start()..=log.log_end()).contains(&self.0);
        (is_within && self == Self::of(log, self.0)).then_some(self.0)
    }
}

/// What the file says.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Learned {
    /// No record among these has a timestamp above `largest`.
    dated: Below,
    largest: i64,
    /// The copies of these records were checked. Flowstone 0.3.0 skips these two words, and drops them when it writes.
    checked: Below,
}

impl Learned {
    fn encode(self) -> String {
        let Self { dated, largest, checked } = self;
        format!("0\n{} {} {largest} {} {}\n", dated.0, dated.1, checked.0, checked.1)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let line = str::from_utf8(bytes).ok()?.strip_prefix("0\n")?.strip_suffix('\n')?;
        let words: Vec<_> = line.split(' ').collect();
        let below = |at: usize| {
            Some(Below(Offset(words.get(at)?.parse().ok()?), words.get(at + 1)?.parse().ok()?))
        };
        let largest = words.get(2)?.parse().ok()?;
        Some(Self { dated: below(0)?, largest, checked: below(3).unwrap_or_default() })
    }
}

impl RemoteLog {
    /// The copies of the records below this offset were checked. It is at least the local start.
    pub(crate) async fn checked_end(&self) -> Result<Offset, RemoteError> {
        let log = self.log()?;
        let learned = self.learned().await?;
        Ok(learned.checked.end_in(&log).unwrap_or_else(|| log.local_start()))
    }

    /// Notes that offset. It counts also if the file cannot be written.
    pub(crate) async fn note_checked(&self, end: Offset) -> Result<(), RemoteError> {
        let checked =
            if end > Offset::ZERO { Below::of(&*self.log()?, end) } else { Below::default() };
        self.learn(|it| it.checked = checked).await
    }

    /// No record below the local start has a larger timestamp. `None` if only the store can tell.
    pub(crate) async fn remote_time_bound(&self) -> Option<Timestamp> {
        let log = self.log().ok()?;
        let learned = self.learned().await.ok()?;
        let stored = || learned.dated.end_in(&log).map(|_| Timestamp(learned.largest));
        if log.has_remote_part() { stored() } else { Some(Timestamp::NONE) }
    }

    /// Notes that no record below `end` has a larger timestamp.
    pub(crate) async fn note_largest_timestamp(&self, end: Offset, largest: Timestamp) {
        let Ok(dated) = self.log().map(|log| Below::of(&log, end)) else { return };
        if let Err(error) = self.learn(|it| (it.dated, it.largest) = (dated, largest.0)).await {
            debug!(%error, "after the next start, a search by time needs the store");
        }
    }

    async fn learned(&self) -> Result<Learned, RemoteError> {
        if self.learned.get().is_none() {
            let bytes = self.log()?.read_hint(REMOTE_TIME).await.unwrap_or_default();
            self.learned.update(|it| it.or(Some(Learned::decode(&bytes).unwrap_or_default())));
        }
        Ok(self.learned.get().unwrap_or_default())
    }

    async fn learn(&self, change: impl FnOnce(&mut Learned)) -> Result<(), RemoteError> {
        let _turn = self.files.acquire().await;
        let mut learned = self.learned().await?;
        change(&mut learned);
        if self.learned.replace(Some(learned)) != Some(learned) || self.is_learned_unstored.get() {
            self.is_learned_unstored.set(true);
            self.log()?.write_hint(REMOTE_TIME, learned.encode().into_bytes()).await?;
            self.is_learned_unstored.set(false);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_0_3_0_has_its_timestamp_and_no_checked_copy() {
        let dated = Learned { dated: Below(Offset(5), 2), largest: 77, ..Learned::default() };
        assert!(Learned::decode(b"0\n5 2 77\n") == Some(dated));
        let both = Learned { checked: Below(Offset(9), 3), ..dated };
        assert_eq!(both.encode(), "0\n5 2 77 9 3\n");
        assert!(Learned::decode(both.encode().as_bytes()) == Some(both));
    }
}
