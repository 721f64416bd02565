//! Turns a classic group with members into a consumer group, and back (`group.consumer.migration.policy`).

use super::group::Draft;
use super::member::{Classic, Current, Member, Metadata, Partitions};
use crate::classic::subscription::{self, ByTopicName, Subscription};
use crate::classic::{self, CONSUMER_PROTOCOL, ClassicGroup, State, Waiting};
use crate::config::{Config, Migration};
use crate::error::{Error, Failure};
use crate::request::Text;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, PartitionId, millis};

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
        let mut kept = Vec::new();
        for (id, member) in classic.roster.iter() {
            let (mut metadata, assigned, owned) = upgraded(classic, member).map_err(refused)?;
            metadata.topics = self.group.counts.subscriptions.shared(metadata.topics);
            let epoch = classic.generation;
            let current = Arc::new(Current { epoch, previous_epoch: epoch, ..Current::default() });
            self.put(
                id,
                Some(Member { metadata: Arc::new(metadata), current, ..Member::default() }),
            );
            self.give(id, assigned);
            self.hear_from(id);
            kept.push((id, owned));
        }
        // A rebalance may be in progress, or due because a partition has no owner. It then goes on in a new epoch.
        let is_settled =
            matches!(classic.state, State::Stable { .. }) && self.owns_all_partitions();
        // Until it ends, a cooperative member has partitions that its assignment lacks.
        for (id, owned) in kept.into_iter().filter(|_| !is_settled) {
            self.give(id, owned);
        }
        self.group.epochs.group = classic.generation;
        self.group.epochs.assignment = classic.generation;
        self.update_group_epoch(true);
        if is_settled {
            self.group.epochs.group = classic.generation;
        }
        Ok(())
    }

    /// Adds partitions to those of a member that is taken over.
    fn give(&mut self, id: &Text, partitions: ByTopicName) {
        let member = self.member(id);
        let mut current = Current::clone(&member.current);
        for (name, indexes) in partitions {
            let Some(topic) = self.cluster.topic(&name) else { continue };
            let all = indexes.into_iter().map(|index| PartitionId { topic: topic.id, index });
            // A client's assignor may have given a partition to several members. Kafka cannot load that.
            let free = all.filter(|partition| self.group.counts.owners.of(partition) == 0);
            current.assigned.extend(free.map(|partition| (partition, member.current.epoch)));
        }
        let target = Some(Arc::new(current.assigned.keys().copied().collect()));
        self.put(id, Some(Member { current: Arc::new(current), target, ..member.clone() }));
    }

    /// Whether each partition of the subscribed topics has an owner.
    fn owns_all_partitions(&self) -> bool {
        self.group.counts.subscriptions.topics().filter_map(|name| self.cluster.topic(name)).all(
            |topic| {
                let is_owned = |index| {
                    self.group.counts.owners.of(&PartitionId { topic: topic.id, index }) > 0
                };
                (0..topic.partitions).all(is_owned)
            },
        )
    }

    /// The classic group that replaces this one, and whether it must rebalance. `None` unless this change has
    /// removed or replaced a member, and has left only classic members.
    pub fn downgraded(&self, config: &Config) -> Option<(ClassicGroup, bool)> {
        let members = self.group.members();
        let is_gone =
            |(id, old): (&Text, &Option<Member>)| old.is_some() && !members.contains_key(id);
        if self.group.counts.classic_members != members.len()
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
        group.note_generation();
        let must_rebalance = self.group.epochs.group != group.generation || !self.group.is_stable();
        // A record with members and no leader makes the next coordinator rebalance too.
        group.leader = members.keys().next().filter(|_| !must_rebalance).cloned();
        Some((group, must_rebalance))
    }
}

/// A classic member's metadata, its assignment, and the partitions that it had at its last JoinGroup. The error is the reason
/// why the member cannot be taken over.
fn upgraded(
    group: &ClassicGroup,
    member: &classic::Member,
) -> Result<(Metadata, ByTopicName, ByTopicName), &'static str> {
    const MALFORMED: &str = "the embedded consumer protocol is malformed";
    let chosen = group.protocol.as_deref().and_then(|protocol| member.metadata(protocol));
    let chosen = chosen.or_else(|| member.protocols.first().map(|first| &first.metadata));
    let subscription = chosen.and_then(|it| Subscription::read(it)).ok_or(MALFORMED)?;
    let assignment = subscription::read_assignment(&member.assignment).ok_or(MALFORMED)?;
    if assignment.has_user_data && group.protocol.as_deref() != Some(COOPERATIVE_STICKY) {
        return Err("an unsupported custom assignor is in use. Switch to a default assignor first");
    }
    let metadata = Metadata {
        instance: member.instance.clone(),
        rack: subscription.rack,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topics: subscription.topics.into(),
        regex: Text::default(),
        rebalance_timeout_ms: member.rebalance_timeout.as_millis() as i32,
        assignor: None,
        classic: Some(Classic {
            session_timeout_ms: member.session_timeout.as_millis() as i32,
            protocols: member.protocols.clone(),
        }),
    };
    Ok((metadata, assignment.partitions, subscription.owned))
}
