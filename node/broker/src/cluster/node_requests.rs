//! Answers the requests of other nodes on controller listeners.

use super::controller_rpcs::ToController;
use super::{envelope, node_apis};
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_access::Question;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_controller::ConnectedBroker;
use flowstone_controller::messages::{
    AllocateProducerIdsRequest, AlterPartitionRequest, AssignReplicasToDirsRequest,
    BrokerHeartbeatRequest, BrokerRegistrationRequest, ControllerRegistrationRequest,
    EnvelopeRequest,
};
use flowstone_raft::messages::{
    AddRaftVoterRequest, BeginQuorumEpochRequest, EndQuorumEpochRequest, FetchRequest,
    FetchSnapshotRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest, VoteRequest,
};
use flowstone_raft::{Request as RaftRequest, Response as RaftResponse};
use flowstone_runtime::{local, now, spawn};
use flowstone_schema::{Message, Reader, Request, read_tags};
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_shard::connections::replies::Reply;
use flowstone_shard::counters::counts::Counted;
use flowstone_types::NodeId;
use flowstone_wire::PeerApi;
use std::rc::Rc;

/// The head of a request.
#[derive(Clone, Copy)]
struct Head {
    key: i16,
    version: i16,
    correlation: [u8; 4],
}

/// An encoded response.
struct Response {
    frame: Vec<u8>,
    /// The error code of the whole response.
    error_code: i16,
}

/// Answers a frame of this API, without its length prefix.
pub async fn answer(broker: &Rc<Broker>, client: &Client, api: &PeerApi, frame: Bytes) -> Reply {
    let began = now();
    let (head, body) = match read_head(api, &frame) {
        Ok(read) => read,
        Err(why) => return Reply::HangUp(why),
    };
    match respond(broker, client, api, head, body).await {
        Ok(Response { frame, error_code }) => {
            // As in Kafka, an envelope that was opened counts as the request in it.
            if head.key != EnvelopeRequest::KEY || error_code != 0 {
                let is_from_follower = head.key == FetchRequest::KEY;
                let counted = Counted { key: head.key, is_from_follower };
                broker.metrics.answered(counted, head.version, &[error_code], began);
            }
            Reply::Parts(vec![frame.into()])
        }
        Err(why) => Reply::HangUp(why),
    }
}

/// Checks the permission, and has the controller's shard answer. An error says why the connection is closed.
async fn respond(
    broker: &Rc<Broker>,
    client: &Client,
    api: &PeerApi,
    head: Head,
    body: Bytes,
) -> Result<Response, String> {
    let name = node_apis::name(api);
    let permissions = Permissions::new(&broker.view, client, name, &broker.security);
    client.asked.set((head.key, i32::from_be_bytes(head.correlation)));
    permissions.foresee([Question::cluster(api.needs)]).await;
    if let Err(refusal) = permissions.check_cluster(api.needs) {
        return refuse(head, refusal.code as i16);
    }
    let listener = client.listener;
    let connection = client.connection;
    let sender = broker_of(head, &body);
    let voter = voter_of(head, &body);
    let serve = move |broker: &Rc<Broker>| {
        // At once: the end of this connection is told in the same order.
        if let (Some(quorum), Some(sender)) = (broker.quorum().replica(), sender) {
            quorum.connected(connection, sender);
        }
        let broker = Rc::clone(broker);
        async move { serve(&broker, listener, head, &body).await }
    };
    let response = broker.call(CONTROLLER_SHARD, serve).await?;
    if let Some(voter) = voter {
        broker.security.audit.voter_changed(client, name, voter, response.error_code);
    }
    Ok(response)
}

/// Reads the header, and returns the body.
fn read_head(api: &PeerApi, frame: &Bytes) -> Result<(Head, Bytes), String> {
    let bad = |error: flowstone_schema::DecodeError| format!("bad request: {error}");
    let mut reader = Reader::new(frame);
    let key = i16::from_be_bytes(reader.array().map_err(bad)?);
    let version = i16::from_be_bytes(reader.array().map_err(bad)?);
    let correlation = reader.array().map_err(bad)?;
    let client_id = i16::from_be_bytes(reader.array().map_err(bad)?);
    reader.take(usize::try_from(client_id).unwrap_or(0)).map_err(bad)?;
    if !(api.lowest..=api.highest).contains(&version) {
        return Err(format!("version {version} of API {key} is not supported"));
    }
    if is_flexible(key, version) {
        read_tags(&mut reader, &mut |_, _| Ok(false)).map_err(bad)?;
    }
    let body = frame.slice(frame.len() - reader.remaining()..);
    Ok((Head { key, version, correlation }, body))
}

/// The broker that has sent a request, if the request tells its epoch.
fn broker_of(head: Head, body: &Bytes) -> Option<ConnectedBroker> {
    let (id, epoch, fetches) = match head.key {
        BrokerHeartbeatRequest::KEY => {
            let heartbeat = decode::<BrokerHeartbeatRequest>(head, body).ok()?;
            (heartbeat.broker_id, heartbeat.broker_epoch, false)
        }
        FetchRequest::KEY => {
            let replica = decode::<FetchRequest>(head, body).ok()?.replica_state;
            (replica.replica_id.0, replica.replica_epoch, true)
        }
        _ => return None,
    };
    (epoch >= 0).then_some(ConnectedBroker { id: NodeId(id), epoch, fetches })
}

