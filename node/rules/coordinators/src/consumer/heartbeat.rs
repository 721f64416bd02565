//! ConsumerGroupHeartbeat: members join, report their partitions, leave, or time out.

use super::draft::Draft;
use super::member::{Member, Metadata, by_topic, each_of};
use super::request::{Beat, ConsumerHeartbeat, JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH};
use crate::config::GROUP_BYTES_MAX;
use crate::error::{Failure, group_full, group_too_large};
use crate::members::{self, Report};
use crate::request::Text;
use crate::tallies::unreleased_instance;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, PartitionId, Uuid};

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
        let owned: Option<Vec<PartitionId>> =
            request.owned.as_ref().map(|it| each_of(it).collect());
        let owned = owned.as_deref();
        if joins {
            self.admit(&id, instance, false)?;
        } else {
            let member = self.group.identify(&id, instance).map_err(|error| {
                self.group.statics.stranger(error, &request.group, &id, request.instance.as_deref())
            })?;
            if request.epoch < 0 {
                return Ok(self.leave(id, request.epoch));
            }
            member.current.check_epoch(request.epoch, owned)?;
        }
        let (before, assignor) = (self.member(&id).clone(), self.group.assignor(self.config));
        let subscription_changed = match updated(&before.metadata, request) {
            Some(metadata) => self.set_metadata(&id, metadata)?,
            None => false,
        };
        let has_new_assignor = self.group.assignor(self.config) != assignor;
        self.update_group_epoch(has_new_assignor || self.needs_new_epoch(&before.metadata, &id));
        self.update_target();
        let epoch = (!joins).then_some(request.epoch);
        let may_lag = !joins && !subscription_changed && request.is_full();
        self.reconcile(&id, Report { epoch, owned, may_lag }, subscription_changed);
        self.hear_from(&id);
        let member = self.member(&id);
        let current = &member.current;
        let changed =
            !Arc::ptr_eq(&before.current, current) && before.current.assigned != current.assigned;
        let resolve = member.metadata.regex().filter(|regex| self.must_resolve(regex)).cloned();
        let (epochs, members) = (&self.group.epochs, self.group.members().len());
        let is_behind = resolve.is_some() || !member.is_reconciled_to(epochs.group);
        Ok(Beat {
            epoch: current.epoch,
            interval_ms: epochs.interval_ms(
                self.heartbeat_interval_ms(),
                is_behind,
                members,
                self.now,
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
                return Err(group_full("consumer", members_max));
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
            return Err(unreleased_instance(id, instance, &holder));
        }
        self.put(&holder, None);
        self.put(id, Some(old.successor()));
        Ok(())
    }

    /// Replaces the metadata of a member. Returns whether its subscription has changed.
    pub(super) fn set_metadata(&mut self, id: &Text, metadata: Metadata) -> Result<bool, Failure> {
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
            return Err(group_too_large());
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
            self.put(&id, Some(self.member(&id).away()));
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
        for id in members::without_timers(self.group.members()) {
            self.hear_from(&id);
        }
        let (group, now) = (&*self.group, self.now.clock);
        self.remove(&members::timed_out(&group.id, group.members(), now, |it| it.regex.len()));
        self.group.wake = members::earliest_deadline(self.group.members());
    }

    /// Restarts the session timeout of a member.
    pub(super) fn hear_from(&mut self, id: &str) {
        let now = self.now.clock;
        let timeout_ms =
            self.group_config.session_timeout_ms.unwrap_or(self.config.session_timeout_ms);
        self.group.set_deadlines(id, |member| {
            let classic = member.metadata.classic.as_ref();
            member.hear(classic.map_or(timeout_ms, |it| it.session_timeout_ms), now);
        });
    }
}

/// The member's metadata after `request`. `None` if nothing changes, as in nearly every heartbeat.
fn updated(old: &Metadata, request: &ConsumerHeartbeat) -> Option<Metadata> {
    // A join has all fields that the member uses. The others are those of a static member's predecessor.
    let blank;
    let old = if request.epoch == JOIN_EPOCH {
        blank = Metadata { instance: old.instance.clone(), ..Metadata::default() };
        &blank
    } else {
        old
    };
    let keeps = |new: &Option<Text>, old: Option<&Text>| new.is_none() || new.as_ref() == old;
    let is_same = request.epoch != JOIN_EPOCH
        && keeps(&request.instance, old.instance.as_ref())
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
