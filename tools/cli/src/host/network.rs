//! Checks which CPUs receive the packets of the network cards. `numa.rs` compares a card's NUMA node with those of the shards.

use super::checks::cpus;
use super::{Finding, State};
use flowstone_host::{Root, parse_cpus};
use std::collections::BTreeSet;

const CARDS: &str = "/sys/class/net";
/// On a host with fewer CPUs, one may receive all packets.
const SPREAD_FROM_CPUS: usize = 4;

/// A network card that is up.
struct Card {
    name: String,
    receive_queues: usize,
    /// Whether the kernel passes its packets on to other CPUs (RPS).
    is_steered: bool,
}

pub fn queues(root: &Root) -> Finding {
    const CHECK: &str = "network queues";
    let cards = cards(root);
    let narrow = cards.iter().find(|card| card.receive_queues == 1 && card.needs_cpus(root));
    match (narrow, cards.first()) {
        (Some(card), _) => {
            let advice = "One CPU receives all packets, and its shard is late. See `ethtool -l` for more queues, or spread them by rps_cpus.";
            let found = format!("{}: 1 for {} CPUs", card.name, cpus(root));
            Finding::new(CHECK, State::Warning, found, advice)
        }
        (None, Some(card)) => {
            Finding::good(CHECK, format!("{}: {}", card.name, card.receive_queues))
        }
        (None, None) => Finding::unknown(CHECK, "there is no network card that is up"),
    }
}

/// Reports the first card with a problem.
pub fn interrupts(root: &Root) -> Finding {
    const CHECK: &str = "network interrupts";
    let mut good = Vec::new();
    for card in cards(root) {
        let Some((used, near)) = card.interrupt_cpus(root) else { continue };
        let found = match (used.first(), used.len()) {
            (Some(cpu), 1) => format!("{}: on CPU {cpu}", card.name),
            (_, count) => format!("{}: on {count} CPUs", card.name),
        };
        let problem = if used.len() == 1 && card.receive_queues > 1 && card.needs_cpus(root) {
            "One CPU receives the packets of all queues, and its shard is late."
        } else if !near.iter().any(|cpu| used.contains(cpu)) {
            "Only CPUs on another NUMA node than the card receive its packets."
        } else {
            good.push(found);
            continue;
        };
        let advice = format!(
            "{problem} Run irqbalance, or spread the card's interrupts over the CPUs of its NUMA node with /proc/irq/N/smp_affinity_list."
        );
        return Finding::new(CHECK, State::Warning, found, &advice);
    }
    if good.is_empty() {
        return Finding::unknown(CHECK, "the kernel shows no interrupts of a network card");
    }
    Finding::good(CHECK, good.join(", "))
}

fn cards(root: &Root) -> Vec<Card> {
    let is_up = |name: &String| {
        root.at(&format!("{CARDS}/{name}/device")).exists()
            && root.text(&format!("{CARDS}/{name}/operstate")).is_ok_and(|state| state == "up")
    };
    let card = |name: String| {
        let mut queues = root.names(&format!("{CARDS}/{name}/queues"));
        queues.retain(|queue| queue.starts_with("rx-"));
        let is_steered = queues.iter().any(|queue| {
            let cpus = root.text(&format!("{CARDS}/{name}/queues/{queue}/rps_cpus"));
            cpus.is_ok_and(|cpus| cpus.contains(|c: char| c.is_ascii_hexdigit() && c != '0'))
        });
        Card { name, receive_queues: queues.len(), is_steered }
    };
    root.names(CARDS).into_iter().filter(is_up).map(card).collect()
}

impl Card {
    /// Whether its queues should reach several CPUs.
    fn needs_cpus(&self, root: &Root) -> bool {
        !self.is_steered && cpus(root) >= SPREAD_FROM_CPUS
    }

    /// The CPUs that get its interrupts, and the CPUs of its NUMA node.
    fn interrupt_cpus(&self, root: &Root) -> Option<(BTreeSet<usize>, Vec<usize>)> {
        // Only a PCI device has `local_cpulist`. That of a virtio card is the parent of its device.
        let (device, near) = ["device", "device/.."].into_iter().find_map(|device| {
            let device = format!("{CARDS}/{}/{device}", self.name);
            let near = root.text(&format!("{device}/local_cpulist")).ok()?;
            Some((device, near))
        })?;
        let cpus_of = |irq: &String| {
            // The kernel picks the effective CPUs from the allowed ones, and none for an unused interrupt. Some kernels do not tell.
            let list = |name| root.text(&format!("/proc/irq/{irq}/{name}_affinity_list"));
            parse_cpus(&list("effective").or_else(|_| list("smp")).ok()?).ok()
        };
        let irqs = root.names(&format!("{device}/msi_irqs"));
        let used: BTreeSet<usize> = irqs.iter().filter_map(cpus_of).flatten().collect();
        Some((used, parse_cpus(&near).ok()?)).filter(|(used, _)| !used.is_empty())
    }
}
