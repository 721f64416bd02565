//! Reads and writes the fence. `flowstone_tiering::Fence` decides. These are the only regular calls of an idle broker.

use super::file::{KnownTopics, StoreUse};
use super::{POLL_INTERVAL, released_claims};
use crate::error::RemoteError;
use crate::tier::Tier;
use flowstone_metadata::Image;
use flowstone_runtime::{fs, now, random_u64, sleep};
use flowstone_segments::names;
use flowstone_tiering::{Access, Fence, FenceObject, FenceReader, FenceWrite, Tokens};
use flowstone_types::{Instant, Offset, Uuid};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{error, warn};

/// In the directory of the metadata log: this broker's [`Tokens`], one in each line.
const FILE: &str = "flowstone-tiered-claims";
/// The fence is written this soon after an upload, or after a change of the brokers or the configs.
const NEWS_PAUSE: Duration = Duration::from_secs(1);
/// A problem is reported once it has lasted this long. A holder needs some time to name a broker that joins.
const REPORTED_AFTER: Duration = Duration::from_secs(3);

struct FenceTask {
    tier: Rc<Tier>,
    fence: Fence,
    path: PathBuf,
    tokens: Tokens,
    /// The last token that this process has made.
    made: Uuid,
    has_news: bool,
}

pub(super) async fn run(
    tier: Rc<Tier>,
    known: Rc<RefCell<KnownTopics>>,
    is_registered: impl Fn() -> bool,
) {
    let status = &tier.base.node.status;
    let path = tier.base.node.metadata_dir.path().join(FILE);
    let text = fs::read(&path).await.unwrap_or_default();
    let tokens = String::from_utf8_lossy(&text).lines().filter_map(|it| it.parse().ok()).collect();
    let mut task = FenceTask {
        tier: Rc::clone(&tier),
        fence: Fence::default(),
        path,
        tokens: Tokens(tokens),
        made: Uuid(u128::from(random_u64()) << 64),
        has_news: true,
    };
    let mut problem_since = None;
    while is_registered() && !tier.is_stopping() {
        if known.borrow().store != StoreUse::Used || tier.is_read_only() {
            task.fence.interrupt(now());
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let (image, offset) = tier.base.view.image_at();
        let result = Box::pin(task.round(&image, offset)).await;
        // The other shards may not notice by themselves that a bucket was emptied.
        let access = task.fence.access;
        let is_emptied = matches!(result, Err(RemoteError::Unmarked(_)));
        status.holds_store.store(access == Access::Holding && !is_emptied, Relaxed);
        status.is_shut_out.store(access == Access::ShutOut, Relaxed);
        let failure = result.as_ref().err().filter(|_| !tier.is_down()).map(ToString::to_string);
        let problem = (access == Access::ShutOut).then(|| task.remedy()).or(failure);
        problem_since = problem.as_ref().map(|_| problem_since.unwrap_or_else(now));
        let is_lasting = problem_since.is_some_and(|it| now().since(it) >= REPORTED_AFTER);
        if let Some(why) = tier.report("fence", problem.filter(|_| is_lasting)) {
            error!("this broker cannot claim the store: {why}");
        }
        let pause = match result {
            Ok(true) => task.interval(),
            Ok(false) if access == Access::Holding => 2 * task.interval(),
            Ok(false) | Err(_) => task.interval() / 10,
        };
        task.pause(&image, now().after(pause)).await;
    }
    status.holds_store.store(false, Relaxed);
}

impl FenceTask {
    /// Returns whether this broker has written a new token.
    async fn round(&mut self, image: &Image, offset: Offset) -> Result<bool, RemoteError> {
        let tier = Rc::clone(&self.tier);
        let node = &tier.base.node;
        let Some(registration) = image.brokers.get(&node.id) else { return Ok(false) };
        let me = FenceReader {
            id: node.id,
            incarnation: node.incarnation,
            registered_at: Offset(registration.broker_epoch),
            cluster: image.brokers.values().map(|it| it.incarnation_id).collect(),
            tokens: &self.tokens,
            has_news: self.has_news,
        };
        let (claims, found) =
            tier.watch(read(&tier, &me)).await.inspect_err(|_| self.fence.interrupt(now()))?;
        let Some(write) = self.fence.observe(found.as_ref(), &me, now()) else { return Ok(false) };
        let mut fence = found.unwrap_or_default();
        if write == FenceWrite::Outdated {
            fence.outdated = node.incarnation;
            return tier.put(names::FENCE, fence.encode().into()).await.map(|()| false);
        }
        let last_token = |id| fence.brokers.get(&id).map_or(Uuid::ZERO, |it| it.1);
        let token = self.next_token(last_token(node.id)).await;
        let brokers = image.brokers.iter().map(|(id, it)| {
            (*id, (it.incarnation_id, if *id == node.id { token } else { last_token(*id) }))
        });
        let fence = FenceObject {
            token,
            writer: node.incarnation,
            interval: self.interval(),
            outdated: Uuid::ZERO,
            offset,
            brokers: brokers.collect(),
        };
        tier.put(names::FENCE, fence.encode().into()).await?;
        self.has_news = false;
        released_claims::delete(&tier, &claims).await;
        Ok(true)
    }

    /// Makes a token, and writes it to the disk. The fence may keep the `last` one.
    async fn next_token(&mut self, last: Uuid) -> Uuid {
        let mut tokens = self.tokens.clone();
        self.made.0 += 1;
        for token in [last, self.made].into_iter().filter(|it| !it.is_zero()) {
            tokens.add(token);
        }
        let lines: Vec<_> = tokens.0.iter().map(ToString::to_string).collect();
        let stored = fs::write_atomic(&self.path, lines.join("\n").into_bytes()).await;
        // A full disk must not stop the uploads that can free it.
        if let (Err(error), Some(last)) = (stored, self.tokens.0.last()) {
            self.tier.lines.line(|left_out| {
                warn!(file = %self.path.display(), %error, left_out, "cannot write this file, so an earlier copy of this broker's disks would go unnoticed");
            });
            return *last;
        }
        self.tokens = tokens;
        self.made
    }

    fn interval(&self) -> Duration {
        self.tier.check_interval().min(FenceObject::INTERVAL_MAX)
    }

    /// Waits `until` then, or for news. The last round has had this image.
    async fn pause(&mut self, image: &Image, until: Instant) {
        let base = &self.tier.base;
        let mut until = until;
        let soon = now().after(NEWS_PAUSE);
        while now() < until {
            sleep(POLL_INTERVAL).await;
            let latest = base.view.image();
            if base.node.status.has_uploaded.swap(false, Relaxed)
                || !latest.brokers.ptr_eq(&image.brokers)
                || !latest.configs.ptr_eq(&image.configs)
            {
                self.has_news = true;
                until = until.min(soon);
            }
        }
    }

    fn remedy(&self) -> String {
        format!(
            "another copy of this cluster has used {} since these disks were copied. If this cluster is a clone, give it a copy \
             of the store. If it has that copy, or replaces the original, run `flowstone tiered restore`",
            self.tier.settings.location
        )
    }
}

/// The keys of the claims that stand for the fence, and the fence. A damaged fence counts as missing.
async fn read(
    tier: &Tier,
    me: &FenceReader<'_>,
) -> Result<(Vec<String>, Option<FenceObject>), RemoteError> {
    let found = tier.get_if_present(names::FENCE).await?.and_then(|it| FenceObject::decode(&it));
    let own = found.as_ref().and_then(|it| it.brokers.get(&me.id));
    if own.is_none_or(|it| it.0 != me.incarnation) {
        tier.check_cluster().await?;
    }
    if found.is_some() { Ok((Vec::new(), found)) } else { released_claims::read(tier).await }
}
