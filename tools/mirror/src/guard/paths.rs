//! Looks for the paths of a field rule in samples of its topics, as `flowstone mirror plan` does.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::{Cluster, Error, Network, RETRY_EVERY};
use flowstone_protect::Coverage;

use super::{Copied, Danger, Evidence, names};
use crate::flow::Flow;
use crate::samples::sample;
use crate::survey::Surveyed;

/// How long the check of one rule waits for schemas. No survey runs meanwhile.
const SCHEMAS_WITHIN: Duration = Duration::from_secs(3);

impl<N: Network + Clone> Flow<N> {
    /// Checks each rule of the `due` topics that no copy has recorded. A path need only match in one topic of its rule.
    pub(super) async fn misspelt_paths(
        &self,
        source: &mut Cluster<N>,
        all: &[&Surveyed],
        due: &[&Surveyed],
        copied: &Copied,
    ) -> Vec<Danger> {
        let doubtful = due.iter().filter(|it| self.host.may_expose(&it.source.name));
        let rules: BTreeSet<&String> = doubtful.filter_map(|it| it.rule.as_ref()).collect();
        let mut dangers = Vec::new();
        for rule in rules {
            let has_rule = |it: &&Surveyed| it.rule.as_ref() == Some(rule);
            let topics: Vec<&Surveyed> = all.iter().copied().filter(has_rule).collect();
            if !topics.iter().all(|it| self.has_new_rule(it, copied)) {
                continue;
            }
            let evidence = match Box::pin(self.exposing_paths(source, &topics)).await {
                Ok(paths) if paths.is_empty() => continue,
                Ok(paths) => Evidence::Certain(paths.join(". ")),
                Err(error) => Evidence::Missing(error),
            };
            dangers.extend(Danger::of(names(&topics), evidence));
        }
        dangers
    }

    fn has_new_rule(&self, topic: &Surveyed, copied: &Copied) -> bool {
        let name = &topic.source.name;
        let own = self.host.fingerprint(name);
        copied.get(name).into_iter().flatten().all(|stored| own.would_change(stored))
    }

    /// A sentence for each path of the topics' rule that may let a field leave in clear.
    async fn exposing_paths(
        &self,
        source: &mut Cluster<N>,
        topics: &[&Surveyed],
    ) -> Result<Vec<String>, Error> {
        let mut coverage = Coverage::default();
        let mut failure = None;
        let mut waited = Duration::ZERO;
        for topic in topics {
            let name = &topic.source.name;
            for batch in sample(source, &topic.source).await? {
                let mut searched = self.host.search(name, &batch, &mut coverage);
                while searched == Ok(false) && waited < SCHEMAS_WITHIN {
                    self.sleep(RETRY_EVERY).await;
                    waited += RETRY_EVERY;
                    searched = self.host.search(name, &batch, &mut coverage);
                }
                match searched {
                    Ok(true) => {}
                    Ok(false) => failure = Some("it has not got its schemas".to_owned()),
                    Err(why) => failure = Some(why),
                }
            }
        }
        if let Some(why) = &failure
            && !coverage.has_evidence()
        {
            return Err(Error::Invalid(format!("its field rule cannot be checked: {why}")));
        }
        Ok(self.host.exposing_paths(&names(topics), coverage))
    }
}
