//! ConsumerGroupHeartbeat: members join, report their partitions, leave, or time out.

use super::draft::Draft;
use super::member::{Current, Member, Metadata, PartitionEpochs, Progress, by_topic, each_of};
use super::pattern::Pattern;
use super::reconcile::Report;
use super::request::{Beat, ConsumerHeartbeat, JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH};
use crate::config::{
    GROUP_BYTES_MAX, REBALANCE_HEARTBEAT_MS, REBALANCE_QUIET, REMOVAL_BYTES_MAX, millis,
};
use crate::error::{Error, Failure};
use crate::request::Text;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, Uuid};

/// The size of a tombstone in a batch, without the ids in its key.
const TOMBSTONE_BYTES: usize = 24;

impl Draft<'_> {
    /// Handles a request that [`ConsumerHeartbeat::check`] has accepted.
    pub fn heartbeat(&mut self, request: &ConsumerHeartbeat) -> Result<Beat, Failure> {
        let joins = request.epoch == JOIN_EPOCH;
        let instance = request.instance.as_ref();
        let id = if joins && request.member.is_empty() {
            Text::from(Uuid(request.fresh).to_string())
        } else {
            request.member.clone()
        };
        if joins {
            self.admit(&id, instance, false)?;
        } else {
            let member = self
                .group
                .identify(&id, instance)
                .map_err(|error| self.stranger(error, request))?;
            if request.epoch < 0 {
                return Ok(self.leave(id, request.epoch));
            }
            check_epoch(&member.current, request)?;
        }
        let before = self.member(&id).clone();
        let subscription_changed = match updated(&before.metadata, request) {
            Some(metadata) => self.set_metadata(&id, metadata)?,
            None => false,
        };
        self.update_group_epoch(self.needs_new_epoch(&before.metadata, &id));
        self.update_target();
        let epoch = (!joins).then_some(request.epoch);
        let may_lag = !joins && !subscription_changed && request.is_full();
        let owned = request.owned.as_ref();
        self.reconcile(&id, Report { epoch, owned, may_lag, subscription_changed });
        self.hear_from(&id);
        let member = self.member(&id);
        let current = &member.current;
        let changed =
            !Arc::ptr_eq(&before.current, current) && before.current.assigned != current.assigned;
        let resolve = member.metadata.regex().filter(|regex| self.must_resolve(regex)).cloned();
        Ok(Beat {
            epoch: current.epoch,
            interval_ms: self.interval_ms(
                resolve.is_some() || !member.is_reconciled_to(self.group.epochs.group),
            ),
            assignment: (changed || request.is_full()).then(|| by_topic(current.assigned.keys())),
            resolve,
            member: id,
        })
    }

    /// Adds the member `id`, unless it exists. A static member takes the place of its predecessor.
    pub(super) fn admit(
        &mut self,
        id: &Text,
        instance: Option<&Text>,
        is_classic: bool,
    ) -> Result<(), Failure> {
        let exists = self.group.members().contains_key(id);
        let holder = instance.and_then(|instance| self.group.static_id(instance)).cloned();
        let Some((instance, holder)) = instance.zip(holder) else {
            let members_max = self.config.members_max();
            if !exists && self.group.members().len() >= members_max {
                let message = format!(
                    "The consumer group has reached its maximum capacity of {members_max} members."
                );
                return Err(Failure::new(Error::GroupMaxSizeReached, message));
            }
            if !exists {
                self.put(id, Some(Member::default()));
            }
            return Ok(());
        };
        let old = self.member(&holder).clone();
        let has_left = old.current.epoch == STATIC_LEAVE_EPOCH;
        if holder == *id && !has_left {
            return Ok(()); // The answer to its first join was lost.
        }
        // A classic static member never says that it leaves.
        let is_free = has_left || is_classic || old.is_classic();
        if !is_free || (exists && holder != *id) {
            let message = format!(
                "Static member {id} with instance id {instance} cannot join the group because the instance id is owned by {holder} member."
            );
            return Err(Failure::new(Error::UnreleasedInstanceId, message));
        }
        let current = Current {
            epoch: JOIN_EPOCH,
            previous_epoch: JOIN_EPOCH,
            ..Current::clone(&old.current)
        };
        self.put(&holder, None);
        self.put(id, Some(Member { current: Arc::new(current), step_ends: Instant::NEVER, ..old }));
        Ok(())
    }

    /// Replaces the metadata of a member. Returns whether its subscription has changed.
    pub(super) fn set_metadata(&mut self, id: &Text, metadata: Metadata) -> Result<bool, Failure> {
        if let Some(regex) = metadata.regex().filter(|it| self.group.regex_subscribers.of(it) == 0)
        {
            Pattern::new(regex)?;
        }
        let old = self.member(id).clone();
        let changed =
            old.metadata.topics != metadata.topics || old.metadata.regex != metadata.regex;
        let grows = metadata.bytes() > old.metadata.bytes();
        // The deadline of a classic member's next request means nothing in the other protocol.
        let step_ends = if old.is_classic() { Instant::NEVER } else { old.step_ends };
        let regex = old.metadata.regex.clone();
        self.put(id, Some(Member { metadata: Arc::new(metadata), step_ends, ..old }));
        self.release_regex(&regex);
        if grows && self.group.bytes() > GROUP_BYTES_MAX {
            let message = format!(
                "The subscriptions and assignments of the group have reached their limit of {GROUP_BYTES_MAX} bytes."
            );
            return Err(Failure::new(Error::GroupMaxSizeReached, message));
        }
        Ok(changed)
    }

    /// Whether the member now has other topics than with its `old` metadata. A first regular expression counts
    /// once it is resolved.
    pub(super) fn needs_new_epoch(&self, old: &Arc<Metadata>, id: &str) -> bool {
        let new = &self.member(id).metadata;
        let regex_counts =
            || old.regex().is_some() || self.group.regexes().contains_key(&new.regex);
        !Arc::ptr_eq(old, new)
            && (old.topics != new.topics || (old.regex != new.regex && regex_counts()))
    }

    fn leave(&mut self, id: Text, epoch: i32) -> Beat {
        if epoch == LEAVE_EPOCH {
            self.remove(core::slice::from_ref(&id));
        } else {
            // The successor may commit for these partitions in any epoch of its own.
            let member = self.member(&id);
            let assigned =
                member.current.assigned.keys().map(|partition| (*partition, 0)).collect();
            let current =
                Current { epoch, assigned, revoking: PartitionEpochs::new(), ..*member.current };
            let member =
                Member { current: Arc::new(current), step_ends: Instant::NEVER, ..member.clone() };
            self.put(&id, Some(member));
        }
        Beat { member: id, epoch, interval_ms: 0, assignment: None, resolve: None }
    }

    /// Removes members. Their partitions are free at once.
    pub(super) fn remove(&mut self, ids: &[Text]) {
        for id in ids {
            let Some(member) = self.group.members().get(id) else { continue };
            let regex = member.metadata.regex.clone();
            self.put(id, None);
            self.release_regex(&regex);
        }
        if !ids.is_empty() {
            self.update_group_epoch(true);
        }
    }

    /// Removes the members whose deadline has come, and starts the timers of members that were loaded.
    pub fn time_out(&mut self) {
        let now = self.now.clock;
        let members = self.group.members().iter();
        let loaded = members.filter(|(_, member)| member.session_ends == Instant::NEVER);
        for id in loaded.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.hear_from(&id);
        }
        let mut bytes = 0;
        let late = self.group.members().iter().filter(|(_, member)| member.deadline() <= now);
        let late = late.take_while(|(id, member)| {
            let fits = bytes < REMOVAL_BYTES_MAX;
            bytes += 4 * (TOMBSTONE_BYTES + self.group.id.len() + id.len())
                + member.metadata.regex.len();
            fits
        });
        let late: Vec<Text> = late.map(|(id, _)| id.clone()).collect();
        self.remove(&late);
        let deadlines = self.group.members().values().map(Member::deadline);
        self.group.wake = deadlines.min().unwrap_or(Instant::NEVER);
    }

    /// Restarts the session timeout of a member. One that was loaded while it revoked partitions gets its rebalance
    /// timeout anew.
    pub(super) fn hear_from(&mut self, id: &str) {
        let now = self.now.clock;
        let timeout_ms =
            self.group_config.session_timeout_ms.unwrap_or(self.config.session_timeout_ms);
        self.group.set_deadlines(id, |member| {
            let classic = member.metadata.classic.as_ref();
            member.session_ends =
                now.after(millis(classic.map_or(timeout_ms, |it| it.session_timeout_ms)));
            if classic.is_none()
                && member.current.progress == Progress::Unrevoked
                && member.step_ends == Instant::NEVER
            {
                member.step_ends = now.after(millis(member.metadata.rebalance_timeout_ms));
            }
        });
    }

    /// A member learns of a change only from the answer to a heartbeat. So the interval is short while the member
    /// `is_behind`, and after each change of the group, since one change often follows another.
    fn interval_ms(&self, is_behind: bool) -> i32 {
        let usual = self.heartbeat_interval_ms();
        let changed = self.group.epochs.changed;
        if is_behind || changed.is_some_and(|at| self.now.clock.since(at.clock) < REBALANCE_QUIET) {
            // A millisecond for each member limits a group to 1 000 heartbeats a second.
            REBALANCE_HEARTBEAT_MS.max(self.group.members().len() as i32).min(usual)
        } else {
            usual
        }
    }

    /// Kafka's message for an `error` of [`ConsumerGroup::identify`](super::ConsumerGroup::identify).
    fn stranger(&self, error: Error, request: &ConsumerHeartbeat) -> Failure {
        let ConsumerHeartbeat { member, group, .. } = request;
        let message = match &request.instance {
            None => format!("Member {member} is not a member of group {group}."),
            Some(instance) => match self.group.static_id(instance) {
                None => format!("Instance id {instance} is unknown."),
                Some(holder) => format!(
                    "Static member {member} with instance id {instance} was fenced by member {holder}."
                ),
            },
        };
        Failure::new(error, message)
    }
}

