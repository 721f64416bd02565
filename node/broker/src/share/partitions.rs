//! The share partitions of a shard, and its fetches that wait for records.
//!
//! A share partition exists while a share session uses it, or until its dead letters and its last change are stored. So the number of sessions
//! limits them, and an empty group has none that a reset of its offsets could outdate.

use super::dead_letter_writes::DeadLetterWrites;
use super::peers::StateCall;
use super::settings::Delivery;
use crate::cluster::peers::Peers;
use flowstone_base::peer_log::PeerLog;
use flowstone_base::refusal::Refusal;
use flowstone_links::Security;
use flowstone_replicas::partition::Partition;
use flowstone_runtime::local::{Notify, Semaphore};
use flowstone_share::{AckType, Holder, Key, SharePartition, Version};
use flowstone_types::{LeaderEpoch, NodeId};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Deref;
use std::rc::Rc;

/// The size of a record until the first read. The default of 500 records for a fetch then reads 1 MiB.
const RECORD_BYTES_ASSUMED: usize = 2 << 10;

/// Share partitions of one shard. Each has a task, and takes about 2 kB.
pub const SHARE_PARTITIONS_MAX: usize = 100_000;

/// A shard's part of share groups.
pub struct Shares {
    /// The share partitions of the partitions that it leads.
    pub(super) led: RefCell<BTreeMap<Key, Rc<Led>>>,
    /// The fetches of its connections that wait.
    pub(super) waiting: RefCell<BTreeMap<Holder, Rc<Notify>>>,
    /// The open sessions of the whole broker. One shard counts them.
    pub(super) sessions: Cell<usize>,
    /// The sessions that were ever opened. The same shard counts them.
    pub(super) opened: Cell<u64>,
    /// Acknowledged records, by the number of the type.
    pub(super) acknowledged: [Cell<u64>; AckType::ALL.len()],
    /// Records whose lock has expired.
    pub(super) expired: Cell<u64>,
    /// Records that were archived at their delivery limit.
    pub(super) exhausted: Cell<u64>,
    /// Limits the log lines about them.
    pub(super) exhausted_log: PeerLog,
    /// The writes to dead-letter topics.
    pub(super) dead_letters: DeadLetterWrites,
    /// The calls to share coordinators on other brokers.
    pub(super) coordinators: Rc<Peers<StateCall>>,
}

impl Shares {
    /// No share partition yet, on broker `me`.
    pub fn new(me: NodeId, to_brokers: &Security) -> Self {
        Self {
            led: RefCell::default(),
            waiting: RefCell::default(),
            sessions: Cell::default(),
            opened: Cell::default(),
            acknowledged: Default::default(),
            expired: Cell::default(),
            exhausted: Cell::default(),
            exhausted_log: PeerLog::default(),
            dead_letters: DeadLetterWrites::new(me, to_brokers),
            coordinators: Peers::new(&format!("broker-{me}-share"), to_brokers),
        }
    }

    /// The bytes of the dead letters that are being written.
    pub fn dead_letter_bytes(&self) -> u64 {
        self.dead_letters.memory.used()
    }
}

/// One share partition, for as long as no other broker has led its partition.
pub struct Led {
    /// Its group and partition.
    pub(super) key: Key,
    /// The partition.
    pub(super) partition: Rc<Partition>,
    /// The epoch in which it is led.
    pub(super) leader_epoch: Cell<LeaderEpoch>,
    /// The epoch of its state at the share coordinator, once the state is loaded.
    pub(super) state_epoch: Cell<Option<i32>>,
    /// The group's configs at the last request.
    pub(super) delivery: Cell<Delivery>,
    state: RefCell<State>,
    /// The sessions that use it. One whose fetch waits for records has the shard of that fetch.
    pub(super) users: RefCell<BTreeMap<Holder, Option<usize>>>,
    /// The last version that the share coordinator has.
    pub(super) stored: Cell<Version>,
    /// No records are handed out until this version is stored.
    pub(super) blocked_until: Cell<Version>,
    /// Tells its task that the state, the users or the partition have changed.
    pub(super) changed: Rc<Notify>,
    /// Tells acknowledgements that a version is stored, or never will be.
    pub(super) settled: Notify,
    /// Held during a read. Two reads at once would find the same records.
    pub(super) reading: Semaphore,
    /// Whether its next records are on their way from tiered storage.
    pub(super) awaits_store: Cell<bool>,
    /// The average size of a record in the last read.
    pub(super) record_bytes: Cell<usize>,
    /// The number of its [`InUse`] values.
    requests: Cell<usize>,
    /// Tells when the last of them is dropped.
    unused: Notify,
}

/// A share partition that a request works on. It stays on its shard meanwhile.
pub struct InUse(Rc<Led>);

impl InUse {
    /// Counts a request until the value is dropped.
    pub fn new(led: Rc<Led>) -> Self {
        led.requests.update(|count| count + 1);
        Self(led)
    }
}

impl Deref for InUse {
    type Target = Rc<Led>;

    fn deref(&self) -> &Rc<Led> {
        &self.0
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.requests.update(|count| count - 1);
        if self.0.requests.get() == 0 {
            self.0.unused.notify_all();
        }
    }
}

