//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup in a consumer group.
//!
//! A classic member sees its member epoch as the generation, and never becomes the leader. Each JoinGroup is one
//! step of its reconciliation. REBALANCE_IN_PROGRESS tells the member to take the next step.

use super::group::Draft;
use super::member::{Classic, Member, Metadata, by_topic, each_of};
use super::request::TopicPartitions;
use crate::classic::subscription::{self, Subscription};
use crate::classic::{CONSUMER_PROTOCOL, ID_REQUIRED_SINCE, kept};
use crate::config::Migration;
use crate::error::Error;
use crate::members::{Progress, Report};
use crate::request::{
    Heartbeat, JoinGroup, JoinRefused, Joined, Leaving, Left, Protocol, SyncGroup, Synced, Text,
};
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::{Instant, PartitionId, Uuid, millis};

impl Draft<'_> {
    pub fn classic_join(&mut self, join: JoinGroup) -> Result<Joined, JoinRefused> {
        let is_new = join.member.is_empty();
        let id =
            if is_new { Text::from(Uuid(join.fresh).to_string()) } else { join.member.clone() };
        let refused = |error| JoinRefused { error, member: join.member.clone() };
        // The client chooses this id, and the key of a record stores it with a 16-bit length.
        if i16::try_from(id.len()).is_err() {
            return Err(refused(Error::UnknownMemberId));
        }
        let protocols = kept(&join.protocols);
        let is_shared = |it: &Protocol| {
            self.group.counts.protocols.of(&it.name) == self.group.counts.classic_members
        };
        let is_supported = self.config.migration != Migration::Disabled
            && &*join.protocol_type == CONSUMER_PROTOCOL
            && protocols.iter().any(is_shared);
        let subscription = protocols.first().and_then(|first| Subscription::read(&first.metadata));
        let Some(subscription) = subscription.filter(|_| is_supported) else {
            return Err(refused(Error::InconsistentGroupProtocol));
        };
        match &join.instance {
            None if is_new && join.version >= ID_REQUIRED_SINCE => {
                return Err(JoinRefused { error: Error::MemberIdRequired, member: id });
            }
            Some(instance) if !is_new => {
                _ = self.group.identify(&id, Some(instance)).map_err(refused)?;
            }
            instance => {
                _ = self.admit(&id, instance.as_deref(), true).map_err(|it| refused(it.error))?;
            }
        }
        let before = self.member(&id).metadata.clone();
        let protocol = protocols[0].name.clone();
        let rebalance_timeout_ms = match join.rebalance_timeout_ms {
            -1 => join.session_timeout_ms, // Version 0 has no rebalance timeout.
            other => other,
        };
        let owned = subscription.owned.into_iter();
        let owned: TopicPartitions = owned
            .filter_map(|(name, indexes)| Some((self.cluster.topic(&name)?.id, indexes)))
            .collect();
        let metadata = Metadata {
            instance: join.instance.or_else(|| before.instance.clone()),
            rack: subscription.rack.or_else(|| before.rack.clone()),
            client_id: join.client_id,
            client_host: join.client_host,
            topics: subscription.topics.into(),
            regex: Text::default(),
            rebalance_timeout_ms,
            assignor: before.assignor.clone(),
            classic: Some(Classic { session_timeout_ms: join.session_timeout_ms, protocols }),
        };
        let subscription_changed =
            self.set_metadata(&id, metadata).map_err(|it| refused(it.error))?;
        self.update_group_epoch(self.needs_new_epoch(&before, &id));
        self.update_target();
        let owned: Vec<PartitionId> = each_of(&owned).collect();
        let report = Report { epoch: None, owned: Some(&owned), may_lag: false };
        self.reconcile(&id, report, subscription_changed);
        self.hear_from(&id);
        self.await_request(&id);
        Ok(Joined {
            generation: self.member(&id).current.epoch,
            protocol_type: Some(join.protocol_type),
            protocol: Some(protocol),
            leader: Text::default(),
            skip_assignment: false,
            member: id,
            members: Vec::new(),
        })
    }

    pub fn classic_sync(&mut self, sync: &SyncGroup) -> Result<Synced, Error> {
        let member = self.classic_member(&sync.member, sync.instance.as_ref(), sync.generation)?;
        let protocol = member.metadata.protocols().first().map(|first| &first.name);
        if sync.protocol_type.as_deref().is_some_and(|it| it != CONSUMER_PROTOCOL)
            || (sync.protocol.is_some() && sync.protocol.as_ref() != protocol)
        {
            return Err(Error::InconsistentGroupProtocol);
        }
        // A member that must revoke partitions needs its assignment first, and then joins again anyway.
        if member.current.epoch < self.group.epochs.assignment
            && member.current.progress != Progress::Unrevoked
        {
            self.await_request(&sync.member);
            return Err(Error::RebalanceInProgress);
        }
        let assignment = self.classic_assignment(&member.metadata, member.current.assigned.keys());
        self.group.set_unlogged(&sync.member, |member| member.step_ends = Instant::NEVER);
        self.hear_from(&sync.member);
        Ok(Synced {
            protocol_type: sync.protocol_type.clone(),
            protocol: sync.protocol.clone(),
            assignment,
        })
    }

    pub fn classic_heartbeat(&mut self, heartbeat: &Heartbeat) -> Result<(), Error> {
        let Heartbeat { member: id, instance, generation, .. } = heartbeat;
        let member = self.classic_member(id, instance.as_ref(), *generation)?;
        let current = &*member.current;
        let must_join = current.epoch < self.group.epochs.assignment
            || match current.progress {
                Progress::Stable => false,
                Progress::Unrevoked => true,
                Progress::Unreleased => {
                    !member.target().any(|it| self.is_owned_by_another(*it, current))
                }
            };
        self.hear_from(id);
        if must_join {
            self.await_request(id);
            return Err(Error::RebalanceInProgress);
        }
        // Without members of the consumer protocol, nothing else would compute the next target.
        self.update_group_epoch(false);
        self.update_target();
        Ok(())
    }

    /// An operator may also remove members of the consumer protocol, and may name only the instance id (KIP-345).
    pub fn classic_leave(&mut self, leaving: &[Leaving]) -> Vec<Left> {
        let mut ids = Vec::new();
        let one = |one: &Leaving| {
            let holder = one.instance.as_ref().and_then(|instance| self.group.static_id(instance));
            let id = holder.filter(|_| one.member.is_empty()).unwrap_or(&one.member);
            let error = self.group.identify(id, one.instance.as_ref()).err();
            ids.extend(error.is_none().then(|| id.clone()));
            one.left(error)
        };
        let left = leaving.iter().map(one).collect();
        self.remove(&ids);
        left
    }

    /// Sorted `partitions` in the format that the classic member reads.
    pub(super) fn classic_assignment<'a>(
        &self,
        member: &Metadata,
        partitions: impl IntoIterator<Item = &'a PartitionId>,
    ) -> Bytes {
        let named = |(id, indexes)| Some((self.cluster.topic_name(id)?, indexes));
        let subscription = member.protocols().first().map_or(&[][..], |first| &first.metadata);
        subscription::write_assignment(
            subscription,
            by_topic(partitions).into_iter().filter_map(named),
        )
    }

    fn classic_member(
        &self,
        id: &str,
        instance: Option<&Text>,
        generation: i32,
    ) -> Result<&Member, Error> {
        match self.group.identify(id, instance)? {
            member if !member.is_classic() => Err(Error::UnknownMemberId),
            member if member.current.epoch != generation => Err(Error::IllegalGeneration),
            member => Ok(member),
        }
    }

    /// The member must send its next JoinGroup or SyncGroup within its rebalance timeout.
    fn await_request(&mut self, id: &str) {
        let now = self.now.clock;
        self.group.set_unlogged(id, |member| {
            let deadline = now.after(millis(member.metadata.rebalance_timeout_ms));
            member.step_ends = member.step_ends.min(deadline);
        });
    }
}
