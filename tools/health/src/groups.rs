//! The check of `flowstone doctor` for groups that are behind.

use crate::facts::ClusterFacts;
use crate::finding::{Finding, State, judge};
use crate::lag::{Amount, Cause, Group, Lag, Order, counted, ranked};

/// The name of the check. It also begins the entries of [`ClusterFacts::unanswered`] that concern groups.
pub const GROUPS_CHECK: &str = "consumer groups";

/// `None` if no known group is behind, but others are not known.
pub fn check(cluster: &ClusterFacts) -> Option<Finding> {
    let behind = ranked(&cluster.groups, Order::Lag).into_iter().filter(|(_, lag)| lag.is_behind);
    let evidence: Vec<_> = behind.map(|(group, lag)| text(group, lag)).collect();
    let is_complete = !cluster.unanswered.iter().any(|it| it.starts_with(GROUPS_CHECK));
    let advice = "`flowstone groups describe GROUP` shows each partition. Start the group's consumers, or add some. If nobody needs the group, `flowstone groups delete` removes it.";
    (is_complete || !evidence.is_empty())
        .then(|| judge(GROUPS_CHECK, State::Warning, &evidence, "all keep up", advice))
}

fn text(group: &Group, mut lag: Lag) -> String {
    let records = match lag.records {
        Amount::Unknown => "an unknown lag".to_owned(),
        Amount::AtLeast(records) => format!("at least {} behind", counted(records, "record")),
        Amount::Exactly(records) => format!("{} behind", counted(records, "record")),
    };
    let members = match group.member_count() {
        None => String::new(),
        Some(0) => ", without consumers".to_owned(),
        Some(members) => format!(", {}", counted(members as i64, "consumer")),
    };
    lag.causes.retain(|cause| *cause != Cause::NoMember);
    let causes = Some(Cause::text(&lag.causes)).filter(|text| !text.is_empty());
    format!("{}: {records}{members}{}", group.name, causes.map_or_default(|it| format!(" ({it})")))
}
