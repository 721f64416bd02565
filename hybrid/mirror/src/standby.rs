//! Chooses the active process of a flow, in a group on the target.
//!
//! This only avoids double work. Two active processes are safe: a mirror topic skips duplicates, and in `mode = copy` the
//! later producer fences the earlier one. So a process stays active while the coordinator cannot be reached.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::{Cluster, Error, Network, check};
use flowstone_wire::messages::join_group_request::JoinGroupRequestProtocol;
use flowstone_wire::messages::leave_group_request::MemberIdentity;
use flowstone_wire::messages::sync_group_request::SyncGroupRequestAssignment;
use flowstone_wire::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};
use flowstone_wire::{ErrorCode, StrBytes, string};

use crate::flow::{Flow, RETRY_AFTER};

/// It differs from Connect's type, so the coordinator refuses this process while MirrorMaker 2 runs.
const PROTOCOL_TYPE: &str = "flowstone-mirror";
const PROTOCOL: &str = "standby";
/// A standby takes over after this time.
const SESSION_MS: i32 = 10_000;
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// The metadata and the assignment of the active member. Those of a standby are empty.
const ACTIVE: &[u8] = b"active";

/// This process in the group.
#[derive(Clone, Default)]
pub(crate) struct Member {
    coordinator: i32,
    id: StrBytes,
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn elect(&self, member: &RefCell<Member>) -> Infallible {
        let (mut target, mut role) = (self.clients().1, None);
        loop {
            let Err(error) = self.be_member(&mut target, member, &mut role).await;
            if error.is(ErrorCode::MemberIdRequired) || error.is(ErrorCode::RebalanceInProgress) {
                continue;
            }
            if error.is(ErrorCode::UnknownMemberId) {
                member.take();
            } else if error.is(ErrorCode::InconsistentGroupProtocol) {
                let group = &self.config.group;
                self.warn(format_args!(
                    "waiting for MirrorMaker 2 to stop: it has members in the group {group}"
                ));
            } else {
                self.warn(error);
            }
            self.sleep(RETRY_AFTER).await;
        }
    }

    /// Joins the group, and stays a member until a request fails.
    async fn be_member(
        &self,
        target: &mut Cluster<N>,
        member: &RefCell<Member>,
        role: &mut Option<bool>,
    ) -> Result<Infallible, Error> {
        let (name, what) = (&self.config.group, || format!("group {}", self.config.group));
        let (coordinator, group) = (target.coordinator(name).await?, GroupId(string(name)));
        let bytes = |is_active| Bytes::from_static(if is_active { ACTIVE } else { b"" });
        let protocol = JoinGroupRequestProtocol::default().with_name(string(PROTOCOL));
        let request = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_member_id(member.borrow().id.clone())
            .with_protocol_type(string(PROTOCOL_TYPE))
            .with_protocols(vec![protocol.with_metadata(bytes(self.is_active.get()))]);
        let joined = target.call(coordinator, |_| request).await?;
        if !joined.member_id.is_empty() {
            member.replace(Member { coordinator, id: joined.member_id.clone() });
        }
        check(what, joined.error_code, None)?;
        // Only the leader is told the members.
        let active = joined.members.iter().position(|it| it.metadata == ACTIVE).unwrap_or(0);
        let assignments = joined.members.iter().enumerate().map(|(at, it)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(it.member_id.clone())
                .with_assignment(bytes(at == active))
        });
        let request = SyncGroupRequest::default()
            .with_group_id(group.clone())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(assignments.collect());
        let synced = target.call(coordinator, |version| match version {
            5.. => request
                .with_protocol_type(Some(string(PROTOCOL_TYPE)))
                .with_protocol_name(Some(string(PROTOCOL))),
            _ => request,
        });
        let synced = synced.await?;
        check(what, synced.error_code, None)?;
        let is_active = synced.assignment == ACTIVE;
        if role.replace(is_active) != Some(is_active) {
            self.log(if is_active {
                "this process is active"
            } else {
                "this process is a standby: another process copies"
            });
        }
        self.is_active.set(is_active);
        self.changed.notify();
        loop {
            self.sleep(HEARTBEAT_EVERY).await;
            let request = HeartbeatRequest::default()
                .with_group_id(group.clone())
                .with_generation_id(joined.generation_id)
                .with_member_id(joined.member_id.clone());
            check(what, target.call(coordinator, |_| request).await?.error_code, None)?;
        }
    }

    /// Lets a standby take over at once. After a failure, the standby waits for the session's end.
    pub(crate) async fn leave(&self, Member { coordinator, id }: Member) {
        if id.is_empty() {
            return;
        }
        let request =
            LeaveGroupRequest::default().with_group_id(GroupId(string(&self.config.group)));
        let build = |version| match version {
            3.. => request.with_members(vec![MemberIdentity::default().with_member_id(id)]),
            _ => request.with_member_id(id),
        };
        drop(self.clients().1.call(coordinator, build).await);
    }
}
