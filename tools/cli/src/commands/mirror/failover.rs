//! `flowstone mirror promote`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use flowstone_client::{Cluster, Error};
use flowstone_mirror::operations::PartitionStatus;
use flowstone_mirror::{Step, Surveyed};
use serde_json::json;

use super::chosen::Chosen;
use super::{Flow, Loaded};
use crate::client::Polled;
use crate::failure::Failure;
use crate::output::Table;
use crate::{Common, units};

/// How often the lag is looked at before a promotion.
const CHECK_EVERY: Duration = Duration::from_millis(500);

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

impl Promote {
    /// No topic is promoted before all are complete. After a failure, the table has the topics that were promoted.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { events, flows, .. } = self.chosen.load()?;
        events.run(async {
            let mut target = flows[0].clients().1;
            let mut wanted = self.wanted(&flows, &mut target).await?;
            let began = Instant::now();
            let is_reachable = loop {
                let is_reachable = self.catch_up_all(&wanted, &mut target, began).await?;
                if self.force || !self.chosen.all {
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
            let mut promoted = Ok(());
            for ((flow, names), is_reachable) in wanted.iter().zip(is_reachable) {
                if promoted.is_ok() {
                    promoted = promote(flow, &mut target, names, is_reachable, &mut table).await;
                }
            }
            table.print(common.json)?;
            promoted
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
            let names = flow
                .mirror_topics(
                    target,
                    |name| self.chosen.has(name) && is_free(name),
                    !self.chosen.all,
                )
                .await?;
            wanted.extend((!names.is_empty()).then_some((flow, names)));
        }
        let found: Vec<_> = wanted.iter().flat_map(|(_, names)| names).collect();
        self.chosen.check_found(&found, "a read-only mirror topic of these flows")?;
        Ok(wanted)
    }

    /// Copies the group offsets of each flow once it has caught up. Returns whether the source of each flow has answered.
    async fn catch_up_all(
        &self,
        wanted: &[(&Flow, Vec<String>)],
        target: &mut Cluster<Polled>,
        began: Instant,
    ) -> anyhow::Result<Vec<bool>> {
        let mut is_reachable = Vec::new();
        for (flow, names) in wanted {
            let caught_up = self.catch_up(flow, target, names, began).await;
            is_reachable.push(caught_up.is_ok());
            let copied = match caught_up {
                Ok(topics) => copy_group_offsets(flow, target, &topics).await,
                Err(error) => Err(error),
            };
            let name = flow.config.name();
            match copied {
                Err(error) if self.force => eprintln!(
                    "flowstone: {name}: {error}\nSome groups may keep the offsets that the mirror has copied last, and read records again."
                ),
                Err(error) => bail!(
                    "{name}: {error}\nNothing is promoted. --force promotes the topics as they are."
                ),
                Ok(()) => {}
            }
        }
        Ok(is_reachable)
    }

    /// Waits for a lag of 0, for new partitions and, with `--all`, for new topics, unless the promotion is forced.
    /// Returns those named topics that the source still has.
    async fn catch_up(
        &self,
        flow: &Flow,
        target: &mut Cluster<Polled>,
        names: &[String],
        began: Instant,
    ) -> anyhow::Result<Vec<Surveyed>> {
        let (mut source, mut told) = (flow.clients().0, false);
        let (topics, others) = loop {
            let (topics, mut others) = survey(flow, &mut source, target, names).await?;
            others.retain(|it| {
                self.chosen.all
                    && matches!(it.step, Step::Create | Step::Refused(_) | Step::Unknown(_))
            });
            if self.force {
                break (topics, others);
            }
            if let Some(name) = names.iter().find(|name| topics.iter().all(|it| it.name != **name))
            {
                bail!("the source does not have the original of {name}");
            }
            let partitions = flow.status(&mut source, target, &topics).await?;
            let lag: i64 = partitions.iter().flatten().map(PartitionStatus::lag).sum();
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
        if self.chosen.all {
            for why in flow.left_out(&mut source).await? {
                ensure!(self.force || !why.is_fault, "{why}");
                eprintln!("flowstone: {why}");
            }
        }
        Ok(topics)
    }
}

async fn copy_group_offsets(
    flow: &Flow,
    target: &mut Cluster<Polled>,
    topics: &[Surveyed],
) -> anyhow::Result<()> {
    for group in flow.copy_group_offsets(&mut flow.clients().0, target, topics).await? {
        eprintln!(
            "flowstone: group {} has members in the target, and keeps its offsets there",
            group.escape_debug()
        );
    }
    Ok(())
}

/// Promotes one topic after the other, until one fails. Adds a row for each partition of the promoted topics.
async fn promote(
    flow: &Flow,
    target: &mut Cluster<Polled>,
    names: &[String],
    is_reachable: bool,
    table: &mut Table,
) -> anyhow::Result<()> {
    let (mut promoted, mut result) = (Vec::new(), Ok(()));
    for name in names {
        match target.promote(name).await {
            Ok(ends) => promoted.push((name, ends)),
            Err(error) => {
                let what = format!("{name} and the topics after it are not promoted");
                result = Err(Failure::from(error)).context(what);
                break;
            }
        }
    }
    // A producer may have written to the source meanwhile.
    let source_ends = if is_reachable { source_ends(flow, target, names).await.ok() } else { None };
    for (name, ends) in promoted {
        let of_source = source_ends.as_ref().and_then(|all| all.get(name));
        let of_source = of_source.map_or(&[][..], Vec::as_slice);
        for index in 0..ends.len().max(of_source.len()) {
            let (end, source_end) = (ends.get(&(index as i32)), of_source.get(index));
            let missing = source_end.map(|source_end| (source_end - end.unwrap_or(&0)).max(0));
            table.push([json!(name), json!(index), json!(end), json!(source_end), json!(missing)]);
        }
    }
    result
}

/// Whether the mirror has yet to add partitions to the copy.
fn lacks_partitions(topic: &Surveyed) -> bool {
    let count = topic.source.partitions.len();
    topic.step == Step::Copy && topic.target.as_ref().is_some_and(|it| it.partitions.len() < count)
}

/// The named topics that the source still has, and the other selected topics.
async fn survey(
    flow: &Flow,
    source: &mut Cluster<Polled>,
    target: &mut Cluster<Polled>,
    names: &[String],
) -> Result<(Vec<Surveyed>, Vec<Surveyed>), Error> {
    Ok(flow.survey(source, target).await?.into_iter().partition(|topic| {
        names.contains(&topic.name)
            && !topic.is_half_returned()
            && matches!(topic.step, Step::Copy | Step::Promoted | Step::Return)
    }))
}

/// The source's end offset of each partition, by the target's names of the topics.
async fn source_ends(
    flow: &Flow,
    target: &mut Cluster<Polled>,
    names: &[String],
) -> Result<BTreeMap<String, Vec<i64>>, Error> {
    let mut source = flow.clients().0;
    let (topics, _) = survey(flow, &mut source, target, names).await?;
    let partitions = flow.status(&mut source, target, &topics).await?;
    let ends = partitions.iter().map(|all| all.iter().map(|it| it.end).collect());
    Ok(topics.into_iter().map(|topic| topic.name).zip(ends).collect())
}
