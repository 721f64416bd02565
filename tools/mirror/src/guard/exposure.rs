//! Finds the topics that ACLs restrict in the source, and whose copies everybody could read.
//!
//! Each opening refuses a new copy, although a target with OPA looks like an open one. The mirror copies no ACL in any of
//! these cases, so `sync.topic.acls.enabled = false` costs a safe target nothing.

use flowstone_client::{Cluster, Error, Network};

use super::{Danger, Evidence, names};
use crate::acl_steps::ClusterAcls;
use crate::acls::read_acls;
use crate::flow::{Clients, Flow};
use crate::rights::{allows_any_name, has_every_operation, may_change_acls, unless_refused};
use crate::survey::Surveyed;

/// Why a target may let everybody read a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Opening {
    /// It answers `SECURITY_DISABLED`. So does a cluster whose authorizer has no ACLs.
    NoAuthorizer,
    /// It allows everyone where it has no ACL, and takes none from the mirror.
    RefusesAcls,
    /// It hides its ACLs, and allows the mirror any name. ACLs for `*` would do the same.
    HidesAcls,
    /// It allows everyone where it has no ACL, and the source hides the ACLs that the copy needs.
    GetsNoAcls,
    /// The mirror has the permissions, but its attempt to create the ACLs has failed.
    Failed(Error),
}

impl Opening {
    fn reason(&self, [source, target]: [&str; 2]) -> String {
        let cause = match self {
            Self::NoAuthorizer => format!("{target} has no authorizer with ACLs. Give it one"),
            Self::RefusesAcls => format!(
                "{target} allows everyone on a topic without ACLs, and the mirror may not create ACLs there. Allow it Alter on that cluster"
            ),
            Self::HidesAcls => format!(
                "{target} seems to allow everyone on a topic without ACLs, and the mirror may not create ACLs there. Allow it Describe, DescribeConfigs and Alter on that cluster"
            ),
            Self::GetsNoAcls => format!(
                "{target} may allow everyone, and the mirror may not read the ACLs of {source}. Allow it Describe on the cluster {source}"
            ),
            Self::Failed(error) => format!(
                "{target} allows everyone on a topic without ACLs, and the mirror could not create them: {error}"
            ),
        };
        format!(
            "ACLs restrict the topic in {source}, but everybody could read its copy. {cause}. If the copy is protected in another way, or may be open, set sync.topic.acls.enabled = false"
        )
    }
}

impl<N: Network + Clone> Flow<N> {
    /// The dangers of all topics that the mirror copies or would copy.
    pub async fn open_copies(
        &self,
        clients: &mut Clients<N>,
        topics: &[Surveyed],
    ) -> Result<Vec<Danger>, Error> {
        let topics: Vec<&Surveyed> = topics.iter().filter(|it| self.is_guarded(it)).collect();
        Ok(Box::pin(self.exposure(clients, &topics, None)).await?.into_iter().collect())
    }

    /// The danger of the `new` topics. `failure` is why the mirror has just failed to create their ACLs.
    pub(super) async fn exposure(
        &self,
        (source, target): &mut Clients<N>,
        new: &[&Surveyed],
        failure: Option<Error>,
    ) -> Result<Option<Danger>, Error> {
        // A field rule is there to give the copy other readers.
        let mut topics: Vec<_> = new.iter().copied().filter(|it| it.rule.is_none()).collect();
        if topics.is_empty() || self.config.every.acls.is_none() {
            return Ok(None);
        }
        let ours = unless_refused(read_acls(source).await.map(Some))?;
        topics.retain(|it| ours.as_ref().is_none_or(|ours| ours.refuses_readers(&it.source.name)));
        if topics.is_empty() {
            return Ok(None);
        }
        let theirs = unless_refused(read_acls(target).await.map(Some))?;
        let Some(opening) = opening(target, theirs.as_ref(), ours.is_some(), failure).await? else {
            return Ok(None);
        };
        let mut exposed = Vec::new();
        for topic in topics {
            // Where the source hides its ACLs, only a right that the mirror lacks shows that the topic has some.
            let has_acls =
                ours.is_some() || !has_every_operation(source, &topic.source.name).await?;
            if has_acls && is_open(target, theirs.as_ref(), &topic.name).await? {
                exposed.push(topic);
            }
        }
        let aliases = [&*self.config.source.alias, &*self.config.target.alias];
        Ok(Danger::of(names(&exposed), Evidence::Certain(opening.reason(aliases))))
    }
}

/// `None` if the target denies by default, or if the copies get their ACLs. `acls` is `None` if the target hides them.
async fn opening(
    target: &mut Cluster<impl Network>,
    acls: Option<&ClusterAcls>,
    knows_source: bool,
    failure: Option<Error>,
) -> Result<Option<Opening>, Error> {
    Ok(match acls {
        Some(acls) if !acls.has_authorizer => Some(Opening::NoAuthorizer),
        Some(acls) if acls.is_open == Some(false) => None,
        None if !allows_any_name(target).await? => None,
        _ if !knows_source => Some(Opening::GetsNoAcls),
        None => Some(Opening::HidesAcls),
        Some(_) if !may_change_acls(target).await? => Some(Opening::RefusesAcls),
        Some(_) => failure.map(Opening::Failed),
    })
}

/// Whether no ACL limits the topic, which need not exist, in a target that has an [`Opening`].
async fn is_open(
    target: &mut Cluster<impl Network>,
    acls: Option<&ClusterAcls>,
    topic: &str,
) -> Result<bool, Error> {
    match acls {
        Some(acls) if !acls.access(topic).0.is_empty() => Ok(false),
        Some(ClusterAcls { is_open: Some(is_open), .. }) => Ok(*is_open),
        Some(_) | None => has_every_operation(target, topic).await,
    }
}
