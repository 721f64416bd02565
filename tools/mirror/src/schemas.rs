//! Where a flow copies the schema registry's topic. A registry reads that topic only under its own name.
//!
//! Invariant: the mirror never writes to a `_schemas` that has other schemas than the source's.

use flowstone_client::mirror::{MirrorState, REGISTRY_OWNER, SCHEMAS};
use flowstone_client::{Cluster, Configs, Error, Network, Topic};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Clients, Flow};
use crate::guard::{Danger, Evidence};
use crate::mark::Mark;
use crate::reader::Reader;
use crate::rights::unless_refused;
use crate::selection::LeftOut;
use crate::subjects::Subjects;

/// What a flow does with the source's `_schemas`.
#[derive(Default)]
pub(crate) struct Placement {
    /// Its name in the target. `None` if it is not copied.
    pub name: Option<String>,
    /// Why the target's registry lacks the source's schemas.
    pub remark: Option<LeftOut>,
    pub other_registry: Option<OtherRegistry>,
}

/// A registry in the target that does not get the source's schemas.
#[derive(Clone, Debug)]
pub(crate) struct OtherRegistry {
    /// The target's brokers run it.
    is_owned: bool,
    /// The name of the copy of `_schemas`, if there is one.
    copy: Option<String>,
}

/// The `_schemas` of the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InTarget {
    /// The target has none, or one into which this flow may copy.
    Free,
    /// It is or was the copy of the source's topic, or its original.
    Related,
    /// It belongs to the target, or to another source.
    Other,
    /// The mirror may not describe it, or has no use for it.
    Unknown,
    /// The target's brokers write it as their own registry.
    Owned,
}

impl InTarget {
    const fn has_other_schemas(self) -> bool {
        matches!(self, Self::Other | Self::Owned)
    }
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
        } else {
            let found = self.schemas_in_target(source, target).await.ok();
            found.filter(|it| it.has_other_schemas()).unwrap_or(InTarget::Unknown)
        };
        let kept = Placement { name: Some(SCHEMAS.to_owned()), ..Placement::default() };
        let mut placement = match in_target {
            InTarget::Related => kept,
            _ if !is_selected => self.left_behind("topics does not select it. Add it to topics"),
            InTarget::Free => kept,
            InTarget::Other | InTarget::Owned | InTarget::Unknown if renamed != SCHEMAS => {
                let why = format!(
                    "is copied as {renamed}, which the schema registry in {alias} does not read. Only mode = exact keeps the name, and only if {alias} has neither of the two topics"
                );
                let remark = Some(LeftOut::remark(SCHEMAS, why));
                Placement { name: Some(renamed), remark, other_registry: None }
            }
            // The survey refuses a topic that is not a mirror topic of its source.
            InTarget::Other | InTarget::Owned | InTarget::Unknown
                if is_exact && config.names(SCHEMAS) =>
            {
                kept
            }
            InTarget::Other | InTarget::Owned | InTarget::Unknown => self.left_behind(&format!(
                "{alias} has its own topic of that name, or the mirror lacks the permissions for it"
            )),
        };
        placement.other_registry = in_target.has_other_schemas().then(|| OtherRegistry {
            is_owned: in_target == InTarget::Owned,
            copy: placement.name.clone(),
        });
        Ok(placement)
    }

    /// Those of these topics whose consumers in the target would get other schemas for the ids in the records.
    pub(crate) async fn wrong_schemas(
        &self,
        (source, target): &mut Clients<N>,
        topics: &[String],
    ) -> Result<Option<Danger>, Error> {
        let registry = self.findings.borrow().other_registry.clone();
        let Some(registry) = registry.filter(|_| !topics.is_empty()) else { return Ok(None) };
        let ours = Subjects::read(source).await?;
        let theirs = match Subjects::read(target).await {
            Err(error) if registry.is_owned && !error.may_pass() => Subjects::default(),
            theirs => theirs?,
        };
        let differing = ours.topics_that_differ(&theirs);
        let topics = topics.iter().filter(|it| differing.contains(it.as_str())).cloned().collect();
        let why = format!(
            "{} runs its own schema registry, so consumers there would decode copied records with wrong schemas. Import the schemas there with their ids. If the consumers use the registry of {}, add {SCHEMAS} to topics.exclude",
            self.config.target.alias, self.config.source.alias
        );
        Ok(Danger::of(topics, Evidence::Possible(why)))
    }

    /// What a command says about the schemas of the last survey's topics, if the target's registry may have others.
    pub(crate) async fn compare_schemas(&self) -> Option<LeftOut> {
        let registry = self.findings.borrow().other_registry.clone()?;
        let topics = self.findings.borrow().selected.clone();
        let danger = match Box::pin(self.wrong_schemas(&mut self.clients(), &topics)).await {
            Ok(danger) => danger?,
            Err(error) => {
                let alias = &self.config.target.alias;
                let why = format!("is not compared with the schemas of {alias}: {error}");
                return Some(LeftOut::remark(SCHEMAS, why));
            }
        };
        let mut fault = match &registry.copy {
            // The survey refuses that topic.
            Some(copy) if copy == SCHEMAS => {
                LeftOut::remark(SCHEMAS, format!("is not copied. {danger}"))
            }
            Some(copy) => LeftOut::remark(SCHEMAS, format!("is copied as {copy}. {danger}")),
            None => LeftOut::remark(SCHEMAS, danger.to_string()),
        };
        fault.state = registry.copy.is_none().then_some("refused");
        fault.is_fault = true;
        fault.is_selected = self.config.topics.selects(SCHEMAS);
        Some(fault)
    }

    pub(crate) fn left_behind(&self, why: &str) -> Placement {
        let alias = &self.config.target.alias;
        let why = format!("is not copied, so consumers in {alias} may lack their schemas: {why}");
        let mut remark = LeftOut::remark(SCHEMAS, why);
        remark.is_fault = self.config.names(SCHEMAS);
        Placement { remark: Some(remark), ..Placement::default() }
    }

    async fn schemas_in_target(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
    ) -> Result<InTarget, Error> {
        let exists = match target.refresh(Some(&[SCHEMAS.to_owned()])).await {
            Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                return Ok(InTarget::Unknown);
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
