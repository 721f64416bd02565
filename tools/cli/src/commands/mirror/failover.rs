//! `flowstone mirror promote` and `return`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use flowstone_client::{Cluster, Error};
use flowstone_mirror::operations::PartitionStatus;
use flowstone_mirror::{Forks, Mode, Step, Surveyed, fork_topic};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::{File, Flow, Loaded};
use crate::client::Polled;
use crate::commands::change::Confirm;
use crate::failure::Failure;
use crate::output::Table;
use crate::{Common, units};

/// How often the lag is looked at before a promotion.
const CHECK_EVERY: Duration = Duration::from_millis(500);
const RETURN_COLUMNS: [&str; 6] = ["topic", "state", "partition", "fork", "end", "fork_topic"];

/// `flowstone mirror promote`.
#[derive(Args, Debug)]
#[command(after_help = "\
Stop the producers of the source first. The command waits until the target has all records, copies the
group offsets once more, and aborts the transactions that are still open.

Examples:
  flowstone mirror promote -c mm2.properties plant.orders
  flowstone mirror promote -c mm2.properties --to cloud --all --force")]
pub struct Promote {
    #[command(flatten)]
    chosen: Chosen,
    /// Promote at once, even if records are missing or the source cannot be reached
    #[arg(long)]
    force: bool,
    /// How long to wait for a lag of 0
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = units::duration)]
    wait: Duration,
}

/// `flowstone mirror return`.
#[derive(Args, Debug)]
#[command(after_help = "\
The file must enable the flow back to the original cluster, with mode = exact. That flow then copies the
records that were written after the promotion. After a forced promotion, an original may have records that
the promoted topic lacks. They are moved into the topic mm2-fork.TOPIC.internal. For that, the original is copied,
deleted and created again, so stop its clients first. After a failure, the same command continues.

Examples:
  flowstone mirror return -c mm2.properties --to plant --all")]
pub struct Return {
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Args, Debug)]
struct Chosen {
    #[command(flatten)]
    file: File,
    /// Topics, as the target names them
    #[arg(required_unless_present = "all")]
    topics: Vec<String>,
    /// All topics of the flows
    #[arg(long, conflicts_with = "topics")]
    all: bool,
}

impl Chosen {
    /// The flows with `mode = exact`, which must have one target.
    fn load(&self) -> anyhow::Result<Loaded> {
        let mut loaded = self.file.load()?;
        loaded.flows.retain(|flow| flow.config.mode == Mode::Exact);
        let Some(first) = loaded.flows.first() else {
            bail!(Failure::Usage("no enabled flow has mode = exact".to_owned()))
        };
        if loaded.flows.iter().any(|flow| flow.config.target.alias != first.config.target.alias) {
            bail!(Failure::Usage("the flows have several targets: name one with --to".to_owned()));
        }
        Ok(loaded)
    }

    fn has(&self, topic: &String) -> bool {
        self.all || self.topics.contains(topic)
    }

    /// Refuses a named topic that was not found, and `--all` without any topic.
    fn check_found(&self, found: &[&String], kind: &str) -> Result<(), Failure> {
        match self.topics.iter().find(|topic| !found.contains(topic)) {
            Some(topic) => Err(Failure::Usage(format!(
                "{topic} is not {kind}. `flowstone mirror plan` shows the topics"
            ))),
            None if found.is_empty() => Err(Failure::Usage(format!("no topic is {kind}"))),
            None => Ok(()),
        }
    }
}

/// All selected topics, and the partitions of those named topics that the source still has, by the target's names.
type Compared = (Vec<Surveyed>, BTreeMap<String, Vec<PartitionStatus>>);

