//! `flowstone mirror plan`, `status` and `verify`. They change nothing.

use anyhow::{bail, ensure};
use clap::Args;
use flowstone_mirror::verify::verify;
use flowstone_mirror::{Mode, Step};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::File;
use crate::Common;
use crate::failure::Failure;
use crate::output::Table;

const SAMPLE_CHARS_MAX: usize = 300;

/// `flowstone mirror plan`.
#[derive(Args, Debug)]
#[command(after_help = "\
The sample is the first value of a topic after its field rule.
The exit status is 1 if a selected topic cannot be copied, if a permission is missing, or if a field rule matches no selected topic.

Examples:
  flowstone mirror plan -c mm2.properties")]
pub struct Plan {
    #[command(flatten)]
    file: File,
}

/// `flowstone mirror status`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  flowstone mirror status -c mm2.properties --json")]
pub struct Status {
    #[command(flatten)]
    file: File,
    /// Also find the partitions that a field rule has stopped. This reads records in clear, so run it at the source
    #[arg(long)]
    rules: bool,
}

/// `flowstone mirror verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
It needs mode = exact, and reads the topics in both clusters. The exit status is 1 if they differ.

Examples:
  flowstone mirror verify -c mm2.properties
  flowstone mirror verify -c mm2.properties plant.orders")]
