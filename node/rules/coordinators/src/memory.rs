//! Counts each group, with its offsets, against the node's memory for groups, and asks before a group grows.

use crate::group::Group;
use crate::groups::{Effect, Groups};
use crate::offsets::OffsetKey;
use crate::request::Text;
use alloc::vec::Vec;
use flowstone_state_memory::{ItemKind, Owner, Sender, StateMemory, entry_bytes, text_bytes};

/// The memory of a group before a change.
#[derive(Clone, Copy)]
pub(crate) struct Footprint {
    /// For the members, and the other state of the group's protocol.
    pub members: usize,
    /// For the offsets and the group's entry.
    rest: usize,
    /// The part of both that is from the reserve. `None` for a group that does not exist yet.
    borrowed: Option<usize>,
    /// Who causes the change.
    sender: Sender,
}

impl Footprint {
    /// A change that no client has asked for counts for the client that last enlarged the group.
    fn of(id: &str, group: Option<&Group>, sender: Sender) -> Self {
        let entry = entry_bytes::<(Text, Group)>() + text_bytes(id);
        group.map_or(Self { members: 0, rest: entry, borrowed: None, sender }, |group| Self {
            members: group.kind.bytes(),
            rest: entry + group.offsets.bytes(),
            borrowed: Some(group.borrowed.bytes()),
            sender: if sender == Sender::BROKER { group.charge.sender() } else { sender },
        })
    }

    fn owner(self, id: &str) -> Owner<'_> {
        Owner { kind: ItemKind::Group, name: id, sender: self.sender }
    }

    /// Whether the members may take so many bytes.
    pub fn admits(
        self,
        memory: &StateMemory,
        id: &Text,
        members: usize,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let owner = self.owner(id);
        let before = self.rest + self.members;
        let after = self.rest + members;
        let fits = match self.borrowed {
            Some(borrowed) => memory.admits_with_reserve(owner, before, after, borrowed),
            None => memory.admits(owner, before, after),
        };
        if !fits {
            effects.push(Effect::OutOfMemory { group: id.clone() });
        }
        fits
    }
}

impl Groups {
    pub(crate) fn footprint(&self, id: &str) -> Footprint {
        Footprint::of(id, self.by_id.get(id), self.sender)
    }

    /// Whether a group, which need not exist, may take `more` bytes.
    pub(crate) fn may_grow(&self, id: &Text, more: usize, effects: &mut Vec<Effect>) -> bool {
        more == 0 || {
            let footprint = self.footprint(id);
            footprint.admits(&self.config.memory, id, footprint.members + more, effects)
        }
    }

    /// Counts what a group takes now.
    pub(crate) fn recount(&mut self, id: &str) {
        if let Some(group) = self.by_id.get_mut(id) {
            let now = Footprint::of(id, Some(group), self.sender);
            self.config.memory.count_with_reserve(
                &mut group.charge,
                &mut group.borrowed,
                now.owner(id),
                now.members + now.rest,
            );
        }
    }

    /// The same for the groups of these offsets.
    pub(crate) fn recount_all<'a>(&mut self, keys: impl IntoIterator<Item = &'a OffsetKey>) {
        let mut last = None;
        for key in keys {
            if last.replace(&key.group) != Some(&key.group) {
                self.recount(&key.group);
            }
        }
    }
}
