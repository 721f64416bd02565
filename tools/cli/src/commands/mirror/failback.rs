//! `flowstone mirror return`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use flowstone_client::Error;
use flowstone_mirror::{Forks, ReturnPlan, Step, Surveyed, fork_topic};
use flowstone_plan::needs_consent;
use flowstone_runtime::block_on;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::chosen::Chosen;
use super::{Flow, Loaded, note};
use crate::Common;
use crate::commands::change::{Confirm, PLAN_CONSEQUENCE, plan_text};
use crate::failure::Failure;
use crate::output::Table;

const RETURN_COLUMNS: [&str; 6] = ["topic", "state", "partition", "fork", "end", "fork_topic"];

/// `flowstone mirror return`.
#[derive(Args, Debug)]
#[command(after_help = "\
The file must enable the flow back to the original cluster, with mode = exact. That flow then copies the
records that were written after the promotion. After a forced promotion, an original may have records that
the promoted topic lacks. They are moved into the topic mm2-fork.TOPIC.internal. For that, the original is copied,
deleted and created again, so stop its clients first. After a failure, the same command continues.
An original keeps its configs, ACLs and group offsets. A site that was rebuilt gets the whole topic with its configs.
The command asks before it loses, exposes or revives anything.

Examples:
  flowstone mirror return -c mm2.properties --to plant --all")]
pub struct Return {
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    confirm: Confirm,
}

/// A topic that can return.
struct Planned<'a> {
    flow: &'a Flow,
    topic: Surveyed,
    plan: ReturnPlan,
}

/// The chosen topics of all flows.
#[derive(Default)]
struct Found<'a> {
    wanted: Vec<Planned<'a>>,
    /// Those that are mirror topics already.
    mirrored: Vec<Surveyed>,
    /// Why originals cannot return.
    abandoned: Vec<String>,
}

impl Return {
    /// Changes nothing before the whole plan is confirmed, or while any topic cannot return.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { flows, .. } = self.chosen.load()?;
        block_on(async {
            let Found { mut wanted, mirrored, abandoned } = self.find(&flows).await?;
            let new_table = || {
                let mut table = Table::new(&RETURN_COLUMNS);
                for topic in &mirrored {
                    push_rows(&mut table, topic, "mirrored", &Forks::new());
                }
                table
            };
            let mut table = new_table();
            for it in &mut wanted {
                plan(it, &mut table).await?;
            }
            let plans = || wanted.iter().map(|it| &it.plan);
            if self.is_confirmed(&wanted, &table)? {
                let mut obstacles: Vec<String> =
                    plans().flat_map(|it| it.obstacles.clone()).collect();
                for it in &wanted {
                    obstacles.extend(it.topic.open_transaction(&mut it.flow.clients().1).await?);
                }
                if let Some(why) = obstacles.first() {
                    bail!(Failure::Usage(format!("{why}. Nothing has returned")));
                }
                table = new_table();
                for it in &wanted {
                    let forks = give_back(it).await.map_err(Failure::from);
                    let forks = forks.with_context(|| {
                        format!("{} has not returned. The same command continues. If the other cluster is lost, run `flowstone mirror promote --force`", it.topic.name)
                    })?;
                    push_rows(&mut table, &it.topic, "mirrored", &forks);
                }
            }
            table.print(common.json)?;
            ensure!(abandoned.is_empty(), "{}", abandoned.join("\n"));
            if !self.confirm.dry_run {
                ensure!(
                    plans().all(|it| it.gaps.is_empty()),
                    "the topics have returned, but the mirror stops the partitions that are named above. `flowstone mirror run --accept-gap` continues them"
                );
                ensure!(
                    plans().all(|it| it.stale_keys.is_empty()),
                    "the topics have returned, but the partitions that are named above have outdated keys. Write or delete these keys again in the original"
                );
            }
            Ok(())
        })
    }

    async fn find<'a>(&self, flows: &'a [Flow]) -> anyhow::Result<Found<'a>> {
        let mut found = Found::default();
        for flow in flows {
            let (mut source, mut target) = flow.clients();
            let topics = flow.survey(&mut source, &mut target).await?;
            let can_return =
                |name: &String| topics.iter().any(|it| it.name == *name && it.can_return());
            let abandoned =
                flow.abandoned_originals(|it| self.chosen.has(it) && !can_return(it)).await?;
            let is_due = |it: &Surveyed| {
                self.chosen.has(&it.name) && abandoned.iter().all(|(name, _)| *name != it.name)
            };
            for topic in topics.into_iter().filter(is_due) {
                match topic.step {
                    _ if topic.can_return() => {
                        found.wanted.push(Planned { flow, topic, plan: ReturnPlan::default() });
                    }
                    _ if topic.has_returned() => found.mirrored.push(topic),
                    Step::Unknown(error) => {
                        let what = format!(
                            "the state of {} cannot be read. Nothing has returned",
                            topic.name
                        );
                        return Err(Failure::from(error)).context(what);
                    }
                    Step::Refused(why) => note(format!("{} is left as it is: {why}", topic.name)),
                    Step::Create | Step::Copy | Step::Promoted | Step::Return => {}
                }
            }
            found.abandoned.extend(abandoned.into_iter().map(|(_, why)| why));
            flow.left_out(&mut source).await?.iter().for_each(|why| note(why.to_string()));
        }
        if self.chosen.all && !found.wanted.is_empty() {
            // The table of a second attempt has the topics that were left.
            found.mirrored.retain(Surveyed::is_in_rebuilt_site);
        }
        let topics = found.wanted.iter().map(|it| &it.topic).chain(&found.mirrored);
        let names: Vec<_> = topics.map(|it| &it.name).collect();
        let checked =
            self.chosen.check_found(&names, "the original of a promoted topic of these flows");
        ensure!(checked.is_ok() || found.abandoned.is_empty(), "{}", found.abandoned.join("\n"));
        checked?;
        Ok(found)
    }

    /// Shows the differences, and asks if a topic is created again or a row needs consent.
    fn is_confirmed(&self, wanted: &[Planned<'_>], table: &Table) -> anyhow::Result<bool> {
        let rows: Vec<_> = wanted.iter().flat_map(|it| it.plan.differences.clone()).collect();
        eprint!("{}", plan_text(&rows));
        let mut consequences = Vec::new();
        if wanted.iter().any(|it| it.plan.recreates()) {
            consequences.push("Each forked topic is copied, deleted and created again without the records beyond its fork.");
        }
        if needs_consent(&rows) {
            consequences.push(PLAN_CONSEQUENCE);
        }
        if consequences.is_empty() {
            return Ok(!self.confirm.dry_run);
        }
        self.confirm.ask(table, &consequences.join(" "))
    }
}

