//! Decides the ACLs of one copy. The mirror performs these steps, and the plan shows their result. Pure.
//!
//! Invariants:
//!
//! - A copy refuses each reader whom its source denies. In [`Scope::Changes`], that holds for the DENYs since the promotion.
//! - If its source refuses any reader, a copy never loses its last ACL in a cluster that would then open it to all.
//! - Nobody gets the right to write to a copy, unless everybody had that right.
//! - An ACL counts as removed only if this source has had it. A source that has lost its metadata has not.
//! - The first site may have revoked an ALLOW that its copy still had at the promotion. A topic with the ACLs of a backup does
//!   not get that ALLOW back. For any other topic it is [`AclSteps::doubtful`], and the return names it.

mod cluster;
mod entries;
#[cfg(test)]
mod tests;

pub(crate) use cluster::ClusterAcls;

use std::collections::BTreeSet;

use flowstone_client::Lineage;
use flowstone_plan::{Access, Rule};
use flowstone_types::AclOperation;

use self::entries::{KEPT, LAPSED, OWN, SOURCE, digest, entry, is_rule, own_entry, reading};
use crate::copied_acls::CopiedAcls;

/// Which ACLs of its source a copy gets. In each scope, it loses the ALLOWs that the source has revoked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Scope {
    #[default]
    All,
    /// Those that the source has got since its promotion. The others are meant for the source's cluster.
    Changes,
    /// No ALLOW, because the source's readers may not be those of the copy's records.
    Narrowing,
}

/// A topic and its copy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copying {
    pub source: String,
    pub source_id: String,
    pub copy: String,
    pub scope: Scope,
    /// A field rule is there to give the copy other readers.
    pub is_protected: bool,
    /// The copy is the topic of the first site, whose producers have left for the source.
    pub is_first_site: bool,
    /// That topic has the ACLs of a backup. It may lack any DENY, and may have lost any ALLOW on purpose.
    pub is_restored: bool,
    /// If the source was promoted in place of the copy: the digests of its ACLs at that time.
    pub at_promotion: Option<BTreeSet<String>>,
    /// The number of that promotion.
    pub promotion: u32,
    /// The list of the ACLs that the opposite flow has given the source. It stands in for digests that are not recorded.
    pub given: BTreeSet<String>,
    /// The source's [`crate::mark::Mark::revoked`]. The copy gets none of these ALLOWs.
    pub revoked: BTreeSet<String>,
    /// The digests of the ACLs that the mirror has given the copy.
    pub copied: BTreeSet<String>,
    /// The facts of the source's cluster that the list gets.
    pub lineage: Lineage,
    /// A new cluster may have got the source's topic id from a tiered store.
    pub is_source_tiered: bool,
    /// The same for the copy, which is the original during a failover.
    pub is_copy_tiered: bool,
    /// ACLs refuse the mirror, perhaps a DENY that it has copied. So the copy loses lifted DENYs in any scope.
    pub is_locked_out: bool,
}

/// The changes of a copy's literal ACLs. All creations come before the removals, which are in their order.
#[derive(Debug, Default)]
pub(crate) struct AclSteps {
    pub create: Vec<Rule>,
    pub remove: Vec<Rule>,
    /// The ALLOWs of `create` that the first site may have revoked before the promotion.
    pub doubtful: Vec<Rule>,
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

    /// Whether the copy keeps ACLs that its source has lost, and that the `stored` list does not know as such.
    pub fn begins_to_keep(&self, stored: Option<&BTreeSet<String>>) -> bool {
        let is_new = |it: &String| stored.is_none_or(|all| !all.contains(it));
        self.copied.iter().any(|it| it.starts_with(KEPT) && is_new(it))
    }

    /// Lets the mirror keep the rights that everybody has on a copy which the steps close.
    pub fn keep_access(&mut self, principals: &[String]) {
        assert!(self.closes, "nobody gets a new right");
        for own in principals.iter().map(|it| Rule::all_for(it)) {
            self.create.retain(|it| *it != own && *it != Rule::placeholder());
            self.copied.remove(&entry(&Rule::placeholder()));
            self.copied.insert(own_entry(&own));
            self.create.insert(0, own);
        }
    }
}

