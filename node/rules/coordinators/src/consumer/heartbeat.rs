//! ConsumerGroupHeartbeat: members join, report their partitions, or leave.

use super::group::Draft;
use super::member::{Member, Metadata, by_topic, each_of};
use super::request::{Beat, ConsumerHeartbeat, JOIN_EPOCH};
use crate::error::Failure;
use crate::members::{Profile, Report};
use crate::request::Text;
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
            self.admit(&id, request.instance.as_deref(), false)?;
        } else {
            let member = self.group.identify(&id, instance).map_err(|error| {
                self.group.statics.stranger(error, &request.group, &id, request.instance.as_deref())
            })?;
            if request.epoch < 0 {
                self.leave(&id, request.epoch);
                let epoch = request.epoch;
                return Ok(Beat {
                    member: id,
                    epoch,
                    interval_ms: 0,
                    assignment: None,
                    resolve: None,
                });
            }
            member.current.check_epoch(request.epoch, owned)?;
        }
        let before = self.member(&id).clone();
        let assignor = self.group.assignor(self.config);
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
        let must_tell = self.must_tell(&id, &before, owned) || request.is_full();
        let member = self.member(&id);
        let current = &member.current;
        let resolve = member.metadata.regex().filter(|regex| self.must_resolve(regex)).cloned();
        Ok(Beat {
            epoch: current.epoch,
            interval_ms: self.settings.heartbeat_interval_ms,
            assignment: must_tell.then(|| by_topic(current.assigned.keys())),
            resolve,
            member: id,
        })
    }

    /// Replaces the metadata of a member. Returns whether its subscription has changed.
    pub(super) fn set_metadata(
        &mut self,
        id: &Text,
        mut metadata: Metadata,
    ) -> Result<bool, Failure> {
        metadata.topics = self.group.counts.subscriptions.shared(metadata.topics);
        let old = self.member(id).clone();
        let changed =
            old.metadata.topics != metadata.topics || old.metadata.regex != metadata.regex;
        // The deadline of a classic member's next request means nothing in the other protocol.
        let step_ends = if old.is_classic() { Instant::NEVER } else { old.step_ends };
        let regex = old.metadata.regex.clone();
        self.put(id, Some(Member { metadata: Arc::new(metadata), step_ends, ..old }));
        self.release_regex(&regex);
        self.check_growth()?;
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
        && request.topics.as_ref().is_none_or(|topics| *topics == *old.topics)
        && request.rebalance_timeout_ms.is_none_or(|ms| ms == old.rebalance_timeout_ms)
        && (&request.client_id, &request.client_host) == (&old.client_id, &old.client_host)
        && old.classic.is_none();
    (!is_same).then(|| Metadata {
        instance: request.instance.clone().or_else(|| old.instance.clone()),
        rack: request.rack.clone().or_else(|| old.rack.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: request.topics.clone().map_or_else(|| Arc::clone(&old.topics), Arc::new),
        regex: request.regex.as_ref().unwrap_or(&old.regex).clone(),
        rebalance_timeout_ms: request.rebalance_timeout_ms.unwrap_or(old.rebalance_timeout_ms),
        assignor: request.assignor.clone().or_else(|| old.assignor.clone()),
        classic: None,
    })
}
