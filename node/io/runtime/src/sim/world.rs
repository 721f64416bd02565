//! The state of a simulated world, and the access to it from code that runs inside.
//!
//! A thread has one world at most. Free functions (`now`, `spawn`, ...) find it in a thread-local, together
//! with the machine and shard whose code is running.
//!
//! Invariant: the state is never borrowed while code of a task runs or is dropped. So that code may call any
//! function here.

use super::disk::Disk;
use super::executor::{Event, Task, clear_ready};
use super::faults::{DiskFaults, DiskOperation};
use super::moment::{Moment, Recording};
use super::net::Net;
use super::rng::Rng;
use super::trace::{Kind, Trace};
use crate::guarded_clock::ClockGuard;
use bytes::Bytes;
use flowstone_types::{Instant, Timestamp};
use slab::Slab;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

/// The wall clock when a world begins: 2025-11-21 00:00 UTC.
const WALL_CLOCK_MS: i64 = 1_763_683_200_000;

/// The machine that the harness itself runs on.
pub const HARNESS: usize = 0;

/// The machine, process and shard whose code is running.
#[derive(Clone, Copy)]
pub struct Here {
    pub machine: usize,
    /// The process on that machine. If it is an earlier one, its code is being dropped and has no effect.
    pub incarnation: u64,
    pub shard: usize,
    pub shards: usize,
}

/// A simulated machine: an address, a disk, and at most one process.
pub struct Machine {
    pub name: String,
    pub address: IpAddr,
    pub powered: bool,
    pub incarnation: u64,
    /// Shards whose `main` has not returned.
    pub mains: usize,
    pub busy: Vec<u64>,
    pub disk: Disk,
    pub disk_faults: DiskFaults,
    /// See `Control::hang`.
    pub hanging: Vec<String>,
    /// See `Control::set_open_files_max`.
    pub open_files_max: Option<u64>,
    /// Failures that `Control::fail_next` has set.
    pub planned: Vec<Planned>,
    /// Writes that the disk has not finished.
    pub writing: BTreeMap<u64, Writing>,
    pub terminated: bool,
    pub waiting_for_termination: Vec<Waker>,
    pub waiting_for_end: Vec<Waker>,
    pub wall_clock_skew_ms: i64,
    /// By shard.
    pub clock_guards: BTreeMap<usize, ClockGuard>,
    /// See `Control::pause`.
    pub paused_until: u64,
    /// When that pause began.
    pub paused_at: u64,
    /// The only shard that this pause stops, if it does not stop all.
    pub paused_shard: Option<usize>,
    /// See `Control::after_each_step`. By shard.
    pub watchers: Vec<Option<Rc<dyn Fn()>>>,
    pub next_port: u16,
    /// The moments recorded since `Control::record`.
    pub record: Option<Recording>,
    /// See `Control::mark`.
    pub mark: u64,
}

impl Machine {
    /// When the last pause of a shard ends.
    pub fn pause_end(&self, shard: usize) -> u64 {
        if self.paused_shard.is_none_or(|paused| paused == shard) { self.paused_until } else { 0 }
    }
}

/// The next `times` operations of a kind on files whose path contains `path` fail.
pub struct Planned {
    pub operation: DiskOperation,
    pub path: String,
    pub times: u32,
}

/// A write in progress. At a crash, any of its sectors may have reached the disk.
#[derive(Clone)]
pub struct Writing {
    pub inode: u64,
    pub offset: u64,
    pub parts: Vec<Bytes>,
}

/// The whole state of a world.
pub struct State {
    pub seed: u64,
    pub rng: Rng,
    pub now: u64,
    pub sequence: u64,
    pub events: BTreeMap<(u64, u64), Event>,
    pub tasks: Slab<Task>,
    pub machines: Vec<Machine>,
    pub net: Net,
    pub trace: Trace,
    pub time_limit: u64,
}

impl State {
    pub fn new(seed: u64) -> Self {
        let mut state = Self {
            seed,
            rng: Rng::new(seed),
            now: 1, // The clock starts at 1, so that 0 is always in the past.
            sequence: 0,
            events: BTreeMap::new(),
            tasks: Slab::new(),
            machines: Vec::new(),
            net: Net::default(),
            trace: Trace::default(),
            time_limit: u64::MAX,
        };
        state.add_machine("harness");
        state
    }

    pub fn add_machine(&mut self, name: &str) -> usize {
        let index = self.machines.len();
        let host = u16::try_from(index + 1).expect("no more than 65,534 machines").to_be_bytes();
        self.machines.push(Machine {
            name: name.to_owned(),
            address: Ipv4Addr::new(10, 0, host[0], host[1]).into(),
            powered: true,
            incarnation: 0,
            mains: 0,
            busy: vec![0],
            disk: Disk::new(),
            disk_faults: DiskFaults::default(),
            hanging: Vec::new(),
            open_files_max: None,
            planned: Vec::new(),
            writing: BTreeMap::new(),
            terminated: false,
            waiting_for_termination: Vec::new(),
            waiting_for_end: Vec::new(),
            wall_clock_skew_ms: 0,
            clock_guards: BTreeMap::new(),
            paused_until: 0,
            paused_at: 0,
            paused_shard: None,
            watchers: Vec::new(),
            next_port: 32_768,
            record: None,
            mark: 0,
        });
        index
    }

