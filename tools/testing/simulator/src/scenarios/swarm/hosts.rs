//! Nodes that know each other by host names, whose addresses move as those of containers do.
//!
//! Clients keep the machines' own addresses. Brokers reach each other on a listener of their own.

use std::cell::RefCell;
use std::net::IpAddr;
use std::time::Duration;

use flowstone_runtime::random_u64;
use flowstone_runtime::sim::Control;

use super::faults::Harm;
use super::history::Step;
use super::run::Run;
use crate::scenarios::cluster::{CONTROLLER_PORT, Member};

/// The row that gives the nodes their names.
pub const ROW: &str = "host-names";
const PORT: u16 = 9095;
/// For so long at most, the name server still answers with the old addresses.
const OUTDATED_MAX: Duration = Duration::from_secs(3);
/// A link notices a right answer within as long as the answers were outdated, and this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(2);
/// A link waits 100 ms for a lookup, so answers come before and after that.
const LOOKUP_MS_MAX: u64 = 300;

/// The address of each node, in the order of the ids.
pub struct Hosts(RefCell<Vec<IpAddr>>);

impl Hosts {
    /// Gives each node an address, and its name.
    pub fn new(control: &Control, members: &[Member]) -> Self {
        let addresses = members.iter().map(|it| [10, 1, 0, it.id as u8].into());
        let hosts = Self(RefCell::new(addresses.collect()));
        hosts.route(control, members);
        hosts.publish(control);
        hosts
    }

    /// Ends the outdated answers in the first half of a fault that has `left` of its `length`.
    pub fn follow(&self, control: &Control, left: Duration, length: Duration) {
        if 2 * left <= length + NOTICED_WITHIN {
            self.publish(control);
        }
    }

    /// Makes the name server right and quick.
    pub fn heal(&self, control: &Control) {
        self.publish(control);
        control.set_lookup_latency(Duration::ZERO);
    }

    fn publish(&self, control: &Control) {
        for (id, address) in (1..).zip(self.0.borrow().iter()) {
            control.set_name(&name(id), &[*address]);
        }
    }

    fn route(&self, control: &Control, members: &[Member]) {
        for (member, address) in members.iter().zip(self.0.borrow().iter()) {
            control.give_address(member.machine, *address);
        }
    }
}

fn name(id: i32) -> String {
    format!("node-{id}.test")
}

/// The node of a cluster with so many static voters, with names in place of the addresses of nodes.
pub fn named(member: &Member, voters: i32) -> Member {
    let voters: Vec<_> =
        (1..=voters).map(|id| format!("{id}@{}:{CONTROLLER_PORT}", name(id))).collect();
    let member = member.configured(&format!("controller.quorum.voters={}\n", voters.join(",")));
    if !member.is_broker() {
        return member;
    }
    let listeners = member.property("listeners");
    let for_clients: Vec<_> =
        listeners.split(',').filter(|it| !it.starts_with("CONTROLLER:")).collect();
    let for_clients = for_clients.join(",");
    let protocols = member.property("listener.security.protocol.map");
    let host = name(member.id);
    member.configured(&format!(
        "listeners={listeners},BROKERS://0.0.0.0:{PORT}\n\
         advertised.listeners={for_clients},BROKERS://{host}:{PORT}\n\
         listener.security.protocol.map={protocols},BROKERS:PLAINTEXT\n\
         inter.broker.listener.name=BROKERS\n"
    ))
}

/// Two nodes swap their addresses, and lose their connections to all nodes. The name server follows late, and answers slowly.
pub fn move_addresses(run: &Run, step: Step) -> Option<()> {
    let control = &run.control;
    let members = &run.site().members;
    let one = run.site().find(step)?;
    let others = members.iter().filter(|it| it.id != one.id);
    // A node with the same roles listens on the same ports.
    let other =
        others.max_by_key(|it| (it.is_controller() == one.is_controller(), random_u64()))?;
    let length = 2 * step.length.min(OUTDATED_MAX) + NOTICED_WITHIN;
    run.faults.begin(run, Step { length, ..step }, Harm::MovedAddresses, None)?;
    run.tell(format_args!("  nodes {} and {} swap their addresses", one.id, other.id));
    run.hosts.0.borrow_mut().swap(one.id as usize - 1, other.id as usize - 1);
    run.hosts.route(control, members);
    control.set_lookup_latency(Duration::from_millis(random_u64() % LOOKUP_MS_MAX));
    for member in members {
        control.reset_connections(one.machine, member.machine);
        control.reset_connections(other.machine, member.machine);
    }
    run.struck.borrow_mut().extend([one.id, other.id]);
    Some(())
}
