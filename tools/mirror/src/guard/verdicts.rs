//! Which topics a danger refuses. Pure.
//!
//! Invariants:
//!
//! - A topic that was admitted stays admitted, until its copy is deleted.
//! - A flow that has begun is never refused as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use flowstone_client::Error;
use flowstone_types::Instant;

use crate::flow::STOPPED_FOR;

/// The most topics that a message names.
const NAMED_MAX: usize = 10;

/// Why the first records of some topics should not be copied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Danger {
    /// The names of the topics in the source.
    pub(crate) topics: Vec<String>,
    pub(crate) evidence: Evidence,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Evidence {
    /// The harm is certain. It refuses the topics, and the flow's first start.
    Certain(String),
    /// A healthy setup may look the same. It refuses only the flow's first start.
    Possible(String),
    /// The check has failed. The topics wait for the next survey.
    Missing(Error),
}

impl Danger {
    /// `None` without topics.
    pub(crate) fn of(topics: Vec<String>, evidence: Evidence) -> Option<Self> {
        (!topics.is_empty()).then_some(Self { topics, evidence })
    }
}

impl fmt::Display for Danger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (named, others) = self.topics.split_at(self.topics.len().min(NAMED_MAX));
        f.write_str(&named.join(", "))?;
        if !others.is_empty() {
            write!(f, " and {} more", others.len())?;
        }
        write!(f, ": {}", self.evidence)
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certain(why) | Self::Possible(why) => f.write_str(why),
            Self::Missing(error) => write!(f, "{error}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Admitted,
    Refused { why: String, at: Instant },
    Unknown(Error),
}

/// The verdicts of one process, by the names of the topics in the source.
#[derive(Default, Debug)]
pub(crate) struct Verdicts {
    topics: BTreeMap<String, Verdict>,
    /// The topics that had a copy at the last survey.
    with_copy: BTreeSet<String>,
    /// Whether the flow has a copy, or may create one.
    pub(super) has_begun: bool,
}

impl Verdicts {
    /// Takes the selected topics of a survey, each with whether it has a copy.
    pub(super) fn see_topics(&mut self, topics: &BTreeMap<&str, bool>) {
        self.topics.retain(|name, _| match topics.get(name.as_str()) {
            Some(has_copy) => *has_copy || !self.with_copy.contains(name),
            None => false,
        });
        let with_copy = topics.iter().filter(|(_, has_copy)| **has_copy);
        self.with_copy = with_copy.map(|(name, _)| (*name).to_owned()).collect();
    }

    pub(super) fn of(&self, topic: &str) -> Option<&Verdict> {
        self.topics.get(topic)
    }

    /// An operator may have removed the cause of a refusal.
    pub(super) fn needs_check(&self, topic: &str, now: Instant) -> bool {
        match self.of(topic) {
            Some(Verdict::Admitted) => false,
            Some(Verdict::Refused { at, .. }) => now.since(*at) >= STOPPED_FOR,
            Some(Verdict::Unknown(_)) | None => true,
        }
    }

    /// Gives each `checked` topic its verdict. Returns why the flow's first start is refused, if it is.
    pub(super) fn judge(
        &mut self,
        checked: &[&str],
        dangers: &[Danger],
        now: Instant,
    ) -> Option<String> {
        let found = dangers.iter().filter(|it| !matches!(it.evidence, Evidence::Missing(_)));
        let found: Vec<String> = found.map(Danger::to_string).collect();
        if !self.has_begun && !found.is_empty() {
            let why = format!("the flow does not start. {}", found.join(". "));
            let verdict = Verdict::Refused { why: why.clone(), at: now };
            self.topics.extend(checked.iter().map(|it| ((*it).to_owned(), verdict.clone())));
            return Some(why);
        }
        let mut verdicts: BTreeMap<String, Verdict> =
            checked.iter().map(|it| ((*it).to_owned(), Verdict::Admitted)).collect();
        for Danger { topics, evidence } in dangers {
            let verdict = match evidence {
                Evidence::Certain(why) => Verdict::Refused { why: why.clone(), at: now },
                Evidence::Missing(error) => Verdict::Unknown(error.clone()),
                Evidence::Possible(_) => continue,
            };
            for topic in topics {
                verdicts.entry(topic.clone()).and_modify(|it| it.clone_from(&verdict));
            }
        }
        self.has_begun |= verdicts.values().any(|it| *it == Verdict::Admitted);
        self.topics.extend(verdicts);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(0);

    /// Judges the topics `a` and `b` with a danger for `a`. Returns whether the start is refused, and the admitted topics.
    fn judged(has_begun: bool, evidence: Option<Evidence>) -> (bool, Vec<&'static str>) {
        let mut verdicts = Verdicts { has_begun, ..Verdicts::default() };
        let danger = evidence.and_then(|it| Danger::of(vec!["a".to_owned()], it));
        let refusal = verdicts.judge(&["a", "b"], danger.as_slice(), NOW);
        let is_admitted = |it: &&str| verdicts.of(it) == Some(&Verdict::Admitted);
        (refusal.is_some(), ["a", "b"].into_iter().filter(is_admitted).collect())
    }

    #[test]
    fn only_a_certain_danger_refuses_a_topic_of_a_flow_that_has_begun() {
        let certain = || Some(Evidence::Certain(String::new()));
        let possible = || Some(Evidence::Possible(String::new()));
        let missing = || Some(Evidence::Missing(Error::UnknownBroker(1)));
        assert_eq!(judged(false, None), (false, vec!["a", "b"]));
        assert_eq!(judged(false, certain()), (true, vec![]));
        assert_eq!(judged(false, possible()), (true, vec![]));
        assert_eq!(judged(false, missing()), (false, vec!["b"]));
        assert_eq!(judged(true, certain()), (false, vec!["b"]));
        assert_eq!(judged(true, possible()), (false, vec!["a", "b"]));
    }

    #[test]
    fn a_refusal_is_checked_again_after_a_pause() {
        let mut verdicts = Verdicts::default();
        let danger = Danger::of(vec!["a".to_owned()], Evidence::Certain(String::new()));
        verdicts.judge(&["a"], danger.as_slice(), NOW);
        assert!(!verdicts.needs_check("a", NOW));
        assert!(verdicts.needs_check("a", NOW.after(STOPPED_FOR)));
    }

    #[test]
    fn an_admitted_topic_is_checked_again_only_after_the_deletion_of_its_copy() {
        let mut verdicts = Verdicts::default();
        verdicts.judge(&["a"], &[], NOW);
        let checks = [false, true, true, false].map(|has_copy| {
            verdicts.see_topics(&[("a", has_copy)].into());
            verdicts.needs_check("a", Instant::NEVER)
        });
        assert_eq!(checks, [false, false, false, true]);
    }
}
