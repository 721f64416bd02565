//! Lists the groups of a whole cluster.
//!
//! Each broker lists only the groups that it coordinates at that moment. So a group whose coordinator moves between two
//! answers is in neither, and no error tells that.
//!
//! Invariant: in a listing without a failure, each partition of `__consumer_offsets` had one leader epoch before and after its
//! leader's answer. The leader itself confirms that, because the metadata of a broker may be old. A client that may not
//! describe the topic gets no such proof. It lists twice, and misses only a group that has no coordinator both times.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_types::CONSUMER_OFFSETS;
use flowstone_wire::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_wire::messages::{BrokerId, ListGroupsRequest, OffsetForLeaderEpochRequest};
use flowstone_wire::{ErrorCode, topic_name};

use crate::{Cluster, Error, LAYOUT_AGE_MAX, Network, Partition, RETRY_EVERY, check};

/// How long a listing waits for coordinators that move or load. A backup reads no records meanwhile.
const SETTLES_WITHIN: Duration = Duration::from_secs(2);

/// A group as its coordinator lists it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedGroup {
    /// Its id.
    pub name: String,
    /// Such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Whether it is a share group.
    pub is_share: bool,
    /// A coordinator takes no offsets for a group with members.
    pub has_members: bool,
}

/// The groups of a cluster. One broker that fails does not hide the groups of the others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// The groups, by the ids of their coordinators.
    pub groups: BTreeMap<i32, Vec<ListedGroup>>,
    /// Why groups may be missing.
    pub failure: Option<Error>,
}

impl Listing {
    /// All groups, unless some may be missing.
    pub fn complete(self) -> Result<Vec<ListedGroup>, Error> {
        self.failure.map_or_else(|| Ok(self.groups.into_values().flatten().collect()), Err)
    }

    /// Adds the groups that only an `earlier` listing has.
    fn add_missing(&mut self, earlier: Self) {
        let mut names: Vec<String> =
            self.groups.values().flatten().map(|it| it.name.clone()).collect();
        names.sort_unstable();
        for (broker, mut groups) in earlier.groups {
            groups.retain(|it| names.binary_search(&it.name).is_err());
            self.groups.entry(broker).or_default().extend(groups);
        }
    }

    /// Whether a coordinator moves or loads. A partition without a leader, or a broker that is down, takes longer.
    fn is_unsettled(&self) -> bool {
        self.failure.as_ref().is_some_and(|it| {
            it.may_pass() && !it.ends_connection() && !it.is(ErrorCode::LeaderNotAvailable)
        })
    }
}

impl<N: Network> Cluster<N> {
    /// All groups that this client may describe. It lists them again while a coordinator moves or loads.
    pub async fn groups(&mut self) -> Listing {
        let deadline = self.network().now().after(self.timeout.min(SETTLES_WITHIN));
        let mut unproven = None;
        loop {
            let (mut listing, is_proven) = Box::pin(self.list_once()).await;
            if listing.failure.is_none() && !is_proven && unproven.is_none() {
                unproven = Some(listing);
            } else if !listing.is_unsettled() || self.network().now() >= deadline {
                listing.add_missing(unproven.unwrap_or_default());
                return listing;
            }
            self.network().sleep(RETRY_EVERY).await;
        }
    }

    /// The groups that one broker coordinates now. [`Self::groups`] also finds a group that moves.
    pub async fn groups_of(&mut self, broker: i32) -> Result<Vec<ListedGroup>, Error> {
        let response = self.call(broker, |_| ListGroupsRequest::default()).await?;
        check(|| format!("groups of broker {broker}"), response.error_code, None)?;
        let groups = response.groups.iter().map(|it| ListedGroup {
            name: it.group_id.to_string(),
            protocol_type: it.protocol_type.to_string(),
            is_share: it.group_type.eq_ignore_ascii_case("share"),
            has_members: !matches!(it.group_state.as_str(), "Empty" | "Dead"),
        });
        Ok(groups.collect())
    }

    /// Asks each broker once. Returns false too if the cluster does not tell this client who leads the partitions.
    async fn list_once(&mut self) -> (Listing, bool) {
        let mut listing = Listing::default();
        let partitions = self.offsets_partitions().await.unwrap_or_else(|error| {
            listing.failure = Some(error);
            None
        });
        let mut is_proven = partitions.is_some();
        let mut left = partitions.unwrap_or_default();
        for broker in self.brokers.keys().copied().collect::<Vec<_>>() {
            let led: Vec<Partition> = left.extract_if(.., |it| it.leader == broker).collect();
            match self.list_led(broker, &led, listing.groups.entry(broker).or_default()).await {
                Ok(is_confirmed) => is_proven &= is_confirmed,
                Err(error) => listing.failure = listing.failure.or(Some(error)),
            }
        }
        if let Some(offline) = left.first() {
            let what = || format!("groups of partition {CONSUMER_OFFSETS}-{}", offline.index);
            let leaderless = check(what, ErrorCode::LeaderNotAvailable as i16, None);
            listing.failure = listing.failure.or(leaderless.err());
        }
        (listing, is_proven)
    }

    /// Learns the brokers, and returns the partitions of `__consumer_offsets`. `None` if this client may not describe them.
    async fn offsets_partitions(&mut self) -> Result<Option<Vec<Partition>>, Error> {
        let now = self.network().now();
        // A broker logs each denial, and a mirror lists the groups every few seconds.
        if self.offsets_denied_at.is_some_and(|at| now.since(at) < LAYOUT_AGE_MAX) {
            return self.refresh(Some(&[])).await.map(|()| None);
        }
        match self.refresh(Some(&[CONSUMER_OFFSETS.to_owned()])).await {
            Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                self.offsets_denied_at = Some(now);
                return Ok(None);
            }
            // The cluster has never had a group.
            Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => {}
            read => read?,
        }
        Ok(Some(self.topics().get(CONSUMER_OFFSETS).map_or_default(|it| it.partitions.clone())))
    }

    /// Gets the `groups` of a broker. Returns whether it has confirmed that it led these partitions all the while.
    async fn list_led(
        &mut self,
        broker: i32,
        led: &[Partition],
        groups: &mut Vec<ListedGroup>,
    ) -> Result<bool, Error> {
        let before = match self.confirm_leader(broker, led).await {
            Err(error) if error.ends_connection() => return Err(error),
            confirmed => confirmed,
        };
        *groups = self.groups_of(broker).await?;
        let confirmed = match before {
            Ok(()) => self.confirm_leader(broker, led).await,
            refused => refused,
        };
        match confirmed {
            // Apache Kafka before 2.3 answers only brokers.
            Err(error) if !error.may_pass() => Ok(false),
            confirmed => confirmed.map(|()| true),
        }
    }

    /// Fails unless the broker leads each of these partitions of `__consumer_offsets`, in the same leader epoch.
    async fn confirm_leader(&mut self, broker: i32, led: &[Partition]) -> Result<(), Error> {
        if led.is_empty() {
            return Ok(());
        }
        let asked = led.iter().map(|it| {
            OffsetForLeaderPartition::default()
                .with_partition(it.index)
                .with_current_leader_epoch(it.epoch)
                .with_leader_epoch(it.epoch)
        });
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name(CONSUMER_OFFSETS))
            .with_partitions(asked.collect());
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![topic]);
        let response = self.call(broker, |_| request).await?;
        response.topics.iter().flat_map(|it| &it.partitions).try_for_each(|it| {
            let what = || format!("groups of partition {CONSUMER_OFFSETS}-{}", it.partition);
            check(what, it.error_code, None)
        })
    }
}
