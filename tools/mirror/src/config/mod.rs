//! MirrorMaker 2's properties file, with the further keys `mode` and `protect.*`.

mod keys;
#[cfg(test)]
mod published;
mod rings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use flowstone_client::{Cluster, IsolationLevel, Network, addresses};
use flowstone_protect::patterns::{check_entry, entries, is_name};

use crate::names::{Filter, Patterns, Policy};
use keys::{Scope, Treatment};

const TOPICS_EXCLUDED: &str = r"mm2.*\.internal, .*\.replica, __.*";
const GROUPS_EXCLUDED: &str = "console-consumer-.*, connect-.*, __.*";
const CONFIGS_EXCLUDED: &str = "follower.replication.throttled.replicas, leader.replication.throttled.replicas, \
    message.timestamp.difference.max.ms, unclean.leader.election.enable, min.insync.replicas";

/// A whole file.
#[derive(Debug)]
pub struct Config {
    /// The flows that are enabled.
    pub flows: Vec<FlowConfig>,
    /// The keys that have no effect here.
    pub without_effect: Vec<String>,
}

/// How records are written to the target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// With new offsets, to any Kafka cluster, as MirrorMaker 2 does.
    Copy,
    /// With the source's offsets, to a mirror topic of Flowstone.
    Exact,
}

/// How one cluster is reached.
#[derive(Clone)]
pub struct ClusterConfig {
    /// Its name in the file.
    pub alias: String,
    /// Its name in the names of topics and in MirrorMaker 2's records: `source.cluster.alias` or `target.cluster.alias`.
    pub(crate) label: String,
    /// `security.protocol`, `ssl.*` and `sasl.*`.
    pub security: BTreeMap<String, String>,
    bootstrap: String,
    pub(crate) timeout: Duration,
}

/// One direction between two clusters.
#[derive(Clone, Debug)]
pub struct FlowConfig {
    /// The cluster that is read.
    pub source: ClusterConfig,
    /// The cluster that is written.
    pub target: ClusterConfig,
    /// `mode`.
    pub mode: Mode,
    /// The field rules: the keys below `protect.`.
    pub protect: Vec<(String, String)>,
    pub(crate) policy: Policy,
    pub(crate) topics: Filter,
    /// The entries of `topics.exclude` that match no name, each with the names that it may mean.
    pub(crate) doubtful_exclusions: Vec<(String, Patterns)>,
    pub(crate) groups: Filter,
    pub(crate) configs: Filter,
    /// `use.defaults.from`, if the file sets it.
    pub(crate) copies_default_configs: Option<bool>,
    pub(crate) copies_heartbeats: bool,
    pub(crate) syncs_configs: bool,
    pub(crate) finds_new_topics: bool,
    pub(crate) starts_at_end: bool,
    pub(crate) isolation: IsolationLevel,
    pub(crate) replication: Replication,
    pub(crate) every: Intervals,
    /// The group in which the processes of this flow share its partitions.
    pub(crate) group: String,
    pub(crate) offsets_topic: String,
    pub(crate) offsets_partitions: i32,
    /// `topics.exclude.version`.
    pub(crate) exclude_version: i64,
    /// All flows of the file. In them, this list is empty.
    pub(crate) all: Rc<[FlowConfig]>,
}

/// The replication factors that the file sets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replication {
    pub topics: Option<i16>,
    pub checkpoints: Option<i16>,
    pub heartbeats: Option<i16>,
    pub offsets: Option<i16>,
}

/// How often periodic work is done. `None` if it is disabled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Intervals {
    pub topics: Duration,
    pub acls: Option<Duration>,
    pub checkpoints: Option<Duration>,
    pub group_offsets: Option<Duration>,
    pub heartbeats: Option<Duration>,
    /// Heartbeats into the source. MirrorMaker 2 writes them for the opposite flow, even if that flow is disabled.
    pub source_heartbeats: Option<Duration>,
}

