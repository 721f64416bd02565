//! Decides the ACLs of one copy. The mirror performs these steps, and the plan shows their result. Pure.
//!
//! Invariants:
//!
//! - A copy refuses each reader whom its source denies.
//! - If its source refuses any reader, a copy never lacks an ACL in a cluster that would then open it to all.
//! - Nobody gets the right to write to a copy, unless everybody had that right.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::Acl;
use flowstone_plan::{Access, Rule};
use flowstone_tls::{hex, sha256};
use flowstone_types::{AclOperation, AclPattern, AclResource};

/// The most ACLs that a mark lists as revoked. With more, it has only [`ALL_REVOKED`], and no ALLOW is copied.
const REVOKED_MAX: usize = 200;
const ALL_REVOKED: &str = "*";

/// What a cluster tells about the ACLs of its topics.
#[derive(Debug)]
pub(crate) struct ClusterAcls {
    /// By the name of the topic.
    literal: BTreeMap<String, Access>,
    /// Those of prefixes and of `*`.
    patterns: Vec<Acl>,
    pub has_authorizer: bool,
    /// Whether everybody may use a topic without ACLs. `None` if the cluster does not tell.
    pub is_open: Option<bool>,
}

impl ClusterAcls {
    /// `acls` is `None` if the cluster has no authorizer.
    pub fn new(acls: Option<BTreeSet<Acl>>, is_open: Option<bool>) -> Self {
        let has_authorizer = acls.is_some();
        let (mut literal, mut patterns) = (BTreeMap::<String, Access>::new(), Vec::new());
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
}

/// A topic and its copy.
pub(crate) struct Copying<'a> {
    pub source: &'a str,
    pub copy: &'a str,
    /// Otherwise the copy only gets the rules that refuse readers.
    pub gets_allows: bool,
    /// A field rule is there to give the copy other readers.
    pub is_protected: bool,
    /// The digests of the ALLOWs that the copy must not get again.
    pub revoked: &'a [String],
    /// The digests of the ALLOWs that the mirror has given it.
    pub copied: Option<&'a BTreeSet<String>>,
}

/// The changes of a copy's literal ACLs. All creations come before the removals.
#[derive(Debug, Default)]
pub(crate) struct AclSteps {
    pub create: Vec<Rule>,
    pub remove: Vec<Rule>,
    /// The new value of [`Copying::copied`].
    pub copied: BTreeSet<String>,
    /// The rules that apply to the copy after the steps.
    pub after: Access,
}

