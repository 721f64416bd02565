//! Performs the actions of a store on threads, because files and HTTP calls block.

use std::cell::Cell;
use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};

use flowstone_backup::{ACTIONS_AT_ONCE, Action, Outcome, Started, Store, StoreError};

use crate::client::Events;

/// A directory or a bucket.
pub trait BlockingStore: Send + Sync {
    fn perform(&self, name: &str, action: &Action) -> Result<Outcome, StoreError>;
}

type Job = Box<dyn FnOnce() + Send>;

/// Starts threads as they are needed, up to [`ACTIONS_AT_ONCE`]. The backup limits the actions that wait for one.
pub struct Workers {
    store: Arc<dyn BlockingStore>,
    jobs: mpsc::Sender<Job>,
    queue: Arc<Mutex<mpsc::Receiver<Job>>>,
    threads: Cell<usize>,
    unfinished: Arc<AtomicUsize>,
}

impl Workers {
    pub fn new(store: impl BlockingStore + 'static) -> Self {
        let (jobs, queue) = mpsc::channel();
        let (store, queue) = (Arc::new(store), Arc::new(Mutex::new(queue)));
        Self { store, jobs, queue, threads: Cell::new(0), unfinished: Arc::default() }
    }

    fn add_thread(&self) -> std::io::Result<()> {
        let queue = Arc::clone(&self.queue);
        let next = move || queue.lock().ok()?.recv().ok();
        std::thread::Builder::new()
            .spawn(move || std::iter::from_fn(next).for_each(|job| job()))?;
        self.threads.update(|count| count + 1);
        Ok(())
    }
}

impl Store for Workers {
    fn start(&self, name: &str, action: Action) -> Started {
        let needed = ACTIONS_AT_ONCE.min(self.unfinished.load(Ordering::Relaxed) + 1);
        if self.threads.get() < needed
            && let Err(why) = self.add_thread()
            && self.threads.get() == 0
        {
            return Box::pin(ready(Err(StoreError(format!("no thread can be started: {why}")))));
        }
        let (store, unfinished, name) =
            (Arc::clone(&self.store), Arc::clone(&self.unfinished), name.to_owned());
        unfinished.fetch_add(1, Ordering::Relaxed);
        let (job, outcome) = Events::of_thread().job(move || {
            let outcome = store.perform(&name, &action);
            unfinished.fetch_sub(1, Ordering::Relaxed);
            outcome
        });
        self.jobs.send(Box::new(job)).expect("this value holds the receiver");
        Box::pin(outcome)
    }
}
