//! Timers: a heap that the shard's loop checks before and after it sleeps.
//!
//! Most timers are the timeouts of requests. They are due later than most others, and are dropped long before that. So they enter
//! and leave the heap at its end.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use flowstone_types::Instant;
use slab::Slab;

use super::shard::{Shard, shard, turn_began};

/// The timers of a shard.
#[derive(Default)]
pub(super) struct Timers(RefCell<Heap>);

impl Timers {
    /// When the next timer is due.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.0.borrow().order.first().map(|due| due.at)
    }

    /// Wakes the tasks whose timers are due.
    pub(super) fn fire(&self, now: Instant) {
        loop {
            let Some(waker) = self.0.borrow_mut().pop_due(now) else { return };
            waker.wake();
        }
    }
}

/// A binary heap from which any timer can be removed.
#[derive(Default)]
struct Heap {
    /// The timers that wait. None is less than the one at `(position - 1) / 2`.
    order: Vec<Due>,
    /// Each is kept until its [`Sleep`] is dropped.
    timers: Slab<Timer>,
    count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    at: Instant,
    /// Timers for the same time fire in the order in which they were added.
    number: u64,
    key: usize,
}

struct Timer {
    /// `None` once it has fired.
    waker: Option<Waker>,
    /// Where it is in the heap until then.
    position: usize,
}

impl Heap {
    /// Returns the key of the new timer.
    fn add(&mut self, at: Instant, waker: Waker) -> usize {
        let position = self.order.len();
        let key = self.timers.insert(Timer { waker: Some(waker), position });
        self.count += 1;
        self.order.push(Due { at, number: self.count, key });
        self.restore_order(position);
        key
    }

    /// Fires the first timer, if it is due.
    fn pop_due(&mut self, now: Instant) -> Option<Waker> {
        let key = self.order.first().filter(|due| due.at <= now)?.key;
        self.take_out(0);
        self.timers[key].waker.take()
    }

    fn remove(&mut self, key: usize) {
        let Timer { waker, position } = self.timers.remove(key);
        if waker.is_some() {
            self.take_out(position);
        }
    }

    fn take_out(&mut self, position: usize) {
        self.order.swap_remove(position);
        if position < self.order.len() {
            self.restore_order(position);
        }
    }

    /// Moves the timer at `position` up or down to where it belongs.
    fn restore_order(&mut self, mut position: usize) {
        let due = self.order[position];
        while position > 0 && due < self.order[(position - 1) / 2] {
            let parent = (position - 1) / 2;
            self.put(self.order[parent], position);
            position = parent;
        }
        while let Some(child) = self.first_child(position)
            && self.order[child] < due
        {
            self.put(self.order[child], position);
            position = child;
        }
        self.put(due, position);
    }

    /// The position of the child that is due first.
    fn first_child(&self, position: usize) -> Option<usize> {
        let left = 2 * position + 1;
        let of_left = self.order.get(left)?;
        Some(left + usize::from(self.order.get(left + 1).is_some_and(|right| right < of_left)))
    }

    fn put(&mut self, due: Due, position: usize) {
        self.order[position] = due;
        self.timers[due.key].position = position;
    }
}

/// Returns at `at`.
pub(crate) fn sleep_until(at: Instant) -> impl Future<Output = ()> {
    Sleep { at, armed: None }
}

struct Sleep {
    at: Instant,
    /// The key of its timer.
    armed: Option<(&'static Shard, usize)>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some((shard, key)) = self.armed else {
            // A time within this turn waits for the next one. Otherwise a loop that sleeps until
            // `turn_began` has reached that time would never let the turn end.
            if self.at <= turn_began() {
                return Poll::Ready(());
            }
            let key = shard().timers.0.borrow_mut().add(self.at, context.waker().clone());
            self.armed = Some((shard(), key));
            return Poll::Pending;
        };
        match &mut shard.timers.0.borrow_mut().timers[key].waker {
            Some(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some((shard, key)) = self.armed {
            shard.timers.0.borrow_mut().remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn timers_fire_in_the_order_of_a_sorted_list() {
        let mut state = 1_u64;
        let mut below = |limit: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % limit
        };
        let mut heap = Heap::default();
        let mut waiting = BTreeMap::new();
        let mut all = Vec::new();
        for step in 0..20_000 {
            let now = Instant(step / 10);
            match below(5) {
                0 | 1 => {
                    let at = Instant(now.0 + below(100));
                    let key = heap.add(at, Waker::noop().clone());
                    waiting.insert((at, step), key);
                    all.push(((at, step), key));
                }
                2 if !all.is_empty() => {
                    // One of the newest. It may have fired.
                    let back = below(all.len().min(300) as u64) as usize;
                    let (rank, key) = all.remove(all.len() - 1 - back);
                    assert_eq!(heap.timers[key].waker.is_some(), waiting.remove(&rank).is_some());
                    heap.remove(key);
                }
                _ => {
                    let due = waiting.first_entry().filter(|first| first.key().0 <= now);
                    assert_eq!(heap.pop_due(now).is_some(), due.is_some());
                    assert!(due.is_none_or(|due| heap.timers[due.remove()].waker.is_none()));
                }
            }
            assert_eq!(heap.order.first().map(|due| due.key), waiting.values().next().copied());
            assert_eq!((heap.order.len(), heap.timers.len()), (waiting.len(), all.len()));
        }
    }
}
