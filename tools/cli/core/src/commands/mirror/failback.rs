//! `flowstone mirror return`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use flowstone_client::Error;
use flowstone_client::mirror::SCHEMAS;
use flowstone_mirror::{Clients, Forks, ReturnPlan, Step, Surveyed, fork_topic};
use flowstone_runtime::block_on;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::chosen::Chosen;
use super::{Flow, Loaded, note, note_plan};
use crate::Common;
use crate::client::Sockets;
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
An original gets the configs and ACLs that were changed since the promotion, but never a shorter retention.
A site that was rebuilt gets the whole topic, or the records that follow `flowstone backup restore --read-only`.
The command prints the ACLs that differ, and each ACL that it gives back although it may have been revoked.
It asks before it deletes a topic, before it revives a deleted one, and after a drill.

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
    /// Its cluster lacks the original, but has others. So that cluster was not rebuilt.
    is_deleted: bool,
}

impl Planned<'_> {
    fn has_flow_of(&self, other: &Self) -> bool {
        std::ptr::eq(self.flow, other.flow)
    }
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
            for of_flow in wanted.chunk_by_mut(Planned::has_flow_of) {
                let flow = of_flow[0].flow;
                let mut clients = of_flow[0].flow.clients();
                for it in &mut *of_flow {
                    plan(&mut clients, it, &mut table).await?;
                }
                let topics: Vec<_> = of_flow.iter().map(|it| &it.topic).collect();
                flow.acl_notes(&mut clients, &topics).await.iter().for_each(note);
                note_plan(flow, &flow.differences(&mut clients, &topics).await?);
                for acl in flow.doubtful_acls(&mut clients, &topics).await? {
                    note(format!(
                        "this ACL comes back, but may have been revoked before the promotion: {acl}. If so, remove it from both topics"
                    ));
                }
            }
            let plans = || wanted.iter().map(|it| &it.plan);
            if self.is_confirmed(&wanted, &table)? {
                let mut obstacles: Vec<String> =
                    plans().flat_map(|it| it.obstacles.clone()).collect();
                let mut target = flows[0].clients().1;
                for it in &wanted {
                    obstacles.extend(it.topic.open_transaction(&mut target).await?);
                }
                if let Some(why) = obstacles.first() {
                    bail!(Failure::Usage(format!("{why}. Nothing has returned")));
                }
                table = new_table();
                for of_flow in wanted.chunk_by(Planned::has_flow_of) {
                    let mut clients = of_flow[0].flow.clients();
                    for it in of_flow {
                        let forks = give_back(&mut clients, it).await?;
                        push_rows(&mut table, &it.topic, "mirrored", &forks);
                    }
                }
            }
            table.print(common.json)?;
            ensure!(abandoned.is_empty(), "{}", abandoned.join("\n"));
            ensure!(
                self.confirm.dry_run || plans().all(|it| it.gaps.is_empty()),
                "the topics have returned, but the mirror stops the partitions that are named above. `flowstone mirror run --accept-gap` continues them"
            );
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
            let has_originals = topics.iter().any(Surveyed::has_original);
            for topic in topics.into_iter().filter(is_due) {
                match topic.step {
                    _ if topic.can_return() => {
                        let is_deleted = has_originals && topic.revives();
                        found.wanted.push(Planned {
                            flow,
                            topic,
                            plan: ReturnPlan::default(),
                            is_deleted,
                        });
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
            // The table of a second attempt has the topics that were left. In a rebuilt site, the mirror may have created some.
            found.mirrored.retain(|it| it.is_rebuilt);
        }
        let topics = found.wanted.iter().map(|it| &it.topic).chain(&found.mirrored);
        let names: Vec<_> = topics.map(|it| &it.name).collect();
        let checked =
            self.chosen.check_found(&names, "the original of a promoted topic of these flows");
        ensure!(checked.is_ok() || found.abandoned.is_empty(), "{}", found.abandoned.join("\n"));
        checked?;
        Ok(found)
    }

    /// Asks if a deleted topic comes back, if a topic is deleted and created again, or if a drill has promoted its copy.
    fn is_confirmed(&self, wanted: &[Planned<'_>], table: &Table) -> anyhow::Result<bool> {
        let sentence = |is_meant: fn(&Planned<'_>) -> bool, fate: &str, remark: &str| {
            let topics: Vec<_> = wanted.iter().filter(|it| is_meant(it)).collect();
            let alias = &topics.first()?.flow.config.target.alias;
            let names: Vec<&str> = topics.iter().map(|it| &*it.topic.name).collect();
            Some(format!("These topics in {alias} {fate}: {}. {remark}", names.join(", ")))
        };
        let consequences = [
            sentence(
                |it| it.topic.returns_after_drill(),
                "will refuse their producers, and get the records of a drill",
                "To end a drill, delete the promoted topics instead.",
            ),
            sentence(
                |it| it.is_deleted,
                "were deleted there, and will get their records back",
                "To keep them deleted, delete the promoted topics first.",
            ),
            sentence(
                |it| it.plan.recreates,
                "will be deleted and created again",
                "Their records beyond a fork move into the fork topic.",
            ),
            sentence(
                |it| it.plan.recreates && it.topic.name == SCHEMAS,
                "will lose their newest schemas",
                "Records of any topic that name them are unreadable until you import them (\"Lost schemas\" in docs/schema-registry.md).",
            ),
        ];
        let consequences: Vec<String> = consequences.into_iter().flatten().collect();
        if consequences.is_empty() {
            return Ok(!self.confirm.dry_run);
        }
        self.confirm.ask(table, &consequences.join("\n"))
    }
}

/// Compares the two topics, adds their rows, and tells what the rows do not show.
async fn plan(
    clients: &mut Clients<Sockets>,
    Planned { flow, topic, plan: found, .. }: &mut Planned<'_>,
    table: &mut Table,
) -> Result<(), Error> {
    let name = &topic.name;
    *found = flow.plan_return(clients, topic).await?;
    let open = topic.open_transaction(&mut clients.1).await?;
    for why in open.iter().chain(&found.obstacles) {
        note(format!("{name} cannot return now: {why}"));
    }
    let state = match open {
        _ if topic.is_half_returned() => "half returned",
        _ if found.recreates => "forked",
        Some(_) => "open transaction",
        None => "can return",
    };
    push_rows(table, topic, state, &found.forks);
    if topic.revives() {
        note(format!(
            "{} no longer has {name}, so the return revives it",
            flow.config.target.alias
        ));
    }
    found.notes.iter().chain(&topic.name_token_keys()).chain(&found.gaps).for_each(note);
    for line in flow.config_notes(&mut clients.1, topic).await? {
        note(format!("{name}: {line}"));
    }
    Ok(())
}

/// Makes an original a mirror topic. Returns the offsets that are saved in its fork topic.
async fn give_back(
    clients: &mut Clients<Sockets>,
    Planned { flow, topic, plan, .. }: &Planned<'_>,
) -> anyhow::Result<Forks> {
    let style = ProgressStyle::with_template("{spinner} {msg}: {decimal_bytes} copied");
    let bar = ProgressBar::new_spinner()
        .with_style(style.expect("the template is right"))
        .with_message(topic.name.clone());
    let saved = flow.give_back(clients, topic, plan, &|bytes| bar.inc(bytes as u64)).await;
    bar.finish_and_clear();
    saved.map_err(Failure::from).with_context(|| {
        format!("{} has not returned. The same command continues. If the other cluster is lost, run `flowstone mirror promote --force`", topic.name)
    })
}

/// A row for each fork, or one for the topic.
fn push_rows(table: &mut Table, topic: &Surveyed, state: &str, forks: &Forks) {
    let name = json!(topic.name);
    let state = json!(state);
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
