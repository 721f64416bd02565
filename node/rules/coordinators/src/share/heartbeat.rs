//! ShareGroupHeartbeat: members join, get their partitions, or leave.

use super::group::{Current, Draft, Member, Metadata};
use super::request::{Initialize, ShareHeartbeat};
use crate::consumer::{Beat, JOIN_EPOCH, LEAVE_EPOCH, by_topic, metadata_hash};
use crate::error::Failure;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;

impl Draft<'_> {
    pub fn heartbeat(
        &mut self,
        request: &ShareHeartbeat,
    ) -> Result<(Beat, Option<Initialize>), Failure> {
        let id = &request.member;
        if request.epoch == JOIN_EPOCH {
            self.admit(id, None, false)?;
        }
        let before = self.identify(request)?;
        let mut beat = Beat {
            member: id.clone(),
            epoch: request.epoch,
            interval_ms: 0,
            assignment: None,
            resolve: None,
        };
        if request.epoch == LEAVE_EPOCH {
            self.leave(id, request.epoch);
            return Ok((beat, None));
        }
        let has_new_topics = self.update_metadata(&before, request)?;
        let mut initialize = None;
        let version = Some(self.cluster.topics_version());
        if has_new_topics || self.group.epochs.topics_version != version {
            self.update_epoch(has_new_topics);
            self.group.epochs.topics_version = version;
            initialize = self.initialize_missing();
        }
        if has_new_topics {
            self.check_growth()?;
        }
        self.update_target();
        let current = self.reconcile(request, has_new_topics);
        self.hear_from(id);

        // A member with another epoch has missed an answer. One that names its topics repeats all fields after an error.
        let must_tell = request.epoch != before.current.epoch
            || request.topics.is_some()
            || current.assigned != before.current.assigned;
        beat.assignment = must_tell.then(|| by_topic(current.assigned.keys()));
        beat.epoch = current.epoch;
        beat.interval_ms = self.settings.heartbeat_interval_ms;
        Ok((beat, initialize))
    }

    /// The member that has sent the request.
    fn identify(&self, request: &ShareHeartbeat) -> Result<Member, Failure> {
        let id = &request.member;
        let statics = &self.group.statics;
        let member = (statics.identify(self.group.members(), id, None))
            .map_err(|error| statics.stranger(error, &self.group.id, id, None))?;
        if request.epoch > JOIN_EPOCH {
            member.current.check_epoch(request.epoch, None)?;
        }
        Ok(member.clone())
    }

    /// Stores what the request says of its member. Returns whether the subscription has changed.
    fn update_metadata(&mut self, old: &Member, request: &ShareHeartbeat) -> Result<bool, Failure> {
        let known = &*old.metadata;
        let topics = request.topics.as_ref().unwrap_or(&known.topics);
        let rack = request.rack.as_ref().or(known.rack.as_ref());
        let has_new_topics = request.topics.is_some() && *topics != *known.topics;
        let client = (&request.client_id, &request.client_host);
        if has_new_topics
            || rack != known.rack.as_ref()
            || client != (&known.client_id, &known.client_host)
        {
            let metadata = Metadata {
                rack: rack.cloned(),
                client_id: request.client_id.clone(),
                client_host: request.client_host.clone(),
                topics: self.group.counts.subscriptions.shared(Arc::new(topics.clone())),
            };
            self.put(&request.member, Some(Member { metadata: Arc::new(metadata), ..old.clone() }));
            self.check_growth()?;
        }
        Ok(has_new_topics)
    }

    /// Raises the group epoch if the members or their subscriptions have `changed`, or if their topics have.
    pub(super) fn update_epoch(&mut self, changed: bool) {
        let hash = metadata_hash(self.group.counts.subscriptions.topics(), self.cluster);
        if changed || hash != self.group.epochs.metadata_hash {
            self.raise_epoch();
            self.group.epochs.metadata_hash = hash;
        }
    }

    /// Raises the group epoch, at most once in a change.
    pub(super) fn raise_epoch(&mut self) {
        let epochs = &mut self.group.epochs;
        epochs.group = self.previous.epochs.group;
        epochs.raise(epochs.metadata_hash, self.now);
    }

    /// Gives a member its target, without the topics that it has left since.
    fn reconcile(&mut self, request: &ShareHeartbeat, has_new_topics: bool) -> Arc<Current> {
        let id = &request.member;
        let member = &self.group.members()[id];
        let epoch = self.group.epochs.assignment;
        let old = &member.current;
        if old.epoch == epoch && !has_new_topics {
            return Arc::clone(old);
        }
        let topics = member.metadata.topics.iter().filter_map(|name| self.cluster.topic(name));
        let topics: BTreeSet<_> = topics.map(|topic| topic.id).collect();
        let target = member.target();
        // If answers were lost, the member still has an older epoch. That epoch must stay valid.
        let known = if request.epoch == JOIN_EPOCH { old.epoch } else { request.epoch };
        let current = Arc::new(Current {
            epoch,
            previous_epoch: if old.epoch == epoch { old.previous_epoch } else { known },
            assigned: target.filter(|it| topics.contains(&it.topic)).map(|it| (*it, 0)).collect(),
            ..Current::default()
        });
        self.put(id, Some(Member { current: Arc::clone(&current), ..member.clone() }));
        current
    }
}
