//! The ACLs with which a fork topic refuses the readers whom its original refuses.

use flowstone_client::{Cluster, Error, Network};
use flowstone_plan::{Access, Rule};

use crate::names::fork_topic;

/// Who may use an original and its fork topic.
pub(crate) struct ForkAccess {
    pub original: Access,
    /// The rules that the fork topic needs, so that it refuses the readers whom the original refuses.
    pub missing: Vec<Rule>,
    /// The fork topic with these rules.
    pub after: Access,
}

/// `None` if the cluster has no authorizer, or does not show its ACLs.
pub(crate) async fn fork_access(
    target: &mut Cluster<impl Network>,
    topic: &str,
) -> Result<Option<ForkAccess>, Error> {
    let mut found = Vec::new();
    for name in [topic, &fork_topic(topic)] {
        match target.acls_if_enabled(Some(name)).await {
            Ok(Some(acls)) => found.push(Access::of(&acls, name)),
            Err(error) if error.may_pass() => return Err(error),
            Ok(None) | Err(_) => return Ok(None),
        }
    }
    let [original, mut after] = <[Access; 2]>::try_from(found).expect("both were read");
    let is_open = target.is_open_without_acls().await?;
    let mut missing = original.for_copy(&after, is_open.unwrap_or(true));
    missing.retain(|rule| rule.allows() || rule.is_about_reading());
    after.0.extend(missing.iter().cloned());
    let [original, after] = [original, after].map(|it| it.in_cluster(is_open == Some(true)));
    Ok(Some(ForkAccess { original, missing, after }))
}