/// The voter that a request adds or removes.
fn voter_of(head: Head, body: &Bytes) -> Option<i32> {
    match head.key {
        AddRaftVoterRequest::KEY => Some(decode::<AddRaftVoterRequest>(head, body).ok()?.voter_id),
        RemoveRaftVoterRequest::KEY => {
            Some(decode::<RemoveRaftVoterRequest>(head, body).ok()?.voter_id)
        }
        _ => None,
    }
}

/// Whether this version has tagged fields. Of these requests, only the first versions of two have none.
const fn is_flexible(key: i16, version: i16) -> bool {
    let since = if key == BeginQuorumEpochRequest::KEY {
        BeginQuorumEpochRequest::FLEXIBLE_SINCE
    } else if key == EndQuorumEpochRequest::KEY {
        EndQuorumEpochRequest::FLEXIBLE_SINCE
    } else {
        0
    };
    version >= since
}

/// The response to a request whose sender lacks the permission.
fn refuse(head: Head, code: i16) -> Result<Response, String> {
    macro_rules! refused {
        ($($request:ty),+) => {
            match head.key {
                $( <$request>::KEY => {
                    let mut response = <$request as Request>::Response::default();
                    response.error_code = code;
                    encode(head, &response, response.error_code)
                } )+
                key => unreachable!("API {key} is in the list"),
            }
        };
    }
    refused!(
        FetchRequest,
        VoteRequest,
        BeginQuorumEpochRequest,
        EndQuorumEpochRequest,
        FetchSnapshotRequest,
        AddRaftVoterRequest,
        RemoveRaftVoterRequest,
        UpdateRaftVoterRequest,
        BrokerRegistrationRequest,
        BrokerHeartbeatRequest,
        ControllerRegistrationRequest,
        AlterPartitionRequest,
        AssignReplicasToDirsRequest,
        AllocateProducerIdsRequest,
        EnvelopeRequest
    )
}

/// Answers on the shard with the metadata quorum. Returns the response, or why the connection is closed.
async fn serve(
    broker: &Rc<Broker>,
    listener: &'static str,
    head: Head,
    body: &Bytes,
) -> Result<Response, String> {
    let quorum = broker.quorum().replica().ok_or("the metadata log is not open yet")?;
    macro_rules! raft {
        ($kind:ident, $request:ty) => {{
            let request = RaftRequest::$kind(decode::<$request>(head, body)?);
            match quorum.request(listener, request).await {
                Some(RaftResponse::$kind(response)) => encode(head, &response, response.error_code),
                _ => {
                    Err("the node is shutting down, or its metadata log waits for its disk"
                        .to_owned())
                }
            }
        }};
    }
    macro_rules! controller {
        ($request:ty) => {{
            let response = decode::<$request>(head, body)?.answer(broker).await;
            encode(head, &response, response.error_code)
        }};
    }
    match head.key {
        FetchRequest::KEY => raft!(Fetch, FetchRequest),
        VoteRequest::KEY => raft!(Vote, VoteRequest),
        BeginQuorumEpochRequest::KEY => raft!(BeginQuorumEpoch, BeginQuorumEpochRequest),
        EndQuorumEpochRequest::KEY => raft!(EndQuorumEpoch, EndQuorumEpochRequest),
        FetchSnapshotRequest::KEY => raft!(FetchSnapshot, FetchSnapshotRequest),
        AddRaftVoterRequest::KEY => raft!(AddRaftVoter, AddRaftVoterRequest),
        RemoveRaftVoterRequest::KEY => raft!(RemoveRaftVoter, RemoveRaftVoterRequest),
        UpdateRaftVoterRequest::KEY => raft!(UpdateRaftVoter, UpdateRaftVoterRequest),
        BrokerRegistrationRequest::KEY => controller!(BrokerRegistrationRequest),
        BrokerHeartbeatRequest::KEY => controller!(BrokerHeartbeatRequest),
        ControllerRegistrationRequest::KEY => controller!(ControllerRegistrationRequest),
        AlterPartitionRequest::KEY => controller!(AlterPartitionRequest),
        AssignReplicasToDirsRequest::KEY => controller!(AssignReplicasToDirsRequest),
        AllocateProducerIdsRequest::KEY => controller!(AllocateProducerIdsRequest),
        EnvelopeRequest::KEY => {
            let envelope = decode::<EnvelopeRequest>(head, body)?;
            // The change and its line in the audit log are completed even if the connection ends.
            let (sender, opened) = local::oneshot();
            let broker = Rc::clone(broker);
            spawn(
                async move { drop(sender.send(envelope::open(&broker, listener, envelope).await)) },
            );
            let response = opened.await.ok_or("the node is shutting down")?;
            encode(head, &response, response.error_code)
        }
        key => unreachable!("API {key} is in the list"),
    }
}

fn decode<M: Message>(head: Head, body: &Bytes) -> Result<M, String> {
    let mut reader = Reader::sharing(body);
    M::decode_from(head.version, &mut reader).map_err(|error| format!("bad request: {error}"))
}

fn encode<M: Message>(head: Head, response: &M, error_code: i16) -> Result<Response, String> {
    let mut frame = vec![0; 4]; // The length comes last.
    frame.extend(head.correlation);
    if is_flexible(head.key, head.version) {
        frame.push(0); // No tagged fields.
    }
    response.encode(head.version, &mut frame).map_err(|error| error.to_string())?;
    let length = i32::try_from(frame.len() - 4).map_err(|error| error.to_string())?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(Response { frame, error_code })
}