impl Copying {
    /// The same with its list from the target. A topic that has replaced the listed source, as in a rebuilt site, has never had
    /// the listed ACLs.
    pub fn with_list(mut self, stored: &CopiedAcls) -> Self {
        self.copied = stored.get(&self.copy).cloned().unwrap_or_default();
        self.lineage = Lineage::among(&self.copied);
        let mut sources = self.copied.iter().filter_map(|it| it.strip_prefix(SOURCE));
        if self.at_promotion.is_some() && sources.any(|id| id != self.source_id) {
            // The facts stay, so that the list differs from its successor and is replaced.
            self.copied.retain(|it| it.starts_with(OWN) || self.lineage.0.contains(it));
        }
        self
    }

    /// Notes the facts of the source's cluster. If that cluster has lost its metadata, the copy keeps each ACL that the source
    /// had, until the source has that ACL again.
    pub fn see_lineage(&mut self, now: &Lineage, has_proof: bool) {
        if !has_proof && now.has_lost(&self.lineage) {
            let listed = self.copied.iter().filter(|it| is_rule(it));
            let had = listed.chain(self.at_promotion.iter().flatten());
            let kept: Vec<String> = had.map(|it| [KEPT, it].concat()).collect();
            self.copied.extend(kept);
        }
        self.lineage = now.rounded();
    }

    /// Whether the source keeps ACLs that the copy has lost with its metadata, while the copy was the source.
    pub fn has_lost_given(&self) -> bool {
        self.given.iter().any(|it| it.starts_with(KEPT))
    }

    /// Whether the steps depend on [`Self::given`].
    pub fn needs_given(&self) -> bool {
        self.scope == Scope::Changes || self.is_restored
    }

    /// Whether there can be any step, whatever the target has.
    pub(crate) fn may_have_steps(&self, source: &ClusterAcls) -> bool {
        !self.copied.is_empty()
            || source.literal(&self.source).next().is_some()
            || self.must_refuse(source)
    }

    pub(crate) fn steps(&self, source: &ClusterAcls, target: &ClusterAcls) -> AclSteps {
        let present = target.access(&self.copy);
        let is_open = present.0.is_empty() && target.is_open != Some(false);
        // The first ACL refuses all other clients of the copy, so a mere new reader gets none.
        if is_open && self.needs_given() && !self.was_restricted(source) {
            return AclSteps::default();
        }
        if is_open && self.scope == Scope::Changes {
            // An original that is open to all has revoked nothing. A backup may be older than the first ACL, or newer than the last.
            let all = Self { scope: Scope::All, is_first_site: self.is_restored, ..self.clone() };
            return all.steps(source, target);
        }
        let literal: BTreeSet<&Rule> = target.literal(&self.copy).collect();
        let mut wanted = self.copied_rules(source, target);
        let added: Access = wanted.iter().filter(|it| self.takes(it, &present)).cloned().collect();
        let is_due = |it: &Rule| {
            literal.contains(it)
                || self.takes(it, &present)
                || (!it.allows() && added.is_limited_by(it))
        };
        wanted.retain(is_due);
        // No ALLOW is in force without its DENY.
        let unwanted = literal.iter().rev().filter(|it| !wanted.contains(**it));
        let mut remove: Vec<Rule> =
            unwanted.filter(|it| self.is_revoked(it, source)).map(|it| (*it).clone()).collect();
        let kept = target.literal(&self.copy).filter(|it| !remove.contains(it)).cloned();
        let of_patterns = Access::of(&target.patterns, &self.copy).0;
        let mut after: Access = kept.chain(of_patterns).chain(wanted.iter().cloned()).collect();
        let only_narrows = self.scope == Scope::Narrowing;
        if self.must_refuse(source) || (only_narrows && !remove.is_empty()) {
            let mut denies = if self.is_protected { Vec::new() } else { self.denies(source) };
            // The ALLOWs that are removed are in force until then.
            denies
                .retain(|it| is_due(it) && (after.is_limited_by(it) || present.is_limited_by(it)));
            let opens = after.0.is_empty() && denies.is_empty() && target.is_open != Some(false);
            denies.extend(opens.then(Rule::placeholder));
            after.0.extend(denies.iter().cloned());
            wanted.extend(denies);
        } else if !only_narrows
            && target.is_open == Some(true)
            && after.0.iter().all(|it| self.is_own(it) && !wanted.contains(it))
        {
            // Without the mirror's own ACL, the copy is open again.
            remove.extend(std::mem::take(&mut after.0));
        }
        let create: Vec<Rule> = wanted.iter().filter(|it| !literal.contains(it)).cloned().collect();
        let mut copied: BTreeSet<String> =
            wanted.iter().filter(|it| it.allows()).chain(&create).map(entry).collect();
        for rule in literal.into_iter().filter(|it| !remove.contains(it)) {
            copied.extend(self.is_own(rule).then(|| own_entry(rule)));
            let is_back =
                wanted.contains(rule) || (*rule == Rule::placeholder() && self.must_refuse(source));
            if self.is_kept(rule) && !is_back {
                copied.insert([KEPT, &entry(rule)].concat());
            } else if !rule.allows() && (self.has_copied(rule) || self.is_kept(rule)) {
                copied.insert(entry(rule));
            }
        }
        copied.extend(self.lapsed(source));
        if !(copied.is_empty() || self.source_id.is_empty()) {
            copied.insert([SOURCE, &self.source_id].concat());
            copied.extend(self.lineage.0.iter().cloned());
        }
        let closes = is_open && target.has_authorizer && !create.is_empty();
        let may_be_revoked = |it: &&Rule| {
            self.is_first_site && it.allows() && !self.is_new(it) && !present.includes(it)
        };
        let doubtful = create
            .iter()
            .filter(may_be_revoked)
            .filter(|_| target.has_authorizer)
            .cloned()
            .collect();
        AclSteps { create, remove, doubtful, copied, after, closes }
    }