/// Compares the two topics, adds their rows, and tells what the rows do not show.
async fn plan(
    Planned { flow, topic, plan: found }: &mut Planned<'_>,
    table: &mut Table,
) -> Result<(), Error> {
    let mut target = flow.clients().1;
    let name = &topic.name;
    *found = flow.plan_return(topic).await?;
    let open = topic.open_transaction(&mut target).await?;
    for why in open.iter().chain(&found.obstacles) {
        note(format!("{name} cannot return now: {why}"));
    }
    let state = match open {
        _ if topic.is_half_returned() => "half returned",
        _ if found.recreates() => "forked",
        Some(_) => "open transaction",
        None => "can return",
    };
    push_rows(table, topic, state, &found.forks);
    if found.has_deleted_keys {
        note(format!(
            "{name} has keys that the promoted topic has deleted. It is created again without them"
        ));
    }
    if found.may_lack_keys {
        note(format!(
            "{name} has a field rule, so it cannot get the keys of the promoted topic. It may lack the keys that are in its fork topic"
        ));
    }
    if found.has_clear_keys {
        note(format!(
            "{name} has clear keys from the failover, which no tombstone of the mirror would delete. It is created again with their tokens"
        ));
    }
    found.gaps.iter().chain(&found.stale_keys).for_each(note);
    for line in flow.config_notes(&mut target, topic).await? {
        note(format!("{name}: {line}"));
    }
    Ok(())
}

/// Makes an original a mirror topic. Returns the offsets that are saved in its fork topic.
async fn give_back(Planned { flow, topic, plan }: &Planned<'_>) -> Result<Forks, Error> {
    let style = ProgressStyle::with_template("{spinner} {msg}: {decimal_bytes} copied");
    let bar = ProgressBar::new_spinner()
        .with_style(style.expect("the template is right"))
        .with_message(topic.name.clone());
    let saved = flow.give_back(topic, plan, &|bytes| bar.inc(bytes as u64)).await;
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
