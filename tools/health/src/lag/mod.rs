//! How far a group is behind, and why. `flowstone groups`, the console and `doctor` all take their figures from here.
//!
//! Invariant: a figure is exact, or says that it is a lower bound or unknown. An offset beyond the end is never a lag of 0.

mod cause;
mod partition;
#[cfg(test)]
mod tests;

pub use cause::Cause;
pub use partition::{Log, Next, Progress};

use std::cmp::Reverse;

/// Records up to which a group with members keeps up.
const RECORDS_MAX: i64 = 10_000;
/// The states of all types of groups in which partitions may have no reader.
const REBALANCING: [&str; 5] =
    ["PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling", "NotReady"];

/// What the brokers have said about a group.
#[derive(Clone, Default, Debug)]
pub struct Group {
    /// Its id.
    pub name: String,
    /// Kafka's name of its state. Empty if it is not known.
    pub state: String,
    /// Kafka's name of its type, such as `classic` or `share`.
    pub kind: String,
    /// Such as `consumer` or `connect`. Empty if it has never had a member.
    pub protocol_type: String,
    /// The assignor. In a classic group, it is the protocol that the members have chosen.
    pub assignor: String,
    /// The node id of its coordinator.
    pub coordinator: i32,
    /// `None` if the coordinator has not told them.
    pub members: Option<Vec<Member>>,
    /// By topic and index. `None` if the coordinator has not told the offsets.
    pub partitions: Option<Vec<Progress>>,
    /// Whether its members also read topics that this client may not describe.
    pub has_hidden_topics: bool,
}

/// A member of a group.
#[derive(Clone, Default, Debug)]
pub struct Member {
    /// The member id.
    pub id: String,
    /// `group.instance.id`.
    pub instance: Option<String>,
    /// The client id.
    pub client: String,
    /// The client's address.
    pub host: String,
    /// The partitions that the member reads.
    pub partitions: Vec<(String, i32)>,
    /// The principal, if a quota has just throttled a consumer with this client id and address.
    pub throttled_as: Option<String>,
}

/// A number of records or of seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Amount {
    /// Nothing is known.
    Unknown,
    /// A part is not known.
    AtLeast(i64),
    /// All is known.
    Exactly(i64),
}

/// The lag of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lag {
    /// The records that wait in all partitions.
    pub records: Amount,
    /// The age of the oldest record at which a partition stands.
    pub seconds: Amount,
    /// The causes that the cluster knows, the gravest first.
    pub causes: Vec<Cause>,
    /// Whether a person should look at the group.
    pub is_behind: bool,
}

/// An order of groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// The groups that are behind come first. Within both parts, the most records come first.
    Lag,
    /// The most seconds come first.
    Time,
    /// By name.
    Name,
}

impl Amount {
    /// The number, or its lower bound.
    pub const fn value(self) -> Option<i64> {
        match self {
            Self::Unknown => None,
            Self::AtLeast(value) | Self::Exactly(value) => Some(value),
        }
    }

    /// Whether all is known.
    pub const fn is_exact(self) -> bool {
        matches!(self, Self::Exactly(_))
    }

    /// Joins the parts. A lower bound of 0 says nothing, so it is unknown.
    fn total(parts: impl Iterator<Item = Self>, join: fn(i64, i64) -> i64) -> Self {
        let mut total = 0;
        let mut is_exact = true;
        for part in parts {
            total = join(total, part.value().unwrap_or(0));
            is_exact &= part.is_exact();
        }
        match (is_exact, total) {
            (true, _) => Self::Exactly(total),
            (false, 0) => Self::Unknown,
            (false, _) => Self::AtLeast(total),
        }
    }
}

impl Group {
    /// Whether it has start offsets in place of committed ones.
    pub fn is_share(&self) -> bool {
        self.kind.eq_ignore_ascii_case("share")
    }

    /// The number of its members, if that is known.
    pub fn member_count(&self) -> Option<usize> {
        self.members.as_ref().map(Vec::len)
    }

    /// Its partitions, as far as they are known.
    pub fn progress(&self) -> &[Progress] {
        self.partitions.as_deref().unwrap_or_default()
    }

    /// The member that reads a partition of this group. In a share group, it is one of several.
    pub fn reader(&self, partition: &Progress) -> Option<&Member> {
        self.members.as_ref()?.get(partition.reader?)
    }

    /// Judges all its partitions.
    pub fn lag(&self) -> Lag {
        let Some(all) = &self.partitions else {
            let unknown = Amount::Unknown;
            return Lag { records: unknown, seconds: unknown, causes: vec![], is_behind: false };
        };
        let unseen =
            (self.has_hidden_topics || self.awaits_first_assignment()).then_some(Amount::Unknown);
        let records =
            Amount::total(all.iter().map(Progress::records).chain(unseen), i64::saturating_add);
        let seconds = Amount::total(all.iter().map(Progress::seconds).chain(unseen), i64::max);
        let causes = Cause::all_of(self);
        let is_behind = records.value() > Some(RECORDS_MAX)
            || causes.iter().any(Cause::is_grave)
            || all.iter().any(Progress::is_overdue);
        Lag { records, seconds, causes, is_behind }
    }

    /// Whether its consumers have neither a commit nor a partition yet, so their topics are not known.
    fn awaits_first_assignment(&self) -> bool {
        self.protocol_type == "consumer" && self.is_rebalancing() && self.progress().is_empty()
    }

    fn is_rebalancing(&self) -> bool {
        REBALANCING.contains(&self.state.as_str())
    }
}

/// The groups with their lags, in this order.
pub fn ranked(groups: &[Group], order: Order) -> Vec<(&Group, Lag)> {
    let mut all: Vec<_> = groups.iter().map(|group| (group, group.lag())).collect();
    all.sort_by_key(|(group, _)| &group.name);
    match order {
        Order::Lag => all.sort_by_key(|(_, lag)| Reverse((lag.is_behind, lag.records.value()))),
        Order::Time => all.sort_by_key(|(_, lag)| Reverse(lag.seconds.value())),
        Order::Name => {}
    }
    all
}

/// A number with its noun, such as `1 record` or `7 records`.
pub fn counted(number: i64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