impl Promote {
    /// No topic is promoted before all are complete.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { events, flows, .. } = self.chosen.load()?;
        events.run(async {
            let mut target = flows[0].clients().1;
            let mut wanted = self.wanted(&flows, &mut target).await?;
            let began = Instant::now();
            let is_reachable = loop {
                let is_reachable = self.catch_up_all(&wanted, &mut target, began).await?;
                if self.force {
                    break is_reachable;
                }
                // The mirror may have created topics during the wait.
                let before =
                    std::mem::replace(&mut wanted, self.wanted(&flows, &mut target).await?);
                if before.iter().map(|(_, names)| names).eq(wanted.iter().map(|(_, names)| names)) {
                    break is_reachable;
                }
            };
            let mut table =
                Table::new(&["topic", "partition", "promoted_at", "source_end", "missing"]);
            for ((flow, names), is_reachable) in wanted.iter().zip(is_reachable) {
                let mut ends = Vec::new();
                for name in names {
                    ends.push((name, target.promote(name).await?));
                }
                // A producer may have written to the source meanwhile.
                let after =
                    if is_reachable { compare(flow, &mut target, names).await.ok() } else { None };
                for (name, ends) in ends {
                    let of_source = after
                        .as_ref()
                        .and_then(|(_, all)| all.get(name))
                        .map_or(&[][..], Vec::as_slice);
                    for index in 0..ends.len().max(of_source.len()) {
                        let (end, source_end) =
                            (ends.get(&(index as i32)), of_source.get(index).map(|it| it.end));
                        let missing =
                            source_end.map(|source_end| (source_end - end.unwrap_or(&0)).max(0));
                        table.push([
                            json!(name),
                            json!(index),
                            json!(end),
                            json!(source_end),
                            json!(missing),
                        ]);
                    }
                }
            }
            Ok(table.print(common.json)?)
        })
    }

    /// The chosen mirror topics of each flow that has some.
    async fn wanted<'a>(
        &self,
        flows: &'a [Flow],
        target: &mut Cluster<Polled>,
    ) -> anyhow::Result<Vec<(&'a Flow, Vec<String>)>> {
        let mut wanted: Vec<(&Flow, Vec<String>)> = Vec::new();
        for flow in flows {
            let is_free = |name: &String| wanted.iter().all(|(_, taken)| !taken.contains(name));
            let names =
                flow.mirror_topics(target, |name| self.chosen.has(name) && is_free(name)).await?;
            wanted.extend((!names.is_empty()).then_some((flow, names)));
        }
        let found: Vec<_> = wanted.iter().flat_map(|(_, names)| names).collect();
        self.chosen.check_found(&found, "a read-only mirror topic of these flows")?;
        Ok(wanted)
    }

    /// Returns whether the source of each flow has answered. Only a forced promotion goes on without an answer.
    async fn catch_up_all(
        &self,
        wanted: &[(&Flow, Vec<String>)],
        target: &mut Cluster<Polled>,
        began: Instant,
    ) -> anyhow::Result<Vec<bool>> {
        let mut is_reachable = Vec::new();
        for (flow, names) in wanted {
            let (name, caught_up) =
                (flow.config.name(), self.catch_up(flow, target, names, began).await);
            is_reachable.push(caught_up.is_ok());
            match caught_up {
                Err(error) if self.force => eprintln!("flowstone: {name}: {error}"),
                Err(error) => bail!(
                    "{name}: {error}\nNothing is promoted. --force promotes the topics as they are."
                ),
                Ok(()) => {}
            }
        }
        Ok(is_reachable)
    }

    /// Waits for a lag of 0, for new partitions and, with `--all`, for new topics, unless the promotion is forced. Then copies the group offsets.
    async fn catch_up(
        &self,
        flow: &Flow,
        target: &mut Cluster<Polled>,
        names: &[String],
        began: Instant,
    ) -> anyhow::Result<()> {
        let mut told = false;
        let (topics, others) = loop {
            let (mut topics, partitions) = compare(flow, target, names).await?;
            let mut others: Vec<_> =
                topics.extract_if(.., |it| !partitions.contains_key(&it.name)).collect();
            others.retain(|it| {
                self.chosen.all
                    && matches!(it.step, Step::Create | Step::Refused(_) | Step::Unknown(_))
            });
            if self.force {
                break (topics, others);
            }
            if let Some(name) = names.iter().find(|name| !partitions.contains_key(*name)) {
                bail!("the source does not have the original of {name}");
            }
            let lag: i64 = partitions.values().flatten().map(PartitionStatus::lag).sum();
            let new = others.iter().find(|it| it.step == Step::Create);
            let lack = match (new, topics.iter().find(|it| lacks_partitions(it))) {
                (Some(new), _) => format!("the topic {}", new.name),
                (None, Some(grown)) => format!("the new partitions of {}", grown.name),
                (None, None) if lag > 0 => format!("{lag} offsets"),
                (None, None) => break (topics, others),
            };
            ensure!(
                began.elapsed() < self.wait,
                "the target lacks {lack}. Stop the source's producers, and let the mirror run"
            );
            if !std::mem::replace(&mut told, true) {
                eprintln!("flowstone: waiting for {lack}");
            }
            target.network().events.sleep(CHECK_EVERY).await;
        };
        for topic in others {
            let name = topic.source.name;
            eprintln!(
                "flowstone: {name} is selected and is not copied. `flowstone mirror plan` shows its state"
            );
        }
        for group in flow.copy_group_offsets(&mut flow.clients().0, target, &topics).await? {
            eprintln!(
                "flowstone: group {} has members in the target, and keeps its offsets there",
                group.escape_debug()
            );
        }
        Ok(())
    }
}

/// Whether the mirror has yet to add partitions to the copy.
fn lacks_partitions(topic: &Surveyed) -> bool {
    let count = topic.source.partitions.len();
    topic.step == Step::Copy && topic.target.as_ref().is_some_and(|it| it.partitions.len() < count)
}

