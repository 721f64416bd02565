//! What the clients of a topic will find different after a promotion or a return. Nothing is changed here.
//!
//! No row needs consent: both commands leave each record where it is, or save it in a fork topic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use flowstone_client::mirror::MirrorState;
use flowstone_client::{Acl, Cluster, Error, Network};
use flowstone_plan::{Access, Difference, Effect, Log, Rule, Subject, TopicState, differences};

use crate::acls::read_acls;
use crate::flow::{Clients, Flow};
use crate::groups::all_groups;
use crate::lane::resume::EARLIEST;
use crate::names::is_purged;
use crate::reader::ranges;
use crate::state::Name;
use crate::survey::Surveyed;

/// The clock of this host may be so far behind a broker's.
const CLOCK_SKEW_MS: i64 = 300_000;

impl<N: Network + Clone> Flow<N> {
    /// The ACLs that will differ, the records that only one of the clusters has deleted, and the groups that have not read them.
    pub async fn differences(
        &self,
        clients: &mut Clients<N>,
        topics: &[&Surveyed],
    ) -> Result<Vec<Difference>, Error> {
        let mut rows = match Box::pin(self.acl_differences(clients, topics)).await {
            Err(error) if !error.may_pass() => {
                let compared = topics.iter().filter(|_| self.config.every.acls.is_some());
                let why = error.to_string();
                compared.map(|it| Difference::unknown(&it.name, Subject::Acls, &why)).collect()
            }
            rows => rows?,
        };
        let mut lacked = BTreeMap::new();
        for topic in topics {
            rows.extend(self.revived_records(clients, topic).await?);
            let offsets = lacked_offsets(clients, topic).await?;
            rows.extend(self.lost_records(&mut clients.0, topic, &offsets).await?);
            let named = |(index, it)| ((topic.source.name.clone(), index), (&*topic.name, it));
            lacked.extend(offsets.into_iter().map(named));
        }
        if !lacked.is_empty() {
            rows.extend(Box::pin(skipping_groups(&mut clients.0, &lacked)).await);
        }
        Ok(rows.into_iter().map(|row| Difference { needs_consent: false, ..row }).collect())
    }

    /// A sentence for each ACL that the mirror would create or remove on those of these topics that the target has. It is empty
    /// if the ACLs cannot be read.
    pub async fn acl_notes(&self, clients: &mut Clients<N>, topics: &[&Surveyed]) -> Vec<String> {
        let existing = topics.iter().filter(|it| it.target.is_some());
        let steps = self.acl_steps(clients, existing.filter_map(|it| it.copying()).collect());
        let mut notes = Vec::new();
        for (topic, steps) in Box::pin(steps).await.unwrap_or_default() {
            let copy = format!("{} in {}", topic.copy, self.config.target.alias);
            notes.extend(steps.closes.then(|| format!(
                "{copy} has no ACL, but its source has. The mirror will give it ACLs for the source's clients and for itself. Its other consumers then need an ACL too"
            )));
            notes.extend(steps.create.iter().map(|it| format!("{copy} gets the ACL {it}")));
            notes.extend(steps.remove.iter().map(|it| format!("{copy} loses the ACL {it}")));
        }
        notes
    }

    /// The ALLOWs that a return gives to these topics, although their site may have revoked them before the promotion.
    pub async fn doubtful_acls(
        &self,
        clients: &mut Clients<N>,
        topics: &[&Surveyed],
    ) -> Result<Vec<Acl>, Error> {
        let steps = self.acl_steps(clients, topics.iter().filter_map(|it| it.copying()).collect());
        let all = match Box::pin(steps).await {
            // The return then creates no ACL.
            Err(error) if !error.may_pass() => Vec::new(),
            all => all?,
        };
        let of_topics = all.iter().flat_map(|(topic, steps)| {
            steps.doubtful.iter().map(|rule| Acl::on(&topic.copy, rule.clone()))
        });
        Ok(of_topics.collect())
    }

    /// The rules that decide a request in only one of the clusters, once the mirror has changed those of the target.
    async fn acl_differences(
        &self,
        clients: &mut Clients<N>,
        topics: &[&Surveyed],
    ) -> Result<Vec<Difference>, Error> {
        let ours = read_acls(&mut clients.0).await?;
        if !ours.has_authorizer {
            return Ok(Vec::new());
        }
        let theirs = read_acls(&mut clients.1).await?;
        let copying = topics.iter().filter(|_| theirs.has_authorizer).filter_map(|it| it.copying());
        let steps = self.acl_steps(clients, copying.collect()).await?;
        let mut changed: BTreeMap<String, Access> =
            steps.into_iter().map(|(topic, steps)| (topic.copy, steps.after)).collect();
        let mut ignored = self.source.likely_principals().await.unwrap_or_default();
        ignored.extend(self.target.likely_principals().await.unwrap_or_default());
        ignored.push(Rule::placeholder().principal);
        let mut rows = Vec::new();
        for topic in topics {
            // Flowstone tells a super user. So if it does not tell, only an open cluster lets the mirror see a topic without ACLs.
            let is_flowstone = topic.source_configs.effective.contains_key(MirrorState::KEY);
            let in_target =
                changed.remove(&topic.name).unwrap_or_else(|| theirs.access(&topic.name));
            let [before, after] = [
                ours.access(&topic.source.name).in_cluster(ours.is_open.unwrap_or(is_flowstone)),
                in_target.in_cluster(theirs.is_open != Some(false)),
            ]
            .map(|access| TopicState { access, ..TopicState::default() });
            let matters = |row: &Difference| match &row.subject {
                Subject::Acl(rule) if ignored.contains(&rule.principal) => false,
                Subject::Acl(rule) if rule.allows() && !after.access.includes(rule) => true,
                Subject::Acl(rule) if !rule.allows() && before.access.is_limited_by(rule) => true,
                _ => row.effect == Effect::Exposes,
            };
            rows.extend(differences(&topic.name, &before, &after).into_iter().filter(matters));
        }
        Ok(rows)
    }

