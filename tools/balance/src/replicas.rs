//! Balances bytes, traffic and the number of replicas, and copies few bytes for it.
//!
//! Each measure has a band around each broker's even share. A replica moves only if that brings its two brokers nearer
//! to their bands, and takes them no further from the bands of the more important measures. So no move undoes another,
//! and a cluster that follows a plan gets an empty plan next.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

use crate::{Band, Load, Partition, Planner, Tolerance};

/// What is balanced, the least important first. The earlier measures choose small replicas, and what they move also
/// counts for the later ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Measure {
    Replicas,
    Traffic,
    Bytes,
}

const MEASURES: [Measure; 3] = [Measure::Replicas, Measure::Traffic, Measure::Bytes];

impl Measure {
    const fn of(self, load: &Load) -> u64 {
        match self {
            Self::Replicas => load.replicas,
            Self::Traffic => load.traffic,
            Self::Bytes => load.bytes,
        }
    }

    const fn weight(self, partition: &Partition) -> u64 {
        match self {
            Self::Replicas => 1,
            Self::Traffic => partition.traffic,
            Self::Bytes => partition.bytes,
        }
    }
}

/// Which replicas a pass moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Choice {
    /// Those that do most for each copied byte, if they are no larger than what is still needed.
    Fitting,
    /// The smallest, for the rest.
    Smallest,
}

/// The band of each broker in each measure.
struct Goal {
    bands: Vec<[Band; MEASURES.len()]>,
    share: f64,
}

impl Planner<'_> {
    /// Moves replicas until each active broker is within the tolerance, as far as racks and the sizes of partitions allow.
    pub fn balance_replicas(&mut self, tolerance: Tolerance) {
        let goal = self.goal(tolerance);
        let mut has_moved = true;
        while core::mem::take(&mut has_moved) {
            for measure in MEASURES {
                has_moved |= self.pass(&goal, measure, Choice::Fitting);
                has_moved |= self.pass(&goal, measure, Choice::Smallest);
            }
        }
    }

    fn goal(&self, tolerance: Tolerance) -> Goal {
        let mut bands = vec![[Band::default(); MEASURES.len()]; self.nodes.len()];
        for (measure, slack) in MEASURES.into_iter().zip([0, tolerance.traffic, tolerance.bytes]) {
            let by_disks = measure == Measure::Bytes && self.knows_disks();
            let size =
                |node: usize| if by_disks { self.nodes[node].disk_bytes as f64 } else { 1.0 };
            let total: u64 = self.active().map(|node| measure.of(&self.nodes[node].load)).sum();
            let sizes: f64 = self.active().map(size).sum();
            for node in self.active() {
                let even = total as f64 * size(node) / sizes;
                bands[node][measure as usize] = Band::around(even, tolerance.share, slack);
            }
        }
        Goal { bands, share: tolerance.share }
    }

    /// Offers each replica once, always one of the fullest broker to the emptiest brokers. Returns whether one has moved.
    fn pass(&mut self, goal: &Goal, measure: Measure, choice: Choice) -> bool {
        let band = |node: usize| goal.bands[node][measure as usize];
        let miss = |planner: &Self, node| band(node).miss(measure.of(&planner.nodes[node].load));
        if self.active().all(|node| miss(self, node) == 0) {
            return false;
        }
        // Floats that are not negative have the order of their bits.
        let entry = |planner: &Self, node: usize| {
            ((measure.of(&planner.nodes[node].load) as f64 / band(node).even).to_bits(), node)
        };
        let mut by_fullness: BTreeSet<_> = self.active().map(|node| entry(self, node)).collect();
        let mut offers = self.offers(measure, choice);
        let mut has_moved = false;
        while let Some(&(fullness, from)) = by_fullness.iter().rfind(|it| !offers[it.1].is_empty())
        {
            // Brokers that differ by no more than the tolerance exchange nothing, even if neither can reach its band.
            let below = f64::from_bits(fullness) - goal.share;
            let emptier = by_fullness.iter().take_while(|it| f64::from_bits(it.0) < below);
            let needy = emptier.map(|it| it.1).filter(|to| miss(self, from) + miss(self, *to) > 0);
            let needy: Vec<usize> = needy.collect();
            if needy.is_empty() {
                offers[from].clear();
            }
            let found = core::iter::from_fn(|| offers[from].pop()).find_map(|partition| {
                let takes =
                    |to: &&usize| self.improves(goal, measure, choice, partition, [from, **to]);
                Some((partition, *needy.iter().find(takes)?))
            });
            let Some((partition, to)) = found else { continue };
            for node in [from, to] {
                by_fullness.remove(&entry(self, node));
            }
            self.relocate(partition, from, to);
            by_fullness.extend([from, to].map(|node| entry(self, node)));
            has_moved = true;
        }
        has_moved
    }

    /// The partitions of each broker, with the first choice last.
    fn offers(&self, measure: Measure, choice: Choice) -> Vec<Vec<usize>> {
        let ranked = self.partitions.iter().enumerate().filter_map(|(at, partition)| {
            let weight = measure.weight(partition);
            let rank = match choice {
                Choice::Fitting => (weight as f64 / (partition.bytes as f64).max(0.5)).to_bits(),
                Choice::Smallest => u64::MAX - partition.bytes,
            };
            (weight > 0).then_some((rank, weight, at))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        let mut offers = vec![Vec::new(); self.nodes.len()];
        for (.., partition) in ranked {
            for node in &self.planned[partition] {
                offers[*node].push(partition);
            }
        }
        offers
    }

    fn improves(
        &self,
        goal: &Goal,
        measure: Measure,
        choice: Choice,
        partition: usize,
        [from, to]: [usize; 2],
    ) -> bool {
        let state = |measure: Measure| {
            let of =
                |at: usize| (goal.bands[at][measure as usize], measure.of(&self.nodes[at].load));
            (of(from), of(to), measure.weight(&self.partitions[partition]))
        };
        let change = |measure| {
            let ((source, held), (destination, has), weight) = state(measure);
            let after = source.miss(held - weight) + destination.miss(has + weight);
            after.cmp(&(source.miss(held) + destination.miss(has)))
        };
        let fits = || {
            let ((source, held), (destination, has), weight) = state(measure);
            weight <= source.excess(held).max(destination.deficit(has))
                && source.deficit(held - weight) + destination.excess(has + weight) == 0
        };
        (choice == Choice::Smallest || fits())
            && change(measure).is_lt()
            && MEASURES[measure as usize + 1..].iter().all(|later| change(*later).is_le())
            && !self.planned[partition].contains(&to)
            && self.in_rack(partition, to, from) <= self.in_rack(partition, from, from)
    }
}