impl Config {
    /// Reads the keys of a file. The error has one line for each key that cannot be honoured.
    pub fn parse(properties: impl IntoIterator<Item = (String, String)>) -> Result<Self, String> {
        let mut file = File(BTreeMap::new());
        for (key, value) in properties {
            let earlier = file.0.insert(key.clone(), value.trim().to_owned());
            let is_lost =
                |it: &String| entries(it).iter().any(|entry| !entries(&value).contains(entry));
            if is_exclusion(&key) && earlier.as_ref().is_some_and(is_lost) {
                return Err(format!(
                    "{key}: it is set twice, and only the last line would count. Join the lists"
                ));
            }
            // The topics of the first rule would leave in clear.
            if key.contains(".protect.") && earlier.is_some_and(|it| it != value.trim()) {
                return Err(format!("{key}: it is set twice. Give each rule its own name"));
            }
        }
        let listed = file
            .0
            .get("clusters")
            .ok_or("clusters is missing: list the aliases of the clusters")?;
        let aliases: BTreeSet<&str> =
            listed.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
        let pairs =
            aliases.iter().flat_map(|source| aliases.iter().map(move |target| (*source, *target)));
        let pairs: Vec<_> = pairs.filter(|(source, target)| source != target).collect();
        let scopes =
            pairs.iter().map(|(source, target)| (Scope::Flow, format!("{source}->{target}.")));
        let clusters = aliases.iter().rev().map(|alias| (Scope::Cluster, format!("{alias}.")));
        let scopes: Vec<_> = scopes.chain(clusters).collect();
        let mut refused = Vec::new();
        let mut without_effect = Vec::new();
        for (key, value) in &file.0 {
            let scoped =
                scopes.iter().find_map(|(scope, prefix)| Some((*scope, key.strip_prefix(prefix)?)));
            // `source.cluster.alias` is no key of a cluster with the alias `source`.
            let scoped = scoped.filter(|_| !keys::OF_FLOW.contains(&&**key));
            let (scope, rest) = scoped.unwrap_or((Scope::File, key));
            match keys::treatment(scope, rest, value) {
                Treatment::Read => {}
                Treatment::WithoutEffect => without_effect.push(key.clone()),
                Treatment::Refused(why) => refused.push(format!("{key}: {why}")),
            }
        }
        if !refused.is_empty() {
            return Err(refused.join("\n"));
        }
        let has_rules = |source: &str, target: &str| {
            let prefix = format!("{source}->{target}.protect.");
            file.0.keys().any(|key| key.starts_with(&prefix))
        };
        let mut flows = Vec::new();
        let mut in_force = BTreeSet::new();
        for (source, target) in pairs {
            let keys = FlowKeys { file: &file, source, target };
            if keys.is_enabled()? {
                flows.push(keys.flow(&aliases)?);
                let found = [keys.offset_reset(), keys.exclusion("topics")];
                in_force.extend(found.into_iter().flatten().map(|(key, _)| key.clone()));
            } else if has_rules(source, target) && !has_rules(target, source) {
                return Err(format!(
                    "{source}->{target}.protect.*: this flow is not enabled, so its rules protect nothing"
                ));
            }
        }
        if flows.is_empty() {
            return Err("no flow is enabled: set a key such as A->B.enabled = true".to_owned());
        }
        // These keys decide which records leave. Another key overrides them, or no flow reads them where they stand.
        let deciding =
            file.0.keys().filter(|key| is_exclusion(key) || key.ends_with("auto.offset.reset"));
        without_effect.extend(deciding.filter(|key| !in_force.contains(*key)).cloned());
        let all: Rc<[FlowConfig]> = flows.clone().into();
        for flow in &mut flows {
            flow.all = Rc::clone(&all);
        }
        Ok(Self { flows, without_effect })
    }
}

impl ClusterConfig {
    /// A client of this cluster. Its first call connects.
    pub fn client<N: Network>(&self, network: N) -> Cluster<N> {
        Cluster::new(network, &self.bootstrap, self.timeout).expect("the addresses were checked")
    }
}

/// Without the passwords.
impl std::fmt::Debug for ClusterConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.alias, self.bootstrap)
    }
}

impl FlowConfig {
    /// Its name, such as `plant->cloud`.
    pub fn name(&self) -> String {
        format!("{}->{}", self.source.alias, self.target.alias)
    }
}

struct File(BTreeMap<String, String>);

/// A key as the file has it, and its value.
type Found<'a> = (&'a String, &'a String);

