//! The members in one place of a group, one after the other: what they do in every protocol, and the rules for their errors.
//!
//! In a consumer group or a streams group, a lost response fences no member and refuses no commit of an owner. A member is only
//! removed after it was silent, or slow to revoke.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::rc::Rc;

use flowstone_runtime::sim::Control;
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::Instant;
use flowstone_wire::messages::GroupId;
use flowstone_wire::{ErrorCode, StrBytes, string};

use super::coordinator::{Coordinator, LOST};
use super::topics::{BY_NAME, BY_REGEX, DELETED, OF_STREAMS, Subscription};
use super::{Group, Holding, Partition, Run, SESSION};
use crate::client::commit_request;
use crate::workload::pause;

pub struct Member {
    pub run: Rc<Run>,
    pub group: Rc<Group>,
    pub place: usize,
    control: Control,
    pub coordinator: Coordinator,
    /// The version of the topics that a classic member of this place has last rebalanced for.
    pub topics_version: u8,
    pub is_classic: bool,
    pub id: String,
    pub subscription: Subscription,
    /// The next heartbeat has all fields. A classic member joins again.
    pub must_tell_all: bool,
    pub tenure: Tenure,
}

/// What a member has until it is removed.
#[derive(Default)]
pub struct Tenure {
    /// The member epoch or the generation. It is 0 until the member has joined.
    pub epoch: i32,
    pub assigned: BTreeSet<Partition>,
    pub standby: BTreeSet<Partition>,
    /// The partitions that it has not revoked yet, each with the last epoch in which it was assigned.
    pub owned: BTreeMap<Partition, i32>,
    /// Revoked partitions, each with the member's epoch at that time.
    revoked: BTreeMap<Partition, i32>,
    /// The last heartbeat after which it had nothing to revoke.
    settled: Option<Sent>,
    /// The ledger's resets when the member was last known to be in the group. After a later reset its epochs mean nothing,
    /// although a replaced coordinator still answers its heartbeats.
    resets: u32,
}

/// The moment of a request.
#[derive(Clone, Copy)]
struct Sent {
    at: Instant,
    /// The member's connections that had ended.
    ended: u32,
    /// The ledger's resets.
    resets: u32,
    /// The lowest epoch that its response may have.
    floor: i32,
}

/// The response to a heartbeat or a SyncGroup.
pub struct Beat {
    pub epoch: i32,
    /// The partitions or active tasks, and the standby tasks.
    pub assignment: Option<(BTreeSet<Partition>, BTreeSet<Partition>)>,
}

impl Member {
    pub fn new(run: &Rc<Run>, group: &Rc<Group>, place: usize, control: Control) -> Self {
        Self {
            run: Rc::clone(run),
            group: Rc::clone(group),
            place,
            control,
            coordinator: Coordinator::new(run, group.id),
            topics_version: 0,
            is_classic: false,
            id: String::new(),
            subscription: OF_STREAMS,
            must_tell_all: true,
            tenure: Tenure::default(),
        }
    }

    pub async fn run(mut self) {
        loop {
            self.is_classic = self.run.is_always_classic
                || (!self.group.is_streams && self.run.prefers_classic.get() != self.by_chance(8));
            self.id = if self.is_classic { String::new() } else { random_u64().to_string() };
            self.subscribe();
            self.live().await;
            self.tenure = Tenure::default();
            self.group.places.borrow_mut()[self.place] = Holding::default();
            if self.by_chance(5) {
                self.note("crashes");
            } else {
                self.note("leaves");
                self.leave().await;
            }
            pause(500).await;
        }
    }

    /// Returns when the member is to end.
    async fn live(&mut self) {
        loop {
            self.step().await;
            self.group.places.borrow_mut()[self.place] = Holding {
                topics: self.subscription.1,
                active: self.tenure.owned.keys().copied().collect(),
                standby: self.tenure.standby.clone(),
                is_at_rest: self.coordinator.is_connected() && !self.must_join(),
            };
            pause(400).await;
            if self.by_chance(100) {
                self.note("stalls");
                // Its session ends meanwhile, so the group must not count as settled.
                self.group.places.borrow_mut()[self.place] = Holding::default();
                sleep(SESSION + SESSION / 2).await;
            }
            self.work().await;
            let is_outdated =
                !self.group.is_streams && self.is_classic != self.run.prefers_classic.get();
            if self.by_chance(if is_outdated { 4 } else { 30 }) {
                return;
            } else if self.by_chance(25) {
                self.subscribe();
            }
        }
    }

