//! `flowstone mirror plan`, `status` and `verify`. They change nothing.

use anyhow::{bail, ensure};
use clap::Args;
use flowstone_batch::Record;
use flowstone_client::{Cluster, Error};
use flowstone_mirror::operations::PartitionStatus;
use flowstone_mirror::verify::verify;
use flowstone_mirror::{Mode, Step, Surveyed};
use flowstone_protect::Comparison;
use flowstone_runtime::block_on;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::trial::try_rules;
use super::{File, Flow, note};
use crate::Common;
use crate::client::Sockets;
use crate::failure::Failure;
use crate::output::Table;

const SAMPLE_CHARS_MAX: usize = 300;

/// `flowstone mirror plan`.
#[derive(Args, Debug)]
#[command(after_help = "\
The sample is the first value of a topic after its field rule.
The exit status is 1 if a selected or named topic cannot be copied, if a permission is missing, if a field rule matches
no selected topic, or if a path that protects a field matches nothing while `keep` lets unnamed fields leave. It is also 1
if everybody could read the copy of a restricted topic, or if the target's registry has other schemas for a topic's ids.

Examples:
  flowstone mirror plan -c mm2.properties")]
pub struct Plan {
    #[command(flatten)]
    file: File,
}

/// `flowstone mirror status`.
#[derive(Args, Debug)]
#[command(after_help = "\
The exit status is 1 if a topic is stopped, forked or refused, or if the target has other schemas than the source.
A lag does not change it, and neither does a mirror that is not running.

Examples:
  flowstone mirror status -c mm2.properties --json")]
pub struct Status {
    #[command(flatten)]
    file: File,
    /// Also say why a field rule stops a partition. This reads records in clear, so run it at the source
    #[arg(long)]
    rules: bool,
}

/// `flowstone mirror verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
It needs mode = exact, and reads the topics in both clusters. It applies the field rules to the source first.
The exit status is 1 if they differ, or if a partition is stopped.

Examples:
  flowstone mirror verify -c mm2.properties
  flowstone mirror verify -c mm2.properties plant.orders")]
pub struct Verify {
    #[command(flatten)]
    file: File,
    /// Topics, as the target names them [default: all]
    topics: Vec<String>,
    /// Under a field rule, compare only offsets and timestamps. Use it for records that an earlier rule has copied
    #[arg(long)]
    offsets_only: bool,
}

