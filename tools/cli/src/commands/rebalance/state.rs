//! The cluster as the planner needs it, and a plan as the operator sees it.

use std::collections::BTreeMap;

use anyhow::bail;
use flowstone_balance::{Broker, Load, Partition, Planner};
use serde_json::{Value, json};

use crate::Common;
use crate::client::Cluster;
use crate::commands::configs::{self, ResourceKind};
use crate::commands::partitions::Place;
use crate::commands::partitions::moves::{self, Change, Changes};
use crate::doctor::{self, ClusterFacts};
use crate::failure::Failure;
use crate::output::{Table, bytes_text, print_json, say};
use crate::survey;

/// The key that keeps new replicas off a broker (KIP-1066).
pub const CORDONED: &str = "cordoned.log.dirs";

/// Brokers and partitions, with their sizes.
pub struct State {
    /// What the brokers said of themselves, the quorum and the topics.
    pub facts: ClusterFacts,
    brokers: Vec<Broker>,
    /// The free disk space of each broker that tells it.
    free_bytes: BTreeMap<i32, u64>,
    /// The name of each of `partitions`.
    pub places: Vec<Place>,
    /// All partitions that the principal may describe.
    pub partitions: Vec<Partition>,
}

/// What is to change.
pub struct Plan {
    /// The new replicas.
    pub changes: Changes,
    /// The bytes that each change copies.
    pub bytes: BTreeMap<Place, u64>,
    /// The load of each broker, before and after.
    loads: BTreeMap<i32, [Load; 2]>,
    /// As in [`State`].
    free_bytes: BTreeMap<i32, u64>,
    /// The partitions that are in fewer racks afterwards.
    in_fewer_racks: Vec<Place>,
    /// The leaders that change without a change of the replicas.
    elections: Option<Table>,
}

impl State {
    /// Asks the brokers. The traffic is left at 0.
    pub fn read(cluster: &mut Cluster) -> Result<Self, Failure> {
        let facts = doctor::ask_availability(cluster)?;
        let mut brokers = Vec::new();
        let mut all_stored = Vec::new();
        let mut free_bytes = BTreeMap::new();
        for it in &facts.brokers {
            let mut broker =
                Broker { id: it.id, rack: it.rack.clone(), disk_bytes: 0, is_active: false };
            if it.serves() {
                let stored = survey::stored(cluster, it.id)?;
                broker.disk_bytes = stored.disk_bytes;
                broker.is_active =
                    !facts.is_drained(it.id) && !is_cordoned(cluster, it.id, &stored.dirs)?;
                free_bytes.extend((stored.disk_bytes > 0).then_some((it.id, stored.usable_bytes)));
                all_stored.push(stored);
            }
            brokers.push(broker);
        }
        let sizes = survey::sizes(&all_stored);
        let mut moving = moves::in_progress(cluster)?;
        let mut places = Vec::new();
        let mut partitions = Vec::new();
        for topic in &facts.topics {
            for it in &topic.partitions {
                let place = (topic.name.clone(), it.index);
                let replicas =
                    moving.remove(&place).map_or_else(|| it.replicas.clone(), |it| it.new);
                let bytes = sizes.get(&place).copied().unwrap_or(0);
                partitions.push(Partition { replicas, bytes, traffic: 0 });
                places.push(place);
            }
        }
        Ok(Self { facts, brokers, free_bytes, places, partitions })
    }

    /// Plans without the partitions that have a damaged replica, and returns them. A new replica could not copy the damaged
    /// records, and a move could remove the last intact copy.
    pub fn leave_out_damaged(&mut self) -> Vec<Place> {
        let all = std::mem::take(&mut self.places).into_iter().zip(self.partitions.drain(..));
        let (intact, damaged): (Vec<_>, Vec<_>) = all
            .partition(|((topic, index), _)| self.facts.damaged_replicas(topic, *index).is_empty());
        (self.places, self.partitions) = intact.into_iter().unzip();
        damaged.into_iter().map(|(place, _)| place).collect()
    }

