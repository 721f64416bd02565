//! The faults of the active site. Each lasts for the length of its step, so they overlap.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_runtime::sim::{Control, DiskFaults, DiskOperation, MachineId, World};
use flowstone_runtime::{now, random_u64, sleep, spawn};
use flowstone_types::{Instant, NodeId};

use super::clients;
use super::history::Step;
use super::ledger::Acks;
use super::report::{Irreversible, reached};
use super::run::Run;
use super::site::SECOND_DISK;
use super::trouble::Trouble;
use crate::nemesis::{Kinds, Victim};
use crate::scenarios::cluster::Member;
use crate::scenarios::cluster::stalls::{FETCHERS, ROOMS};

/// A part of the `client.id` of those who fetch the metadata log.
const RAFT_CLIENTS: &str = "raft-client-";
/// systemd kills a node that takes this long to stop.
const KILLED_AFTER: Duration = Duration::from_secs(10);
/// How long a node runs with a wrong clock. It may lead partitions again in that time.
const WRONG_CLOCK_LASTS: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Harm {
    Down,
    Paused,
    Isolated,
    /// The node hears nothing of the metadata log. Its heartbeats go on.
    StaleMetadata,
    StalledDisk,
    /// These five end with a restart. Here the node's disk, its links and the whole network fail at random.
    Flaky,
    HangingMetadataLog,
    /// One disk of two.
    HangingDisk,
    BrokenDisk,
    MissingDisk,
    FullDisk,
    /// No follower gets records. The followers still answer, and so stay in the ISR for a while.
    SlowFollowers,
    RoomsCut,
    /// Links may reach the wrong node.
    MovedAddresses,
    FailingStore,
    StoppedMirror,
    StoppedBackup,
    SecondBackup,
    Flood,
}

impl Harm {
    /// Whether the other nodes hear nothing of the node.
    pub const fn is_silence(self) -> bool {
        matches!(self, Self::Down | Self::Paused | Self::Isolated)
    }

    /// Whether the node's next process no longer has it.
    pub const fn ends_with_process(self) -> bool {
        matches!(
            self,
            Self::Paused | Self::HangingMetadataLog | Self::HangingDisk | Self::BrokenDisk
        )
    }

    /// Whether the node certainly cannot do its work.
    pub const fn stops_node(self) -> bool {
        self.is_silence() || matches!(self, Self::StalledDisk | Self::HangingMetadataLog)
    }
}

#[derive(Clone, Copy)]
pub struct Fault {
    pub harm: Harm,
    pub node: Option<i32>,
    /// Whether it ends before Apache Kafka reacts.
    pub is_brief: bool,
    step: Step,
    until: Instant,
}

/// The faults that last.
pub struct Faults {
    all: RefCell<Vec<Fault>>,
    last_at: Cell<Instant>,
    cuts: RefCell<BTreeSet<(MachineId, MachineId)>>,
    store_fails: Rc<Cell<bool>>,
    flooder: MachineId,
}

impl Faults {
    pub fn new(world: &World) -> Self {
        let (all, cuts, store_fails) = Default::default();
        Self {
            all,
            last_at: Cell::new(Instant(0)),
            cuts,
            store_fails,
            flooder: world.machine("flood"),
        }
    }

    pub fn all(&self) -> Vec<Fault> {
        self.all.borrow().clone()
    }

    /// The steps of the faults that last, each with the rest of its length.
    pub fn remaining_steps(&self) -> Vec<Step> {
        let lasting = self.all().into_iter().filter(|it| it.until > now());
        lasting.map(|it| Step { length: it.until.since(now()), ..it.step }).collect()
    }

    /// The last time at which there was a fault.
    pub fn last_at(&self) -> Instant {
        self.last_at.get()
    }

    pub fn has(&self, harm: Harm) -> bool {
        self.all.borrow().iter().any(|it| it.harm == harm)
    }

    /// Whether a node has no fault.
    pub fn spare(&self, node: i32) -> bool {
        self.all.borrow().iter().all(|it| it.node != Some(node))
    }

    pub fn keep_down(&self, node: i32) -> bool {
        self.all.borrow().iter().any(|it| it.node == Some(node) && it.harm == Harm::Down)
    }

