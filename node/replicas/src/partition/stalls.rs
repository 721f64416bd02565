//! How a leader handles silent followers, its slow disk, a lost controller, its own pause, and a
//! request to hand over its leadership.

use super::Partition;
use super::shell::{Core, EpochsOf};
use flowstone_partition::stalls::{Check, FetchTimeouts, Hearing};
use flowstone_partition::{Confirmation, HandOverRequest, On};
use flowstone_runtime::now;
use flowstone_types::{Instant, LeaderEpoch, NodeId};

impl Partition {
    /// Notes that the partition was taken from the list of partitions that wait for followers. It
    /// returns to the list if it still waits.
    pub fn list_again(&self) {
        self.shell.is_listed.set(false);
        self.shell.set_alarm();
    }

    /// Stops waiting for silent followers. Returns the followers that the leader proposes to remove
    /// from the ISR.
    pub fn remove_silent(&self, hearing: impl Fn(NodeId) -> Hearing, check: Check) -> Vec<NodeId> {
        self.shell.run(|replica, effects| replica.remove_silent(hearing, check, effects))
    }

    /// Tells a leader whether the controller is lost, and then how long its followers may take to fetch. Returns whether the
    /// leader sends its clients away.
    pub(crate) fn check_cut_off(&self, timeouts: Option<FetchTimeouts>) -> bool {
        if !self.has_followers() {
            return false;
        }
        self.shell.hear_sessions();
        self.shell.run(|replica, effects| {
            match timeouts {
                Some(timeouts) => replica.controller_is_lost(timeouts, now(), effects),
                None => replica.controller_is_back(),
            }
            replica.is_cut_off()
        })
    }

    /// Asks the followers whether they still follow. `None` if this replica does not lead.
    pub fn ask_followers(&self) -> Option<Confirmation> {
        self.ask(Core::ask_followers).ok()
    }

    /// Waits until an in-sync follower has confirmed, the leader epoch is over, or `until` has come.
    pub async fn await_follower(&self, asked: Confirmation, until: Instant) {
        let is_over = |replica: &Core| Ok((replica.is_followed(asked) != Ok(false)).then_some(()));
        let _ = self.wait_for(On::Confirmation, until, is_over).await; // The caller goes on in any case.
    }

    /// The controller asks the leader of `epoch` to hand over.
    pub fn hand_over_leadership(&self, epoch: LeaderEpoch, request: HandOverRequest) {
        self.shell.tell(move |replica, effects| replica.hand_over(epoch, request, now(), effects));
        self.shell.set_alarm();
    }

    /// Returns once this replica no longer refuses producers for a hand-over. By then, another
    /// replica leads, or this one stays the leader.
    pub async fn hand_over_ended(&self, until: Instant) {
        let has_ended = |replica: &Core| Ok((!replica.is_handing_over()).then_some(()));
        let _ = self.wait_for(On::Confirmation, until, has_ended).await; // The caller goes on in any case.
    }

    /// Prepares the end of the leadership in `epoch`. Returns whether the ISR has got all records by `until`, so that the controller
    /// may be asked for a successor.
    pub async fn prepare_to_step_down(&self, epoch: LeaderEpoch, until: Instant) -> bool {
        let prepare = || self.shell.waits(|replica| replica.prepare_to_step_down(epoch, now()));
        let mut is_prepared = prepare();
        if !is_prepared {
            let is_replicated = |replica: &Core| Ok((!replica.awaits_successors()).then_some(()));
            let _ = self.wait_for(On::Confirmation, until, is_replicated).await; // The replica decides in any case.
            is_prepared = prepare();
        }
        if !is_prepared {
            self.shell.tell(Core::cancel_step_down);
        }
        self.shell.set_alarm();
        is_prepared
    }

    /// Notes that no producer with `acks=0` is connected to this broker.
    pub fn forget_acks_0(&self) {
        if self.replica().must_keep_leading() {
            self.shell.run(|replica, _| replica.forget_acks_0());
        }
    }

    /// The controller has ended the leadership in `epoch`.
    pub fn stepped_down(&self, epoch: LeaderEpoch) {
        if self.is_led() && self.leader_epoch() == epoch {
            self.shell
                .run(|replica, effects| replica.stepped_down(epoch, &EpochsOf(&self.log), effects));
            self.shell.leadership_changed();
        }
    }
}