    /// Plans as if the broker had no cordon.
    pub fn activate(&mut self, id: i32, serves: bool) {
        self.brokers.iter_mut().filter(|it| it.id == id).for_each(|it| it.is_active = serves);
    }

    /// The brokers that get no replicas and no leaders.
    pub fn inactive(&self) -> impl Iterator<Item = i32> {
        self.brokers.iter().filter(|it| !it.is_active).map(|it| it.id)
    }

    /// A planner that starts here. A move in progress counts as done.
    pub fn planner(&self) -> Planner<'_> {
        Planner::new(&self.brokers, &self.partitions)
    }

    /// What the planner has changed.
    pub fn plan(&self, planner: &Planner<'_>) -> Plan {
        let mut changes = Changes::new();
        let mut bytes = BTreeMap::new();
        for (at, new) in planner.changes() {
            let place = &self.places[at];
            let partition = &self.partitions[at];
            let change = Change { old: partition.replicas.clone(), new };
            bytes.insert(place.clone(), change.added().count() as u64 * partition.bytes);
            changes.insert(place.clone(), change);
        }
        let before = self.planner();
        let in_fewer_racks = planner.in_fewer_racks(&before).into_iter();
        let in_fewer_racks = in_fewer_racks.map(|at| self.places[at].clone()).collect();
        let loads = before.loads().into_iter().zip(planner.loads().into_values());
        let mut loads: BTreeMap<i32, [Load; 2]> =
            loads.map(|((id, before), after)| (id, [before, after])).collect();
        // The planner counts preferred leaders. The next replica leads in place of a drained one.
        for load in loads.values_mut().flatten() {
            *load = Load { leaders: 0, leader_traffic: 0, ..*load };
        }
        for (place, old) in self.places.iter().zip(&self.partitions) {
            let new = changes.get(place).map_or(&old.replicas, |change| &change.new);
            for (side, replicas) in [&old.replicas, new].into_iter().enumerate() {
                let leader = replicas.iter().min_by_key(|id| self.facts.is_drained(**id));
                if let Some(both) = leader.and_then(|id| loads.get_mut(id)) {
                    both[side].leaders += 1;
                    both[side].leader_traffic += old.traffic;
                }
            }
        }
        Plan {
            changes,
            bytes,
            loads,
            free_bytes: self.free_bytes.clone(),
            in_fewer_racks,
            elections: None,
        }
    }

    /// A plan that only elects leaders. Its loads count the actual leaders, not the preferred ones.
    pub fn plan_elections(
        &self,
        new_leader: impl Fn(&crate::client::Partition) -> Option<i32>,
    ) -> Plan {
        let mut plan = self.plan(&self.planner());
        plan.loads.values_mut().flatten().for_each(|load| load.leaders = 0);
        let mut elections = Table::new(&["topic", "partition", "leader", "new_leader"]);
        for topic in &self.facts.topics {
            for it in &topic.partitions {
                let new = new_leader(it).unwrap_or(it.leader);
                plan.loads.entry(it.leader).and_modify(|[before, _]| before.leaders += 1);
                plan.loads.entry(new).and_modify(|[_, after]| after.leaders += 1);
                if new != it.leader {
                    elections.push([
                        json!(topic.name),
                        json!(it.index),
                        json!(it.leader),
                        json!(new),
                    ]);
                }
            }
        }
        Plan { elections: Some(elections), ..plan }
    }
}

/// Some of these partitions, for a message.
pub fn names<'a>(places: impl IntoIterator<Item = &'a Place>) -> String {
    let names = places.into_iter().map(|(topic, index)| format!("{topic}-{index}"));
    doctor::some_of(&names.collect::<Vec<_>>())
}

/// Whether all of these directories of the broker are cordoned.
pub fn is_cordoned(cluster: &mut Cluster, broker: i32, dirs: &[String]) -> Result<bool, Failure> {
    let name = broker.to_string();
    let keys = [CORDONED.to_owned()];
    let set = configs::describe(cluster, ResourceKind::Broker, &name, Some(&keys), false)?;
    let lists = set.iter().filter_map(|config| config.value.as_deref());
    let cordoned: Vec<&str> = lists.flat_map(|list| list.split(',')).map(str::trim).collect();
    Ok(cordoned.contains(&"*") || dirs.iter().all(|dir| cordoned.contains(&&**dir)))
}

