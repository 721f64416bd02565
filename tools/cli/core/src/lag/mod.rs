//! Asks a cluster for all that [`flowstone_health::lag`] needs to judge groups.
//!
//! The number of requests grows with the brokers, and hardly with the groups. A broker that fails leaves a [`Gap`], and the rest goes on.
//! Invariant: offsets are asked for in the order in which they grow, so a busy group never seems to be outside of its logs.

mod brokers;
mod commits;
mod listing;
mod logs;
mod members;
mod next_records;

pub use brokers::Gap;
pub use flowstone_health::lag::*;
pub use members::described;

use std::time::{Duration, Instant};

use flowstone_wire::ErrorCode;

use crate::client::Cluster;
use crate::failure::Failure;
use brokers::Brokers;

/// The pause before all is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// A topic and the index of one of its partitions.
type Place = (String, i32);

/// Which groups are wanted.
#[derive(Clone, Copy)]
pub struct Question<'a> {
    /// Selects groups by their names.
    pub is_wanted: &'a dyn Fn(&str) -> bool,
    /// Only the groups of this topic, and only their lag in it.
    pub topic: Option<&'a str>,
    /// Brokers that have just failed to answer. They are not asked.
    pub silent: &'a [i32],
    /// For how long the question is repeated while a coordinator or a leader changes.
    pub patience: Duration,
}

/// Groups, and what is missing.
#[derive(Default)]
pub struct Answer {
    /// By name.
    pub groups: Vec<Group>,
    /// Why groups are missing.
    pub missing_groups: Vec<Gap>,
    /// Why the lags of some groups are incomplete.
    pub missing_lags: Vec<Gap>,
    /// Fenced brokers, if the client may not see whether they leave groups without a coordinator.
    pub fenced: Vec<i32>,
}

impl Question<'_> {
    /// All groups, with one attempt.
    pub const ALL: Self =
        Self { is_wanted: &|_| true, topic: None, silent: &[], patience: Duration::ZERO };

    /// Asks all brokers. `cluster` has fresh metadata of all topics.
    pub fn ask(self, cluster: &mut Cluster) -> Result<Answer, Failure> {
        until_settled(cluster, self.patience, |cluster| {
            let mut brokers = Brokers::new(cluster, self.silent);
            let mut answer = listing::list(&mut brokers, self.is_wanted);
            members::describe_listed(&mut brokers, &mut answer.groups);
            measure(&mut brokers, &mut answer.groups, self.topic)?;
            answer.missing_lags = brokers.into_gaps();
            Ok(answer)
        })
    }

    /// Asks only for the group with this name. The answer has exactly that group.
    pub fn ask_for(self, cluster: &mut Cluster, name: &str) -> Result<Answer, Failure> {
        until_settled(cluster, self.patience, |cluster| {
            let coordinator = cluster.coordinator(name)?;
            let mut brokers = Brokers::new(cluster, self.silent);
            let mut group = Group { name: name.to_owned(), coordinator, ..Group::default() };
            let mut is_found = true;
            match brokers.ask(coordinator, |it| members::describe_one(it, coordinator, name)) {
                Ok(Some(described)) => group = described,
                Ok(None) => is_found = false,
                // The client may still see the offsets of the other topics.
                Err(failure) if failure.is(ErrorCode::TopicAuthorizationFailed) => {
                    brokers.note_members(name, failure);
                }
                Err(failure) => return Err(failure),
            }
            let mut groups = vec![group];
            measure(&mut brokers, &mut groups, None)?;
            let mut missing_lags = brokers.into_gaps();
            match &groups[0].partitions {
                None => Err(missing_lags.pop().expect("unknown offsets leave a gap").failure),
                Some(all) if all.is_empty() && !is_found => Err(not_found(name)),
                Some(_) => Ok(Answer { groups, missing_lags, ..Answer::default() }),
            }
        })
    }
}

impl Answer {
    /// All gaps, those of whole groups first.
    pub fn gaps(&self) -> impl Iterator<Item = &Gap> {
        self.missing_groups.iter().chain(&self.missing_lags)
    }

    /// A warning for the brokers in `fenced`.
    pub fn doubts(&self) -> impl Iterator<Item = String> {
        self.fenced.iter().map(|id| format!("broker {id} is fenced, so groups may be missing"))
    }
}

/// The failure for a group that does not exist.
pub fn not_found(group: &str) -> Failure {
    let code = ErrorCode::GroupIdNotFound as i16;
    Failure::Refused { what: format!("group {group}"), code, message: None }
}

/// Adds the partitions of the groups, with all that is known of them.
fn measure(
    brokers: &mut Brokers<'_>,
    groups: &mut Vec<Group>,
    topic: Option<&str>,
) -> Result<(), Failure> {
    commits::add_partitions(brokers, groups, topic)?;
    let starts = logs::starts(brokers, groups);
    commits::renew_overtaken(brokers, groups, &starts);
    logs::add_logs(brokers, groups, &starts);
    next_records::add(brokers, groups);
    members::add_throttles(brokers, groups);
    Ok(())
}

/// Repeats a question until nothing is missing that may come in a moment, or `patience` is over.
fn until_settled(
    cluster: &mut Cluster,
    patience: Duration,
    mut ask: impl FnMut(&mut Cluster) -> Result<Answer, Failure>,
) -> Result<Answer, Failure> {
    let deadline = Instant::now() + patience;
    loop {
        let answer = ask(cluster);
        let may_pass = match &answer {
            Ok(answer) => answer.gaps().any(Gap::may_pass),
            Err(failure) => failure.may_pass(),
        };
        if !may_pass || Instant::now() >= deadline {
            return answer;
        }
        std::thread::sleep(RETRY_AFTER);
        if cluster.refresh(None).is_err() {
            return answer;
        }
    }
}
