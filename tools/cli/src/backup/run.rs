//! `flowstone backup run`: reads the source, and passes everything to the backup's writer.
//!
//! This file has the options and the state of a run. `schedule` decides what happens when, `metadata` and `records` read
//! the source, and `problems` keeps what has failed.

mod metadata;
mod problems;
mod records;
mod schedule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use clap::Args;
use flowstone_backup::{Place, Sizes, Writer};
use flowstone_types::valid_topic_name;
use flowstone_wire::ErrorCode;
use indicatif::ProgressBar;
use regex::Regex;

use self::problems::Problems;
use self::records::Goal;
use super::location::Location;
use super::survey::{Generations, ask_by_name};
use super::{failure, progress};
use crate::client::Cluster;
use crate::failure::Failure;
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
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = whole_name)]
    topics: Vec<Regex>,
    /// Not these topics
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = whole_name)]
    exclude: Vec<Regex>,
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
}

/// Before and after a regular expression, so that it matches whole names.
const WHOLE: (&str, &str) = ("^(?:", ")$");

fn whole_name(text: &str) -> Result<Regex, String> {
    Regex::new(&[WHOLE.0, text.trim(), WHOLE.1].concat()).map_err(|why| why.to_string())
}

impl Run {
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // The second one ends the process at once. The last manifest stays valid.
            signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&stop))?;
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        let (archive, mut cluster) = (self.location.archive(common)?, common.connect()?);
        cluster.refresh(None)?;
        self.warn_of_unmatched(&mut cluster)?;
        let writer =
            Writer::open(archive, self.location.manifest, Sizes::default()).map_err(failure)?;
        let bar = if self.once {
            progress(0, "{human_pos} of {human_len} offsets")
        } else {
            ProgressBar::hidden()
        };
        let mut session = Session {
            options: self,
            common,
            cluster,
            writer,
            generations: Generations::new(),
            goals: BTreeMap::new(),
            problems: Problems::new(bar.clone(), common.timeout),
            resting: BTreeMap::new(),
            rounds: 0,
            bytes: 0,
            missed: 0,
            bar,
        };
        let result = session.copy(&stop);
        session.bar.finish_and_clear();
        result
    }

    /// Names each pattern of --topics that matches nothing, and the missing right if the pattern can be a topic's name.
    fn warn_of_unmatched(&self, cluster: &mut Cluster) -> Result<(), Failure> {
        let is_unmatched =
            |pattern: &&Regex| !cluster.topics().keys().any(|name| pattern.is_match(name));
        let patterns = self.topics.iter().filter(is_unmatched).map(Regex::as_str);
        let texts: Vec<&str> =
            patterns.map(|it| &it[WHOLE.0.len()..it.len() - WHOLE.1.len()]).collect();
        let is_name = |text: &&&str| valid_topic_name(text);
        let names: Vec<String> = texts.iter().filter(is_name).map(|it| (*it).to_owned()).collect();
        let codes = ask_by_name(cluster, &names)?;
        for text in texts {
            let why = if codes.get(text) == Some(&(ErrorCode::TopicAuthorizationFailed as i16)) {
                ": the user lacks DESCRIBE on a topic of this name (TOPIC_AUTHORIZATION_FAILED). The backup needs READ and DESCRIBE_CONFIGS on the topic"
            } else {
                ""
            };
            eprintln!("flowstone: no topic matches `{text}` of --topics{why}");
        }
        Ok(())
    }

    fn is_chosen(&self, topic: &str) -> bool {
        let matches = |patterns: &[Regex]| patterns.iter().any(|pattern| pattern.is_match(topic));
        (self.topics.is_empty() || matches(&self.topics)) && !matches(&self.exclude)
    }

    fn keep_ms(&self) -> Option<i64> {
        self.expire_after.map(|time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }
}

struct Session<'a> {
    options: &'a Run,
    common: &'a Common,
    cluster: Cluster,
    writer: Writer,
    generations: Generations,
    goals: BTreeMap<Place, Goal>,
    problems: Problems,
    /// Brokers that have failed, and when they are asked again. Their timeouts must not slow the others.
    resting: BTreeMap<i32, Instant>,
    rounds: usize,
    /// Bytes that were read since the last manifest.
    bytes: usize,
    /// Offsets that the source had deleted before this run read them.
    missed: i64,
    bar: ProgressBar,
}