impl File {
    fn first(&self, keys: impl IntoIterator<Item = String>) -> Option<Found<'_>> {
        keys.into_iter().find_map(|key| self.0.get_key_value(&key))
    }

    fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Found<'a>)> {
        self.0.iter().filter_map(move |found| Some((found.0.strip_prefix(prefix)?, found)))
    }

    fn cluster(&self, alias: &str, label: String) -> Result<ClusterConfig, String> {
        let mut all = BTreeMap::new();
        for prefix in [String::new(), format!("{alias}.")] {
            let mut own: BTreeMap<&str, Found<'_>> = BTreeMap::new();
            for (key, found) in self.below(&prefix) {
                let key = keys::of_client(key);
                let is_wanted = keys::is_security(key) || key == "bootstrap.servers";
                if is_wanted
                    && let Some(other) = own.insert(key, found)
                    && other.1 != found.1
                {
                    return Err(format!(
                        "{}: differs from {}; the mirror has one client for each cluster",
                        found.0, other.0
                    ));
                }
            }
            all.extend(own.into_iter().map(|(key, (_, value))| (key.to_owned(), value.clone())));
        }
        let bootstrap = all
            .remove("bootstrap.servers")
            .ok_or(format!("{alias}.bootstrap.servers is missing"))?;
        let bootstrap = bootstrap.split(',').map(|it| it.rsplit("://").next().unwrap_or(it).trim());
        let bootstrap = bootstrap.filter(|it| !it.is_empty()).collect::<Vec<_>>().join(",");
        addresses(&bootstrap).map_err(|why| format!("{alias}.bootstrap.servers: {why}"))?;
        let timeout = self.first([format!("{alias}.request.timeout.ms")]);
        let timeout = number(timeout, 1_000..=3_600_000)?.unwrap_or(30_000);
        let timeout = Duration::from_millis(timeout as u64);
        Ok(ClusterConfig { alias: alias.to_owned(), label, security: all, bootstrap, timeout })
    }
}

/// The keys as one flow sees them.
struct FlowKeys<'a> {
    file: &'a File,
    source: &'a str,
    target: &'a str,
}

