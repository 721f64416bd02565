//! Connects a partition with tiered storage (KIP-405).

use super::Partition;
use flowstone_base::refusal::Refusal;
use flowstone_base::settings::TopicSettings;
use flowstone_log::{ProducerState, RemotePart};
use flowstone_partition::{Acks, Role};
use flowstone_remote::{Answers, Leadership, Peers, Question, RemoteLog, Tier};
use flowstone_runtime::local::Receiver;
use flowstone_runtime::{spawn, wall_clock};
use flowstone_store::Log;
use flowstone_types::{Instant, LeaderEpoch, Offset};
use std::fmt::Display;
use std::pin::Pin;
use std::rc::Rc;

impl Partition {
    /// The partition's remote segments, if it is or was tiered.
    #[inline]
    pub fn remote(&self) -> Option<Rc<RemoteLog>> {
        self.shell.remote.get().cloned()
    }

    /// Whether only tiered storage has this offset of the log.
    #[inline]
    pub fn has_moved(&self, offset: Offset) -> bool {
        self.shell.remote.get().is_some() && offset < self.log.local_start()
    }

    /// Whether tiered storage lets this leader append. `retries` is false for a producer with
    /// `acks=0`.
    #[inline]
    pub(super) fn admit(&self, retries: bool) -> Result<(), Refusal> {
        self.shell.remote.get().map_or(Ok(()), |remote| remote.admit(retries))
    }

    /// Whether this leader is comparing its log with tiered storage. The log may be about to
    /// continue after the tiered records, so its end offset means nothing yet.
    pub(super) fn is_comparing(&self) -> bool {
        self.shell.remote.get().is_some_and(|remote| remote.is_comparing())
    }

    /// Applies the topic's settings for tiered storage. Remote records stay readable if the config is only missing, as it may be
    /// after a repair of the metadata.
    pub fn follow_tiering(self: &Rc<Self>, tier: Option<&Rc<Tier>>, settings: &TopicSettings) {
        let has_remote_part = self.log.has_remote_part();
        match tier {
            Some(tier)
                if settings.tiering.is_some() || settings.deletes_on_disable || has_remote_part =>
            {
                let replica = Rc::downgrade(self);
                self.shell.remote.get_or_init(|| RemoteLog::start(tier, &self.log, replica));
            }
            None if settings.tiering.is_none()
                && settings.deletes_on_disable
                && has_remote_part =>
            {
                let log = Log::clone(&self.log);
                // After a failure, the next start tries again.
                spawn(async move { drop(log.advance_log_start(log.local_start()).await) });
            }
            Some(_) | None => {}
        }
        self.shell.wake_remote();
    }

    /// Whether the leader runs a release that reports its local start as the log start offset. No
    /// follower may adopt that offset.
    pub(crate) fn leader_hides_remote_records(&self) -> bool {
        self.shell.remote.get().is_some_and(|remote| {
            self.log.config().is_tiered
                && self.leader().is_some_and(|it| !remote.tier.is_known_to(it))
        })
    }

    /// Makes this follower continue after `part`, if it still asks the leader of `epoch` where to
    /// continue.
    pub(crate) fn skip_tiered(
        &self,
        epoch: LeaderEpoch,
        part: RemotePart,
        producers: ProducerState,
    ) {
        if !self.shell.holds_inputs() {
            let log_start = part.start;
            let base = part.end;
            self.shell.skipped.set(Some(Box::new((part, producers))));
            self.shell.run(|replica, effects| replica.skip_tiered(epoch, log_start, base, effects));
            self.shell.skipped.set(None);
        }
    }

    /// Notes that this follower cannot skip the tiered records now.
    pub(crate) fn cannot_skip_tiered(&self, epoch: LeaderEpoch, why: impl Display) {
        if self.replica().asks_range(epoch) {
            self.shell
                .cannot_copy(format_args!("the leader has moved them to tiered storage: {why}"));
            self.leader_range_failed(epoch);
        }
    }
}

impl Leadership for Partition {
    fn led_epoch(&self) -> Option<LeaderEpoch> {
        self.is_led().then(|| self.leader_epoch())
    }

    fn is_fully_replicated(&self) -> bool {
        matches!(self.replica().role(), Role::Leader(it) if it.isr().committed().len() > it.followers().len())
    }

    fn confirm(self: Rc<Self>, until: Instant) -> Pin<Box<dyn Future<Output = bool>>> {
        Box::pin(async move { self.confirm_leadership(until).await.is_ok() })
    }

    fn ask_peers(&self, peers: Peers, question: Question) -> Receiver<Answers> {
        self.shell.work.ask_peers(self.id, peers, question)
    }

    fn continue_behind(&self, part: RemotePart, producers: ProducerState) {
        let Some(remote) = self.remote() else { return };
        let log_start = part.start;
        let base = part.end;
        self.shell.skipped.set((log_start < base).then(|| Box::new((part, producers))));
        self.shell.run(|replica, effects| replica.lead_behind_tiered(log_start, base, effects));
        self.shell.skipped.set(None);
        self.shell.leadership_changed();
        let me = remote.tier.base.node.id;
        let image = remote.tier.base.view.image();
        if let Some(told) = image.topics.partition(self.id) {
            self.apply(me, told, &image); // It waits for the disk.
        }
    }

    fn forget_producers(&self) -> Result<(), Refusal> {
        let epoch = self.shell.may_append(Some(Acks::Leader))?;
        self.log.takes()?;
        self.log.append_promotion(epoch, wall_clock());
        let end = self.log.log_end();
        self.shell.run(|replica, effects| replica.appended(epoch, end, effects));
        Ok(())
    }
}
