//! Finds transactional producers of librdkafka that wait for a lost group coordinator.
//!
//! From 2.10 on, librdkafka ends its thread for a broker that Metadata leaves out, but keeps that
//! broker as a cached group coordinator. After its next AddOffsetsToTxn, the producer waits for
//! that broker. It looks for the coordinator again only when one of its connections opens or
//! closes. So the transaction coordinator closes the connection if the producer stays silent after
//! that request.
//!
//! If the lost broker has answered that request, the producer waits with a new connection to the
//! next transaction coordinator. That connection looks like any other unused connection of
//! librdkafka. So for a short time, all such connections are closed.

use flowstone_metadata::Image;
use flowstone_security::identity::Identity;
use flowstone_types::{CONSUMER_OFFSETS, Instant, NodeId, TRANSACTION_STATE};
use flowstone_wire::Api;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// By default, librdkafka forgets an unused coordinator after this time (`metadata.max.age.ms`).
const CACHED_FOR: Duration = Duration::from_mins(15);
/// Producers connect to their next transaction coordinator within this time after a broker is lost.
/// It is three times `reconnect.backoff.max.ms`.
const RECONNECT_WITHIN: Duration = Duration::from_secs(30);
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
            && image.topics.named(TRANSACTION_STATE).is_some()
        {
            self.last_loss.set(Some(now));
        }
    }

    /// Whether the client of a connection seems to hang.
    pub fn is_hanging(&self, connection: MayHang, silent_since: Instant, now: Instant) -> bool {
        let Some(loss) = self.last_loss.get() else { return false };
        let is_affected = match connection {
            MayHang::AfterAddOffsets => now.since(loss) < CACHED_FOR,
            MayHang::Unused => {
                (loss.before(SILENCE_MAX)..loss.after(RECONNECT_WITHIN)).contains(&silent_since)
            }
            MayHang::Unknown | MayHang::No => false,
        };
        is_affected && now.since(silent_since.max(loss)) >= SILENCE_MAX
    }
}

/// Whether a connection's client may be waiting for a cached group coordinator, judged by its
/// requests.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MayHang {
    /// The client has sent no request.
    #[default]
    Unknown,
    /// The client has sent only requests that librdkafka sends on its own, even while it waits.
    Unused,
    /// The client has sent only such requests since an AddOffsetsToTxn.
    AfterAddOffsets,
    /// The client has sent another request, or does not have the fault.
    No,
}

impl MayHang {
    /// The state after a request was handled.
    #[inline]
    #[must_use]
    pub fn after(self, api: Api, client: &Identity) -> Self {
        let next = match (api, self) {
            (Api::AddOffsetsToTxn, _) => Self::AfterAddOffsets,
            (Api::ApiVersions | Api::Metadata | Api::AddPartitionsToTxn, Self::Unknown) => {
                Self::Unused
            }
            (Api::ApiVersions | Api::Metadata | Api::AddPartitionsToTxn, _) => self,
            _ => return Self::No,
        };
        if client.runs(|it| it.may_be_librdkafka_since(AFFECTED_SINCE)) { next } else { Self::No }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_security::software::Software;

    /// Whether a connection is closed whose last request came so many seconds after a loss, and that was then silent for 5 s.
    fn is_closed(software: &str, requests: &[Api], seconds: u64) -> bool {
        let client = Identity::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        let software = Software { name: software.into(), version: "2.16.0".into() };
        client.software.replace(Some(software.into()));
        let state = requests.iter().fold(MayHang::default(), |it, api| it.after(*api, &client));
        let loss = Instant::default().after(Duration::from_mins(1));
        let lost = LostCoordinators { last_loss: Cell::new(Some(loss)), ..Default::default() };
        let silent_since = loss.after(Duration::from_secs(seconds));
        lost.is_hanging(state, silent_since, silent_since.after(Duration::from_secs(5)))
    }

    #[test]
    fn only_connections_that_may_wait_for_a_lost_coordinator_are_closed() {
        use Api::{AddOffsetsToTxn, AddPartitionsToTxn, ApiVersions, EndTxn, Metadata, Produce};
        for (requests, closed) in [
            (&[ApiVersions, AddOffsetsToTxn][..], [true, true]),
            (&[ApiVersions, AddOffsetsToTxn, AddPartitionsToTxn], [true, true]),
            (&[ApiVersions], [true, false]),
            (&[ApiVersions, Metadata, AddPartitionsToTxn], [true, false]),
            (&[ApiVersions, AddOffsetsToTxn, EndTxn], [false, false]),
            (&[ApiVersions, Produce, Metadata], [false, false]),
        ] {
            assert_eq!([1, 60].map(|at| is_closed("librdkafka", requests, at)), closed);
            assert!(!is_closed("apache-kafka-java", requests, 1));
        }
    }
}