impl FlowKeys<'_> {
    fn is_enabled(&self) -> Result<bool, String> {
        let key = format!("{}->{}.enabled", self.source, self.target);
        choice(self.file.0.get_key_value(&key), &[("false", false), ("true", true)])
    }

    fn flow(&self, aliases: &BTreeSet<&str>) -> Result<FlowConfig, String> {
        let Self { file, source, target } = *self;
        let mode = choice(self.find("mode"), &[("copy", Mode::Copy), ("exact", Mode::Exact)])?;
        let is_copy = mode == Mode::Copy;
        let separator = self.text("replication.policy.separator", ".");
        let label = self.text("source.cluster.alias", source);
        // Both are empty in files from the time before IdentityReplicationPolicy.
        if separator.is_empty() != label.is_empty() {
            return Err("replication.policy.separator and source.cluster.alias: only both may be empty. IdentityReplicationPolicy keeps the names".to_owned());
        }
        let policies = [
            ("org.apache.kafka.connect.mirror.DefaultReplicationPolicy", false),
            ("org.apache.kafka.connect.mirror.IdentityReplicationPolicy", true),
        ];
        let has_own = self.flag("replication.policy.internal.topic.separator.enabled", true)?;
        let labels = [label.clone(), self.text("target.cluster.alias", target)];
        let policy = Policy {
            aliases: aliases.iter().map(ToString::to_string).chain(labels).collect(),
            is_identity: choice(self.find("replication.policy.class"), &policies)?,
            internal_separator: if has_own { separator.clone() } else { ".".to_owned() },
            separator,
        };
        let opposite = Self { file, source: target, target: source };
        let source_heartbeats = opposite.interval("emit.heartbeats", is_copy, 1)?;
        let refresh = self.seconds("refresh.topics", 30)?;
        let every = Intervals {
            topics: refresh.unwrap_or(Duration::from_secs(30)),
            acls: self.interval("sync.topic.acls", true, 600)?,
            checkpoints: self.interval("emit.checkpoints", is_copy, 60)?,
            group_offsets: self.interval(
                "sync.group.offsets",
                !is_copy,
                if is_copy { 60 } else { 5 },
            )?,
            heartbeats: self.interval("emit.heartbeats", is_copy, 1)?,
            source_heartbeats: if opposite.is_enabled()? { None } else { source_heartbeats },
        };
        let factor = |key: &str| {
            let factor =
                number(self.find(&format!("{key}replication.factor")), -1..=i16::MAX.into())?;
            Ok::<_, String>(factor.map(|it| it as i16))
        };
        let isolations = [
            ("read_committed", IsolationLevel::ReadCommitted),
            ("read_uncommitted", IsolationLevel::ReadUncommitted),
        ];
        let isolation = choice(self.of_consumer("isolation.level"), &isolations)?;
        let starts_at_end = choice(self.offset_reset(), &[("earliest", false), ("latest", true)])?;
        if starts_at_end && !is_copy {
            return Err(
                "auto.offset.reset: mode = exact begins at the start of each partition".to_owned()
            );
        }
        let defaults = self.find("use.defaults.from");
        let defaults = defaults.map(|it| choice(Some(it), &[("target", false), ("source", true)]));
        let rules = format!("{source}->{target}.protect.");
        let partitions = number(self.find("offset.storage.partitions"), -1..=i32::MAX.into())?;
        // With LogAppendTime, a copy would get new timestamps. A mirror topic keeps those of its batches.
        let timestamps = if is_copy { ", message.timestamp.type" } else { "" };
        Ok(FlowConfig {
            source: file.cluster(source, label)?,
            target: file.cluster(target, self.text("target.cluster.alias", target))?,
            mode,
            protect: file
                .below(&rules)
                .map(|(key, (_, value))| (key.to_owned(), value.clone()))
                .collect(),
            policy,
            topics: self.filter(self.find("topics"), "topics", TOPICS_EXCLUDED)?,
            doubtful_exclusions: entries(self.exclusion("topics").map_or("", |(_, list)| list))
                .into_iter()
                .filter_map(|entry| meant_by(&entry).map(|names| (entry, names)))
                .collect(),
            groups: self.filter(self.find("groups"), "groups", GROUPS_EXCLUDED)?,
            configs: self.filter(
                None,
                "config.properties",
                &[CONFIGS_EXCLUDED, timestamps].concat(),
            )?,
            copies_default_configs: defaults.transpose()?,
            copies_heartbeats: self.flag("heartbeats.replication.enabled", is_copy)?,
            syncs_configs: self.flag("sync.topic.configs.enabled", true)?,
            finds_new_topics: self.flag("refresh.topics.enabled", true)? && refresh.is_some(),
            starts_at_end,
            // A mirror topic gets aborted records too, with their markers.
            isolation: if is_copy { isolation } else { IsolationLevel::ReadUncommitted },
            replication: Replication {
                topics: factor("")?,
                checkpoints: factor("checkpoints.topic.")?,
                heartbeats: factor("heartbeats.topic.")?,
                offsets: factor("offset.storage.")?,
            },
            every,
            group: self.text("group.id", &format!("{source}-mm2")),
            offsets_topic: self
                .text("offset.storage.topic", &format!("mm2-offsets.{source}.internal")),
            offsets_partitions: partitions.unwrap_or(25) as i32,
            exclude_version: number(self.find("topics.exclude.version"), 0..=i32::MAX.into())?
                .unwrap_or(0),
            all: Rc::from([]),
        })
    }

    fn find(&self, key: &str) -> Option<Found<'_>> {
        let Self { file, source, target } = self;
        let is_of_worker = keys::OF_WORKER.contains(&key);
        assert!(is_of_worker || keys::OF_FLOW.contains(&key), "{key} is in the table");
        let of_target = is_of_worker.then(|| format!("{target}.{key}"));
        let of_flow = format!("{source}->{target}.{key}");
        file.first([of_flow].into_iter().chain(of_target).chain([key.to_owned()]))
    }

    /// `auto.offset.reset`, only where MirrorMaker 2 reads it. Elsewhere, `latest` would skip records that MirrorMaker 2 copies.
    fn offset_reset(&self) -> Option<Found<'_>> {
        let Self { file, source, target } = self;
        let scopes = [
            format!("{source}->{target}.source"),
            (*source).to_owned(),
            format!("{source}->{target}"),
        ];
        file.first(scopes.map(|scope| format!("{scope}.consumer.auto.offset.reset")))
    }

    fn exclusion(&self, what: &str) -> Option<Found<'_>> {
        self.find(&format!("{what}.exclude")).or_else(|| self.find(&format!("{what}.blacklist")))
    }

    /// A key of the consumer that reads the source.
    fn of_consumer(&self, key: &str) -> Option<Found<'_>> {
        let Self { file, source, target } = self;
        let middles = [
            "source.consumer.",
            "source.cluster.consumer.",
            "source.cluster.",
            "consumer.override.",
            "consumer.",
            "",
        ];
        let scopes = [format!("{source}->{target}."), format!("{source}."), String::new()];
        file.first(scopes.iter().flat_map(|scope| middles.map(|it| format!("{scope}{it}{key}"))))
    }

    fn text(&self, key: &str, default: &str) -> String {
        self.find(key).map_or(default, |(_, value)| value).to_owned()
    }

    fn flag(&self, key: &str, default: bool) -> Result<bool, String> {
        self.find(key)
            .map_or(Ok(default), |found| choice(Some(found), &[("true", true), ("false", false)]))
    }

    /// A negative interval disables the work.
    fn seconds(&self, work: &str, default: i64) -> Result<Option<Duration>, String> {
        let seconds = number(self.find(&format!("{work}.interval.seconds")), -1..=i32::MAX.into())?;
        Ok(u64::try_from(seconds.unwrap_or(default)).ok().map(|it| Duration::from_secs(it.max(1))))
    }

    fn interval(
        &self,
        work: &str,
        is_enabled: bool,
        seconds: i64,
    ) -> Result<Option<Duration>, String> {
        let is_enabled = self.flag(&format!("{work}.enabled"), is_enabled)?;
        Ok(self.seconds(work, seconds)?.filter(|_| is_enabled))
    }

    fn filter(
        &self,
        include: Option<Found<'_>>,
        what: &str,
        excluded: &str,
    ) -> Result<Filter, String> {
        let patterns = |found: Option<Found<'_>>, default| match found {
            Some((key, list)) => Patterns::parse(list)
                .map_err(|why| format!("{key}: not a valid regular expression: {why}")),
            None => Ok(Patterns::by_default(default)),
        };
        let exclude = self.exclusion(what);
        if let Some((key, list)) = exclude {
            // The id of a group may have any character, so only a comment is a mistake there.
            let has_comment =
                |entry: &str| entry.split_whitespace().any(|word| word.starts_with('#'));
            for entry in entries(list).iter().filter(|it| what != "groups" || has_comment(it)) {
                if meant_by(entry).is_none() {
                    check_entry(entry).map_err(|why| format!("{key}: {why}"))?;
                }
            }
        }
        Ok(Filter { include: patterns(include, ".*")?, exclude: patterns(exclude, excluded)? })
    }
}