impl Plan {
    /// Prints a row for each selected topic.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let loaded = self.file.load()?;
        let mut table = Table::new(&[
            "flow",
            "topic",
            "target_topic",
            "partitions",
            "state",
            "field_rule",
            "longest_cut_hours",
            "sample",
        ]);
        let mut problems = Vec::new();
        for (flow, process) in loaded.flows.iter().zip(&loaded.processes) {
            let (mut source, mut target) = flow.clients();
            let name = flow.config.name();
            let mut topics = block_on(flow.survey(&mut source, &mut target))?;
            if let Err(error) = block_on(flow.refuse_other_rules(&mut target, &mut topics)) {
                problems.push(format!("{name}: {error}"));
            }
            problems.extend(block_on(try_rules((&name, process), &mut source, &topics))?);
            problems.extend(flow.unused_rules().iter().map(|why| format!("{name}: {why}")));
            let missing = block_on(flow.missing_rights(&mut target))?;
            problems.extend(missing.iter().map(|why| format!("{name}: {why}")));
            let open = block_on(flow.open_copies(&mut flow.clients(), &topics))?;
            problems.extend(open.iter().map(|danger| format!("{name}: {danger}")));
            let ring = block_on(flow.running_ring(&target, &topics));
            problems.extend(ring.map(|why| format!("{name}: {why}")));
            let copies: Vec<_> = topics.iter().filter(|it| it.step == Step::Copy).collect();
            for why in block_on(flow.acl_notes(&mut flow.clients(), &copies)) {
                note(format!("{name}: {why}"));
            }
            for mut topic in topics {
                let mut sample = None;
                if let Some(bytes) = topic.retention_bytes() {
                    note(format!(
                        "{name}: {}: a cut of the link must also end before a partition has grown by retention.bytes={bytes}",
                        topic.source.name
                    ));
                }
                if matches!(topic.step, Step::Create | Step::Copy) {
                    match block_on(flow.rehearse(&mut source, &mut target, &topic)) {
                        Ok(record) => sample = record.and_then(|record| record.value),
                        Err(error) => topic.step = Step::Refused(error.to_string()),
                    }
                }
                for line in block_on(flow.config_notes(&mut target, &topic))? {
                    note(format!("{name}: {}: {line}", topic.name));
                }
                // A promoted topic that has all records of its source is only named.
                let mut check = |may_stay_writable| {
                    let checked = flow.check_promoted(&mut source, &topic, may_stay_writable);
                    block_on(checked).ok().flatten().map(|why| format!("{name}: {why}"))
                };
                match check(true) {
                    Some(why) => problems.push(why),
                    None => check(false).into_iter().for_each(note),
                }
                let why = problem(&topic.step);
                problems
                    .extend(why.map(|why| format!("{name}: topic {}: {why}", topic.source.name)));
                table.push([
                    json!(name),
                    json!(topic.source.name),
                    json!(topic.name),
                    json!(topic.source.partitions.len()),
                    json!(state(&topic)),
                    json!(topic.rule),
                    json!(topic.retention_ms().map(|ms| (ms / 360_000) as f64 / 10.0)),
                    json!(sample.as_deref().map(shown)),
                ]);
            }
            for it in block_on(flow.left_out(&mut source))? {
                if it.state.is_some() {
                    let row =
                        [Some(&*name), Some(&*it.name), None, None, it.state, None, None, None];
                    table.push(row.map(|cell| json!(cell)));
                }
                if it.is_fault {
                    problems.push(format!("{name}: {it}"));
                } else {
                    eprintln!("flowstone: {name}: {it}");
                }
            }
        }
        table.print(common.json)?;
        if !loaded.without_effect.is_empty() {
            eprintln!("flowstone: these keys have no effect: {}", loaded.without_effect.join(", "));
        }
        let mut told = std::collections::BTreeSet::new();
        problems.retain(|why| told.insert(why.clone()));
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }
}

impl Status {
    /// For all flows of a file.
    pub const fn of(config: std::path::PathBuf) -> Self {
        Self { file: File { config, to: None }, rules: false }
    }

    /// Prints a row for each partition.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let mut faults = 0;
        let table = self.rows(|why, is_fault| {
            eprintln!("flowstone: {why}");
            faults += usize::from(is_fault);
        })?;
        table.print(common.json)?;
        ensure!(faults == 0, "not all selected topics follow their source");
        Ok(())
    }

    /// A row for each partition. `tell` gets each remark, and whether it names a topic or a partition that cannot be copied.
    pub fn rows(&self, mut tell: impl FnMut(String, bool)) -> anyhow::Result<Table> {
        let loaded = self.file.load()?;
        let mut table =
            Table::new(&["flow", "topic", "partition", "state", "source_end", "copied", "lag"]);
        for flow in &loaded.flows {
            let (mut source, mut target) = flow.clients();
            let name = flow.config.name();
            let mut topics = block_on(flow.survey(&mut source, &mut target))?;
            for it in block_on(flow.left_out(&mut source))? {
                if let Some(state) = it.state {
                    push_topic(&mut table, &name, &it.name, state);
                }
                if it.state.is_some() || it.is_fault {
                    tell(format!("{name}: {it}"), it.is_fault);
                }
            }
            for topic in topics.extract_if(.., |topic| problem(&topic.step).is_some()) {
                push_topic(&mut table, &name, &topic.source.name, state(&topic));
                let why = problem(&topic.step).unwrap_or_default();
                tell(format!("{name}: topic {}: {why}", topic.source.name), true);
            }
            let mut partitions = block_on(flow.status(&mut source, &mut target, &topics))?;
            if let Err(error) =
                block_on(flow.find_differences(&topics, &mut partitions, self.rules))
            {
                tell(format!("{name}: the last batches are not compared: {error}"), false);
            }
            if self.rules {
                let find = flow.find_refused_batches(&mut source, &topics, &mut partitions);
                block_on(find)?;
            }
            let unshown = block_on(flow.find_stops(&topics, &mut partitions));
            let unshown = unshown.map_err(|why| tell(format!("{name}: {why}"), false));
            let ring = block_on(flow.running_ring(&target, &topics));
            for why in unshown.into_iter().flatten().chain(ring) {
                tell(format!("{name}: {why}"), true);
            }
            for (topic, partitions) in topics.iter().zip(partitions) {
                if topic.is_half_promoted() {
                    tell(
                        format!(
                            "{name}: {} is read-only in both clusters, because its promotion has not ended. Run `flowstone mirror promote` again, or set flowstone.mirror.state=promoted on the source to call it off",
                            topic.source.name
                        ),
                        true,
                    );
                }
                for it in partitions {
                    let is_copied =
                        matches!(topic.step, Step::Create | Step::Copy) && !topic.revives();
                    let state =
                        stop_of(topic, &it).filter(|_| is_copied).unwrap_or_else(|| state(topic));
                    let state = if it.differs_from.is_some() { "forked" } else { state };
                    if matches!(state, "stopped" | "gap" | "ahead") {
                        let why =
                            it.problem.clone().unwrap_or_else(|| format!("its state is `{state}`"));
                        tell(
                            format!("{name}: {}-{} is stopped: {why}", topic.source.name, it.index),
                            true,
                        );
                    }
                    if let Some(from) = it.differs_from {
                        tell(format!("{name}: {}", topic.difference(it.index, from)), true);
                    }
                    let [copied, lag] =
                        [it.copied, Some(it.lag())].map(|it| json!(it.filter(|_| is_copied)));
                    table.push([
                        json!(name),
                        json!(topic.source.name),
                        json!(it.index),
                        json!(state),
                        json!(it.end),
                        copied,
                        lag,
                    ]);
                }
            }
            if flow.config.mode == Mode::Exact {
                let orphans = block_on(orphans(flow, &mut target, &topics));
                let orphans = orphans.map_err(|why| tell(format!("{name}: {why}"), false));
                for (topic, state) in orphans.unwrap_or_default() {
                    push_topic(&mut table, &name, &topic, state);
                }
            }
        }
        Ok(table)
    }
}

