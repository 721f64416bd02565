//! Who is connected to this node, for `flowstone connections`. `flowstone who` gets its users from the same entries.
//!
//! The table belongs to the node and not to a shard, because a connection that moves between two shards is on neither. A connection
//! takes the table's lock only when it opens and closes, and the lock of its entry only when its client changes.

use crate::identity::Identity;
use flowstone_access::Claims;
use flowstone_base::usage::shortened;
use flowstone_controller::ConnectionId;
use flowstone_metadata::Credential;
use flowstone_types::Instant;
use flowstone_wire::connections::Connection;
use flowstone_wire::usage::User;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, Mutex, MutexGuard};

/// A principal has at most so many bytes in a list. Kafka's strings hold no more.
const PRINCIPAL_BYTES_MAX: usize = i16::MAX as usize;

/// The open connections of a node, each with the time at which it was accepted. `max.connections` limits their number.
#[derive(Default)]
pub struct Connected(Mutex<BTreeMap<u64, (Instant, Arc<Entry>)>>);

/// What all shards can see of one connection.
pub struct Entry {
    address: SocketAddr,
    listener: &'static str,
    on_controller_listener: bool,
    client: Mutex<Known>,
    produced_bytes: AtomicI64,
    consumed_bytes: AtomicI64,
    is_ended: AtomicBool,
}

/// What is known of the client so far.
#[derive(Default)]
struct Known {
    /// `None` until the client has authenticated.
    principal: Option<Arc<str>>,
    claims: Option<Claims>,
    credential: Option<Credential>,
    /// `None` until the client has sent a request.
    client_id: Option<String>,
    software: String,
}

/// What a connection says that it is.
pub enum Claimed {
    /// It is a client's.
    Client,
    /// It is another node's. That is true only if this identity has ClusterAction on the cluster.
    Node(Box<Identity>),
    /// It is new on a listener that nodes use, and has not said who it is.
    Nothing,
}

impl Connected {
    /// Adds a connection that was accepted now.
    pub fn add(&self, id: ConnectionId, entry: &Arc<Entry>, now: Instant) {
        locked(&self.0).insert(id.0, (now, Arc::clone(entry)));
    }

    /// Removes a connection that is closed.
    pub fn remove(&self, id: ConnectionId) {
        locked(&self.0).remove(&id.0);
    }

    /// All connections, the oldest first.
    pub fn all(&self) -> Vec<(Instant, Arc<Entry>)> {
        locked(&self.0).values().cloned().collect()
    }
}

impl Entry {
    /// The entry of a client that has sent nothing yet.
    pub fn new(client: &Identity) -> Self {
        Self {
            address: client.address,
            listener: client.listener,
            on_controller_listener: client.on_controller_listener,
            client: Mutex::default(),
            produced_bytes: AtomicI64::new(0),
            consumed_bytes: AtomicI64::new(0),
            is_ended: AtomicBool::new(false),
        }
    }

    /// Notes that the client has authenticated, or need not. Only SCRAM uses a `credential` of the metadata.
    pub fn note_login(&self, client: &Identity, credential: Option<Credential>) {
        let mut known = locked(&self.client);
        known.principal = Some(Arc::clone(&client.principal));
        known.claims = client.claims().cloned();
        known.credential = credential;
    }

    /// Notes the `client.id` and the software that the client has named.
    pub fn note_names(&self, client: &Identity) {
        let software = client.software.borrow();
        let software = software.as_ref().map_or_default(|it| format!("{} {}", it.name, it.version));
        let mut known = locked(&self.client);
        known.client_id = Some(shortened(client.id.as_deref().unwrap_or_default()));
        known.software = shortened(&software);
    }

    /// Counts the bytes of batches. Only the connection's own task calls this, so the sum needs no atomic addition.
    #[inline]
    pub fn count(&self, is_producer: bool, bytes: usize) {
        let sum = if is_producer { &self.produced_bytes } else { &self.consumed_bytes };
        sum.store(sum.load(Relaxed) + bytes as i64, Relaxed);
    }

    /// Has the connection handle no further request. Returns false if it was ended before.
    pub fn end(&self) -> bool {
        !self.is_ended.swap(true, Relaxed)
    }

