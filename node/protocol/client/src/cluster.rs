//! The cluster as a client sees it: who the brokers are, who leads what, who coordinates which group.
//!
//! Invariant: layouts are only ever replaced by what a broker said later; a connection that failed is
//! forgotten, so the next call makes a new one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use flowstone_types::Instant;
use flowstone_wire::client::Request;
use flowstone_wire::messages::find_coordinator_response::Coordinator;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::messages::metadata_response::MetadataResponseTopic;
use flowstone_wire::messages::{FindCoordinatorRequest, MetadataRequest};
use flowstone_wire::{ErrorCode, string, topic_name};

use crate::layout::{bracketed, layout, partition_counts};
use crate::{Broker, Connection, Error, IsolationLevel, Network, Topic, addresses, check};

/// How long a layout counts: topics get more partitions. As Kafka's clients do by default (metadata.max.age.ms).
pub const LAYOUT_AGE_MAX: Duration = Duration::from_mins(5);

/// How long to wait before a request is sent again.
pub const RETRY_EVERY: Duration = Duration::from_millis(100);

/// The cluster behind some bootstrap addresses.
pub struct Cluster<N: Network> {
    network: N,
    bootstrap: Vec<String>,
    /// How long a request, or a wait for something to settle, may take.
    pub timeout: Duration,
    first: Option<Connection<N::Socket>>,
    /// Where the last connection to some broker was lost.
    lost: Option<String>,
    nodes: BTreeMap<i32, Connection<N::Socket>>,
    /// The brokers, by id.
    pub brokers: BTreeMap<i32, Broker>,
    /// The cluster's id, where it tells.
    pub id: Option<String>,
    /// The controller, or -1.
    pub controller: i32,
    /// Whether its changes of topics are steps of a restore from tiered storage, to which no rule for topics applies.
    pub is_restoring: bool,
    topics: BTreeMap<String, Topic>,
    /// When the brokers were last asked for all or some topics.
    learned: BTreeMap<String, Instant>,
    /// When a listing of groups was last denied the layout of `__consumer_offsets`.
    pub(crate) offsets_denied_at: Option<Instant>,
}

impl<N: Network> Cluster<N> {
    /// Connects to the first of the addresses (separated by commas) that answers.
    pub async fn connect(network: N, bootstrap: &str, timeout: Duration) -> Result<Self, Error> {
        let mut cluster = Self::new(network, bootstrap, timeout)?;
        cluster.any().await?;
        Ok(cluster)
    }

    /// The same, but the first call connects.
    pub fn new(network: N, bootstrap: &str, timeout: Duration) -> Result<Self, Error> {
        Ok(Self {
            bootstrap: addresses(bootstrap)?,
            timeout,
            network,
            first: None,
            lost: None,
            nodes: BTreeMap::new(),
            brokers: BTreeMap::new(),
            id: None,
            controller: -1,
            is_restoring: false,
            topics: BTreeMap::new(),
            learned: BTreeMap::new(),
            offsets_denied_at: None,
        })
    }

    /// Its connections and its clock.
    pub const fn network(&self) -> &N {
        &self.network
    }

    /// A connection to some broker: at a bootstrap address, or where the brokers said that one is.
    pub async fn any(&mut self) -> Result<&Connection<N::Socket>, Error> {
        if self.first.is_none() {
            let mut failure = None;
            let known = self.brokers.values().map(|broker| &broker.address);
            let mut addresses: Vec<&String> = self.bootstrap.iter().chain(known).collect();
            addresses.sort_by_key(|address| self.lost.as_ref() == Some(*address)); // That one last.
            for address in addresses {
                match self.open(address).await {
                    Ok(connection) => {
                        self.first = Some(connection);
                        break;
                    }
                    // A refused login says more than a broker that is down.
                    Err(error @ Error::Refused { .. }) => failure = Some(error),
                    Err(error) => {
                        failure.get_or_insert(error);
                    }
                }
            }
            if self.first.is_none() {
                return Err(failure.expect("there is at least one address"));
            }
        }
        Ok(self.first.as_ref().expect("just opened"))
    }

    /// A further connection to one of the brokers.
    pub async fn open(&self, address: &str) -> Result<Connection<N::Socket>, Error> {
        self.network.connect(address, self.timeout).await
    }

