//! Lists this node's connections, and ends those that a filter selects or whose credential was deleted.
//!
//! Invariant: no connection between nodes is ended. A client cannot pass for a node unless it has a node's permission.

use crate::broker::Broker;
use flowstone_access::Question;
use flowstone_metadata::{DeletedCredentials, Image};
use flowstone_runtime::{now, sleep, spawn, yield_now};
use flowstone_security::connected::{Claimed, Entry};
use flowstone_security::permissions::Permissions;
use flowstone_shard::shard::Shard;
use flowstone_types::{AclOperation, Instant};
use flowstone_wire::connections::{Connection, Connections, Filter};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// The bytes of the connections in one response: those of about 200,000 usual connections. Further ones are only counted.
const LISTED_BYTES_MAX: usize = 32 << 20;
/// The bytes of a listed connection without its texts.
const NUMBERS_BYTES: usize = 40;
/// Other tasks run after so many connections were looked at, which takes less than a millisecond.
const IN_A_ROW_MAX: usize = 1000;
/// How long an ended connection has to answer its last requests. One of them may have deleted its credential.
const LAST_ANSWERS_MAX: Duration = Duration::from_secs(1);
/// How often a shard looks whether those requests are answered.
const LAST_ANSWERS_INTERVAL: Duration = Duration::from_millis(20);

/// The connections that the filter selects.
pub async fn list(shard: &Shard, filter: &Filter) -> Connections {
    let mut list = List::default();
    each_selected(shard, filter, |_, connection, _| list.add(connection)).await;
    list.connections
}

/// Ends the clients' connections that the filter selects, except for the one that is `asking`. Returns them once they are closed.
pub async fn end(shard: &Rc<Shard>, filter: &Filter, asking: &Arc<Entry>) -> Connections {
    let mut list = List::default();
    each_selected(shard, filter, |entry, connection, peer| {
        if peer == Peer::Client && !Arc::ptr_eq(entry, asking) && entry.end() {
            list.add(connection);
        }
    })
    .await;
    shard.on_all(close_ended).await;
    list.connections
}

/// Ends the clients' connections whose credential a new image lacks. Each shard does that for the whole node, because a client
/// can authenticate on a shard until that shard has the image, and can then move to any other shard.
pub fn end_for_deleted_credentials(broker: &Rc<Broker>, before: &Image, after: &Image) {
    let deleted = DeletedCredentials::between(before, after);
    if deleted.is_empty() {
        return;
    }
    let mut entries = broker.security.connected.all();
    entries.retain(|(_, entry)| entry.credential().is_some_and(|it| deleted.contains(&it)));
    let broker = Rc::clone(broker);
    spawn(async move {
        let shard: &Rc<Shard> = &broker;
        let mut nodes = Nodes::default();
        let mut count = 0;
        for (_, entry) in entries {
            count += usize::from(nodes.peer(shard, &entry).await == Peer::Client && entry.end());
        }
        if count > 0 {
            info!(count, "ended the connections of clients whose credential was deleted");
            shard.on_all(close_ended).await;
        }
    });
}

/// Who is at the other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    Client,
    Node,
    /// A client or a node that has not said yet who it is.
    Unknown,
}

/// Whether a principal has ClusterAction at an address. A node has many connections, and each question may go to OPA.
#[derive(Default)]
struct Nodes(BTreeMap<(Arc<str>, IpAddr, &'static str), bool>);

impl Nodes {
    async fn peer(&mut self, shard: &Shard, entry: &Entry) -> Peer {
        let identity = match entry.claimed(&shard.node.config.inter_broker_listener) {
            Claimed::Client => return Peer::Client,
            Claimed::Nothing => return Peer::Unknown,
            Claimed::Node(identity) => identity,
        };
        let key = (Arc::clone(&identity.principal), identity.address.ip(), identity.listener);
        if !self.0.contains_key(&key) {
            let permissions = Permissions::new(&shard.view, &identity, "", &shard.security);
            let question = Question::cluster(AclOperation::ClusterAction);
            permissions.foresee([question]).await;
            self.0.insert(key.clone(), permissions.answer(question));
        }
        if self.0[&key] { Peer::Node } else { Peer::Client }
    }
}

/// The connections of a response.
#[derive(Default)]
struct List {
    connections: Connections,
    bytes: usize,
}

impl List {
    fn add(&mut self, connection: Connection) {
        let Connection { principal, client_id, software, host, listener, .. } = &connection;
        let texts = [principal, client_id, software, host, listener];
        self.bytes += NUMBERS_BYTES + texts.iter().map(|it| it.len()).sum::<usize>();
        if self.bytes <= LISTED_BYTES_MAX {
            self.connections.listed.push(connection);
        } else {
            self.connections.omitted += 1;
        }
    }
}

async fn each_selected(
    shard: &Shard,
    filter: &Filter,
    mut each: impl FnMut(&Arc<Entry>, Connection, Peer),
) {
    let mut nodes = Nodes::default();
    for some in shard.security.connected.all().chunks(IN_A_ROW_MAX) {
        for (accepted, entry) in some {
            let mut connection = entry.describe();
            if filter.selects(&connection) && !entry.is_ended() {
                let peer = nodes.peer(shard, entry).await;
                connection.is_of_node = peer == Peer::Node;
                connection.age_ms = age_ms(*accepted);
                each(entry, connection, peer);
            }
        }
        yield_now().await;
    }
}

fn age_ms(accepted: Instant) -> i64 {
    now().since(accepted).as_millis() as i64
}

/// Closes this shard's ended connections. They handle no new request meanwhile.
async fn close_ended(shard: Rc<Shard>) {
    let until = now().after(LAST_ANSWERS_MAX);
    loop {
        let is_late = now() >= until;
        let mut is_any_open = false;
        shard.connections.for_each(|handle| {
            if !handle.entry.is_ended() || handle.is_closed.get() {
                return;
            }
            if is_late || handle.awaits_others.get() {
                handle.close();
            } else {
                handle.close_if_quiet();
            }
            is_any_open |= !handle.is_closed.get();
        });
        if !is_any_open {
            return;
        }
        sleep(LAST_ANSWERS_INTERVAL).await;
    }
}
