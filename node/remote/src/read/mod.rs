//! Reads from the store, for consumers.
//!
//! A fetch never awaits the store: `waiting.rs` continues its read in a task. `batches.rs` finds the records, `aborts.rs` their
//! aborted transactions, and `by_time.rs` a timestamp. They all get the parts of a segment (`source.rs`) through `cache.rs`,
//! which holds the memory. `ahead.rs` fills that cache for a consumer that continues. `whole.rs` has the broker's own reads.

mod aborts;
mod ahead;
mod batches;
mod by_time;
mod cache;
mod source;
mod waiting;
mod whole;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flowstone_base::budget::Budget;
use flowstone_base::peer_log::PeerLog;
use flowstone_store::Lru;
use flowstone_types::Instant;

pub use aborts::Aborts;
pub(crate) use source::Source;
pub use waiting::RemoteFetch;

/// The consumers that a shard remembers.
const CONSUMERS_MAX: usize = 4096;
/// The reads that one consumer waits for take one in so many bytes of the cache. So others need not wait for all its partitions.
const CONSUMER_SHARE: u64 = 4;
/// Manifests and keys take one in so many bytes of the memory.
const SOURCES_SHARE: u64 = 16;

/// Who reads. Consumers take turns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ConsumerId {
    /// A connection, by its number.
    Connection(u64),
    /// A share group, by a hash of its name.
    ShareGroup(u64),
    /// The dead letters of a share group, by the same hash.
    DeadLetters(u64),
    /// The broker itself, which compares and downloads segments.
    Broker,
}

/// A consumer, and the number of a remote log.
type ReaderKey = (ConsumerId, u64);

/// The remote reads of one shard.
pub struct Reads {
    cache: Rc<cache::Cache>,
    sources: source::Sources,
    cursors: ahead::Cursors,
    waiting: waiting::Waiting,
    consumers: RefCell<Lru<ConsumerId, Rc<Consumer>>>,
    /// One share for all consumers that keep coming too late. Their results wait long, and must not fill the cache.
    late_share: Rc<Budget>,
    lines: PeerLog,
}

/// What the reads of one consumer share.
struct Consumer {
    /// Its share of the cache.
    memory: Rc<Budget>,
    /// How many of its reads have a task.
    tasks: Cell<usize>,
    /// When it last got records.
    served: Cell<Instant>,
    /// How long a read waits for its next fetch.
    patience: Cell<Duration>,
}

impl Reads {
    /// Reads that take at most `bytes` of memory.
    pub fn new(bytes: u64) -> Self {
        Self {
            cache: cache::Cache::new(bytes - bytes / SOURCES_SHARE),
            sources: source::Sources::new((bytes / SOURCES_SHARE) as usize),
            cursors: ahead::Cursors::new(),
            waiting: waiting::Waiting::default(),
            consumers: RefCell::new(Lru::new(CONSUMERS_MAX)),
            late_share: Budget::new(bytes / CONSUMER_SHARE),
            lines: PeerLog::default(),
        }
    }

    /// Evicts what has not been read for a while. Returns the memory that remains in use.
    pub fn shrink(&self) -> u64 {
        self.cache.shrink() + self.sources.memory() as u64
    }

    fn consumer(&self, id: ConsumerId) -> Rc<Consumer> {
        let mut all = self.consumers.borrow_mut();
        all.get(id).cloned().unwrap_or_else(|| {
            let consumer = Rc::new(Consumer {
                memory: Budget::new(self.cache.limit() / CONSUMER_SHARE),
                tasks: Cell::new(0),
                served: Cell::default(),
                patience: Cell::new(waiting::PATIENCE_MIN),
            });
            all.put(id, Rc::clone(&consumer), 1);
            all.excess();
            consumer
        })
    }
}

/// The result of `work` if it need not wait. Otherwise the caller may await it.
fn at_once<T>(work: std::pin::Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match work.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}
