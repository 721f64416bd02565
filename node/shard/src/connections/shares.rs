//! Chooses the memory pool (`Share`) for a request. Its first bytes decide, before its body is
//! received.
//!
//! A large request holds its own receive buffer until it is handled. A small request fits into the
//! connection's shared receive buffer, and so waits for no memory.
//!
//! Invariant: no request waits for a pool that is held by requests which depend on it. A produce
//! may wait for a disk and for a transaction coordinator, and a request to a coordinator may wait
//! for followers. A request of another node holds its memory only while it arrives.

use flowstone_wire::{Api, Listener};

/// How many of a request's first bytes decide its pool: API key, version, correlation id, and the
/// beginning of the client id.
pub const HEAD_BYTES: usize = CLIENT_ID_AT + BROKER_ID_PREFIX.len() + 1;

const CLIENT_ID_AT: usize = 10;
/// The client id of a follower begins with this prefix and its node id, also in Apache Kafka. The
/// replica id cannot be used, because it is in the last bytes of a fetch.
const BROKER_ID_PREFIX: &[u8] = b"broker-";
/// From this version on, only brokers send AddPartitionsToTxn (KIP-890).
const VERIFIES_SINCE_VERSION: i16 = 4;

/// A memory pool for requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Share {
    /// Produce requests.
    Produce,
    /// The fetches of consumers.
    Fetch,
    /// All other requests of clients, such as those to coordinators.
    Other,
    /// Replication, the verifications and markers of transactions, the state of share groups, and the controller.
    Nodes,
}

/// What is known about the sender of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    /// The sender lacks `ClusterAction` on the cluster.
    Client,
    /// The sender has `ClusterAction` on the cluster. Without an authorizer, every client has that
    /// permission.
    Permitted,
    /// The sender has connected to a controller listener.
    OfController,
}

/// The pool for a request that begins with `head`.
pub fn share_of(head: &[u8; HEAD_BYTES], peer: Peer) -> Share {
    let version = i16::from_be_bytes([head[2], head[3]]);
    let node_id = head[CLIENT_ID_AT..].strip_prefix(BROKER_ID_PREFIX);
    let is_broker = node_id.is_some_and(|id| id[0].is_ascii_digit());
    match (api_of(head), peer) {
        (Some(Api::Produce), _) => Share::Produce,
        (api, Peer::OfController) if !is_for_admin_clients(api) => Share::Nodes,
        (Some(Api::Fetch | Api::ListOffsets | Api::OffsetForLeaderEpoch), Peer::Permitted)
            if is_broker =>
        {
            Share::Nodes
        }
        (Some(Api::AddPartitionsToTxn), Peer::Permitted) if version >= VERIFIES_SINCE_VERSION => {
            Share::Nodes
        }
        (
            Some(
                Api::WriteTxnMarkers
                | Api::InitializeShareGroupState
                | Api::ReadShareGroupState
                | Api::WriteShareGroupState
                | Api::DeleteShareGroupState
                | Api::ReadShareGroupStateSummary,
            ),
            Peer::Permitted,
        ) => Share::Nodes,
        (Some(Api::Fetch), _) => Share::Fetch,
        _ => Share::Other,
    }
}

/// The API of a request, if the API table has it.
#[inline]
pub fn api_of(frame: &[u8]) -> Option<Api> {
    Api::from_key(i16::from_be_bytes(*frame.first_chunk()?))
}

/// Whether clients may send this API to a controller listener. All other requests on that listener
/// come from nodes.
pub fn is_for_admin_clients(api: Option<Api>) -> bool {
    api.is_some_and(|api| api.row().listener == Listener::BrokerAndController)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTE: i16 = 52;

    fn share(key: i16, version: i16, client_id: &str, peer: Peer) -> Share {
        let mut head = [key, version, 0, 7, client_id.len() as i16].map(i16::to_be_bytes).concat();
        head.extend(client_id.bytes().chain([0; HEAD_BYTES]));
        share_of(head.first_chunk().unwrap(), peer)
    }

    #[test]
    fn what_frees_produces_has_its_own_memory() {
        for (api, version, client_id) in [
            (Api::Fetch, 17, "broker-4-fetcher-0"),
            (Api::OffsetForLeaderEpoch, 4, "broker-4"),
            (Api::AddPartitionsToTxn, 4, "AddPartitionsManager"),
            (Api::WriteTxnMarkers, 1, ""),
            (Api::WriteShareGroupState, 0, ""),
        ] {
            assert_eq!(share(api as i16, version, client_id, Peer::Permitted), Share::Nodes);
            assert_ne!(share(api as i16, version, client_id, Peer::Client), Share::Nodes);
        }
        for key in [VOTE, Api::Fetch as i16] {
            assert_eq!(share(key, 1, "raft-client-1", Peer::OfController), Share::Nodes);
        }
    }

    #[test]
    fn clients_get_none_of_it_although_no_authorizer_restricts_them() {
        for (api, client_id, want) in [
            (Api::Produce, "broker-4-dead-letters", Share::Produce),
            (Api::Fetch, "consumer-g-1", Share::Fetch),
            (Api::Fetch, "broker-monitor", Share::Fetch),
            (Api::AddPartitionsToTxn, "producer-1", Share::Other),
            (Api::OffsetCommit, "consumer-g-1", Share::Other),
        ] {
            assert_eq!(share(api as i16, 3, client_id, Peer::Permitted), want, "{api:?}");
        }
        assert_eq!(share(Api::CreateTopics as i16, 7, "admin", Peer::OfController), Share::Other);
    }
}
