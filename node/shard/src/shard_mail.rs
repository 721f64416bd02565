//! Mail between the shards of this node. They share nothing else.
//!
//! Work for another shard is sent there as a closure. Each shard always drains its own mailbox, in a task that
//! awaits nothing else. So waiting for room in a full mailbox cannot deadlock.

use flowstone_runtime::{Mailbox, Mailer, local, sleep};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

/// Work that runs on the shard that it is sent to.
pub type Job<S> = Box<dyn FnOnce(&Rc<S>) + Send>;

/// Maximum number of jobs that wait for one shard. This is enough for 16 other shards with 64
/// connections and 16 requests in flight on each. Beyond that the senders wait.
pub const MAILBOX_JOBS_MAX: usize = 16_384;

/// How long a sender waits before it tries a full mailbox again.
const FULL_MAILBOX_PAUSE: Duration = Duration::from_millis(1);

/// Sends jobs to the shards of this node, and receives the answers.
pub struct ShardMail<S> {
    mailers: Vec<Mailer<Job<S>>>,
    answers: RefCell<HashMap<u64, local::Sender<Box<dyn Any + Send>>>>,
    next_answer: Cell<u64>,
    messages: Cell<u64>,
    /// Each task that waits for room in a mailbox has a clone.
    waiting: Rc<()>,
}

impl<S: 'static> ShardMail<S> {
    /// `mailers[i]` sends to shard `i`.
    pub fn new(mailers: Vec<Mailer<Job<S>>>) -> Self {
        Self {
            mailers,
            answers: RefCell::default(),
            next_answer: Cell::new(0),
            messages: Cell::new(0),
            waiting: Rc::default(),
        }
    }

    /// How many shards there are.
    pub fn count(&self) -> usize {
        self.mailers.len()
    }

    /// How many jobs this shard has sent and received.
    pub fn messages(&self) -> u64 {
        self.messages.get()
    }

    /// Counts a job that was sent or received.
    pub fn count_message(&self) {
        self.messages.set(self.messages.get() + 1);
    }

    /// The number of jobs that wait for each shard.
    pub fn queue_depths(&self) -> impl Iterator<Item = usize> + '_ {
        self.mailers.iter().map(Mailer::len)
    }

    /// Puts `job` into the mailbox of shard `to`. Gives it back if the mailbox is full.
    pub fn try_send(&self, to: usize, job: Job<S>) -> Result<(), Job<S>> {
        self.mailers[to].send(job).inspect(|()| self.count_message())
    }

    /// Puts `job` into the mailbox of shard `to`. Waits for room.
    pub async fn send(&self, to: usize, mut job: Job<S>) {
        while let Err(refused) = self.try_send(to, job) {
            job = refused;
            let _waiting = Rc::clone(&self.waiting);
            sleep(FULL_MAILBOX_PAUSE).await;
        }
    }

    /// Whether a job of this shard waits for room in a mailbox.
    pub fn is_waiting(&self) -> bool {
        Rc::strong_count(&self.waiting) > 1
    }

    /// Prepares for the answer of another shard. Returns the key that the answer must carry.
    pub fn expect_answer<T>(&self) -> (u64, Answer<T>) {
        let key = self.next_answer.get();
        self.next_answer.set(key + 1);
        let (sender, coming) = local::oneshot();
        self.answers.borrow_mut().insert(key, sender);
        (key, Answer { coming, kind: PhantomData })
    }

    /// Delivers the answer with this key.
    pub fn answered(&self, key: u64, answer: Box<dyn Any + Send>) {
        let waiting = self.answers.borrow_mut().remove(&key);
        let waiting = waiting.expect("an answer comes once, for a question of ours");
        // If the connection is gone, nobody waits for the answer any more.
        drop(waiting.send(answer));
    }
}

/// The answer of another shard.
pub struct Answer<T> {
    coming: local::Receiver<Box<dyn Any + Send>>,
    kind: PhantomData<T>,
}

impl<T: 'static> Answer<T> {
    /// Waits for the answer.
    pub async fn get(self) -> T {
        let answer = self.coming.await.expect("a shard answers every job");
        *answer.downcast().expect("the answer is of the type that was asked for")
    }
}

/// Runs the jobs of a shard's mailbox forever. `mail` is the shard's own.
pub async fn serve<S: 'static>(shard: &Rc<S>, mail: &ShardMail<S>, mut mailbox: Mailbox<Job<S>>) {
    loop {
        let job = mailbox.recv().await;
        mail.count_message();
        job(shard);
    }
}