    /// Lets the store refuse requests while it has a fault.
    pub fn watch_store(&self, run: &Run) {
        let fails = Rc::clone(&self.store_fails);
        run.bucket.on_request(move |request| {
            if request.method == "DELETE" && !fails.get() {
                reached(Irreversible::ObjectDeletion);
            }
            fails.get().then(|| match random_u64() % 3 {
                0 => flowstone_bucket::Fault::LoseRequest,
                _ => flowstone_bucket::Fault::error(503, "SlowDown"),
            })
        });
    }

    /// Ends the faults whose time is over, and keeps up the others.
    pub fn advance(&self, run: &Run) {
        let is_stopping = |it: &Fault| {
            it.harm == Harm::Down
                && it.node.is_some_and(|id| run.site().runs(id))
                && now() < it.until.after(KILLED_AFTER)
        };
        self.end(run, |it| it.until <= now() && !is_stopping(it));
    }

    /// Ends the faults that `is_over` selects.
    pub fn end(&self, run: &Run, is_over: impl Fn(&Fault) -> bool) {
        let control = &run.control;
        let site = run.site();
        let (ended, all): (Vec<_>, Vec<_>) = self.all().into_iter().partition(is_over);
        if ended.is_empty() && all.is_empty() {
            return;
        }
        self.last_at.set(now());
        self.all.replace(all.clone());
        for fault in ended {
            match (fault.harm, fault.node.map(|id| (site.member(id), site.runs(id)))) {
                (
                    Harm::Down | Harm::HangingMetadataLog | Harm::HangingDisk | Harm::BrokenDisk,
                    Some((member, true)),
                ) => run.crash(member),
                (Harm::Flaky, Some((member, _))) => self.end_flaky(run, member),
                (Harm::StalledDisk, Some((member, _))) => {
                    control.set_disk_faults(member.machine, site.healthy_disk.clone());
                }
                (Harm::StaleMetadata, Some((member, _))) => {
                    site.voters()
                        .for_each(|it| control.release(it.machine, member.machine, RAFT_CLIENTS));
                }
                (Harm::FullDisk, Some((member, _))) => {
                    control.set_capacity(member.machine, site.capacity.get());
                }
                (Harm::SlowFollowers, _) => set_all_lagging(run, false),
                (Harm::MovedAddresses, _) => run.hosts.heal(control),
                (Harm::StoppedMirror, _) => run.copies.start_mirror(run),
                (Harm::Flood, _) => control.crash(self.flooder),
                _ => {}
            }
        }
        let mut cuts = BTreeSet::new();
        let mut cut = |one: i32, other: i32| {
            let [one, other] = [one, other].map(|id| site.member(id).machine);
            cuts.extend([(one, other), (other, one)].into_iter().filter(|(from, to)| from != to));
        };
        for fault in &all {
            match (fault.harm, fault.node) {
                (Harm::Isolated, Some(id)) => site.members.iter().for_each(|it| cut(id, it.id)),
                (Harm::RoomsCut, _) => {
                    for one in ROOMS[0] {
                        for other in ROOMS[1] {
                            cut(one, other);
                        }
                    }
                }
                (Harm::SlowFollowers, _) => set_all_lagging(run, true),
                (Harm::MovedAddresses, _) => {
                    run.hosts.follow(control, fault.until.since(now()), fault.step.length);
                }
                // Each operation ends with the fault, as on a frozen file system.
                (Harm::StalledDisk, Some(id)) => {
                    let stuck_for = fault.until.since(now());
                    let faults = DiskFaults { stuck: 1.0, stuck_for, ..site.healthy_disk.clone() };
                    control.set_disk_faults(site.member(id).machine, faults);
                }
                _ => {}
            }
        }
        let before = self.cuts.replace(cuts.clone());
        before.difference(&cuts).for_each(|(from, to)| control.heal(*from, *to));
        cuts.difference(&before).for_each(|(from, to)| control.cut(*from, *to));
        self.store_fails.set(self.has(Harm::FailingStore));
    }