pub struct Verify {
    #[command(flatten)]
    file: File,
    /// Topics, as the target names them [default: all]
    topics: Vec<String>,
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
        for flow in &loaded.flows {
            let ((mut source, mut target), name) = (flow.clients(), flow.config.name());
            let topics = loaded.events.run(flow.survey(&mut source, &mut target))?;
            problems.extend(flow.unused_rules().iter().map(|why| format!("{name}: {why}")));
            let mut missing = loaded.events.run(flow.hidden_topics(&mut source))?;
            missing.extend(loaded.events.run(flow.missing_rights(&mut target))?);
            problems.extend(missing.iter().map(|why| format!("{name}: {why}")));
            for mut topic in topics {
                let mut sample = None;
                if matches!(topic.step, Step::Create | Step::Copy) {
                    match loaded.events.run(flow.rehearse(&mut source, &mut target, &topic)) {
                        Ok(record) => sample = record.and_then(|record| record.value),
                        Err(error) => topic.step = Step::Refused(error.to_string()),
                    }
                }
                for line in loaded.events.run(flow.config_notes(&mut target, &topic))? {
                    super::note(format!("{name}: {}: {line}", topic.name));
                }
                let why = problem(&topic.step);
                problems
                    .extend(why.map(|why| format!("{name}: topic {}: {why}", topic.source.name)));
                table.push([
                    json!(name),
                    json!(topic.source.name),
                    json!(topic.name),
                    json!(topic.source.partitions.len()),
                    json!(state(&topic.step)),
                    json!(topic.rule),
                    json!(topic.retention_ms().map(|ms| (ms / 360_000) as f64 / 10.0)),
                    json!(sample.as_deref().map(shown)),
                ]);
            }
        }
        table.print(common.json)?;
        if !loaded.without_effect.is_empty() {
            eprintln!("flowstone: these keys have no effect: {}", loaded.without_effect.join(", "));
        }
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
        Ok(self.rows(|why| eprintln!("flowstone: {why}"))?.print(common.json)?)
    }

    /// A row for each partition. `refused` gets each topic or partition that cannot be copied, with the reason.
    pub fn rows(&self, mut refused: impl FnMut(String)) -> anyhow::Result<Table> {
        let loaded = self.file.load()?;
        let mut table =
            Table::new(&["flow", "topic", "partition", "state", "source_end", "copied", "lag"]);
        for flow in &loaded.flows {
            let ((mut source, mut target), name) = (flow.clients(), flow.config.name());
            let mut topics = loaded.events.run(flow.survey(&mut source, &mut target))?;
            for why in loaded.events.run(flow.hidden_topics(&mut source))? {
                refused(format!("{name}: {why}"));
            }
            for topic in topics.extract_if(.., |topic| problem(&topic.step).is_some()) {
                let why = problem(&topic.step).unwrap_or_default();
                refused(format!("{name}: topic {}: {why}", topic.source.name));
            }
            let mut partitions =
                loaded.events.run(flow.status(&mut source, &mut target, &topics))?;
            if let Err(error) =
                loaded.events.run(flow.find_differences(&topics, &mut partitions, self.rules))
            {
                refused(format!("{name}: the last batches are not compared: {error}"));
            }
            if self.rules {
                let find = flow.find_refused_batches(&mut source, &topics, &mut partitions);
                loaded.events.run(find)?;
            }
            for (topic, partitions) in topics.iter().zip(partitions) {
                for it in partitions {
                    let is_copied = matches!(topic.step, Step::Create | Step::Copy);
                    let state = match it.copied {
                        _ if it.differs_from.is_some() => "forked",
                        Some(copied) if is_copied && copied < it.start => "gap",
                        Some(copied) if is_copied && copied > it.end => "ahead",
                        _ if is_copied && it.problem.is_some() => "stopped",
                        _ => state(&topic.step),
                    };
                    if let ("stopped", Some(why)) = (state, &it.problem) {
                        refused(format!(
                            "{name}: {}-{} is stopped: {why}",
                            topic.source.name, it.index
                        ));
                    }
                    if let Some(from) = it.differs_from {
                        refused(format!("{name}: {}", topic.difference(it.index, from)));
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
                let deleted = async {
                    let is_other = |name: &String| topics.iter().all(|it| it.name != *name);
                    flow.without_source(&flow.mirror_topics(&mut target, is_other, false).await?)
                        .await
                };
                let deleted =
                    loaded.events.run(deleted).map_err(|why| refused(format!("{name}: {why}")));
                for (_, topic) in deleted.unwrap_or_default() {
                    table.push([
                        json!(name),
                        json!(topic),
                        json!(null),
                        json!("source deleted"),
                        json!(null),
                        json!(null),
                        json!(null),
                    ]);
                }
            }
        }
        Ok(table)
    }
}

impl Verify {
    /// Prints a row for each partition.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let loaded = self.file.load()?;
        let mut table =
            Table::new(&["flow", "topic", "partition", "equal_records", "compared", "difference"]);
        let (mut missing, mut differences) = (self.topics.clone(), 0);
        let style = ProgressStyle::with_template("{bar:30} {percent}%  {msg}")
            .expect("the template is right");
        for flow in loaded.flows.iter().filter(|flow| flow.config.mode == Mode::Exact) {
            let (mut source, mut target) = flow.clients();
            for topic in loaded.events.run(flow.survey(&mut source, &mut target))? {
                let is_wanted = self.topics.is_empty() || self.topics.contains(&topic.name);
                let Some(copy) =
                    topic.target.as_ref().filter(|_| is_wanted && topic.step == Step::Copy)
                else {
                    continue;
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
                    let found = loaded.events.run(verify(
                        &mut source,
                        &mut target,
                        (&topic, index),
                        progress,
                    ))?;
                    bar.finish_and_clear();
                    differences += usize::from(found.difference.is_some());
                    let compared = if topic.rule.is_some() { "offsets" } else { "records" };
                    let flow = flow.config.name();
                    table.push([
                        json!(flow),
                        json!(topic.name),
                        json!(index),
                        json!(found.records),
                        json!(compared),
                        json!(found.difference),
                    ]);
                }
            }
        }
        if table.len() == 0 || !missing.is_empty() {
            let names = missing.first().map(|name| format!(" named {name}")).unwrap_or_default();
            bail!(Failure::Usage(format!("no flow with mode = exact has a mirror topic{names}")));
        }
        table.print(common.json)?;
        ensure!(differences == 0, "{differences} partitions differ from their source");
        Ok(())
    }
}

/// The beginning of a value, on one line.
fn shown(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    text.chars().take(SAMPLE_CHARS_MAX).map(|it| if it.is_control() { '.' } else { it }).collect()
}

const fn state(step: &Step) -> &'static str {
    match step {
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
