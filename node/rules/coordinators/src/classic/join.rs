//! JoinGroup: adds members to a group.

use super::group::{ClassicGroup, Preparing, State};
use super::member::{MEMBER_BYTES, Member, Waiting, protocol_bytes};
use super::subscription::{Subscription, read_assignment};
use crate::config::{
    Config, GROUP_BYTES_MAX, JOIN_BYTES_MAX, MEMBER_TEXT_BYTES_MAX, NEW_MEMBER_JOIN_TIMEOUT_MS,
    PROTOCOLS_MAX,
};
use crate::error::Error;
use crate::groups::{RequestId, Turn};
use crate::records;
use crate::request::{Answer, JoinGroup, JoinRefused, Protocol, Text};
use crate::writes::{Replacement, Then};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::once;
use core::time::Duration;
use flowstone_types::millis;

/// From this version on, a new member must join again with the id that it was given (KIP-394).
pub(crate) const ID_REQUIRED_SINCE: i16 = 4;
/// From this version on, a leader can be told to skip the assignment (KIP-814).
pub(crate) const SKIP_ASSIGNMENT_SINCE: i16 = 9;

/// The error of a JoinGroup that is invalid in any state of its group.
pub(crate) fn problem_of(join: &JoinGroup, config: &Config) -> Option<Error> {
    let timeouts = config.session_timeout_ms_min..=config.session_timeout_ms_max;
    if !timeouts.contains(&join.session_timeout_ms) {
        Some(Error::InvalidSessionTimeout)
    } else if join.protocols.len() > PROTOCOLS_MAX
        || bytes_of(join) > JOIN_BYTES_MAX
        || texts_of(join).any(|text| text.len() > MEMBER_TEXT_BYTES_MAX)
    {
        Some(Error::InvalidRequest)
    } else {
        None
    }
}

