//! The coordinators of all kinds on one shard. They begin and end with the leadership of a partition of an internal topic.

use super::commit_rounds::CommitRounds;
use super::memory::CoordinatorMemory;
use super::runtime::{Coordinators, keep_time};
use flowstone_base::Base;
use flowstone_coordinators::Groups;
use flowstone_replicas::replicas::Replicas;
use flowstone_runtime::spawn;
use flowstone_share::ShareStates;
use flowstone_transactions::Transactions;
use flowstone_types::{PartitionId, Uuid};
use std::rc::Rc;

/// Each kind coordinates what belongs to the partitions of its topic that the shard leads.
pub struct AllCoordinators {
    /// Of `__consumer_offsets`.
    pub groups: Rc<Coordinators<Groups>>,
    /// The way of offset commits to `groups`.
    pub(super) commit_rounds: Rc<CommitRounds>,
    /// Of `__transaction_state`.
    pub transactions: Rc<Coordinators<Transactions>>,
    /// Of `__share_group_state`.
    pub share_states: Rc<Coordinators<ShareStates>>,
    /// The node's memory for their state.
    pub memory: CoordinatorMemory,
}

impl AllCoordinators {
    /// None yet.
    pub fn new(base: &Base, memory: CoordinatorMemory) -> Self {
        let groups = Rc::new(Coordinators::new(Rc::clone(&base.view), memory.groups.clone()));
        Self {
            commit_rounds: Rc::new(CommitRounds::new(Rc::clone(&groups))),
            groups,
            transactions: Rc::new(Coordinators::new(
                Rc::clone(&base.view),
                memory.transactions.clone(),
            )),
            share_states: Rc::new(Coordinators::new(Rc::clone(&base.view), memory.groups.clone())),
            memory,
        }
    }

    /// Starts the tasks that handle their deadlines.
    pub fn start(&self, base: &Base) {
        spawn(keep_time(Rc::clone(&self.groups), Rc::clone(&base.life)));
        spawn(keep_time(Rc::clone(&self.transactions), Rc::clone(&base.life)));
        spawn(keep_time(Rc::clone(&self.share_states), Rc::clone(&base.life)));
    }

    /// Follows all leaderships that have begun or ended.
    pub fn follow(&self, replicas: &Replicas) {
        for id in replicas.work.take_leaderships() {
            let Some(partition) = replicas.find(id) else { continue };
            self.groups.follow(&partition);
            self.transactions.follow(&partition);
            self.share_states.follow(&partition);
        }
    }

    /// Ends the coordinator of a partition whose replica has left this broker.
    pub fn give_up(&self, id: PartitionId) {
        self.groups.give_up(id);
        self.transactions.give_up(id);
        self.share_states.give_up(id);
    }

    /// Notes that a topic was deleted, which may be one of theirs.
    pub fn topic_deleted(&self, id: Uuid) {
        self.groups.topic_deleted(id);
        self.transactions.forget_topic(id);
        self.share_states.forget_topic(id);
    }

    /// Ends all coordinators. Requests that wait for them are told to find another one.
    pub fn resign(&self) {
        self.groups.resign();
        self.transactions.resign();
        self.share_states.resign();
    }
}
