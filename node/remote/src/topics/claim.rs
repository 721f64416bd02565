//! Reads the object that names the cluster, and keeps this broker's object. `flowstone_tiering::Claim` decides.

use super::file::{KnownTopics, StoreUse};
use crate::error::RemoteError;
use crate::tier::Tier;
use flowstone_metadata::{Image, features};
use flowstone_objects::ObjectError;
use flowstone_runtime::{fs, now, random_bytes, sleep};
use flowstone_segments::names;
use flowstone_tiering::{
    Claim, ClaimObject, Others, Registration, Writer, first_token, is_same_process,
};
use flowstone_types::{Instant, NodeId, Uuid};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{error, warn};

/// In the directory of the metadata log: the last token of each of this broker's latest processes, one in each line.
const FILE: &str = "flowstone-tiered-claims";
/// The store may apply a write long after its process has ended, or may be restored from a copy.
const PROCESSES_MAX: usize = 16;
/// The pause between two reads while the broker waits for the store.
const WAITING_PAUSE: Duration = Duration::from_millis(250);
/// After an upload or a change of the metadata, the object is written again this soon. A copy of the disks from before that
/// change is then known to be outdated.
const CHANGED_PAUSE: Duration = Duration::from_secs(1);
const JOB: &str = "claim";

struct Claimer {
    tier: Rc<Tier>,
    claim: Claim,
    path: PathBuf,
    /// The oldest first.
    tokens: Vec<Uuid>,
    /// The last token that this process has made.
    made: Uuid,
    /// The token of the last write of this process.
    written: Option<Uuid>,
    /// The token of a write that has failed, and must be repeated.
    pending: Option<Uuid>,
    /// The token that each other broker's object had at the first read.
    first_seen: BTreeMap<NodeId, Uuid>,
    /// When each other broker was first seen as active.
    active_since: BTreeMap<NodeId, Instant>,
    /// Whether this process has written that its disk is older than the store.
    has_told_outdated: bool,
    /// The broker whose object has last objected.
    objector: NodeId,
}

pub(super) async fn run(
    tier: Rc<Tier>,
    known: Rc<RefCell<KnownTopics>>,
    is_registered: impl Fn() -> bool,
) {
    let path = tier.base.node.metadata_dir.path().join(FILE);
    let text = fs::read(&path).await.unwrap_or_default();
    let tokens = String::from_utf8_lossy(&text).lines().filter_map(|it| it.parse().ok()).collect();
    let mut claimer = Claimer {
        tier: Rc::clone(&tier),
        claim: Claim::default(),
        path,
        tokens,
        made: first_token(u64::from_be_bytes(random_bytes())),
        written: None,
        pending: None,
        first_seen: BTreeMap::new(),
        active_since: BTreeMap::new(),
        has_told_outdated: false,
        objector: NodeId::NONE,
    };
    let status = &tier.base.node.status;
    let holds = &status.holds_store;
    while is_registered() && !tier.is_stopping() {
        let is_used = known.borrow().store == StoreUse::Used;
        if !is_used || tier.is_read_only() {
            sleep(WAITING_PAUSE).await;
            continue;
        }
        let image = tier.base.view.image();
        status.has_uploaded.store(false, Relaxed);
        let result = Box::pin(claimer.round(&image)).await;
        match &result {
            Ok(()) => holds.store(claimer.claim.is_held(), Relaxed),
            // The other shards may not notice by themselves that a bucket was emptied.
            Err(RemoteError::Unmarked(_)) => holds.store(false, Relaxed),
            Err(_) if claimer.claim.is_store_full() => holds.store(true, Relaxed),
            Err(_) => drop(holds.fetch_and(claimer.claim.is_held(), Relaxed)),
        }
        let is_shut_out = claimer.claim.is_shut_out(now(), claimer.object(&image).answer_time());
        status.is_shut_out.store(is_shut_out, Relaxed);
        let problem = match &result {
            Ok(()) => claimer.problem(is_shut_out),
            // The tier reports a failed call.
            Err(_) if claimer.pending.is_none() || claimer.claim.is_held() => None,
            Err(error) => Some(error.to_string()),
        };
        if let Some(why) = tier.report(JOB, problem) {
            error!("this broker cannot claim the store: {why}");
        }
        Box::pin(claimer.tell_if_outdated(&image)).await;
        let waits = result.is_ok() && !claimer.claim.is_held() && !is_shut_out;
        if waits || (tier.is_down() && !holds.load(Relaxed)) {
            sleep(WAITING_PAUSE).await;
        } else {
            claimer.pause(image).await;
        }
    }
    holds.store(false, Relaxed);
}

