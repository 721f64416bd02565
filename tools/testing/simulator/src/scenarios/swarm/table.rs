//! The rows from which a seed chooses. A new feature adds rows here.

use std::pin::Pin;

use super::clients::Style;
use super::history::Step;
use super::run::Run;
use super::{
    backups, commands, copies, damage, disasters, faults, groups, guests, hosts, large, monitor,
    nodes, registry, topic_tool,
};

/// The future of a row.
pub type Task<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Something that a run may have.
pub struct Row {
    /// Its name in a history.
    pub name: &'static str,
    /// What it is.
    pub kind: Kind,
    /// Its chance in percent. For a cluster or a step, its weight among the others.
    pub chance: u64,
    /// Earlier rows that a run must have too. With a `!`, the run must lack that row.
    pub needs: &'static [&'static str],
}

/// The kinds of rows. A step returns `None` if it found nothing to do.
#[derive(Clone, Copy)]
pub enum Kind {
    /// The number of controllers, and whether they are the brokers too. A run has one cluster.
    Cluster(i32, bool),
    /// Lines of `server.properties`.
    Properties(&'static str),
    /// Other rows ask for it by its name.
    Choice,
    /// A topic with this name and these configs. A run has at least one.
    Topic(&'static [(&'static str, &'static str)]),
    /// A producer for each partition. A run has at least one.
    Producer(Style),
    /// A client that runs from the start.
    Work(for<'a> fn(&'a Run) -> Task<'a, ()>),
    /// The operator does it before the first step.
    Preparation(for<'a> fn(&'a Run) -> Task<'a, ()>),
    /// A step that begins a fault. The next step does not wait for its end.
    Fault(fn(&Run, Step) -> Option<()>),
    /// A step of the operator.
    Command(for<'a> fn(&'a Run, Step) -> Task<'a, Option<()>>),
}

macro_rules! work {
    ($kind:ident, $function:path) => {
        Kind::$kind(|run| Box::pin($function(run)))
    };
}

macro_rules! command {
    ($function:path) => {
        Kind::Command(|run, step| Box::pin($function(run, step)))
    };
}

const fn row(name: &'static str, chance: u64, needs: &'static [&'static str], kind: Kind) -> Row {
    Row { name, kind, chance, needs }
}

const SHORT_TIMEOUTS: &str = "broker.heartbeat.interval.ms=500\nbroker.session.timeout.ms=3000\n\
    controller.quorum.fetch.timeout.ms=1000\ncontroller.quorum.election.timeout.ms=500\n\
    replica.lag.time.max.ms=4000\nreplica.socket.timeout.ms=3000\nflowstone.silence.ms=500\n";
const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("max.compaction.lag.ms", "1500"),
    ("delete.retention.ms", "2000"),
];
/// The replicas roll at different offsets.
const TIERED: [(&str, &str); 5] = [
    ("remote.storage.enable", "true"),
    ("remote.log.delete.on.disable", "true"),
    ("segment.ms", "1200"),
    ("segment.jitter.ms", "700"),
    ("local.retention.ms", "1000"),
];
/// A cluster whose equal can be built, and whose groups a backup has.
const PLAIN_CLUSTER: &[&str] = &[
    "!second-site",
    "!tiered",
    "!two-rooms",
    "!two-disks",
    "!many-partitions",
    "!soft-deletes",
    "!share-group",
];
const SEVERAL: &[&str] = &["!one-node"];

/// All rows.
#[rustfmt::skip]
pub static ROWS: &[Row] = &[
    row("one-node", 40, &[], Kind::Cluster(1, true)),
    row("three-nodes", 25, &[], Kind::Cluster(3, true)),
    row("one-controller", 25, &[], Kind::Cluster(1, false)),
    row("six-nodes", 2, &[], Kind::Cluster(3, false)),
    row("two-rooms", 17, &[], Kind::Cluster(3, false)),

    row("short-timeouts", 67, &[], Kind::Properties(SHORT_TIMEOUTS)),
    row("min-isr-1", 30, SEVERAL, Kind::Properties("min.insync.replicas=1\n")),
    row("eager-balance", 15, SEVERAL, Kind::Properties("leader.imbalance.check.interval.seconds=2\n")),
    row("rare-checkpoints", 70, &[], Kind::Properties("replica.high.watermark.checkpoint.interval.ms=60000\n")),
    row("snapshots", 20, &[], Kind::Properties("metadata.log.max.record.bytes.between.snapshots=1000\n")),
    row("two-shards", 20, &[], Kind::Properties("flowstone.shards=2\n")),
    row("sixteen-shards", 5, &["one-node", "!two-shards"], Kind::Properties("flowstone.shards=16\n")),
    row("little-memory", 20, &["!sixteen-shards"], Kind::Choice),
    row("slow-network", 50, &[], Kind::Choice),
    row("slow-drives", 25, &[], Kind::Choice),
    row("soft-deletes", 15, &[], Kind::Properties("flowstone.undelete.ms=600000\n")),
    row("unclean-elections", 10, SEVERAL, Kind::Choice),
    row("second-site", 35, &["!two-rooms", "!six-nodes"], work!(Preparation, copies::start_mirror)),
    row("two-mirrors", 30, &["second-site"], Kind::Choice),
    row("two-disks", 30, &["!second-site"], Kind::Choice),
    row("dynamic-quorum", 30, &["!one-node", "!one-controller", "!two-rooms", "!second-site"], Kind::Choice),
    row("spare-broker", 20, &["!one-node", "!two-rooms", "!second-site", "!dynamic-quorum"], Kind::Choice),
    row("lagging-followers", 40, SEVERAL, Kind::Choice),
    row("old-records", 60, &["second-site"], Kind::Choice),
    row("early-clients", 60, &[], Kind::Choice),

    row("tiered", 40, &["!second-site"], Kind::Topic(&TIERED)),
    row("compacted", 25, &[], Kind::Topic(&COMPACTED)),
    row("short-tombstones", 50, &["second-site", "compacted"], Kind::Choice),
    row("plain", 25, &[], Kind::Topic(&[])),
    row("written", 25, &[], Kind::Choice),
    row("two-partitions", 40, &[], Kind::Choice),
    row("copy-last-tiered", 50, &["tiered"], Kind::Properties("follower.fetch.last.tiered.offset.enable=true\n")),
    row("many-partitions", 4, &["little-memory", "!one-node", "!second-site"], Kind::Choice),

    row("acks-0", 45, &[], Kind::Producer(Style::Acks0)),
    row("acks-1", 75, &[], Kind::Producer(Style::Acks1)),
    row("idempotent", 25, &[], Kind::Producer(Style::Idempotent)),
    row("transactions", 15, &["!unclean-elections"], Kind::Producer(Style::Transactional)),
    row("acks-all", 30, &[], Kind::Producer(Style::AcksAll)),
    row("pipelining", 50, &[], Kind::Choice),
    row("quiet", 8, &[], Kind::Choice),
    row("groups", 40, &[], work!(Work, groups::commit_offsets)),
    row("members", 15, &["!second-site"], work!(Work, groups::consume)),
    row("share-group", 12, &["!second-site", "!unclean-elections"], work!(Work, groups::share)),
    row(registry::ROW, 40, &[], work!(Work, registry::race)),
    row("monitoring", 55, &[], work!(Work, monitor::monitor)),
    row("guests", 65, &[], work!(Preparation, guests::grant)),
    row("own-configs", 40, &["second-site", "guests", "!old-records"], work!(Preparation, copies::give_own_configs)),
    row("backup", 35, &["!second-site"], work!(Preparation, backups::back_up)),
    row("live-backup", 40, PLAIN_CLUSTER, work!(Preparation, backups::start)),
    row("small-disks", 20, &["!second-site", "!little-memory", "!soft-deletes", "!live-backup"], work!(Preparation, large::fill_small_disks)),
    row("slow-links", 8, &["!second-site", "!small-disks"], work!(Work, large::use_slow_links)),
    row(hosts::ROW, 20, &["!one-node", "!second-site", "!live-backup", "!dynamic-quorum"], Kind::Choice),

    row("kill", 20, &[], Kind::Fault(faults::kill)),
    row("cut-power", 10, &[], Kind::Fault(faults::cut_power)),
    // As in Kafka, a cleaner whose clock is ahead keeps tombstones until that time. A return would wait for their expiry.
    row("wrong-clock", 8, &["!short-tombstones"], Kind::Fault(faults::start_with_wrong_clock)),
    row("stop", 6, &[], Kind::Fault(faults::stop)),
    row("pause", 15, &[], Kind::Fault(faults::pause)),
    row("isolate", 10, SEVERAL, Kind::Fault(faults::isolate)),
    row("cut-rooms", 160, &["two-rooms"], Kind::Fault(faults::cut_rooms)),
    row("stall-disk", 10, &[], Kind::Fault(faults::stall_disk)),
    row("hang-metadata-log", 18, &[], Kind::Fault(faults::hang_metadata_log)),
    row("hang-disk", 20, &["two-disks"], Kind::Fault(faults::hang_disk)),
    row("delay-metadata", 18, SEVERAL, Kind::Fault(faults::delay_metadata)),
    row("slow-followers", 20, SEVERAL, Kind::Fault(faults::slow_followers)),
    row("move-addresses", 80, &[hosts::ROW], Kind::Fault(hosts::move_addresses)),
    row("fail-disk", 5, &[], Kind::Fault(faults::fail_disk)),
    row("flaky", 15, &[], Kind::Fault(faults::make_flaky)),
    row("fill-disk", 16, &[], Kind::Fault(faults::fill_disk)),
    row("fail-store", 15, &["tiered"], Kind::Fault(faults::fail_store)),
    row("stop-mirror", 30, &["second-site"], Kind::Fault(faults::stop_mirror)),
    row("pause-mirror", 60, &["two-mirrors"], Kind::Fault(copies::pause_mirror)),
    row("kill-backup", 50, &["live-backup"], Kind::Fault(backups::kill)),
    row("second-backup", 50, &["live-backup"], Kind::Fault(backups::take_over)),
    row("fail-archive", 50, &["live-backup"], Kind::Fault(faults::fail_store)),
    row("flood", 40, &["little-memory", "!second-site"], Kind::Fault(faults::flood)),

    row("move-leader", 24, SEVERAL, command!(commands::move_leader)),
    row("balance", 12, &["!one-node", "!many-partitions"], command!(nodes::balance)),
    row("reset-connections", 8, &["!one-node", "!three-nodes", "!second-site"], command!(nodes::reset_connections)),
    row("roll", 8, &[], command!(nodes::roll)),
    row("replace-broker", 10, &["!one-node", "!three-nodes", "!two-disks", "!many-partitions"], command!(nodes::replace_broker)),
    row("replace-voter", 40, &["dynamic-quorum"], command!(nodes::replace_voter)),
    row("add-partition", 6, &[], command!(commands::add_partition)),
    row("reset-offsets", 10, &["groups"], command!(groups::reset_offsets)),
    row("undelete", 40, &["soft-deletes", "!second-site", "!spare-broker"], command!(commands::undelete)),
    row("drain", 6, SEVERAL, command!(commands::drain)),
    row("replace-replica", 8, SEVERAL, command!(commands::replace_replica)),
    row("change-disk", 25, &["two-disks"], command!(commands::change_disk)),
    row("trim", 12, &["!live-backup"], command!(commands::trim)),
    row("shorten-retention", 4, &["!second-site", "!backup", "!live-backup"], command!(commands::shorten_retention)),
    row("create-again", 4, &["!second-site", "!live-backup"], command!(commands::create_again)),
    row("switch-tiering", 30, &["tiered"], command!(commands::switch_tiering)),
    row("replace-configs", 12, &[], command!(topic_tool::apply)),
    row("switch-durability", 60, &["written"], command!(commands::switch_durability)),
    row("cut-all-power", 80, &["written", "!second-site", "!live-backup", "!unclean-elections"], command!(disasters::cut_all_power)),
    row("revoke", 50, &["guests"], command!(guests::revoke)),
    row("wipe-broker", 6, &["!one-node", "!dynamic-quorum"], command!(disasters::wipe_broker)),
    row("unmount-disk", 80, &["two-disks"], command!(disasters::unmount_disk)),
    row("damage-object", 20, &["tiered"], command!(disasters::damage_object)),
    row("lose-object", 25, &["tiered", "!backup", "!unclean-elections"], command!(damage::lose_object)),
    row("damage-batch", 15, &["plain"], command!(damage::damage_batch)),
    row("damage-header", 10, SEVERAL, command!(damage::damage_header)),
    row("lose-segment", 14, SEVERAL, command!(damage::lose_segment)),
    row("damage-txnindex", 20, &["transactions"], command!(damage::damage_transaction_index)),
    row("remove-directory", 6, &["!second-site", "!two-disks", "!share-group"], command!(disasters::remove_directory)),
    row("restore-disks", 16, &["!second-site", "!live-backup"], command!(disasters::restore_disks)),
    row("restore-snapshots", 5, &["!second-site", "!live-backup"], command!(disasters::restore_snapshots)),
    row("lose-quorum", 8, SEVERAL, command!(disasters::lose_quorum)),
    row("wipe-voters", 24, &["!one-node", "!one-controller", "!dynamic-quorum"], command!(disasters::wipe_voters)),
    row("lose-all-disks", 16, &["tiered", "!two-disks", "!dynamic-quorum"], command!(disasters::lose_all_disks)),
    row("restore-copy", 110, &["backup"], command!(backups::restore_copy)),
    row("new-backup", 50, &["live-backup", "!unclean-elections"], command!(backups::start_again)),
    row("fail-over", 40, &["second-site"], command!(copies::fail_over)),
    row("lose-site", 60, &["second-site"], command!(copies::lose_site)),
    row("rebuild-site", 40, &["second-site", "!own-configs"], command!(copies::rebuild_site)),
];

impl Row {
    /// The row with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        ROWS.iter().find(|row| row.name == name)
    }

    /// Whether it is a fault or a command.
    pub const fn is_step(&self) -> bool {
        matches!(self.kind, Kind::Fault(_) | Kind::Command(_))
    }

    /// Whether a run with these rows may have it.
    pub fn fits(&self, rows: &[&Self]) -> bool {
        let has = |name: &str| rows.iter().any(|row| row.name == name);
        self.needs.iter().all(|need| need.strip_prefix('!').map_or(has(need), |name| !has(name)))
    }
}