    /// Whether the connection was ended. Its shard then closes it.
    #[inline]
    pub fn is_ended(&self) -> bool {
        self.is_ended.load(Relaxed)
    }

    /// The credential with which the client has authenticated.
    pub fn credential(&self) -> Option<Credential> {
        locked(&self.client).credential.clone()
    }

    /// The client as a producer or a consumer of a topic.
    pub fn as_user(&self, is_producer: bool) -> User {
        let Connection { principal, client_id, software, host, .. } = self.describe();
        User { is_producer, principal, client_id, software, host, ..User::default() }
    }

    /// The connection as a list has it, but without its age, and as a client's.
    pub fn describe(&self) -> Connection {
        let known = locked(&self.client);
        let principal = known.principal.as_deref().unwrap_or_default();
        Connection {
            principal: principal[..principal.floor_char_boundary(PRINCIPAL_BYTES_MAX)].to_owned(),
            client_id: known.client_id.clone().unwrap_or_default(),
            software: known.software.clone(),
            host: self.address.ip().to_string(),
            port: self.address.port(),
            listener: self.listener.to_owned(),
            produced_bytes: self.produced_bytes.load(Relaxed),
            consumed_bytes: self.consumed_bytes.load(Relaxed),
            ..Connection::default()
        }
    }

    /// Whether the connection says that it is a node's. Nodes connect only to `inter_broker_listener` and to controller listeners.
    pub fn claimed(&self, inter_broker_listener: &str) -> Claimed {
        if !self.on_controller_listener && self.listener != inter_broker_listener {
            return Claimed::Client;
        }
        let known = locked(&self.client);
        let Some((principal, client_id)) = known.principal.as_ref().zip(known.client_id.as_ref())
        else {
            return Claimed::Nothing;
        };
        if !is_id_of_node(client_id) && !known.software.starts_with("flowstone ") {
            return Claimed::Client;
        }
        let mut identity = Identity::new(self.address, self.listener, self.on_controller_listener);
        identity.principal = Arc::clone(principal);
        identity.set_claims(known.claims.clone());
        Claimed::Node(Box::new(identity))
    }
}

/// Whether nodes of Flowstone or Apache Kafka use this `client.id`. Towards the controller, Kafka's brokers use their node id alone.
fn is_id_of_node(client_id: &str) -> bool {
    const OF_KAFKA: [&str; 3] =
        ["AddPartitionsManager", "Persister", "NetworkPartitionMetadataClient"];
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let mut behind =
        ["broker-", "node-", "raft-client-"].iter().filter_map(|it| client_id.strip_prefix(it));
    behind.any(|rest| rest.split('-').next().is_some_and(is_number))
        || is_number(client_id)
        || OF_KAFKA.contains(&client_id)
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("no shard panics and lives")
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::string;

    fn claimed(
        listener: &'static str,
        client_id: Option<&str>,
        is_logged_in: bool,
    ) -> &'static str {
        let mut client = Identity::new(([127, 0, 0, 1], 1).into(), listener, false);
        let entry = Entry::new(&client);
        if let Some(id) = client_id {
            client.id = Some(string(id));
            entry.note_names(&client);
        }
        if is_logged_in {
            entry.note_login(&client, None);
        }
        match entry.claimed("NODES") {
            Claimed::Client => "client",
            Claimed::Node(_) => "node",
            Claimed::Nothing => "nothing",
        }
    }

    #[test]
    fn only_the_names_of_nodes_on_their_listener_claim_a_node() {
        for id in
            ["broker-2-fetcher-0", "broker-2", "node-1-audit", "raft-client-1", "2", "Persister"]
        {
            assert_eq!(claimed("NODES", Some(id), true), "node", "{id}");
            assert_eq!(claimed("APPS", Some(id), true), "client", "{id}");
        }
        for id in ["", "producer-1", "broker-monitor", "node-rdkafka"] {
            assert_eq!(claimed("NODES", Some(id), true), "client", "{id}");
        }
    }

    #[test]
    fn a_new_connection_on_the_listener_of_nodes_may_still_be_a_node() {
        assert_eq!(claimed("NODES", None, true), "nothing");
        assert_eq!(claimed("NODES", Some("broker-2"), false), "nothing");
        assert_eq!(claimed("APPS", None, false), "client");
    }
}
