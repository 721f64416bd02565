//! The calls to the store for whole topics: the cluster's object before the first one, their descriptions, and the sweep of
//! deleted ones. A topic that fails does not delay the others.

use super::file::{KnownTopics, StoreUse};
use crate::error::RemoteError;
use crate::tier::Tier;
use flowstone_config::TopicTiering;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_runtime::{now, sleep};
use flowstone_segments::{TopicDescription, names};
use flowstone_store::gather;
use flowstone_types::{Instant, Uuid};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// The pause between two rounds, and after a failed one.
const PAUSE: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(1);
/// How often the markers are listed, for those that only other brokers know of. A broker that has just become the
/// lowest lists sooner, because its first listing may be late.
const LIST_EVERY: Duration = Duration::from_mins(10);
/// A marker goes once a second sweep, this much later, has found nothing. Uploads and listings may be late.
const SWEEP_AGAIN: Duration = Duration::from_secs(30);
/// Objects that one task deletes. A page of a listing makes 16 tasks.
const KEYS_OF_A_TASK: usize = 64;
const FIRST_OBJECT: &str = "first object";

struct Sweeper {
    tier: Rc<Tier>,
    known: Rc<RefCell<KnownTopics>>,
    next_listing: Instant,
    listing_pause: Duration,
    /// Marked topics with their names, and when each was last swept.
    marked: BTreeMap<Uuid, (String, Option<Instant>)>,
    /// The descriptions that this broker has written.
    described: BTreeMap<Uuid, TopicDescription>,
    /// They are complete for this image, and for these topics.
    described_for: Option<(Arc<Image>, KnownTopics)>,
}

pub(super) async fn run(
    tier: Rc<Tier>,
    known: Rc<RefCell<KnownTopics>>,
    is_registered: impl Fn() -> bool,
) {
    let mut sweeper = Sweeper {
        tier: Rc::clone(&tier),
        known,
        next_listing: now(),
        listing_pause: SWEEP_AGAIN,
        marked: BTreeMap::new(),
        described: BTreeMap::new(),
        described_for: None,
    };
    while is_registered() && !tier.is_stopping() {
        let result = Box::pin(sweeper.round()).await;
        // The tier reports an outage itself.
        let problem = result.as_ref().err().filter(|_| !tier.is_down());
        if let Some(why) = tier.report("topics", problem.map(ToString::to_string)) {
            tier.lines.line(|left_out| warn!(left_out, "{why}; will try again"));
        }
        sleep(if result.is_ok() { PAUSE } else { RETRY }).await;
    }
}

impl Sweeper {
    async fn round(&mut self) -> Result<(), RemoteError> {
        let tier = Rc::clone(&self.tier);
        if !self.claim_store().await? || !tier.may_change() {
            // The store may be emptied meanwhile.
            (self.described, self.described_for) = Default::default();
            return Ok(());
        }
        let mut result = Ok(());
        let mut note = |what: &str, topic: &str, done: Result<(), RemoteError>| {
            if let (Ok(()), Err(error)) = (&result, done) {
                result = Err(RemoteError::Local(format!("cannot {what} {topic}: {error}")));
            }
        };
        let mut deleted = self.known.borrow().deleted.clone();
        deleted.retain(|id, _| self.is_gone(*id));
        for (id, name) in deleted {
            note("mark the deleted topic", &name, self.mark(&name, id).await);
        }
        if !self.is_lowest() {
            self.marked.clear();
            (self.described, self.described_for) = Default::default();
            self.next_listing = now();
            self.listing_pause = SWEEP_AGAIN;
            return result;
        }
        for (id, description) in self.outdated_descriptions(tier.base.view.image()) {
            let name = description.name.clone();
            note("describe the topic", &name, self.describe(id, description).await);
        }
        if now() >= self.next_listing {
            note("list", names::DELETED, self.list_markers().await);
        }
        for (id, (name, swept)) in self.marked.clone() {
            if self.is_gone(id) && swept.is_none_or(|at| now().since(at) >= SWEEP_AGAIN) {
                note(
                    "remove the deleted topic",
                    &name,
                    self.remove(&name, id, swept.is_some()).await,
                );
            }
        }
        result
    }

    async fn mark(&mut self, name: &str, id: Uuid) -> Result<(), RemoteError> {
        if self.can_hold(name) {
            let written = self.tier.put_marker(&names::deleted_marker(name, id)).await;
            // Only the sweep frees a full store for the marker.
            if matches!(written, Ok(()) | Err(RemoteError::Full(_))) {
                self.marked.entry(id).or_insert_with(|| (name.to_owned(), None));
            }
            written?;
        }
        self.known.borrow_mut().deleted.remove(&id);
        Ok(())
    }

    async fn list_markers(&mut self) -> Result<(), RemoteError> {
        let markers = self.tier.call(self.tier.store.list_all(names::DELETED)).await?;
        for (name, id) in markers.iter().filter_map(|it| names::parse_deleted_marker(&it.key)) {
            self.marked.entry(id).or_insert_with(|| (name.to_owned(), None));
        }
        self.next_listing = now().after(self.listing_pause);
        self.listing_pause = (self.listing_pause * 2).min(LIST_EVERY);
        Ok(())
    }

    /// Sweeps a marked topic. Its marker goes once a second sweep has found nothing.
    async fn remove(&mut self, name: &str, id: Uuid, was_swept: bool) -> Result<(), RemoteError> {
        let objects = self.sweep(name, id).await?;
        self.tier.delete(&[names::description(id)]).await?;
        self.described.remove(&id);
        if objects == 0 && was_swept {
            self.tier.delete(&[names::deleted_marker(name, id)]).await?;
            self.marked.remove(&id);
        } else {
            self.marked.insert(id, (name.to_owned(), Some(now())));
        }
        Ok(())
    }