/// A row of the status for a whole topic.
fn push_topic(table: &mut Table, flow: &str, topic: &str, state: &str) {
    let row = [Some(flow), Some(topic), None, Some(state), None, None, None];
    table.push(row.map(|cell| json!(cell)));
}

/// The name and the state of each mirror topic that is not `surveyed`, because its source is gone.
async fn orphans(
    flow: &Flow,
    target: &mut Cluster<Sockets>,
    surveyed: &[Surveyed],
) -> Result<Vec<(String, &'static str)>, Error> {
    let is_other = |name: &String| surveyed.iter().all(|it| it.name != *name);
    let copies = flow.mirror_topics(target, is_other, false).await?;
    let deleted = flow.without_source(&copies).await?.into_iter();
    let lost = flow.copies_of_lost_site(target, |it| is_other(it) && !copies.contains(it)).await?.0;
    let deleted = deleted.map(|(_, source)| (source, "source deleted"));
    Ok(deleted.chain(lost.into_iter().map(|name| (name, "source lost"))).collect())
}

/// The state of a partition that the mirror cannot continue.
fn stop_of(topic: &Surveyed, partition: &PartitionStatus) -> Option<&'static str> {
    match partition.copied {
        Some(copied) if topic.gap(partition.index, copied, partition.start).is_some() => {
            Some("gap")
        }
        Some(copied) if copied > partition.end => Some("ahead"),
        _ => partition.problem.as_ref().map(|_| "stopped"),
    }
}

/// Names the offsets that a comparison of these mirror topics leaves out. Returns the number of stopped partitions.
async fn note_uncompared(flow: &Flow, topics: &[Surveyed]) -> Result<usize, Error> {
    let (mut source, mut target) = flow.clients();
    let mut all = flow.status(&mut source, &mut target, topics).await?;
    let mut stopped = 0;
    drop(flow.find_stops(topics, &mut all).await);
    for (topic, partitions) in topics.iter().zip(&all) {
        for it in partitions {
            let name = format!("{}-{}", topic.name, it.index);
            if it.lag() > 0 {
                note(format!("{name} lacks the last {} offsets, which are not compared", it.lag()));
            }
            if let Some(state) = stop_of(topic, it) {
                stopped += 1;
                note(format!("{name} has the state `{state}`. See `flowstone mirror status`"));
            }
        }
    }
    Ok(stopped)
}