    /// Restarts the node, and breaks all connections between nodes, since some may be half-open.
    fn end_flaky(&self, run: &Run, member: &Member) {
        let control = &run.control;
        let site = run.site();
        run.crash(member);
        control.set_disk_faults(member.machine, site.healthy_disk.clone());
        control.set_capacity(member.machine, site.capacity.get());
        control.set_thin(member.machine, false);
        control.set_net_faults(run.healthy_network.clone());
        let nodes = || run.sites.iter().flat_map(|it| &it.members).map(|it| it.machine);
        for (one, other) in nodes().flat_map(|one| nodes().map(move |other| (one, other))) {
            control.heal(one, other);
            control.reset_connections(one, other);
        }
        self.cuts.take();
        run.partitions().into_iter().for_each(|it| run.kafka.borrow_mut().restart_failover(it));
    }

    /// Notes a fault, unless the node has it already.
    pub fn begin(&self, run: &Run, step: Step, harm: Harm, node: Option<i32>) -> Option<()> {
        if self.all.borrow().iter().any(|it| (it.harm, it.node) == (harm, node)) {
            return None;
        }
        let is_brief = matches!(harm, Harm::Paused | Harm::Isolated | Harm::StalledDisk)
            && step.length <= run.history.session() / 2;
        run.note_trouble(match (step.row.name, node) {
            ("slow-followers", _) => Trouble::SlowFollowers,
            ("stall-disk", _) if is_brief => Trouble::SlowDisk,
            ("kill", Some(node)) => Trouble::Kill(node, now()),
            _ => Trouble::Other,
        });
        run.struck.borrow_mut().extend(node.filter(|_| !is_brief || harm == Harm::StalledDisk));
        let whom = node.map_or_default(|id| format!(" node {id}"));
        run.tell(format_args!("{}{whom} for {:?}", step.row.name, step.length));
        let until = now().after(step.length);
        self.all.borrow_mut().push(Fault { harm, node, is_brief, step, until });
        let starts_election = harm.is_silence() && step.length > run.history.quorum_fetch_timeout();
        let failed = node.filter(|_| !is_brief);
        let elects = failed.or(node.filter(|_| starts_election));
        for partition in run.partitions() {
            let site = run.site();
            let mut kafka = run.kafka.borrow_mut();
            let is_replica =
                |id| site.partition(partition).is_some_and(|it| it.replicas.contains(&NodeId(id)));
            if failed.is_some_and(is_replica) || elects.is_some() && elects == site.controller() {
                kafka.restart_failover(partition);
            }
            if failed.is_some() && failed == site.leader(partition) {
                kafka.lose_leader(partition);
            }
        }
        if failed.is_some() {
            run.excuse_unreplicated("acks=1 to a broker that fails", Acks::One, node);
        }
        self.advance(run);
        Some(())
    }
}

/// Begins a fault of the step's node, if that runs. Returns the node.
fn strike(run: &Run, step: Step, harm: Harm) -> Option<&Member> {
    run.faults.advance(run); // A fault whose time is over may end the node's process.
    let member = run.site().find(step).filter(|it| run.site().runs(it.id))?;
    run.faults.begin(run, step, harm, Some(member.id)).map(|()| member)
}

pub fn kill(run: &Run, step: Step) -> Option<()> {
    strike(run, step, Harm::Down).map(|member| run.crash(member))
}

/// With `written` topics, Apache Kafka is certain to lose nothing only if the other replicas have all records, and two of them
/// are required. Otherwise the node is only killed. The row `cut-all-power` has the cuts that lose records.
pub fn cut_power(run: &Run, step: Step) -> Option<()> {
    let has_other_copies = run.site().brokers().count() >= 3
        && !["min-isr-1", "spare-broker", "unclean-elections"].iter().any(|row| run.has(row))
        && run.calm_at.get() > run.disturbed_at.get()
        && !run.had_fault();
    if run.has("written") && !has_other_copies {
        return kill(run, step);
    }
    strike(run, step, Harm::Down).map(|member| run.cut_power(member))
}

/// A node is killed, and its next process finds a clock that is ahead of any retention. The clock is corrected a while later.
pub fn start_with_wrong_clock(run: &Run, step: Step) -> Option<()> {
    let member = strike(run, step, Harm::Down)?;
    run.crash(member);
    let (control, machine) = (run.control.clone(), member.machine);
    // Two nodes with the same wrong time confirm each other.
    let ahead_ms = clients::MONTH_MS + (random_u64() % (12 * clients::MONTH_MS) as u64) as i64;
    control.set_wall_clock_skew(machine, ahead_ms);
    spawn(async move {
        sleep(step.length + WRONG_CLOCK_LASTS).await;
        control.set_wall_clock_skew(machine, 0);
    });
    Some(())
}