    /// Must be called before a change of the machine's disk. Records the moment before it, if recording is on.
    pub fn moment(&mut self, machine: usize) {
        let Machine { record, disk, writing, mark, .. } = &mut self.machines[machine];
        if let Some(record) = record
            && record.takes_next()
        {
            record.push(Moment::of(disk, writing.values(), *mark));
        }
    }

    /// Adds an event of `machine` to the trace.
    pub fn event(&mut self, machine: usize, kind: Kind, numbers: [u64; 3]) {
        self.trace.event(self.now, machine, kind, numbers);
    }

    /// Adds an explanation to the trace.
    pub fn explain(&mut self, machine: usize, words: impl FnOnce() -> String) {
        self.trace.explain(self.now, machine, words);
    }

    /// A new number, larger than all earlier ones.
    pub fn number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Schedules `event` for time `at`, after earlier events for the same time.
    pub fn schedule(&mut self, at: u64, event: Event) -> (u64, u64) {
        let key = (at.max(self.now), self.number());
        self.events.insert(key, event);
        key
    }

    /// A random duration from `low` to `high`.
    pub fn duration(&mut self, (low, high): (Duration, Duration)) -> u64 {
        self.rng.between(low.as_nanos() as u64, high.as_nanos() as u64)
    }

    pub fn wall_clock(&self, machine: usize) -> Timestamp {
        let skew = self.machines[machine].wall_clock_skew_ms;
        Timestamp(WALL_CLOCK_MS + (self.now / 1_000_000) as i64 + skew)
    }
}

/// What the thread-local refers to.
struct Shared {
    state: RefCell<State>,
    here: Cell<Here>,
}

thread_local! {
    static WORLD: RefCell<Option<Rc<Shared>>> = const { RefCell::new(None) };
}

/// Makes `state` this thread's world.
pub fn enter(state: State) {
    let here = Cell::new(Here { machine: HARNESS, incarnation: 0, shard: 0, shards: 1 });
    let shared = Rc::new(Shared { state: RefCell::new(state), here });
    WORLD.with_borrow_mut(|world| {
        assert!(world.is_none(), "one world a thread, at a time");
        *world = Some(shared);
    });
}

/// Ends this thread's world.
pub fn leave() {
    let shared = WORLD.with_borrow_mut(Option::take);
    clear_ready();
    drop(shared); // Only wakers and bytes are left. The tasks were dropped before.
}

/// Whether this thread is inside a world. The crate's functions then act in it, and not on the kernel.
pub fn is_active() -> bool {
    WORLD.try_with(|world| world.borrow().is_some()).unwrap_or(false)
}

fn shared() -> Rc<Shared> {
    let shared = WORLD.with_borrow(Option::clone);
    shared.expect("inside of a simulated world")
}

/// Reads or changes the state. `f` must not run or drop code of tasks.
pub fn with<T>(f: impl FnOnce(&mut State) -> T) -> T {
    f(&mut shared().state.borrow_mut())
}

/// The machine, process and shard whose code is running.
pub fn here() -> Here {
    shared().here.get()
}

/// Runs `f` as code of `here`.
pub fn at<T>(here: Here, f: impl FnOnce() -> T) -> T {
    struct Back(Rc<Shared>, Here);
    impl Drop for Back {
        fn drop(&mut self) {
            self.0.here.set(self.1);
        }
    }
    let shared = shared();
    let before = shared.here.replace(here);
    let _back = Back(shared, before);
    f()
}

/// Whether the process `incarnation` of `machine` still exists, and the world too.
pub fn is_alive(machine: usize, incarnation: u64) -> bool {
    is_active() && with(|state| state.machines[machine].incarnation == incarnation)
}

/// The virtual clock.
pub fn now() -> Instant {
    Instant(with(|state| state.now))
}

/// How many files the process may have open.
pub fn open_files_max() -> Option<u64> {
    let machine = here().machine;
    with(|state| state.machines[machine].open_files_max)
}

/// The machine's wall clock.
pub fn wall_clock() -> Timestamp {
    let machine = here().machine;
    with(|state| state.wall_clock(machine))
}

/// Replaces what this shard has seen of the wall clock.
pub fn replace_clock_guard(guard: ClockGuard) -> ClockGuard {
    let at = here();
    with(|state| {
        state.machines[at.machine].clock_guards.insert(at.shard, guard).unwrap_or_default()
    })
}

/// Random bytes, from the seed.
pub fn fill_random(bytes: &mut [u8]) {
    with(|state| {
        for eight in bytes.chunks_mut(8) {
            let random = state.rng.bits().to_le_bytes();
            eight.copy_from_slice(&random[..eight.len()]);
        }
    });
}

/// This shard's index.
pub fn shard_index() -> usize {
    here().shard
}

/// How many shards this process has.
pub fn shard_count() -> usize {
    here().shards
}

/// Virtual time that this shard spent working.
pub fn busy_nanos() -> u64 {
    let here = here();
    with(|state| state.machines[here.machine].busy[here.shard])
}

/// How much of the machine's last pause came after `since`.
pub fn paused_since(since: Instant) -> Duration {
    let here = here();
    with(|state| {
        let machine = &state.machines[here.machine];
        Instant(machine.pause_end(here.shard)).since(since.max(Instant(machine.paused_at)))
    })
}
