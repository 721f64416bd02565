//! Why a group lags, as far as the cluster knows it.

use std::fmt;

use super::{Group, Progress, counted};

/// A cause of a lag. A list has the names of partitions, and is never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The commit is beyond the end of the log, as after a restore or an unclean election.
    BeyondEnd(Vec<String>),
    /// So many records were deleted before the group read them.
    DeletedUnread(i64),
    /// The group has no member.
    NoMember,
    /// The group rebalances.
    Rebalance,
    /// A quota throttles a member.
    Quota {
        /// The client id.
        client: String,
        /// The principal.
        principal: String,
    },
    /// The group stands at the first record of an open transaction.
    OpenTransaction(Vec<String>),
    /// A member reads the partition, but has long kept its offset.
    Stuck(Vec<String>),
    /// The group has never committed an offset.
    NoCommit(Vec<String>),
    /// The group has members, but none of them has the partition.
    Unassigned(Vec<String>),
}

impl Cause {
    /// The causes in all partitions of a group.
    pub(super) fn all_of(group: &Group) -> Vec<Self> {
        Self::of(group, group.progress())
    }

    /// The causes in one partition of a group, as a text for that partition's row.
    pub fn in_partition(group: &Group, partition: &Progress) -> String {
        let causes = Self::of(group, std::slice::from_ref(partition));
        causes.iter().map(Self::without_partitions).collect::<Vec<_>>().join("; ")
    }

    /// The causes in some partitions of a group, the gravest first.
    fn of(group: &Group, partitions: &[Progress]) -> Vec<Self> {
        let waiting: Vec<&Progress> = partitions.iter().filter(|it| it.has_waiting()).collect();
        let waiting_where = |is_it: fn(&Progress) -> bool| {
            names(waiting.iter().copied().filter(|partition| is_it(partition)))
        };
        let has_waiting = !waiting.is_empty();
        let may_wait = has_waiting || group.awaits_first_assignment();
        let is_settled = group.member_count() > Some(0) && !group.is_rebalancing();
        let deleted = partitions.iter().map(Progress::deleted_unread).fold(0, i64::saturating_add);
        let quota = waiting.iter().find_map(|partition| {
            let member = group.reader(partition)?;
            let principal = member.throttled_as.clone()?;
            Some(Self::Quota { client: member.client.clone(), principal })
        });
        let causes = [
            names(partitions.iter().filter(|it| it.beyond_end() > 0)).map(Self::BeyondEnd),
            (deleted > 0).then_some(Self::DeletedUnread(deleted)),
            (has_waiting && group.member_count() == Some(0)).then_some(Self::NoMember),
            (may_wait && group.is_rebalancing()).then_some(Self::Rebalance),
            quota,
            waiting_where(Progress::is_at_open_transaction).map(Self::OpenTransaction),
            waiting_where(is_stuck).map(Self::Stuck),
            waiting_where(|it| it.committed.is_none()).map(Self::NoCommit),
            waiting_where(|it| it.reader.is_none()).filter(|_| is_settled).map(Self::Unassigned),
        ];
        causes.into_iter().flatten().collect()
    }

    /// Its name in JSON.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::BeyondEnd(_) => "beyond_end",
            Self::DeletedUnread(_) => "deleted_unread",
            Self::NoMember => "no_member",
            Self::Rebalance => "rebalance",
            Self::Quota { .. } => "quota",
            Self::OpenTransaction(_) => "open_transaction",
            Self::Stuck(_) => "stuck",
            Self::NoCommit(_) => "no_commit",
            Self::Unassigned(_) => "unassigned",
        }
    }

    /// The texts of some causes in one line.
    pub fn text(causes: &[Self]) -> String {
        causes.iter().map(Self::to_string).collect::<Vec<_>>().join("; ")
    }

    fn without_partitions(&self) -> String {
        match self {
            Self::BeyondEnd(_) => "offset beyond the end".to_owned(),
            Self::DeletedUnread(records) => {
                format!("{} deleted unread", counted(*records, "record"))
            }
            Self::NoMember => "no member".to_owned(),
            Self::Rebalance => "rebalance".to_owned(),
            Self::Quota { client, principal } => {
                // A client chooses its id, which must not begin a line of its own.
                format!("a quota throttles {client} ({principal})").replace(char::is_control, " ")
            }
            Self::OpenTransaction(_) => "open transaction".to_owned(),
            Self::Stuck(_) => "no advance".to_owned(),
            Self::NoCommit(_) => "no commit".to_owned(),
            Self::Unassigned(_) => "no assignment".to_owned(),
        }
    }

    /// Whether it needs a person however small the lag is. The other causes pass by themselves in a healthy group.
    pub(super) const fn is_grave(&self) -> bool {
        match self {
            Self::BeyondEnd(_)
            | Self::DeletedUnread(_)
            | Self::NoMember
            | Self::Quota { .. }
            | Self::Stuck(_) => true,
            Self::Rebalance
            | Self::OpenTransaction(_)
            | Self::NoCommit(_)
            | Self::Unassigned(_) => false,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.without_partitions())?;
        match self {
            Self::BeyondEnd(all) => write!(out, " of {}", first_of(all)),
            Self::OpenTransaction(all)
            | Self::Stuck(all)
            | Self::NoCommit(all)
            | Self::Unassigned(all) => {
                write!(out, " in {}", first_of(all))
            }
            Self::DeletedUnread(_) | Self::NoMember | Self::Rebalance | Self::Quota { .. } => {
                Ok(())
            }
        }
    }
}

/// Only the time of the last change shows that an offset does not advance. An old record alone does not.
fn is_stuck(partition: &Progress) -> bool {
    partition.is_overdue()
        && partition.unchanged_seconds.is_some()
        && !partition.is_at_open_transaction()
}

/// `None` without a partition.
fn names<'a>(partitions: impl Iterator<Item = &'a Progress>) -> Option<Vec<String>> {
    Some(partitions.map(Progress::name).collect::<Vec<_>>()).filter(|all| !all.is_empty())
}

fn first_of(partitions: &[String]) -> String {
    match partitions.len() {
        1 => partitions[0].clone(),
        count => format!("{} and {} more", partitions[0], count - 1),
    }
}
