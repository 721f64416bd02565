//! `flowstone mirror return`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use flowstone_client::Error;
use flowstone_mirror::{Forks, ReturnPlan, Step, Surveyed, fork_topic};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::chosen::Chosen;
use super::{Flow, Loaded, note};
use crate::Common;
use crate::commands::change::Confirm;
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
An original keeps its configs and ACLs. A site that was rebuilt gets the whole topic.

Examples:
  flowstone mirror return -c mm2.properties --to plant --all")]
pub struct Return {
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    confirm: Confirm,
}

impl Return {
    /// Changes nothing before the saving of all forks is confirmed, or while an original has an open transaction.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { events, flows, .. } = self.chosen.load()?;
        events.run(async {
            let mut wanted = Vec::new();
            for flow in &flows {
                let (mut source, mut target) = flow.clients();
                let topics = flow.survey(&mut source, &mut target).await?;
                for topic in topics.into_iter().filter(|it| self.chosen.has(&it.name)) {
                    match topic.step {
                        _ if topic.can_return() => wanted.push((flow, topic)),
                        Step::Unknown(error) => {
                            let what = format!("the state of {} cannot be read. Nothing has returned", topic.name);
                            return Err(Failure::from(error)).context(what);
                        }
                        Step::Refused(why) => eprintln!("flowstone: {} is left as it is: {why}", topic.name),
                        Step::Create | Step::Copy | Step::Promoted | Step::Return => {}
                    }
                }
                for why in flow.left_out(&mut source).await? {
                    eprintln!("flowstone: {why}");
                }
            }
            let found: Vec<_> = wanted.iter().map(|(_, topic)| &topic.name).collect();
            self.chosen.check_found(&found, "the original of a promoted topic of these flows")?;
            let (mut plan, mut is_forked) = (Table::new(&RETURN_COLUMNS), Vec::new());
            let (mut has_gaps, mut has_stale_keys) = (false, false);
            for (flow, topic) in &wanted {
                let (mut target, name) = (flow.clients().1, &topic.name);
                let found = if topic.is_half_returned() { None } else { Some(flow.plan_return(topic).await?) };
                let open = topic.open_transaction(&mut target).await?;
                if let Some(why) = &open {
                    eprintln!("flowstone: {} cannot return now: {why}", topic.name);
                }
                let unforked = if open.is_some() { "open transaction" } else { "can return" };
                is_forked.push(found.as_ref().is_none_or(ReturnPlan::recreates));
                let Some(found) = found else {
                    push_rows(&mut plan, topic, "half returned", &Forks::new());
                    continue;
                };
                push_rows(&mut plan, topic, if found.recreates() { "forked" } else { unforked }, &found.forks);
                if found.has_deleted_keys {
                    note(format!("{name} has keys that the promoted topic has deleted. It is created again without them"));
                }
                if found.has_clear_keys {
                    note(format!("{name} has clear keys from the failover, which no tombstone of the mirror would delete. It is created again with their tokens"));
                }
                has_gaps |= !found.gaps.is_empty();
                has_stale_keys |= !found.stale_keys.is_empty();
                found.gaps.iter().chain(&found.stale_keys).for_each(note);
                for line in flow.config_notes(&mut target, topic).await? {
                    note(format!("{name}: {line}"));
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
            table.print(common.json)?;
            ensure!(!has_gaps, "the topics have returned, but the mirror stops the partitions that are named above. `flowstone mirror run --accept-gap` continues them");
            ensure!(!has_stale_keys, "the topics have returned, but the partitions that are named above have outdated keys. Write or delete these keys again in the original");
            Ok(())
        })
    }
}

/// Makes an original a mirror topic. Returns the offsets that are saved in its fork topic.
async fn give_back(flow: &Flow, topic: &Surveyed, is_forked: bool) -> Result<Forks, Error> {
    let style = ProgressStyle::with_template("{spinner} {msg}: {decimal_bytes} copied");
    let bar = ProgressBar::new_spinner()
        .with_style(style.expect("the template is right"))
        .with_message(topic.name.clone());
    let saved = flow.give_back(topic, is_forked, &|bytes| bar.inc(bytes as u64)).await;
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
