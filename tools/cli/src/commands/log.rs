//! `flowstone log`: what kafka-dump-log does.

use std::io::{BufWriter, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use flowstone_objects::ObjectStore;

use crate::Common;
use crate::dump::{Decoder, Options, Report};
use crate::failure::Failure;
use crate::tiered::read_settings;

const EXAMPLES: &str = "\
Examples:
  flowstone log dump /var/lib/flowstone                          everything, batch by batch
  flowstone log dump /var/lib/flowstone/orders-0 --records       each record
  flowstone log dump 00000000000000000000.log 00000000000000000000.index
  flowstone log dump /var/lib/flowstone/__cluster_metadata-0 -r  the cluster's metadata in words
  flowstone log dump /var/lib/flowstone/__consumer_offsets-12 -r committed offsets and groups
  flowstone log dump orders-0 -r --json | jq '.records[]?.value'
  flowstone log dump -c server.properties orders- -r             the remote segments whose names begin so

Reads local and remote segments, offset and time indexes (held against their segment), aborted transactions, producer
snapshots, checkpoints, identities, journals, the metadata log and its snapshots. Files are never changed.
The exit status is 5 if a file is damaged, and 1 if a file could not be read.";

/// `flowstone log`.
#[derive(Subcommand, Debug)]
pub enum Log {
    /// Print the content of log files, or of all files in a directory
    #[command(after_help = EXAMPLES)]
    Dump(Dump),
}

/// `flowstone log dump`.
#[derive(Args, Debug)]
pub struct Dump {
    /// Files or directories. With --config, also the beginnings of names in the store
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// Also print each record
    #[arg(short, long)]
    records: bool,
    /// How to decode records. Default: by the directory's name
    #[arg(short, long, value_enum)]
    decode: Option<Decoder>,
    /// A broker's configuration, which names the store and the key pairs of tiered storage
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl Log {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Self::Dump(dump) = self;
        let options = Options { records: dump.records, decoder: dump.decode, json: common.json };
        let mut out = BufWriter::new(crate::streams::Stdout);
        let settings = dump.config.as_ref().map(|it| read_settings(it, common.timeout));
        let store = settings.transpose()?.map(|it| (ObjectStore::new(&it.location), it.keyring));
        let mut report = Report::new(&mut out, options).with_store(store.as_ref());
        dump.paths.iter().try_for_each(|path| report.path(path))?;
        let damaged = report.damaged();
        let unread = report.unread();
        out.flush()?;
        match damaged {
            0 if unread > 0 => {
                anyhow::bail!(
                    "{unread} files or directories could not be read; see the lines marked NOT READ above"
                )
            }
            0 => Ok(()),
            count => Err(Failure::Damaged(format!(
                "{count} damaged places; see the lines marked DAMAGED above"
            ))
            .into()),
        }
    }
}