impl Plan {
    /// Refuses a plan that would fill a broker's disks, and so stop its producers. A tenth of the free space stays.
    pub fn check_space(&self) -> anyhow::Result<()> {
        for (id, free) in &self.free_bytes {
            let more =
                self.loads.get(id).map_or(0, |[old, new]| new.bytes.saturating_sub(old.bytes));
            if more > free / 10 * 9 {
                let [more, free] = [more, *free].map(|bytes| bytes_text(bytes as f64));
                bail!(
                    "broker {id} would get {more} more, and has only {free} free. Add a disk or a broker, or delete records first"
                );
            }
        }
        Ok(())
    }

    /// Each broker before and after. For people, one column has both.
    pub fn brokers(&self, json: bool) -> Table {
        let mut table =
            Table::new(&["broker", "bytes", "traffic", "replicas", "leaders", "leader_traffic"]);
        for (id, [before, after]) in &self.loads {
            let both = |of: fn(&Load) -> u64, text: fn(u64) -> String| match [before, after].map(of)
            {
                [before, after] if json => json!({ "before": before, "after": after }),
                [before, after] if before == after => json!(text(before)),
                [before, after] => json!(format!("{} -> {}", text(before), text(after))),
            };
            table.push([
                json!(id),
                both(|it| it.bytes, |bytes| bytes_text(bytes as f64)),
                both(|it| it.traffic, |bytes| bytes_text(bytes as f64) + "/s"),
                both(|it| it.replicas, |count| count.to_string()),
                both(|it| it.leaders, |count| count.to_string()),
                both(|it| it.leader_traffic, |bytes| bytes_text(bytes as f64) + "/s"),
            ]);
        }
        table
    }

    /// Its totals, and the racks that it gives up.
    pub fn summary(&self) -> String {
        if let Some(elections) = &self.elections {
            return format!("Leaders that change: {}. No assignment changes.", elections.len());
        }
        let copies: usize = self.changes.values().map(|change| change.added().count()).sum();
        let bytes = bytes_text(self.bytes.values().sum::<u64>() as f64);
        let count = self.changes.len();
        let totals =
            format!("Partitions that change: {count}. Replicas that move: {copies}, with {bytes}.");
        if self.in_fewer_racks.is_empty() {
            return totals;
        }
        format!(
            "{totals} These partitions will be in fewer racks: {}.",
            names(&self.in_fewer_racks)
        )
    }

    /// Prints it. `more` has further fields for `--json`. People get each change only in a dry run.
    pub fn print(&self, common: &Common, dry_run: bool, mut more: Value) -> anyhow::Result<()> {
        let changes = moves::table(&self.changes);
        if common.json {
            more["dry_run"] = json!(dry_run);
            more["changes"] = changes.to_json();
            more["bytes"] = json!(self.bytes.values().sum::<u64>());
            more["in_fewer_racks"] = json!(self.in_fewer_racks.len());
            more["brokers"] = self.brokers(true).to_json();
            if let Some(elections) = &self.elections {
                more["elections"] = elections.to_json();
            }
            return Ok(print_json(&more)?);
        }
        let changes = self.elections.as_ref().unwrap_or(&changes);
        if dry_run && !changes.is_empty() {
            say(changes.to_text())?;
        }
        self.brokers(false).print(false)?;
        Ok(say(self.summary())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_that_fills_a_disk_is_refused() {
        let check = |free: u64| {
            let loads = [0, 900].map(|bytes| Load { bytes, ..Load::default() });
            let plan = Plan {
                changes: Changes::new(),
                bytes: BTreeMap::new(),
                loads: [(4, loads)].into(),
                free_bytes: [(4, free)].into(),
                in_fewer_racks: Vec::new(),
                elections: None,
            };
            plan.check_space().map_err(|why| why.to_string())
        };
        assert_eq!(check(1000), Ok(()));
        assert!(check(990).unwrap_err().starts_with("broker 4 would get 900 B more"));
    }
}
