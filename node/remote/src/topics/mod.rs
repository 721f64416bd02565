//! What a broker does for all tiered topics, on one shard: it keeps the fence, describes the topics there, notes their
//! deletions, and has their objects removed.
//!
//! Each broker notes in a local file which topics have used the store, and which of them a metadata record has deleted. Once
//! such a topic cannot be undeleted, the broker writes its marker to the store. The lowest active broker sweeps marked topics.
//!
//! Invariant: a topic that the metadata only lacks, as after a repair, keeps its objects.

mod fence;
mod file;
mod released_claims;
mod sweep;

use crate::tier::Tier;
use file::{KnownTopics, StoreUse};
use flowstone_config::TopicTiering;
use flowstone_metadata::{Image, ResourceKind};
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{fs, sleep, spawn};
use flowstone_types::Uuid;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// In the directory of the metadata log.
const FILE: &str = "flowstone-tiered-topics";
/// How often a new image is looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Tier {
    /// Starts the work for whole topics. The image must have this broker's registration, and `is_registered` tells that it still does.
    pub async fn follow_topics(
        self: &Rc<Self>,
        quorum: &MetadataQuorum,
        is_registered: impl Fn() -> bool + Clone + 'static,
    ) {
        let node = &self.base.node;
        let mut image = self.base.view.image();
        let path = node.metadata_dir.path().join(FILE);
        let mut stored = KnownTopics::decode(&fs::read(&path).await.unwrap_or_default());
        let mut known = stored.clone();
        let is_absent =
            |id: &&Uuid| image.topics.with_id(**id).is_none() && image.kept.with_id(**id).is_none();
        let absent: BTreeSet<Uuid> = known.present.keys().filter(is_absent).copied().collect();
        let deleted = quorum.deletions(&absent, node.id).await.unwrap_or_default().topics;
        for id in absent.difference(&deleted) {
            let topic = known.present.remove(id);
            warn!(topic, topic_id = %id, "the cluster lacks a tiered topic, and the metadata log does not show its deletion: this broker does not delete its remote segments");
        }
        follow(&mut known, &image);
        let tier = Rc::clone(self);
        let known = Rc::new(RefCell::new(known));
        spawn(fence::run(Rc::clone(&tier), Rc::clone(&known), is_registered.clone()));
        spawn(sweep::run(Rc::clone(&tier), Rc::clone(&known), is_registered.clone()));
        spawn(async move {
            while is_registered() && !tier.is_stopping() {
                if !Arc::ptr_eq(&image, &tier.base.view.image()) {
                    image = tier.base.view.image();
                    follow(&mut known.borrow_mut(), &image);
                }
                if *known.borrow() != stored {
                    let current = known.borrow().clone();
                    match fs::write_atomic(&path, current.encode()).await {
                        Ok(()) => stored = current,
                        Err(error) => tier.lines.line(|left_out| {
                            warn!(file = %path.display(), %error, left_out, "cannot write the list of tiered topics; will try again");
                        }),
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        });
    }
}

/// Between two images of one registration, only a record removes a topic.
fn follow(known: &mut KnownTopics, image: &Image) {
    let configured =
        image.configs.iter().filter(|(it, set)| it.kind == ResourceKind::Topic && uses_store(set));
    for topic in configured.filter_map(|(it, _)| image.topics.named(&it.name)) {
        known.present.entry(topic.id).or_insert_with(|| topic.name.to_string());
    }
    for kept in image.kept.all().filter(|it| it.released_by.is_none() && uses_store(&it.configs)) {
        known.deleted.entry(kept.topic.id).or_insert_with(|| kept.topic.name.to_string());
    }
    let exists = |id: &Uuid| image.topics.with_id(*id).is_some();
    known.deleted.extend(known.present.extract_if(.., |id, _| !exists(id)));
    known.present.extend(known.deleted.extract_if(.., |id, _| exists(id)));
    if known.store == StoreUse::Unknown && known.is_empty() {
        known.store = StoreUse::Unused;
    }
}

/// Whether a topic with these configs is tiered, or may have been.
fn uses_store(configs: &BTreeMap<String, String>) -> bool {
    let deletes = configs.get("remote.log.delete.on.disable");
    TopicTiering::is_set(configs)
        || deletes.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}