    /// The target's records below the source's log start that retention cannot have deleted there.
    async fn revived_records(
        &self,
        (source, target): &mut Clients<N>,
        topic: &Surveyed,
    ) -> Result<Vec<Difference>, Error> {
        // `retention.bytes` deletes records of any age.
        let may_delete_any = topic.retention_bytes().is_some() || is_purged(&topic.source.name);
        let Some(copy) = topic.target.as_ref().filter(|_| !may_delete_any) else {
            return Ok(Vec::new());
        };
        let starts = source.offsets(&topic.source.name, &topic.source.indices(), EARLIEST).await?;
        let mut indices = copy.indices();
        indices.retain(|index| starts.get(index).is_some_and(|start| *start > 0));
        let expired = self.expired_before(topic);
        let (mut before, mut after) = (TopicState::default(), TopicState::default());
        for (index, first) in target.offsets(&copy.name, &indices, expired).await? {
            if let Some(&start) = starts.get(&index).filter(|start| (0..**start).contains(&first)) {
                before.logs.insert(index, Log::new(start, start));
                after.logs.insert(index, Log::new(first, start));
            }
        }
        Ok(differences(&topic.name, &before, &after))
    }

    /// The records among the `lacked` offsets that `retention.ms` of the source would still keep.
    async fn lost_records(
        &self,
        source: &mut Cluster<N>,
        topic: &Surveyed,
        lacked: &BTreeMap<i32, Range<i64>>,
    ) -> Result<Vec<Difference>, Error> {
        let indices: Vec<i32> = lacked.keys().copied().collect();
        let (mut before, mut after) = (TopicState::default(), TopicState::default());
        let expired = self.expired_before(topic);
        for (index, first) in source.offsets(&topic.source.name, &indices, expired).await? {
            if let Some(offsets) = lacked.get(&index).filter(|it| it.contains(&first)) {
                before.logs.insert(index, Log::new(first, offsets.end));
                after.logs.insert(index, Log::new(offsets.end, offsets.end));
            }
        }
        Ok(differences(&topic.name, &before, &after))
    }

    /// The source's retention may have deleted the records before this time.
    fn expired_before(&self, topic: &Surveyed) -> i64 {
        let now = self.host.wall_clock().0 + CLOCK_SKEW_MS;
        topic.retention_ms().map_or(0, |ms| now.saturating_sub(ms).max(0))
    }
}

/// The source's offsets below the target's log start, for each partition that has some.
async fn lacked_offsets(
    (source, target): &mut Clients<impl Network>,
    topic: &Surveyed,
) -> Result<BTreeMap<i32, Range<i64>>, Error> {
    let Some(copy) = topic.target.as_ref().filter(|_| !is_purged(&topic.source.name)) else {
        return Ok(BTreeMap::new());
    };
    let starts = target.offsets(&copy.name, &copy.indices(), EARLIEST).await?;
    let mut indices = topic.source.indices();
    indices.retain(|index| starts.get(index).is_some_and(|start| *start > 0));
    let all = ranges(source, &topic.source.name, &indices).await?.into_iter();
    let lacked = all.map(|(index, start, end)| (index, start..end.min(starts[&index])));
    Ok(lacked.filter(|(_, offsets)| !offsets.is_empty()).collect())
}

/// A row for each group that would skip records which the source still has. `lacked` has the name of each partition's topic in the
/// target, and the offsets that this topic lacks.
async fn skipping_groups(
    source: &mut Cluster<impl Network>,
    lacked: &BTreeMap<Name, (&str, Range<i64>)>,
) -> Vec<Difference> {
    let (groups, failure) = all_groups(source, |_| true).await;
    let mut rows = Vec::new();
    for (group, offsets) in groups {
        for (name, committed) in offsets {
            let Some((topic, lacked)) = lacked.get(&name) else { continue };
            let next = committed.offset.max(lacked.start);
            rows.extend(lacked.contains(&next).then(|| Difference {
                topic: (*topic).to_owned(),
                subject: Subject::Offset(group.name.clone(), name.1),
                before: Some(committed.offset.to_string()),
                after: Some(lacked.end.to_string()),
                effect: Effect::Loses,
                offsets: Some(lacked.end - next),
                needs_consent: false,
            }));
        }
    }
    if let Some(error) = failure {
        let topics: BTreeSet<&str> = lacked.values().map(|it| it.0).collect();
        let why = error.to_string();
        rows.extend(topics.into_iter().map(|it| Difference::unknown(it, Subject::Offsets, &why)));
    }
    rows
}
