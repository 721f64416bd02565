//! Which tasks of one log exclude each other.
//!
//! A task asks for an activity, waits until it may begin, and ends it. A new kind of task needs a
//! variant and its rows in `CONFLICTS`. If a task runs one activity inside another, that nesting
//! must be added to the test for deadlocks.

use Activity::{
    Allocate, Close, Commit, Exclusive, Flush, Move, Pass, PassStep, Read, Repair, Retention,
    Store, Suspend, Swap, Tombstones, Write,
};

/// What a task does with a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Activity {
    /// Makes waiting batches durable. Group commits that overlap share one such activity.
    Commit,
    /// Changes the size of the active segment's file, or ends that segment.
    Allocate,
    /// Writes to the active segment.
    Write,
    /// Flushes segments, or changes the file that records that some segments are not flushed.
    Flush,
    /// Stores the indexes and the producer snapshot of sealed segments.
    Store,
    /// Writes the files that record the log's removed tombstones, and its segments that are only in
    /// tiered storage.
    Tombstones,
    /// Reads files, and rebuilds damaged indexes.
    Read,
    /// Chooses or removes expired segments.
    Retention,
    /// Compacts the log. The pass gives up once `may_begin` is false for it.
    Pass,
    /// Repairs a damaged segment. The repair gives up once `may_begin` is false for it.
    Repair,
    /// Stores one result of a compaction pass or of a repair.
    PassStep,
    /// Replaces old segments with cleaned ones, or overwrites damaged bytes.
    Swap,
    /// Copies the log to another log directory.
    Move,
    /// Holds back new work during a truncation, the final switch to another log directory, or
    /// closing. Earlier batches are still written.
    Suspend,
    /// Cuts, replaces or gives up the files of a suspended log.
    Exclusive,
    /// Closes the log.
    Close,
}

const COUNT: usize = Close as usize + 1;

/// The two activities of a row never run at once. The right activity has priority: while it waits,
/// the left activity does not begin. Each row's comment gives the reason for the conflict.
const CONFLICTS: &[(Activity, Activity)] = &[
    (Commit, Commit),     // Batches are built and acknowledged in the order of the log.
    (Allocate, Allocate), // A late allocation would add zeros to a sealed segment.
    (Write, Write),       // Two writes may share a page.
    (Flush, Flush),       // Of two flushes, the kernel reports an error to only one (fsyncgate).
    (Store, Store),       // A producer snapshot proves that all earlier segments are stored.
    (Tombstones, Tombstones), // Both write the same temporary file.
    (Suspend, Suspend),   // Each plans with segments that the other changes.
    (Commit, Suspend),    // A commit would give the journal batches for files that change.
    (Retention, Suspend), // A name could belong to another segment or topic by then.
    (PassStep, Suspend),  // The pass has checked that its records are still there.
    (Allocate, Exclusive), // A late allocation would count for another file.
    (Write, Exclusive),   // A late write would reach a file that was cut, copied or renamed.
    (Flush, Exclusive),   // A late flush would set a wrong recovery point.
    (Store, Exclusive),   // Late indexes would describe other batches.
    (Tombstones, Exclusive), // A late file would be missing in the copy of a move.
    (Read, Exclusive),    // A reader relies on positions in the files.
    (Read, Swap),         // A cleaned segment has other positions.
    (Retention, Swap),    // Both remove segments.
    (Pass, Move),         // A move skips files that it has copied, and compaction replaces them.
    (Close, Pass),        // The directory may belong to the next topic of this name afterwards.
    (Pass, Repair),       // Both replace segments, with the same temporary files.
    (Repair, Move),       // A copy would keep the damaged bytes.
    (Close, Repair),      // As for a pass.
    (Close, Move),        // A move removes its future directory first.
];

/// For each activity, the bits of [`Activities::present`] that block it.
const BLOCKERS: [u32; COUNT] = {
    let mut blockers = [0; COUNT];
    let mut row = 0;
    while row < CONFLICTS.len() {
        let (left, right) = (CONFLICTS[row].0 as usize, CONFLICTS[row].1 as usize);
        blockers[right] |= 1 << left;
        if left != right {
            blockers[left] |= (1 << right) | (1 << (COUNT + right));
        }
        row += 1;
    }
    blockers
};

/// The activities of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Activities {
    /// The first half counts the tasks that run each activity. The second half counts the tasks
    /// that wait for each.
    counts: [u32; 2 * COUNT],
    /// One bit for each count that is not zero.
    present: u32,
}

impl Activities {
    /// Whether no conflicting activity runs, or waits with priority.
    #[inline]
    pub fn may_begin(&self, activity: Activity) -> bool {
        self.present & BLOCKERS[activity as usize] == 0
    }

    /// Whether a task runs this activity, or waits for it.
    #[inline]
    pub const fn has(&self, activity: Activity) -> bool {
        self.counts[activity as usize] + self.counts[COUNT + activity as usize] > 0
    }

    /// Notes that a task begins to wait for this activity.
    pub fn ask(&mut self, activity: Activity) {
        self.count(COUNT + activity as usize, 1);
    }

    /// Notes that a task no longer waits for this activity.
    pub fn withdraw(&mut self, activity: Activity) {
        self.count(COUNT + activity as usize, -1);
    }

    /// Notes that a task begins this activity.
    #[inline]
    pub fn begin(&mut self, activity: Activity) {
        assert!(self.may_begin(activity), "{activity:?} conflicts with {self:?}");
        self.count(activity as usize, 1);
    }

    /// Notes that a task has finished this activity.
    #[inline]
    pub fn end(&mut self, activity: Activity) {
        self.count(activity as usize, -1);
    }

    #[inline]
    fn count(&mut self, at: usize, change: i32) {
        self.counts[at] = self.counts[at].checked_add_signed(change).expect("it has begun");
        self.present = (self.present & !(1 << at)) | (u32::from(self.counts[at] > 0) << at);
    }
}

#[cfg(test)]
mod tests;
