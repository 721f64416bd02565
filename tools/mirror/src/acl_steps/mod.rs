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
mod history;
mod rule_id;
#[cfg(test)]
mod tests;

pub(crate) use cluster::ClusterAcls;
pub(crate) use history::AclHistory;
pub(crate) use rule_id::RuleId;

use std::collections::BTreeSet;

use flowstone_client::Lineage;
use flowstone_plan::{Access, Rule};
use flowstone_types::AclOperation;

use self::history::Lapse;
use self::rule_id::{digest, reading};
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
    /// The copy may be in use as a topic of its own. So an ALLOW that it had before the mirror is not the mirror's.
    pub is_writable: bool,
    /// The copy is the topic of the first site, whose producers have left for the source.
    pub is_first_site: bool,
    /// That topic has the ACLs of a backup. It may lack any DENY, and may have lost any ALLOW on purpose.
    pub is_restored: bool,
    /// If the source was promoted in place of the copy: its ACLs at that time.
    pub at_promotion: Option<BTreeSet<RuleId>>,
    /// The number of that promotion.
    pub promotion: u32,
    /// The history that the opposite flow has of the source. It stands in for an `at_promotion` that is not recorded.
    pub given: AclHistory,
    /// The source's [`crate::mark::Mark::revoked`]. The copy gets none of these ALLOWs.
    pub revoked: BTreeSet<String>,
    /// What the mirror has done to the copy so far.
    pub history: AclHistory,
    /// The facts of the source's cluster that the next history gets.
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
    /// The new value of [`Copying::history`].
    pub history: AclHistory,
    /// The rules that apply to the copy after the steps.
    pub after: Access,
    /// Whether the steps give the first ACL to a copy that may be open to all. That ACL would also refuse the mirror.
    pub closes: bool,
}

impl AclSteps {
    /// The histories to store before the steps and after them, if they differ from the `stored` one. Each ACL that the mirror
    /// has created is listed at all times.
    pub fn histories(&self, stored: &AclHistory) -> [Option<AclHistory>; 2] {
        let both = stored.union(&self.history);
        let last = (both != self.history).then(|| self.history.clone());
        [(both != *stored).then_some(both), last]
    }

    /// Whether the copy keeps ACLs that its source has lost, and that the `stored` history does not know as such.
    pub fn begins_to_keep(&self, stored: Option<&AclHistory>) -> bool {
        self.history.kept.iter().any(|it| stored.is_none_or(|stored| !stored.kept.contains(it)))
    }

    /// Lets the mirror keep the rights that everybody has on a copy which the steps close.
    pub fn keep_access(&mut self, principals: &[String]) {
        assert!(self.closes, "nobody gets a new right");
        for own in principals.iter().map(|it| Rule::all_for(it)) {
            self.create.retain(|it| *it != own && *it != Rule::placeholder());
            self.history.copied.remove(&RuleId::of(&Rule::placeholder()));
            self.history.own.insert(RuleId::of(&own));
            self.create.insert(0, own);
        }
    }
}

impl Copying {
    /// The same with its history from the target. A topic that has replaced the recorded source, as in a rebuilt site, has
    /// never had the recorded ACLs.
    pub fn with_history(mut self, stored: &CopiedAcls) -> Self {
        self.history = stored.get(&self.copy).cloned().unwrap_or_default();
        self.lineage = self.history.lineage.clone();
        let is_replaced = self.history.source_ids.iter().any(|id| *id != self.source_id);
        if self.at_promotion.is_some() && is_replaced {
            self.history = self.history.without_source();
        }
        self
    }

    /// Notes the facts of the source's cluster. If that cluster has lost its metadata, the copy keeps each ACL that the source
    /// had, until the source has that ACL again.
    pub fn see_lineage(&mut self, now: &Lineage, has_proof: bool) {
        if !has_proof && now.has_lost(&self.lineage) {
            let had = self.history.copied.iter().chain(self.at_promotion.iter().flatten());
            self.history.kept.extend(had.cloned());
        }
        self.lineage = now.rounded();
    }

    /// Whether the source keeps ACLs that the copy has lost with its metadata, while the copy was the source.
    pub fn has_lost_given(&self) -> bool {
        !self.given.kept.is_empty()
    }

    /// Whether the steps depend on [`Self::given`].
    pub fn needs_given(&self) -> bool {
        self.scope == Scope::Changes || self.is_restored
    }

    /// Whether there can be any step, whatever the target has.
    pub(crate) fn may_have_steps(&self, source: &ClusterAcls) -> bool {
        !self.history.is_empty()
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
            && after.0.iter().all(|it| self.history.is_own(it) && !wanted.contains(it))
        {
            // Without the mirror's own ACL, the copy is open again.
            remove.extend(std::mem::take(&mut after.0));
        }
        let create: Vec<Rule> = wanted.iter().filter(|it| !literal.contains(it)).cloned().collect();
        let remaining = literal.into_iter().filter(|it| !remove.contains(it));
        let history = self.next_history(source, &wanted, &create, remaining);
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
        AclSteps { create, remove, doubtful, history, after, closes }
    }

