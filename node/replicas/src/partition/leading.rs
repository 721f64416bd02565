//! What a leader does for its followers, and with the controller.

use super::Partition;
use super::shell::{Core, EpochsOf};
use crate::wakes::Wake;
use flowstone_base::refusal::Refusal;
use flowstone_partition::{
    AlterPartitionError, Altered, ChangeId, FollowerAnswer, FollowerFetch, On, Refused, Role,
    WaitKey,
};
use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, turn_began};
use flowstone_types::{Instant, NodeId, Offset};
use flowstone_wire::ErrorCode;
use std::cmp::Ordering;
use std::rc::Rc;

impl Partition {
    /// Answers a follower's fetch: what it may read, or where its log diverges from this one. If the fetch has just
    /// arrived (`is_new`), its position counts as what the follower has.
    pub fn follower_reads(
        &self,
        fetch: &FollowerFetch,
        is_new: bool,
    ) -> Result<FollowerAnswer, Refusal> {
        let epochs = EpochsOf(&self.log);
        if !is_new {
            return self.ask(|replica, _| replica.follower_reads(fetch, &epochs));
        }
        let now = turn_began();
        let answer =
            self.ask(|replica, effects| replica.follower_fetched(fetch, &epochs, now, effects));
        self.follower_has_moved();
        answer
    }

    /// Notes a follower's acknowledgement of records. Returns whether its fetch must read this
    /// partition, because the leader has news or a question for the follower.
    pub fn follower_flushed(&self, fetch: &FollowerFetch) -> bool {
        let epochs = EpochsOf(&self.log);
        let now = turn_began();
        let answer =
            self.ask(|replica, effects| replica.follower_flushed(fetch, &epochs, now, effects));
        self.follower_has_moved();
        match answer {
            Ok(FollowerAnswer::Next(next)) if !next.has_news => {
                fetch.durable == fetch.offset && !self.replica().follower_is_settled(fetch.node)
            }
            Ok(_) | Err(_) => true,
        }
    }

    fn follower_has_moved(&self) {
        self.shell.replication.borrow_mut().fetched(&self.replica());
        self.shell.set_alarm(); // The follower may have fewer records than before.
    }

    /// The in-sync followers that have not fetched from this leader yet.
    pub fn unheard(&self) -> Vec<NodeId> {
        match self.shell.replica().role() {
            Role::Leader(leader) => leader.unheard().collect(),
            Role::Follower(_) | Role::Offline(_) => Vec::new(),
        }
    }

    /// The controller has answered a change of the ISR. Returns whether the ISR has more or fewer members now.
    pub fn isr_answered(
        &self,
        id: ChangeId,
        answer: Result<Altered, AlterPartitionError>,
    ) -> Ordering {
        if self.shell.holds_inputs() {
            return Ordering::Equal; // It no longer leads.
        }
        let before = self.isr_len();
        self.shell.run(|replica, effects| {
            replica.alter_partition_answered(id, answer, now(), effects);
        });
        self.shell.set_alarm();
        self.isr_len().cmp(&before)
    }

    /// How many replicas are in sync. 0 unless this one leads.
    pub(crate) fn isr_len(&self) -> usize {
        match self.shell.replica().role() {
            Role::Leader(leader) => leader.isr().committed().len(),
            Role::Follower(_) | Role::Offline(_) => 0,
        }
    }

    /// Deletes the records before an offset, or all committed records if it is `None`. Returns the low watermark once all
    /// live replicas have deleted them. They have until `until`.
    pub async fn delete_records(
        &self,
        before: Option<Offset>,
        until: Instant,
    ) -> Result<Offset, Refusal> {
        self.check_epoch(None, true)?;
        if !self.log.config().delete && self.log.config().compaction.is_some() {
            let text = "records of a topic with cleanup.policy=compact cannot be deleted";
            return Err(Refusal::new(ErrorCode::PolicyViolation, text));
        }
        let start = self.ask(|replica, effects| replica.delete_records(before, effects))?;
        self.log.advance_log_start(start).await?;
        let low = |replica: &Core| Ok(replica.low_watermark()?.filter(|low| *low >= start));
        self.wait_for(On::LowWatermark, until, low).await
    }

    /// Returns once the in-sync replicas have confirmed that this broker leads now. They have until `until`.
    pub async fn confirm_leadership(&self, until: Instant) -> Result<(), Refusal> {
        self.check_epoch(None, true)?;
        let asked = self.ask(Core::ask_followers)?;
        let confirmed = |replica: &Core| Ok(replica.is_confirmed(asked)?.then_some(()));
        self.wait_for(On::Confirmation, until, confirmed).await?;
        Ok(self.shell.may_trust_confirmation()?)
    }

    /// Asks the replica after each change of `on`, until there is an answer.
    pub(super) async fn wait_for<T>(
        &self,
        on: On,
        until: Instant,
        answer: impl Fn(&Core) -> Result<Option<T>, Refused>,
    ) -> Result<T, Refusal> {
        let change = Rc::new(Notify::new());
        loop {
            let next = change.notified();
            if let Some(answer) = self.ask(|replica, _| answer(replica))? {
                return Ok(answer);
            }
            let key = self.await_change(on, Rc::clone(&change) as Wake);
            let _registered = key.map(|key| RegisteredWait { partition: self, key });
            if deadline(until, next).await.is_none() {
                return Err(ErrorCode::RequestTimedOut.into());
            }
        }
    }
}

/// The partition forgets a wait when this is dropped, even if the waiting future is cancelled.
struct RegisteredWait<'a> {
    partition: &'a Partition,
    key: WaitKey,
}

impl Drop for RegisteredWait<'_> {
    fn drop(&mut self) {
        self.partition.forget(self.key);
    }
}
