//! The thread that has the policy.

use crate::files::Listing;
use crate::policy::{Policy, PolicyError};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};
use tracing::{error, info};

/// How often the files are compared with those that were read.
const LOOK: Duration = Duration::from_secs(1);
/// The interpreter and the parser are recursive, up to limits of their own.
const STACK_BYTES: usize = 32 << 20;

type Job = (String, Box<dyn FnOnce(Result<bool, PolicyError>) + Send>);

/// Evaluates one policy, one input after the other. Clones are the same one. The thread ends with the last of them.
#[derive(Clone)]
pub struct Evaluator {
    jobs: Sender<Job>,
    version: Arc<AtomicU64>,
}

/// What the thread has.
struct Worker {
    path: PathBuf,
    rule: String,
    limit: Duration,
    version: Arc<AtomicU64>,
    /// The files at the last look.
    seen: Result<Listing, PolicyError>,
}

impl Evaluator {
    /// Reads the policy in a file or a directory, and waits for that. `rule` decides, in `limit` at most.
    pub fn start(path: PathBuf, rule: String, limit: Duration) -> Result<Self, PolicyError> {
        let (jobs, waiting) = mpsc::channel();
        let (tell, told) = mpsc::channel();
        let version = Arc::<AtomicU64>::default();
        let seen = Listing::of(&path);
        let worker = Worker { path, rule, limit, version: Arc::clone(&version), seen };
        let run = move || match worker.read() {
            Ok(policy) => {
                drop(tell.send(Ok(())));
                worker.serve(policy, &waiting);
            }
            Err(why) => drop(tell.send(Err(why))),
        };
        let thread = thread::Builder::new().name("policy".into()).stack_size(STACK_BYTES);
        thread.spawn(run).map_err(|why| PolicyError::Failed(format!("no thread: {why}")))?;
        told.recv().expect("the thread tells")?;
        Ok(Self { jobs, version })
    }

    /// Grows each time that changed files come into force.
    pub fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    /// Evaluates the rule for `input`, which is JSON. The thread calls `done`. The caller limits how many inputs wait.
    pub fn evaluate(
        &self,
        input: String,
        done: impl FnOnce(Result<bool, PolicyError>) + Send + 'static,
    ) {
        assert!(self.jobs.send((input, Box::new(done))).is_ok(), "the thread outlives its users");
    }
}

impl Worker {
    fn read(&self) -> Result<Policy, PolicyError> {
        Policy::new(self.seen.as_ref().map_err(Clone::clone)?.read()?, &self.rule, self.limit)
    }

    fn serve(mut self, mut policy: Policy, jobs: &Receiver<Job>) {
        let mut looked = Instant::now();
        let mut is_changing = false;
        loop {
            match jobs.recv_timeout(LOOK) {
                Ok((input, done)) => done(policy.allows(&input)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if looked.elapsed() < LOOK {
                continue;
            }
            looked = Instant::now();
            // Files are read once they are the same at two looks: a half-written policy may lack its denials.
            let listing = Listing::of(&self.path);
            if listing != self.seen {
                self.seen = listing;
                is_changing = true;
            } else if std::mem::take(&mut is_changing) {
                match self.read() {
                    Ok(new) => {
                        policy = new;
                        self.version.fetch_add(1, Relaxed);
                        info!(path = %self.path.display(), "loaded the changed policy");
                    }
                    Err(why) => {
                        error!("the changed policy cannot be used; keeping the old policy: {why}");
                    }
                }
            }
        }
    }
}
