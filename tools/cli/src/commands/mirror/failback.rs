//! `flowstone mirror return`.

use anyhow::{Context, bail};
use clap::Args;
use flowstone_client::Error;
use flowstone_mirror::{Forks, Step, Surveyed, fork_topic};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::chosen::Chosen;
use super::{Flow, Loaded};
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
                        Step::Return => wanted.push((flow, topic)),
                        Step::Unknown(error) => {
                            let what = format!("the state of {} cannot be read. Nothing has returned", topic.name);
                            return Err(Failure::from(error)).context(what);
                        }
                        Step::Refused(why) => eprintln!("flowstone: {} is left as it is: {why}", topic.name),
                        Step::Create | Step::Copy | Step::Promoted => {}
                    }
                }
                for why in flow.left_out(&mut source).await? {
                    eprintln!("flowstone: {why}");
                }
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
