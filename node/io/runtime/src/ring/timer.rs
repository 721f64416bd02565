//! Timers: a sorted list that the shard's loop checks before and after it sleeps.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flowstone_types::Instant;

use super::shard::{Shard, now, shard, turn_began};

/// Only a timer that is due within this time can have expired in the current turn. Others need no read of the clock.
const NEAR: Duration = Duration::from_millis(100);

/// The timers of a shard, soonest first. The number distinguishes timers for the same time.
#[derive(Default)]
pub(super) struct Timers {
    waiting: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next: std::cell::Cell<u64>,
}

impl Timers {
    /// When the next timer is due.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.waiting.borrow().first_key_value().map(|((at, _), _)| *at)
    }

    /// Wakes the tasks whose timers are due.
    pub(super) fn fire(&self, now: Instant) {
        loop {
            let mut waiting = self.waiting.borrow_mut();
            let Some(first) = waiting.first_entry().filter(|entry| entry.key().0 <= now) else {
                return;
            };
            let waker = first.remove();
            drop(waiting);
            waker.wake();
        }
    }
}

/// Returns at `at`.
pub(crate) fn sleep_until(at: Instant) -> impl Future<Output = ()> {
    Sleep { at, armed: None }
}

struct Sleep {
    at: Instant,
    armed: Option<(&'static Shard, u64)>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some((shard, number)) = self.armed else {
            if self.at <= turn_began().after(NEAR) && self.at <= now() {
                return Poll::Ready(());
            }
            let timers = &shard().timers;
            let number = timers.next.replace(timers.next.get() + 1);
            timers.waiting.borrow_mut().insert((self.at, number), context.waker().clone());
            self.armed = Some((shard(), number));
            return Poll::Pending;
        };
        match shard.timers.waiting.borrow_mut().get_mut(&(self.at, number)) {
            Some(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            // The timer has fired.
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some((shard, number)) = self.armed {
            shard.timers.waiting.borrow_mut().remove(&(self.at, number));
        }
    }
}
