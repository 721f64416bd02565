//! The rights that the mirror lacks. Nothing is written to find them.

use flowstone_client::{Cluster, Error, Network, check};
use flowstone_types::AclOperation;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::{
    DescribeGroupsRequest, DescribeTransactionsRequest, GroupId, MetadataRequest,
};
use flowstone_wire::{ErrorCode, string, topic_name};

use crate::config::Mode;
use crate::flow::Flow;

/// First version of Metadata that tells the operations which the client may use (KIP-430).
const OPERATIONS_SINCE: i16 = 8;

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

impl<N: Network + Clone> Flow<N> {
    /// Checks the rights on a topic of the target, which need not exist.
    pub(crate) async fn check_rights_on_copy(
        &self,
        target: &mut Cluster<N>,
        name: &str,
    ) -> Result<(), Error> {
        let needed: &[_] = match self.config.mode {
            Mode::Exact => &[AclOperation::Write, AclOperation::Read],
            Mode::Copy => &[AclOperation::Write],
        };
        match missing_operation(target, name, needed).await? {
            Some(missing) => Err(Error::Invalid(self.lacks(missing, &format!("topic {name}")))),
            None => Ok(()),
        }
    }

    /// A message for the flow's group, and for its first transactional id, if the mirror may not even describe them.
    /// Any broker answers that, also one that is not their coordinator.
    pub async fn missing_rights(&self, target: &mut Cluster<N>) -> Result<Vec<String>, Error> {
        let mut missing = Vec::new();
        let group = &self.config.group;
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(string(group))]);
        let groups = target.call_any(|_| request).await?.groups;
        if groups.iter().any(|it| it.error_code == ErrorCode::GroupAuthorizationFailed as i16) {
            missing.push(self.lacks(AclOperation::Read, &format!("group {group}")));
        }
        if self.config.mode == Mode::Copy
            && target.any().await?.speaks::<DescribeTransactionsRequest>()
        {
            let id = self.transactional_id();
            let request =
                DescribeTransactionsRequest::default().with_transactional_ids(vec![id.clone()]);
            let states = target.call_any(|_| request).await?.transaction_states;
            let refused = ErrorCode::TransactionalIdAuthorizationFailed as i16;
            if states.iter().any(|it| it.error_code == refused) {
                let resource = format!("transactional id {}", id.0);
                missing.push(self.lacks(AclOperation::Write, &resource));
            }
        }
        Ok(missing)
    }

    fn lacks(&self, operation: AclOperation, resource: &str) -> String {
        let target = &self.config.target.alias;
        format!("the mirror lacks {operation:?} on the {resource} in {target}. Add an ACL")
    }
}
