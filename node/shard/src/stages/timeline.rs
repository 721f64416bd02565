//! Follows one request through its stages, and keeps its longest wait.

use super::names::{Stage, Timed};
use flowstone_replicas::causes::Cause;
use flowstone_replicas::fetch::partition_read::ReadResult;
use flowstone_replicas::partition::CommitWait;
use flowstone_runtime::turn_began;
use flowstone_types::Instant;

/// The index of a topic in a request, and of a partition within it. A fetch numbers all its partitions as those of topic 0.
pub type Position = (usize, usize);

/// One wait of a request.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub stage: Stage,
    pub cause: Cause,
    pub nanos: u64,
}

/// The time of one request until its response is ready. Each nanosecond belongs to one stage.
pub struct Timeline {
    /// For each stage before the send.
    nanos: [u64; Stage::ResponseSend as usize],
    /// The time up to here is counted.
    counted_to: Instant,
    longest: Wait,
    /// When the longest wait ended, if this shard has yet to check it for a stall of its own.
    longest_ended: Option<Instant>,
    /// The partition of the longest wait.
    position: Option<Position>,
}

impl Timeline {
    /// A request that has waited `queued_nanos` for `shard`, and whose handler started at `began`.
    #[inline]
    pub fn new(shard: usize, queued_nanos: u64, began: Instant) -> Self {
        let cause = Cause::Shard(shard as u16);
        Self {
            nanos: [queued_nanos, 0, 0, 0],
            counted_to: began,
            longest: Wait { stage: Stage::RequestQueue, cause, nanos: queued_nanos },
            longest_ended: None,
            position: None,
        }
    }

    /// Notes that the request has waited from the last call until now.
    #[inline]
    pub fn waited(&mut self, stage: Stage, cause: Cause, position: Option<Position>) {
        let now = turn_began();
        let nanos = self.count(stage, now);
        self.compare(Wait { stage, cause, nanos }, position, Some(now));
    }

    /// Notes that the batch at `position` was acknowledged last, by shard `owner`.
    #[inline]
    pub fn committed(&mut self, owner: usize, position: Position, wait: CommitWait) {
        let cause = Cause::Shard(owner as u16);
        let nanos = self.count(Stage::Local, wait.began);
        self.compare(Wait { stage: Stage::Local, cause, nanos }, Some(position), None);
        let local = self.count(Stage::Local, wait.durable);
        let remote = self.count(Stage::Remote, wait.ended);
        let stage = if remote > local { Stage::Remote } else { Stage::Local };
        let longer = Wait { stage, cause: wait.cause, nanos: local.max(remote) };
        self.compare(longer, Some(position), None);
    }

    /// The same as [`Timeline::new`] for a fetch that has got these `reads` by now, and has waited `waited_nanos` for records.
    /// `awaited` is the cause of its longest wait for memory or for another shard.
    #[inline]
    pub fn of_fetch(
        shard: usize,
        queued_nanos: u64,
        began: Instant,
        waited_nanos: u64,
        reads: &[ReadResult],
        awaited: Option<Cause>,
    ) -> Self {
        let mut timeline = Self::new(shard, queued_nanos, began);
        let now = turn_began();
        timeline.count(Stage::Remote, Instant(began.0 + waited_nanos));
        let nanos = timeline.count(Stage::Local, now);
        if nanos > 0 {
            timeline.has_read(nanos, reads, awaited.unwrap_or(Cause::Shard(shard as u16)), now);
        }
        timeline
    }

    /// Notes that the rounds of a fetch have taken `nanos`. `cause` is blamed if the waits of the
    /// reads explain less than half of that time.
    fn has_read(&mut self, nanos: u64, reads: &[ReadResult], cause: Cause, now: Instant) {
        let results = reads.iter().enumerate();
        let waits = results.filter_map(|(at, it)| Some((it.as_ref().ok()?.wait?, at)));
        let read_nanos: u64 = waits.clone().map(|((nanos, _), _)| nanos).sum();
        if let Some(((_, cause), at)) = waits.max().filter(|_| read_nanos * 2 >= nanos) {
            self.compare(Wait { stage: Stage::Local, cause, nanos }, Some((0, at)), None);
        } else {
            self.compare(Wait { stage: Stage::Local, cause, nanos }, None, Some(now));
        }
    }

    /// The nanoseconds of each stage before the send.
    #[inline]
    pub(super) fn stages(&self) -> impl Iterator<Item = (Stage, u64)> {
        Stage::ALL.into_iter().zip(self.nanos)
    }

    /// The longest wait, and its partition.
    #[cold]
    pub(super) fn longest(&self) -> (Wait, Option<Position>) {
        let mut wait = self.longest;
        if let Some(ended) = self.longest_ended {
            wait.cause = wait.cause.unless_stalled(Instant(ended.0 - wait.nanos), ended);
        }
        (wait, self.position)
    }

    /// The request's time, without a fetch's wait for records. The fetch's sender has asked for
    /// that wait.
    #[inline]
    pub(super) fn unwanted_nanos(&self, timed: Timed) -> u64 {
        let wanted = if timed == Timed::Produce { 0 } else { self.nanos[Stage::Remote as usize] };
        self.nanos.iter().sum::<u64>() - wanted
    }

    /// Adds the time up to `until` to a stage, and returns it. The cached clock of another shard may be behind.
    #[inline]
    fn count(&mut self, stage: Stage, until: Instant) -> u64 {
        let nanos = until.0.saturating_sub(self.counted_to.0);
        self.counted_to.0 += nanos;
        self.nanos[stage as usize] += nanos;
        nanos
    }

    #[inline]
    fn compare(&mut self, wait: Wait, position: Option<Position>, ended: Option<Instant>) {
        if wait.nanos > self.longest.nanos {
            self.longest = wait;
            self.position = position;
            self.longest_ended = ended;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::NodeId;

    /// A produce that is read at 100 on shard 0, and whose batch goes to shard 1.
    fn produce(queued: u64, times: [u64; 3], cause: Cause) -> ([u64; 4], Stage, Cause) {
        let mut timeline = Timeline::new(0, queued, Instant(100));
        let [began, durable, ended] = times.map(Instant);
        timeline.committed(1, (0, 0), CommitWait { began, durable, ended, cause });
        (timeline.nanos, timeline.longest.stage, timeline.longest.cause)
    }

    #[test]
    fn the_longest_wait_names_the_cause() {
        let disk = Cause::Write(0);
        let follower = Cause::Follower(Some(NodeId(5)));
        assert_eq!(produce(0, [99, 150, 160], disk), ([0, 50, 10, 0], Stage::Local, disk));
        assert_eq!(
            produce(0, [101, 110, 160], follower),
            ([0, 10, 50, 0], Stage::Remote, follower)
        );
        assert_eq!(
            produce(0, [190, 195, 196], disk),
            ([0, 95, 1, 0], Stage::Local, Cause::Shard(1))
        );
        assert_eq!(
            produce(70, [100, 150, 160], disk),
            ([70, 50, 10, 0], Stage::RequestQueue, Cause::Shard(0))
        );
    }

    #[test]
    fn only_a_produce_is_slow_for_its_remote_stage() {
        let timeline = Timeline { nanos: [1, 2, 400, 8], ..Timeline::new(0, 0, Instant(0)) };
        assert_eq!(Timed::ALL.map(|it| timeline.unwanted_nanos(it)), [411, 11, 11]);
    }
}
