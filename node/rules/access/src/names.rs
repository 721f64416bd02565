//! Finds the patterns that match a resource name: literal names, prefixes, and `*` for every name.
//!
//! A lookup costs a hash, a binary search, and a step for each prefix that matches or nearly does.

use std::collections::{BTreeMap, HashMap};

/// The literal name that matches every name.
pub const EVERY_NAME: &str = "*";

/// Values by pattern.
#[derive(Debug)]
pub struct Names<T> {
    /// The value of `*`.
    pub every: Option<T>,
    literal: HashMap<String, T>,
    /// Sorted by name.
    prefixes: Vec<Prefix<T>>,
}

#[derive(Debug)]
struct Prefix<T> {
    name: String,
    value: T,
    /// The longest other prefix that this one starts with.
    within: Option<usize>,
}

impl<T> Names<T> {
    /// Builds it from the values of literal names and of prefixes.
    pub fn new(mut literal: HashMap<String, T>, prefixes: BTreeMap<String, T>) -> Self {
        let every = literal.remove(EVERY_NAME);
        let mut sorted: Vec<Prefix<T>> = Vec::with_capacity(prefixes.len());
        for (name, value) in prefixes {
            // The one before starts with each prefix that this one starts with, or is one itself.
            let before = sorted.len().checked_sub(1);
            let within = chain(&sorted, before).find(|at| name.starts_with(&sorted[*at].name));
            sorted.push(Prefix { name, value, within });
        }
        Self { every, literal, prefixes: sorted }
    }

    /// The values of all patterns that match `name`.
    pub fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        self.every.iter().chain(self.literal.get(name)).chain(self.prefixes_of(name))
    }

    /// The value of the literal pattern `name`.
    pub fn literal(&self, name: &str) -> Option<&T> {
        self.literal.get(name)
    }

    /// The values of all prefixes that `name` starts with.
    pub fn prefixes_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        // Everything between a prefix of `name` and `name` starts with that prefix, so the last one up to `name`
        // leads to all of them.
        let behind = self.prefixes.partition_point(|prefix| prefix.name.as_str() <= name);
        let name = name.as_bytes();
        chain(&self.prefixes, behind.checked_sub(1))
            .map(|at| &self.prefixes[at])
            .filter(move |prefix| name.starts_with(prefix.name.as_bytes()))
            .map(|prefix| &prefix.value)
    }

    /// All literal names but `*`, with their values.
    pub fn literals(&self) -> impl Iterator<Item = (&str, &T)> {
        self.literal.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// All prefixes, with their values.
    pub fn prefixes(&self) -> impl Iterator<Item = (&str, &T)> {
        self.prefixes.iter().map(|prefix| (prefix.name.as_str(), &prefix.value))
    }
}

/// `first`, and the prefixes that it is within, longest first.
fn chain<T>(prefixes: &[Prefix<T>], first: Option<usize>) -> impl Iterator<Item = usize> {
    std::iter::successors(first, |at| prefixes[*at].within)
}