    /// The history of a copy that gets the `created` rules, and keeps the `remaining` ones.
    fn next_history<'a>(
        &self,
        source: &ClusterAcls,
        wanted: &BTreeSet<Rule>,
        created: &[Rule],
        remaining: impl Iterator<Item = &'a Rule>,
    ) -> AclHistory {
        let before = &self.history;
        let was_listed = |it: &Rule| before.has_copied(it) || before.is_kept(it);
        let allows =
            wanted.iter().filter(|it| it.allows() && (!self.is_writable || was_listed(it)));
        let mut next = AclHistory {
            copied: allows.chain(created).map(RuleId::of).collect(),
            lapsed: self.lapsed(source).collect(),
            ..AclHistory::default()
        };
        for rule in remaining {
            let id = RuleId::of(rule);
            if before.is_own(rule) {
                next.own.insert(id.clone());
            }
            let is_back =
                wanted.contains(rule) || (*rule == Rule::placeholder() && self.must_refuse(source));
            if before.is_kept(rule) && !is_back {
                next.kept.insert(id);
            } else if !rule.allows() && was_listed(rule) {
                next.copied.insert(id);
            }
        }
        if !(next.is_empty() || self.source_id.is_empty()) {
            next.source_ids.insert(self.source_id.clone());
            next.lineage = self.lineage.clone();
        }
        next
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
            || self.history.lapsed.contains(&self.lapse(RuleId::reading(rule)))
    }

    /// The rules of the promotion that the source lacks, or has lacked. Such a rule is new if it comes back.
    fn lapsed(&self, source: &ClusterAcls) -> impl Iterator<Item = Lapse> {
        let now = source.digests(&self.source);
        let all = self.at_promotion.iter().flatten().map(|rule| self.lapse(rule.clone()));
        all.filter(move |lapse| {
            let is_missing = now.as_ref().is_some_and(|now| !now.contains(&lapse.rule));
            is_missing || self.history.lapsed.contains(lapse)
        })
    }

    const fn lapse(&self, rule: RuleId) -> Lapse {
        Lapse { promotion: self.promotion, rule }
    }

    /// Whether the source had this rule at its promotion.
    fn had(&self, rule: &Rule) -> Option<bool> {
        Some(self.at_promotion.as_ref()?.contains(&RuleId::reading(rule)))
    }

    /// Whether the source has been closed since its promotion, or has denied another reader. For a restored copy, it also
    /// counts that the original had ACLs when the mirror last saw it.
    fn was_restricted(&self, source: &ClusterAcls) -> bool {
        (self.had(&Rule::all_for("User:*")) == Some(true) && source.refuses_readers(&self.source))
            || self.denies(source).iter().any(|it| self.is_new(it))
            || (self.is_restored && self.given.has_rules())
    }

    /// Whether the copy loses this literal rule, which the source does not give it.
    fn is_revoked(&self, rule: &Rule, source: &ClusterAcls) -> bool {
        let is_copied = self.history.has_copied(rule);
        if self.history.is_kept(rule) {
            return false;
        }
        if !rule.allows() {
            return (self.scope != Scope::Narrowing || self.is_locked_out)
                && self.is_lifted(rule, source);
        }
        let was_given = || self.given.has_copied(&reading(rule));
        let was_reader = rule.is_about_reading() && self.had(rule).unwrap_or_else(was_given);
        let is_refused = || !source.granted(&self.source).includes(&reading(rule));
        !self.history.is_own(rule)
            && ((is_copied && self.scope != Scope::Changes)
                || ((is_copied || was_reader) && is_refused()))
    }

    /// Whether the source has had this DENY of the copy, and no longer has it.
    fn is_lifted(&self, deny: &Rule, source: &ClusterAcls) -> bool {
        if *deny == Rule::placeholder() {
            return self.history.has_copied(deny) && !self.must_refuse(source);
        }
        let access = source.access(&self.source);
        // The digests of a promotion do not tell All from Read.
        (self.history.has_copied(deny) && !access.includes(deny))
            || (self.had(deny) == Some(true) && !access.includes(&reading(deny)))
    }

    fn must_refuse(&self, source: &ClusterAcls) -> bool {
        !self.is_protected && source.refuses_readers(&self.source)
    }

    /// The literal ACLs, as in MirrorMaker 2, and each DENY of a prefix or of `*` that limits one of them.
    /// A copy that would be open to all gets the ALLOWs of these patterns too, so that the source's clients keep their access.
    fn copied_rules(&self, source: &ClusterAcls, target: &ClusterAcls) -> BTreeSet<Rule> {
        let mut rules: BTreeSet<Rule> =
            source.literal(&self.source).filter_map(as_copied).collect();
        let in_target = target.access(&self.copy).0;
        let of_others =
            in_target.iter().filter(|it| !self.history.has_copied(it) && !self.history.is_own(it));
        let would_be_open = target.is_open == Some(true)
            && self.must_refuse(source)
            && !rules.iter().chain(of_others).any(Rule::allows);
        let (allows, denies): (Vec<_>, Vec<_>) =
            Access::of(&source.patterns, &self.source).0.into_iter().partition(Rule::allows);
        let stays = |it: &Rule| !self.is_protected && self.history.has_copied(it);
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
