//! The `oneOf` and `anyOf` whose branches all list their values, such as country codes with a title each.
//!
//! A value can fit only the branches that list it. So a long union costs no more than an `enum`.

use std::collections::BTreeMap;

use super::compile::{Check, Node};
use super::tape::{Id, Tape};

/// Fewer branches are tried one after the other.
const BRANCHES_MIN: usize = 8;
/// The most bytes of the lists of one schema. Branches may refer to the same long `enum` many times.
const BYTES_MAX: usize = 4 << 20;

/// The key of a value, and a branch that lists the value.
pub(super) type Listed = (Box<[u8]>, Id);

#[derive(Default, Debug)]
pub(super) struct Constants {
    /// By the array of the branches. Each list is sorted.
    unions: BTreeMap<Id, Box<[Listed]>>,
    pub memory_bytes: usize,
}

impl Constants {
    pub(super) fn of(tape: &Tape<'_>, nodes: &[Option<Box<Node>>]) -> Self {
        let mut constants = Self::default();
        for check in nodes.iter().flatten().flat_map(|it| &it.checks) {
            if let Check::OneOf(all) | Check::AnyOf(all) = check
                && tape.at(*all).count() >= BRANCHES_MIN
                && let Some(listed) =
                    constants.list(tape.at(*all).elements().map(|it| it.id), nodes)
            {
                constants.unions.insert(*all, listed);
            }
        }
        constants
    }

    /// The values of a union, if each branch lists its own.
    pub(super) fn of_union(&self, all: Id) -> Option<&[Listed]> {
        self.unions.get(&all).map(|it| &**it)
    }

    fn list(
        &mut self,
        branches: impl Iterator<Item = Id>,
        nodes: &[Option<Box<Node>>],
    ) -> Option<Box<[Listed]>> {
        let checks = |id: Id| nodes[id as usize].as_ref().map_or(&[][..], |it| &it.checks);
        let mut listed = Vec::new();
        for branch in branches {
            let target = if let [Check::Ref(id)] = checks(branch) { *id } else { branch };
            let Some(Check::Values(_, keys)) = checks(target).first() else { return None };
            for key in keys {
                self.memory_bytes += 2 * size_of::<Listed>() + key.len();
                if self.memory_bytes > BYTES_MAX {
                    return None;
                }
                listed.push((key.clone(), branch));
            }
        }
        listed.sort_unstable();
        listed.dedup();
        Some(listed.into())
    }
}