impl ClassicGroup {
    /// Handles a JoinGroup that [`problem_of`] has accepted.
    pub fn join(&mut self, id: RequestId, mut join: JoinGroup, turn: &mut Turn<'_>) {
        join.protocols = kept(&join.protocols);
        let refuse = |turn: &mut Turn<'_>, error, member: &str| {
            let member = Text::from(member);
            turn.answer(id, Answer::Join(Err(JoinRefused { error, member })));
        };
        if !self.has_room_for(&join.member, turn.config) {
            self.remove(&join.member);
            refuse(turn, Error::GroupMaxSizeReached, "");
            self.complete_join_if_all_are_here(turn);
        } else if growth_of(&join, Some(self)) > GROUP_BYTES_MAX.saturating_sub(self.roster.bytes())
        {
            refuse(turn, Error::GroupMaxSizeReached, &join.member);
        } else if matches!(self.state, State::Dead) {
            refuse(turn, Error::CoordinatorNotAvailable, &join.member);
        } else if !self.supports(&join.protocol_type, &join.protocols) {
            refuse(turn, Error::InconsistentGroupProtocol, &join.member);
        } else if join.member.is_empty() {
            self.join_new(id, join, turn);
        } else if self.roster.is_invited(&join.member) {
            if join.instance.is_some() {
                // Only dynamic members are asked to join again with an id. Kafka returns an error here too.
                refuse(turn, Error::UnknownServerError, &join.member);
            } else {
                let member = join.member.clone();
                self.add_member(id, member, join, turn);
            }
        } else if let Err(error) = self.validate(&join.member, join.instance.as_ref()) {
            refuse(turn, error, &join.member);
        } else {
            self.join_known(id, join, turn);
        }
    }

    fn join_new(&mut self, id: RequestId, join: JoinGroup, turn: &mut Turn<'_>) {
        let name = join.instance.as_ref().unwrap_or(&join.client_id);
        let member = Text::from(format!("{name}-{}", HyphenatedUuid(join.fresh)));
        assert!(!self.roster.contains(&member), "122 random bits do not come twice");
        match &join.instance {
            Some(instance) => match self.roster.static_id(instance).cloned() {
                Some(old) => self.replace_static(id, &old, &member, join, turn),
                None => self.add_member(id, member, join, turn),
            },
            None if join.version >= ID_REQUIRED_SINCE => {
                let until = turn.now.clock.after(millis(join.session_timeout_ms));
                self.roster.invite(member.clone(), until);
                self.wake_by(until);
                let refused = JoinRefused { error: Error::MemberIdRequired, member };
                turn.answer(id, Answer::Join(Err(refused)));
            }
            None => self.add_member(id, member, join, turn),
        }
    }

    fn join_known(&mut self, id: RequestId, join: JoinGroup, turn: &mut Turn<'_>) {
        let member = join.member.clone();
        let known = self.roster.member(&member).expect("validated by the caller");
        let same = known.protocols == join.protocols;
        let rejoins = match self.state {
            State::Preparing(_) => true,
            // The member may not have received the answer to its first JoinGroup.
            State::Completing { .. } => !same,
            // A leader that joins again wants a rebalance, because the topics it reads may have changed.
            State::Stable { .. } => !same || self.is_leader(&member),
            State::Empty | State::Dead => unreachable!("a group with members is neither"),
        };
        if rejoins {
            self.update_member(id, &member, join, turn);
            self.rebalance_or_complete(turn);
        } else {
            let mut joined = self.joined(&member);
            if matches!(self.state, State::Stable { .. }) {
                joined.members.clear(); // This member is never the leader.
            }
            turn.answer(id, Answer::Join(Ok(joined)));
        }
    }

    fn add_member(&mut self, id: RequestId, member: Text, join: JoinGroup, turn: &mut Turn<'_>) {
        if let State::Preparing(Preparing::Initial { grew, .. }) = &mut self.state {
            *grew = true;
        }
        if self.roster.is_empty() {
            self.protocol_type = Some(join.protocol_type.clone());
        }
        self.roster.uninvite(&member);
        let deadline = turn.now.clock.after(millis(NEW_MEMBER_JOIN_TIMEOUT_MS));
        let (session_timeout, rebalance_timeout) = timeouts_of(&join);
        let new = Member {
            instance: join.instance,
            client_id: join.client_id,
            client_host: join.client_host,
            session_timeout,
            rebalance_timeout,
            protocols: join.protocols,
            assignment: Bytes::new(),
            waiting: Waiting::Join(id),
            newcomer: true,
            synced: false,
            deadline,
        };
        self.roster.add(member.clone(), new);
        self.leader.get_or_insert(member);
        self.wake_by(deadline);
        self.rebalance_or_complete(turn);
    }

    /// Updates the data of a member, and makes it wait for the next generation.
    fn update_member(&mut self, id: RequestId, member: &str, join: JoinGroup, turn: &mut Turn<'_>) {
        let (session_timeout, rebalance_timeout) = timeouts_of(&join);
        self.roster.set_protocols(member, join.protocols);
        let known = self.roster.member_mut(member).expect("the caller found it");
        known.session_timeout = session_timeout;
        known.rebalance_timeout = rebalance_timeout;
        self.let_wait(member, Waiting::Join(id), turn);
    }

    /// Makes `member` wait on a new request. An earlier request that it waits on gets an error. The client has
    /// given that one up, because its connection carries one request at a time.
    pub fn let_wait(&mut self, member: &str, waiting: Waiting, turn: &mut Turn<'_>) {
        match self.roster.wait(member, waiting) {
            Waiting::Nothing => {}
            Waiting::Join(id) => {
                let member = Text::from(member);
                let refused = JoinRefused { error: Error::RebalanceInProgress, member };
                turn.answer(id, Answer::Join(Err(refused)));
            }
            Waiting::Sync(id) => turn.answer(id, Answer::Sync(Err(Error::RebalanceInProgress))),
        }
    }

    /// A static member has returned without an id, as after a restart (KIP-345). It takes its old place with a
    /// new id, and the old id is fenced. A stable group does not rebalance, unless the member owed it a rebalance.
    fn replace_static(
        &mut self,
        id: RequestId,
        old_id: &Text,
        new_id: &Text,
        join: JoinGroup,
        turn: &mut Turn<'_>,
    ) {
        let instance = join.instance.clone().expect("the caller found it by its instance id");
        let old_leader = self.leader.clone().unwrap_or_else(|| old_id.clone());
        let version = join.version;
        if let Some(waiting) = self.roster.take_join(old_id) {
            let member = old_id.clone();
            let refused = JoinRefused { error: Error::FencedInstanceId, member };
            turn.answer(waiting, Answer::Join(Err(refused)));
        }
        if let Some(waiting) = self.roster.take_sync(old_id) {
            turn.answer(waiting, Answer::Sync(Err(Error::FencedInstanceId)));
        }
        let old = self.roster.remove(old_id).expect("the caller found it");
        self.roster.add(new_id.clone(), Member { newcomer: false, ..old.clone() });
        if self.is_leader(old_id) {
            self.leader = Some(new_id.clone());
        }
        self.hear_from(new_id, turn.now.clock);
        self.update_member(id, new_id, join, turn);
        match self.state {
            State::Stable { .. }
                if self.roster.vote() == self.protocol && !self.owes_rebalance(&old) =>
            {
                let generation = self.generation;
                let new_id = new_id.clone();
                let old_id = old_id.clone();
                let back =
                    Replacement { generation, instance, old_id, old, new_id, old_leader, version };
                self.returned(back, turn);
            }
            // The leader may know the old id, and would assign partitions to it.
            State::Completing { .. } | State::Stable { .. } => self.prepare_rebalance(turn),
            State::Preparing(_) => self.complete_join_if_all_are_here(turn),
            State::Empty | State::Dead => unreachable!("a group with members is neither"),
        }
    }
}

