//! Several futures in one task, without a runtime. Each poll of the task polls all of them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, Waker};

pub use futures_lite::future::or as race;

/// Runs the futures, at most `at_once` at a time. The results have the same order.
pub async fn join_all<T>(
    futures: impl IntoIterator<Item = impl Future<Output = T>>,
    at_once: usize,
) -> Vec<T> {
    let mut waiting = futures.into_iter().enumerate();
    let mut running = VecDeque::new();
    let mut results = Vec::new();
    poll_fn(|context| {
        let mut at = 0;
        loop {
            if at == running.len() {
                let next = if at < at_once { waiting.next() } else { None };
                let Some((index, future)) = next else { break };
                running.push_back((index, Box::pin(future)));
            }
            let (index, future) = &mut running[at];
            if let Poll::Ready(result) = future.as_mut().poll(context) {
                results.push((*index, result));
                running.remove(at);
            } else {
                at += 1;
            }
        }
        if running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Wakes the one task whose futures wait for a condition.
#[derive(Default)]
pub(crate) struct Signal(Cell<Option<Waker>>);

impl Signal {
    pub fn notify(&self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }

    /// Waits until the condition holds. Whoever changes its result must call [`Signal::notify`].
    pub async fn until(&self, condition: impl Fn() -> bool) {
        poll_fn(|context| {
            if condition() {
                return Poll::Ready(());
            }
            self.0.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

/// Futures that begin in the order in which they were added.
pub(crate) struct Tasks<'a> {
    futures: RefCell<VecDeque<Pin<Box<dyn Future<Output = ()> + 'a>>>>,
    at_once: usize,
    added: Signal,
}

impl<'a> Tasks<'a> {
    pub fn new(at_once: usize) -> Self {
        Self { futures: RefCell::default(), at_once, added: Signal::default() }
    }

    /// Adds a future. The futures of this set must not call it.
    pub fn push(&self, future: impl Future<Output = ()> + 'a) {
        self.futures.borrow_mut().push_back(Box::pin(future));
        self.added.notify();
    }

    /// Whether a further future would have to wait. The futures of this set must not call it.
    pub fn is_full(&self) -> bool {
        self.futures.borrow().len() >= self.at_once
    }

    /// Runs all futures, also those that are added later. It never returns.
    pub async fn run<T>(&self) -> T {
        poll_fn(|context| {
            self.added.0.set(Some(context.waker().clone()));
            let mut futures = self.futures.borrow_mut();
            let mut at = 0;
            while at < futures.len().min(self.at_once) {
                if futures[at].as_mut().poll(context).is_ready() {
                    futures.remove(at);
                } else {
                    at += 1;
                }
            }
            Poll::Pending
        })
        .await
    }
}
