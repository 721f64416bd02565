//! Makes the tasks of all shards wait for a log directory's drive, as `flowstone_log::scheduling` and `flowstone_log::pacing` decide.
//!
//! A commit waits for no lock here. It only reports its bytes and its time.

use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::pacing::{Pacer, Work};
use flowstone_log::routing::Router;
use flowstone_log::scheduling::{
    COMMITS_EXPECTED_FOR, Class, Commits, REQUEST_BYTES_MIN, Scheduler, Ticket,
};
use flowstone_runtime::{
    File, Mailer, deadline, fs, mailbox, now, sleep_until, turn_began, watch_stalls,
};
use flowstone_types::Instant;

use crate::dir::{LogDir, lock};

/// A request counts as in flight for at most this long. A request that hangs, for example on a bad
/// sector, must not stop the requests of other logs.
const TURN_MAX: Duration = Duration::from_millis(500);
/// Requests in flight can extend a pause. A task waits for at most this many pauses, so that other
/// tasks cannot starve it.
const PAUSES_MAX: usize = 2;

/// The drive of one log directory. Each commit of each shard writes here, so it has cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Drive {
    /// Chooses between the journals and the segments, for all shards.
    pub router: Mutex<Router>,
    scheduler: Mutex<Scheduler<Mailer<()>>>,
    pacer: Mutex<Pacer>,
    commit_bytes: AtomicUsize,
    /// The pacer's last decision, for tasks that do not hold its lock.
    extra_read_bytes: AtomicUsize,
    /// Until when commits are expected, on the monotonic clock.
    commits_until: AtomicU64,
}

/// A request counts as in flight until this is dropped.
#[must_use]
pub(crate) struct Turn<'a> {
    drive: &'a Drive,
    ticket: Ticket,
    class: Class,
    bytes: usize,
}

/// A group commit counts as in flight until this is dropped.
#[must_use]
pub(crate) struct Committing<'a> {
    drive: &'a Drive,
    bytes: usize,
    began: Instant,
}

impl Drive {
    pub fn commit(&self, bytes: usize) -> Committing<'_> {
        watch_stalls();
        self.commit_bytes.fetch_add(bytes, Relaxed);
        Committing { drive: self, bytes, began: turn_began() }
    }

    /// Waits until a request of `bytes` may begin. Cancel-safe. A task that holds a turn must not
    /// wait for another turn of the same class.
    pub async fn turn(&self, class: Class, bytes: usize) -> Turn<'_> {
        if class == Class::Fetch {
            watch_stalls();
        }
        let mut admission = None;
        let wait = || {
            let (mailer, mailbox) = mailbox(1);
            admission = Some(mailbox);
            mailer
        };
        let ticket = lock(&self.scheduler).ask(class, bytes, self.commits(), wait);
        let turn = Turn { drive: self, ticket, class, bytes };
        if let Some(mut admission) = admission {
            if class.work() == Some(Work::Read) {
                lock(&self.pacer).read_has_waited();
            }
            admission.recv().await;
        }
        for _ in 0..PAUSES_MAX {
            let until = class.work().map(|work| lock(&self.pacer).paused_until(work));
            let Some(until) = until.filter(|until| *until > turn_began()) else { break };
            sleep_until(until).await;
        }
        turn
    }

    /// Notes the end of a request, and returns the pause before the next one. Any thread may call it.
    fn worked(&self, work: Work, bytes: usize, took: Duration) -> Duration {
        if self.commits() == Commits::Idle {
            return Duration::ZERO;
        }
        let mut pacer = lock(&self.pacer);
        let now = now();
        pacer.worked(work, bytes.max(REQUEST_BYTES_MIN), now.before(took), now);
        pacer.paused_until(work).since(now)
    }

    /// The current size of a request of background work, in whole pages.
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

    fn commits(&self) -> Commits {
        match self.commit_bytes.load(Relaxed) {
            0 if now().0 >= self.commits_until.load(Relaxed) => Commits::Idle,
            bytes => {
                Commits::Active { bytes, extra_read_bytes: self.extra_read_bytes.load(Relaxed) }
            }
        }
    }
}

impl LogDir {
    /// The pauses of a removal in this directory.
    pub(crate) fn deletion_pause(&self) -> Box<fs::Pause> {
        let dir = self.clone();
        Box::new(move |bytes, took| dir.drive().worked(Work::Deletion, bytes, took))
    }
}

impl Turn<'_> {
    /// Performs the request. The turn ends with it, or after [`TURN_MAX`].
    pub async fn run<T>(self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        let began = now();
        if let Some(result) = deadline(began.after(TURN_MAX), request.as_mut()).await {
            if let Some(work) = self.class.work() {
                self.drive.worked(work, self.bytes, now().since(began));
            }
            return result;
        }
        drop(self);
        request.await
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let drive = self.drive;
        lock(&drive.scheduler).end(&self.ticket);
        let admit = || lock(&drive.scheduler).admit(drive.commits());
        while let Some(waiter) = admit() {
            waiter.send(()).expect("a request is admitted once");
        }
    }
}

impl Drop for Committing<'_> {
    fn drop(&mut self) {
        let drive = self.drive;
        let now = turn_began();
        drive.commits_until.store(now.after(COMMITS_EXPECTED_FOR).0, Relaxed);
        drive.commit_bytes.fetch_sub(self.bytes, Relaxed);
        if let Ok(mut pacer) = drive.pacer.try_lock() {
            pacer.committed(self.bytes, self.began, now);
            drive.extra_read_bytes.store(pacer.extra_read_bytes(), Relaxed);
        }
    }
}