impl ClassicGroup {
    /// Whether the member's assignment lacks a partition that it owned, and no other member has that partition. A cooperative
    /// consumer then starts a second rebalance (KIP-429). After a restart, it does not know that.
    fn owes_rebalance(&self, member: &Member) -> bool {
        let protocol = self.protocol.as_deref().filter(|_| self.uses_consumer_protocol());
        let metadata = protocol.and_then(|protocol| member.metadata(protocol));
        let subscription = metadata.and_then(|it| Subscription::read(it));
        // A name may be long, so it is looked up once for all its partitions.
        let mut unassigned: BTreeMap<_, BTreeSet<i32>> = BTreeMap::new();
        let owned = subscription.into_iter().flat_map(|it| it.owned);
        for (topic, indexes) in owned.filter(|(_, indexes)| !indexes.is_empty()) {
            unassigned.entry(topic).or_default().extend(indexes);
        }
        // The member's own assignment usually has them all. Then no other assignment is read.
        for member in once(member).chain(self.roster.iter().map(|(_, other)| other)) {
            if unassigned.is_empty() {
                break;
            }
            let Some(assignment) = read_assignment(&member.assignment) else { return false };
            for (topic, indexes) in assignment.partitions {
                let Some(left) = unassigned.get_mut(&topic) else { continue };
                for index in indexes {
                    left.remove(&index);
                }
                if left.is_empty() {
                    unassigned.remove(&topic);
                }
            }
        }
        !unassigned.is_empty()
    }

    /// A static member has returned with a new id. The log must have the id before the member is answered.
    fn returned(&mut self, back: Replacement, turn: &mut Turn<'_>) {
        match self.returned.iter_mut().find(|other| other.new_id == back.old_id) {
            // It returned again before the log had the previous id.
            Some(before) => {
                before.new_id = back.new_id;
                before.version = back.version;
            }
            None => self.returned.push(back),
        }
        if !self.stores_returned {
            self.store_returned(turn);
        }
    }