/// The names that an exclusion may mean which separates its words as other systems do, such as `secret/.*`. It matches no
/// name, which is harmless while no topic has one of these names. `None` for all other entries.
fn meant_by(entry: &str) -> Option<Patterns> {
    const SEPARATORS: [char; 3] = ['/', ':', '@'];
    if check_entry(entry).is_ok() || entry.starts_with(SEPARATORS) || entry.contains("(?") {
        return None;
    }
    let entry = entry.replace(r"\/", "/");
    let joined = entry.replace(SEPARATORS, "[._-]");
    check_entry(&joined).ok()?;
    let words = entry.split(SEPARATORS).filter(|word| is_name(word));
    Patterns::parse(&words.chain([&*joined]).collect::<Vec<_>>().join(",")).ok()
}

fn is_exclusion(key: &str) -> bool {
    key.ends_with("topics.exclude") || key.ends_with("topics.blacklist")
}

/// The first choice is the default.
fn choice<T: Copy>(found: Option<Found<'_>>, choices: &[(&str, T)]) -> Result<T, String> {
    let Some((key, value)) = found else { return Ok(choices[0].1) };
    let chosen = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
    chosen.map(|(_, chosen)| *chosen).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        format!("{key}: {value} is not supported; use {}", names.join(" or "))
    })
}

fn number(found: Option<Found<'_>>, range: RangeInclusive<i64>) -> Result<Option<i64>, String> {
    let Some((key, value)) = found else { return Ok(None) };
    let number = value.parse().ok().filter(|number| range.contains(number));
    number.map(Some).ok_or_else(|| {
        format!("{key}: {value} is not a number from {} to {}", range.start(), range.end())
    })
}
