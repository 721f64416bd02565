//! Controls a simulated world from a test harness: machines, processes, crashes, faults, and the run itself.

use super::executor::{Step, drop_tasks, spawn_at, step};
use super::faults::{DiskFaults, DiskOperation, NetFaults};
use super::file::cut_writes;
use super::moment::{Image, Moment, Recording};
use super::rng::Rng;
use super::trace::Kind;
use super::world::{HARNESS, Here, Planned, State, enter, is_alive, leave, with};
use flowstone_types::Instant;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::net::IpAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

/// A simulated machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MachineId(usize);

/// A simulated world. It ends when this is dropped. A thread has one at most.
pub struct World(Control);

impl World {
    /// An empty world without faults. Everything random follows from `seed`.
    pub fn new(seed: u64) -> Self {
        enter(State::new(seed));
        Self(Control(()))
    }

    /// A handle that tasks of the harness can keep.
    pub fn control(&self) -> Control {
        self.0.clone()
    }
}

impl Deref for World {
    type Target = Control;

    fn deref(&self) -> &Control {
        &self.0
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let machines = with(|state| {
            state.machines.iter_mut().for_each(|machine| machine.incarnation += 1);
            state.machines.len()
        });
        (0..machines).for_each(|machine| {
            drop_tasks(machine);
        });
        leave();
        super::pages::end();
    }
}

/// Controls the world of this thread.
#[derive(Clone)]
pub struct Control(());

impl Control {
    /// Adds a machine with a new address and an empty disk. Nothing runs on it yet.
    pub fn machine(&self, name: &str) -> MachineId {
        MachineId(with(|state| state.add_machine(name)))
    }

    /// From now on, records are spliced into connections as on one host, and a run fails if it writes a page again that the
    /// kernel may refer to. Call it once, before any program starts.
    pub fn lend_pages(&self) {
        super::pages::begin();
    }

    /// The machine's address.
    pub fn address(&self, machine: MachineId) -> IpAddr {
        with(|state| state.machines[machine.0].address)
    }

    /// From now on, new connections to `address` reach this machine. The address must not be a machine's own.
    pub fn give_address(&self, machine: MachineId, address: IpAddr) {
        with(|state| state.net.names.owners.insert(address, machine.0));
    }

    /// Sets what the name server answers for a name. Without addresses, its lookups fail.
    pub fn set_name(&self, name: &str, addresses: &[IpAddr]) {
        with(|state| match addresses {
            [] => state.net.names.addresses.remove(name),
            _ => state.net.names.addresses.insert(name.to_owned(), addresses.to_vec()),
        });
    }

    /// Sets how long the name server takes for an answer.
    pub fn set_lookup_latency(&self, latency: Duration) {
        with(|state| state.net.names.latency = latency);
    }

    /// How many lookups have begun so far.
    pub fn lookups(&self) -> u64 {
        with(|state| state.net.names.lookups)
    }

