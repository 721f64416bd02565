//! ShareGroupHeartbeat: members join, get their partitions, leave, or time out.

use super::assignor;
use super::draft::Draft;
use super::group::{Current, Member, Metadata, Partitions};
use super::request::{Initialize, ShareHeartbeat};
use crate::config::{GROUP_BYTES_MAX, millis};
use crate::consumer::{Beat, JOIN_EPOCH, LEAVE_EPOCH, by_topic, metadata_hash};
use crate::error::{Error, Failure};
use crate::members::{earliest_deadline, timed_out, without_timers};
use crate::request::Text;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::PartitionId;

impl Draft<'_> {
    pub fn heartbeat(
        &mut self,
        request: &ShareHeartbeat,
    ) -> Result<(Beat, Option<Initialize>), Failure> {
        let id = &request.member;
        let before = self.identify(request)?;
        let mut beat = Beat {
            member: id.clone(),
            epoch: request.epoch,
            interval_ms: 0,
            assignment: None,
            resolve: None,
        };
        if request.epoch == LEAVE_EPOCH {
            self.remove(core::slice::from_ref(id));
            return Ok((beat, None));
        }
        let has_new_topics = self.update_metadata(&before, request)?;
        let mut initialize = None;
        let version = Some(self.cluster.topics_version());
        if has_new_topics || self.group.whole.epochs.topics_version != version {
            let subscribed = self.update_epoch(has_new_topics);
            self.group.whole.epochs.topics_version = version;
            initialize = self.initialize_missing(&subscribed);
        }
        self.update_target();
        let current = self.reconcile(id, has_new_topics);
        self.hear_from(id);

        // A member with another epoch has missed an answer. One that names its topics repeats all fields after an error.
        let must_tell = request.epoch != before.current.epoch
            || request.topics.is_some()
            || current.assigned != before.current.assigned;
        beat.assignment = must_tell.then(|| by_topic(current.assigned.keys()));
        (beat.epoch, beat.interval_ms) = (current.epoch, self.interval_ms());
        Ok((beat, initialize))
    }

    /// The member that has sent the request. A new one is not in the group yet.
    fn identify(&self, request: &ShareHeartbeat) -> Result<Member, Failure> {
        let (id, got, members_max) = (&request.member, request.epoch, self.config.members_max);
        let (error, message) = match self.group.members().get(id) {
            Some(member) => {
                let Current { epoch, previous_epoch, .. } = *member.current;
                if got <= JOIN_EPOCH || (previous_epoch..=epoch).contains(&got) {
                    return Ok(member.clone());
                }
                let message = format!(
                    "The member has epoch {got}, but the group coordinator knows epoch {epoch}. The member must abandon all its partitions and rejoin."
                );
                (Error::FencedMemberEpoch, message)
            }
            None if got != JOIN_EPOCH => {
                let group = &self.group.id;
                (Error::UnknownMemberId, format!("Member {id} is not a member of group {group}."))
            }
            None if self.group.member_count() < members_max => return Ok(Member::default()),
            None => (
                Error::GroupMaxSizeReached,
                format!(
                    "The share group has reached its maximum capacity of {members_max} members."
                ),
            ),
        };
        Err(Failure::new(error, message))
    }

    /// Stores what the request says of its member. Returns whether the subscription has changed.
    fn update_metadata(&mut self, old: &Member, request: &ShareHeartbeat) -> Result<bool, Failure> {
        let known = &*old.metadata;
        let topics = request.topics.as_ref().unwrap_or(&known.topics);
        let rack = request.rack.as_ref().or(known.rack.as_ref());
        let has_new_topics = request.topics.is_some() && *topics != known.topics;
        let client = (&request.client_id, &request.client_host);
        if has_new_topics
            || rack != known.rack.as_ref()
            || client != (&known.client_id, &known.client_host)
        {
            let metadata = Metadata {
                rack: rack.cloned(),
                client_id: request.client_id.clone(),
                client_host: request.client_host.clone(),
                topics: topics.clone(),
            };
            let bytes = self.group.bytes();
            self.put(&request.member, Some(Member { metadata: Arc::new(metadata), ..old.clone() }));
            if self.group.bytes() > bytes.max(GROUP_BYTES_MAX) {
                let message = format!(
                    "The subscriptions and assignments of the group have reached their limit of {GROUP_BYTES_MAX} bytes."
                );
                return Err(Failure::new(Error::GroupMaxSizeReached, message));
            }
        }
        Ok(has_new_topics)
    }

    /// Raises the group epoch if the members or their subscriptions have `changed`, or if their topics have. Returns the
    /// subscribed topics.
    fn update_epoch(&mut self, changed: bool) -> BTreeSet<Text> {
        let subscribed = self.group.subscribed();
        let hash = metadata_hash(subscribed.iter(), self.cluster);
        if changed || hash != self.group.whole.epochs.metadata_hash {
            self.raise_epoch();
            self.group.whole.epochs.metadata_hash = hash;
        }
        subscribed
    }

    /// Computes the target assignment of the group epoch, unless the last one is younger than `share.assignment.interval.ms`.
    fn update_target(&mut self) {
        let whole = &self.group.whole;
        let is_young =
            whole.epochs.was_assigned_within(self.config.assignment_interval_ms, self.now);
        if whole.epochs.assignment == whole.epochs.group || is_young {
            return;
        }
        let members: Vec<_> = self.group.members().iter().collect();
        let mut targets = alloc::vec![Partitions::new(); members.len()];
        for name in self.group.subscribed() {
            let Some(topic) = self.cluster.topic(&name).map(|topic| topic.id) else { continue };
            let Some(state) = whole.topics.get(&topic) else { continue };
            let partition = |index| PartitionId { topic, index };
            let (mut places, mut subscribers) = (Vec::new(), Vec::new());
            for (place, (_, member)) in members.iter().enumerate() {
                if member.metadata.topics.contains(&name) {
                    let had = member
                        .target
                        .iter()
                        .flat_map(|all| all.range(partition(0)..=partition(i32::MAX)));
                    let previous = had.map(|it| it.index).collect();
                    subscribers.push(assignor::Subscriber { previous, load: targets[place].len() });
                    places.push(place);
                }
            }
            let assigned = assignor::assign(&state.initialized, &subscribers);
            for (place, indexes) in places.into_iter().zip(assigned) {
                targets[place].extend(indexes.into_iter().map(partition));
            }
        }
        let changed = members.into_iter().zip(targets).filter_map(|((id, member), target)| {
            let is_new = member.target.as_deref() != Some(&target);
            is_new
                .then(|| (id.clone(), Member { target: Some(Arc::new(target)), ..member.clone() }))
        });
        for (id, member) in changed.collect::<Vec<_>>() {
            self.put(&id, Some(member));
        }
        self.group.whole.epochs.assignment = self.group.whole.epochs.group;
        self.group.whole.epochs.assigned_at = self.now.wall;
    }

    /// Gives a member its target, without the topics that it has left since.
    fn reconcile(&mut self, id: &Text, has_new_topics: bool) -> Arc<Current> {
        let (member, epoch) = (&self.group.members()[id], self.group.whole.epochs.assignment);
        let old = &member.current;
        if old.epoch == epoch && !has_new_topics {
            return Arc::clone(old);
        }
        let topics = member.metadata.topics.iter().filter_map(|name| self.cluster.topic(name));
        let topics: BTreeSet<_> = topics.map(|topic| topic.id).collect();
        let target = member.target();
        let current = Arc::new(Current {
            epoch,
            previous_epoch: if old.epoch == epoch { old.previous_epoch } else { old.epoch },
            assigned: target.filter(|it| topics.contains(&it.topic)).map(|it| (*it, 0)).collect(),
            ..Current::default()
        });
        self.put(id, Some(Member { current: Arc::clone(&current), ..member.clone() }));
        current
    }

    fn remove(&mut self, ids: &[Text]) {
        for id in ids {
            self.put(id, None);
        }
        if !ids.is_empty() {
            self.update_epoch(true);
        }
    }

    /// Removes the members whose session has ended, and starts the sessions of members that were loaded.
    pub fn time_out(&mut self) {
        for id in without_timers(self.group.members()) {
            self.hear_from(&id);
        }
        self.remove(&timed_out(&self.group.id, self.group.members(), self.now.clock, |_| 0));
        self.group.wake = earliest_deadline(self.group.members());
    }

    fn hear_from(&mut self, id: &str) {
        let timeout = millis(self.config.session_timeout_ms);
        self.group.set_session_end(id, self.now.clock.after(timeout));
    }

    fn interval_ms(&self) -> i32 {
        let (usual, epochs) = (self.config.heartbeat_interval_ms, &self.group.whole.epochs);
        epochs.interval_ms(
            usual,
            epochs.assignment != epochs.group,
            self.group.member_count(),
            self.now,
        )
    }
}
