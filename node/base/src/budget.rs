//! Limits how many bytes may be in use at once: back-pressure by memory.
//!
//! Separate because requests, responses and the other uses all wait by the same rule: first
//! come, first served.

use flowstone_runtime::local::{Sender, oneshot};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;

/// A count of bytes in use, a limit, and the callers that wait for bytes, in order of arrival.
pub struct Budget {
    limit: Cell<u64>,
    used: Cell<u64>,
    waiting: RefCell<VecDeque<Waiting>>,
    /// The bytes that those callers wait for.
    awaited: Cell<u64>,
    /// Whether one [`Growing`] is over the limit.
    is_overdrawn: Cell<bool>,
    /// Is woken when the next caller has to wait.
    watcher: Cell<Option<Waker>>,
}

struct Waiting {
    wants: Wants,
    turn: Sender<Grant>,
}

#[derive(Clone, Copy)]
enum Wants {
    /// This many bytes at once.
    Whole(u64),
    /// This many in addition to what the caller holds.
    More(u64),
}

impl Wants {
    const fn bytes(self) -> u64 {
        let (Self::Whole(bytes) | Self::More(bytes)) = self;
        bytes
    }
}

/// Ends the wait of a caller that gives up. Those behind it may fit.
struct GivingUp<'a>(&'a Rc<Budget>, Wants);

impl Drop for GivingUp<'_> {
    fn drop(&mut self) {
        let Self(budget, wants) = *self;
        let at = budget.waiting.borrow().iter().position(|it| it.turn.is_closed());
        if let Some(at) = at {
            budget.waiting.borrow_mut().remove(at);
            budget.awaited.update(|bytes| bytes - wants.bytes());
            budget.serve();
        }
    }
}

/// What a waiting caller gets when its turn comes.
struct Grant {
    held: Held,
    overdraft: Option<Overdraft>,
}

impl Budget {
    /// A budget of `limit` bytes.
    pub fn new(limit: u64) -> Rc<Self> {
        Rc::new(Self {
            limit: Cell::new(limit),
            used: Cell::new(0),
            waiting: RefCell::default(),
            awaited: Cell::new(0),
            is_overdrawn: Cell::new(false),
            watcher: Cell::new(None),
        })
    }

    /// Bytes in use now.
    pub fn used(&self) -> u64 {
        self.used.get()
    }

    /// Bytes that are neither in use nor waited for.
    #[inline]
    pub fn free(&self) -> u64 {
        if self.is_awaited() { 0 } else { self.limit().saturating_sub(self.used.get()) }
    }

    /// The limit.
    #[inline]
    pub fn limit(&self) -> u64 {
        self.limit.get()
    }

    /// Changes the limit. Bytes that are in use above it stay until they are returned.
    pub fn set_limit(self: &Rc<Self>, limit: u64) {
        if limit > self.limit.replace(limit) {
            self.serve();
        }
    }

    /// Bytes that would be free if all callers that wait were served. It is negative if they do not fit.
    pub fn headroom(&self) -> i64 {
        self.limit() as i64 - (self.used.get() + self.awaited.get()) as i64
    }