    /// Starts a program on a machine where none runs: `main(shard)` on each of `shards` shards, like `launch`.
    /// When all have returned, the process ends with its other tasks.
    pub fn boot<F, Fut>(&self, machine: MachineId, shards: usize, main: F)
    where
        F: Fn(usize) -> Fut + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        let incarnation = with(|state| {
            let home = &mut state.machines[machine.0];
            assert!(home.mains == 0, "{} runs already", home.name);
            home.powered = true;
            home.mains = shards;
            home.terminated = false;
            home.busy = vec![0; shards];
            let incarnation = home.incarnation;
            state.event(machine.0, Kind::Boot, [shards as u64, incarnation, 0]);
            incarnation
        });
        let main = Rc::new(main);
        for shard in 0..shards {
            let main = Rc::clone(&main);
            spawn_at(Here { machine: machine.0, incarnation, shard, shards }, async move {
                main(shard).await;
                if !is_alive(machine.0, incarnation) {
                    return; // It ended its own process.
                }
                let left = with(|state| {
                    let home = &mut state.machines[machine.0];
                    home.mains -= 1;
                    home.mains
                });
                if left == 0 {
                    end(machine, true);
                }
            });
        }
    }

    /// Starts a task on a machine without shards, such as a client.
    pub fn spawn_on(&self, machine: MachineId, task: impl Future<Output = ()> + 'static) {
        let incarnation = with(|state| state.machines[machine.0].incarnation);
        spawn_at(Here { machine: machine.0, incarnation, shard: 0, shards: 1 }, task);
    }

    /// Whether a program started by `boot` is running.
    pub fn is_running(&self, machine: MachineId) -> bool {
        with(|state| state.machines[machine.0].mains > 0)
    }

    /// Returns once no program runs on the machine.
    pub async fn ended(&self, machine: MachineId) {
        poll_fn(|context| {
            with(|state| {
                let home = &mut state.machines[machine.0];
                if home.mains == 0 {
                    return Poll::Ready(());
                }
                home.waiting_for_end.push(context.waker().clone());
                Poll::Pending
            })
        })
        .await;
    }

    /// Asks the program to stop, as SIGTERM does.
    pub fn terminate(&self, machine: MachineId) {
        with(|state| {
            state.event(machine.0, Kind::Terminate, [0; 3]);
            let home = &mut state.machines[machine.0];
            home.terminated = true;
            std::mem::take(&mut home.waiting_for_termination).into_iter().for_each(Waker::wake);
        });
    }

    /// Ends everything that runs on the machine, like SIGKILL. Completed writes stay. Of writes in progress,
    /// any sectors may. The kernel closes the connections.
    pub fn crash(&self, machine: MachineId) {
        end(machine, true);
    }

    /// Cuts the machine's power. Anything that was not made durable may be lost. Its peers get no notice. The
    /// next `boot` or `power_on` turns the machine on again.
    pub fn power_loss(&self, machine: MachineId) {
        end(machine, false);
    }

    /// Lets no task of the machine run for this long, like SIGSTOP. Its connections stay open, and its clocks go on. The end
    /// of the process cancels it.
    pub fn pause(&self, machine: MachineId, length: Duration) {
        with(|state| {
            let home = &mut state.machines[machine.0];
            home.paused_at = state.now;
            home.paused_shard = None;
            home.paused_until = state.now + length.as_nanos() as u64;
        });
    }

    /// The same for one shard, like a thread that gets no CPU.
    pub fn pause_shard(&self, machine: MachineId, shard: usize, length: Duration) {
        self.pause(machine, length);
        with(|state| state.machines[machine.0].paused_shard = Some(shard));
    }

    /// Calls `watcher` each time after a task has run on the shard whose code runs now, until the process ends.
    pub fn after_each_step(&self, watcher: impl Fn() + 'static) {
        let Here { machine, shard, shards, .. } = super::world::here();
        with(|state| {
            let watchers = &mut state.machines[machine].watchers;
            watchers.resize(shards, None);
            watchers[shard] = Some(Rc::new(watcher));
        });
    }

    /// Turns the machine on without starting a program.
    pub fn power_on(&self, machine: MachineId) {
        with(|state| state.machines[machine.0].powered = true);
    }

    /// Sets the faults of the machine's disk. Files that were permanently broken work again.
    pub fn set_disk_faults(&self, machine: MachineId, faults: DiskFaults) {
        with(|state| {
            state.machines[machine.0].disk.repair();
            state.machines[machine.0].disk_faults = faults;
        });
    }

    /// Makes the next `times` operations of a kind fail (with EIO, or ENOSPC for lack of space). It applies to
    /// files, and to flushes of directories, whose path contains `path`. The end of the process cancels it.
    pub fn fail_next(&self, machine: MachineId, operation: DiskOperation, path: &str, times: u32) {
        let path = path.to_owned();
        let planned = Planned { operation, path, times };
        with(|state| state.machines[machine.0].planned.push(planned));
    }

    /// Makes the disk hang: reads, writes and flushes of files whose path contains `path` get no answer from
    /// now on. The end of the process cancels it.
    pub fn hang(&self, machine: MachineId, path: &str) {
        with(|state| state.machines[machine.0].hanging.push(path.to_owned()));
    }

    /// Limits how many files the machine's process may have open (`None`: no limit). Connections do not count.
    pub fn set_open_files_max(&self, machine: MachineId, count: Option<u64>) {
        with(|state| state.machines[machine.0].open_files_max = count);
    }

    /// Sets the capacity of the machine's disk (`None`: no limit).
    pub fn set_capacity(&self, machine: MachineId, bytes: Option<u64>) {
        with(|state| state.machines[machine.0].disk.set_capacity(bytes));
    }

    /// Whether the machine's disk takes space only when a page is first written, as a thin pool does (and
    /// btrfs, and a file system without fallocate): past its limit files may reserve space, and their
    /// writes are refused.
    pub fn set_thin(&self, machine: MachineId, is_thin: bool) {
        with(|state| state.machines[machine.0].disk.set_thin(is_thin));
    }

    /// Bytes that files use on the machine's disk.
    pub fn disk_used(&self, machine: MachineId) -> u64 {
        with(|state| state.machines[machine.0].disk.used())
    }

    /// Sets the faults of the network.
    pub fn set_net_faults(&self, faults: NetFaults) {
        with(|state| state.net.faults = faults);
    }

    /// Blocks everything from one machine to another, in this direction, until `heal`.
    pub fn cut(&self, from: MachineId, to: MachineId) {
        with(|state| state.cut(from.0, to.0));
    }

    /// Undoes `cut`. What was sent meanwhile arrives.
    pub fn heal(&self, from: MachineId, to: MachineId) {
        with(|state| state.heal(from.0, to.0));
    }

    /// Like `cut`, until `release`, but only for the connections whose first request has `client_id` in its `client.id`. Such
    /// connections can still be opened.
    pub fn delay(&self, from: MachineId, to: MachineId, client_id: &'static str) {
        with(|state| state.delay(from.0, to.0, client_id));
    }

    /// Undoes `delay`. What was sent meanwhile arrives.
    pub fn release(&self, from: MachineId, to: MachineId, client_id: &'static str) {
        with(|state| state.release(from.0, to.0, client_id));
    }

    /// Breaks all connections between two machines. Both ends are notified.
    pub fn reset_connections(&self, one: MachineId, other: MachineId) {
        with(|state| state.reset_all(one.0, other.0));
    }

    /// Sets the difference between the machine's wall clock and the world's.
    pub fn set_wall_clock_skew(&self, machine: MachineId, ms: i64) {
        with(|state| state.machines[machine.0].wall_clock_skew_ms = ms);
    }

    /// The number of open files and of connections of a machine, for finding leaks.
    pub fn open_handles(&self, machine: MachineId) -> (usize, usize) {
        with(|state| (state.machines[machine.0].disk.open_files(), state.connections(machine.0)))
    }

    /// All files of a machine with their bytes, as a running system reads them.
    pub fn files(&self, machine: MachineId) -> BTreeMap<PathBuf, Vec<u8>> {
        with(|state| state.machines[machine.0].disk.files())
    }

    /// Starts to record every moment of the machine's disk.
    pub fn record(&self, machine: MachineId) {
        self.record_some(machine, usize::MAX);
    }

    /// Records so many of its moments at most, spread evenly over all that come.
    pub fn record_some(&self, machine: MachineId, moments_max: usize) {
        with(|state| {
            let recording = Recording::new(moments_max, Rng::new(state.seed));
            state.machines[machine.0].record = Some(recording);
        });
    }

    /// Ends the recording. Returns the moments in order; the last one is now.
    pub fn recorded(&self, machine: MachineId) -> Vec<Moment> {
        with(|state| {
            state.moment(machine.0);
            state.machines[machine.0].record.take().map_or_default(Recording::end)
        })
    }

    /// Sets the mark for moments that end from now on. It tells how much the harness knows by then.
    pub fn mark(&self, machine: MachineId, mark: u64) {
        with(|state| state.machines[machine.0].mark = mark);
    }

    /// Replaces the disk of a machine where nothing runs.
    pub fn insert_disk(&self, machine: MachineId, image: &Image) {
        with(|state| {
            let machine = &mut state.machines[machine.0];
            assert!(machine.mains == 0, "{} runs", machine.name);
            machine.disk = image.0.clone();
        });
    }

    /// The machine's disk as it is now.
    pub fn image(&self, machine: MachineId) -> Image {
        with(|state| {
            let machine = &state.machines[machine.0];
            Moment::of(&machine.disk, machine.writing.values(), machine.mark).image()
        })
    }

    /// Changes bytes of a file durably, without any program: for bit rot, or to prepare a test. Bytes behind
    /// the end extend the file.
    pub fn corrupt(&self, machine: MachineId, path: &Path, offset: u64, bytes: &[u8]) {
        with(|state| {
            let disk = &mut state.machines[machine.0].disk;
            let operation = disk.operation();
            let content = disk.content(path);
            content.write(operation, offset, bytes);
            content.flushed_range(operation, offset, bytes.len() as u64);
        });
    }

    /// Runs the world until the harness's `task` is done. Panics if nothing can happen any more, or if the
    /// limit of virtual time is reached.
    pub fn run<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> T {
        let _seed = TellSeed;
        let result = Rc::new(RefCell::new(None));
        let place = Rc::clone(&result);
        self.spawn_on(MachineId(HARNESS), async move {
            let value = task.await;
            *place.borrow_mut() = Some(value);
        });
        loop {
            if let Some(value) = result.borrow_mut().take() {
                return value;
            }
            assert!(step() == Step::Moved, "everything waits for something else");
        }
    }

    /// Runs the world for this long, in virtual time.
    pub fn run_for(&self, duration: Duration) {
        self.run(crate::sleep(duration));
    }

    /// The virtual clock.
    pub fn now(&self) -> Instant {
        super::world::now()
    }

    /// Sets the limit of virtual time. A run that reaches it panics, because it probably loops.
    pub fn set_time_limit(&self, limit: Instant) {
        with(|state| state.time_limit = limit.0);
    }

    /// A random number from the world's seed, for the harness's own choices.
    pub fn random(&self) -> u64 {
        with(|state| state.rng.bits())
    }

    /// Two runs with the same events have the same hash.
    pub fn trace_hash(&self) -> u64 {
        with(|state| state.trace.hash())
    }

    /// The number of events so far.
    pub fn events(&self) -> u64 {
        with(|state| state.trace.events())
    }

    /// Keeps the last `lines` events for `trace`.
    pub fn keep_trace(&self, lines: usize) {
        with(|state| state.trace.keep(lines));
    }

    /// The kept events, one a line.
    pub fn trace(&self) -> String {
        with(|state| state.trace.text(|machine| state.machines[machine].name.clone()))
    }

    /// Adds a line to the trace, for the machine whose code runs.
    pub fn note(&self, note: impl fmt::Display) {
        let machine = super::world::here().machine;
        with(|state| state.trace.note(state.now, machine, &note.to_string()));
    }

    /// Whether the process whose code runs still exists. It does not while its tasks are dropped.
    pub fn is_alive(&self) -> bool {
        let here = super::world::here();
        is_alive(here.machine, here.incarnation)
    }
}

