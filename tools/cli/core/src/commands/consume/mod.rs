//! `flowstone consume`: prints records, alone or as a member of a group.

mod decoded;
mod kafka_lines;

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::builder::ArgPredicate;
use clap::{Args, ValueEnum};
use flowstone_batch::Record;

use super::decrypt::Decryption;
use super::key_value;
use crate::client::{Cluster, IsolationLevel, Member, committed};
use crate::decode::RegistryOption;
use crate::failure::Failure;
use crate::output::{inert, time_text};
use crate::reader::{NO_END, OffsetReset, Reader, Start};
use crate::time::Time;
use crate::{Common, record_json, streams, units};
use decoded::Decoding;
use kafka_lines::KafkaLines;

const EXAMPLES: &str = "\
Examples:
  flowstone consume orders                          new records, until Ctrl-C is pressed
  flowstone consume orders --from beginning --exit  all records, then stop
  flowstone consume orders --from -10 -e            the last ten of each partition
  flowstone consume orders -p 3 --from 1200 -n 1    the record at offset 1200
  flowstone consume orders --from 2026-03-01T12:00Z
  flowstone consume orders --from -1h --until -30m  half an hour of records, then stop
  flowstone consume orders --group billing          shares the topic with the group's members
  flowstone consume orders -f json | jq .value
  flowstone consume orders -K ' = '                 key = value
  flowstone consume orders --decode --schema-registry http://registry:8081
  flowstone consume orders --decrypt mirror.keys    with the fields that a mirror has encrypted

