//! The file `flowstone-remote-time`: no remote record of the log is newer than its timestamp. So a search for a newer record
//! needs neither the store nor a whole history.

use flowstone_log::names::REMOTE_TIME;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};
use tracing::debug;

use crate::RemoteLog;

/// What the file says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TimeBound {
    /// It counts for the records below this offset.
    end: Offset,
    /// The epoch of the last of them. It tells whether the log still has that history.
    epoch: LeaderEpoch,
    largest: Timestamp,
}

impl TimeBound {
    fn encode(self) -> String {
        format!("0\n{} {} {}\n", self.end, self.epoch, self.largest.0)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut words =
            str::from_utf8(bytes).ok()?.strip_prefix("0\n")?.strip_suffix('\n')?.split(' ');
        Some(Self {
            end: Offset(words.next()?.parse().ok()?),
            epoch: LeaderEpoch(words.next()?.parse().ok()?),
            largest: Timestamp(words.next()?.parse().ok()?),
        })
    }
}

impl RemoteLog {
    /// No record below the local start has a larger timestamp. `None` if only the store can tell.
    pub(crate) async fn remote_time_bound(&self) -> Option<Timestamp> {
        let log = self.log().ok()?;
        if !log.has_remote_part() {
            return Some(Timestamp::NONE);
        }
        if self.time_bound.get().is_none() {
            let stored = TimeBound::decode(&log.read_hint(REMOTE_TIME).await?);
            self.time_bound.update(|it| it.or(stored));
        }
        let bound = self.time_bound.get()?;
        let is_valid = (log.local_start()..=log.log_end()).contains(&bound.end)
            && log.epoch_of(bound.end.plus(-1)) == bound.epoch;
        is_valid.then_some(bound.largest)
    }

    /// Notes that no record below `end` has a larger timestamp.
    pub(crate) async fn note_largest_timestamp(&self, end: Offset, largest: Timestamp) {
        let Ok(log) = self.log() else { return };
        let bound = TimeBound { end, epoch: log.epoch_of(end.plus(-1)), largest };
        if self.time_bound.replace(Some(bound)) != Some(bound)
            && let Err(error) = log.write_hint(REMOTE_TIME, bound.encode().into_bytes()).await
        {
            debug!(%error, "after the next start, a search by time needs the store");
        }
    }
}