impl Copying<'_> {
    /// Whether there can be any step, whatever the target has.
    pub fn may_have_steps(&self, source: &ClusterAcls) -> bool {
        self.copied.is_some_and(|it| !it.is_empty())
            || source.literal(self.source).next().is_some()
            || self.must_refuse(source)
    }

    pub fn steps(&self, source: &ClusterAcls, target: &ClusterAcls) -> AclSteps {
        let (present, mut steps) = (target.access(self.copy), AclSteps::default());
        let mut wanted = BTreeSet::new();
        if self.gets_allows {
            wanted = self.copied_rules(source, target);
            steps.copied = wanted.iter().filter(|it| it.allows()).map(digest).collect();
            let is_revoked = |it: &&Rule| self.has_copied(it) && !wanted.contains(*it);
            steps.remove = target.literal(self.copy).filter(is_revoked).cloned().collect();
        }
        let kept = target.literal(self.copy).filter(|it| !steps.remove.contains(it)).cloned();
        let of_patterns = Access::of(&target.patterns, self.copy).0;
        let mut after: Access = kept.chain(of_patterns).chain(wanted.iter().cloned()).collect();
        if self.must_refuse(source) {
            let mut denies = self.denies(source);
            // The ALLOWs that are removed are in force until then.
            denies.retain(|it| after.is_limited_by(it) || present.is_limited_by(it));
            let is_open = after.0.is_empty() && denies.is_empty() && target.is_open != Some(false);
            denies.extend(is_open.then(Rule::placeholder));
            after.0.extend(denies.iter().cloned());
            wanted.extend(denies);
        }
        for rule in target.literal(self.copy) {
            wanted.remove(rule);
        }
        AclSteps { create: wanted.into_iter().collect(), after, ..steps }
    }

    /// Whether the steps close a copy that is open to all, although its source has no literal ACL to copy.
    pub fn closes_open_copy(&self, source: &ClusterAcls, target: &ClusterAcls) -> bool {
        target.has_authorizer
            && target.is_open != Some(false)
            && target.access(self.copy).0.is_empty()
            && source.literal(self.source).all(|it| as_copied(it).is_none())
            && !self.steps(source, target).create.is_empty()
    }

    fn must_refuse(&self, source: &ClusterAcls) -> bool {
        !self.is_protected && source.refuses_readers(self.source)
    }

    fn has_copied(&self, rule: &Rule) -> bool {
        rule.allows() && self.copied.is_some_and(|it| it.contains(&digest(rule)))
    }

    /// The literal ACLs, as in MirrorMaker 2, and each DENY of a prefix or of `*` that limits one of them.
    /// A copy that would be open to all gets the ALLOWs of these patterns too, so that the source's clients keep their access.
    fn copied_rules(&self, source: &ClusterAcls, target: &ClusterAcls) -> BTreeSet<Rule> {
        let is_revoked = |rule: &Rule| {
            rule.allows() && self.revoked.iter().any(|it| it == ALL_REVOKED || *it == digest(rule))
        };
        let literal = source.literal(self.source).filter_map(as_copied);
        let mut rules: BTreeSet<Rule> = literal.filter(|it| !is_revoked(it)).collect();
        let in_target = target.access(self.copy).0;
        let of_others = in_target.iter().filter(|it| !self.has_copied(it));
        let would_be_open = target.is_open == Some(true)
            && self.must_refuse(source)
            && !rules.iter().chain(of_others).any(Rule::allows);
        let (allows, denies): (Vec<_>, Vec<_>) =
            Access::of(&source.patterns, self.source).0.into_iter().partition(Rule::allows);
        let stays = |it: &Rule| !self.is_protected && self.has_copied(it);
        rules.extend(
            allows.into_iter().filter(|it| (would_be_open || stays(it)) && !is_revoked(it)),
        );
        let all = AclOperation::All.number();
        let implied =
            [all, AclOperation::Describe.number(), AclOperation::DescribeConfigs.number()];
        let limits = |deny: &Rule| {
            rules.iter().any(|it| {
                it.allows()
                    && it.may_share_client(deny)
                    && ([all, deny.operation].contains(&it.operation)
                        || implied.contains(&deny.operation))
            })
        };
        let limiting: Vec<Rule> = denies.into_iter().filter(limits).collect();
        rules.extend(limiting);
        rules
    }

    /// A DENY for each reader whom the source denies. A DENY of a pattern takes only Read from the copy.
    fn denies(&self, source: &ClusterAcls) -> Vec<Rule> {
        let denies_reading = |it: &Rule| !it.allows() && it.is_about_reading();
        let of_patterns =
            Access::of(&source.patterns, self.source).0.into_iter().filter(denies_reading);
        let literal = source.literal(self.source).filter(|it| denies_reading(it)).cloned();
        literal
            .chain(of_patterns.map(|it| Rule { operation: AclOperation::Read.number(), ..it }))
            .collect()
    }
}

/// What a copy gets of a literal ACL.
pub(crate) fn as_copied(rule: &Rule) -> Option<Rule> {
    match AclOperation::from_number(rule.operation).filter(|_| rule.allows()) {
        Some(AclOperation::Write) => None,
        Some(AclOperation::All) => {
            Some(Rule { operation: AclOperation::Read.number(), ..rule.clone() })
        }
        _ => Some(rule.clone()),
    }
}

/// The short form in which a mark lists revoked ACLs.
pub(crate) fn digests(revoked: &[Rule]) -> Vec<String> {
    if revoked.len() > REVOKED_MAX {
        return vec![ALL_REVOKED.to_owned()];
    }
    revoked.iter().map(digest).collect()
}

