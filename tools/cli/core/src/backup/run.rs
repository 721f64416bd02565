//! The options of `flowstone backup run`.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use flowstone_backup::run::{Options, Selection, TopicPattern};
use flowstone_backup::{Host, Sizes, Writer};

use super::failure;
use super::location::Location;
use super::process::Process;
use crate::client::block_on;
use crate::{Common, units};

const EXAMPLES: &str = "\
Examples:
  flowstone backup run /mnt/backup --once
  flowstone backup run /mnt/backup --topics 'orders,sensors\\..*' --expire-after 30d
  flowstone backup run s3://backups/plant --s3-endpoint https://s3.example.net --key-file backup.keys

A second run continues where the first one stopped.";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Run {
    #[command(flatten)]
    location: Location,
    /// Only these topics: names or regular expressions, separated by commas [default: all but the internal topics]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    topics: Vec<TopicPattern>,
    /// Not these topics
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    exclude: Vec<TopicPattern>,
    /// Topics whose application deletes processed records, so that missed records are no failure. Names that end in -repartition always count
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    purged: Vec<TopicPattern>,
    /// Stop when the backup has the records that the cluster had at the start
    #[arg(long)]
    once: bool,
    /// How often everything that was read is made restorable
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = units::duration)]
    interval: Duration,
    /// Delete records and topics from the backup this long after the cluster has deleted them [default: never]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    expire_after: Option<Duration>,
    /// Do not read ACLs. Reading them needs DESCRIBE on the cluster
    #[arg(long)]
    no_acls: bool,
    /// Do not merge small objects, for a store that forbids deletions or charges for early ones
    #[arg(long)]
    no_merge: bool,
}

impl Run {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let process =
            Process::new(common.json, self.once.then_some("{human_pos} of {human_len} offsets"));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // The second one ends the process at once. The last manifest stays valid.
            signal_hook::flag::register_conditional_shutdown(
                signal,
                130,
                Arc::clone(&process.stop),
            )?;
            signal_hook::flag::register(signal, Arc::clone(&process.stop))?;
        }
        let archive = self.location.archive(common)?;
        let mut cluster = common.connect()?;
        cluster.refresh(None)?;
        let random = u64::from_be_bytes(flowstone_tls::random());
        let writer = Writer::open(archive, self.location.manifest, Sizes::default(), random);
        let writer = block_on(writer).map_err(failure)?;
        if let Some(text) = self.location.lifecycle_warning(common) {
            process.warn(text);
        }
        let options = Options {
            selection: Selection {
                topics: self.topics.clone(),
                exclude: self.exclude.clone(),
                purged: self.purged.clone(),
            },
            once: self.once,
            interval: self.interval,
            expire_after: self.expire_after,
            no_acls: self.no_acls,
            merges: !self.no_merge,
        };
        block_on(options.run(cluster.into_inner(), writer, &process)).map_err(failure)
    }
}
