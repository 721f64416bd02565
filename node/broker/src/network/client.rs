//! The client of a connection, and the shard whose partitions it uses most.

use crate::login::state::Login;
use crate::policy::remembered::Remembered;
use crate::quotas::limits::Limits;
use flowstone_access::Claims;
use flowstone_controller::{ConnectionId, Sender};
use flowstone_replicas::fetch::session::{PartitionKey, Sessions};
use flowstone_types::Uuid;
use flowstone_wire::{RequestHeader, StrBytes, string};
use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;

/// `client.id` of Kafka's own admin clients inside brokers, which may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// The principal of clients that did not log in.
pub const ANONYMOUS: &str = "User:ANONYMOUS";

/// After this many uses of partitions, the client's shard is chosen and counting starts again.
const HABIT_TOUCHES: u32 = 64;
/// The connection moves if at least this many of them were for one other shard: three quarters.
const MOVE_TOUCHES: u32 = HABIT_TOUCHES / 4 * 3;

/// Topics that a connection remembers as writable. With more, it forgets them and begins again.
const WRITABLE_TOPICS_MAX: usize = 64;

/// A connection's client.
pub struct Client {
    /// Its address.
    pub address: SocketAddr,
    /// The listener that it connected to.
    pub listener: &'static str,
    /// Whether that listener is for controllers.
    pub on_controller_listener: bool,
    /// Whether another broker has passed its request on.
    pub is_forwarded: bool,
    /// Identifies the connection to the active controller. Unique while the process runs.
    pub connection: ConnectionId,
    /// Who it is, as in ACLs.
    pub principal: Arc<str>,
    /// Whether it has logged in with a delegation token.
    pub is_delegated: bool,
    /// The claims of the token that it has logged in with.
    claims: Option<Claims>,
    /// The further principals that the claims give. They are found on first use.
    pub principals: OnceCell<Vec<String>>,
    /// What the policy has answered about it.
    pub remembered: RefCell<Remembered>,
    /// The name and version of its software (KIP-511). They are kept only for a policy.
    pub software: RefCell<Option<Box<(String, String)>>>,
    /// API key and correlation id of its last request.
    pub asked: Cell<(i16, i32)>,
    /// `client.id` of its last request.
    pub id: Option<StrBytes>,
    /// API version of its last request.
    pub version: i16,
    /// Whether a request has found that this node is not the active controller any more.
    pub met_no_controller: Cell<bool>,
    /// The topics that it may write to.
    pub writable: WritableTopics,
    /// Its quotas.
    pub limits: Limits,
    habit: Cell<Habit>,
}

/// The topics that a client may write to, in one state of the ACLs.
#[derive(Default)]
pub struct WritableTopics(RefCell<(u64, Vec<Uuid>)>);

impl WritableTopics {
    /// Whether this topic is known to be writable in this state.
    pub fn has(&self, state: u64, topic: Uuid) -> bool {
        let (of, topics) = &*self.0.borrow();
        *of == state && topics.contains(&topic)
    }

    /// Notes a topic.
    pub fn add(&self, state: u64, topic: Uuid) {
        let (of, topics) = &mut *self.0.borrow_mut();
        if *of != state || topics.len() == WRITABLE_TOPICS_MAX {
            topics.clear();
        }
        *of = state;
        topics.push(topic);
    }
}

/// What is known about a connection's client. It moves with the connection from shard to shard.
pub struct ConnectionState {
    /// The client.
    pub client: Client,
    /// Its fetch sessions.
    pub sessions: Sessions<PartitionKey>,
    /// Its login, if the listener has SASL.
    pub login: Option<Box<Login>>,
}

/// Finds the shard that was used most, with the Boyer-Moore majority vote: a shard with a majority always ends
/// as the candidate.
#[derive(Clone, Copy, Default)]
struct Habit {
    touches: u32,
    candidate: usize,
    of_candidate: u32,
    lead: u32,
}

