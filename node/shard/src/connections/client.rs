//! The client of a connection, and the shard whose partitions it uses most.

use super::commit_pace::CommitPace;
use super::last_refusal::LastRefusal;
use crate::quotas::limits::Limits;
use flowstone_base::peer_log::PeerLog;
use flowstone_base::session_room::SessionRoom;
use flowstone_base::usage::{Users, Uses};
use flowstone_controller::Sender;
use flowstone_replicas::fetch::session::{PartitionKey, Sessions};
use flowstone_security::connected::Entry;
use flowstone_security::identity::Identity;
use flowstone_security::login::state::Login;
use flowstone_tls::printable;
use flowstone_types::{Instant, Timestamp, Uuid};
use flowstone_wire::{Api, RequestHeader, string};
use std::cell::{Cell, OnceCell};
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use tracing::warn;

/// `client.id` of Kafka's own admin clients inside brokers, which may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// After this many uses of partitions, the client's shard is chosen and counting starts again.
const AFFINITY_TOUCHES: u32 = 64;
/// The connection moves if at least this many eighths of those uses were for one other shard.
const MOVE_EIGHTHS: u32 = 6;
/// The connection returns to its first shard if fewer than this many eighths of those uses were for
/// its current shard.
const STAY_EIGHTHS: u32 = 5;
/// A larger request or response costs much more than a message to another shard, so it keeps its
/// connection from moving.
const MOVE_BYTES_MAX: usize = 128 << 10;

/// A connection's client. It dereferences to its [`Identity`], which gives `client.principal`.
pub struct Client {
    /// The client's identity.
    pub identity: Identity,
    /// The state of the client that other shards can see.
    pub entry: Arc<Entry>,
    /// Whether a request has found that this node is not the active controller any more.
    pub met_no_controller: Cell<bool>,
    /// Whether the connection has sent a JoinGroup.
    pub has_joined_group: Cell<bool>,
    /// When the connection last got NOT_LEADER_OR_FOLLOWER.
    pub last_refusal: LastRefusal,
    /// When the client last sent a Produce.
    pub produced_at: Cell<Option<Instant>>,
    /// A clone of the node's `acks_0_producers`, once the client has sent a Produce with `acks=0`.
    pub sends_acks_0: OnceCell<Arc<()>>,
    /// How long the last request waited in the socket.
    pub queued_nanos: u64,
    /// Whether the client waits for the responses to its offset commits.
    pub commit_pace: CommitPace,
    /// Whether the connection is closed after this response, so that the client asks another broker
    /// for metadata.
    pub is_sent_away: Cell<bool>,
    /// Its quotas.
    pub limits: Limits,
    /// The API key of the request before the last one.
    previous_key: i16,
    uses: Uses,
    affinity: Cell<Affinity>,
    /// The shard that the listener has chosen for the connection. It is set when a move is first
    /// considered.
    first_shard: OnceCell<usize>,
    /// For a follower: the generation of the partitions' owners at its last fetch.
    followed_in: Option<u64>,
}

impl Deref for Client {
    type Target = Identity;

    fn deref(&self) -> &Identity {
        &self.identity
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Identity {
        &mut self.identity
    }
}

/// What is known about a connection's client. It moves with the connection from shard to shard.
pub struct ConnectionState {
    /// The client.
    pub client: Client,
    /// Its fetch sessions.
    pub sessions: Sessions<PartitionKey>,
    /// Its share sessions.
    pub share_sessions: flowstone_share::Sessions,
    /// Its login, if the listener has SASL.
    pub login: Option<Box<Login>>,
}

impl ConnectionState {
    /// A connection without sessions.
    pub fn new(client: Client, room: SessionRoom, login: Option<Box<Login>>) -> Self {
        let share_sessions = flowstone_share::Sessions::default();
        Self { client, sessions: Sessions::new(room), share_sessions, login }
    }
}

/// Finds the shard that was used most, with the Boyer-Moore majority vote: a shard with a majority always ends
/// as the candidate.
#[derive(Clone, Copy, Default)]
struct Affinity {
    touches: u32,
    candidate: usize,
    of_candidate: u32,
    lead: u32,
    stays: bool,
    /// Whether the next request that uses partitions decides alone.
    is_urgent: bool,
}

impl Client {
    /// Logs why the client's connection is closed. The reason may contain text from the client,
    /// which must not start a new line in the log.
    pub fn warn_of_close(&self, log: &PeerLog, why: &dyn Display) {
        log.line(|left_out| {
            let peer = self.address;
            let principal = &*self.principal;
            let client_id = self.id.as_deref().unwrap_or("");
            let why = printable(&why.to_string());
            warn!(%peer, principal, client_id, left_out, "closed a connection: {why}");
        });
    }

    /// A client that has sent no request yet.
    pub fn new(address: SocketAddr, listener: &'static str, on_controller_listener: bool) -> Self {
        let identity = Identity::new(address, listener, on_controller_listener);
        Self {
            entry: Arc::new(Entry::new(&identity)),
            identity,
            met_no_controller: Cell::new(false),
            has_joined_group: Cell::new(false),
            last_refusal: LastRefusal::default(),
            produced_at: Cell::new(None),
            sends_acks_0: OnceCell::new(),
            queued_nanos: 0,
            commit_pace: CommitPace::default(),
            is_sent_away: Cell::new(false),
            limits: Limits::default(),
            previous_key: -1,
            uses: Uses::default(),
            affinity: Cell::default(),
            first_shard: OnceCell::new(),
            followed_in: None,
        }
    }

    /// When the last request arrived. `began` is when its handler began.
    pub const fn arrived(&self, began: Instant) -> Instant {
        Instant(began.0.saturating_sub(self.queued_nanos))
    }