    /// A classic group does not rebalance for a static member that restarts, so its subscription stays.
    fn subscribe(&mut self) {
        let any = |all: &[Subscription]| all[random_u64() as usize % all.len()];
        self.must_tell_all = true;
        self.subscription = match (self.is_classic, self.instance()) {
            _ if self.group.is_streams => OF_STREAMS,
            (true, Some(_)) => BY_NAME[self.place % BY_NAME.len()],
            (false, _) if self.by_chance(2) => any(&BY_REGEX),
            _ => any(&BY_NAME),
        };
        self.note(format_args!("subscribes to {:?}", self.subscription));
    }

    /// Whether the next request of a classic member is a JoinGroup.
    pub fn must_join(&self) -> bool {
        self.is_classic
            && (self.must_tell_all || self.topics_version != self.run.topics.version.get())
    }

    /// A group that stays classic undoes no generation, and refuses the commits of older ones.
    fn floor(&self) -> i32 {
        if self.run.is_always_classic { self.group.ledger.borrow().newest() } else { i32::MIN }
    }

    async fn step(&mut self) {
        let resets = self.group.ledger.borrow().resets;
        let sent = Sent { at: now(), ended: self.coordinator.ended, resets, floor: self.floor() };
        let beat = if self.is_classic { self.classic_step().await } else { self.heartbeat().await };
        match beat {
            Ok(None) => {}
            Ok(Some(beat)) if !self.by_chance(8) => self.accept(beat, sent),
            Ok(Some(_)) | Err(LOST | ErrorCode::RebalanceInProgress) => {
                self.note("must repeat its request");
                self.must_tell_all = true;
            }
            Err(code) => self.removed(code),
        }
    }

    fn accept(&mut self, Beat { epoch, assignment }: Beat, sent: Sent) {
        if epoch != self.tenure.epoch || assignment.is_some() {
            self.note(format_args!("gets epoch {epoch}, {assignment:?}"));
        }
        assert!(epoch >= sent.floor, "generation {epoch} after {}", sent.floor);
        let tenure = &mut self.tenure;
        let mut ledger = self.group.ledger.borrow_mut();
        if epoch != tenure.epoch {
            let has_joined = tenure.epoch == 0 || (self.is_classic && epoch < tenure.epoch);
            let may_reset = !self.group.is_streams && !self.run.is_always_classic;
            let is_reset = has_joined && may_reset && ledger.joined(epoch);
            tenure.resets = sent.resets + u32::from(is_reset);
        }
        tenure.epoch = epoch;
        let mut loses_standby = false;
        if let Some((active, standby)) = assignment {
            assert!(active.is_disjoint(&standby), "a task is active and standby: {standby:?}");
            loses_standby = !tenure.standby.is_subset(&standby);
            tenure.assigned = active;
            tenure.standby = standby;
        }
        for partition in &tenure.assigned {
            if tenure.resets == ledger.resets {
                ledger.assigned(*partition, epoch, self.place);
            }
            tenure.owned.insert(*partition, epoch);
            tenure.revoked.remove(partition);
        }
        let must_revoke = tenure.owned.len() > tenure.assigned.len();
        if !must_revoke && !loses_standby {
            tenure.settled = Some(sent);
        }
        self.must_tell_all = self.is_classic && must_revoke;
        if self.is_classic {
            tenure.owned.retain(|partition, _| tenure.assigned.contains(partition));
        }
    }

    /// The member loses its partitions, and joins again.
    fn removed(&mut self, code: ErrorCode) {
        self.note(format_args!("gets {code:?}"));
        let is_expected = match code {
            ErrorCode::UnreleasedInstanceId => self.tenure.epoch == 0,
            ErrorCode::IllegalGeneration => self.is_classic,
            ErrorCode::FencedMemberEpoch => self.coordinator.has_late_request,
            // The group may have become a classic group without the member.
            ErrorCode::UnknownMemberId
            | ErrorCode::FencedInstanceId
            | ErrorCode::GroupIdNotFound => self.is_classic || self.may_be_removed(),
            _ => false,
        };
        assert!(is_expected, "a member is fenced without a cause: {} got {code:?}", self.name());
        if self.is_classic && code != ErrorCode::IllegalGeneration {
            self.id.clear();
        }
        self.tenure = Tenure::default();
        self.must_tell_all = true;
    }