pub fn stop(run: &Run, step: Step) -> Option<()> {
    strike(run, step, Harm::Down).map(|it| run.control.terminate(it.machine))
}

pub fn pause(run: &Run, step: Step) -> Option<()> {
    strike(run, step, Harm::Paused).map(|it| run.control.pause(it.machine, step.length))
}

/// Clients still reach the node, so that is no fault in a site of one node.
pub fn isolate(run: &Run, step: Step) -> Option<()> {
    run.site().members.get(1)?;
    strike(run, step, Harm::Isolated).map(drop)
}

pub fn cut_rooms(run: &Run, step: Step) -> Option<()> {
    run.faults.begin(run, step, Harm::RoomsCut, None)
}

pub fn stall_disk(run: &Run, step: Step) -> Option<()> {
    strike(run, step, Harm::StalledDisk).map(drop)
}

pub fn hang_metadata_log(run: &Run, step: Step) -> Option<()> {
    strike(run, step, Harm::HangingMetadataLog)
        .map(|it| run.control.hang(it.machine, METADATA_LOG_DIR))
}

pub fn hang_disk(run: &Run, step: Step) -> Option<()> {
    run.site().find(step).filter(|it| it.is_broker())?;
    strike(run, step, Harm::HangingDisk).map(|it| run.control.hang(it.machine, SECOND_DISK))
}

pub fn delay_metadata(run: &Run, step: Step) -> Option<()> {
    let machine = strike(run, step, Harm::StaleMetadata)?.machine;
    run.site().voters().for_each(|it| run.control.delay(it.machine, machine, RAFT_CLIENTS));
    Some(())
}

pub fn slow_followers(run: &Run, step: Step) -> Option<()> {
    run.faults.begin(run, step, Harm::SlowFollowers, None)
}

fn set_all_lagging(run: &Run, lags: bool) {
    let machines: Vec<_> = run.site().brokers().map(|it| it.machine).collect();
    for follower in &machines {
        set_lagging(&run.control, &machines, *follower, lags);
    }
}

/// Sets whether the records of all `leaders` wait on their way to a follower.
pub fn set_lagging(control: &Control, leaders: &[MachineId], follower: MachineId, lags: bool) {
    let set = if lags { Control::delay } else { Control::release };
    for leader in leaders {
        set(control, *leader, follower, FETCHERS);
    }
}

pub fn fail_disk(run: &Run, step: Step) -> Option<()> {
    let machine = strike(run, step, Harm::BrokenDisk)?.machine;
    run.control.fail_next(machine, DiskOperation::Write, "", 1);
    Some(())
}

/// The random faults of the other scenarios. Other steps add the kills and the power losses.
pub fn make_flaky(run: &Run, step: Step) -> Option<()> {
    let machine =
        strike(run, (!run.faults.has(Harm::Flaky)).then_some(step)?, Harm::Flaky)?.machine;
    let control = &run.control;
    let members = &run.site().members;
    let others: Vec<_> = members.iter().map(|it| it.machine).filter(|it| *it != machine).collect();
    Victim { control, machine, others: &others, boot: &|| {} }.disturb(Kinds::draw(control));
    run.struck.borrow_mut().extend(members.iter().map(|it| it.id));
    run.excuse_unreplicated("acks=0 on a connection that breaks", Acks::Zero, None);
    Some(())
}

pub fn fill_disk(run: &Run, step: Step) -> Option<()> {
    let machine = strike(run, step, Harm::FullDisk)?.machine;
    run.control.set_capacity(machine, Some(run.control.disk_used(machine)));
    Some(())
}

pub fn fail_store(run: &Run, step: Step) -> Option<()> {
    run.faults.begin(run, step, Harm::FailingStore, None)
}

pub fn stop_mirror(run: &Run, step: Step) -> Option<()> {
    run.faults.begin(run, step, Harm::StoppedMirror, None)?;
    run.copies.stop_mirror(run);
    Some(())
}

/// Other producers send more than the brokers' memory holds.
pub fn flood(run: &Run, step: Step) -> Option<()> {
    run.faults.begin(run, step, Harm::Flood, None)?;
    clients::flood(run, run.faults.flooder);
    Some(())
}
