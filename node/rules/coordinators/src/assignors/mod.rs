//! The assignors of consumer groups (KIP-848): which member is to get which partitions.
//!
//! An assignor sees only numbers: topics and members are positions in lists. Its result depends on nothing else.
//!
//! Invariant: each partition of a topic with subscribers goes to exactly one of them.

mod range;
mod uniform;

use alloc::vec::Vec;

/// An assignor that `group.consumer.assignors` can name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Assignor {
    /// Gives all members about as many partitions, and moves as few as possible.
    Uniform,
    /// Gives a member the same range of partitions of each topic, for joins between topics.
    Range,
}

/// A member, as an assignor sees it.
#[derive(Clone, Default, Debug)]
pub struct Subscriber {
    /// The positions of its topics, in ascending order.
    pub topics: Vec<usize>,
    /// Its previous assignment. This may name any partition.
    pub previous: Vec<Assigned>,
}

/// The position of a topic, and a partition index.
pub type Assigned = (usize, i32);

impl Assignor {
    /// The assignor with this name, or with the name of Kafka's class.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => {
                Some(Self::Uniform)
            }
            "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => {
                Some(Self::Range)
            }
            _ => None,
        }
    }

    /// The name by which clients ask for this assignor.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// The partitions of each member. `partition_counts` has one entry for each topic.
    pub fn assign(self, partition_counts: &[i32], members: &[Subscriber]) -> Vec<Vec<Assigned>> {
        let mut subscribers = alloc::vec![Vec::new(); partition_counts.len()];
        for (member, Subscriber { topics, .. }) in members.iter().enumerate() {
            for topic in topics {
                subscribers[*topic].push(member);
            }
        }
        match self {
            Self::Uniform => uniform::assign(partition_counts, members, &subscribers),
            Self::Range => range::assign(partition_counts, members.len(), &subscribers),
        }
    }
}
