//! The registry's state: that of the node, and that of each shard. All of it stays empty on a node that does not use the registry.

use flowstone_base::budget::{Budget, Held};
use flowstone_base::node::{LISTENER_SHARD, Node};
use flowstone_config::Config;
use flowstone_links::{Links, Security};
use flowstone_metadata::Image;
use flowstone_registry::{Compiled, Table, TopicOrigin};
use flowstone_runtime::local::Notify;
use flowstone_security::login::exchange::Proved;
use flowstone_transport::Stream;
use flowstone_types::{Instant, LeaderEpoch, Offset, Uuid};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};

/// The shard that follows the topic, and orders the appends while this broker leads it.
pub const HOME_SHARD: usize = LISTENER_SHARD;

/// The bodies of requests that one shard holds. Further large bodies wait.
const BODIES_BYTES_MAX: u64 = 8 << 20;
/// The same for responses.
const RESPONSES_BYTES_MAX: u64 = 8 << 20;
/// The validations of one shard have one in so many bytes of the shard's memory.
const VALIDATION_PART: u64 = 16;
/// They have at least this much.
const VALIDATION_BYTES_MIN: u64 = 16 << 20;

/// The table at one point of the log.
pub struct Snapshot {
    /// The schemas and settings.
    pub table: Arc<Table>,
    /// `None` while the topic does not exist.
    pub position: Option<Position>,
    /// What the topic's configs say.
    pub standing: Standing,
}

/// The end of the records that a table has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The id of the topic.
    pub topic: Uuid,
    /// The leader of this epoch has the same records.
    pub leader_epoch: LeaderEpoch,
    /// The offset after them.
    pub end: Offset,
}

/// Who writes the topic, and where it is from.
#[derive(PartialEq, Eq)]
pub struct Standing {
    /// Why the registry is read-only, if it is.
    pub read_only: Option<String>,
    /// Decides whether new ids skip ahead.
    pub origin: TopicOrigin,
}

/// What all shards share.
pub struct Shared {
    /// The compiled schemas.
    pub compiled: Arc<Compiled>,
    /// `None` until the log was read to its end.
    snapshot: Mutex<Option<Arc<Snapshot>>>,
    /// Whether the follower has failed for a while.
    pub is_failing: AtomicBool,
    /// The responses, by HTTP status.
    responses: Mutex<BTreeMap<u16, u64>>,
}

impl Shared {
    /// Without a table.
    pub fn new(config: &Config) -> Arc<Self> {
        Arc::new(Self {
            compiled: Arc::new(Compiled::new(config.settings.registry_memory_bytes as usize / 4)),
            snapshot: Mutex::default(),
            is_failing: AtomicBool::default(),
            responses: Mutex::default(),
        })
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> MutexGuard<'_, Option<Arc<Snapshot>>> {
        self.snapshot.lock().expect("no shard panics and lives")
    }

    /// How many responses had each HTTP status.
    pub fn responses(&self) -> MutexGuard<'_, BTreeMap<u16, u64>> {
        self.responses.lock().expect("no shard panics and lives")
    }
}

/// The registry on one shard.
pub struct Registry {
    /// The state of the node.
    pub shared: Arc<Shared>,
    /// The requests that wait for the follower, on [`HOME_SHARD`].
    pub(super) rounds: Rounds,
    /// One append at a time reaches the log that this broker leads, on [`HOME_SHARD`].
    pub(super) appends: Turns,
    /// The turn of `appends` that is kept for a writer after its conflict.
    pub(super) reserved: RefCell<Option<Reserved>>,
    /// One request of this shard writes at a time.
    pub(super) writers: Turns,
    /// The connections for those writes.
    pub(super) links: Links,
    /// One costly request of this shard is decided at a time.
    pub(super) costly: Turns,
    /// One password or token of this shard is verified at a time.
    pub(super) logins: Turns,
    /// The verified credentials, by the digest of their header.
    pub(super) verified: RefCell<BTreeMap<[u8; 32], Verified>>,
    /// Holds [`BODIES_BYTES_MAX`].
    pub(super) bodies: Rc<Budget>,
    /// Holds [`RESPONSES_BYTES_MAX`].
    pub(super) responses: Rc<Budget>,
    /// The HTTP connections.
    pub(super) connections: Connections,
    /// The memory of this shard's validations on other threads.
    pub validations: Rc<Budget>,
    /// One costly validation of the node runs at a time, on [`HOME_SHARD`].
    pub(super) costly_validations: Turns,
    /// Until then, topics that only report invalid records do not wait for a newer table.
    pub(super) reports_pause_until: Cell<Instant>,
}

impl Registry {
    /// For a shard of this node.
    pub fn new(shared: Arc<Shared>, node: &Node, to_brokers: &Security) -> Self {
        let me = node.id;
        let validation_bytes = VALIDATION_BYTES_MIN.max(node.memory.shard_bytes / VALIDATION_PART);
        Self {
            shared,
            rounds: Rounds::default(),
            appends: Turns::default(),
            reserved: RefCell::default(),
            writers: Turns::default(),
            links: Links::new(format!("broker-{me}-registry"), to_brokers),
            costly: Turns::default(),
            logins: Turns::default(),
            verified: RefCell::default(),
            bodies: Budget::new(BODIES_BYTES_MAX),
            responses: Budget::new(RESPONSES_BYTES_MAX),
            connections: Connections::default(),
            validations: Budget::new(validation_bytes),
            costly_validations: Turns::default(),
            reports_pause_until: Cell::default(),
        }
    }

    /// Whether this shard follows the topic.
    pub fn is_following(&self) -> bool {
        self.rounds.is_started.get()
    }
}

/// The requests that wait for a current table. One round of the follower answers all that came before it.
#[derive(Default)]
pub(super) struct Rounds {
    /// Whether the follower runs.
    pub is_started: Cell<bool>,
    /// How many requests have come.
    pub asked: Cell<u64>,
    /// How many of them are answered.
    pub answered: Cell<u64>,
    /// When the last of them gives up.
    pub awaited_until: Cell<Instant>,
    /// Wakes the follower.
    pub wanted: Notify,
    /// Tells that `answered` has grown.
    pub ended: Notify,
    /// Why the last round has failed.
    pub failure: RefCell<Option<String>>,
}

/// Lets one task in at a time, in the order of arrival. A semaphore would let a task overtake those that wait.
pub(super) struct Turns(Rc<Budget>);

impl Turns {
    /// A caller waits until half of a budget is free, so this is the smallest one that makes it wait.
    const WHOLE: u64 = 2;

    /// The turn ends when the result is dropped.
    pub async fn wait(&self) -> Held {
        self.0.take(Self::WHOLE).await
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self(Budget::new(Self::WHOLE))
    }
}

/// A turn that waits for its writer.
pub(super) struct Reserved {
    pub writer: u64,
    pub until: Instant,
    pub turn: Held,
}

/// A password or a token that was right.
pub(super) struct Verified {
    pub who: Proved,
    pub mechanism: &'static str,
    pub until: Instant,
    /// An image with only the SCRAM credentials of that time.
    pub credentials: Box<Image>,
}

/// The HTTP connections of a shard.
#[derive(Default)]
pub(super) struct Connections {
    pub count: Cell<usize>,
    /// Those that wait for their peer, by the order in which the waits began.
    pub waiting: RefCell<BTreeMap<u64, Stream>>,
    /// How many waits have begun.
    pub waits: Cell<u64>,
}
