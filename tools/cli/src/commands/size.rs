//! `flowstone size`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;

use crate::Common;
use crate::failure::Failure;
use crate::output::{Table, bytes_text, print_json, say};
use crate::size::{
    Hardware, LARGE_BATCH_BYTES, Remedies, Workload, assumptions, capacity, remedies_for_flushing,
    size,
};
use crate::units;

const EXAMPLES: &str = "\
Examples:
  flowstone size --write 100MB --retention 7d
  flowstone size --write 100MB --retention 180d --local-retention 1d
  flowstone size --write 20MB --retention 30d --readers 5 --partitions 2000 --disks 2 --disk-bytes 3.84TB
  flowstone size --write 50MB --retention 1d --disks 1 --disk-write 125MB --disk-iops 3000 --no-encryption";

/// Estimate the nodes, cores and disks that a workload needs.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Size {
    /// Peak produce rate per second, after compression, such as 100MB
    #[arg(long, value_name = "BYTES", value_parser = units::bytes)]
    write: u64,
    /// How long records are kept, such as 7d
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    retention: Duration,
    /// With tiered storage: how long records stay on the brokers' disks
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    local_retention: Option<Duration>,
    /// How many consumer groups read each record
    #[arg(long, value_name = "N", default_value_t = 2)]
    readers: u32,
    /// The replication factor
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    replicas: u32,
    /// Partitions of all topics
    #[arg(long, value_name = "N", default_value_t = 100)]
    partitions: u32,
    /// Bytes of a batch, as producers send it
    #[arg(long, value_name = "BYTES", default_value = "16KiB", value_parser = positive_bytes)]
    batch_bytes: u64,
    /// The topics' flowstone.durability
    #[arg(long, value_name = "MODE", value_enum, default_value_t = Durability::Flushed)]
    durability: Durability,
    /// Cores of a node
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    cores: u32,
    /// Data disks of a node
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    disks: u32,
    /// Size of a data disk
    #[arg(long, value_name = "BYTES", default_value = "7.68TB", value_parser = positive_bytes)]
    disk_bytes: u64,
    /// Bytes a second that a data disk writes for hours
    #[arg(long, value_name = "BYTES", default_value = "500MB", value_parser = positive_bytes)]
    disk_write: u64,
    /// Flushed writes a second that a data disk takes, such as the quota of a cloud volume
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    disk_iops: u32,
    /// The node does not encrypt its data disks with LUKS
    #[arg(long)]
    no_encryption: bool,
    /// Gigabits a second of a node's network
    #[arg(long, value_name = "N", default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..))]
    network_gbit: u32,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Durability {
    Flushed,
    Written,
    Memory,
}

fn positive_bytes(text: &str) -> Result<u64, String> {
    units::bytes(text).and_then(|bytes| {
        if bytes > 0 { Ok(bytes) } else { Err("expected more than 0".to_owned()) }
    })
}

impl Size {
    /// Prints the answer.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        if self.local_retention > Some(self.retention) {
            return Err(Failure::Usage(
                "--local-retention must not be longer than --retention".to_owned(),
            )
            .into());
        }
        let remote_bytes =
            self.local_retention.map(|_| self.write as f64 * self.retention.as_secs_f64());
        let workload = Workload {
            write_rate: self.write as f64,
            // The upload reads each record once more.
            readers: f64::from(self.readers) + f64::from(remote_bytes.is_some()),
            retention: self.local_retention.unwrap_or(self.retention).as_secs_f64(),
            replicas: self.replicas,
            partitions: self.partitions,
            batch_bytes: self.batch_bytes as f64,
            is_flushed: self.durability == Durability::Flushed,
        };
        if self.retention < Duration::from_hours(1) {
            let seconds = self.retention.as_secs();
            eprintln!(
                "flowstone: records are kept for {seconds} seconds only. For days, give a unit: --retention 7d"
            );
        }
        let node = Hardware {
            cores: self.cores,
            disks: self.disks,
            disk_bytes: self.disk_bytes as f64,
            disk_write_rate: self.disk_write as f64,
            disk_iops: f64::from(self.disk_iops),
            is_encrypted: !self.no_encryption,
            network_gbit: f64::from(self.network_gbit),
        };
        let (nodes, needs) = size(&workload, &node);
        let (node_write, first_limit) = capacity(&workload, &node);
        let remedies = remedies_for_flushing(&workload, &node);
        let assumptions = assumptions(&workload, &node);
        let mut table = Table::new(&["resource", "needed", "of_a_node", "unit"]);
        let rounded = |value: f64| json!((value * 100.0).round() / 100.0);
        for need in needs {
            table.push([
                json!(need.resource),
                rounded(need.total),
                rounded(need.of_a_node),
                json!(need.unit),
            ]);
        }
        if common.json {
            let mut all =
                json!({"nodes": nodes, "needs": table.to_json(), "assumptions": assumptions});
            all["node_write_estimate"] = json!(node_write as u64);
            all["first_limit"] = json!(first_limit);
            all["flushing_is_the_limit"] = json!(remedies.is_some());
            if let Some(bytes) = remote_bytes {
                all["remote_bytes"] = json!(bytes as u64);
            }
            return Ok(print_json(&all)?);
        }
        let s = if nodes == 1 { "" } else { "s" };
        let Self { cores, disks, network_gbit, replicas, readers, partitions, .. } = self;
        let write = bytes_text(workload.write_rate);
        let hours = workload.retention / 3600.0;
        say(format!(
            "{nodes} node{s} with {cores} cores and {disks} disks, and {network_gbit} Gbit/s"
        ))?;
        say(format!(
            "for {write}/s, kept for {hours:.1} hours, replication factor {replicas}, {readers} readers and {partitions} partitions\n"
        ))?;
        table.print(false)?;
        say(format!(
            "\nOne such node should carry {}/s from producers. This is an estimate. First limit: {first_limit}.",
            bytes_text(node_write)
        ))?;
        if let Some(remedies) = remedies {
            say(remedies_text(&remedies))?;
        }
        if let Some(bytes) = remote_bytes {
            say(format!(
                "\nTiered storage holds {}. While it is down, the disks must take all new records.",
                bytes_text(bytes)
            ))?;
        }
        Ok(say(format!("\nAssumed:\n  {}", assumptions.join("\n  ")))?)
    }
}

fn remedies_text(remedies: &Remedies) -> String {
    let kib = LARGE_BATCH_BYTES / 1024.0;
    let [larger_batches, another_disk, written] =
        [remedies.larger_batches, remedies.another_disk, remedies.written].map(bytes_text);
    format!(
        "\nFlushing is the limit. One node should carry
  {larger_batches}/s with batches of {kib} KiB: raise the producers' batch.size and linger.ms;
  {another_disk}/s with one more disk;
  {written}/s with flowstone.durability=written, which acknowledges before the flush, as Apache Kafka does."
    )
}