impl Claimer {
    async fn round(&mut self, image: &Image) -> Result<(), RemoteError> {
        let tier = Rc::clone(&self.tier);
        tier.check_cluster().await?;
        let (own, began) = (self.object(image), now());
        let others = if self.claim.asks_others(began) {
            self.others(image, own.members).await?
        } else {
            Others::Quiet
        };
        let found = self.read(&names::broker(tier.base.node.id)).await?;
        let writer = match found.map(|it| it.token) {
            None => Writer::Nobody,
            Some(token) if Some(token) == self.written && self.pending.is_none() => Writer::This,
            // A new disk replaces a lost one.
            Some(token) if self.tokens.is_empty() || self.knows(token) => Writer::Earlier,
            Some(_) => Writer::Other,
        };
        let wait = found.map_or(own.answer_time(), |it| it.answer_time().max(own.answer_time()));
        // The other brokers wait for an object with their members.
        let is_due = self.claim.observe(writer, others, began, wait)
            || (self.claim.is_waiting() && found.is_some_and(|it| it.members != own.members));
        if is_due {
            if let Some(token) = found.map(|it| it.token).filter(|it| !self.knows(*it)) {
                self.tokens = with_token(&self.tokens, token);
            }
            let written = self.write(self.object(image)).await;
            self.claim.note_write(written.is_ok(), now(), wait);
            written?;
        }
        Ok(())
    }

    /// Keeps the other brokers of this cluster from the store. After a failure, the next round tries again.
    async fn tell_if_outdated(&mut self, image: &Image) {
        if self.claim.is_lost() && !self.has_told_outdated {
            let (tier, body) = (&self.tier, self.object(image).encode());
            let key = names::outdated_broker(tier.base.node.id);
            self.has_told_outdated = tier.call(tier.store.put(&key, body.into())).await.is_ok();
        }
    }

    /// Whether this disk has made the token.
    fn knows(&self, token: Uuid) -> bool {
        self.tokens.iter().any(|it| is_same_process(*it, token) && token <= *it)
    }

    async fn write(&mut self, object: ClaimObject) -> Result<(), RemoteError> {
        let tier = Rc::clone(&self.tier);
        if !self.claim.is_held() && !self.claim.is_store_full() {
            tier.base.node.status.holds_store.store(false, Relaxed);
        }
        let token = match self.pending {
            Some(token) => token,
            None => self.next_token().await,
        };
        self.pending = Some(token);
        let body = ClaimObject { token, ..object }.encode();
        tier.call(tier.store.put(&names::broker(tier.base.node.id), body.into())).await?;
        self.written = self.pending.take();
        Ok(())
    }

    /// Makes a token, and writes it to the disk.
    async fn next_token(&mut self) -> Uuid {
        self.made.0 += 1;
        let tokens = with_token(&self.tokens, self.made);
        let lines: Vec<_> = tokens.iter().map(ToString::to_string).collect();
        let stored = fs::write_atomic(&self.path, lines.join("\n").into_bytes()).await;
        // A full disk must not stop the uploads that can free it.
        if let (Err(error), Some(last)) = (stored, self.tokens.last()) {
            self.tier.lines.line(|left_out| {
                warn!(file = %self.path.display(), %error, left_out, "cannot write this file, so an earlier copy of this broker's disks would go unnoticed");
            });
            return *last;
        }
        self.tokens = tokens;
        self.made
    }