    /// Whether the scope has this rule of the source, for a copy with the `present` rules.
    fn takes(&self, rule: &Rule, present: &Access) -> bool {
        match self.scope {
            _ if self.is_withheld(rule) => false,
            Scope::All => true,
            Scope::Changes => self.is_new(rule) && !present.includes(rule),
            Scope::Narrowing => !rule.allows(),
        }
    }

    /// The mark names the source's rule, which may have All in place of Read.
    fn is_withheld(&self, rule: &Rule) -> bool {
        let all = Rule { operation: AclOperation::All.number(), ..rule.clone() };
        let names = [
            "*".to_owned(),
            digest(rule),
            digest(if rule.is_about_reading() { &all } else { rule }),
        ];
        rule.allows() && names.iter().any(|it| self.revoked.contains(it))
    }

    /// Whether the source has got this rule since its promotion. If that is not recorded, each DENY counts as new, and no ALLOW.
    /// A restored copy gets each DENY too.
    fn is_new(&self, rule: &Rule) -> bool {
        let is_deny = !rule.allows() && *rule != Rule::placeholder();
        (is_deny && self.is_restored)
            || !self.had(rule).unwrap_or(!is_deny)
            || self.copied.contains(&self.lapsed_entry(&entry(&reading(rule))))
    }

    /// The list's entries for the rules of the promotion that the source lacks, or has lacked. Such a rule is new if it comes back.
    fn lapsed(&self, source: &ClusterAcls) -> impl Iterator<Item = String> {
        let now = source.digests(&self.source);
        self.at_promotion.iter().flatten().filter_map(move |it| {
            let is_missing = now.as_ref().is_some_and(|now| !now.contains(it));
            Some(self.lapsed_entry(it)).filter(|lapsed| is_missing || self.copied.contains(lapsed))
        })
    }

    fn lapsed_entry(&self, entry: &str) -> String {
        format!("{LAPSED}{} {entry}", self.promotion)
    }

    /// Whether the source had this rule at its promotion.
    fn had(&self, rule: &Rule) -> Option<bool> {
        Some(self.at_promotion.as_ref()?.contains(&entry(&reading(rule))))
    }

