//! What a partition does as a follower: it fetches from the leader, and appends the fetched
//! batches.

use super::Partition;
use super::shell::{Core, EpochsOf, compacted};
use crate::replication::work::Source;
use bytes::Bytes;
use flowstone_partition::{FetchError, FetchPosition, Fetched, Fetching, LeaderRange, Role};
use flowstone_runtime::{now, sleep, spawn, turn_began};
use flowstone_store::LogState;
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

/// The shortest pause before a new leader is asked again, if it does not know yet that it leads.
const NEW_LEADER_PAUSE: Duration = Duration::from_millis(20);

impl Partition {
    /// The log start offset, or zero while the log is being truncated. A truncation may lower the
    /// start, and the replica would keep the former value.
    pub(super) fn settled_log_start(&self) -> Offset {
        let is_cut = fetching(&self.shell.replica()) == Some(Fetching::Truncating);
        if is_cut { Offset::ZERO } else { self.log.log_start() }
    }

    /// What the next fetch asks the leader for. `None` if it must not include this partition.
    pub fn fetch_position(&self) -> Option<FetchPosition> {
        let start = self.settled_log_start(); // Retention may have moved it.
        self.shell.run(|replica, effects| {
            replica.log_start_raised(start.min(replica.high_watermark()), effects);
            replica.fetch_position()
        })
    }

    /// The leader has answered the fetch at `asked`. `stable` is its last stable offset, and `records` has the batches.
    pub fn fetched(&self, asked: &FetchPosition, answer: &Fetched, stable: Offset, records: Bytes) {
        if self.shell.holds_inputs() {
            return; // The answer is outdated.
        }
        let is_refused = self.shell.run_with(Some(records), |replica, effects| {
            let was_ready = fetching(replica) == Some(Fetching::Ready);
            replica.log_compacted(compacted(&self.log));
            replica.fetched(asked, answer, &EpochsOf(&self.log), turn_began(), effects);
            was_ready && matches!(fetching(replica), Some(Fetching::BackingOff { .. }))
        });
        if is_refused {
            self.shell
                .cannot_copy(format_args!("the response does not continue this log: {answer:?}"));
        } else if answer.diverging.is_none() && asked.leader_epoch == self.leader_epoch() {
            self.log.follow_stable(answer.log_start, stable, answer.high_watermark);
        }
        self.shell.set_alarm();
    }

    /// The fetch at `asked` failed.
    pub fn fetch_failed(&self, asked: &FetchPosition, error: FetchError) {
        if self.shell.holds_inputs() {
            return;
        }
        self.shell.run(|replica, effects| replica.fetch_failed(asked, error, now(), effects));
        self.shell.set_alarm();
    }

    /// The fetch at `asked` failed for a reason that an operator must know.
    pub fn cannot_copy(&self, asked: &FetchPosition, why: impl Display) {
        self.shell.cannot_copy(why);
        self.fetch_failed(asked, FetchError::Other);
    }

    /// The only fetcher that may fetch this replica.
    pub fn source(&self) -> Option<Source> {
        self.shell.source()
    }

    /// Makes the fetcher check this replica after a pause, unless the leader epoch has changed by
    /// then.
    pub fn fetch_after(&self, pause: Duration) {
        let shell = Rc::clone(&self.shell);
        let epoch = self.leader_epoch();
        spawn(async move {
            sleep(pause).await;
            shell.fetch_again(epoch);
        });
    }

    /// The leader does not know yet that it leads. It is asked again soon, for as long as `replica.fetch.backoff.ms`.
    pub fn not_led_yet(&self, asked: &FetchPosition) {
        let now = now();
        let (epoch, mut since) = self.refused.get();
        if epoch != asked.leader_epoch {
            since = now;
            self.refused.set((asked.leader_epoch, now));
        }
        if now.since(since) >= self.shell.replica().rules().fetch_backoff {
            return self.fetch_failed(asked, FetchError::Other);
        }
        // The pause grows, so that these fetches do not slow down a leader that has many logs to
        // open.
        self.fetch_after(NEW_LEADER_PAUSE.max(now.since(since) / 2));
    }

    /// The leader of `epoch` has reported where its log starts and ends.
    pub fn leader_range(&self, epoch: LeaderEpoch, range: LeaderRange) {
        if self.shell.holds_inputs() {
            return;
        }
        // A follower that waits for space has asked for this (`full_disks.rs`). The records below the start of a rewritten log
        // stay until their copies are here.
        let start = range.start.min(self.high_watermark());
        let may_delete = epoch == self.leader_epoch() && !self.shell.replica().rules().is_rewritten;
        if may_delete && matches!(self.log.state(), LogState::Full) && start > self.log.log_start()
        {
            self.shell.raise_log_start(start);
        }
        self.shell.run(|replica, effects| {
            replica.log_compacted(compacted(&self.log));
            replica.leader_range(epoch, range, effects);
        });
        self.shell.set_alarm();
    }

    /// The leader of `epoch` has reported its high watermark.
    pub fn leader_committed(&self, epoch: LeaderEpoch, high_watermark: Offset) {
        self.shell
            .tell(move |replica, effects| replica.leader_committed(epoch, high_watermark, effects));
    }

    /// The request for the range of the leader's log has failed.
    pub fn leader_range_failed(&self, epoch: LeaderEpoch) {
        let asked = {
            let replica = self.shell.replica();
            FetchPosition {
                leader: replica.current_leader().leader.unwrap_or(NodeId::NONE),
                leader_epoch: epoch,
                offset: replica.log().end,
                durable: replica.log().durable,
                last_fetched_epoch: None,
                log_start: replica.log().start,
                high_watermark: replica.high_watermark(),
            }
        };
        self.fetch_failed(&asked, FetchError::Other);
    }

    /// The leader according to the latest metadata.
    pub fn leader(&self) -> Option<NodeId> {
        self.shell.replica().current_leader().leader
    }

    /// Calls the replica because one of its deadlines has passed.
    pub fn tick(&self) {
        self.shell.tick();
    }

    /// How many records this follower is behind its leader. `None` if it is not a follower, or does
    /// not know.
    pub fn lag(&self) -> Option<u64> {
        self.shell.lag()
    }
}

/// The state of a follower towards its leader. `None` for other roles.
fn fetching(replica: &Core) -> Option<Fetching> {
    match replica.role() {
        Role::Follower(follower) => Some(follower.fetching()),
        Role::Leader(_) | Role::Offline(_) => None,
    }
}
