//! Decides how large the journal of a shard gets.
//!
//! A journal is filled with zeros once. Reusing half of it costs one flush for each log in it. So
//! the journal doubles until those flushes are rare, and no further.

use core::time::Duration;

use flowstone_types::Instant;

use super::FRAME_ALIGN_BYTES;

const FIRST_FILE_BYTES: u64 = 1 << 20;
const SHARD_BYTES_MIN: u64 = 4 << 20;
/// A larger journal would only make the replay after a crash longer.
const SHARD_BYTES_MAX: u64 = 256 << 20;
/// The journal's size for each log. At this size, a log needs one flush for 128 of the smallest
/// commits.
const LOG_BYTES: u64 = 1 << 20;
/// Half of the journal must hold the frames that arrive in this time.
const HALF_LASTS: Duration = Duration::from_secs(1);
/// The journals take at most the volume's size divided by this number, or `SMALL_VOLUME_BYTES` if
/// that is more.
const VOLUME_SHARE: u64 = 20;
const SMALL_VOLUME_BYTES: u64 = 64 << 20;

/// The load of one journal.
#[derive(Clone, Default, Debug)]
pub struct Demand {
    window_ends: Instant,
    window_bytes: u64,
    peak_bytes: u64,
}

impl Demand {
    /// Counts the frames of a commit, even if they do not fit.
    pub fn add(&mut self, bytes: u64, now: Instant) {
        if now >= self.window_ends {
            self.window_ends = now.after(HALF_LASTS);
            self.window_bytes = 0;
        }
        self.window_bytes += bytes;
        self.peak_bytes = self.peak_bytes.max(self.window_bytes);
    }

    /// The size that the journal should have, with this many logs in it.
    pub fn bytes(&self, logs: usize) -> u64 {
        (logs as u64 * LOG_BYTES).max(2 * self.peak_bytes).clamp(SHARD_BYTES_MIN, SHARD_BYTES_MAX)
    }
}

/// The space for the journals of one log directory. Half of it is divided evenly among the shards,
/// so a shard that gets its load late has a journal too. All shards share the other half.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    own_bytes: u64,
    common_bytes: u64,
}

impl Limits {
    /// For `flowstone.journal.bytes`, on a volume of this size.
    pub fn new(journal_bytes: u64, volume_bytes: u64, shards: usize) -> Self {
        let half = journal_bytes.min((volume_bytes / VOLUME_SHARE).max(SMALL_VOLUME_BYTES)) / 2;
        Self { own_bytes: half / shards as u64, common_bytes: half }
    }

    /// The size of the next file of a journal that has `bytes`, if it may grow. `others` are the sizes of the other journals.
    pub fn next_file(self, bytes: u64, others: impl Iterator<Item = u64>) -> Option<u64> {
        let taken: u64 = others.map(|other| other.saturating_sub(self.own_bytes)).sum();
        let most = (self.own_bytes + self.common_bytes.saturating_sub(taken)).min(SHARD_BYTES_MAX);
        // Files are reused whole, so a journal needs several.
        let file = bytes.max(FIRST_FILE_BYTES).min(most / 4).min(most.saturating_sub(bytes));
        let pages = file / FRAME_ALIGN_BYTES as u64;
        (pages > 1).then_some(pages * FRAME_ALIGN_BYTES as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The sizes in MiB of journals that grow as far as they may, one after the other.
    fn grown(journal_bytes: u64, volume_bytes: u64, shards: usize) -> Vec<u64> {
        let limits = Limits::new(journal_bytes, volume_bytes, shards);
        let mut all = Vec::new();
        for _ in 0..shards {
            let mut bytes = 0;
            while let Some(file) = limits.next_file(bytes, all.iter().copied()) {
                bytes += file;
            }
            all.push(bytes);
        }
        assert!(all.iter().sum::<u64>() <= journal_bytes);
        all.iter().map(|bytes| bytes / MIB).collect()
    }

    #[test]
    fn busy_shards_take_the_common_space_and_leave_some_for_each_other_shard() {
        let all = grown(2048 * MIB, 1 << 40, 64);
        assert_eq!((&all[..6], all[63]), (&[256, 256, 256, 256, 80, 16][..], 16));
        assert_eq!(grown(2048 * MIB, 2000 * MIB, 2), [75, 25]);
        assert_eq!(grown(MIB, 1 << 40, 1), [1]);
        assert_eq!(grown(100, 1 << 40, 1), [0]);
    }

    #[test]
    fn the_size_follows_the_logs_and_the_highest_rate() {
        let mut demand = Demand::default();
        assert_eq!([1, 100, 10_000].map(|logs| demand.bytes(logs) / MIB), [4, 100, 256]);
        for second in [0, 1, 1, 1, 2, 3] {
            demand.add(5 * MIB, Instant(0).after(Duration::from_secs(second)));
        }
        assert_eq!(demand.bytes(1), 30 * MIB);
    }
}
