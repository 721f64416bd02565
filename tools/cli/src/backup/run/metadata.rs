//! Which metadata a run reads again, and what it forgets of topics and brokers that are gone.

use std::collections::BTreeSet;
use std::time::Instant;

use super::Session;
use super::problems::Subject;
use crate::backup::{failure, survey};
use crate::failure::Failure;

impl Session<'_> {
    /// Reads the cluster's metadata. It reads configs, ACLs and groups too if `all` is set, or if they have a problem.
    pub(super) fn survey(&mut self, all: bool) -> anyhow::Result<()> {
        let Some(unlisted) = self.metadata() else { return Ok(()) };
        let options = self.options;
        let is_chosen = |name: &str| options.is_chosen(name);
        let generations = survey::topics(&self.cluster, &unlisted, &mut self.writer, is_chosen);
        let before = std::mem::replace(&mut self.generations, generations.map_err(failure)?);
        self.problems.note(Subject::Topics, survey::check_unlisted(&unlisted, is_chosen));
        let current: BTreeSet<u32> = self.generations.values().copied().collect();
        self.goals.retain(|place, _| current.contains(&place.generation));
        self.problems.retain(|subject| match subject {
            Subject::Partition(place) => current.contains(&place.generation),
            Subject::Broker(id) => self.cluster.brokers.contains_key(id),
            _ => true,
        });
        let all = all || before != self.generations;
        if all || self.problems.has(Subject::Configs) {
            let began = Instant::now();
            let read = survey::configs(&mut self.cluster, &mut self.writer, &self.generations);
            self.problems.note_request(Subject::Configs, read, began);
        }
        if !options.no_acls && (all || self.problems.has(Subject::Acls)) {
            let began = Instant::now();
            let read = survey::acls(&mut self.cluster, &mut self.writer);
            self.problems.note_request(Subject::Acls, read, began);
        }
        if all || self.problems.has(Subject::Groups) {
            let began = Instant::now();
            let read = survey::groups(&mut self.cluster, &mut self.writer, &self.generations);
            self.problems.note_request(Subject::Groups, read, began);
        }
        Ok(())
    }

    /// [`survey::metadata`], or `None` if it has a problem.
    fn metadata(&mut self) -> Option<survey::Codes> {
        let began = Instant::now();
        let mut read = survey::metadata(&mut self.cluster, &self.writer);
        // The connection may have led to a broker that has just ended. The next one leads to another broker.
        if matches!(read, Err(Failure::Unreachable { .. })) && !self.problems.is_timeout(began) {
            read = survey::metadata(&mut self.cluster, &self.writer);
        }
        self.problems.note_request(Subject::Metadata, read, began)
    }
}