impl Verify {
    /// Prints a row for each partition.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let loaded = self.file.load()?;
        let mut table = Table::new(&[
            "flow",
            "topic",
            "partition",
            "equal_records",
            "compared",
            "difference",
            "dropped_records",
        ]);
        let mut missing = self.topics.clone();
        let mut differences = 0;
        let mut refused = 0;
        let mut stopped = 0;
        let style = ProgressStyle::with_template("{bar:30} {percent}%  {msg}")
            .expect("the template is right");
        let flows = loaded.flows.iter().zip(&loaded.processes);
        for (flow, process) in flows.filter(|(flow, _)| flow.config.mode == Mode::Exact) {
            let (mut source, mut target) = flow.clients();
            let mut compared = Vec::new();
            for topic in block_on(flow.survey(&mut source, &mut target))? {
                let is_wanted = self.topics.is_empty() || self.topics.contains(&topic.name);
                let Some(copy) =
                    topic.target.as_ref().filter(|_| is_wanted && topic.step == Step::Copy)
                else {
                    if is_wanted {
                        let why = problem(&topic.step).inspect(|_| refused += 1);
                        let why =
                            why.unwrap_or_else(|| format!("its state is `{}`", state(&topic)));
                        eprintln!("flowstone: {} is not compared: {why}", topic.name);
                    }
                    continue;
                };
                let is_shallow = self.offsets_only && topic.rule.is_some();
                let compare = |original: &Record, copy: Option<&Record>| match copy {
                    _ if !is_shallow => {
                        let name = &topic.source.name;
                        let offset = original.offset;
                        let compared =
                            process.protection.borrow_mut().compare(name, (original, copy));
                        compared.map_err(|why| {
                            Error::Invalid(format!("{name}, offset {offset}: {why}"))
                        })
                    }
                    Some(copy) if copy.timestamp == original.timestamp => Ok(Comparison::Equal),
                    Some(_) => Ok(Comparison::Different),
                    None => Ok(Comparison::Dropped),
                };
                missing.retain(|name| *name != topic.name);
                for index in copy.indices().into_iter().take(topic.source.partitions.len()) {
                    let bar = ProgressBar::new(1)
                        .with_style(style.clone())
                        .with_message(format!("{}-{index}", topic.name));
                    let progress = |done, total| {
                        if done % 1024 == 0 {
                            bar.set_length(total);
                            bar.set_position(done);
                        }
                    };
                    let found = block_on(verify(
                        &mut source,
                        &mut target,
                        (&topic, index),
                        compare,
                        progress,
                    ))?;
                    bar.finish_and_clear();
                    differences += usize::from(found.difference.is_some());
                    let compared = if is_shallow { "offsets" } else { "records" };
                    let flow = flow.config.name();
                    table.push([
                        json!(flow),
                        json!(topic.name),
                        json!(index),
                        json!(found.records),
                        json!(compared),
                        json!(found.difference),
                        json!(found.dropped),
                    ]);
                }
                compared.push(topic);
            }
            stopped += block_on(note_uncompared(flow, &compared))?;
        }
        if table.is_empty() || !missing.is_empty() {
            let names = missing.first().map_or_default(|name| format!(" named {name}"));
            bail!(Failure::Usage(format!("no flow with mode = exact has a mirror topic{names}")));
        }
        table.print(common.json)?;
        ensure!(differences == 0, "{differences} partitions differ from their source");
        ensure!(stopped == 0, "{stopped} partitions are stopped, and do not follow their source");
        ensure!(refused == 0, "{refused} selected topics cannot be compared");
        Ok(())
    }
}

/// The beginning of a value, on one line.
fn shown(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    text.chars().take(SAMPLE_CHARS_MAX).map(|it| if it.is_control() { '.' } else { it }).collect()
}

fn state(topic: &Surveyed) -> &'static str {
    match topic.step {
        Step::Create if topic.revives() => "original deleted",
        Step::Create => "new",
        Step::Copy => "mirrored",
        Step::Promoted => "promoted",
        Step::Return => "can return",
        Step::Refused(_) | Step::Unknown(_) => "refused",
    }
}

fn problem(step: &Step) -> Option<String> {
    match step {
        Step::Refused(why) => Some(why.clone()),
        Step::Unknown(error) => Some(error.to_string()),
        Step::Create | Step::Copy | Step::Promoted | Step::Return => None,
    }
}
