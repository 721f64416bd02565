//! Divides the partitions of a flow among its processes, in a group on the target.
//!
//! All members have the same source, topics, field rules and token key.
//!
//! Two processes that copy one partition are safe: a mirror topic skips duplicates, and in `mode = copy` a process aborts
//! when it finds the progress of another (`transaction.rs`).

use std::cell::RefCell;
use std::time::Duration;

use bytes::{Buf, Bytes};
use flowstone_client::{Cluster, Error, Network, check, partition_of};
use flowstone_tls::{hex, sha256};
use flowstone_types::Instant;
use flowstone_wire::messages::join_group_request::JoinGroupRequestProtocol;
use flowstone_wire::messages::leave_group_request::MemberIdentity;
use flowstone_wire::messages::sync_group_request::SyncGroupRequestAssignment;
use flowstone_wire::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};
use flowstone_wire::{ErrorCode, StrBytes, string};

use crate::flow::{Flow, RETRY_AFTER};
use crate::membership::SESSION;
use crate::names::Filter;

/// It differs from Connect's type, so the coordinator refuses this process while MirrorMaker 2 runs.
pub(crate) const PROTOCOL_TYPE: &str = "flowstone-mirror";
const SESSION_MS: i32 = SESSION.as_millis() as i32;
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// A process joins again if its report has changed, but at most once in this time. It keeps its share, and copies meanwhile.
const REPORT_EVERY: Duration = Duration::from_secs(3);

/// The partitions of one of `count` processes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Share {
    /// Below `count`.
    pub rank: u16,
    pub count: u16,
}

impl Share {
    /// The partitions of a topic go to the processes in turn. The topic's name decides where they begin.
    pub fn has(self, topic: &str, index: i32) -> bool {
        let first = partition_of(topic.as_bytes(), self.count.into());
        (i64::from(first) + i64::from(index)).rem_euclid(self.count.into()) == i64::from(self.rank)
    }

    fn to_assignment(self) -> Bytes {
        [self.rank.to_be_bytes(), self.count.to_be_bytes()].concat().into()
    }

    fn of_assignment(mut bytes: &[u8]) -> Option<Self> {
        let share = Self { rank: bytes.try_get_u16().ok()?, count: bytes.try_get_u16().ok()? };
        (share.rank < share.count).then_some(share)
    }
}

/// This process in the group.
#[derive(Clone, Default)]
pub(crate) struct Member {
    coordinator: i32,
    id: StrBytes,
}

impl<N: Network + Clone> Flow<N> {
    /// See [`crate::membership::Membership::share`].
    pub(crate) fn share(&self) -> Option<Share> {
        self.membership.borrow().share()
    }

    /// A command that does not join the group has all partitions.
    pub(crate) fn own_share(&self) -> Share {
        self.share().unwrap_or(Share { rank: 0, count: 1 })
    }

    pub(crate) fn is_member(&self) -> bool {
        self.membership.borrow().has_session(self.now())
    }

    fn renew_session(&self, sent: Instant) {
        self.membership.borrow_mut().renew_session(sent);
        self.changed.notify();
    }

    pub(crate) async fn follow_group(&self, member: &RefCell<Member>, source_id: &str) {
        let mut target = self.clients().1;
        loop {
            let Err(error) = self.be_member(&mut target, member, source_id).await else { continue };
            if error.is(ErrorCode::MemberIdRequired) || error.is(ErrorCode::RebalanceInProgress) {
                continue;
            }
            if error.is(ErrorCode::UnknownMemberId) {
                member.take();
            } else if error.is(ErrorCode::InconsistentGroupProtocol) {
                self.membership.borrow_mut().lose_share();
                self.changed.notify();
                let group = &self.config.group;
                self.warn(format_args!(
                    "waiting for MirrorMaker 2 to stop, or a mirror with another source cluster, mode or key file, or other topics or field rules: it has members in the group {group}. Until then, this file is not in force. A second file needs its own group.id and offset.storage.topic"
                ));
            } else {
                self.warn(error);
            }
            self.sleep(RETRY_AFTER).await;
        }
    }