    /// Whether a caller waits for bytes to be returned.
    #[inline]
    pub fn is_awaited(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Wakes `watcher` when the next caller has to wait. It replaces an earlier watcher.
    pub fn wake_when_awaited(&self, watcher: &Waker) {
        self.watcher.set(Some(watcher.clone()));
    }

    /// Takes `bytes` once it is the caller's turn and they fit. A request for more than half of the limit needs
    /// only half of it to be free. Otherwise it would wait for an empty budget, which never comes while others
    /// hold a little.
    pub async fn take(self: &Rc<Self>, bytes: u64) -> Held {
        if !self.is_awaited() && self.has_room(Wants::Whole(bytes)) {
            return self.hold(bytes);
        }
        self.turn(Wants::Whole(bytes)).await.held
    }

    fn has_room(&self, wants: Wants) -> bool {
        let needed = match wants {
            Wants::Whole(bytes) => bytes.min(self.limit() / 2),
            Wants::More(bytes) => bytes,
        };
        self.used.get() + needed <= self.limit()
    }

    /// Takes `bytes` at once, even above the limit.
    pub fn hold(self: &Rc<Self>, bytes: u64) -> Held {
        self.used.set(self.used.get() + bytes);
        Held { budget: Rc::clone(self), bytes }
    }

    async fn turn(self: &Rc<Self>, wants: Wants) -> Grant {
        let (turn, coming) = oneshot();
        self.waiting.borrow_mut().push_back(Waiting { wants, turn });
        self.awaited.update(|bytes| bytes + wants.bytes());
        self.serve();
        self.watcher.take().into_iter().for_each(Waker::wake);
        let giving_up = GivingUp(self, wants);
        let grant = coming.await.expect("a budget outlives its callers");
        std::mem::forget(giving_up);
        grant
    }

    /// Serves the callers in front, as far as there is room.
    fn serve(self: &Rc<Self>) {
        while let Some((Waiting { wants, turn }, is_overdraft)) = self.next() {
            let bytes = wants.bytes();
            self.awaited.update(|all| all - bytes);
            let overdraft = is_overdraft.then(|| Overdraft::new(self));
            let sent = turn.send(Grant { held: self.hold(bytes), overdraft });
            assert!(sent.is_ok(), "a caller that gives up leaves the queue");
        }
    }

    /// The caller whose turn it is, and whether it goes over the limit.
    fn next(&self) -> Option<(Waiting, bool)> {
        let mut waiting = self.waiting.borrow_mut();
        let wants = waiting.front()?.wants;
        let has_room = self.has_room(wants);
        let may_overdraw = matches!(wants, Wants::More(_)) && !self.is_overdrawn.get();
        (has_room || may_overdraw).then(|| waiting.pop_front()).flatten().map(|it| (it, !has_room))
    }
}

/// Bytes taken from a budget. They are returned when this is dropped.
pub struct Held {
    budget: Rc<Budget>,
    bytes: u64,
}

impl Held {
    /// Holds no bytes of `budget` yet.
    pub fn none(budget: &Rc<Budget>) -> Self {
        budget.hold(0)
    }

    /// The budget that the bytes belong to.
    pub fn budget(&self) -> &Rc<Budget> {
        &self.budget
    }

    /// The number of bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets the number of bytes, even above the limit.
    pub fn set(&mut self, bytes: u64) {
        let budget = &self.budget;
        budget.used.set(budget.used.get() - self.bytes + bytes);
        let is_less = bytes < self.bytes;
        self.bytes = bytes;
        if is_less && budget.is_awaited() {
            budget.serve();
        }
    }