/// Ends a machine's process. Without `powered`, also cuts the power.
fn end(MachineId(machine): MachineId, powered: bool) {
    assert!(machine != HARNESS, "the harness lives outside");
    with(|state| {
        let home = &mut state.machines[machine];
        // From here on, code of the old process that is dropped has no effect.
        home.incarnation += 1;
        home.mains = 0;
        home.powered = powered;
        home.terminated = false;
        home.planned.clear();
        home.hanging.clear();
        home.clock_guards.clear();
        home.paused_until = 0;
        home.watchers.clear();
        home.waiting_for_termination.clear();
        std::mem::take(&mut home.waiting_for_end).into_iter().for_each(Waker::wake);
    });
    let tasks = drop_tasks(machine) as u64;
    with(|state| {
        let kind = if powered { Kind::Kill } else { Kind::PowerLoss };
        state.event(machine, kind, [tasks, 0, 0]);
        cut_writes(state, machine);
        state.close_all(machine);
        let State { machines, rng, .. } = state;
        let disk = &mut machines[machine].disk;
        if powered { disk.killed() } else { disk.power_loss(rng) }
    });
}

/// Prints the seed when a run panics.
struct TellSeed;

impl Drop for TellSeed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (seed, at, events) =
                with(|state| (state.seed, state.now as f64 / 1e6, state.trace.events()));
            eprintln!("simulation: seed {seed}, at {at:.6} ms of virtual time, event {events}");
        }
    }
}