/// A share partition between two shards. All of its changes are stored.
pub struct DetachedShare {
    /// Its group and partition.
    pub key: Key,
    leader_epoch: LeaderEpoch,
    state_epoch: Option<i32>,
    delivery: Delivery,
    core: SharePartition,
    users: BTreeMap<Holder, Option<usize>>,
}

enum State {
    Loading,
    Serving(SharePartition),
    Ended(Refusal),
}

impl Led {
    /// A share partition that is not loaded yet.
    pub fn new(key: Key, partition: Rc<Partition>, delivery: Delivery) -> Self {
        Self {
            key,
            leader_epoch: Cell::new(partition.leader_epoch()),
            partition,
            state_epoch: Cell::new(None),
            delivery: Cell::new(delivery),
            state: RefCell::new(State::Loading),
            users: RefCell::default(),
            stored: Cell::default(),
            blocked_until: Cell::default(),
            changed: Rc::default(),
            settled: Notify::new(),
            reading: Semaphore::new(1),
            awaits_store: Cell::new(false),
            record_bytes: Cell::new(RECORD_BYTES_ASSUMED),
            requests: Cell::new(0),
            unused: Notify::new(),
        }
    }

    /// Takes its state out and ends its task, if it serves, no request works on it, and all of its changes and dead letters are stored.
    pub fn detach(&self) -> Option<DetachedShare> {
        let is_done =
            self.with(|core| core.version() == self.stored.get() && !core.has_dead_letters());
        if self.requests.get() > 0 || !matches!(is_done, Ok(Some(true))) {
            return None;
        }
        let ended = State::Ended(ErrorCode::NotLeaderOrFollower.into());
        let State::Serving(core) = self.state.replace(ended) else {
            unreachable!("it has a version")
        };
        self.changed.notify_all();
        Some(DetachedShare {
            key: self.key.clone(),
            leader_epoch: self.leader_epoch.get(),
            state_epoch: self.state_epoch.get(),
            delivery: self.delivery.get(),
            core,
            users: self.users.take(),
        })
    }

    /// Waits until [`Led::detach`] may succeed where it has just failed.
    pub async fn progress(&self) {
        or(self.settled.notified(), self.unused.notified()).await;
    }

    /// A share partition that goes on where it was detached.
    pub fn attach(share: DetachedShare, partition: Rc<Partition>) -> Self {
        Self {
            leader_epoch: Cell::new(share.leader_epoch),
            state_epoch: Cell::new(share.state_epoch),
            stored: Cell::new(share.core.version()),
            state: RefCell::new(State::Serving(share.core)),
            users: RefCell::new(share.users),
            ..Self::new(share.key, partition, share.delivery)
        }
    }

    /// Whether this broker still leads the partition. A reassignment raises the epoch by one. After a larger step, another
    /// broker may have led in between, and changed the state.
    pub fn check_leader(&self) -> Result<(), Refusal> {
        let epoch = self.partition.leader_epoch();
        if !self.partition.is_led() || !matches!(epoch.0 - self.leader_epoch.get().0, 0 | 1) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        self.leader_epoch.set(epoch);
        Ok(())
    }

    /// Stands for its group in the turns at tiered storage.
    pub fn group_hash(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(&*self.key.group)
    }

    /// Lets `act` use the share partition. `None` while it is being loaded.
    pub fn with<T>(
        &self,
        act: impl FnOnce(&mut SharePartition) -> T,
    ) -> Result<Option<T>, Refusal> {
        match &mut *self.state.borrow_mut() {
            State::Loading => Ok(None),
            State::Serving(core) => Ok(Some(act(core))),
            State::Ended(why) => Err(why.clone()),
        }
    }

    /// The state is loaded.
    pub fn serve(&self, core: SharePartition) {
        self.blocked_until.set(core.version());
        self.state.replace(State::Serving(core));
    }

    /// It serves no more. Requests get this error.
    pub fn end(&self, why: Refusal) {
        self.state.replace(State::Ended(why));
        self.settled.notify_all();
    }

    /// Notes that a session uses it. The group may have been reset before a new member joined, while a lost member kept its
    /// session open. A write tells that, because the share coordinator then refuses it.
    pub fn enter(&self, holder: Holder) {
        if self.users.borrow_mut().insert(holder, None).is_none()
            && let Ok(Some(version)) = self.with(SharePartition::store_again)
        {
            self.blocked_until.set(version);
            self.changed.notify_all();
        }
    }

    /// Waits until the share coordinator has `version`.
    pub async fn until_stored(&self, version: Version) -> Result<(), Refusal> {
        while self.stored.get() < version {
            self.with(|_| ())?;
            self.settled.notified().await;
        }
        Ok(())
    }

    /// Where the next read begins. `None` if no record can be acquired now.
    pub fn next_offset(&self) -> Result<Option<i64>, Refusal> {
        let Delivery { limits, isolation } = self.delivery.get();
        let next = self.with(|core| {
            let before = core.version();
            core.follow_log_start(self.partition.log.log_start().0);
            if core.version() != before {
                self.changed.notify_all();
            }
            core.next_offset(&limits)
        })?;
        let is_open = self.blocked_until.get() <= self.stored.get();
        Ok(next
            .flatten()
            .filter(|next| is_open && *next < self.partition.readable_end(isolation).0))
    }
}