    /// Processes that differ would each copy a share in their own way. The coordinator refuses a second protocol.
    fn protocol(&self, source_id: &str) -> StrBytes {
        let config = &self.config;
        let Filter { include, exclude } = &self.config.topics;
        let mode =
            format!("{:?} {} {}", config.mode, config.isolation as i8, config.copies_heartbeats);
        let names = config.policy.remote(&config.source.label, "");
        let rules = self.host.digest_of_rules();
        let all =
            [source_id, &mode, &include.text, &exclude.text, &names, &config.offsets_topic, &rules];
        string(format!("shares-{}", hex(&sha256(all.join("\n").as_bytes())[..8])))
    }

    /// Joins the group, and stays a member until a request fails or the report has changed.
    async fn be_member(
        &self,
        target: &mut Cluster<N>,
        member: &RefCell<Member>,
        source_id: &str,
    ) -> Result<(), Error> {
        let protocol = self.protocol(source_id);
        let report = self.report(source_id);
        let name = &self.config.group;
        let what = || format!("group {}", self.config.group);
        let coordinator = target.coordinator(name).await?;
        let group = GroupId(string(name));
        let offered = JoinGroupRequestProtocol::default()
            .with_name(protocol.clone())
            .with_metadata(report.clone());
        let request = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_member_id(member.borrow().id.clone())
            .with_protocol_type(string(PROTOCOL_TYPE))
            .with_protocols(vec![offered]);
        let joined = target.call(coordinator, |_| request).await?;
        if !joined.member_id.is_empty() {
            member.replace(Member { coordinator, id: joined.member_id.clone() });
        }
        check(what, joined.error_code, None)?;
        // Only the leader is told the members.
        let mut ids: Vec<&StrBytes> = joined.members.iter().map(|it| &it.member_id).collect();
        ids.sort();
        let count = u16::try_from(ids.len()).unwrap_or(u16::MAX);
        let assignments = ids.into_iter().zip(0..count).map(|(id, rank)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(id.clone())
                .with_assignment(Share { rank, count }.to_assignment())
        });
        let request = SyncGroupRequest::default()
            .with_group_id(group.clone())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(assignments.collect());
        let synced = target.call(coordinator, |version| match version {
            5.. => request
                .with_protocol_type(Some(string(PROTOCOL_TYPE)))
                .with_protocol_name(Some(protocol.clone())),
            _ => request,
        });
        let sent = self.now();
        let synced = synced.await?;
        check(what, synced.error_code, None)?;
        let share = Share::of_assignment(&synced.assignment)
            .ok_or_else(|| Error::Invalid(format!("{}: the assignment is not valid", what())))?;
        let exclusions = Box::pin(self.store_exclusions(target)).await?;
        let has_lost_share = self.membership.borrow_mut().see_exclusions(exclusions);
        if has_lost_share {
            // The lanes end before the session lets them write again.
            self.changed.notify();
            self.sleep(RETRY_AFTER).await;
        }
        if self.membership.borrow_mut().take_share(share) {
            let Share { rank, count } = share;
            self.log(format_args!("this process copies share {} of {count}", rank + 1));
        }
        self.renew_session(sent);
        let next_report = self.now().after(REPORT_EVERY);
        while self.now() < next_report || self.report(source_id) == report {
            self.sleep(HEARTBEAT_EVERY).await;
            let request = HeartbeatRequest::default()
                .with_group_id(group.clone())
                .with_generation_id(joined.generation_id)
                .with_member_id(joined.member_id.clone());
            let sent = self.now();
            check(what, target.call(coordinator, |_| request).await?.error_code, None)?;
            self.renew_session(sent);
        }
        Ok(())
    }

    /// Lets the other processes take over at once. After a failure, they wait for the session's end.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_one_process_and_all_have_as_many() {
        let shares = [0, 1, 2].map(|rank| Share { rank, count: 3 });
        for index in [0, 1, 7, i32::MAX] {
            assert_eq!(shares.iter().filter(|share| share.has("orders", index)).count(), 1);
        }
        assert_eq!(shares.map(|it| (0..6).filter(|index| it.has("t", *index)).count()), [2; 3]);
        assert_eq!(Share::of_assignment(&shares[2].to_assignment()), Some(shares[2]));
        assert_eq!(Share::of_assignment(&[0; 4]), None);
    }
}
