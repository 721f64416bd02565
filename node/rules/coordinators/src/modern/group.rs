//! The state of a modern group.
//!
//! Invariant: the counts match the members. Only `put` changes those. The counts allow any state, because a compacted log
//! passes through states that never existed. For example, two members may own a partition until a later record is read.

use super::GroupType;
use super::assignment::Snapshot;
use crate::members::{Epochs, Member, Profile};
use crate::request::Text;
use crate::tallies::{Statics, adjust};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Weak;
use flowstone_state_memory::{entry_bytes, node_bytes, text_bytes};
use flowstone_types::{Instant, Timestamp};

pub(crate) type MemberOf<T> = Member<<T as GroupType>::Metadata, <T as GroupType>::Item>;

#[derive(Debug)]
pub(crate) struct ModernGroup<T: GroupType> {
    pub id: Text,
    pub epochs: Epochs,
    pub values: T::Values,
    members: BTreeMap<Text, MemberOf<T>>,
    pub statics: Statics,
    pub counts: T,
    member_bytes: usize,
    /// The number of partitions that members own.
    owned: usize,
    /// The number of partitions in the members' targets.
    targeted: usize,
    /// The number of partitions before members left. They keep their memory, so that the other members can always take over.
    pub(super) reserved: usize,
    /// The targets of the members that have left since the last assignment.
    pub(super) orphaned: BTreeSet<T::Item>,
    /// The assignment that the shell is computing, for as long as the shell has it.
    pub(super) assigning: Weak<Snapshot>,
    /// No timeout of a member is earlier than this.
    pub wake: Instant,
}

impl<T: GroupType> ModernGroup<T> {
    /// A partition is in a target, in an assignment, and in the count of owners.
    pub(super) const PARTITION_BYTES: usize = 5 * size_of::<T::Item>();
    /// A member with the first nodes of its target and of its assignment.
    const MEMBER_BYTES: usize = entry_bytes::<(Text, MemberOf<T>)>() + 2 * node_bytes::<T::Item>();
    /// The first nodes of the members and of the counts.
    const NODES_BYTES: usize =
        node_bytes::<(Text, MemberOf<T>)>() + 4 * node_bytes::<(Text, usize)>();

    pub fn new(id: Text) -> Self {
        Self {
            id,
            epochs: Epochs::FIRST,
            values: T::Values::default(),
            members: BTreeMap::new(),
            statics: Statics::default(),
            counts: T::default(),
            member_bytes: 0,
            owned: 0,
            targeted: 0,
            reserved: 0,
            orphaned: BTreeSet::new(),
            assigning: Weak::new(),
            wake: Instant::NEVER,
        }
    }

    pub fn members(&self) -> &BTreeMap<Text, MemberOf<T>> {
        &self.members
    }

    /// The memory for the group, without its offsets.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + Self::NODES_BYTES
            + self.member_bytes
            + self.partitions() * Self::PARTITION_BYTES
            + self.counts.bytes(&self.values)
    }

    /// The number of partitions whose memory is counted.
    pub(super) fn partitions(&self) -> usize {
        self.owned.max(self.targeted).max(self.reserved)
    }

    /// When the last member left, if this coordinator saw that.
    pub fn empty_since(&self) -> Option<Timestamp> {
        self.epochs.changed.filter(|_| self.members.is_empty()).map(|changed| changed.wall)
    }

    /// Changes fields of a member that are not in the log, such as its deadlines.
    pub fn set_unlogged(&mut self, id: &str, change: impl FnOnce(&mut MemberOf<T>)) {
        if let Some(member) = self.members.get_mut(id) {
            change(member);
            self.wake = self.wake.min(member.deadline());
        }
    }

    /// Sets or removes a member. Returns the previous value.
    pub(super) fn put(&mut self, id: &Text, member: Option<MemberOf<T>>) -> Option<MemberOf<T>> {
        let previous = self.members.remove(id);
        self.counts.count(id, previous.as_ref(), member.as_ref());
        for (member, is_added) in [(&previous, false), (&member, true)] {
            let Some(Member { metadata, current, target, .. }) = member else { continue };
            self.statics.change(id, metadata.instance(), is_added);
            adjust(
                &mut self.member_bytes,
                Self::MEMBER_BYTES + text_bytes(id) + metadata.bytes(),
                is_added,
            );
            adjust(&mut self.owned, current.assigned.len() + current.revoking.len(), is_added);
            adjust(&mut self.targeted, target.as_deref().map_or(0, BTreeSet::len), is_added);
        }
        if let Some(member) = member {
            self.wake = self.wake.min(member.deadline());
            self.members.insert(id.clone(), member);
        }
        previous
    }
}
