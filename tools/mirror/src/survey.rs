//! The selected topics in both clusters, and what each needs before it is copied. Nothing is changed here.

use std::collections::BTreeMap;

use flowstone_client::mirror::{MirrorState, SCHEMAS, is_from_store, state_of};
use flowstone_client::{Cluster, Configs, Error, Network, Topic, TopicConfigs};
use flowstone_wire::Uuid;

use crate::config::Mode;
use crate::flow::Flow;
use crate::mark::{FROM_BACKUP, Mark, Stage};
use crate::names::{HEARTBEATS, fork_topic, is_purged};
use crate::state::ADVICE;
use crate::topic_configs::{BATCH_LIMIT, has_policy, is_compacted, number};

pub const RING: &str = "the flows of this file would copy it back under the same name or a longer one, without end. \
    Exclude it from one flow, or use DefaultReplicationPolicy with one separator, and one alias for each cluster";
const MUTUAL: &str = "each cluster has it as a mirror topic of the other, as after the restore of a snapshot. \
    Run `flowstone mirror promote --force` for the one with more records";
/// Topics in one DescribeConfigs request. Each has about 3 KB in the response.
const TOPICS_AT_ONCE: usize = 1000;

/// A selected topic.
#[derive(Debug)]
pub struct Surveyed {
    /// The topic in the source.
    pub source: Topic,
    /// Its configs.
    pub source_configs: TopicConfigs,
    /// Its name in the target.
    pub name: String,
    /// The topic in the target, if it exists.
    pub target: Option<Topic>,
    /// Its configs.
    pub target_configs: TopicConfigs,
    /// The ids of the source's cluster and topic.
    pub identity: String,
    /// The name of its field rule.
    pub rule: Option<String>,
    /// What the mirror does with it.
    pub step: Step,
    pub(crate) mode: Mode,
    pub(crate) source_mark: Mark,
    pub(crate) target_mark: Mark,
    /// The source's topic was promoted in place of a topic of the target.
    pub(crate) returns: bool,
    /// The same as `returns`, but also while the next promotion has made the source's topic read-only.
    pub(crate) is_back: bool,
    /// The source's topic was a copy of a cluster that the target has replaced. In `mode = copy`, which has no `mirror return`,
    /// every target counts as such.
    pub is_rebuilt: bool,
}

/// What the mirror does with a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// It creates the topic in the target.
    Create,
    /// It copies.
    Copy,
    /// Nothing: the target's topic is promoted, or is being promoted.
    Promoted,
    /// Nothing until `mirror return`: the source's topic was promoted, and the target's topic is its original.
    Return,
    /// Nothing, for a reason that needs an operator.
    Refused(String),
    /// Nothing, because the configs cannot be read.
    Unknown(Error),
}

impl Surveyed {
    /// `retention.ms` of the source. `None` if its records do not expire.
    pub fn retention_ms(&self) -> Option<i64> {
        self.limit("retention.ms")
    }

    /// `retention.bytes` of the source. `None` if its size has no limit.
    pub fn retention_bytes(&self) -> Option<i64> {
        self.limit("retention.bytes")
    }

    fn limit(&self, key: &str) -> Option<i64> {
        let configs = &self.source_configs;
        number(&configs.effective, key).filter(|it| *it >= 0 && has_policy(configs, "delete"))
    }

