//! Turns a classic group with members into a consumer group, and back (`group.consumer.migration.policy`).

use super::draft::Draft;
use super::member::{Classic, Current, Member, Metadata, PartitionEpochs, Partitions};
use crate::classic::subscription::{self, Subscription};
use crate::classic::{self, CONSUMER_PROTOCOL, ClassicGroup, State, Waiting};
use crate::config::{Config, Migration, millis};
use crate::error::{Error, Failure};
use crate::members::Progress;
use crate::request::Text;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, PartitionId};

/// No client reads the user data in the assignments of this assignor. librdkafka copies each member's own user data there.
const COOPERATIVE_STICKY: &str = "cooperative-sticky";

impl Draft<'_> {
    /// Takes over the members of a classic group with their partitions. Its generation becomes their epoch.
    pub fn upgrade(&mut self, classic: &ClassicGroup) -> Result<(), Failure> {
        if classic.roster.is_empty() {
            return Ok(());
        }
        let refused = |reason: &str| {
            let message = format!(
                "Cannot upgrade classic group {} to consumer group because {reason}.",
                classic.id
            );
            Failure::new(Error::GroupIdNotFound, message)
        };
        if !matches!(self.config.migration, Migration::Bidirectional | Migration::Upgrade) {
            return Err(refused("online upgrade is disabled"));
        } else if !classic.uses_consumer_protocol() {
            return Err(refused("the group does not use the consumer embedded protocol"));
        } else if classic.roster.len() > self.config.members_max() {
            return Err(refused("the group size exceeds the consumer group maximum size"));
        }
        for (id, member) in classic.roster.iter() {
            let member = self.upgraded(classic, member).map_err(refused)?;
            self.put(id, Some(member));
            self.hear_from(id);
        }
        self.group.epochs.group = classic.generation;
        self.group.epochs.assignment = classic.generation;
        // A rebalance that is in progress would leave partitions without an owner, so it goes on in a new epoch.
        let was_stable = matches!(classic.state, State::Stable { .. });
        self.update_group_epoch(true);
        if was_stable {
            self.group.epochs.group = classic.generation;
        }
        Ok(())
    }

    /// Returns the reason if the member cannot be taken over.
    fn upgraded(
        &self,
        group: &ClassicGroup,
        member: &classic::Member,
    ) -> Result<Member, &'static str> {
        const MALFORMED: &str = "the embedded consumer protocol is malformed";
        let chosen = group.protocol.as_deref().and_then(|protocol| member.metadata(protocol));
        let chosen = chosen.or_else(|| member.protocols.first().map(|first| &first.metadata));
        let subscription = chosen.and_then(|it| Subscription::read(it)).ok_or(MALFORMED)?;
        let assignment = subscription::read_assignment(&member.assignment).ok_or(MALFORMED)?;
        if assignment.has_user_data && group.protocol.as_deref() != Some(COOPERATIVE_STICKY) {
            return Err(
                "an unsupported custom assignor is in use. Switch to a default assignor first",
            );
        }
        let mut target = Partitions::new();
        for (name, indexes) in assignment.partitions {
            let Some(topic) = self.cluster.topic(&name) else { continue };
            let partitions =
                indexes.into_iter().map(|index| PartitionId { topic: topic.id, index });
            // A client's assignor may have given a partition to several members. Kafka cannot load that.
            target.extend(partitions.filter(|partition| self.group.owners.of(partition) == 0));
        }
        let metadata = Metadata {
            instance: member.instance.clone(),
            rack: subscription.rack,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topics: subscription.topics,
            regex: Text::default(),
            rebalance_timeout_ms: member.rebalance_timeout.as_millis() as i32,
            assignor: None,
            classic: Some(Classic {
                session_timeout_ms: member.session_timeout.as_millis() as i32,
                protocols: member.protocols.clone(),
            }),
        };
        let current = Current {
            epoch: group.generation,
            previous_epoch: group.generation,
            progress: Progress::Stable,
            assigned: target.iter().map(|partition| (*partition, group.generation)).collect(),
            revoking: PartitionEpochs::new(),
        };
        Ok(Member {
            metadata: Arc::new(metadata),
            current: Arc::new(current),
            target: Some(Arc::new(target)),
            ..Member::default()
        })
    }

    /// The classic group that replaces this one, and whether it must rebalance. `None` unless this change has
    /// removed or replaced a member, and has left only classic members.
    pub fn downgraded(&self, config: &Config) -> Option<(ClassicGroup, bool)> {
        let members = self.group.members();
        let is_gone =
            |(id, old): (&Text, &Option<Member>)| old.is_some() && !members.contains_key(id);
        if self.group.classic_members != members.len()
            || !(1..=config.members_max()).contains(&members.len())
            || !matches!(self.config.migration, Migration::Bidirectional | Migration::Downgrade)
            || !self.previous.members.iter().any(is_gone)
        {
            return None;
        }
        let mut group = ClassicGroup::new(self.group.id.clone(), self.now.wall);
        for (id, Member { metadata, current, .. }) in members {
            let Classic { session_timeout_ms, protocols } = metadata.classic.as_ref()?;
            let owned: Partitions = current.owned().copied().collect();
            let member = classic::Member {
                // The roster allows an instance id once. Only a damaged log has it twice.
                instance: metadata
                    .instance
                    .clone()
                    .filter(|it| self.group.static_id(it) == Some(id)),
                client_id: metadata.client_id.clone(),
                client_host: metadata.client_host.clone(),
                session_timeout: millis(*session_timeout_ms),
                rebalance_timeout: millis(metadata.rebalance_timeout_ms),
                protocols: Vec::clone(protocols),
                assignment: self.classic_assignment(metadata, &owned),
                waiting: Waiting::Nothing,
                newcomer: false,
                synced: true,
                deadline: Instant::NEVER,
            };
            group.roster.add(id.clone(), member);
            group.hear_from(id, self.now.clock);
        }
        // The members do not know an epoch that this change has begun.
        group.generation = self.previous.epochs.group;
        group.state = State::Stable { sync_by: Instant::NEVER };
        group.protocol_type = Some(Text::from(CONSUMER_PROTOCOL));
        group.protocol = Some(group.roster.vote()?);
        group.leader = members.keys().next().cloned();
        group.subscribed = group.find_subscribed();
        let must_rebalance = self.group.epochs.group != group.generation || !self.group.is_stable();
        Some((group, must_rebalance))
    }
}
