//! What a backup needs from a directory or a bucket.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::pin::Pin;

/// The largest object that is written or read. A segment has at least one batch, of any size that a broker takes.
pub const OBJECT_BYTES_MAX: usize = 256 << 20;
/// Actions that are under way at a time. With 50 ms for each, that is 1,280 objects a second.
pub const ACTIONS_AT_ONCE: usize = 64;

/// Why a store has failed. The text says where, and what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

/// What a store does with a name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads the object: [`Outcome::Object`] or [`Outcome::Absent`].
    Get,
    /// Writes the object, also over an existing one.
    Put(Vec<u8>),
    /// Writes the object unless it exists: [`Outcome::Done`] or [`Outcome::Exists`].
    Create(Vec<u8>),
    /// Deletes the object, if it exists.
    Delete,
    /// Lists a directory, whose name ends with a slash.
    List {
        /// The store may leave out the names up to this one.
        after: Option<String>,
        /// The token of the previous [`Page`].
        token: Option<String>,
    },
}

/// The result of an [`Action`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The change is durable.
    Done,
    /// The bytes of the object.
    Object(Vec<u8>),
    /// There is no such object.
    Absent,
    /// The object exists, and was not written.
    Exists,
    /// A part of the listing.
    Page(Page),
}

/// A part of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The last parts of the names, in ascending order.
    pub names: Vec<String>,
    /// The token of the next page.
    pub next: Option<String>,
}

/// An action that is under way.
pub type Started = Pin<Box<dyn Future<Output = Result<Outcome, StoreError>>>>;

/// Objects with names such as `manifests/1.json`. A write is whole or absent.
pub trait Store {
    /// Starts an action. The action goes on while nobody awaits it, so several actions overlap.
    fn start(&self, name: &str, action: Action) -> Started;
}

impl Action {
    /// The model of a store: performs the action on a map. A page has two names, so that tests reach the next page.
    pub fn apply(self, name: &str, objects: &mut BTreeMap<String, Vec<u8>>) -> Outcome {
        match self {
            Self::Get => objects.get(name).cloned().map_or(Outcome::Absent, Outcome::Object),
            Self::Create(_) if objects.contains_key(name) => Outcome::Exists,
            Self::Put(bytes) | Self::Create(bytes) => {
                objects.insert(name.to_owned(), bytes);
                Outcome::Done
            }
            Self::Delete => {
                objects.remove(name);
                Outcome::Done
            }
            Self::List { after, token } => {
                let after =
                    Bound::Excluded(format!("{name}{}", token.or(after).unwrap_or_default()));
                let names = objects.range((after, Bound::Unbounded)).take(2);
                let names: Vec<String> =
                    names.filter_map(|(it, _)| Some(it.strip_prefix(name)?.to_owned())).collect();
                Outcome::Page(Page { next: names.get(1).cloned(), names })
            }
        }
    }
}
