//! Makes the tasks of all shards wait for a log directory's drive, as `flowstone_log::scheduling` decides.
//!
//! A commit takes no lock here. It only tells its bytes.

use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::scheduling::{Class, Commits, Scheduler, Ticket};
use flowstone_runtime::{File, Mailer, deadline, mailbox, now};

use crate::dir::lock;

/// For this long after a commit, another one is expected.
const COMMITS_EXPECTED_FOR: Duration = Duration::from_millis(200);
/// A request counts as in flight for at most this long. One that hangs, as on a bad sector, must not stop those of other logs.
const TURN_MAX: Duration = Duration::from_millis(500);

/// The drive of one log directory.
#[derive(Default)]
pub(crate) struct Drive {
    scheduler: Mutex<Scheduler<Mailer<()>>>,
    commit_bytes: AtomicUsize,
    /// Until when commits are expected, on the monotonic clock.
    commits_until: AtomicU64,
    reads: AtomicU64,
}

/// A request counts as in flight until this is dropped.
#[must_use]
pub(crate) struct Turn<'a>(&'a Drive, Ticket);

/// The same for a group commit of so many bytes.
#[must_use]
pub(crate) struct Committing<'a>(&'a Drive, usize);

impl Drive {
    pub fn commit(&self, bytes: usize) -> Committing<'_> {
        self.commit_bytes.fetch_add(bytes, Relaxed);
        Committing(self, bytes)
    }

    /// Waits until a request of `bytes` may begin. Cancel-safe. With the turn, a task must not wait for another of its class.
    pub async fn turn(&self, class: Class, bytes: usize) -> Turn<'_> {
        let mut admission = None;
        let wait = || {
            let (mailer, mailbox) = mailbox(1);
            admission = Some(mailbox);
            mailer
        };
        let turn = Turn(self, lock(&self.scheduler).ask(class, bytes, self.commits(), wait));
        if let Some(mut admission) = admission {
            admission.recv().await;
        }
        turn
    }

    /// The size of a request of background work now: whole pages.
    pub fn step_bytes(&self) -> usize {
        self.commits().step_bytes()
    }

    /// Writes whole pages as background work.
    pub async fn write_in_steps(
        &self,
        file: &File,
        mut pages: Bytes,
        mut at: u64,
    ) -> std::io::Result<()> {
        while !pages.is_empty() {
            let bytes = pages.len().min(self.step_bytes());
            let turn = self.turn(Class::Background, bytes).await;
            turn.run(file.write_at(vec![pages.split_to(bytes)], at)).await?;
            at += bytes as u64;
        }
        Ok(())
    }

    /// How many reads of records have ended.
    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    pub fn count_read(&self) {
        self.reads.fetch_add(1, Relaxed);
    }

    fn commits(&self) -> Commits {
        match self.commit_bytes.load(Relaxed) {
            0 if now().0 >= self.commits_until.load(Relaxed) => Commits::Idle,
            bytes => Commits::Active(bytes),
        }
    }
}

impl Turn<'_> {
    /// Performs the request. The turn ends with it, or after [`TURN_MAX`].
    pub async fn run<T>(self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        if let Some(result) = deadline(now().after(TURN_MAX), request.as_mut()).await {
            return result;
        }
        drop(self);
        request.await
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let drive = self.0;
        lock(&drive.scheduler).end(&self.1);
        let admit = || lock(&drive.scheduler).admit(drive.commits());
        while let Some(waiter) = admit() {
            waiter.send(()).expect("a request is admitted once");
        }
    }
}

impl Drop for Committing<'_> {
    fn drop(&mut self) {
        self.0.commits_until.store(now().after(COMMITS_EXPECTED_FOR).0, Relaxed);
        self.0.commit_bytes.fetch_sub(self.1, Relaxed);
    }
}