    /// A record contains all members. So static members that return while a record is being written share the
    /// next one. Otherwise, if all of them restart, each would write all others.
    pub fn store_returned(&mut self, turn: &mut Turn<'_>) {
        let mut returned = core::mem::take(&mut self.returned);
        // The others have joined the next generation meanwhile.
        returned.retain(|back| self.stands_as_replaced(back));
        self.stores_returned = !returned.is_empty();
        if self.stores_returned {
            let record = records::group(self, |_, member| member.assignment.clone());
            turn.append([record].into(), Then::Replaced { group: self.id.clone(), returned });
        }
    }
}

/// The session timeout and the rebalance timeout. Version 0 has only the first.
fn timeouts_of(join: &JoinGroup) -> (Duration, Duration) {
    let session = millis(join.session_timeout_ms);
    let rebalance =
        if join.rebalance_timeout_ms == -1 { session } else { millis(join.rebalance_timeout_ms) };
    (session, rebalance)
}

/// Keeps the first protocol of each name, because duplicates would count as the support of several members. The
/// metadata is copied, because a slice would keep the whole frame in memory.
pub(crate) fn kept(protocols: &[Protocol]) -> Vec<Protocol> {
    let mut kept: Vec<Protocol> = Vec::with_capacity(protocols.len());
    for Protocol { name, metadata } in protocols {
        if !kept.iter().any(|other| other.name == *name) {
            let metadata = Bytes::copy_from_slice(metadata);
            kept.push(Protocol { name: name.clone(), metadata });
        }
    }
    kept
}

/// The texts of a member that a group's record contains.
fn texts_of(join: &JoinGroup) -> impl Iterator<Item = &Text> {
    let protocols = join.protocols.iter().map(|protocol| &protocol.name);
    let own = [&join.protocol_type, &join.client_id, &join.client_host];
    own.into_iter().chain(&join.instance).chain(protocols)
}

/// The memory that a join adds to its group. A member that repeats its protocols adds none.
pub(crate) fn growth_of(join: &JoinGroup, group: Option<&ClassicGroup>) -> usize {
    let known = group.and_then(|ClassicGroup { roster, .. }| {
        let holder = join.instance.as_ref().and_then(|instance| roster.static_id(instance));
        roster.member(holder.unwrap_or(&join.member))
    });
    let protocols = protocol_bytes(&join.protocols);
    match known {
        Some(member) => protocols.saturating_sub(protocol_bytes(&member.protocols)),
        None => MEMBER_BYTES + protocols + texts_of(join).map(|text| text.len()).sum::<usize>(),
    }
}

fn bytes_of(join: &JoinGroup) -> usize {
    let protocols = join.protocols.iter().map(|p| p.name.len() + p.metadata.len()).sum::<usize>();
    let instance = join.instance.as_ref().map_or(0, |instance| instance.len());
    protocols + instance + join.protocol_type.len() + join.client_id.len() + join.client_host.len()
}

/// Formats an id as Java prints a UUID: 8-4-4-4-12 hexadecimal digits.
struct HyphenatedUuid(u128);

impl core::fmt::Display for HyphenatedUuid {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        // Sets version 4 and variant 1, whatever the random bits are.
        let bits = self.0 & !(0xf << 76) & !(0x3 << 62) | (0x4 << 76) | (0x2 << 62);
        write!(
            f,
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            bits >> 96,
            (bits >> 80) & 0xffff,
            (bits >> 64) & 0xffff,
            (bits >> 48) & 0xffff,
            bits & 0xffff_ffff_ffff
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn member_ids_end_like_javas() {
        let text = HyphenatedUuid(u128::MAX).to_string();
        assert_eq!(text, "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert_eq!(HyphenatedUuid(1).to_string(), "00000000-0000-4000-8000-000000000001");
    }
}
