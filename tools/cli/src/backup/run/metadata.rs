//! Which metadata a run reads again, and what it forgets of topics and brokers that are gone.

use flowstone_backup::Place;

use super::Session;
use super::problems::Subject;
use crate::backup::{failure, survey};

impl Session<'_> {
    /// Reads the cluster's metadata. It reads configs, ACLs and groups too if `all` is set, or if they have a problem.
    pub(super) fn survey(&mut self, all: bool) -> anyhow::Result<()> {
        let refreshed = self.cluster.refresh(None);
        if !self.problems.note(Subject::Metadata, refreshed) {
            return Ok(());
        }
        let options = self.options;
        let generations =
            survey::topics(&self.cluster, &mut self.writer, |name| options.is_chosen(name));
        let before = std::mem::replace(&mut self.generations, generations.map_err(failure)?);
        let (topics, brokers) = (&self.writer.manifest().topics, &self.cluster.brokers);
        let is_current = |place: &Place| {
            topics.get(&place.generation).is_some_and(|topic| topic.ended.is_none())
        };
        self.goals.retain(|place, _| is_current(place));
        self.delete_retention_ms.retain(|generation, _| topics.contains_key(generation));
        self.problems.retain(|subject| match subject {
            Subject::Partition(place) => is_current(place),
            Subject::Broker(id) => brokers.contains_key(id),
            _ => true,
        });
        let all = all || before != self.generations;
        if all || self.problems.has(Subject::Configs) {
            let read = survey::configs(
                &mut self.cluster,
                &mut self.writer,
                &self.generations,
                &mut self.delete_retention_ms,
            );
            self.problems.note(Subject::Configs, read);
        }
        if !options.no_acls && (all || self.problems.has(Subject::Acls)) {
            let read = survey::acls(&mut self.cluster, &mut self.writer);
            self.problems.note(Subject::Acls, read);
        }
        if all || self.problems.has(Subject::Groups) {
            let read = survey::groups(&mut self.cluster, &mut self.writer, &self.generations);
            self.problems.note(Subject::Groups, read);
        }
        Ok(())
    }
}
