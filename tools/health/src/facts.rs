//! What the brokers of a cluster said.

use std::collections::BTreeMap;

use flowstone_client::{Partition, code_name};
use flowstone_config::Source;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::DescribeLogDirsResponse;
use flowstone_wire::symptoms::{Kind, RequestTimes, SlowRequests, Symptom, Symptoms};
use flowstone_wire::tiered::TieredStatus;

use crate::lag::Group;
use crate::nodes::APACHE_KAFKA;

/// What the brokers of a cluster said.
#[derive(Clone, Default, Debug)]
pub struct ClusterFacts {
    /// The cluster's id.
    pub id: Option<String>,
    /// All brokers, fenced ones included.
    pub brokers: Vec<Broker>,
    /// The versions and states of the registered nodes, if a broker tells them.
    pub nodes: BTreeMap<i32, flowstone_wire::nodes::Node>,
    /// The quorum of the controllers.
    pub quorum: Option<Quorum>,
    /// All topics.
    pub topics: Vec<Topic>,
    /// All log directories.
    pub disks: Vec<Disk>,
    /// The replicas that take no records, by topic, partition and broker, with the reason. Only Flowstone brokers report them.
    pub broken: BTreeMap<String, BTreeMap<(i32, i32), String>>,
    /// The brokers that do not follow the metadata, with the reason.
    pub stuck: BTreeMap<i32, String>,
    /// The recent trouble that Flowstone brokers report.
    pub symptoms: Vec<Symptom>,
    /// Where the time of recent requests went, by Flowstone broker.
    pub times: BTreeMap<i32, Vec<RequestTimes>>,
    /// The recent slow requests, each with its broker.
    pub slow: Vec<(i32, SlowRequests)>,
    /// The state of each broker that has a store for tiered storage.
    pub tiered: BTreeMap<i32, TieredStatus>,
    /// The groups of all types.
    pub groups: Vec<Group>,
    /// By topic and partition: the replicas that a move adds. Only a controller tells them.
    pub adding: BTreeMap<(String, i32), Vec<i32>>,
    /// The ACLs that allow something. `None` without an authorizer, and if they cannot be read.
    pub grants: Option<Vec<Grant>>,
    /// Requests that failed, with the reason.
    pub unanswered: Vec<String>,
}

impl ClusterFacts {
    /// Whether the principal lacks a permission on the cluster, so that most checks were not made.
    pub fn is_denied(&self) -> bool {
        self.unanswered.iter().any(|why| is_denial(why))
    }

    /// Why a broker's replica takes no records, if it takes none.
    pub(crate) fn why_broken(
        &self,
        topic: &Topic,
        partition: &Partition,
        broker: i32,
    ) -> Option<&str> {
        self.broken.get(&topic.name)?.get(&(partition.index, broker)).map(String::as_str)
    }

    /// The brokers that report a damaged segment of a partition.
    pub fn damaged_replicas(&self, topic: &str, index: i32) -> Vec<i32> {
        let damaged = self.symptoms.iter().filter(|it| it.kind == Kind::DamagedSegment as i8);
        let broker = |subject: &str| {
            let mut ids = self.brokers.iter().map(|it| it.id);
            ids.find(|id| subject == Symptom::replica(topic, index, *id))
        };
        damaged.filter_map(|it| broker(&it.subject)).collect()
    }

    /// Notes what a broker says about its health.
    pub fn add_symptoms(&mut self, broker: i32, symptoms: Symptoms) {
        let printable = |text: &str| text.replace(char::is_control, " ");
        self.symptoms.extend(symptoms.all);
        self.times.extend((!symptoms.times.is_empty()).then_some((broker, symptoms.times)));
        self.slow.extend(symptoms.slow.into_iter().map(|it| (broker, it)));
        for replicas in symptoms.broken {
            let reason = printable(&replicas.reason);
            let holder = if replicas.follower < 0 { broker } else { replicas.follower };
            let partitions = replicas.partitions.iter().map(|it| ((*it, holder), reason.clone()));
            self.broken.entry(replicas.topic).or_default().extend(partitions);
        }
        if !symptoms.metadata_problem.is_empty() {
            self.stuck.insert(broker, printable(&symptoms.metadata_problem));
        }
    }

    /// The replicas that a move adds to a partition.
    pub(crate) fn added(&self, topic: &Topic, partition: &Partition) -> &[i32] {
        self.adding.get(&(topic.name.clone(), partition.index)).map_or(&[], Vec::as_slice)
    }

    /// How many in-sync replicas `acks=all` needs: `min.insync.replicas`, or the number of replicas if that is lower.
    ///
    /// Until a move is complete, a Flowstone leader does not count the replicas that it adds. Apache Kafka does. A move whose
    /// replicas are all in sync is about to complete.
    pub(crate) fn min_in_sync(&self, topic: &Topic, partition: &Partition) -> usize {
        let set = topic.settings.get("min.insync.replicas").and_then(|text| text.parse().ok());
        let is_flowstone = self.version(partition.leader).is_some_and(|it| it != APACHE_KAFKA);
        let is_copying = partition.isr.len() < partition.replicas.len();
        let added = if is_flowstone && is_copying { self.added(topic, partition) } else { &[] };
        set.unwrap_or(1).min(partition.replicas.iter().filter(|id| !added.contains(id)).count())
    }

