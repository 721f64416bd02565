//! Where a flow copies the schema registry's topic. A registry reads that topic only under its own name.
//!
//! Invariant: the mirror never writes to a `_schemas` that has other schemas than the source's.

use flowstone_client::mirror::{MirrorState, REGISTRY_OWNER, SCHEMAS};
use flowstone_client::{Cluster, Configs, Error, Network, Topic};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::Flow;
use crate::mark::Mark;
use crate::reader::Reader;
use crate::rights::unless_refused;
use crate::selection::LeftOut;

/// What a flow does with the source's `_schemas`.
#[derive(Default)]
pub(crate) struct Placement {
    /// Its name in the target. `None` if it is not copied.
    pub name: Option<String>,
    /// Why the target's registry lacks the source's schemas.
    pub remark: Option<LeftOut>,
}

/// The `_schemas` of the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InTarget {
    /// The target has none, or one into which this flow may copy.
    Free,
    /// It is or was the copy of the source's topic, or its original.
    Related,
    /// It belongs to the target, or to another source. A topic that the mirror may not describe counts too.
    Other,
    /// The target's brokers write it as their own registry.
    Owned,
}

impl<N: Network + Clone> Flow<N> {
    /// Both clients have just read all topics.
    pub(crate) async fn place_schemas(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
    ) -> Result<Placement, Error> {
        if !source.topics().contains_key(SCHEMAS) || self.config.topics.excludes(SCHEMAS) {
            return Ok(Placement::default());
        }
        let config = &self.config;
        let alias = &self.config.target.alias;
        let [renamed, renamed_back] =
            [&config.source, &config.target].map(|it| config.policy.remote(&it.label, SCHEMAS));
        let is_selected = config.topics.selects(SCHEMAS);
        let is_exact = config.mode == Mode::Exact;
        // Clusters that have a renamed copy stay with it. It may be promoted, and return to the name `_schemas`.
        let has_renamed_copy =
            target.topics().contains_key(&renamed) || source.topics().contains_key(&renamed_back);
        let may_keep_name = renamed == SCHEMAS
            || (is_exact && !has_renamed_copy && self.host.rule_for(SCHEMAS, true) == Ok(None));
        // The flow for a return selects the copies by their renamed form, such as `plant\..*`.
        let may_return = is_exact && config.topics.selects(&renamed_back);
        let in_target = if may_keep_name && (is_selected || may_return) {
            self.schemas_in_target(source, target).await?
        } else if is_exact && self.schemas_in_target(source, target).await == Ok(InTarget::Owned) {
            InTarget::Owned
        } else {
            InTarget::Other
        };
        let kept = Placement { name: Some(SCHEMAS.to_owned()), remark: None };
        let mut placement = match in_target {
            InTarget::Related => kept,
            _ if !is_selected => self.left_behind("topics does not select it. Add it to topics"),
            InTarget::Free => kept,
            InTarget::Other | InTarget::Owned if renamed != SCHEMAS => {
                let why = format!(
                    "is copied as {renamed}, which the schema registry in {alias} does not read. Only mode = exact keeps the name, and only if {alias} has neither of the two topics"
                );
                Placement { name: Some(renamed), remark: Some(LeftOut::remark(SCHEMAS, why)) }
            }
            // The survey refuses a topic that is not a mirror topic of its source.
            InTarget::Other | InTarget::Owned if is_exact && config.names(SCHEMAS) => kept,
            InTarget::Other | InTarget::Owned => self.left_behind(&format!(
                "{alias} has its own topic of that name, or the mirror lacks the permissions for it"
            )),
        };
        if let Some(remark) = &mut placement.remark
            && in_target == InTarget::Owned
            && is_exact
        {
            let why = format!(
                "{alias} runs its own schema registry, so consumers there would decode copied records with wrong schemas. If the copied topics use no schemas, or their consumers use the registry of {}, add {SCHEMAS} to topics.exclude",
                config.source.alias
            );
            *remark = match &placement.name {
                Some(name) => LeftOut::remark(SCHEMAS, format!("is copied as {name}, but {why}")),
                None => LeftOut::remark(SCHEMAS, why),
            };
            remark.state = placement.name.is_none().then_some("refused");
            remark.is_fault = true;
            remark.is_selected = is_selected;
        }
        Ok(placement)
    }

    pub(crate) fn left_behind(&self, why: &str) -> Placement {
        let alias = &self.config.target.alias;
        let why = format!("is not copied, so consumers in {alias} may lack their schemas: {why}");
        let mut remark = LeftOut::remark(SCHEMAS, why);
        remark.is_fault = self.config.names(SCHEMAS);
        Placement { name: None, remark: Some(remark) }
    }

    async fn schemas_in_target(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
    ) -> Result<InTarget, Error> {
        let exists = match target.refresh(Some(&[SCHEMAS.to_owned()])).await {
            Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                return Ok(InTarget::Other);
            }
            Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => false,
            listed => listed.map(|()| true)?,
        };
        let theirs = if exists { own_configs(target).await? } else { Configs::new() };
        let (state, of_source) = Mark::of(&own_configs(source).await?);
        let (_, of_target) = Mark::of(&theirs);
        let names = |mark: &Mark, cluster: &Cluster<N>| {
            mark.cluster().is_some() && mark.cluster() == cluster.id.as_deref()
        };
        // A site that was rebuilt has only its alias in the marks.
        let is_related = names(&of_source, target)
            || names(&of_target, source)
            || (state == MirrorState::Promoted && of_source.alias == self.config.target.alias)
            || of_target.alias == self.config.source.alias;
        let is_owned = theirs.get(REGISTRY_OWNER).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        Ok(match target.topics().get(SCHEMAS).cloned() {
            _ if is_related => InTarget::Related,
            None => InTarget::Free,
            Some(_) if is_owned => InTarget::Owned,
            Some(_) if self.config.mode == Mode::Exact => InTarget::Other,
            Some(topic) => self.schemas_by_progress(target, &topic).await?,
        })
    }

    /// `mode = copy` commits each record with its progress. So a committed record without progress has another writer.
    async fn schemas_by_progress(
        &self,
        target: &mut Cluster<N>,
        topic: &Topic,
    ) -> Result<InTarget, Error> {
        let by_writer = |is_copy| if is_copy { InTarget::Free } else { InTarget::Other };
        if let Some(is_copy) = self.findings.borrow().has_written_schemas(topic.id) {
            return Ok(by_writer(is_copy));
        }
        match Reader::new(target, SCHEMAS, 0).seek_committed(0).next().await {
            Ok(None) => return Ok(InTarget::Free),
            Err(error) if error.may_pass() => return Err(error),
            Ok(Some(_)) | Err(_) => {}
        }
        let progress = self.stored_progress(target).await?.remove(&(SCHEMAS.to_owned(), 0));
        let is_copy = progress.flatten().is_some_and(|it| {
            it.topic_ids.is_none_or(|(_, target_id)| target_id == topic.id.to_string())
        });
        self.findings.borrow_mut().see_schemas(topic.id, is_copy);
        Ok(by_writer(is_copy))
    }
}

/// They are empty if the mirror may not read them.
async fn own_configs(cluster: &mut Cluster<impl Network>) -> Result<Configs, Error> {
    Ok(unless_refused(cluster.topic_config(SCHEMAS).await)?.own)
}
