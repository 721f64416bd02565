//! Finds the patterns that match a resource name: literal names, prefixes, and `*` for every name.
//!
//! A lookup costs one search among the literal names, and one for each prefix that matches or nearly does. A copy shares its
//! maps with the original, so a change costs no pass over the other patterns.

use flowstone_metadata::OrdMap;
use flowstone_types::AclPattern;
use std::sync::Arc;

/// The literal name that matches every name.
pub const EVERY_NAME: &str = "*";

/// Values by pattern.
#[derive(Clone, Debug)]
pub struct Names<T> {
    /// The value of `*`.
    pub every: Option<T>,
    literal: OrdMap<Arc<str>, T>,
    prefixes: OrdMap<Arc<str>, T>,
}

impl<T> Default for Names<T> {
    fn default() -> Self {
        Self { every: None, literal: OrdMap::new(), prefixes: OrdMap::new() }
    }
}

impl<T: Clone> Names<T> {
    /// Sets or removes the value of a pattern.
    pub fn set(&mut self, pattern: AclPattern, name: &str, value: Option<T>) {
        let values = match pattern {
            AclPattern::Literal if name == EVERY_NAME => {
                self.every = value;
                return;
            }
            AclPattern::Literal => &mut self.literal,
            AclPattern::Prefixed => &mut self.prefixes,
        };
        match value {
            Some(value) => values.insert(name.into(), value),
            None => values.remove(name),
        };
    }

    /// Whether no pattern has a value.
    pub fn is_empty(&self) -> bool {
        self.every.is_none() && self.literal.is_empty() && self.prefixes.is_empty()
    }

    /// The values of all patterns that match `name`.
    pub fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        self.every.iter().chain(self.literal.get(name)).chain(self.prefixes_of(name))
    }

    /// The value of the literal pattern `name`.
    pub fn literal(&self, name: &str) -> Option<&T> {
        self.literal.get(name)
    }

    /// The values of all prefixes that `name` starts with, longest first.
    pub fn prefixes_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        // Each prefix that is still to come is a prefix of `rest`.
        let mut rest = Some(name);
        std::iter::from_fn(move || {
            loop {
                let name = rest?;
                let (before, value) = self.prefixes.get_prev(name)?;
                let common = name.bytes().zip(before.bytes()).take_while(|(a, b)| a == b).count();
                let start = |len: usize| &name[..name.floor_char_boundary(len)];
                if common == before.len() {
                    rest = common.checked_sub(1).map(start);
                    return Some(value);
                }
                // A longer prefix of the name would lie between `before` and the name.
                rest = Some(start(common));
            }
        })
    }

    /// All literal names but `*`, with their values.
    pub fn literals(&self) -> impl Iterator<Item = (&str, &T)> {
        self.literal.iter().map(|(name, value)| (&**name, value))
    }

    /// All prefixes, with their values.
    pub fn prefixes(&self) -> impl Iterator<Item = (&str, &T)> {
        self.prefixes.iter().map(|(name, value)| (&**name, value))
    }
}