/// A member that has missed answers has an older epoch. That is safe if it has no partition of another member.
fn check_epoch(current: &Current, request: &ConsumerHeartbeat) -> Result<(), Failure> {
    let (got, known) = (request.epoch, current.epoch);
    let has_only_its_own = |owned| each_of(owned).all(|it| current.owned_since(it).is_some());
    let has_missed_answers = || {
        (current.previous_epoch..known).contains(&got)
            && request.owned.as_ref().is_some_and(has_only_its_own)
    };
    if got == known || has_missed_answers() {
        return Ok(());
    }
    let message = format!(
        "The member has epoch {got}, but the group coordinator knows epoch {known}. The member must abandon all its partitions and rejoin."
    );
    Err(Failure::new(Error::FencedMemberEpoch, message))
}

/// The member's metadata after `request`. `None` if nothing changes, as in nearly every heartbeat.
fn updated(old: &Metadata, request: &ConsumerHeartbeat) -> Option<Metadata> {
    let keeps = |new: &Option<Text>, old: Option<&Text>| new.is_none() || new.as_ref() == old;
    let is_same = keeps(&request.instance, old.instance.as_ref())
        && keeps(&request.rack, old.rack.as_ref())
        && keeps(&request.regex, Some(&old.regex))
        && keeps(&request.assignor, old.assignor.as_ref())
        && request.topics.as_ref().is_none_or(|topics| *topics == old.topics)
        && request.rebalance_timeout_ms.is_none_or(|ms| ms == old.rebalance_timeout_ms)
        && (&request.client_id, &request.client_host) == (&old.client_id, &old.client_host)
        && old.classic.is_none();
    (!is_same).then(|| Metadata {
        instance: request.instance.clone().or_else(|| old.instance.clone()),
        rack: request.rack.clone().or_else(|| old.rack.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: request.topics.as_ref().unwrap_or(&old.topics).clone(),
        regex: request.regex.as_ref().unwrap_or(&old.regex).clone(),
        rebalance_timeout_ms: request.rebalance_timeout_ms.unwrap_or(old.rebalance_timeout_ms),
        assignor: request.assignor.clone().or_else(|| old.assignor.clone()),
        classic: None,
    })
}
