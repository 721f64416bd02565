//! Chooses preferred leaders. That only changes the order of replicas, and copies no record.

use crate::{Band, Planner};

impl Planner<'_> {
    /// Gives the partitions whose preferred leader is this broker another one, where an active broker has a replica.
    pub fn demote(&mut self, id: i32) {
        let Some(node) = self.nodes.iter().position(|node| node.id == id) else { return };
        self.nodes[node].is_active = false;
        for partition in 0..self.planned.len() {
            if self.planned[partition].first() == Some(&node)
                && let Some(slot) = self.best_follower(partition)
            {
                self.prefer(partition, slot);
            }
        }
    }

    /// Makes each active broker the preferred leader of about the same number of partitions.
    pub fn balance_leaders(&mut self, share: f64) {
        let total: u64 = self.active().map(|node| self.nodes[node].load.leaders).sum();
        let band = Band::around(total as f64 / self.active().count().max(1) as f64, share, 0);
        // Each change brings two brokers closer together, so this ends.
        let mut has_changed = true;
        while core::mem::take(&mut has_changed) {
            for partition in 0..self.planned.len() {
                let Some(slot) = self.best_follower(partition) else { continue };
                let [leader, follower] =
                    [0, slot].map(|at| &self.nodes[self.planned[partition][at]]);
                let more = leader.load.leaders;
                let fewer = follower.load.leaders;
                if leader.is_active
                    && more > fewer + 1
                    && band.excess(more) + band.deficit(fewer) > 0
                {
                    self.prefer(partition, slot);
                    has_changed = true;
                }
            }
        }
    }

    /// The position of the active follower that is the preferred leader of the fewest partitions.
    fn best_follower(&self, partition: usize) -> Option<usize> {
        let followers = self.planned[partition].iter().map(|at| &self.nodes[*at]).enumerate();
        let active = followers.skip(1).filter(|(_, node)| node.is_active);
        active.min_by_key(|(_, node)| node.load.leaders).map(|(slot, _)| slot)
    }

    /// Makes a follower the preferred leader. The former one comes last, so it is also the last choice in a failover.
    fn prefer(&mut self, partition: usize, slot: usize) {
        let replicas = &mut self.planned[partition];
        self.nodes[replicas[0]].load.leaders -= 1;
        self.nodes[replicas[slot]].load.leaders += 1;
        replicas.swap(0, slot);
        replicas[slot..].rotate_left(1);
    }
}
