//! The members of one group, the member ids that were given out and not used yet, and counts over them.
//!
//! Separate so that one type maintains the counts: how many members support each protocol, how many wait for
//! the next generation, and their memory. Every JoinGroup needs them, so they must not be calculated each time.
//!
//! Invariant: the counts match the members.

use super::member::{Member, Waiting};
use crate::groups::RequestId;
use crate::request::{Protocol, Text};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_state_memory::{entry_bytes, text_bytes};
use flowstone_types::Instant;

#[derive(Clone, Default, Debug)]
pub(crate) struct Roster {
    members: BTreeMap<Text, Member>,
    /// Member ids by group instance id.
    statics: BTreeMap<Text, Text>,
    /// How many members support each protocol.
    support: BTreeMap<Text, usize>,
    awaiting_join: usize,
    /// Ids given out with `MEMBER_ID_REQUIRED`, and until when each is valid (KIP-394).
    invited: BTreeMap<Text, Instant>,
    /// The memory for members and given out ids, without assignments.
    bytes: usize,
}

impl Roster {
    /// The memory for data of clients.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn invite(&mut self, id: Text, until: Instant) {
        self.bytes += invitation_bytes(&id);
        let other = self.invited.insert(id, until);
        assert!(other.is_none(), "an id is handed out once");
    }

    /// Removes an id that was given out.
    pub fn uninvite(&mut self, id: &str) {
        if self.invited.remove(id).is_some() {
            self.bytes -= invitation_bytes(id);
        }
    }

    pub fn is_invited(&self, id: &str) -> bool {
        self.invited.contains_key(id)
    }

    /// The ids that were given out and not used yet, and until when each is valid.
    pub fn invited(&self) -> &BTreeMap<Text, Instant> {
        &self.invited
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The number of members that wait for the next generation.
    pub fn awaiting_join(&self) -> usize {
        self.awaiting_join
    }

    pub fn contains(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    pub fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    pub fn member_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.members.get_mut(id)
    }

    /// The members, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (&Text, &Member)> {
        self.members.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Text, &mut Member)> {
        self.members.iter_mut()
    }

    /// The ids of members for which `wanted` returns true.
    pub fn ids_where(&self, wanted: impl Fn(&Member) -> bool) -> Vec<Text> {
        self.iter().filter(|(_, member)| wanted(member)).map(|(id, _)| id.clone()).collect()
    }

    /// The id of the member with this group instance id.
    pub fn static_id(&self, instance: &str) -> Option<&Text> {
        self.statics.get(instance)
    }

    /// The longest rebalance timeout of all members.
    pub fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|m| m.rebalance_timeout).max().unwrap_or_default()
    }

    pub fn add(&mut self, id: Text, member: Member) {
        if let Some(instance) = &member.instance {
            let other = self.statics.insert(instance.clone(), id.clone());
            assert!(other.is_none(), "one member an instance id");
        }
        self.bytes += member.bytes(&id);
        self.count_protocols(&member.protocols);
        self.awaiting_join += usize::from(matches!(member.waiting, Waiting::Join(_)));
        let other = self.members.insert(id, member);
        assert!(other.is_none(), "a member joins once");
    }

    pub fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        if let Some(instance) = &member.instance {
            self.statics.remove(instance);
        }
        self.bytes -= member.bytes(id);
        self.discount_protocols(&member.protocols);
        self.awaiting_join -= usize::from(matches!(member.waiting, Waiting::Join(_)));
        Some(member)
    }

    /// Sets the request on which `id` waits. Returns the previous one.
    pub fn wait(&mut self, id: &str, waiting: Waiting) -> Waiting {
        let member = self.members.get_mut(id).expect("the caller found this member");
        let before = core::mem::replace(&mut member.waiting, waiting);
        self.awaiting_join += usize::from(matches!(waiting, Waiting::Join(_)));
        self.awaiting_join -= usize::from(matches!(before, Waiting::Join(_)));
        before
    }

    /// The JoinGroup on which `id` waits. The member then no longer waits.
    pub fn take_join(&mut self, id: &str) -> Option<RequestId> {
        match self.members.get(id)?.waiting {
            Waiting::Join(request) => {
                self.wait(id, Waiting::Nothing);
                Some(request)
            }
            Waiting::Nothing | Waiting::Sync(_) => None,
        }
    }

    /// The SyncGroup on which `id` waits. The member then no longer waits.
    pub fn take_sync(&mut self, id: &str) -> Option<RequestId> {
        match self.members.get(id)?.waiting {
            Waiting::Sync(request) => {
                self.wait(id, Waiting::Nothing);
                Some(request)
            }
            Waiting::Nothing | Waiting::Join(_) => None,
        }
    }

    pub fn set_protocols(&mut self, id: &str, protocols: Vec<Protocol>) {
        let member = self.members.get_mut(id).expect("the caller found this member");
        self.bytes -= member.bytes(id);
        let before = core::mem::replace(&mut member.protocols, protocols);
        self.bytes += member.bytes(id);
        let after = member.protocols.clone();
        self.discount_protocols(&before);
        self.count_protocols(&after);
    }

    /// Whether all members support one of `protocols`.
    pub fn shares_one_of(&self, protocols: &[Protocol]) -> bool {
        protocols.iter().any(|p| self.supported_by_all(&p.name))
    }

    /// Of the protocols that all members support, the one that most members prefer. In a tie, the first
    /// member's preference decides. `None` if there is no such protocol, which the checks before prevent.
    pub fn vote(&self) -> Option<Text> {
        let mut votes: BTreeMap<&Text, usize> = BTreeMap::new();
        for member in self.members.values() {
            let choice = member.protocols.iter().find(|p| self.supported_by_all(&p.name))?;
            *votes.entry(&choice.name).or_default() += 1;
        }
        let most = votes.values().copied().max()?;
        let first = self.members.values().next()?;
        let mut names = first.protocols.iter().map(|p| &p.name);
        names.find(|name| votes.get(name) == Some(&most)).cloned()
    }

    fn supported_by_all(&self, protocol: &str) -> bool {
        self.support.get(protocol).copied().unwrap_or(0) == self.members.len()
    }

    fn count_protocols(&mut self, protocols: &[Protocol]) {
        for protocol in protocols {
            *self.support.entry(protocol.name.clone()).or_default() += 1;
        }
    }

    fn discount_protocols(&mut self, protocols: &[Protocol]) {
        for protocol in protocols {
            let count = self.support.get_mut(&protocol.name).expect("it was counted");
            *count -= 1;
            if *count == 0 {
                self.support.remove(&protocol.name);
            }
        }
    }
}

fn invitation_bytes(id: &str) -> usize {
    entry_bytes::<(Text, Instant)>() + text_bytes(id)
}