fn digest(rule: &Rule) -> String {
    let text = format!("{} {} {}", rule.operation, rule.host, rule.principal);
    hex(&sha256(text.as_bytes())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOSED: &str = "-flowstone-nobody:read";

    /// ACLs of the topic `pay`, such as `+anna:read -@guests:all*`. The last one is for a group, and for a prefix.
    fn acls(text: &str) -> BTreeSet<Acl> {
        let acl = |word: &str| {
            let (user, operation) = word[1..].trim_end_matches('*').split_once(':').unwrap();
            let index = ["all", "read", "write"].iter().position(|it| *it == operation).unwrap();
            let rule = Rule {
                permission: if word.starts_with('+') { 3 } else { 2 },
                principal: user
                    .strip_prefix('@')
                    .map_or(format!("User:{user}"), |it| format!("Group:{it}")),
                operation: 2 + index as i8,
                host: "*".to_owned(),
            };
            Acl { pattern_type: if word.ends_with('*') { 4 } else { 3 }, ..Acl::on("pay", rule) }
        };
        text.split_whitespace().map(acl).collect()
    }

    fn rules(text: &str) -> Vec<Rule> {
        Access::of(&acls(text), "pay").0.into_iter().collect()
    }

    /// The source is open. `copied` has the ALLOWs of the target that are the mirror's.
    fn steps(
        source: &str,
        (target, is_open): (&str, Option<bool>),
        copied: &str,
        gets_allows: bool,
    ) -> AclSteps {
        let copied = rules(copied).iter().map(digest).collect();
        let copying = Copying {
            source: "pay",
            copy: "pay",
            gets_allows,
            is_protected: false,
            revoked: &[],
            copied: Some(&copied),
        };
        let source = ClusterAcls::new(Some(acls(source)), Some(true));
        let steps = copying.steps(&source, &ClusterAcls::new(Some(acls(target)), is_open));
        assert!(
            copying.may_have_steps(&source) || (steps.create.is_empty() && steps.remove.is_empty())
        );
        steps
    }

    #[test]
    fn a_copy_in_an_open_cluster_refuses_whom_its_source_refuses() {
        for (source, target, copied, create, remove) in [
            ("", "", "", "", ""),
            ("+*:all*", "", "", "", ""),
            ("+anna:read*", "", "", "+anna:read", ""),
            ("+anna:read* -bob:read*", "", "", "+anna:read", ""),
            ("+*:all* -bob:read*", "", "", "+*:all -bob:read", ""),
            ("+anna:read*", "+ops:all*", "", "", ""),
            ("+anna:read*", "+anna:read +ops:all", "+anna:read", "", ""),
            ("+shop:write", "", "", CLOSED, ""),
            ("+shop:write", "+anna:read", "+anna:read", CLOSED, "+anna:read"),
            ("+bob:read*", "+anna:read", "+anna:read", "+bob:read", "+anna:read"),
            ("", "+anna:read", "+anna:read", "", "+anna:read"),
        ] {
            let it = steps(source, (target, Some(true)), copied, true);
            assert_eq!(
                (it.create, it.remove),
                (rules(create), rules(remove)),
                "{source} / {target}"
            );
        }
    }

    #[test]
    fn only_a_cluster_that_is_known_to_be_closed_needs_no_acl() {
        for (is_open, gets_allows, create) in
            [(Some(false), true, ""), (None, true, CLOSED), (Some(true), false, CLOSED)]
        {
            assert_eq!(steps("+anna:read*", ("", is_open), "", gets_allows).create, rules(create));
        }
    }

    #[test]
    fn a_copy_gets_each_deny_that_may_limit_one_of_its_readers() {
        for (source, target, create) in [
            ("+@staff:read -@guests:read* -bob:read*", "", "+@staff:read -@guests:read -bob:read"),
            ("+anna:read -@guests:read* -bob:read*", "", "+anna:read -@guests:read"),
            ("-bob:all*", "+@staff:read*", "-bob:read"),
        ] {
            assert_eq!(
                steps(source, (target, Some(false)), "", true).create,
                rules(create),
                "{source}"
            );
        }
    }

    #[test]
    fn the_first_acl_of_an_open_copy_is_foreseen() {
        let copying = Copying {
            source: "pay",
            copy: "pay",
            gets_allows: true,
            is_protected: false,
            revoked: &[],
            copied: None,
        };
        for (source, target, is_open, closes) in [
            ("+anna:read*", "", Some(true), true),
            ("+anna:read*", "", None, true),
            ("+shop:write", "", Some(true), true),
            ("+anna:read*", "", Some(false), false),
            ("+anna:read*", "+mirror:all*", Some(true), false),
            ("+anna:read", "", Some(true), false),
            ("+*:all*", "", Some(true), false),
        ] {
            let ours = ClusterAcls::new(Some(acls(source)), Some(false));
            let theirs = ClusterAcls::new(Some(acls(target)), is_open);
            assert_eq!(copying.closes_open_copy(&ours, &theirs), closes, "{source} / {target}");
        }
    }
}
