//! A member of a classic group, alone in it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;
use flowstone_client::{Error, check};
use flowstone_wire::messages::join_group_request::JoinGroupRequestProtocol;
use flowstone_wire::messages::sync_group_request::SyncGroupRequestAssignment;
use flowstone_wire::messages::{GroupId, HeartbeatRequest, JoinGroupRequest, SyncGroupRequest};
use flowstone_wire::{ErrorCode, StrBytes, string};

use super::{ANSWER_WITHIN, Client, code};

/// Who a member is.
pub struct Membership {
    group: GroupId,
    member: StrBytes,
    generation: i32,
}

/// The version in which heartbeats are sent.
const HEARTBEAT_VERSION: i16 = 2;

/// Joins a group that nobody else is in, and gets an assignment.
pub fn join_group(
    client: &mut Client,
    group: &str,
    session: Duration,
) -> anyhow::Result<Membership> {
    let group = GroupId(string(group.to_owned()));
    let mut protocol = JoinGroupRequestProtocol::default();
    protocol.name = string("range");
    let mut request = JoinGroupRequest::default();
    request.group_id = group.clone();
    request.session_timeout_ms = session.as_millis() as i32;
    request.rebalance_timeout_ms = session.as_millis() as i32;
    request.protocol_type = string("consumer");
    request.protocols = vec![protocol];
    let until = Instant::now() + ANSWER_WITHIN;
    let joined = loop {
        let answer = client.ask(2, &request)?; // Before KIP-394: no id is needed beforehand.
        match answer.error_code {
            0 => break answer,
            code if Instant::now() > until => bail!("cannot join: {code}"),
            _ => sleep(Duration::from_millis(100)), // The coordinator is loading.
        }
    };
    let mut assignment = SyncGroupRequestAssignment::default();
    assignment.member_id = joined.member_id.clone();
    let mut request = SyncGroupRequest::default();
    request.group_id = group.clone();
    request.generation_id = joined.generation_id;
    request.member_id = joined.member_id.clone();
    request.assignments = vec![assignment];
    let answer = client.ask(2, &request)?;
    check(|| "assignment".to_owned(), answer.error_code, None)?;
    Ok(Membership { group, member: joined.member_id, generation: joined.generation_id })
}

/// Sends a heartbeat without waiting for its answer; returns its number.
pub fn send_heartbeat(client: &mut Client, who: &Membership) -> Result<i32, Error> {
    let mut request = HeartbeatRequest::default();
    request.group_id = who.group.clone();
    request.generation_id = who.generation;
    request.member_id = who.member.clone();
    client.send(HEARTBEAT_VERSION, &request)
}

/// What the coordinator says to a heartbeat.
pub fn heartbeat_answer(client: &mut Client, number: i32) -> Result<ErrorCode, Error> {
    let answer = client.receive::<HeartbeatRequest>(HEARTBEAT_VERSION, number)?;
    Ok(code(answer.error_code))
}
