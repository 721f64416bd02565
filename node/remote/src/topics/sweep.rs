//! The calls to the store for whole topics: the cluster's object before the first one, and the sweep of deleted ones.

use super::file::{KnownTopics, StoreUse};
use crate::error::RemoteError;
use crate::tier::Tier;
use bytes::Bytes;
use flowstone_runtime::{now, sleep};
use flowstone_segments::names;
use flowstone_store::gather;
use flowstone_types::{Instant, Uuid};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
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

struct Sweeper {
    tier: Rc<Tier>,
    known: Rc<RefCell<KnownTopics>>,
    next_listing: Instant,
    listing_pause: Duration,
    /// Marked topics with their names, and when each was last swept.
    marked: BTreeMap<Uuid, (String, Option<Instant>)>,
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
    };
    while is_registered() && !tier.is_stopping() {
        let result = Box::pin(sweeper.round()).await;
        if let Err(error) = &result
            && !tier.is_down()
        {
            tier.lines.line(|left_out| {
                warn!(left_out, "cannot prepare tiered storage, or remove a deleted topic from it; will try again: {error}");
            });
        }
        sleep(if result.is_ok() { PAUSE } else { RETRY }).await;
    }
}

impl Sweeper {
    async fn round(&mut self) -> Result<(), RemoteError> {
        let tier = Rc::clone(&self.tier);
        if !self.claim_store().await? || tier.is_read_only() {
            return Ok(());
        }
        let deleted: Vec<_> = self
            .known
            .borrow()
            .deleted
            .iter()
            .filter(|it| self.is_gone(*it.0))
            .map(|(id, name)| (*id, name.clone()))
            .collect();
        for (id, name) in deleted {
            tier.call(tier.store.put(&names::deleted_marker(&name, id), Bytes::new())).await?;
            self.known.borrow_mut().deleted.remove(&id);
            self.marked.insert(id, (name, None));
        }
        let image = tier.base.view.image();
        if image.brokers.keys().filter(|id| image.is_active(**id)).min() != Some(&tier.base.node.id)
        {
            self.marked.clear();
            (self.next_listing, self.listing_pause) = (now(), SWEEP_AGAIN);
            return Ok(());
        }
        if now() >= self.next_listing {
            let markers = tier.call(tier.store.list_all(names::DELETED, None)).await?;
            for (name, id) in markers.iter().filter_map(|it| names::parse_deleted_marker(&it.key)) {
                self.marked.entry(id).or_insert_with(|| (name.to_owned(), None));
            }
            self.next_listing = now().after(self.listing_pause);
            self.listing_pause = (self.listing_pause * 2).min(LIST_EVERY);
        }
        for (id, (name, swept)) in self.marked.clone() {
            if !self.is_gone(id) || swept.is_some_and(|at| now().since(at) < SWEEP_AGAIN) {
                continue;
            }
            if self.sweep(&name, id).await? == 0 && swept.is_some() {
                tier.call(tier.store.delete(&[names::deleted_marker(&name, id)])).await?;
                self.marked.remove(&id);
            } else {
                self.marked.insert(id, (name, Some(now())));
            }
        }
        Ok(())
    }

    /// Whether a topic neither exists nor can be undeleted.
    fn is_gone(&self, id: Uuid) -> bool {
        let image = self.tier.base.view.image();
        image.topics.with_id(id).is_none() && image.kept.undeletable(id).is_none()
    }

    /// Deletes all objects of a topic. Returns how many there were.
    async fn sweep(&self, topic: &str, id: Uuid) -> Result<usize, RemoteError> {
        let (tier, prefix) = (&self.tier, names::topic_prefix(topic, id));
        let (mut objects, mut token) = (0, None::<String>);
        loop {
            let page = tier.call(tier.store.list(&prefix, None, token.as_deref())).await?;
            let keys: Vec<_> = page
                .objects
                .into_iter()
                .map(|it| it.key)
                .filter(|key| key.starts_with(&prefix))
                .collect();
            let delete = |keys: &[String]| {
                let (tier, keys) = (Rc::clone(tier), keys.to_vec());
                async move { tier.call(tier.store.delete(&keys)).await }
            };
            gather(keys.chunks(KEYS_OF_A_TASK).collect(), delete)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
            (objects, token) = (objects + keys.len(), page.next);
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
        let (tier, store_use) = (&self.tier, self.known.borrow().store);
        if store_use == StoreUse::Used || self.known.borrow().is_empty() {
            return Ok(store_use == StoreUse::Used);
        }
        let node = &tier.base.node;
        // An empty store may be the wrong one, so the broker must know that nothing was tiered yet. Only one broker decides:
        // another may have a different bucket or prefix, or an empty mount point, and would split the history.
        let is_lowest = tier.base.view.image().brokers.keys().min() == Some(&node.id);
        let may_claim = store_use == StoreUse::Unused && is_lowest && !tier.is_read_only();
        if may_claim && matches!(tier.read_cluster().await, Err(RemoteError::Unmarked(_))) {
            let claimed = self.write_cluster_object().await;
            claimed.inspect_err(|error| {
                tier.lines.line(|left_out| {
                    warn!(
                        left_out,
                        "cannot write the first object to tiered storage; will try again: {error}"
                    );
                });
            })?;
        }
        tier.check().await?;
        self.known.borrow_mut().store = StoreUse::Used;
        Ok(true)
    }

    /// Does nothing if the store has the object of another cluster, or segments that nobody has verified.
    async fn write_cluster_object(&self) -> Result<(), RemoteError> {
        let (store, topics) = (&self.tier.unguarded, self.known.borrow().present.clone());
        let prefixes = topics.iter().map(|(id, name)| names::topic_prefix(name, *id));
        for prefix in prefixes {
            if !store.list(&prefix, None, None).await?.objects.is_empty() {
                return Ok(());
            }
        }
        // Not every store can create an object only if it is missing.
        if matches!(
            store.get(names::CLUSTER, None).await,
            Err(flowstone_objects::ObjectError::NotFound(_))
        ) {
            store
                .create(names::CLUSTER, format!("{}\n", self.tier.base.node.cluster_id).into())
                .await?;
        }
        Ok(())
    }
}
