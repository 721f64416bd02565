//! The rights that the mirror lacks. Nothing is written to find them.

use flowstone_client::{Cluster, Error, Network, check};
use flowstone_types::AclOperation;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::{
    DescribeClusterRequest, DescribeGroupsRequest, DescribeTransactionsRequest, GroupId,
    MetadataRequest, TransactionalId,
};
use flowstone_wire::{ErrorCode, string, topic_name};

use crate::config::Mode;
use crate::flow::Flow;
use crate::survey::Surveyed;

/// First version of Metadata that tells the operations which the client may use (KIP-430).
const OPERATIONS_SINCE: i16 = 8;
/// The operations of a topic that no other operation implies.
const TOPIC_OPERATIONS: [AclOperation; 6] = [
    AclOperation::Read,
    AclOperation::Write,
    AclOperation::Create,
    AclOperation::Delete,
    AclOperation::Alter,
    AclOperation::AlterConfigs,
];
/// Nobody has an ACL for this name or for its prefix. It is only described.
const UNUSED_NAME: &str = "-flowstone-unused";

/// What a read has found, or nothing if the mirror may not read it. An error that may pass is returned.
pub(crate) fn unless_refused<T: Default>(read: Result<T, Error>) -> Result<T, Error> {
    read.or_else(|error| if error.may_pass() { Err(error) } else { Ok(T::default()) })
}

/// The request for one topic. It does not create the topic.
pub(crate) fn metadata_of(topic: &str) -> MetadataRequest {
    let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default().with_topics(Some(vec![wanted])).with_allow_auto_topic_creation(false)
}

/// The first of these operations that the client may not use on a topic, which need not exist. `None` also if the cluster
/// does not tell. It is an error if the client may not describe the topic.
pub(crate) async fn missing_operation(
    cluster: &mut Cluster<impl Network>,
    name: &str,
    needed: &[AclOperation],
) -> Result<Option<AclOperation>, Error> {
    if cluster.any().await?.version::<MetadataRequest>()? < OPERATIONS_SINCE {
        return Ok(None);
    }
    let request = metadata_of(name).with_include_topic_authorized_operations(true);
    let Some(topic) = cluster.call_any(|_| request).await?.topics.pop() else { return Ok(None) };
    if topic.error_code == ErrorCode::TopicAuthorizationFailed as i16 {
        check(|| format!("topic {name}"), topic.error_code, None)?;
    }
    let has = |it: AclOperation| topic.topic_authorized_operations & (1 << it.number()) != 0;
    // The topic was described, so a broker whose list lacks Describe does not fill that list.
    Ok(needed.iter().copied().find(|it| has(AclOperation::Describe) && !has(*it)))
}

/// Whether the client may do anything with a topic, as everybody may where an open cluster has no ACL.
pub(crate) async fn has_every_operation(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
) -> Result<bool, Error> {
    unless_refused(
        missing_operation(cluster, topic, &TOPIC_OPERATIONS).await.map(|it| it.is_none()),
    )
}

/// Whether the client may use a topic and a transactional id that no ACL names.
pub(crate) async fn allows_any_name(cluster: &mut Cluster<impl Network>) -> Result<bool, Error> {
    Ok(has_every_operation(cluster, UNUSED_NAME).await?
        && !hides_transactional_id(cluster, TransactionalId(string(UNUSED_NAME))).await?)
}

/// Also true if the cluster does not tell.
pub(crate) async fn may_change_acls(cluster: &mut Cluster<impl Network>) -> Result<bool, Error> {
    if !cluster.any().await?.speaks::<DescribeClusterRequest>() {
        return Ok(true);
    }
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let operations = cluster.call_any(|_| request).await?.cluster_authorized_operations;
    let has = |it: AclOperation| operations & (1 << it.number()) != 0;
    Ok(has(AclOperation::Alter) || !has(AclOperation::Describe))
}

/// Any broker answers that, also one that is not the id's coordinator.
async fn hides_transactional_id(
    cluster: &mut Cluster<impl Network>,
    id: TransactionalId,
) -> Result<bool, Error> {
    if !cluster.any().await?.speaks::<DescribeTransactionsRequest>() {
        return Ok(false);
    }
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id]);
    let states = cluster.call_any(|_| request).await?.transaction_states;
    let refused = ErrorCode::TransactionalIdAuthorizationFailed as i16;
    Ok(states.iter().any(|it| it.error_code == refused))
}

impl<N: Network + Clone> Flow<N> {
    /// Checks the rights on a topic of the target, which need not exist.
    pub(crate) async fn check_rights_on_copy(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<(), Error> {
        let name = &topic.name;
        let needed: &[_] = match self.config.mode {
            // Without the fingerprint in its configs, a process with another rule could write to the copy.
            Mode::Exact if topic.rule.is_some() => {
                &[AclOperation::Write, AclOperation::Read, AclOperation::AlterConfigs]
            }
            Mode::Exact => &[AclOperation::Write, AclOperation::Read],
            Mode::Copy => &[AclOperation::Write],
        };
        match missing_operation(target, name, needed).await? {
            Some(missing) => Err(Error::Invalid(self.lacks(missing, &format!("topic {name}")))),
            None => Ok(()),
        }
    }

    /// A message for the flow's group, and for its first transactional id, if the mirror may not even describe them.
    /// Also one if it may not store its exclusions.
    pub async fn missing_rights(&self, target: &mut Cluster<N>) -> Result<Vec<String>, Error> {
        let mut missing = Vec::new();
        let group = &self.config.group;
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(string(group))]);
        let groups = target.call_any(|_| request).await?.groups;
        if groups.iter().any(|it| it.error_code == ErrorCode::GroupAuthorizationFailed as i16) {
            missing.push(self.lacks(AclOperation::Read, &format!("group {group}")));
        }
        let id = self.transactional_id();
        if self.config.mode == Mode::Copy && hides_transactional_id(target, id.clone()).await? {
            missing.push(self.lacks(AclOperation::Write, &format!("transactional id {}", id.0)));
        }
        // Unless the target stores them, a process with an older file could copy the excluded topics.
        if unless_refused(self.read_exclusions(target).await)?.1 {
            let topic = self.config.policy.exclusions();
            let lacking = missing_operation(target, &topic, &[AclOperation::Write]).await?;
            missing.extend(lacking.map(|it| self.lacks(it, &format!("topic {topic}"))));
        }
        Ok(missing)
    }

    fn lacks(&self, operation: AclOperation, resource: &str) -> String {
        let target = &self.config.target.alias;
        format!("the mirror lacks {operation:?} on the {resource} in {target}. Add an ACL")
    }
}