The JSON of --decode, which the console shows too:
  - In Avro, bytes are base64, and decimals, dates and times are strings. A union has no type wrapper. Its branch is
    named only if `produce --encode` could take the value for another branch, as in {\"@long\":1}. A value that fits two
    records of its union is not named.
  - Protobuf has its standard JSON mapping, with the field names of the .proto file. Groups are not supported. If a
    message has a map field, its nested types are decoded only if the registry supports format=serialized.
  - If a schema defines several record or message types, -f json names the type in key_type and value_type.
  - A key with an unknown schema is shown as bytes. The console also shows a value without a schema id as bytes.
  - null is a record without a value. A value that has a schema and is null is {\"@null\":null}.
  - A value that cannot be decoded, or has more than 128 nesting levels, is {\"error\":\"...\",\"hex\":\"...\"}.
If the registry still fails after three retries, the exit status is 1. With --group, the command stops before the record.";

/// Print records.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES, mut_arg("schema_registry", |it| it.requires("decode")))]
pub struct Consume {
    /// The topic
    topic: String,
    /// Join this group, start at its committed offsets, and commit the records that were printed
    #[arg(short, long, conflicts_with = "partition")]
    group: Option<String>,
    /// Where to start: beginning, end, an offset, -N (N records before the end), a time, or a time span before now
    /// such as -1h. With --group only for partitions without a committed offset
    #[arg(long, value_name = "WHERE", default_value = "end", default_value_if("until", ArgPredicate::IsPresent, "beginning"), value_parser = Start::parse, allow_hyphen_values = true)]
    from: Start,
    /// Only this partition; may be given several times
    #[arg(short, long)]
    partition: Vec<i32>,
    /// Stop after this many records
    #[arg(short = 'n', long)]
    count: Option<u64>,
    /// Stop at the end that the topic had when the command started
    #[arg(short, long)]
    exit: bool,
    /// Stop in each partition at its first record of this time or later, or at its end. A time, or a time span before now.
    /// The default of --from is then beginning
    #[arg(long, value_name = "TIME", value_parser = Time::parse_or_ago, allow_hyphen_values = true, conflicts_with = "group")]
    until: Option<Time>,
    /// Which records of transactions are printed. With read_committed a partition ends at its last stable offset
    #[arg(long, value_parser = crate::client::isolation_level(), value_name = "LEVEL", default_value = "read_uncommitted")]
    isolation_level: IsolationLevel,
    /// How records are printed
    #[arg(short, long, value_enum, default_value = "value")]
    format: Format,
    /// Print each key before its value, with this text between them
    #[arg(short = 'K', long, value_name = "SEPARATOR")]
    key_separator: Option<String>,
    /// Decrypt the fields that a mirror's rules have encrypted, with this key file. Avro and Protobuf need
    /// schema.registry.url in --command-config
    #[arg(long, value_name = "FILE")]
    decrypt: Option<String>,
    /// Print Avro, Protobuf and JSON Schema keys and values as JSON, with the schemas of a registry
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: RegistryOption,
    /// Stop after this time without a record, for the image's kafka-console-consumer
    #[arg(long, value_name = "TIME", value_parser = units::duration, hide = true)]
    idle: Option<Duration>,
    /// Print as kafka-console-consumer does with this property, for the same script
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value, hide = true, conflicts_with = "decode")]
    formatter_property: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    /// Only the value
    Value,
    /// Partition, offset, time, key, value and headers
    Full,
    /// One JSON object a line
    Json,
}

/// Bytes that are written at once: what a pipe holds.
const WRITE_BYTES: usize = 64 << 10;
const FETCH_WAIT: Duration = Duration::from_millis(500);
const COMMIT_EVERY: Duration = Duration::from_secs(5); // Kafka's default.
/// How often partitions are looked for that are new, or had no leader.
const LOOK_EVERY: Duration = Duration::from_secs(5);

impl Consume {
    /// Whether the command ends by itself.
    const fn exits(&self) -> bool {
        self.exit || self.until.is_some()
    }

    /// Prints until it is stopped, or done.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // The second one ends the process at once, in case that we hang.
            signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&stop))?;
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        let mut cluster = common.connect()?;
        let topic = cluster.topic(&self.topic)?;
        let chosen =
            if self.partition.is_empty() { topic.indices() } else { self.partition.clone() };
        let from = self.from.settle(&mut cluster, &self.topic, &chosen, self.until)?;
        self.until.map_or(Ok(()), |time| time.check(&mut cluster, &[&self.topic]))?;
        Self { from, ..self.clone() }.join_and_read(common, cluster, chosen, &stop)
    }

    fn join_and_read(
        &self,
        common: &Common,
        mut cluster: Cluster,
        chosen: Vec<i32>,
        stop: &AtomicBool,
    ) -> anyhow::Result<()> {
        let mut member = match &self.group {
            Some(group) => Some(Member::join(&mut cluster, group, &self.topic)?),
            None => None,
        };
        let partitions = member.as_ref().map_or(chosen, |member| member.assigned.clone());
        let mut reading = self.begin_with_led(&mut cluster, &partitions)?;
        let result = self.read(common, &mut cluster, &mut reading, member.as_mut(), stop);
        if let Some(mut member) = member {
            // What was printed is committed, also where reading failed.
            let committed = member.commit(&reading.printed);
            result.and(committed.map_err(Into::into)).and(Ok(member.leave()?))
        } else {
            result
        }
    }

    fn read(
        &self,
        common: &Common,
        cluster: &mut Cluster,
        reading: &mut Reading,
        mut member: Option<&mut Member>,
        stop: &AtomicBool,
    ) -> anyhow::Result<()> {
        let decryption = |file| Decryption::new(file, common.command_config.as_deref());
        let mut decryption = self.decrypt.as_deref().map(decryption).transpose()?;
        let decoding =
            || Decoding::new(self.registry.settings(common)?, &self.topic, self.group.is_some());
        let mut decoding = self.decode.then(decoding).transpose()?;
        let mut as_kafka = KafkaLines::new(&self.formatter_property, cluster, &self.topic)?;
        let mut out = BufWriter::with_capacity(WRITE_BYTES, io::stdout().lock());
        let format = if common.json { Format::Json } else { self.format };
        let mut left = self.count.unwrap_or(u64::MAX);
        let mut committed_at = Instant::now();
        let mut looked_at = Instant::now();
        let mut told = String::new();
        let mut printed_at = Instant::now();
        // `flowstone consume | head` ends when `head` has what it wants.
        let is_read = |written: io::Result<()>| match written {
            Err(why) if streams::is_gone(&why) => Ok(false),
            other => other.map(|()| true).context("standard output"),
        };
        'reading: while left > 0
            && !stop.load(Ordering::Relaxed)
            && !(self.exits() && reading.reader.is_done())
            && self.idle.is_none_or(|idle| printed_at.elapsed() < idle)
        {
            if let Some(member) = &mut member {
                if committed_at.elapsed() >= COMMIT_EVERY {
                    // A rebalance may be under way: then the next generation commits.
                    let _ = member.commit(&reading.printed);
                    committed_at = Instant::now();
                }
                if member.heartbeat(cluster)? {
                    let _ = member.commit(&reading.printed);
                    member.rejoin(cluster)?;
                    *reading = self.begin_with_led(cluster, &member.assigned)?;
                }
            }
            if !self.exits() && looked_at.elapsed() >= LOOK_EVERY {
                match self.begin_with_others(cluster, reading) {
                    Err(failure) if !failure.may_pass() => return Err(failure.into()),
                    Ok(()) | Err(_) => looked_at = Instant::now(),
                }
            }
            if reading.reader.is_done() {
                std::thread::sleep(FETCH_WAIT); // More members than partitions.
                continue;
            }
            let on_reset = |OffsetReset { partition, from, to, why }| {
                eprintln!("{}-{partition}: offset {from} {why}. Reading from {to}.", self.topic);
            };
            let wait = FETCH_WAIT.min(common.timeout / 2);
            let fetched = match reading.reader.poll(cluster, wait, on_reset) {
                Err(failure) if failure.may_pass() => {
                    let failure = failure.to_string();
                    if told != failure {
                        eprintln!("flowstone: {failure}\nThe command tries again.");
                        told = failure;
                    }
                    std::thread::sleep(FETCH_WAIT);
                    continue;
                }
                other => other?,
            };
            told.clear();
            let mut printed = BTreeMap::new();
            let left_before = left;
            for mut part in fetched {
                let mut next = None;
                for record in &mut part.records {
                    if left == 0 {
                        break;
                    }
                    left -= 1;
                    if let Some(decryption) = &mut decryption {
                        decryption.apply(&self.topic, part.partition, record)?;
                    }
                    let written = match (&mut decoding, &mut as_kafka) {
                        (Some(decoding), _) => {
                            let separator = self.key_separator.as_deref();
                            let line = decoding.line(format, separator, part.partition, record);
                            let Some(line) = line else {
                                left = 0;
                                break;
                            };
                            writeln!(out, "{line}")
                        }
                        (None, Some(lines)) => lines.print(&mut out, part.partition, record),
                        (None, None) => self.print(&mut out, format, part.partition, record),
                    };
                    if !is_read(written)? {
                        break 'reading;
                    }
                    next = Some(record.offset.0 + 1);
                }
                if left > 0 {
                    // Behind batches without records to print, too.
                    next = Some(reading.reader.position(part.partition));
                }
                printed.extend(next.map(|next| (part.partition, next)));
            }
            if !is_read(out.flush())? {
                break;
            }
            reading.printed.append(&mut printed); // Only now: a full disk has not got them.
            if left < left_before {
                printed_at = Instant::now();
            }
        }
        if let Some(lines) = as_kafka {
            eprintln!("Processed a total of {} messages", lines.count);
        }
        decryption.as_ref().map_or(Ok(()), Decryption::finish)?;
        decoding.as_ref().map_or(Ok(()), Decoding::finish)
    }

    /// Begins with the partitions that have a leader. With --exit, all must have one: otherwise records would be missing.
    fn begin_with_led(
        &self,
        cluster: &mut Cluster,
        partitions: &[i32],
    ) -> Result<Reading, Failure> {
        let led = cluster.topic(&self.topic)?.led(partitions);
        let begun = if self.exits() || led.is_empty() { partitions } else { &led };
        let reader = Reader::new(&self.topic, self.ranges(cluster, begun)?, self.isolation_level);
        let waiting: Vec<i32> = partitions.iter().copied().filter(|it| !reader.has(*it)).collect();
        for index in &waiting {
            let place = format!("{}-{index}", self.topic);
            eprintln!("{place} has no leader. It is read once it has one.");
        }
        Ok(Reading { reader, waiting, printed: BTreeMap::new() })
    }

    /// Begins with partitions that have a leader by now, and with those that the topic has got meanwhile.
    fn begin_with_others(
        &self,
        cluster: &mut Cluster,
        reading: &mut Reading,
    ) -> Result<(), Failure> {
        if !reading.waiting.is_empty() {
            cluster.forget(&self.topic);
            let led = cluster.topic(&self.topic)?.led(&reading.waiting);
            if !led.is_empty() {
                reading.reader.add(self.ranges(cluster, &led)?);
                reading.waiting.retain(|index| !led.contains(index));
            }
        }
        if self.group.is_none() && self.partition.is_empty() {
            let topic = cluster.topic(&self.topic)?;
            let is_new = |it: &i32| !reading.reader.has(*it) && !reading.waiting.contains(it);
            let new: Vec<i32> = topic.indices().into_iter().filter(is_new).collect();
            if !new.is_empty() {
                let starts = cluster.offsets(&self.topic, &new, -2)?;
                reading.reader.add(starts.into_iter().map(|(index, start)| (index, start..NO_END)));
            }
        }
        Ok(())
    }

    /// Where to begin and to end in each partition.
    fn ranges(
        &self,
        cluster: &mut Cluster,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, Range<i64>>, Failure> {
        let mut ends = self.ends(cluster, partitions)?;
        let mut positions = match &self.group {
            Some(group) => committed(cluster, group)?.remove(&self.topic).unwrap_or_default(),
            None => BTreeMap::new(),
        };
        positions.retain(|index, _| ends.contains_key(index));
        let mut uncommitted = ends.clone();
        uncommitted.retain(|index, _| !positions.contains_key(index));
        positions.extend(self.from.positions(
            cluster,
            &self.topic,
            &uncommitted,
            self.isolation_level,
        )?);
        if let Some(Time { ms, .. }) = self.until {
            let found =
                cluster.visible_offsets(&self.topic, partitions, ms, self.isolation_level)?;
            ends.extend(found.into_iter().filter(|(_, offset)| *offset >= 0));
        }
        let end = |index| if self.exits() { ends[&index] } else { NO_END };
        Ok(positions.into_iter().map(|(index, start)| (index, start..end(index))).collect())
    }

    /// Where each partition ends for this isolation level. With --exit, it warns if that leaves records out.
    fn ends(
        &self,
        cluster: &mut Cluster,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        // Asked first, so that records written between the two requests do not look like an open transaction.
        let high_watermarks = cluster.offsets(&self.topic, partitions, -1)?;
        if self.isolation_level == IsolationLevel::ReadUncommitted {
            return Ok(high_watermarks);
        }
        let stable = cluster.visible_offsets(&self.topic, partitions, -1, self.isolation_level)?;
        for (index, end) in &stable {
            if self.exits() && high_watermarks.get(index).is_some_and(|high| end < high) {
                eprintln!(
                    "{}-{index} has an open transaction at offset {end}. Records from there on are left out.",
                    self.topic
                );
            }
        }
        Ok(stable)
    }

    fn print(
        &self,
        out: &mut impl Write,
        format: Format,
        partition: i32,
        record: &Record,
    ) -> io::Result<()> {
        match format {
            Format::Json => writeln!(out, "{}", record_json::write(&self.topic, partition, record)),
            Format::Full => writeln!(out, "{}", in_words(partition, record, [None, None])),
            Format::Value => {
                if let Some(separator) = &self.key_separator {
                    out.write_all(record.key.as_deref().unwrap_or(b"null"))?;
                    out.write_all(separator.as_bytes())?;
                }
                out.write_all(record.value.as_deref().unwrap_or(b"null"))?;
                out.write_all(b"\n")
            }
        }
    }
}

