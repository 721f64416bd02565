//! Checks each topic before its first record is copied, and each field rule before it is recorded.
//!
//! | file | danger |
//! |---|---|
//! | `exposure.rs` | everybody could read the copy of a topic that ACLs restrict |
//! | `paths.rs` | a misspelt path of a field rule lets its field leave in clear |
//! | `../schemas.rs` | the target's registry has other schemas under the ids of the records |
//!
//! `verdicts.rs` decides what a danger refuses. Invariant: no check stops a topic that is copied with a recorded rule.

mod exposure;
mod paths;
mod verdicts;

pub use verdicts::Danger;
pub(crate) use verdicts::{Evidence, Verdicts};

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::{Error, Network};

use self::verdicts::Verdict;
use crate::config::Mode;
use crate::flow::{Clients, Flow};
use crate::survey::{Step, Surveyed};

/// The topics whose records were copied before, each with the fingerprints of the rules that its copy has.
type Copied = BTreeMap<String, BTreeSet<String>>;

impl<N: Network + Clone> Flow<N> {
    /// Refuses the topics of a survey that are in danger. Returns why the flow's first start is refused, if it has just
    /// found that.
    pub(crate) async fn guard(
        &self,
        clients: &mut Clients<N>,
        topics: &mut [Surveyed],
    ) -> Option<String> {
        let names = topics.iter().map(|it| (&*it.source.name, it.target.is_some()));
        self.verdicts.borrow_mut().see_topics(&names.collect());
        let now = self.now();
        let all: Vec<&Surveyed> = topics.iter().filter(|it| self.is_guarded(it)).collect();
        let is_due = |it: &&Surveyed| self.verdicts.borrow().needs_check(&it.source.name, now);
        let due: Vec<&Surveyed> = all.iter().copied().filter(is_due).collect();
        let mut refusal = None;
        if !due.is_empty() {
            // A failback must not wait for an operator.
            let has_failed_over = topics.iter().any(|it| it.returns || it.step == Step::Promoted);
            self.verdicts.borrow_mut().has_begun |= has_failed_over;
            let dangers = Box::pin(self.dangers(clients, &all, &due)).await;
            let checked: Vec<&str> = due.iter().map(|it| &*it.source.name).collect();
            refusal = self.verdicts.borrow_mut().judge(&checked, &dangers, now);
            let possible = dangers.iter().filter(|it| matches!(it.evidence, Evidence::Possible(_)));
            possible.filter(|_| refusal.is_none()).for_each(|it| self.warn(it));
        }
        let verdicts = self.verdicts.borrow();
        for topic in topics.iter_mut().filter(|it| self.is_guarded(it)) {
            match verdicts.of(&topic.source.name) {
                Some(Verdict::Refused { why, .. }) => topic.step = Step::Refused(why.clone()),
                Some(Verdict::Unknown(error)) => topic.step = Step::Unknown(error.clone()),
                Some(Verdict::Admitted) | None => {}
            }
        }
        refusal
    }

    /// Creates the ACLs of the copies that the target lacks. Returns why a topic must not be created, by its name in the source.
    pub(crate) async fn close_new_copies(
        &self,
        clients: &mut Clients<N>,
        new: &[&Surveyed],
    ) -> Result<BTreeMap<String, String>, Error> {
        let Some(failure) = self.prepare_acls(clients, new).await? else {
            return Ok(BTreeMap::new());
        };
        let guarded: Vec<&Surveyed> =
            new.iter().copied().filter(|it| self.is_guarded(it)).collect();
        let Some(danger) = Box::pin(self.exposure(clients, &guarded, Some(failure))).await? else {
            return Ok(BTreeMap::new());
        };
        let why = danger.evidence.to_string();
        Ok(danger.topics.into_iter().map(|topic| (topic, why.clone())).collect())
    }

    /// Whether the mirror would copy the topic. Heartbeats tell nothing.
    fn is_guarded(&self, topic: &Surveyed) -> bool {
        let is_heartbeats =
            topic.rule.is_none() && self.config.policy.is_heartbeats(&topic.source.name);
        matches!(topic.step, Step::Create | Step::Copy) && !topic.revives() && !is_heartbeats
    }

    /// The dangers of the `due` topics, which are among `all`.
    async fn dangers(
        &self,
        clients: &mut Clients<N>,
        all: &[&Surveyed],
        due: &[&Surveyed],
    ) -> Vec<Danger> {
        // Reading the progress takes long, and most flows have no danger.
        if self.config.mode == Mode::Copy
            && !due.iter().any(|it| self.host.may_expose(&it.source.name))
            && self.dangers_of_new(clients, due).await.is_empty()
        {
            return Vec::new();
        }
        let copied = match self.copied(clients, all).await {
            Ok(copied) => copied,
            Err(error) => return unchecked(due, error),
        };
        self.verdicts.borrow_mut().has_begun |= !copied.is_empty();
        let is_copied = |it: &&Surveyed| copied.contains_key(&it.source.name);
        let new: Vec<&Surveyed> = due.iter().copied().filter(|it| !is_copied(it)).collect();
        let mut dangers = self.dangers_of_new(clients, &new).await;
        dangers.extend(self.misspelt_paths(&mut clients.0, all, due, &copied).await);
        dangers
    }

    async fn dangers_of_new(&self, clients: &mut Clients<N>, new: &[&Surveyed]) -> Vec<Danger> {
        // An original that gets its later records back is no new copy, and keeps its own readers.
        let copies: Vec<&Surveyed> =
            new.iter().copied().filter(|it| !(it.returns && it.target.is_some())).collect();
        let mut dangers = match Box::pin(self.exposure(clients, &copies, None)).await {
            Ok(danger) => danger.into_iter().collect(),
            Err(error) => unchecked(&copies, error),
        };
        match Box::pin(self.wrong_schemas(clients, &names(new))).await {
            Ok(danger) => dangers.extend(danger),
            Err(error) if error.may_pass() => dangers.extend(unchecked(new, error)),
            // The mirror may not read the schemas, which `mirror plan` says.
            Err(_) => {}
        }
        dangers
    }

    async fn copied(&self, clients: &mut Clients<N>, all: &[&Surveyed]) -> Result<Copied, Error> {
        let progress = self.progress_so_far(&mut clients.1).await?;
        let mut copied = Copied::new();
        for topic in all.iter().filter(|it| it.step == Step::Copy) {
            let rules: BTreeSet<String> = match self.config.mode {
                Mode::Exact => [topic.target_mark.rule.clone()].into(),
                Mode::Copy => {
                    let indices = topic.source.indices().into_iter();
                    let own = indices.filter_map(|index| topic.progress(&progress, index).ok()?);
                    own.map(|it| it.rule).collect()
                }
            };
            if !rules.is_empty() {
                copied.insert(topic.source.name.clone(), rules);
            }
        }
        Ok(copied)
    }
}

fn names(topics: &[&Surveyed]) -> Vec<String> {
    topics.iter().map(|it| it.source.name.clone()).collect()
}

fn unchecked(topics: &[&Surveyed], error: Error) -> Vec<Danger> {
    Danger::of(names(topics), Evidence::Missing(error)).into_iter().collect()
}
