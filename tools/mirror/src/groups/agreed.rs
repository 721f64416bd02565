//! The offset that each group had in the source when the mirror last copied it, in `mode = exact`.
//!
//! A group may be further in the target for two reasons: it has run there, or it was reset in the source. Only a change in the
//! source since the last copy tells them apart. The target stores these offsets beside the list of copied ACLs, so that another
//! process and a promotion know them.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::{Cluster, Error, Network, Outgoing, Producer};
use serde_json::json;

use super::Translated;
use crate::flow::Flow;
use crate::records::keyed;
use crate::rights::unless_refused;
use crate::state::Name;
use crate::survey::Surveyed;
use crate::topics::{read_internal, write_internal};

/// A group, and a partition in the cluster that stores the entry. Its JSON is the key of a record, which no topic's name equals.
type Place = (String, Name);
/// The number of the source's last promotion, the offset, and the id of the topic that has got it.
type Entry = (u32, i64, String);

/// What the groups need to know of a copied topic.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Origin {
    /// Its name in the source.
    name: String,
    promotion: u32,
    /// The id of the target's topic. A topic that is created again has not got the offsets of its predecessor.
    target_id: String,
    /// The source was promoted in place of the target's topic, where a group may have stayed all along.
    is_back: bool,
    /// The target's topic has the offsets of a backup, which may be older than a reset. No group has stayed there.
    is_restored: bool,
}

/// By the names of the topics in the target.
pub type Origins = BTreeMap<String, Origin>;

pub fn origins<'a>(topics: impl IntoIterator<Item = &'a Surveyed>) -> Origins {
    let origin = |it: &Surveyed| Origin {
        name: it.source.name.clone(),
        promotion: it.source_mark.promotion,
        target_id: it.target_id().to_string(),
        is_back: it.is_back,
        is_restored: it.backup().is_some(),
    };
    topics.into_iter().map(|it| (it.name.clone(), origin(it))).collect()
}

#[derive(Default)]
pub struct Agreed {
    origins: Origins,
    own: BTreeMap<Place, Entry>,
    /// The entries of the opposite flow. They have the offsets with which the source was promoted.
    opposite: BTreeMap<Place, Entry>,
    /// Whether the entries of these origins were read.
    is_read: bool,
    /// The changes that the target lacks.
    unstored: BTreeSet<Place>,
    producer: Option<Producer>,
}

impl Agreed {
    /// The partitions in which the group has moved in the source. There, the target's offset follows in both directions.
    /// Without an entry, as after a mirror of 0.4.0, nothing shows a move.
    pub fn moved(&self, group: &str, translated: &Translated) -> BTreeSet<Name> {
        let has_moved = |(topic, index): &Name, offset: i64| {
            let Some(origin) = self.origins.get(topic) else { return false };
            let place = |topic: &String| (group.to_owned(), (topic.clone(), *index));
            let is_current = |it: &&Entry| it.0 == origin.promotion && it.2 == origin.target_id;
            let own = self.own.get(&place(topic)).filter(is_current);
            let given = self.opposite.get(&place(&origin.name)).filter(|_| origin.is_back);
            (own.is_none() && origin.is_restored) || own.or(given).is_some_and(|it| it.1 != offset)
        };
        // An offset that is cut to the shared records is no reset.
        let whole = translated.offsets.iter().filter(|(_, (from, to))| *from == to.offset);
        whole.filter(|(name, it)| has_moved(name, it.0)).map(|it| it.0.clone()).collect()
    }

    /// Notes that the group was copied, or was left to its members in the target.
    pub fn note(&mut self, group: &str, translated: &Translated) {
        for (name, (_, committed)) in &translated.offsets {
            let Some(origin) = self.origins.get(&name.0) else { continue };
            let place = (group.to_owned(), name.clone());
            let entry = (origin.promotion, committed.offset, origin.target_id.clone());
            if self.own.insert(place.clone(), entry.clone()) != Some(entry) {
                self.unstored.insert(place);
            }
        }
    }

    /// The groups with entries for the copied topics that are not among these.
    fn groups_besides(&self, listed: &BTreeSet<String>) -> BTreeSet<String> {
        let places = self.own.keys().filter(|(_, (topic, _))| self.origins.contains_key(topic));
        places.map(|it| &it.0).filter(|group| !listed.contains(*group)).cloned().collect()
    }

    fn forget(&mut self, groups: &BTreeSet<String>) {
        let is_gone = |(group, (topic, _)): &Place, _: &mut Entry| {
            self.origins.contains_key(topic) && groups.contains(group)
        };
        self.unstored.extend(self.own.extract_if(.., is_gone).map(|it| it.0));
    }