    /// The descriptions that must be written.
    fn outdated_descriptions(&mut self, image: Arc<Image>) -> Vec<(Uuid, TopicDescription)> {
        let known = Rc::clone(&self.known);
        let known = known.borrow();
        if self
            .described_for
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(&it.0, &image) && it.1 == *known)
        {
            return Vec::new();
        }
        let topics = known.present.iter().chain(&known.deleted);
        let topics = topics.filter(|(id, name)| !self.is_gone(**id) && self.can_hold(name));
        let all = topics.map(|(id, name)| (*id, description(&image, *id, name)));
        let outdated = all.filter(|(id, it)| self.described.get(id) != Some(it)).collect();
        self.described_for = Some((image, known.clone()));
        outdated
    }

    async fn describe(
        &mut self,
        id: Uuid,
        description: TopicDescription,
    ) -> Result<(), RemoteError> {
        let written = self.tier.put(&names::description(id), description.to_json().into()).await;
        written.inspect_err(|_| self.described_for = None)?;
        self.described.insert(id, description);
        Ok(())
    }

    /// Whether this is the active broker with the lowest id.
    fn is_lowest(&self) -> bool {
        let image = self.tier.base.view.image();
        image.brokers.keys().find(|id| image.is_active(**id)) == Some(&self.tier.base.node.id)
    }

    /// A topic whose name the store cannot hold has no objects.
    fn can_hold(&self, topic: &str) -> bool {
        self.tier.base.node.config.tiered.as_ref().is_some_and(|it| it.backend.can_hold(topic))
    }

    /// Whether a topic neither exists nor can be undeleted.
    fn is_gone(&self, id: Uuid) -> bool {
        let image = self.tier.base.view.image();
        image.topics.with_id(id).is_none() && image.kept.undeletable(id).is_none()
    }

    /// Deletes all objects of a topic. Returns how many there were.
    async fn sweep(&self, topic: &str, id: Uuid) -> Result<usize, RemoteError> {
        let tier = &self.tier;
        let prefix = names::topic_prefix(topic, id);
        let mut objects = 0;
        let mut token = None::<String>;
        loop {
            let page = tier.call(tier.store.list(&prefix, None, token.as_deref())).await?;
            // A large topic takes long, and the broker may have lost the store meanwhile.
            if !tier.may_change() || !self.is_gone(id) {
                return Err(RemoteError::Closed);
            }
            let keys: Vec<_> = page
                .objects
                .into_iter()
                .map(|it| it.key)
                .filter(|key| key.starts_with(&prefix))
                .collect();
            let delete = |keys: &[String]| {
                let tier = Rc::clone(tier);
                let keys = keys.to_vec();
                async move { tier.delete(&keys).await }
            };
            gather(keys.chunks(KEYS_OF_A_TASK).collect(), delete)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
            objects += keys.len();
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        if objects > 0 {
            info!(topic, topic_id = %id, objects, "removed the remote segments of a deleted topic");
        }
        Ok(objects)
    }

    /// Writes the cluster's object for the first tiered topic. Returns whether the store is in use.
    async fn claim_store(&self) -> Result<bool, RemoteError> {
        let tier = &self.tier;
        let store_use = self.known.borrow().store;
        if store_use == StoreUse::Used || self.known.borrow().is_empty() {
            return Ok(store_use == StoreUse::Used);
        }
        // An empty store may be the wrong one, so the broker must know that nothing was tiered yet. Only one broker decides:
        // another may have a different bucket or prefix, or an empty mount point, and would split the history.
        let may_claim = store_use == StoreUse::Unused && self.is_lowest() && !tier.is_read_only();
        if may_claim && matches!(tier.read_cluster().await, Err(RemoteError::Unmarked(_))) {
            let failure = self.write_cluster_object().await.err();
            let problem = failure
                .as_ref()
                .map(|it| format!("cannot write the first object to tiered storage: {it}"));
            if let Some(why) = tier.report(FIRST_OBJECT, problem) {
                warn!("{why}; will try again");
            }
            failure.map_or(Ok(()), Err)?;
        }
        tier.check().await?;
        tier.report(FIRST_OBJECT, None);
        self.known.borrow_mut().store = StoreUse::Used;
        Ok(true)
    }

    /// Does nothing if the store has the object of another cluster, or segments that nobody has verified.
    async fn write_cluster_object(&self) -> Result<(), RemoteError> {
        let store = &self.tier.unguarded;
        let topics = self.known.borrow().present.clone();
        let prefixes = topics
            .iter()
            .filter(|it| self.can_hold(it.1))
            .map(|(id, name)| names::topic_prefix(name, *id));
        for prefix in prefixes {
            if !store.list(&prefix, None, None).await?.objects.is_empty() {
                return Ok(());
            }
        }
        // Not every store can create an object only if it is missing.
        if store.get_if_present(names::CLUSTER).await?.is_none() {
            store
                .create(names::CLUSTER, format!("{}\n", self.tier.base.node.cluster_id).into())
                .await?;
        }
        Ok(())
    }
}

fn description(image: &Image, id: Uuid, name: &str) -> TopicDescription {
    let Some(topic) = image.topics.with_id(id) else {
        return TopicDescription { name: name.to_owned(), ..TopicDescription::default() };
    };
    let configs = image.configs.get(&ConfigResource::topic(name)).map(|it| BTreeMap::clone(it));
    let configs = configs.unwrap_or_default();
    let replicas = topic.partition(0).map_or(1, |it| it.replicas.len() - it.adding.len());
    TopicDescription {
        name: name.to_owned(),
        is_tiered: TopicTiering::is_set(&configs),
        partitions: topic.partition_count() as i32,
        replication_factor: replicas as i16,
        configs,
    }
}
