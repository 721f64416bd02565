//! The tasks of a shard, and the queue of those that can run.
//!
//! Invariants: tasks run in the order in which they were woken. A task is dropped only when it has returned. A waker is a
//! number and owns nothing, so it costs nothing to clone and may outlive its task. It works only on its shard's thread.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::ptr;
use std::task::{Context, RawWaker, RawWakerVTable, Waker};

use slab::Slab;

use super::shard::current;

type Work = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct Executor {
    shard: u16,
    tasks: RefCell<Slab<Task>>,
    /// Each task is in it at most once.
    runnable: RefCell<VecDeque<usize>>,
    spawned: Cell<u16>,
    has_stopped: Cell<bool>,
}

struct Task {
    /// `None` while it runs.
    work: Option<Work>,
    /// Tells it from earlier tasks in its slot. If two are equal, an old waker causes a needless poll.
    generation: u16,
    is_woken: bool,
}

impl Executor {
    pub(super) fn new(shard: usize) -> Self {
        let (tasks, runnable, spawned, has_stopped) = Default::default();
        Self { shard: shard as u16, tasks, runnable, spawned, has_stopped }
    }

    pub(super) fn spawn(&self, work: Work) {
        let generation = self.spawned.replace(self.spawned.get().wrapping_add(1));
        let task = Task { work: Some(work), generation, is_woken: true };
        self.runnable.borrow_mut().push_back(self.tasks.borrow_mut().insert(task));
    }

    /// Runs each task once that can run now. Tasks that these wake wait for the next round.
    pub(super) fn run_round(&self) {
        let count = self.runnable.borrow().len();
        for _ in 0..count {
            if self.has_stopped() {
                return;
            }
            // A task that has called `block_on` has run the others meanwhile.
            let Some(slot) = self.runnable.borrow_mut().pop_front() else { return };
            self.run(slot);
        }
    }

    /// Whether all tasks wait.
    pub(super) fn is_idle(&self) -> bool {
        self.runnable.borrow().is_empty()
    }

    /// No task runs after the current one.
    pub(super) fn stop(&self) {
        self.has_stopped.set(true);
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }

    fn run(&self, slot: usize) {
        let (mut work, generation) = {
            let task = &mut self.tasks.borrow_mut()[slot];
            task.is_woken = false;
            (task.work.take().expect("tasks do not run within each other"), task.generation)
        };
        let id = (slot << 32) | (usize::from(generation) << 16) | usize::from(self.shard);
        // SAFETY: the functions of the table never follow the pointer, and touch only the state of the calling thread.
        let waker = unsafe { Waker::new(ptr::without_provenance(id), &WAKER) };
        if work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            self.tasks.borrow_mut().remove(slot);
            return;
        }
        let task = &mut self.tasks.borrow_mut()[slot];
        task.work = Some(work);
        // A task that yields goes behind all tasks that it has woken.
        if task.is_woken {
            self.runnable.borrow_mut().push_back(slot);
        }
    }

    fn wake(&self, id: usize) {
        let slot = id >> 32;
        let generation = (id >> 16) as u16;
        let shard = id as u16;
        assert_eq!(shard, self.shard, "a waker stays on its shard");
        if let Some(task) = self.tasks.borrow_mut().get_mut(slot)
            && task.generation == generation
            && !std::mem::replace(&mut task.is_woken, true)
            && task.work.is_some()
        {
            self.runnable.borrow_mut().push_back(slot);
        }
    }
}

static WAKER: RawWakerVTable = RawWakerVTable::new(clone_waker, wake, wake, drop);

fn clone_waker(id: *const ()) -> RawWaker {
    RawWaker::new(id, &WAKER)
}

fn wake(id: *const ()) {
    // There is none while the thread of a shard ends.
    if let Some(shard) = current() {
        shard.executor.wake(id.addr());
    }
}
