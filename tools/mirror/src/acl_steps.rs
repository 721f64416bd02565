//! Decides the ACLs of one copy. The mirror performs these steps, and the plan shows their result. Pure.
//!
//! Invariants:
//!
//! - A copy refuses each reader whom its source denies.
//! - If its source refuses any reader, a copy never lacks an ACL in a cluster that would then open it to all.
//! - Nobody gets the right to write to a copy, unless everybody had that right.
//! - The mirror removes only a DENY that it has created, and only if the source allows what it denies.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::Acl;
use flowstone_plan::{Access, Rule};
use flowstone_tls::{hex, sha256};
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};

/// The most ACLs that a mark lists as revoked. With more, it has only [`ALL_REVOKED`], and no ALLOW is copied.
const REVOKED_MAX: usize = 200;
const ALL_REVOKED: &str = "*";
/// In the list of a copy's ACLs, these precede the digest of a DENY, and that of the mirror's ALLOW for itself.
const DENY: &str = "-";
const OWN: &str = "=";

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

    /// Whether any ACL is for a prefix or for `*`.
    pub fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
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
    /// The copy gets no new reader, because the source's name may no longer stand for its records.
    pub only_narrows: bool,
    /// A field rule is there to give the copy other readers.
    pub is_protected: bool,
    /// The digests of the ALLOWs that the copy must not get again.
    pub revoked: &'a [String],
    /// The digests of the ACLs that the mirror has given it.
    pub copied: Option<&'a BTreeSet<String>>,
}

/// The changes of a copy's literal ACLs. All creations come before the removals, which are in their order.
#[derive(Debug, Default)]
pub(crate) struct AclSteps {
    pub create: Vec<Rule>,
    pub remove: Vec<Rule>,
    /// The new value of [`Copying::copied`].
    pub copied: BTreeSet<String>,
    /// The rules that apply to the copy after the steps.
    pub after: Access,
    /// Whether the steps give the first ACL to a copy that may be open to all. That ACL would also refuse the mirror.
    pub closes: bool,
}

impl AclSteps {
    /// The lists to store before the steps and after them, if they differ from the `stored` one. Each ACL that the mirror has
    /// created is listed at all times.
    pub fn lists(&self, stored: &BTreeSet<String>) -> [Option<BTreeSet<String>>; 2] {
        let both = stored | &self.copied;
        let last = (both != self.copied).then(|| self.copied.clone());
        [(both != *stored).then_some(both), last]
    }

    /// Lets the mirror keep the rights that everybody has on a copy which the steps close.
    pub fn keep_access(&mut self, principal: &str) {
        assert!(self.closes, "nobody gets a new right");
        let (own, placeholder) = (Rule::all_for(principal), Rule::placeholder());
        self.create.retain(|it| *it != own && *it != placeholder);
        self.copied.remove(&entry(&placeholder));
        self.copied.insert(own_entry(&own));
        self.create.insert(0, own);
    }
}

