//! The ACLs of one cluster, by the topics to which they apply.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::Acl;
use flowstone_plan::{Access, Rule};
use flowstone_types::{AclPattern, AclResource};

use super::RuleId;

/// The most ACLs that a mark lists. Each takes 20 bytes.
const MARKED_MAX: usize = 500;

/// What a cluster tells about the ACLs of its topics.
#[derive(Debug)]
pub(crate) struct ClusterAcls {
    /// By the name of the topic.
    literal: BTreeMap<String, Access>,
    /// Those of prefixes and of `*`.
    pub(super) patterns: Vec<Acl>,
    pub has_authorizer: bool,
    /// Whether everybody may use a topic without ACLs. `None` if the cluster does not tell.
    pub is_open: Option<bool>,
}

impl ClusterAcls {
    /// `acls` is `None` if the cluster has no authorizer.
    pub fn new(acls: Option<BTreeSet<Acl>>, is_open: Option<bool>) -> Self {
        let has_authorizer = acls.is_some();
        let mut literal = BTreeMap::<String, Access>::new();
        let mut patterns = Vec::new();
        let all = acls.into_iter().flatten();
        for acl in all.filter(|it| it.resource_type == AclResource::Topic.number()) {
            if acl.pattern_type == AclPattern::Literal.number() && acl.resource_name != "*" {
                let rule = acl.rule();
                literal.entry(acl.resource_name).or_default().0.insert(rule);
            } else {
                patterns.push(acl);
            }
        }
        let is_open = if has_authorizer { is_open } else { Some(true) };
        Self { literal, patterns, has_authorizer, is_open }
    }

    /// The rules with the name of this topic.
    pub fn literal(&self, topic: &str) -> impl Iterator<Item = &Rule> + use<'_> {
        self.literal.get(topic).into_iter().flat_map(|it| &it.0)
    }

    /// All rules that apply to it.
    pub fn access(&self, topic: &str) -> Access {
        self.literal(topic).cloned().chain(Access::of(&self.patterns, topic).0).collect()
    }

    /// Whether it is known that some client may not read the topic.
    pub fn refuses_readers(&self, topic: &str) -> bool {
        self.access(topic).in_cluster(self.is_open != Some(false)).refuses_readers()
    }

    /// The value of [`super::Copying::at_promotion`] for a topic that is promoted now. `None` if it does not fit into a mark.
    pub fn digests(&self, topic: &str) -> Option<BTreeSet<RuleId>> {
        let rules = self.granted(topic).0;
        (rules.len() <= MARKED_MAX).then(|| rules.iter().map(RuleId::reading).collect())
    }

    /// The rules that apply to it, with an ALLOW for everybody if it is known to be open to all.
    pub(super) fn granted(&self, topic: &str) -> Access {
        self.access(topic).in_cluster(self.is_open == Some(true))
    }
}
