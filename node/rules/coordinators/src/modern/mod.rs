//! What consumer, streams and share groups have in common. Kafka calls such groups modern: the coordinator assigns their work.
//!
//! `group` holds the state. All decisions change it through a `draft`, from which `records` derives the records. Each type of
//! group supplies the rest as a [`GroupType`] and a [`Format`].

mod assignment;
mod draft;
mod group;
mod records;

pub use assignment::{Assignment, AssignmentJob};
pub(crate) use draft::{Draft, Previous, Settings};
pub(crate) use group::{MemberOf, ModernGroup};
pub(crate) use records::{Format, Key, OwnRecords, RecordTypes};

use crate::classic::ClassicGroup;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::group::Kind;
use crate::members::Profile;
use crate::request::Text;
use alloc::boxed::Box;
use core::fmt::Debug;

/// A type of group. Its value holds the counts over the members that only this type needs.
pub(crate) trait GroupType: Default + Debug + 'static {
    /// Kafka's name of the type.
    const NAME: &'static str;
    /// What a member has said about itself.
    type Metadata: Profile + Clone + Default + PartialEq + Debug + Send + Sync;
    /// What is assigned: a partition or a task.
    type Item: Ord + Clone + Debug + Send + Sync;
    /// The values of the group as a whole. Each change copies them, so a copy must be cheap.
    type Values: Clone + Default + Debug;
    /// The configs that only this type has.
    type Config<'a>;

    fn of(kind: &mut Kind) -> Option<&mut ModernGroup<Self>>;
    fn into_kind(group: Box<ModernGroup<Self>>) -> Kind;
    fn config<'a>(
        id: &str,
        server: &'a Config,
        cluster: &dyn Cluster,
    ) -> (Settings, Self::Config<'a>);

    /// Updates the counts for a member that changes. `None` stands for a member that does not exist.
    fn count(&mut self, id: &Text, old: Option<&MemberOf<Self>>, new: Option<&MemberOf<Self>>);

    /// Updates the counts when the `undone` values are replaced by the `previous` ones.
    fn restore(&mut self, _undone: &Self::Values, _previous: &Self::Values) {}

    /// The memory for the counts and the values.
    fn bytes(&self, values: &Self::Values) -> usize;

    /// Begins the group epoch without these members.
    fn removed(draft: &mut Draft<'_, Self>, members: &[MemberOf<Self>]);

    /// The classic group that replaces the group after this change, and whether it must rebalance.
    fn downgraded(_: &Draft<'_, Self>, _: &Config) -> Option<(ClassicGroup, bool)> {
        None
    }
}