impl Copying<'_> {
    /// Whether there can be any step, whatever the target has.
    pub fn may_have_steps(&self, source: &ClusterAcls) -> bool {
        self.copied.is_some_and(|it| !it.is_empty())
            || source.literal(self.source).next().is_some()
            || self.must_refuse(source)
    }

    pub fn steps(&self, source: &ClusterAcls, target: &ClusterAcls) -> AclSteps {
        let present = target.access(self.copy);
        let (mut wanted, mut remove) = (BTreeSet::new(), Vec::new());
        if self.gets_allows {
            wanted = self.copied_rules(source, target);
            wanted.retain(|it| !self.only_narrows || !it.allows() || present.0.contains(it));
            let is_revoked = |it: &&Rule| {
                self.has_copied(it)
                    && !self.is_own(it)
                    && !wanted.contains(*it)
                    && (it.allows() || (!self.only_narrows && self.is_lifted(it, source)))
            };
            remove = target.literal(self.copy).filter(is_revoked).cloned().collect();
            remove.reverse(); // No ALLOW is in force without its DENY.
        }
        let kept = target.literal(self.copy).filter(|it| !remove.contains(it)).cloned();
        let of_patterns = Access::of(&target.patterns, self.copy).0;
        let mut after: Access = kept.chain(of_patterns).chain(wanted.iter().cloned()).collect();
        if self.must_refuse(source) || (self.only_narrows && !remove.is_empty()) {
            let mut denies = if self.is_protected { Vec::new() } else { self.denies(source) };
            // The ALLOWs that are removed are in force until then.
            denies.retain(|it| after.is_limited_by(it) || present.is_limited_by(it));
            let is_open = after.0.is_empty() && denies.is_empty() && target.is_open != Some(false);
            denies.extend(is_open.then(Rule::placeholder));
            after.0.extend(denies.iter().cloned());
            wanted.extend(denies);
        } else if self.gets_allows
            && !self.only_narrows
            && target.is_open == Some(true)
            && after.0.iter().all(|it| self.is_own(it) && !wanted.contains(it))
        {
            // Without the mirror's own ACL, the copy is open again.
            remove.extend(std::mem::take(&mut after.0));
        }
        let mut copied = BTreeSet::new();
        let mut create = wanted.clone();
        for rule in target.literal(self.copy) {
            create.remove(rule);
            if !remove.contains(rule) {
                copied.extend(self.is_own(rule).then(|| own_entry(rule)));
                copied.extend((!rule.allows() && self.has_copied(rule)).then(|| entry(rule)));
            }
        }
        let is_listed = |it: &&Rule| self.gets_allows && (it.allows() || create.contains(*it));
        copied.extend(wanted.iter().filter(is_listed).map(entry));
        let may_be_open = target.has_authorizer && target.is_open != Some(false);
        let closes = may_be_open && present.0.is_empty() && !create.is_empty();
        AclSteps { create: create.into_iter().collect(), remove, copied, after, closes }
    }

    /// The source's ALLOWs that the mirror gives the copy, and that the copy lacks. One of a pattern counts if the copy has had it.
    pub fn lost_allows(&self, source: &ClusterAcls, target: &ClusterAcls) -> Vec<Rule> {
        let present = target.access(self.copy);
        let mut given = Access::of(&source.patterns, self.source).0;
        given.retain(|it| self.has_copied(it) || self.is_revoked(it));
        given.extend(source.literal(self.source).cloned());
        let is_lost =
            |rule: &Rule| rule.allows() && as_copied(rule).is_some_and(|it| !present.includes(&it));
        given.into_iter().filter(is_lost).collect()
    }

    /// Whether the source has a literal ACL that MirrorMaker 2 copies too.
    pub fn has_literal_acls(&self, source: &ClusterAcls) -> bool {
        source.literal(self.source).any(|it| as_copied(it).is_some())
    }

    /// Whether the source allows what this DENY of the copy refuses.
    fn is_lifted(&self, deny: &Rule, source: &ClusterAcls) -> bool {
        if *deny == Rule::placeholder() {
            return !self.must_refuse(source);
        }
        let access = source.access(self.source).in_cluster(source.is_open == Some(true));
        let operation =
            if deny.is_about_reading() { AclOperation::Read.number() } else { deny.operation };
        let deny = Rule { operation, ..deny.clone() };
        !access.includes(&deny)
            && access.includes(&Rule { permission: AclPermission::Allow.number(), ..deny })
    }

    fn must_refuse(&self, source: &ClusterAcls) -> bool {
        !self.is_protected && source.refuses_readers(self.source)
    }

    fn has_copied(&self, rule: &Rule) -> bool {
        self.copied.is_some_and(|it| it.contains(&entry(rule)))
    }

    fn is_revoked(&self, rule: &Rule) -> bool {
        rule.allows() && self.revoked.iter().any(|it| it == ALL_REVOKED || *it == digest(rule))
    }

    /// Whether it is the ALLOW that the mirror has given itself.
    pub fn is_own(&self, rule: &Rule) -> bool {
        rule.allows() && self.copied.is_some_and(|it| it.contains(&own_entry(rule)))
    }

    /// The literal ACLs, as in MirrorMaker 2, and each DENY of a prefix or of `*` that limits one of them.
    /// A copy that would be open to all gets the ALLOWs of these patterns too, so that the source's clients keep their access.
    fn copied_rules(&self, source: &ClusterAcls, target: &ClusterAcls) -> BTreeSet<Rule> {
        let literal = source.literal(self.source).filter(|it| !self.is_revoked(it));
        let mut rules: BTreeSet<Rule> =
            literal.filter_map(as_copied).filter(|it| !self.is_revoked(it)).collect();
        let in_target = target.access(self.copy).0;
        let of_others = in_target.iter().filter(|it| !self.has_copied(it) && !self.is_own(it));
        let would_be_open = target.is_open == Some(true)
            && self.must_refuse(source)
            && !rules.iter().chain(of_others).any(Rule::allows);
        let (allows, denies): (Vec<_>, Vec<_>) =
            Access::of(&source.patterns, self.source).0.into_iter().partition(Rule::allows);
        let stays = |it: &Rule| !self.is_protected && self.has_copied(it);
        rules.extend(
            allows.into_iter().filter(|it| (would_be_open || stays(it)) && !self.is_revoked(it)),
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
fn as_copied(rule: &Rule) -> Option<Rule> {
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

/// How the list of a copy's ACLs names a rule.
fn entry(rule: &Rule) -> String {
    [if rule.allows() { "" } else { DENY }, &digest(rule)].concat()
}

fn own_entry(rule: &Rule) -> String {
    [OWN, &digest(rule)].concat()
}

fn digest(rule: &Rule) -> String {
    let text = format!("{} {} {}", rule.operation, rule.host, rule.principal);
    hex(&sha256(text.as_bytes())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOSED: &str = "-flowstone-nobody:read";

    const PAY: Copying<'static> = Copying {
        source: "pay",
        copy: "pay",
        gets_allows: true,
        only_narrows: false,
        is_protected: false,
        revoked: &[],
        copied: None,
    };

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

    /// The source is open. `copied` has the ACLs that the mirror has created in the target. The mirror is `User:mirror`.
    fn steps(
        source: &str,
        (target, is_open): (&str, Option<bool>),
        copied: &str,
        gets_allows: bool,
    ) -> AclSteps {
        let listed =
            |it: &Rule| if it.principal == "User:mirror" { own_entry(it) } else { entry(it) };
        let copied = rules(copied).iter().map(listed).collect();
        let copying = Copying { gets_allows, copied: Some(&copied), ..PAY };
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

    fn open_cluster(text: &str) -> ClusterAcls {
        ClusterAcls::new(Some(acls(text)), Some(true))
    }

    #[test]
    fn a_copy_without_its_source_only_loses_readers() {
        for (source, target, create, remove) in [
            ("", "", "", ""),
            ("", "+anna:read", CLOSED, "+anna:read"),
            ("", CLOSED, "", ""),
            ("+anna:read +bob:read", "+anna:read", "", ""),
            ("+*:read -bob:read*", "+*:read", "-bob:read", ""),
            ("+*:read", "+*:read -bob:read", "", ""),
        ] {
            let copied = rules(target).iter().map(entry).collect();
            let copying = Copying { only_narrows: true, copied: Some(&copied), ..PAY };
            let it = copying.steps(&open_cluster(source), &open_cluster(target));
            assert_eq!(
                (it.create, it.remove),
                (rules(create), rules(remove)),
                "{source} / {target}"
            );
        }
    }

    #[test]
    fn an_allow_that_a_promoted_copy_has_lost_is_found_and_not_copied_again() {
        for (original, copied, lost) in [
            ("+anna:read", "", "+anna:read"),
            ("+anna:all", "", "+anna:all"),
            ("+anna:read*", "+anna:read", "+anna:read"),
            ("+anna:read*", "", ""),
        ] {
            let (original, copy) = (open_cluster(original), open_cluster("+shop:all"));
            let copied = rules(copied).iter().map(entry).collect();
            let copying = Copying { copied: Some(&copied), ..PAY };
            let found = copying.lost_allows(&original, &copy);
            assert_eq!(found, rules(lost));
            let revoked = digests(&found);
            assert_eq!(Copying { revoked: &revoked, ..PAY }.lost_allows(&original, &copy), found);
            let again = Copying { revoked: &revoked, ..copying }.steps(&original, &copy);
            assert_eq!(again.create, rules(""), "{lost}");
        }
    }

    #[test]
    fn an_allow_that_both_clusters_have_follows_the_source() {
        let it = steps("+anna:read", ("+anna:read +ops:read", Some(false)), "", true);
        assert_eq!(it.copied, rules("+anna:read").iter().map(entry).collect::<BTreeSet<_>>());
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
    fn the_mirror_keeps_its_access_to_an_open_copy_that_it_closes() {
        for (source, target, is_open, create) in [
            ("+anna:read*", "", Some(true), Some("+anna:read")),
            ("+anna:read", "", Some(true), Some("+anna:read")),
            ("+anna:read*", "", None, Some("")),
            ("+shop:write", "", Some(true), Some("")),
            ("+mirror:all*", "", Some(true), Some("")),
            ("+anna:read", "", Some(false), None),
            ("+anna:read", "+ops:all*", Some(true), None),
            ("+*:all*", "", Some(true), None),
        ] {
            let mut it = steps(source, (target, is_open), "", true);
            assert_eq!(it.closes, create.is_some(), "{source} / {target}");
            if let Some(create) = create {
                it.keep_access("User:mirror");
                assert_eq!(it.create, [rules("+mirror:all"), rules(create)].concat(), "{source}");
            }
        }
    }

    #[test]
    fn an_acl_is_listed_from_before_its_creation_until_after_its_removal() {
        let list = |text| rules(text).iter().map(entry).collect::<BTreeSet<_>>();
        let it = steps("+bob:read", ("+anna:read", Some(false)), "+anna:read", true);
        let lists = [list("+anna:read +bob:read"), list("+bob:read")];
        assert_eq!(it.lists(&list("+anna:read")), lists.map(Some));
        assert_eq!(it.lists(&list("+bob:read")), [None, None]);
    }

    #[test]
    fn a_copy_follows_a_source_that_allows_more() {
        const BILLING: &str = "+*:read -billing:read";
        for (source, target, copied, create, remove) in [
            ("+*:read", BILLING, BILLING, "", "-billing:read"),
            ("+*:read -billing:all*", BILLING, BILLING, "-billing:all", ""),
            // An operator has created the DENY.
            ("+*:read", BILLING, "+*:read", "", ""),
            // The source refuses billing without a DENY.
            ("+anna:read", "+anna:read +*:read* -billing:read", "+anna:read -billing:read", "", ""),
            ("", CLOSED, CLOSED, "", CLOSED),
            ("+shop:write", CLOSED, CLOSED, "", ""),
            ("", "+mirror:all", "+mirror:all", "", "+mirror:all"),
            ("", "+mirror:all +ops:read", "+mirror:all", "", ""),
            ("+anna:read*", "+mirror:all", "+mirror:all", "+anna:read", ""),
        ] {
            let it = steps(source, (target, Some(true)), copied, true);
            assert_eq!(
                (it.create, it.remove),
                (rules(create), rules(remove)),
                "{source} / {target}"
            );
        }
    }
}