    /// Takes over the bytes of `other`, which belong to the same budget.
    pub fn join(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The right to be over the limit. Only one caller has it at a time.
struct Overdraft(Rc<Budget>);

impl Overdraft {
    fn new(budget: &Rc<Budget>) -> Self {
        budget.is_overdrawn.set(true);
        Self(Rc::clone(budget))
    }
}

impl Drop for Overdraft {
    fn drop(&mut self) {
        self.0.is_overdrawn.set(false);
        self.0.serve();
    }
}

/// Bytes taken from one budget piece by piece. They are returned when this is dropped.
///
/// Several callers that grow at once could fill the budget and then all wait for each other. So one at a time
/// may go over the limit: it gets all that it needs, and returns it later.
pub struct Growing {
    held: Held,
    overdraft: Option<Overdraft>,
}

impl Growing {
    /// Holds no bytes yet.
    pub fn new(budget: &Rc<Budget>) -> Self {
        Self { held: Held::none(budget), overdraft: None }
    }

    /// The budget that the bytes belong to.
    pub fn budget(&self) -> &Rc<Budget> {
        self.held.budget()
    }

    /// Takes more until it holds `bytes` in all. Waits until they are available.
    pub async fn grow(&mut self, bytes: u64) {
        let budget = Rc::clone(&self.held.budget);
        let more = Wants::More(bytes - self.held.bytes);
        let is_free = !budget.is_awaited() && budget.has_room(more);
        if self.overdraft.is_none() && !is_free {
            let Grant { held, overdraft } = budget.turn(more).await;
            self.overdraft = overdraft;
            self.held.join(held);
            return;
        }
        self.held.set(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn taken(budget: &Rc<Budget>, bytes: u64) -> Held {
        let Poll::Ready(held) = poll(pin!(budget.take(bytes))) else { panic!("has to wait") };
        held
    }

    #[test]
    fn over_the_limit_others_wait_until_bytes_come_back() {
        let budget = Budget::new(10);
        let alone = taken(&budget, 25);
        let mut next = pin!(budget.take(1));
        assert!(poll(next.as_mut()).is_pending());
        drop(alone);
        assert!(poll(next).is_ready());
        assert_eq!(budget.used(), 0);
    }

    /// Consumers that wait hold a little, and one comes as another goes.
    #[test]
    fn one_larger_than_the_limit_gets_its_turn_though_others_never_stop() {
        let budget = Budget::new(10);
        let mut others = [taken(&budget, 3), taken(&budget, 3)];
        let mut large = pin!(budget.take(25));
        for turn in 0..10 {
            if poll(large.as_mut()).is_ready() {
                return;
            }
            let mut next = pin!(budget.take(3));
            if let Poll::Ready(next) = poll(next.as_mut()) {
                others[turn % 2] = next;
            } else {
                others[turn % 2].set(0);
            }
            assert!(budget.used() > 0);
        }
        panic!("never served");
    }

    #[test]
    fn who_came_first_is_served_first() {
        let budget = Budget::new(10);
        let all = taken(&budget, 10);
        let mut first = pin!(budget.take(5));
        let mut second = pin!(budget.take(1));
        assert!(poll(first.as_mut()).is_pending() && poll(second.as_mut()).is_pending());
        let mut all = all;
        all.set(7);
        assert!(poll(second.as_mut()).is_pending(), "it would fit, and came later");
        all.set(5);
        let (Poll::Ready(_first), Poll::Pending) = (poll(first), poll(second.as_mut())) else {
            panic!("five fit, six do not");
        };
        drop(all);
        assert!(poll(second).is_ready());
    }

    /// Or a client would be closed for the memory that it holds, though nobody needs it.
    #[test]
    fn who_gave_up_waits_no_more() {
        let budget = Budget::new(10);
        let _all = taken(&budget, 10);
        assert!(poll(pin!(budget.take(1))).is_pending());
        assert!(!budget.is_awaited());
    }

    #[test]
    fn who_gave_up_is_passed_over() {
        let budget = Budget::new(10);
        let all = taken(&budget, 10);
        let mut last = pin!(budget.take(1));
        {
            let mut gone = pin!(budget.take(9));
            assert!(poll(gone.as_mut()).is_pending());
            assert!(poll(last.as_mut()).is_pending());
        }
        drop(all);
        assert!(poll(last).is_ready());
        assert_eq!((budget.used(), budget.is_awaited()), (0, false));
    }

    #[test]
    fn a_cancelled_wait_lets_the_next_caller_in() {
        let budget = Budget::new(10);
        let _most = taken(&budget, 8);
        let mut large = Box::pin(budget.take(5));
        let mut small = pin!(budget.take(1));
        assert!(poll(large.as_mut()).is_pending() && poll(small.as_mut()).is_pending());
        drop(large);
        assert!(poll(small).is_ready());
        assert_eq!(budget.headroom(), 2);
    }

    #[test]
    fn a_higher_limit_ends_a_wait() {
        let budget = Budget::new(10);
        let _all = taken(&budget, 10);
        let mut next = pin!(budget.take(5));
        assert!(poll(next.as_mut()).is_pending());
        budget.set_limit(15);
        assert!(poll(next).is_ready());
    }

    /// Three requests of which each has a part, and for which together there is no room.
    #[test]
    fn of_those_that_grow_one_gets_whole() {
        let budget = Budget::new(10);
        let mut all = [(); 3].map(|()| Growing::new(&budget));
        for growing in &mut all {
            assert!(poll(pin!(growing.grow(3))).is_ready());
        }
        let [mut first, mut second, third] = all;
        assert!(poll(pin!(first.grow(12))).is_ready(), "the first may go over the limit");
        assert_eq!(budget.used(), 18);
        let mut waiting = pin!(second.grow(12));
        assert!(poll(waiting.as_mut()).is_pending(), "the second has to wait for it");
        drop(third);
        assert!(poll(waiting.as_mut()).is_pending());
        drop(first);
        assert!(poll(waiting).is_ready());
        assert_eq!(budget.used(), 12);
    }
}