    /// A heartbeat keeps no member in its group if it went to a coordinator that was replaced. That may hold for any earlier connection.
    fn may_be_removed(&self) -> bool {
        let Coordinator { ended, has_late_request, .. } = self.coordinator;
        let is_safe = |sent: Sent| sent.ended == ended && now().since(sent.at) < SESSION;
        let is_kept = self.tenure.settled.is_some_and(is_safe) && !self.coordinator.was_replaced();
        has_late_request || !is_kept
    }

    /// Commits, and revokes partitions. That may take several heartbeats.
    async fn work(&mut self) {
        let Tenure { epoch, assigned, owned, revoked, .. } = &self.tenure;
        let epoch = *epoch;
        let revoking: Vec<_> = owned.keys().filter(|it| !assigned.contains(it)).copied().collect();
        let any = owned.keys().nth(random_u64() as usize % owned.len().max(1)).copied();
        let former = revoked.iter().map(|(partition, old)| (*partition, *old)).find(|(it, old)| {
            *old < epoch && self.group.ledger.borrow().given_away(*it, *old, self.place).is_some()
        });
        if let Some((partition, old)) = former {
            self.tenure.revoked.remove(&partition);
            self.commit(partition, old).await;
        }
        if !revoking.is_empty() && !self.by_chance(2) {
            self.commit(revoking[0], epoch).await;
            for partition in revoking {
                self.tenure.owned.remove(&partition);
                self.tenure.revoked.insert(partition, epoch);
            }
        } else if let Some(partition) = any.filter(|_| !self.run.is_over.get()) {
            match random_u64() % 8 {
                0..3 => self.commit(partition, epoch).await,
                3 if partition.0 != DELETED => {
                    _ = self.coordinator.check_offset(&self.group.ledger, partition).await;
                }
                _ => {}
            }
        }
    }

    async fn commit(&mut self, partition: Partition, epoch: i32) {
        let ledger = &self.group.ledger;
        let owned_in = self.tenure.owned.get(&partition).copied();
        let given_away =
            ledger.borrow().given_away(partition, owned_in.unwrap_or(epoch), self.place);
        let offset = ledger.borrow_mut().begin_commit(partition);
        let resets = ledger.borrow().resets;
        let floor = self.floor();
        let request = commit_request(self.group.id, partition.0, partition.1, offset)
            .with_member_id(string(&*self.id))
            .with_group_instance_id(self.instance())
            .with_generation_id_or_member_epoch(epoch);
        let result = self.coordinator.ask(9, &request, |it| it.topics[0].partitions[0].error_code);
        let result = result.await.map(drop);
        let what = format!("commits {offset} for {partition:?} in epoch {epoch}: {result:?}");
        self.note(&what);
        let is_excused = self.is_classic || owned_in.is_none() || self.coordinator.has_late_request;
        match result {
            Ok(()) => {
                assert!(given_away.is_none(), "a former owner {what}, after {given_away:?}");
                assert!(epoch >= floor, "a fenced member {what}, after generation {floor}");
                ledger.borrow_mut().commits(partition).committed(offset);
                ledger.borrow_mut().acknowledged += 1;
                self.tenure.resets = resets;
            }
            Err(LOST) => ledger.borrow_mut().commits(partition).unanswered(offset),
            Err(ErrorCode::UnknownTopicOrPartition) => {}
            Err(ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId)
                if self.may_be_removed() => {}
            Err(_) => assert!(is_excused, "an owner is refused: {} {what}", self.name()),
        }
        self.must_tell_all |= result == Err(LOST) && !self.is_classic;
    }

    async fn leave(&mut self) {
        if self.is_classic {
            self.classic_leave().await;
        } else {
            self.tenure.epoch = if self.instance().is_some() { -2 } else { -1 };
            self.must_tell_all = false;
            _ = self.heartbeat().await;
            self.tenure.epoch = 0;
        }
    }

    pub fn group_id(&self) -> GroupId {
        GroupId(string(self.group.id))
    }

    pub fn instance(&self) -> Option<StrBytes> {
        (self.place < self.group.statics).then(|| string(format!("place-{}", self.place)))
    }

    /// True once in so many times, until the run is calm.
    fn by_chance(&self, times: u64) -> bool {
        !self.run.is_calm.get() && random_u64().is_multiple_of(times)
    }

    fn name(&self) -> String {
        let protocol = if self.is_classic { "classic " } else { "" };
        let kind = if self.instance().is_some() { "static " } else { "" };
        format!("{kind}{protocol}member {} of {}", self.place, self.group.id)
    }

    fn note(&self, what: impl Display) {
        self.control.note(format_args!("{} {what}", self.name()));
    }
}