    /// Whether a replica is out of sync that no move adds.
    pub(crate) fn is_under_replicated(&self, topic: &Topic, partition: &Partition) -> bool {
        let mut outside = partition.replicas.iter().filter(|id| !partition.isr.contains(id));
        outside.any(|id| !self.added(topic, partition).contains(id))
    }

    /// The number of such partitions.
    pub fn under_replicated(&self) -> usize {
        let all = self.topics.iter().flat_map(|it| std::iter::repeat(it).zip(&it.partitions));
        all.filter(|(topic, partition)| self.is_under_replicated(topic, partition)).count()
    }

    /// The node ids of the brokers that serve.
    pub fn serving(&self) -> Vec<i32> {
        self.brokers.iter().filter(|it| it.serves()).map(|it| it.id).collect()
    }
}

/// One broker.
#[derive(Clone, Debug)]
pub struct Broker {
    /// Its node id.
    pub id: i32,
    /// The address that clients are told.
    pub address: String,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether the controller hears nothing from it.
    pub fenced: bool,
    /// Whether this host reaches it at that address.
    pub reached: Result<(), String>,
    /// Its configs.
    pub settings: BTreeMap<String, Setting>,
}

impl Broker {
    /// Whether it is unfenced and answers.
    pub const fn serves(&self) -> bool {
        !self.fenced && self.reached.is_ok()
    }

    /// The value of a key; empty where it is not known.
    pub fn setting(&self, key: &str) -> &str {
        self.settings.get(key).and_then(|setting| setting.value.as_deref()).unwrap_or_default()
    }
}

/// The value of a key on a running broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    /// `None` for secrets, and where there is none.
    pub value: Option<String>,
    /// Where the value comes from, as the number of a [`Source`].
    pub source: i8,
}

impl Setting {
    /// Whether the node got it at its start, from its file or its command line.
    pub const fn is_from_start(&self) -> bool {
        self.source == Source::StaticBroker as i8
    }

    /// Whether `flowstone configs set` changed it.
    pub const fn is_dynamic(&self) -> bool {
        !self.is_from_start() && self.source != Source::Default as i8
    }
}

/// The quorum of the controllers.
#[derive(Clone, Debug)]
pub struct Quorum {
    /// Its leader; -1 for none.
    pub leader: i32,
    /// Its voters. Only a leader tells them.
    pub voters: Vec<Voter>,
}

/// One controller, as the leader of the quorum sees it.
#[derive(Clone, Debug)]
pub struct Voter {
    /// Its node id.
    pub id: i32,
    /// Its host, where the leader says so.
    pub host: Option<String>,
    /// How many records it lacks. `None` if the leader never heard from it.
    pub lag: Option<i64>,
    /// Milliseconds since the leader heard from it. For the leader, how long a late flush has been running.
    pub silent_ms: i64,
    /// Whether it runs without the controller role, so that it never votes.
    pub is_only_broker: bool,
}

/// An ACL that allows something.
#[derive(Clone, Debug)]
pub struct Grant {
    /// To whom.
    pub principal: String,
    /// From which address; `*` for all.
    pub host: String,
    /// The name of the resource.
    pub resource: String,
}

/// One topic.
#[derive(Clone, Debug)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Whether it is the cluster's own.
    pub internal: bool,
    /// Its partitions.
    pub partitions: Vec<Partition>,
    /// Its configs, defaults included.
    pub settings: BTreeMap<String, String>,
}

/// A log directory of a broker.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The broker.
    pub broker: i32,
    /// Its path.
    pub path: String,
    /// Why it is offline.
    pub problem: Option<String>,
    /// Size of its file system and what is free, where the broker says so.
    pub total_and_free: Option<(u64, u64)>,
}

impl Disk {
    /// The log directories in a broker's response.
    pub fn all_of(broker: i32, response: &DescribeLogDirsResponse) -> Vec<Self> {
        let size = |bytes: i64| u64::try_from(bytes).ok(); // -1 before version 4.
        let disks = response.results.iter().map(|dir| Self {
            broker,
            path: dir.log_dir.to_string(),
            problem: (dir.error_code != 0).then(|| code_name(dir.error_code)),
            total_and_free: size(dir.total_bytes).zip(size(dir.usable_bytes)),
        });
        disks.collect()
    }
}

/// The name of the request for a broker's log directories in [`ClusterFacts::unanswered`].
pub fn log_directories_of(broker: i32) -> String {
    format!("log directories of broker {broker}")
}

/// Whether a request has failed for lack of a permission on the cluster.
pub(crate) fn is_denial(why: &str) -> bool {
    why.contains(ErrorCode::ClusterAuthorizationFailed.name())
}

/// The host of host:port.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
}