    /// `max.message.bytes` of the target.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        number(&self.target_configs.effective, BATCH_LIMIT).map_or(usize::MAX, |it| it as usize)
    }

    /// It is zero if the target lacks the topic.
    pub(crate) fn target_id(&self) -> Uuid {
        self.target.as_ref().map_or(Uuid::ZERO, |it| it.id)
    }

    /// `flowstone.mirror.source` of the target, which each write must have.
    pub(crate) fn mark_text(&self) -> &str {
        state_of(&self.target_configs.own).1
    }

    /// If the source was promoted in place of the target: the offsets of the promotion's control records in a partition.
    pub(crate) fn promotion(&self, index: i32) -> Option<(i64, i64)> {
        let recorded = self.source_mark.offsets.get(index as usize).copied();
        recorded.filter(|_| self.returns && self.shares_records())
    }

    /// The first offset below the source's `start` that a copy needs. `None` if the copy, which ends at `end`, lacks no such offset.
    pub fn gap(&self, index: i32, end: i64, start: i64) -> Option<i64> {
        let next = self.source_mark.next_record(index, end);
        (next < start && !is_purged(&self.source.name)).then_some(next)
    }

    /// Whether a field rule may have changed records that both topics have. Only a recorded promotion tells that there was none.
    pub(crate) const fn may_differ(&self) -> bool {
        self.is_protected() || (self.returns && self.source_mark.promotion == 0)
    }

    /// Whether the producers have left the first site's topic for the source's.
    pub(crate) const fn is_failed_over(&self) -> bool {
        self.is_back && (self.target_mark.is_original || !self.source_mark.is_original)
    }

    /// Whether the target's topic is, or will be, the one of the first site.
    pub(crate) const fn is_target_original(&self) -> bool {
        self.target_mark.is_original || self.is_failed_over()
    }

    /// Whether the source's topic was promoted in place of a topic that this very target no longer has. An operator may have
    /// deleted that topic, so only `mirror return` creates it again.
    pub fn revives(&self) -> bool {
        let was_in_use = self.is_failed_over() || self.source_mark.is_drill;
        self.step == Step::Create && self.returns && !self.is_rebuilt && was_in_use
    }

    /// Whether nothing is copied until `mirror return`.
    pub fn awaits_return(&self) -> bool {
        self.step == Step::Return || self.revives()
    }

    /// Whether the target's topic gets only the configs and ACLs that were changed in the source since its promotion, and
    /// no config with which it keeps fewer records.
    pub(crate) const fn takes_only_changes(&self) -> bool {
        self.is_failed_over() || self.target_mark.keeps_more
    }

    /// The own configs of the target's topic at its return. Before the return, they are its present ones.
    pub(crate) fn returned_configs(&self) -> &Configs {
        let own = &self.target_configs.own;
        let has_returned = state_of(own).0 == MirrorState::Following;
        self.target_mark.base_configs.as_ref().filter(|_| has_returned).unwrap_or(own)
    }

    /// Whether the source was written with a field rule, and the target's topic is the one for clear records.
    pub(crate) const fn is_against_rule(&self) -> bool {
        match (self.source_mark.rule.is_empty(), self.rule.is_none()) {
            (false, true) => self.is_back,
            (true, false) => false,
            // Both flows have a rule, or an earlier rule has left no fingerprint.
            (false, false) | (true, true) => self.is_failed_over() && self.may_differ(),
        }
    }

    /// The mark that makes the target's topic a mirror topic of the source's, whose cluster has this alias.
    pub(crate) fn mark_of_copy(&self, alias: &str) -> Mark {
        Mark {
            origin: self.identity.clone(),
            alias: alias.to_owned(),
            promotion: self.source_mark.promotion,
            base_configs: self.source_mark.base_configs.clone().filter(|_| self.is_failed_over()),
            keeps_more: self.target_mark.keeps_more,
            is_original: self.is_target_original(),
            backup: self.backup().unwrap_or_default().to_owned(),
            revoked: self.target_mark.revoked.clone(),
            is_protected: self.returns && self.source_mark.is_protected,
            rule: self.target_mark.rule.clone(),
            ..Mark::default()
        }
    }

    /// Whether a field rule of either direction may have changed records between the two topics.
    pub(crate) const fn is_protected(&self) -> bool {
        let source = &self.source_mark;
        let target = &self.target_mark;
        self.rule.is_some() || !target.rule.is_empty() || source.is_protected || target.is_protected
    }

    /// Whether a promotion has made the source read-only, and has not reached the copy.
    pub fn is_half_promoted(&self) -> bool {
        self.step == Step::Copy && self.source_mark.stage == Some(Stage::Fenced)
    }

    /// Whether the mirror has yet to add partitions to the copy.
    pub(crate) fn lacks_partitions(&self) -> bool {
        let count = self.source.partitions.len();
        self.step == Step::Copy
            && self.target.as_ref().is_some_and(|it| it.partitions.len() < count)
    }

    /// Whether the topic that returns has only the original's name, as after a client has created it in a rebuilt site.
    pub(crate) fn is_unrelated(&self) -> bool {
        let mark = &self.target_mark;
        let is_new = self.target.is_some() && mark.origin.is_empty() && !self.shares_records();
        self.step == Step::Return && (is_new || mark.is_unrelated)
    }

    /// Whether the target's topic has the records of a tiered store or a whole backup, and no control record after them. So the
    /// mirror can add the later records at their offsets.
    pub(crate) fn awaits_later_records(&self) -> bool {
        let own = &self.target_configs.own;
        let (state, text) = state_of(own);
        is_from_store(own) || (state == MirrorState::Promoting && text.starts_with(FROM_BACKUP))
    }

    /// If the target's topic was restored in place of the one that the source's topic was a copy of: the mark of that restore.
    /// Its ACLs and group offsets are those of the backup, which may be older or newer than the source's.
    pub(crate) fn backup(&self) -> Option<&str> {
        let mark = &self.target_mark;
        // A topic that was restored before the mirror has copied it is the original itself. A tiered topic keeps its id.
        let replaces = mark.origin.starts_with(FROM_BACKUP)
            && (self.awaits_later_records() || !self.has_original());
        let text = if replaces { &mark.origin } else { &mark.backup };
        Some(&**text).filter(|it| !it.is_empty() && self.is_back && self.mode == Mode::Exact)
    }

    /// Whether one of the two topics is or was a mirror topic of the other.
    fn shares_records(&self) -> bool {
        self.target_mark.names(&self.source) || self.has_original()
    }

    /// Whether the target still has the topic of which the source's topic was a copy.
    pub fn has_original(&self) -> bool {
        self.target.as_ref().is_some_and(|target| self.source_mark.names(target))
    }
}