/// How far it is.
struct Reading {
    reader: Reader,
    /// Partitions that had no leader yet.
    waiting: Vec<i32>,
    /// The next offset after what standard output took.
    printed: BTreeMap<i32, i64>,
}

/// `decoded` has the texts that stand for the key and the value.
fn in_words(partition: i32, record: &Record, decoded: [Option<String>; 2]) -> String {
    let [key, value] = decoded;
    let text = |bytes: Option<&[u8]>| {
        bytes.map_or("null".to_owned(), |bytes| bytes.escape_ascii().to_string())
    };
    let mut parts = vec![
        partition.to_string(),
        record.offset.to_string(),
        time_text(record.timestamp.0).unwrap_or_else(|| "-".to_owned()),
        key.unwrap_or_else(|| text(record.key.as_deref())),
        value.unwrap_or_else(|| text(record.value.as_deref())),
    ];
    let header =
        |(name, value)| format!("{}={}", inert(&String::from_utf8_lossy(name)), text(value));
    parts.extend(record.headers.iter().map(header));
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flowstone_batch::{BatchBuilder, Limits, records};
    use flowstone_types::{Offset, Timestamp};

    #[test]
    fn records_are_printed_as_they_are() {
        let mut batch = BatchBuilder::new(Offset(41));
        batch.push(Timestamp(7), Some(b"k"), None, &[("h", Some(b"1"))]);
        batch.push(Timestamp(7), None, Some(b"\xff"), &[]);
        let batch: Bytes = batch.build();
        let all: Vec<_> =
            records(&batch, &Limits::default()).unwrap().map(Result::unwrap).collect();
        assert_eq!(in_words(3, &all[0], [None, None]), "3 41 1970-01-01T00:00:00.007Z k null h=1");
        assert_eq!(in_words(3, &all[1], [None, None]), "3 42 1970-01-01T00:00:00.007Z null \\xff");
    }
}
