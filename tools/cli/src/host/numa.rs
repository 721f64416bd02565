//! Finds the drives and network cards that are attached to another NUMA node than the CPUs of the shards.

use super::checks::processes;
use super::{Finding, State};
use flowstone_host::{Root, drives, parse_cpus};
use std::collections::{BTreeMap, BTreeSet};

const CHECK: &str = "NUMA nodes";
const NODES: &str = "/sys/devices/system/node";

/// Looks at the drives below the log directories, or at all without those, and at the cards that are up.
pub fn check(root: &Root, log_dirs: &[String]) -> Finding {
    let used = nodes_of_shards(root);
    let Some(used) = used else { return Finding::good(CHECK, "one node") };
    let devices = devices(root, log_dirs);
    let found = devices.iter().map(|(name, node)| format!("{name} on node {node}"));
    let found = found.collect::<Vec<_>>().join(", ");
    if found.is_empty() {
        return Finding::unknown(
            CHECK,
            "the kernel does not tell the node of any drive or network card",
        );
    }
    let list =
        |nodes: Vec<&usize>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let near: BTreeSet<usize> = devices.values().copied().collect();
    let far_devices = list(near.difference(&used).collect());
    let far_shards = list(used.difference(&near).collect());
    let (problem, advice) = if !far_devices.is_empty() {
        (
            format!("no shard runs on node {far_devices}"),
            "All bytes of a drive or card there cross the link between the nodes. Set flowstone.cpus to CPUs of its node \
             (see `lscpu`), or move it to a slot of the shards' node.",
        )
    } else if !far_shards.is_empty() {
        (
            format!("the shards on node {far_shards} are far from all of them"),
            "All bytes of these shards cross the link between the nodes. Spread drives and cards over the nodes, or set \
             flowstone.cpus to the CPUs of their node (see `lscpu`).",
        )
    } else {
        return Finding::good(CHECK, found);
    };
    Finding::new(CHECK, State::Warning, format!("{found}; {problem}"), advice)
}

/// The nodes on which shards run; all nodes with CPUs if no daemon runs. `None` if the host has one such node.
fn nodes_of_shards(root: &Root) -> Option<BTreeSet<usize>> {
    let with_cpus = root.names(NODES).into_iter().filter_map(|name| {
        let cpus = parse_cpus(&root.text(&format!("{NODES}/{name}/cpulist")).ok()?).ok()?;
        Some((name.strip_prefix("node")?.parse().ok()?, cpus)).filter(|(_, cpus)| !cpus.is_empty())
    });
    let nodes: Vec<(usize, Vec<usize>)> = with_cpus.collect();
    let shards = cpus_of_shards(root);
    let has_shard =
        |cpus: &[usize]| shards.is_empty() || cpus.iter().any(|cpu| shards.contains(cpu));
    let used = nodes.iter().filter(|(_, cpus)| has_shard(cpus)).map(|(node, _)| *node);
    (nodes.len() > 1).then(|| used.collect())
}

fn cpus_of_shards(root: &Root) -> BTreeSet<usize> {
    let daemons = processes(root).filter(|(_, name)| name == "flowstoned");
    let threads = daemons.flat_map(|(process, _)| {
        let folder = format!("/proc/{process}/task");
        root.names(&folder).into_iter().map(move |thread| format!("{folder}/{thread}/status"))
    });
    let cpus = threads.filter_map(|status| {
        let status = root.text(&status).ok()?;
        let value = |key| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
        value("Name:").filter(|name| name.starts_with("shard-"))?;
        parse_cpus(value("Cpus_allowed_list:")?).ok()
    });
    cpus.flatten().collect()
}

/// The node of each drive and card that has one.
fn devices(root: &Root, log_dirs: &[String]) -> BTreeMap<String, usize> {
    let mut disks: Vec<String> =
        log_dirs.iter().flat_map(|dir| drives(root, dir)).flatten().collect();
    if log_dirs.is_empty() {
        disks = root.names("/sys/block");
    }
    let is_up = |card: &String| {
        root.text(&format!("/sys/class/net/{card}/operstate")).is_ok_and(|state| state == "up")
    };
    let cards =
        root.names("/sys/class/net").into_iter().filter(is_up).map(|card| ("/sys/class/net", card));
    let all = disks.into_iter().map(|disk| ("/sys/block", disk)).chain(cards);
    all.filter_map(|(folder, name)| {
        Some((name.clone(), node_of(root, &format!("{folder}/{name}"))?))
    })
    .collect()
}

/// The node of a device, or of the nearest controller above it. The kernel writes -1 if it does not know.
fn node_of(root: &Root, path: &str) -> Option<usize> {
    let device = root.at(&format!("{path}/device")).canonicalize().ok()?;
    let told = device
        .ancestors()
        .find_map(|above| std::fs::read_to_string(above.join("numa_node")).ok())?;
    told.trim().parse().ok()
}