async fn compare(
    flow: &Flow,
    target: &mut Cluster<Polled>,
    names: &[String],
) -> Result<Compared, Error> {
    let mut source = flow.clients().0;
    let (mut topics, others): (Vec<_>, Vec<_>) =
        flow.survey(&mut source, target).await?.into_iter().partition(|topic| {
            names.contains(&topic.name)
                && !topic.is_half_returned()
                && matches!(topic.step, Step::Copy | Step::Promoted | Step::Return)
        });
    let partitions = flow.status(&mut source, target, &topics).await?;
    let partitions = topics.iter().map(|topic| topic.name.clone()).zip(partitions).collect();
    topics.extend(others);
    Ok((topics, partitions))
}

impl Return {
    /// Changes nothing before the saving of all forks is confirmed, or while an original has an open transaction.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { events, flows, .. } = self.chosen.load()?;
        events.run(async {
            let mut wanted = Vec::new();
            for flow in &flows {
                let (mut source, mut target) = flow.clients();
                let topics = flow.survey(&mut source, &mut target).await?.into_iter();
                wanted.extend(topics.filter(|it| it.step == Step::Return && self.chosen.has(&it.name)).map(|it| (flow, it)));
            }
            let found: Vec<_> = wanted.iter().map(|(_, topic)| &topic.name).collect();
            self.chosen.check_found(&found, "the original of a promoted topic of these flows")?;
            let (mut plan, mut is_forked) = (Table::new(&RETURN_COLUMNS), Vec::new());
            for (flow, topic) in &wanted {
                let (mut source, mut target) = flow.clients();
                let forks = match topic.target.as_ref().filter(|_| !topic.is_half_returned()) {
                    Some(original) => Some(flow.forks(&mut source, &mut target, &topic.source, original).await?),
                    None => None,
                };
                let open = topic.open_transaction(&mut target).await?;
                if let Some(why) = &open {
                    eprintln!("flowstone: {} cannot return now: {why}", topic.name);
                }
                let unforked = if open.is_some() { "open transaction" } else { "can return" };
                is_forked.push(forks.as_ref().is_none_or(|forks| !forks.is_empty()));
                match forks {
                    Some(forks) if forks.is_empty() => push_rows(&mut plan, topic, unforked, &forks),
                    Some(forks) => push_rows(&mut plan, topic, "forked", &forks),
                    None => push_rows(&mut plan, topic, "half returned", &Forks::new()),
                }
            }
            let consequence = "Each forked topic is copied, deleted and created again without the records beyond its fork.";
            if self.confirm.dry_run || (is_forked.contains(&true) && !self.confirm.ask(&plan, consequence)?) {
                return Ok(plan.print(common.json)?);
            }
            for (flow, topic) in &wanted {
                if let Some(why) = topic.open_transaction(&mut flow.clients().1).await? {
                    bail!(Failure::Usage(format!("{why}. Nothing has returned")));
                }
            }
            let mut table = Table::new(&RETURN_COLUMNS);
            for ((flow, topic), is_forked) in wanted.iter().zip(is_forked) {
                let forks = give_back(flow, topic, is_forked).await.map_err(Failure::from);
                let forks = forks.with_context(|| format!("{} has not returned. The same command continues", topic.name))?;
                push_rows(&mut table, topic, "mirrored", &forks);
            }
            Ok(table.print(common.json)?)
        })
    }
}

/// Makes an original a mirror topic. Returns the offsets that are saved in its fork topic.
async fn give_back(flow: &Flow, topic: &Surveyed, is_forked: bool) -> Result<Forks, Error> {
    let (mut source, mut target) = flow.clients();
    if !is_forked {
        return flow.mark_original(&mut source, &mut target, topic).await.map(|()| Forks::new());
    }
    let style = ProgressStyle::with_template("{spinner} {msg}: {decimal_bytes} copied");
    let bar = ProgressBar::new_spinner()
        .with_style(style.expect("the template is right"))
        .with_message(topic.name.clone());
    let saved =
        flow.save_fork(&mut source, &mut target, topic, &|bytes| bar.inc(bytes as u64)).await;
    bar.finish_and_clear();
    saved
}

/// A row for each fork, or one for the topic.
fn push_rows(table: &mut Table, topic: &Surveyed, state: &str, forks: &Forks) {
    let (name, state) = (json!(topic.name), json!(state));
    if forks.is_empty() {
        table.push([
            name.clone(),
            state.clone(),
            json!(null),
            json!(null),
            json!(null),
            json!(null),
        ]);
    }
    for (index, (fork, end)) in forks {
        let saved = json!(fork_topic(&topic.name));
        table.push([name.clone(), state.clone(), json!(index), json!(fork), json!(end), saved]);
    }
}
