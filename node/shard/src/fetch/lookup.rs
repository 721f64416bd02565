//! Finds the partitions that a fetch names, and checks that its sender may read them.

use crate::shard::Shard;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::fetch::places::{Found, Places, Standpoint};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use std::sync::Arc;

/// Who sends a fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    Consumer,
    Follower,
    /// A broker that fetches for a repair. Its ClusterAction on the cluster counts as Read, as for
    /// a follower.
    Repair,
    /// The sender names a replica id, but lacks ClusterAction on the cluster.
    RefusedFollower,
}

/// Looks up the partitions of one fetch.
pub struct Lookup<'a> {
    shard: &'a Shard,
    permissions: &'a Permissions<'a>,
    pub sender: Sender,
    is_session: bool,
}

impl<'a> Lookup<'a> {
    /// Creates the lookup. A follower's permission is checked for each of its requests.
    pub fn new(
        shard: &'a Shard,
        permissions: &'a Permissions<'a>,
        reader: &Reader,
        is_session: bool,
    ) -> Self {
        let sender =
            if reader.is_repair() && permissions.allows_cluster(AclOperation::ClusterAction) {
                Sender::Repair
            } else if !reader.is_follower() {
                Sender::Consumer
            } else if permissions.check_cluster(AclOperation::ClusterAction).is_ok() {
                Sender::Follower
            } else {
                Sender::RefusedFollower
            };
        Self { shard, permissions, sender, is_session }
    }

    /// The state on which the reader's results depend now.
    pub fn standpoint(&self, reader: &Reader) -> Standpoint {
        let Self { shard, permissions, sender, .. } = self;
        // Each interval of the audit log has a line for each topic that is read.
        let audited = shard.security.audit.round();
        let (follower, access) = match reader {
            Reader::Consumer { .. } => {
                (None, [audited, shard.security.acls_state(), Some(permissions.generation())])
            }
            Reader::Follower { node, broker_epoch, .. } => {
                let may_follow = *sender == Sender::Follower;
                (Some((*node, *broker_epoch)), [audited, Some(may_follow.into()), None])
            }
        };
        let metadata = (shard.index, shard.replicas.generation());
        Standpoint { follower, isolation: reader.isolation(), access, metadata }
    }

    /// Asks the policy for the permissions that a consumer needs for the partitions that are due.
    pub async fn ask_policy(&self, places: &Places<PartitionKey>) {
        let image = self.shard.view.image();
        let mut topics: Vec<_> =
            places.due().map(|place| (&place.wanted.key, place.topic_name())).collect();
        topics.dedup_by(|a, b| a.0.is_beside(b.0) && a.1 == b.1);
        let names = topics.into_iter().filter_map(|(key, noted)| match key.topic_id {
            id if id.is_zero() => Some(&**key.topic),
            id => image.topics.with_id(id).map(|topic| &*topic.name).or(noted),
        });
        let question = |name| Question::new(AclOperation::Read, AclResource::Topic, name);
        self.permissions.foresee(names.map(question)).await;
    }

    /// Finds a partition. `name` is the topic's name, which a consumer's session keeps.
    pub fn find(&self, key: &PartitionKey, name: &mut Option<Arc<str>>) -> Result<Found, Refusal> {
        let view = &self.shard.view;
        if let Some(name) = name
            && view.topic_name(key.topic_id).is_none()
        {
            return Err(self.why_deleted(name, key.index));
        }
        let id = self.permitted(key)?;
        if self.is_session && self.sender == Sender::Consumer && name.is_none() {
            *name = view.topic_name(key.topic_id);
        }
        Ok(Found { id, owner: self.shard.owners.of(id) })
    }

    fn permitted(&self, key: &PartitionKey) -> Result<PartitionId, Refusal> {
        let PartitionKey { topic, topic_id, index } = key;
        match self.sender {
            Sender::Consumer => {
                self.permissions.partition(AclOperation::Read, topic, *topic_id, *index)
            }
            Sender::Follower | Sender::Repair => {
                self.permissions.accessed(AclOperation::Read, topic, *topic_id, *index)
            }
            // As in Kafka.
            Sender::RefusedFollower => Err(ErrorCode::TopicAuthorizationFailed.into()),
        }
    }

    /// The error for a topic that was deleted after a consumer's session had found its id. As in
    /// Kafka, the session identifies the topic by its name.
    #[cold]
    fn why_deleted(&self, name: &str, index: i32) -> Refusal {
        let allowed = self.permissions.check(AclOperation::Read, AclResource::Topic, name);
        let namesake = allowed.and_then(|()| self.shard.view.resolve(name, Uuid::ZERO, index));
        namesake.err().unwrap_or_else(|| ErrorCode::InconsistentTopicId.into())
    }
}
