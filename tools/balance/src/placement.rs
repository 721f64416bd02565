//! Moves that are needed whatever the balance is: off a broker, and out of a shared rack.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::Planner;

impl Planner<'_> {
    /// Moves all replicas off a broker. Returns the partitions that stay, because each active broker has them already.
    pub fn evacuate(&mut self, id: i32) -> Vec<usize> {
        let Some(from) = self.nodes.iter().position(|node| node.id == id) else {
            return Vec::new();
        };
        self.nodes[from].is_active = false;
        let mut held = self.largest_first();
        held.retain(|partition| self.planned[*partition].contains(&from));
        held.retain(|partition| {
            let to = self.best_destination(*partition, from);
            to.inspect(|to| self.relocate(*partition, from, *to)).is_none()
        });
        held
    }

    /// Moves replicas that share a rack to racks that have fewer replicas of their partition.
    pub fn separate_racks(&mut self) {
        for partition in self.largest_first() {
            // The preferred leader is the last to move.
            for slot in (0..self.planned[partition].len()).rev() {
                let from = self.planned[partition][slot];
                let beside = self.in_rack(partition, from, from);
                if beside > 0
                    && self.nodes[from].is_active
                    && let Some(to) = self.best_destination(partition, from)
                    && self.in_rack(partition, to, from) < beside
                {
                    self.relocate(partition, from, to);
                }
            }
        }
    }

    /// The partitions that this plan leaves in fewer racks than they have now.
    pub fn in_fewer_racks(&self, before: &Self) -> Vec<usize> {
        let racks = |planner: &Self, partition: usize| {
            let racks = planner.planned[partition].iter().map(|node| planner.nodes[*node].rack);
            racks.collect::<BTreeSet<_>>().len()
        };
        (0..self.planned.len()).filter(|at| racks(self, *at) < racks(before, *at)).collect()
    }

    /// Small replicas come last, and fill the gaps that the large ones leave.
    fn largest_first(&self) -> Vec<usize> {
        let mut all: Vec<usize> = (0..self.partitions.len()).collect();
        all.sort_by_key(|partition| Reverse(self.partitions[*partition].bytes));
        all
    }

    /// In the rack with the fewest replicas of the partition, the broker with the emptiest disks. An empty replica goes to
    /// the broker with the fewest replicas.
    fn best_destination(&self, partition: usize, from: usize) -> Option<usize> {
        let bytes = self.partitions[partition].bytes;
        let knows_disks = self.knows_disks();
        let free = self.active().filter(|node| !self.planned[partition].contains(node));
        free.min_by_key(|at| {
            let node = &self.nodes[*at];
            let size = if knows_disks { node.disk_bytes } else { 1 };
            let used = if bytes == 0 { 0 } else { u128::from(node.load.bytes + bytes) << 64 };
            (self.in_rack(partition, *at, from), used / u128::from(size), node.load.replicas)
        })
    }

    pub(crate) fn knows_disks(&self) -> bool {
        self.active().all(|node| self.nodes[node].disk_bytes > 0)
    }
}