    /// Whether the source has been closed since its promotion, or has denied another reader. For a restored copy, it also
    /// counts that the original had ACLs when the mirror last saw it.
    fn was_restricted(&self, source: &ClusterAcls) -> bool {
        (self.had(&Rule::all_for("User:*")) == Some(true) && source.refuses_readers(&self.source))
            || self.denies(source).iter().any(|it| self.is_new(it))
            || (self.is_restored
                && self.given.iter().any(|it| is_rule(it.trim_start_matches(KEPT))))
    }

    /// Whether the copy loses this literal rule, which the source does not give it.
    fn is_revoked(&self, rule: &Rule, source: &ClusterAcls) -> bool {
        let is_copied = self.has_copied(rule);
        if self.is_kept(rule) {
            return false;
        }
        if !rule.allows() {
            return (self.scope != Scope::Narrowing || self.is_locked_out)
                && self.is_lifted(rule, source);
        }
        let was_given = || self.given.contains(&entry(&reading(rule)));
        let was_reader = rule.is_about_reading() && self.had(rule).unwrap_or_else(was_given);
        let is_refused = || !source.granted(&self.source).includes(&reading(rule));
        !self.is_own(rule)
            && ((is_copied && self.scope != Scope::Changes)
                || ((is_copied || was_reader) && is_refused()))
    }

    /// Whether the source has had this DENY of the copy, and no longer has it.
    fn is_lifted(&self, deny: &Rule, source: &ClusterAcls) -> bool {
        if *deny == Rule::placeholder() {
            return self.has_copied(deny) && !self.must_refuse(source);
        }
        let access = source.access(&self.source);
        // The digests of a promotion do not tell All from Read.
        (self.has_copied(deny) && !access.includes(deny))
            || (self.had(deny) == Some(true) && !access.includes(&reading(deny)))
    }

    /// Whether the source has lost this rule with its metadata.
    fn is_kept(&self, rule: &Rule) -> bool {
        [entry(rule), entry(&reading(rule))]
            .iter()
            .any(|it| self.copied.contains(&[KEPT, it].concat()))
    }

    fn must_refuse(&self, source: &ClusterAcls) -> bool {
        !self.is_protected && source.refuses_readers(&self.source)
    }

    fn has_copied(&self, rule: &Rule) -> bool {
        self.copied.contains(&entry(rule))
    }

    /// Whether it is the ALLOW that the mirror has given itself.
    fn is_own(&self, rule: &Rule) -> bool {
        rule.allows() && self.copied.contains(&own_entry(rule))
    }

    /// The literal ACLs, as in MirrorMaker 2, and each DENY of a prefix or of `*` that limits one of them.
    /// A copy that would be open to all gets the ALLOWs of these patterns too, so that the source's clients keep their access.
    fn copied_rules(&self, source: &ClusterAcls, target: &ClusterAcls) -> BTreeSet<Rule> {
        let mut rules: BTreeSet<Rule> =
            source.literal(&self.source).filter_map(as_copied).collect();
        let in_target = target.access(&self.copy).0;
        let of_others = in_target.iter().filter(|it| !self.has_copied(it) && !self.is_own(it));
        let would_be_open = target.is_open == Some(true)
            && self.must_refuse(source)
            && !rules.iter().chain(of_others).any(Rule::allows);
        let (allows, denies): (Vec<_>, Vec<_>) =
            Access::of(&source.patterns, &self.source).0.into_iter().partition(Rule::allows);
        let stays = |it: &Rule| !self.is_protected && self.has_copied(it);
        rules.extend(allows.into_iter().filter(|it| would_be_open || stays(it)));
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
            Access::of(&source.patterns, &self.source).0.into_iter().filter(denies_reading);
        let literal = source.literal(&self.source).filter(|it| denies_reading(it)).cloned();
        literal.chain(of_patterns.map(|it| reading(&it))).collect()
    }
}

/// What a copy gets of a literal ACL.
fn as_copied(rule: &Rule) -> Option<Rule> {
    if !rule.allows() {
        return Some(rule.clone());
    }
    (rule.operation != AclOperation::Write.number()).then(|| reading(rule))
}