    /// Asks any broker.
    pub async fn call_any<R: Request>(
        &mut self,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Error> {
        let result = self.any().await?.call(build).await;
        if result.as_ref().is_err_and(Error::ends_connection) {
            self.lost = self.first.take().map(|connection| connection.address().to_owned());
        }
        result
    }

    /// A connection to one broker.
    pub async fn node(&mut self, id: i32) -> Result<&Connection<N::Socket>, Error> {
        if !self.brokers.contains_key(&id) {
            self.refresh(Some(&[])).await?;
        }
        match self.nodes.entry(id) {
            Entry::Occupied(open) => Ok(open.into_mut()),
            Entry::Vacant(free) => {
                let broker = self.brokers.get(&id).ok_or(Error::UnknownBroker(id))?;
                let open = self.network.connect(&broker.address, self.timeout).await?;
                Ok(free.insert(open))
            }
        }
    }

    /// Asks one broker. A connection that fails is forgotten.
    pub async fn call<R: Request>(
        &mut self,
        node: i32,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Error> {
        let version = self.node(node).await?.version::<R>()?;
        self.call_in(node, version, &build(version)).await
    }

    /// The same in a version that the caller has chosen.
    pub async fn call_in<R: Request>(
        &mut self,
        node: i32,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Error> {
        let result = self.node(node).await?.call_in(version, request).await;
        if result.as_ref().is_err_and(Error::ends_connection) {
            self.nodes.remove(&node);
        }
        result
    }

    /// Repeats `attempt` until it succeeds, fails with an error that stays, or `timeout` has passed.
    pub async fn retry<T>(
        &mut self,
        timeout: Duration,
        mut attempt: impl AsyncFnMut(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let deadline = self.network.now().after(timeout);
        loop {
            match attempt(self).await {
                Err(error) if error.may_pass() && self.network.now() < deadline => {
                    self.network.sleep(RETRY_EVERY).await;
                }
                done => return done,
            }
        }
    }

    /// Learns the brokers. Returns what one of them says of `topics`, or of all (`None`).
    async fn metadata(
        &mut self,
        topics: Option<&[String]>,
    ) -> Result<Vec<MetadataResponseTopic>, Error> {
        let response = self
            .call_any(|version| {
                let wanted = topics.map(|names| {
                    let topic = |name: &String| {
                        MetadataRequestTopic::default().with_name(Some(topic_name(name)))
                    };
                    names.iter().map(topic).collect::<Vec<_>>()
                });
                // Before version 1 an empty list means all, and null cannot be said.
                let wanted = if version == 0 { Some(wanted.unwrap_or_default()) } else { wanted };
                MetadataRequest::default()
                    .with_topics(wanted)
                    .with_allow_auto_topic_creation(version < 4)
            })
            .await?;
        check(|| "metadata".to_owned(), response.error_code, None)?;
        self.brokers = response
            .brokers
            .iter()
            .map(|broker| {
                let rack = broker.rack.as_ref().map(ToString::to_string);
                let address = format!("{}:{}", bracketed(&broker.host), broker.port);
                (broker.node_id.0, Broker { id: broker.node_id.0, address, rack })
            })
            .collect();
        let brokers = &self.brokers;
        self.nodes.retain(|id, open| {
            brokers.get(id).is_some_and(|broker| broker.address == open.address())
        });
        self.id = response.cluster_id.map(|id| id.to_string()).or(self.id.take());
        self.controller = response.controller_id.0;
        Ok(response.topics)
    }

    /// How many partitions each of these topics has now, with or without a leader. Topics that are not there are left out.
    pub async fn partition_counts(
        &mut self,
        topics: &[String],
    ) -> Result<BTreeMap<String, i32>, Error> {
        partition_counts(self.metadata(Some(topics)).await?)
    }

    /// Learns the brokers and the layout of `topics`, or of all (`None`).
    pub async fn refresh(&mut self, topics: Option<&[String]>) -> Result<(), Error> {
        let found = self.metadata(topics).await?;
        if topics.is_none() {
            self.topics.clear();
        }
        for topic in found {
            let name = topic.name.as_ref().map_or_default(|name| name.to_string());
            if topic.error_code == 0 || topic.error_code == ErrorCode::LeaderNotAvailable as i16 {
                self.learned.insert(name.clone(), self.network.now());
                self.topics.insert(name, layout(topic));
            } else {
                self.topics.remove(&name);
                if topics.is_some() {
                    check(|| format!("topic {name}"), topic.error_code, None)?;
                }
            }
        }
        Ok(())
    }

    /// Every topic that was learned.
    pub const fn topics(&self) -> &BTreeMap<String, Topic> {
        &self.topics
    }

    /// A topic's layout. Some of its partitions may have no leader.
    pub async fn topic(&mut self, name: &str) -> Result<Topic, Error> {
        if self.learned.get(name).is_some_and(|at| self.network.now().since(*at) > LAYOUT_AGE_MAX) {
            self.forget(name);
        }
        if !self.topics.contains_key(name) {
            self.retry(self.timeout, async |cluster| {
                let refreshed = cluster.refresh(Some(&[name.to_owned()])).await;
                if let Err(failure) = refreshed {
                    // A topic that is not there does not come by waiting.
                    return if failure.is(ErrorCode::UnknownTopicOrPartition) {
                        Ok(Err(failure))
                    } else {
                        Err(failure)
                    };
                }
                let ready =
                    cluster.topics.get(name).is_some_and(|topic| !topic.partitions.is_empty());
                let code = if ready { ErrorCode::None } else { ErrorCode::LeaderNotAvailable };
                check(|| format!("topic {name}"), code as i16, None).map(Ok)
            })
            .await??;
        }
        Ok(self.topics[name].clone())
    }

    /// Waits until a topic that was just made is known to the brokers, and each partition has a leader.
    pub async fn topic_soon(&mut self, name: &str) -> Result<Topic, Error> {
        self.retry(self.timeout, async |cluster| {
            let topic = cluster.topic(name).await?;
            if let Err(failure) = topic.by_leader(&topic.indices()) {
                cluster.forget(name);
                return Err(failure);
            }
            Ok(topic)
        })
        .await
    }

    /// Forgets a topic's layout: a leader moved.
    pub fn forget(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// The broker that coordinates a group.
    pub async fn coordinator(&mut self, group: &str) -> Result<i32, Error> {
        self.find_coordinator(0, "group", group).await
    }

    /// The broker that coordinates a transactional id.
    pub async fn transaction_coordinator(&mut self, id: &str) -> Result<i32, Error> {
        self.find_coordinator(1, "transactional id", id).await
    }

    async fn find_coordinator(
        &mut self,
        key_type: i8,
        kind: &str,
        key: &str,
    ) -> Result<i32, Error> {
        self.retry(self.timeout, async |cluster| {
            let response = cluster
                .call_any(|version| {
                    let request = FindCoordinatorRequest::default().with_key_type(key_type);
                    if version >= 4 {
                        request.with_coordinator_keys(vec![string(key)])
                    } else {
                        request.with_key(string(key))
                    }
                })
                .await?;
            let found = response.coordinators.into_iter().next().unwrap_or_else(|| {
                Coordinator::default()
                    .with_error_code(response.error_code)
                    .with_error_message(response.error_message)
                    .with_node_id(response.node_id)
            });
            let what = || format!("coordinator of {kind} {key}");
            check(what, found.error_code, found.error_message.as_deref())?;
            Ok(found.node_id.0)
        })
        .await
    }

    /// Offsets of partitions at a time, or at one of Kafka's special ones (-1 end, -2 beginning). -1
    /// is the answer where no record is as late.
    pub async fn offsets(
        &mut self,
        topic: &str,
        partitions: &[i32],
        at: i64,
    ) -> Result<BTreeMap<i32, i64>, Error> {
        self.visible_offsets(topic, partitions, at, IsolationLevel::ReadUncommitted).await
    }

    /// The same for a reader with this isolation level. For `read_committed` the end is the last stable offset.
    pub async fn visible_offsets(
        &mut self,
        topic: &str,
        partitions: &[i32],
        at: i64,
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<i32, i64>, Error> {
        self.retry(self.timeout, async |cluster| {
            let result = cluster.offsets_once(topic, partitions, at, isolation).await;
            if result.as_ref().is_err_and(Error::may_pass) {
                cluster.forget(topic);
            }
            result
        })
        .await
    }

    async fn offsets_once(
        &mut self,
        topic: &str,
        partitions: &[i32],
        at: i64,
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<i32, i64>, Error> {
        let layout = self.topic(topic).await?;
        let mut found = BTreeMap::new();
        for (leader, indices) in layout.by_leader(partitions)? {
            let names: Vec<_> = indices.iter().map(|index| (topic.to_owned(), *index)).collect();
            let offsets = self.offsets_in(leader, &names, at, isolation).await?;
            for (index, offset) in indices.into_iter().zip(offsets) {
                found.insert(index, offset?);
            }
        }
        Ok(found)
    }

    /// [`Connection::offsets`] of one broker. A connection that fails is forgotten.
    pub async fn offsets_in(
        &mut self,
        leader: i32,
        partitions: &[(String, i32)],
        at: i64,
        isolation: IsolationLevel,
    ) -> Result<Vec<Result<i64, Error>>, Error> {
        let result = self.node(leader).await?.offsets(partitions, at, isolation).await;
        if result.as_ref().is_err_and(Error::ends_connection) {
            self.nodes.remove(&leader);
        }
        result
    }
}
