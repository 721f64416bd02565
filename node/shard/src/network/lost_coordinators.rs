//! Finds transactional producers of librdkafka that wait for a lost group coordinator.
//!
//! From 2.10 on, librdkafka ends its thread for a broker that Metadata leaves out, but keeps that broker as a cached group
//! coordinator. After its next AddOffsetsToTxn, it waits for that broker. It looks for the coordinator again only when one of its
//! connections opens or closes. So the transaction coordinator closes the connection if it stays silent after that request.

use flowstone_metadata::Image;
use flowstone_security::identity::Identity;
use flowstone_types::{CONSUMER_OFFSETS, Instant, NodeId};
use flowstone_wire::Api;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// By default, librdkafka forgets an unused coordinator after this time (`metadata.max.age.ms`).
const CACHED_FOR: Duration = Duration::from_mins(15);
/// A producer that does not hang usually ends its transaction after two round trips.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The first release of librdkafka with the fault.
const AFFECTED_SINCE: [u32; 2] = [2, 10];

/// The fencing of brokers, as far as this shard has seen it.
#[derive(Default)]
pub struct LostCoordinators {
    fenced: RefCell<BTreeSet<NodeId>>,
    last_loss: Cell<Option<Instant>>,
}

impl LostCoordinators {
    /// Notes the fenced brokers of a new image.
    pub fn follow(&self, image: &Image, now: Instant) {
        let fenced = image.brokers.iter().filter(|(_, broker)| broker.fenced);
        let before = self.fenced.replace(fenced.map(|(id, _)| *id).collect());
        if !self.fenced.borrow().is_subset(&before)
            && image.brokers.len() > 1
            && image.topics.named(CONSUMER_OFFSETS).is_some()
        {
            self.last_loss.set(Some(now));
        }
    }

    /// Whether a producer seems to hang that has sent nothing since a request for which [`may_hang_after`] holds.
    pub fn is_hanging(&self, silent_since: Instant, now: Instant) -> bool {
        now.since(silent_since) >= SILENCE_MAX
            && self
                .last_loss
                .get()
                .is_some_and(|at| (SILENCE_MAX..CACHED_FOR).contains(&now.since(at)))
    }
}

/// Whether the client goes on to a cached group coordinator after this request, and has the fault.
#[inline]
pub fn may_hang_after(api: Api, client: &Identity) -> bool {
    matches!(api, Api::AddOffsetsToTxn)
        && client.runs(|it| it.may_be_librdkafka_since(AFFECTED_SINCE))
}