    /// Notes the header of a request.
    pub fn asks(&mut self, header: &RequestHeader) {
        // The id is copied, because `header.client_id` is a slice of the frame and would keep the
        // whole frame in memory.
        let is_first = self.previous_key < 0;
        if is_first || self.id != header.client_id {
            self.id = header.client_id.as_deref().map(string);
            self.limits.outdate();
            self.uses = Uses::default();
            self.entry.note_names(&self.identity);
        }
        self.version = header.version;
        self.previous_key = self.asked.replace((header.api as i16, header.correlation_id)).0;
    }

    /// The API of the request before the last one.
    pub const fn previous_api(&self) -> Option<Api> {
        Api::from_key(self.previous_key)
    }

    /// What the controller is told about the sender of its request.
    pub fn sender(&self) -> Sender {
        if self.is_forwarded {
            Sender::Broker
        } else if self.on_controller_listener {
            Sender::Client
        } else {
            Sender::OwnClient
        }
    }

    /// This client, as the owner of the groups and transactional ids that it enlarges.
    pub fn as_owner(&self) -> flowstone_state_memory::Sender {
        flowstone_state_memory::Sender::client(&self.principal, self.address)
    }

    /// Counts the bytes that the client has produced to a topic, or consumed from that topic.
    pub fn count_use(
        &self,
        users: &Users,
        topic: Uuid,
        is_producer: bool,
        bytes: usize,
        now: Timestamp,
    ) {
        self.entry.count(is_producer, bytes);
        self.uses
            .count(users, (topic, is_producer), bytes, now, || self.entry.as_user(is_producer));
    }

    /// Whether the client's id is that of a broker's admin client.
    pub fn is_admin(&self) -> bool {
        self.id.as_deref() == Some(ADMIN_CLIENT_ID)
    }

    /// Notes that a request used a partition of shard `owner`.
    pub fn touches(&self, owner: usize) {
        let mut affinity = self.affinity.get();
        affinity.touches += 1;
        if affinity.lead == 0 && affinity.candidate != owner {
            affinity = Affinity { candidate: owner, of_candidate: 0, ..affinity };
        }
        if affinity.candidate == owner {
            affinity.lead += 1;
            affinity.of_candidate += 1;
        } else {
            affinity.lead -= 1;
        }
        self.affinity.set(affinity);
    }

    /// Keeps the connection on its first shard for now, because it has work that costs more than a move saves. Otherwise the encryption
    /// and decompression for all clients of a busy partition would share one core.
    pub fn stay(&self) {
        self.affinity.update(|affinity| Affinity { stays: true, ..affinity });
    }

    /// Calls [`Client::stay`] if a request or a response of `bytes` is large.
    pub fn transfers(&self, bytes: usize) {
        if bytes > MOVE_BYTES_MAX {
            self.stay();
        }
    }

    /// Notes a fetch of a follower. The partitions of one fetcher usually share a shard here too,
    /// and producers wait for each hop between shards. So the connection's shard is chosen after
    /// its first fetch, and again once the `generation` of the owners has changed.
    pub fn follows(&mut self, generation: u64) {
        if self.followed_in.replace(generation) != Some(generation) {
            self.affinity.set(Affinity { is_urgent: true, ..Affinity::default() });
        }
    }

    /// The shard that this connection should move to, unless that is `here`. This is the shard that
    /// most of its recent requests used, or else its first shard. So connections spread out again
    /// when their partitions do.
    pub fn preferred_shard(&self, here: usize) -> Option<usize> {
        let affinity = self.affinity.get();
        if affinity.touches < if affinity.is_urgent { 1 } else { AFFINITY_TOUCHES } {
            return None;
        }
        self.affinity.set(Affinity::default());
        let first = *self.first_shard.get_or_init(|| here);
        let eighths = if affinity.candidate == here { STAY_EIGHTHS } else { MOVE_EIGHTHS };
        let is_drawn = !affinity.stays && affinity.of_candidate * 8 >= affinity.touches * eighths;
        Some(if is_drawn { affinity.candidate } else { first }).filter(|shard| *shard != here)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flowstone_wire::StrBytes;

    fn shard_after(touches: impl Iterator<Item = usize>) -> Option<usize> {
        let client = Client::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        touches.for_each(|owner| client.touches(owner));
        client.preferred_shard(0)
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
    fn a_follower_moves_at_once_and_returns_when_its_partitions_are_spread() {
        let mut client = Client::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        let mut shard_after = |generation, owners: &[usize], here| {
            client.follows(generation);
            for owner in owners {
                client.touches(*owner);
            }
            client.preferred_shard(here)
        };
        assert_eq!(shard_after(0, &[3], 7), Some(3));
        assert_eq!(shard_after(0, &[4], 3), None, "no partition has moved");
        assert_eq!(shard_after(2, &[4], 3), Some(4));
        assert_eq!(shard_after(2, &[4, 4, 5].repeat(22), 4), None);
        assert_eq!(shard_after(2, &[4, 5].repeat(32), 4), Some(7));
    }

    #[test]
    fn a_connection_moves_to_where_most_of_its_partitions_are() {
        assert_eq!(shard_after((0..64).map(|_| 1)), Some(1));
        assert_eq!(shard_after((0..64).map(|n| usize::from(n % 8 != 0))), Some(1));
        assert_eq!(shard_after((0..64).map(|_| 0)), None, "it is there already");
        assert_eq!(shard_after((0..64).map(|n| n % 2)), None, "no majority, no move");
        assert_eq!(shard_after((0..63).map(|_| 1)), None, "too early to say");
    }
}