    /// Forgets the groups that neither cluster has. A group that only the target has keeps its entries, because the source may
    /// get that group again with lower offsets.
    pub async fn forget_deleted(
        &mut self,
        in_source: &BTreeSet<String>,
        target: &mut Cluster<impl Network>,
    ) -> Result<(), Error> {
        let mut gone = self.groups_besides(in_source);
        if gone.is_empty() {
            return Ok(());
        }
        for group in target.groups().await.complete()? {
            gone.remove(&group.name);
        }
        self.forget(&gone);
        Ok(())
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Reads the stored entries, unless that was done for these topics. After an error, the next call tries again.
    pub(super) async fn read_agreed(
        &self,
        agreed: &mut Agreed,
        origins: Origins,
    ) -> Result<(), Error> {
        if origins.is_empty() || (agreed.is_read && agreed.origins == origins) {
            return Ok(());
        }
        agreed.origins = origins;
        agreed.is_read = false;
        let (mut source, mut target) = self.clients();
        for (place, entry) in self.stored_entries(&mut target).await? {
            if !agreed.unstored.contains(&place) {
                agreed.own.insert(place, entry);
            }
        }
        if agreed.origins.values().any(|it| it.is_back) {
            agreed.opposite = self.stored_entries(&mut source).await?;
        }
        agreed.is_read = true;
        Ok(())
    }

    async fn stored_entries(
        &self,
        cluster: &mut Cluster<N>,
    ) -> Result<BTreeMap<Place, Entry>, Error> {
        let all = unless_refused(read_internal(cluster, &self.config.policy.copied_acls()).await)?;
        let entries = all.iter().filter_map(|(key, value)| {
            Some((serde_json::from_slice(key).ok()?, serde_json::from_slice(value).ok()?))
        });
        Ok(entries.collect())
    }

    /// Writes the changes. The error is a sentence for the operator. The next call then tries again.
    pub(super) async fn store_agreed(
        &self,
        agreed: &mut Agreed,
        target: &mut Cluster<N>,
    ) -> Result<(), String> {
        if agreed.unstored.is_empty() {
            return Ok(());
        }
        let now = self.host.wall_clock();
        let record = |place: &Place| Outgoing {
            value: agreed.own.get(place).map(|it| json!(it).to_string().into()),
            ..keyed(json!(place).to_string(), "", now)
        };
        let records = agreed.unstored.iter().map(record).collect();
        let topic = self.config.policy.copied_acls();
        let to = (&*topic, self.config.replication.offsets);
        write_internal(target, to, &mut agreed.producer, records).await.map_err(|error| {
            format!(
                "the copied offsets are not recorded, so a promotion cannot tell a reset from a group that has run in the target. The mirror needs Create, Read and Write on {topic}: {error}"
            )
        })?;
        agreed.unstored.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flowstone_client::Committed;

    use super::*;

    fn at(offset: i64) -> Translated {
        let committed = Committed { offset, metadata: String::new() };
        Translated {
            offsets: [(("t".to_owned(), 0), (offset, committed))].into(),
            share_configs: None,
        }
    }

    fn after_promotion(promotion: u32, before: Agreed) -> Agreed {
        let origin =
            Origin { name: "t".to_owned(), promotion, is_back: promotion > 0, ..Origin::default() };
        Agreed { origins: [("t".to_owned(), origin)].into(), ..before }
    }

    #[test]
    fn only_a_change_in_the_source_takes_a_group_back() {
        let moves = |agreed: &Agreed| [35, 17].map(|it| !agreed.moved("g", &at(it)).is_empty());
        let mut away = after_promotion(0, Agreed::default());
        assert_eq!(moves(&away), [false, false], "it may have run in the target");
        away.note("g", &at(35));
        assert_eq!(moves(&away), [false, true]);
        let mut back = after_promotion(1, Agreed::default());
        assert_eq!(moves(&back), [false, false], "it may have stayed in the first site");
        back.opposite = away.own.clone();
        assert_eq!(moves(&back), [false, true]);
        back.note("g", &at(17));
        assert_eq!(moves(&back), [true, false]);
        let again = after_promotion(2, Agreed { opposite: back.own, ..away });
        assert_eq!(moves(&again), [true, false], "the entry of the first failover is outdated");
    }

    #[test]
    fn a_topic_that_is_created_again_gets_a_reset_again() {
        let mut away = after_promotion(0, Agreed::default());
        away.note("g", &at(35));
        let mut back = after_promotion(1, Agreed { opposite: away.own, ..Agreed::default() });
        back.note("g", &at(17));
        assert!(back.moved("g", &at(17)).is_empty());
        back.origins.get_mut("t").unwrap().target_id = "new".to_owned();
        assert!(!back.moved("g", &at(17)).is_empty());
    }

    #[test]
    fn a_restored_topic_gets_the_offset_of_a_resting_group_once() {
        let mut away = after_promotion(0, Agreed::default());
        away.note("g", &at(17));
        let mut back = after_promotion(1, Agreed { opposite: away.own, ..Agreed::default() });
        back.origins.get_mut("t").unwrap().is_restored = true;
        assert!(!back.moved("g", &at(17)).is_empty(), "the backup may be older than the reset");
        back.note("g", &at(17));
        assert!(back.moved("g", &at(17)).is_empty());
    }

    #[test]
    fn the_entries_of_a_deleted_group_are_removed() {
        let mut agreed = after_promotion(0, Agreed::default());
        agreed.note("g", &at(35));
        agreed.unstored.clear();
        agreed.forget(&agreed.groups_besides(&["g".to_owned()].into()));
        assert_eq!((agreed.own.len(), agreed.unstored.len()), (1, 0));
        agreed.forget(&agreed.groups_besides(&BTreeSet::new()));
        assert_eq!((agreed.own.len(), agreed.unstored.len()), (0, 1));
    }
}
