//! `flowstone mirror promote` and `return`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use flowstone_client::{Cluster, Error};
use flowstone_mirror::operations::PartitionStatus;
use flowstone_mirror::{Mode, Step, Surveyed};
use serde_json::json;

use super::{File, Flow, Loaded};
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

/// `flowstone mirror return`.
#[derive(Args, Debug)]
#[command(after_help = "\
The file must enable the flow back to the original cluster, with mode = exact. That flow then copies the
records that were written after the promotion. A topic with records that the promoted topic lacks is refused.

Examples:
  flowstone mirror return -c mm2.properties --to plant --all")]
pub struct Return {
    #[command(flatten)]
    chosen: Chosen,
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

/// The topics that the source still has, and their partitions by the target's names.
type Compared = (Vec<Surveyed>, BTreeMap<String, Vec<PartitionStatus>>);

impl Promote {
    /// No topic is promoted before all are complete.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { events, flows, .. } = self.chosen.load()?;
        events.run(async {
            let mut target = flows[0].clients().1;
            let mut wanted: Vec<(&Flow, Vec<String>)> = Vec::new();
            for flow in &flows {
                let mut names = flow.mirror_topics(&mut target).await?;
                names.retain(|name| self.chosen.has(name) && wanted.iter().all(|(_, taken)| !taken.contains(name)));
                wanted.extend((!names.is_empty()).then_some((flow, names)));
            }
            let found: Vec<_> = wanted.iter().flat_map(|(_, names)| names).collect();
            self.chosen.check_found(&found, "a read-only mirror topic of these flows")?;
            let mut is_reachable = Vec::new();
            for (flow, names) in &wanted {
                match self.catch_up(flow, &mut target, names).await {
                    Err(error) if self.force => {
                        eprintln!("flowstone: {}: {error}", flow.config.name());
                        is_reachable.push(false);
                    }
                    Err(error) => bail!("{}: {error}\nNothing is promoted. --force promotes the topics as they are.", flow.config.name()),
                    Ok(()) => is_reachable.push(true),
                }
            }
            let mut table = Table::new(&["topic", "partition", "promoted_at", "source_end", "missing"]);
            for ((flow, names), is_reachable) in wanted.iter().zip(is_reachable) {
                let mut ends = Vec::new();
                for name in names {
                    ends.push((name, target.promote(name).await?));
                }
                // A producer may have written to the source meanwhile.
                let after = if is_reachable { compare(flow, &mut target, names).await.ok() } else { None };
                for (name, ends) in ends {
                    for (index, end) in ends {
                        let source_end = after.as_ref().and_then(|(_, all)| Some(all.get(name)?.get(index as usize)?.end));
                        let missing = source_end.map(|source_end| (source_end - end).max(0));
                        table.push([json!(name), json!(index), json!(end), json!(source_end), json!(missing)]);
                    }
                }
            }
            Ok(table.print(common.json)?)
        })
    }

    /// Waits for a lag of 0, unless the promotion is forced. Then copies the group offsets.
    async fn catch_up(
        &self,
        flow: &Flow,
        target: &mut Cluster<Polled>,
        names: &[String],
    ) -> anyhow::Result<()> {
        let (began, mut told) = (Instant::now(), false);
        let topics = loop {
            let (topics, partitions) = compare(flow, target, names).await?;
            if self.force {
                break topics;
            }
            if let Some(name) = names.iter().find(|name| !partitions.contains_key(*name)) {
                bail!("the source does not have the original of {name}");
            }
            let lag: i64 = partitions.values().flatten().map(PartitionStatus::lag).sum();
            if lag == 0 {
                break topics;
            }
            ensure!(
                began.elapsed() < self.wait,
                "the target lacks {lag} offsets. Stop the source's producers, and let the mirror run"
            );
            if !std::mem::replace(&mut told, true) {
                eprintln!("flowstone: waiting for {lag} offsets");
            }
            target.network().events.sleep(CHECK_EVERY).await;
        };
        for group in flow.copy_group_offsets(&mut flow.clients().0, target, &topics).await? {
            eprintln!(
                "flowstone: group {} has members in the target, and keeps its offsets there",
                group.escape_debug()
            );
        }
        Ok(())
    }
}

async fn compare(
    flow: &Flow,
    target: &mut Cluster<Polled>,
    names: &[String],
) -> Result<Compared, Error> {
    let mut source = flow.clients().0;
    let mut topics = flow.survey(&mut source, target).await?;
    topics.retain(|topic| {
        names.contains(&topic.name)
            && matches!(topic.step, Step::Copy | Step::Promoted | Step::Return)
    });
    let partitions = flow.status(&mut source, target, &topics).await?;
    let partitions = topics.iter().map(|topic| topic.name.clone()).zip(partitions).collect();
    Ok((topics, partitions))
}

impl Return {
    /// Marks each topic that has not forked.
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
            let (mut table, mut forked) = (Table::new(&["topic", "state", "partition", "fork", "end"]), 0);
            for (flow, topic) in &wanted {
                let (mut source, mut target) = flow.clients();
                let forks = flow.forks(&mut source, &mut target, topic).await?;
                if forks.is_empty() {
                    target.mark_mirror(&topic.name, &topic.identity).await?;
                    table.push([json!(topic.name), json!("mirrored"), json!(null), json!(null), json!(null)]);
                }
                forked += usize::from(!forks.is_empty());
                for (index, (fork, end)) in forks {
                    table.push([json!(topic.name), json!("forked"), json!(index), json!(fork), json!(end)]);
                }
            }
            table.print(common.json)?;
            ensure!(
                forked == 0,
                "{forked} topics have records that the promoted topics lack, and stay as they are. Save these records with \
                 `flowstone consume TOPIC -p PARTITION --from FORK --exit --format json`. If you then delete a topic, the mirror copies the promoted topic whole."
            );
            Ok(())
        })
    }
}