impl Client {
    /// A client that has sent no request yet.
    pub fn new(address: SocketAddr, listener: &'static str, on_controller_listener: bool) -> Self {
        // An IPv4 address is written as such, even on an IPv6 socket. Limits and logs know 127.0.0.1 by that
        // name.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        Self {
            address,
            listener,
            on_controller_listener,
            is_forwarded: false,
            connection: ConnectionId(0),
            principal: ANONYMOUS.into(),
            is_delegated: false,
            claims: None,
            principals: OnceCell::new(),
            remembered: RefCell::default(),
            software: RefCell::default(),
            asked: Cell::default(),
            id: None,
            version: 0,
            writable: WritableTopics::default(),
            met_no_controller: Cell::new(false),
            limits: Limits::default(),
            habit: Cell::default(),
        }
    }

    /// Notes the claims of its token. Each login calls this, also one that renews a session.
    pub fn set_claims(&mut self, claims: Option<Claims>) {
        self.claims = claims;
        self.principals.take();
        self.remembered.get_mut().outdate();
        self.writable = WritableTopics::default();
    }

    /// The claims of the token that it has logged in with.
    pub fn claims(&self) -> Option<&Claims> {
        self.claims.as_ref()
    }

    /// The same client, as a controller sees it that knows nothing of claims.
    pub fn without_claims(&self) -> Self {
        let Self { address, listener, on_controller_listener, version, .. } = *self;
        let (principal, id, asked) =
            (Arc::clone(&self.principal), self.id.clone(), self.asked.clone());
        Self {
            principal,
            asked,
            id,
            version,
            ..Self::new(address, listener, on_controller_listener)
        }
    }

    /// Notes the header of a request.
    pub fn asks(&mut self, header: &RequestHeader) {
        // A copy: `header.client_id` is a slice of the frame and would keep all of it in memory.
        if self.id != header.client_id {
            self.id = header.client_id.as_deref().map(string);
            self.limits.outdate();
        }
        self.version = header.version;
        self.asked.set((header.api as i16, header.correlation_id));
    }

    /// What the controller is told about the sender of its request.
    pub const fn sender(&self) -> Sender {
        if self.is_forwarded {
            Sender::Broker
        } else if self.on_controller_listener {
            Sender::Client
        } else {
            Sender::OwnClient
        }
    }

    /// Whether it calls itself the admin client of a broker.
    pub fn is_admin(&self) -> bool {
        self.id.as_deref() == Some(ADMIN_CLIENT_ID)
    }

    /// Notes that a request used a partition of shard `owner`.
    pub fn touches(&self, owner: usize) {
        let mut habit = self.habit.get();
        habit.touches += 1;
        if habit.lead == 0 && habit.candidate != owner {
            habit = Habit { candidate: owner, of_candidate: 0, ..habit };
        }
        if habit.candidate == owner {
            habit.lead += 1;
            habit.of_candidate += 1;
        } else {
            habit.lead -= 1;
        }
        self.habit.set(habit);
    }

    /// The shard that this connection should move to, if most of its last requests were for one other than
    /// `here`.
    pub fn better_home(&self, here: usize) -> Option<usize> {
        let habit = self.habit.get();
        if habit.touches < HABIT_TOUCHES {
            return None;
        }
        self.habit.set(Habit::default());
        (habit.candidate != here && habit.of_candidate >= MOVE_TOUCHES).then_some(habit.candidate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flowstone_wire::Api;

    fn home_after(touches: impl Iterator<Item = usize>) -> Option<usize> {
        let client = Client::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        touches.for_each(|owner| client.touches(owner));
        client.better_home(0)
    }

    #[test]
    fn a_changed_acl_ends_what_is_remembered() {
        let writable = WritableTopics::default();
        assert!(!writable.has(0, Uuid(1)));
        writable.add(0, Uuid(1));
        writable.add(0, Uuid(2));
        assert!(writable.has(0, Uuid(1)) && writable.has(0, Uuid(2)) && !writable.has(1, Uuid(1)));
        writable.add(1, Uuid(2));
        assert!(writable.has(1, Uuid(2)) && !writable.has(1, Uuid(1)) && !writable.has(0, Uuid(1)));
        (0..1000).for_each(|id| writable.add(1, Uuid(id)));
        assert!(writable.0.borrow().1.len() <= WRITABLE_TOPICS_MAX);
    }

    /// It would stay as long as the connection waits for its next request: up to `socket.request.max.bytes`.
    #[test]
    fn nothing_of_a_frame_is_kept() {
        let frame = Bytes::from(b"me, and a megabyte of records".to_vec());
        let header = RequestHeader {
            api: Api::Produce,
            version: 9,
            correlation_id: 1,
            client_id: StrBytes::from_utf8(frame.slice(..2)).ok(),
        };
        let mut client = Client::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        client.asks(&header);
        drop(header);
        assert_eq!(client.id.as_deref(), Some("me"));
        assert!(frame.is_unique());
    }

    #[test]
    fn a_connection_moves_to_where_most_of_its_partitions_are() {
        assert_eq!(home_after((0..64).map(|_| 1)), Some(1));
        assert_eq!(home_after((0..64).map(|n| usize::from(n % 8 != 0))), Some(1));
        assert_eq!(home_after((0..64).map(|_| 0)), None, "it is there already");
        assert_eq!(home_after((0..64).map(|n| n % 2)), None, "no majority, no move");
        assert_eq!(home_after((0..63).map(|_| 1)), None, "too early to say");
    }
}