    /// Reads the objects of the other brokers, until one shows that this cluster holds the store.
    async fn others(&mut self, image: &Image, members: Uuid) -> Result<Others, RemoteError> {
        let (tier, mut all) = (Rc::clone(&self.tier), Others::Absent);
        let listed = tier.call(tier.store.list_all(names::BROKERS, None)).await?;
        let ids = listed.iter().filter_map(|it| it.key.strip_prefix(names::BROKERS)?.parse().ok());
        for id in ids.map(NodeId).filter(|id| *id != tier.base.node.id) {
            let Some(object) = self.read(&names::broker(id)).await? else { continue };
            let key = names::outdated_broker(id);
            let has_told = listed.iter().any(|it| it.key == key);
            let told = if has_told { self.read(&key).await? } else { None };
            let registration = image.brokers.get(&id).map(|it| {
                // A broker without a store writes no object. Nor does a release without the hand-over.
                let is_active = image.is_active(id)
                    && tier.is_known_to(id)
                    && features::hands_over(&it.features);
                Registration {
                    epoch: it.broker_epoch,
                    active_for: is_active
                        .then(|| now().since(*self.active_since.entry(id).or_insert_with(now))),
                    is_outdated: is_active
                        && object.incarnation != it.incarnation_id
                        && told.is_some_and(|told| told.incarnation == it.incarnation_id),
                }
            });
            let first = *self.first_seen.entry(id).or_insert(object.token);
            let shown = object.shows(members, registration, first);
            if shown == Others::Objecting {
                self.objector = id;
            }
            all = all.max(shown);
            if all == Others::Holding {
                break;
            }
        }
        Ok(all)
    }

    /// A damaged object counts as missing.
    async fn read(&self, key: &str) -> Result<Option<ClaimObject>, RemoteError> {
        match self.tier.call(self.tier.store.get(key, None)).await {
            Ok(bytes) => Ok(ClaimObject::decode(&bytes)),
            Err(RemoteError::Store(ObjectError::NotFound(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// This broker's object, without a token.
    fn object(&self, image: &Image) -> ClaimObject {
        let node = &self.tier.base.node;
        let members = image.brokers.values().map(|it| it.incarnation_id.0);
        ClaimObject {
            token: Uuid::ZERO,
            incarnation: node.incarnation,
            poll_interval: self.poll_interval(),
            is_held: self.claim.is_held(),
            members: Uuid(members.fold(0, u128::wrapping_add)),
            epoch: image.brokers.get(&node.id).map_or(-1, |it| it.broker_epoch),
        }
    }

    fn poll_interval(&self) -> Duration {
        self.tier.check_interval().min(ClaimObject::POLL_INTERVAL_MAX)
    }

    /// Waits for the next round. The last one has had this image.
    async fn pause(&self, image: Arc<Image>) {
        let (base, began) = (&self.tier.base, now());
        while now().since(began) < self.poll_interval() {
            sleep(WAITING_PAUSE).await;
            let has_changed = base.node.status.has_uploaded.load(Relaxed)
                || !Arc::ptr_eq(&image, &base.view.image());
            if has_changed && now().since(began) >= CHANGED_PAUSE {
                return;
            }
        }
    }

    fn problem(&self, is_shut_out: bool) -> Option<String> {
        const REMEDY: &str = "If this cluster is a clone, give it a copy of the store. If it replaces the original, run `flowstone tiered restore`";
        let (store, objector) = (&self.tier.settings.location, self.objector);
        if self.claim.is_lost() {
            Some(format!(
                "another copy of this cluster has used {store} since these disks were copied. {REMEDY}"
            ))
        } else if is_shut_out {
            Some(format!(
                "the object of broker {objector} in {store} is of another copy of this cluster, or the disks of \
                 broker {objector} were restored from a copy. {REMEDY}"
            ))
        } else {
            self.claim.is_contested().then(|| {
                format!("another process with this cluster id and node id writes to {store}. Give a clone its own copy of the store")
            })
        }
    }
}

/// The tokens, with this one as the last of its process.
fn with_token(tokens: &[Uuid], token: Uuid) -> Vec<Uuid> {
    let others = tokens.iter().copied().filter(|it| !is_same_process(*it, token));
    let mut tokens: Vec<_> = others.chain([token]).collect();
    tokens.drain(..tokens.len().saturating_sub(PROCESSES_MAX));
    tokens
}
