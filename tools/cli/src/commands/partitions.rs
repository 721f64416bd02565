//! `flowstone partitions`: moves replicas and elects leaders, as kafka-reassign-partitions and kafka-leader-election do.

mod disk;
pub mod elect;
pub mod moves;
mod plan;
pub mod throttle;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};

use super::change::Confirm;
use crate::Common;
use crate::client::{Cluster, Partition};
use crate::failure::Failure;

const MOVES_EXAMPLES: &str = "\
Examples:
  flowstone partitions moves
  flowstone partitions moves --wait";
const CANCEL_EXAMPLES: &str = "\
Examples:
  flowstone partitions cancel orders
  flowstone partitions cancel orders --partition 0,3 --dry-run";
const UNTHROTTLE_EXAMPLES: &str = "\
Examples:
  flowstone partitions unthrottle orders

The throttled replicas of each topic are cleared once the topic has no move. The rates of the brokers are removed once
the cluster has no move.";
const ELECT_EXAMPLES: &str = "\
Examples:
  flowstone partitions elect
  flowstone partitions elect orders --partition 3 --unclean

The preferred leader is the first replica. It can be elected while it is in the ISR.";

/// A topic and the index of a partition.
pub type Place = (String, i32);

/// `flowstone partitions`.
#[derive(Subcommand, Debug)]
pub enum Partitions {
    /// Move replicas to other brokers, or change the replication factor
    Move(moves::Move),
    /// Move replicas to another log directory of their broker
    MoveDisk(disk::MoveDisk),
    /// List the moves that are in progress
    #[command(after_help = MOVES_EXAMPLES)]
    Moves {
        /// Wait until no move is in progress
        #[arg(long)]
        wait: bool,
    },
    /// Cancel moves. The partitions keep the replicas that they had
    #[command(after_help = CANCEL_EXAMPLES)]
    Cancel {
        #[command(flatten)]
        scope: Scope,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove the throttle of moves that have ended
    #[command(after_help = UNTHROTTLE_EXAMPLES)]
    Unthrottle {
        /// The topics
        #[arg(required = true)]
        topics: Vec<String>,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Make the preferred replicas the leaders
    #[command(after_help = ELECT_EXAMPLES)]
    Elect {
        #[command(flatten)]
        scope: Scope,
        /// Elect any running replica for partitions without a leader. Records that this replica lacks are lost
        #[arg(long)]
        unclean: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// The partitions that a command is for.
#[derive(Args, Debug)]
pub struct Scope {
    /// The topics. Default: all, also the internal ones
    topics: Vec<String>,
    /// Only these partitions of each topic
    #[arg(short, long, value_delimiter = ',', requires = "topics")]
    partition: Vec<i32>,
}

impl Partitions {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        match self {
            Self::Move(wanted) => wanted.run(common, cluster),
            Self::MoveDisk(wanted) => wanted.run(common, cluster),
            Self::Moves { wait } => moves::list(common, cluster, wait),
            Self::Cancel { scope, dry_run } => moves::cancel(common, cluster, &scope, dry_run),
            Self::Unthrottle { topics, dry_run } => {
                throttle::run(common, cluster, &topics, dry_run)
            }
            Self::Elect { scope, unclean, confirm } => {
                elect::run(common, cluster, &scope, unclean, confirm)
            }
        }
    }
}

impl Scope {
    /// Its partitions, as they are now. A topic or partition that does not exist is an error.
    fn find(&self, cluster: &mut Cluster) -> Result<BTreeMap<Place, Partition>, Failure> {
        cluster.refresh((!self.topics.is_empty()).then_some(&self.topics[..]))?;
        let topics = cluster.topics().values();
        let mut found = BTreeMap::new();
        for topic in topics.filter(|it| self.topics.is_empty() || self.topics.contains(&it.name)) {
            let named = self.partition.iter().map(|index| topic.partition(*index));
            let named = named.collect::<Result<Vec<_>, _>>()?;
            let wanted = if named.is_empty() { topic.partitions.iter().collect() } else { named };
            found.extend(wanted.into_iter().map(|it| ((topic.name.clone(), it.index), it.clone())));
        }
        Ok(found)
    }
}

/// Groups items of partitions by their topic, as requests need them.
pub fn by_topic<'a, T>(
    items: impl IntoIterator<Item = (&'a Place, T)>,
) -> BTreeMap<&'a str, Vec<T>> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for ((topic, _), item) in items {
        topics.entry(topic).or_default().push(item);
    }
    topics
}