/// The configs of any number of topics: those with these `keys`, or all.
pub(crate) async fn configs_of(
    cluster: &mut Cluster<impl Network>,
    topics: Vec<String>,
    keys: Option<&[&str]>,
) -> Result<BTreeMap<String, Result<TopicConfigs, Error>>, Error> {
    let mut all = BTreeMap::new();
    for topics in topics.chunks(TOPICS_AT_ONCE) {
        all.extend(match keys {
            Some(keys) => cluster.some_topic_configs(topics, keys).await?,
            None => cluster.topic_configs(topics).await?,
        });
    }
    Ok(all)
}

/// A topic that is created in a site which only stands in for the target belongs to that drill or failover.
fn place_new_topics(all: &mut [Surveyed], source: &str) {
    let is_drill = all.iter().any(Surveyed::returns_after_drill);
    let paired = || all.iter().filter(|it| matches!(it.step, Step::Copy | Step::Return));
    let stands_in =
        all.iter().any(Surveyed::is_failed_over) && paired().all(Surveyed::is_target_original);
    for topic in all.iter_mut().filter(|it| it.step == Step::Create && !it.returns) {
        if is_drill {
            topic.step = Step::Refused(format!(
                "{source} has a drill, so its new topics are not copied. If the drill has created this topic, delete it in {source} before the promoted topics"
            ));
        }
        topic.target_mark.is_original = stands_in && topic.name == topic.source.name;
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Reads the metadata of both clusters, and the configs of the selected topics.
    pub async fn survey(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
    ) -> Result<Vec<Surveyed>, Error> {
        let config = &self.config;
        target.refresh(None).await?;
        source.refresh(None).await?;
        let source_id = source.id.clone().unwrap_or_default();
        let target_id = target.id.clone().unwrap_or_default();
        if source_id == target_id && !source_id.is_empty() {
            let source = &config.source.alias;
            let target = &config.target.alias;
            return Err(Error::Invalid(format!(
                "{source} and {target} have the same cluster id, {source_id}. Check their bootstrap.servers"
            )));
        }
        // A failure leaves out only the schemas.
        let schemas = Box::pin(self.place_schemas(source, target)).await;
        let schemas = schemas.unwrap_or_else(|error| self.left_behind(&error.to_string()));
        let name_in_target = |name: &str| match name {
            SCHEMAS => Some((schemas.name.clone()?, false)),
            _ => self.name_in_target(name),
        };
        let selected = source.topics().values().filter(|topic| !topic.partitions.is_empty());
        let selected: Vec<_> =
            selected.filter_map(|it| Some((it.clone(), name_in_target(&it.name)?))).collect();
        let names: Vec<&str> = selected.iter().map(|(topic, _)| &*topic.name).collect();
        self.findings.borrow_mut().see_unused_rules(&self.host.unused_rules(&names));
        let names = selected.iter().map(|(topic, _)| &topic.name);
        let source_configs = configs_of(source, names.cloned().collect(), None).await?;
        let names = selected.iter().map(|(_, (name, _))| name);
        let names = names.filter(|name| target.topics().contains_key(*name)).cloned().collect();
        let target_configs = configs_of(target, names, None).await?;
        let mut all = Vec::new();
        let mut awaited = Vec::new();
        for (topic, (name, only_returns)) in &selected {
            let found = [source_configs.get(&topic.name), target_configs.get(name)];
            let failure =
                found.iter().flatten().find_map(|configs| configs.as_ref().err()).cloned();
            let [source_configs, target_configs] =
                found.map(|it| it.and_then(|it| it.clone().ok()).unwrap_or_default());
            let (state, source_mark) = Mark::of(&source_configs.own);
            let (_, target_mark) = Mark::of(&target_configs.own);
            let is_of_target = source_mark.cluster() == Some(&target_id);
            // A site that was rebuilt has another cluster id.
            let names_target = source_mark.alias == config.target.alias
                || (*only_returns && source_mark.cluster().is_some());
            let returns = state == MirrorState::Promoted && (is_of_target || names_target);
            let is_fenced = is_of_target && source_mark.stage == Some(Stage::Fenced);
            // An operator may have made a read-only source writable again, without any promotion.
            let was_promoted =
                source_mark.promotion > 0 || !Mark::was_at(&source_configs.own, Stage::Fenced);
            let follows = Mark::follows(&target_configs.own);
            awaited.extend((!follows && config.mode == Mode::Exact).then(|| name.clone()));
            let is_mutual = is_of_target
                && Mark::follows(&source_configs.own)
                && follows
                && target_mark.names(topic);
            let is_from_target = (is_of_target && !state.is_writable())
                || (*only_returns && !returns && failure.is_none());
            if is_from_target && !is_fenced && !is_mutual {
                continue;
            }
            let mut surveyed = Surveyed {
                identity: format!("{source_id}/{}", topic.id),
                source: topic.clone(),
                source_configs,
                target: target.topics().get(name).cloned(),
                target_configs,
                name: name.clone(),
                rule: None,
                step: Step::Create,
                mode: config.mode,
                is_back: (returns || is_fenced) && was_promoted,
                source_mark,
                target_mark,
                returns,
                is_rebuilt: returns && (!is_of_target || config.mode == Mode::Copy),
            };
            let has_fork_topic = target.topics().contains_key(&fork_topic(name));
            match (failure, self.rule_for(&surveyed)) {
                (Some(error), _) => surveyed.step = Step::Unknown(error),
                _ if is_mutual => surveyed.step = Step::Refused(MUTUAL.to_owned()),
                (None, Err(why)) => surveyed.step = Step::Refused(why),
                (None, Ok(rule)) => {
                    surveyed.rule = rule;
                    surveyed.step = self.step(&surveyed, has_fork_topic, is_fenced);
                }
            }
            all.push(surveyed);
        }
        place_new_topics(&mut all, &config.source.alias);
        self.note_left_out([source.topics(), target.topics()], &all, schemas.remark);
        let mut findings = self.findings.borrow_mut();
        findings.awaited = awaited;
        findings.selected = all.iter().map(|it| it.source.name.clone()).collect();
        findings.other_registry = schemas.other_registry;
        Ok(all)
    }

    /// A message for each entry of a field rule's `topics` that no survey has found among the selected topics.
    pub fn unused_rules(&self) -> Vec<String> {
        let findings = self.findings.borrow();
        findings
            .unused_rules()
            .iter()
            .map(|entry| format!("{entry} matches no selected topic"))
            .collect()
    }

    /// An unused entry may be the misspelt name of any topic without a rule, so no such topic is copied.
    fn rule_for(&self, topic: &Surveyed) -> Result<Option<String>, String> {
        let name = &topic.source.name;
        let rule = self.host.rule_for(name, is_compacted(&topic.source_configs))?;
        if name == SCHEMAS && rule.is_none() {
            // A pattern of a rule may have matched it in 0.3.0. That must not end the flow.
            let fits = self.host.fingerprint(name).after(&topic.target_mark.rule);
            return fits.map(|_| None).map_err(|why| format!("{} {why}", topic.name));
        }
        if rule.is_none()
            && let Some(original) = topic.source_mark.renamed_from()
            && let Ok(Some(of_original)) = self.host.rule_for(original, false)
        {
            return Err(format!(
                "it has the restored records of {original}, but not its field rule. Add it to protect.{of_original}.topics, or exclude it"
            ));
        }
        match self.unused_rules().first() {
            Some(unused) if rule.is_none() && name != HEARTBEATS => Err(format!(
                "it has no field rule, and {unused}. Correct that entry, or create its topic"
            )),
            _ => Ok(rule),
        }
    }

    /// The name of a selected topic in the target, and whether it is selected only if it was promoted from there.
    pub(crate) fn name_in_target(&self, topic: &str) -> Option<(String, bool)> {
        let config = &self.config;
        let policy = &self.config.policy;
        if policy.is_internal(topic) {
            return None;
        }
        if !policy.has_passed(&config.target.label, topic) {
            // With field rules, an application's topic such as `devices.heartbeats` must be selected by name.
            let is_heartbeats =
                policy.is_heartbeats(topic) && (topic == HEARTBEATS || config.protect.is_empty());
            let is_selected = config.topics.selects(topic)
                || (config.copies_heartbeats && is_heartbeats && !config.topics.excludes(topic));
            return is_selected.then(|| (policy.remote(&config.source.label, topic), false));
        }
        let (_, original) =
            policy.origin(topic).filter(|(alias, _)| *alias == config.target.label)?;
        config.topics.selects(topic).then(|| (original.to_owned(), true))
    }

    /// Why a fenced original can neither return nor be copied.
    pub(crate) fn abandoned(name: &str, (alias, other): (&str, &str)) -> String {
        format!(
            "{name} in {alias} is the read-only original of a topic that {other} has deleted since its promotion. A new topic of that name in {other} has the only copy of its records, so keep it. {name} in {alias} may have the only copy of the older records: set flowstone.mirror.state=promoted to use it again, or delete it if nobody needs them"
        )
    }

    fn step(&self, topic: &Surveyed, has_fork_topic: bool, is_source_fenced: bool) -> Step {
        let source = &*self.config.source.alias;
        let target = &*self.config.target.alias;
        let doubts = &self.config.doubtful_exclusions;
        if let Some((entry, _)) =
            doubts.iter().find(|it| it.1.matches(&topic.source.name) != Some(false))
        {
            return Step::Refused(format!(
                "`{entry}` of topics.exclude matches no name, and may mean this topic. Correct the entry, or remove it"
            ));
        }
        if self.config.is_in_ring(&topic.source.name) {
            return Step::Refused(RING.to_owned());
        }
        // The original is missing for a moment while its fork is saved. A whole copy would lack its protected fields.
        if topic.is_half_returned() || (topic.returns && has_fork_topic && topic.target.is_none()) {
            return Step::Return;
        }
        if is_source_fenced && !topic.has_original() {
            return Step::Refused(Self::abandoned(&topic.source.name, (source, target)));
        }
        if topic.target.is_none() {
            return Step::Create;
        }
        let name = &topic.name;
        let state = state_of(&topic.target_configs.own).0;
        let mark = &topic.target_mark;
        let has_mirror_topics = topic.target_configs.effective.contains_key(MirrorState::KEY);
        let returns = topic.returns && topic.source_mark.promotion >= mark.promotion;
        let is_fenced = mark.stage == Some(Stage::Fenced);
        let is_abandoned = is_fenced
            && mark.cluster().is_some_and(|id| topic.identity.starts_with(id))
            && !mark.names(&topic.source);
        let is_own = mark.origin == topic.identity;
        let awaits_records = topic.awaits_later_records();
        let is_promoted = matches!(state, MirrorState::Promoting | MirrorState::Promoted)
            || matches!(mark.stage, Some(Stage::Closing | Stage::Fenced));
        let refused = |why: &str| Step::Refused(format!("{name} in {target} {why}"));
        match (self.config.mode, state) {
            // It begins at the offsets of the promotion.
            (Mode::Copy, _)
                if returns && !has_mirror_topics && !topic.source_mark.offsets.is_empty() =>
            {
                Step::Copy
            }
            (Mode::Copy, _)
                if (state.is_writable() || is_fenced)
                    && topic.shares_records()
                    && !self.config.starts_at_end =>
            {
                refused(
                    "shares its first records with the source, because one topic was a mirror of the other. mode = copy would double them. Set mode = exact, or exclude the topic",
                )
            }
            (Mode::Copy, MirrorState::None | MirrorState::Promoted) => Step::Copy,
            (Mode::Copy, _) => refused("is a mirror topic. Set mode = exact"),
            (Mode::Exact, _) if returns && !has_mirror_topics => refused(
                "cannot become a mirror topic, because its cluster has none. Set mode = copy for this flow: the mirror then copies the records that were written after the promotion",
            ),
            (Mode::Exact, _) if returns && (state.is_writable() || is_fenced || awaits_records) => {
                Step::Return
            }
            (Mode::Exact, _) if is_from_store(&topic.target_configs.own) => refused(
                "comes from tiered storage, and waits for the rest of its records. Run `flowstone mirror promote --force` in the other site first, or `flowstone backup restore` in this one",
            ),
            (Mode::Exact, _) if is_abandoned => {
                Step::Refused(Self::abandoned(name, (target, source)))
            }
            (Mode::Exact, _) if is_own && is_promoted => Step::Promoted,
            (Mode::Exact, _) if is_promoted => refused(&format!(
                "was restored from a backup, or promoted as the copy of another topic, so it may have the only copy of its records. If it is in use in place of the topic in {source}, run `flowstone mirror return`. Otherwise exclude the topic, or delete it in {target} if nobody needs its records"
            )),
            (Mode::Exact, MirrorState::Following) if is_own => Step::Copy,
            (Mode::Exact, MirrorState::Following) if mark.origin.starts_with(FROM_BACKUP) => {
                refused("is an unfinished restore. Repeat `flowstone backup restore`")
            }
            (Mode::Exact, MirrorState::Following) => refused(&format!(
                "is a mirror of another topic. Perhaps the source's topic was deleted and created again. {ADVICE}"
            )),
            (Mode::Exact, _) => refused(
                "exists and is not a mirror topic, so it may have the only copy of its records. Exclude the topic, or delete it if nobody needs them",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(promotion: u32, is_original: bool) -> Mark {
        Mark { promotion, is_original, ..Mark::default() }
    }

    fn topic(step: Step, returns: bool, source_mark: Mark, target_mark: Mark) -> Surveyed {
        let id = Uuid::default();
        let layout = Topic { name: String::new(), id, internal: false, partitions: Vec::new() };
        Surveyed {
            source: layout.clone(),
            source_configs: TopicConfigs::default(),
            name: String::new(),
            target: (step != Step::Create).then_some(layout),
            target_configs: TopicConfigs::default(),
            identity: "c/t".to_owned(),
            rule: None,
            step,
            mode: Mode::Exact,
            source_mark,
            target_mark,
            returns,
            is_back: returns,
            is_rebuilt: false,
        }
    }

    #[test]
    fn the_first_site_does_not_depend_on_the_number_of_promotions() {
        for earlier in 0..4 {
            let copy = topic(Step::Create, false, mark(earlier, false), Mark::default());
            assert!(!copy.mark_of_copy("a").is_original);
            let away = topic(Step::Return, true, mark(earlier + 1, false), mark(earlier, false));
            assert!(away.takes_only_changes() && away.mark_of_copy("b").is_original);
            let home = topic(Step::Return, true, mark(earlier + 2, true), mark(earlier + 1, false));
            assert!(!home.takes_only_changes() && !home.mark_of_copy("a").is_original);
        }
    }

    #[test]
    fn only_a_return_creates_a_topic_that_the_first_site_has_deleted() {
        let missing = |source| topic(Step::Create, true, source, Mark::default());
        assert!(missing(mark(1, false)).awaits_return());
        assert!(!missing(mark(2, true)).awaits_return(), "a deleted copy is copied again");
        assert!(!Surveyed { is_rebuilt: true, ..missing(mark(1, false)) }.awaits_return());
    }

    #[test]
    fn a_new_topic_belongs_to_the_drill_or_the_failover_of_its_site() {
        let placed = |mut all: Vec<Surveyed>| {
            all.insert(0, topic(Step::Create, false, Mark::default(), Mark::default()));
            place_new_topics(&mut all, "b");
            (all[0].step == Step::Create).then(|| all[0].mark_of_copy("b").is_original)
        };
        let away = |is_drill| {
            topic(Step::Return, true, Mark { is_drill, ..mark(1, false) }, Mark::default())
        };
        let own = || topic(Step::Copy, false, Mark::default(), Mark::default());
        assert_eq!(placed(vec![away(true)]), None);
        assert_eq!(placed(vec![away(false)]), Some(true));
        for others in [Vec::new(), vec![own()], vec![away(false), own()]] {
            assert_eq!(placed(others), Some(false));
        }
    }
}
