//! `flowstone mirror promote`.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use flowstone_client::{Cluster, Network};
use flowstone_mirror::{Promotion, Step, Surveyed};
use flowstone_plan::{Difference, Subject};
use flowstone_runtime::block_on;
use flowstone_types::Instant;
use serde_json::json;

use super::chosen::Chosen;
use super::{Flow, Loaded, note, note_plan};
use crate::client::Sockets;
use crate::commands::change::{Confirm, plan_table};
use crate::failure::Failure;
use crate::output::Table;
use crate::{Common, units};

/// How often new topics are looked for before a promotion.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// `flowstone mirror promote`.
#[derive(Args, Debug)]
#[command(after_help = "\
Except for a drill, stop the source's producers first. The command waits until the source has no open transaction
and the target has all records, compares the last batches, and makes a source in Flowstone read-only. It copies configs,
ACLs and group offsets once more, and prints those that still differ. It deletes no record, and asks no question.
Without --force or --keep-source-writable, the exit status is 1 if records are missing.

Examples:
  flowstone mirror promote -c mm2.properties plant.orders
  flowstone mirror promote -c mm2.properties --to cloud --all --force")]
pub struct Promote {
    #[command(flatten)]
    chosen: Chosen,
    /// Promote at once, even if records are missing or the source cannot be reached. The source stays writable
    #[arg(long)]
    force: bool,
    /// For a drill: leave the source's topics writable, and wait only for the records that they have now
    #[arg(long)]
    keep_source_writable: bool,
    /// How long to wait for a lag of 0
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = units::duration)]
    wait: Duration,
    #[command(flatten)]
    confirm: Confirm,
}

impl Promote {
    /// No topic is promoted before all are complete. After a failure, the table has the topics that were promoted.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Loaded { flows, .. } = self.chosen.load()?;
        block_on(async {
            let mut target = flows[0].clients().1;
            let deadline = target.network().now().after(self.wait);
            let (mut wanted, left) = self.wanted(&flows, &mut target).await?;
            if self.confirm.dry_run {
                return self.show_plan(common, wanted).await.and(check_left(&left));
            }
            let mut is_reachable = Vec::new();
            for flow in &flows {
                if wanted.iter().all(|(it, _)| !std::ptr::eq(*it, flow)) {
                    self.check_other_flow(flow, &mut target).await?;
                    continue;
                }
                let listed = self.wait_for_topics(flow, &mut target, deadline).await;
                is_reachable.extend(listed.is_ok().then(|| flow.config.name()));
                let is_unchecked = listed.is_err() && self.chosen.all;
                self.tolerate(flow, listed)?;
                if is_unchecked {
                    name_promoted(flow, &mut target).await;
                }
            }
            if self.chosen.all && !self.force {
                // The mirror may have created topics during the wait.
                wanted = self.wanted(&flows, &mut target).await?.0;
            }
            let mut promotions = Vec::new();
            for (flow, mut names) in wanted {
                if is_reachable.contains(&flow.config.name()) {
                    self.check_deleted(flow, &mut names).await;
                }
                let mut promotion = Promotion::new(flow, names, &note);
                promotion.is_drill = self.keep_source_writable;
                if !self.force {
                    self.tolerate(flow, promotion.catch_up(deadline).await.map_err(Into::into))?;
                }
                promotions.push((flow, promotion));
            }
            let mut result = Ok(());
            for (flow, promotion) in &mut promotions {
                if result.is_ok() && (!self.force || is_reachable.contains(&flow.config.name())) {
                    result = self.tolerate(flow, self.prepare(flow, promotion, deadline).await);
                }
            }
            let is_prepared = result.is_ok();
            let mut is_complete = true;
            let mut table =
                Table::new(&["topic", "partition", "promoted_at", "source_end", "missing"]);
            for (flow, promotion) in &mut promotions {
                if result.is_ok() {
                    if let Err((name, error)) = promotion.promote().await {
                        result = Err(Failure::from(error))
                            .context(format!("{name} and the topics after it are not promoted"));
                    }
                    if result.is_ok() && !flow.config.protect.is_empty() {
                        note(format!(
                            "the field rules of {} do not apply to producers in {}",
                            flow.config.name(),
                            flow.config.target.alias
                        ));
                    }
                    for it in promotion.result().await {
                        is_complete &= it.missing == Some(0);
                        table.push([
                            json!(it.topic),
                            json!(it.index),
                            json!(it.at),
                            json!(it.source_end),
                            json!(it.missing),
                        ]);
                    }
                }
                promotion.unfence().await;
            }
            if is_prepared {
                table.print(common.json)?;
            }
            result?;
            ensure!(!table.is_empty(), "no topic is promoted");
            ensure!(
                is_complete || self.force || self.keep_source_writable,
                "the topics are promoted, but the source may have records that they lack. Stop its producers. `flowstone mirror return` saves these records"
            );
            check_left(&left)
        })
    }

    /// `--dry-run`. It fails for the topics that `--all` cannot promote, whatever it waits for.
    async fn show_plan(
        &self,
        common: &Common,
        wanted: Vec<(&Flow, Vec<String>)>,
    ) -> anyhow::Result<()> {
        let mut plan = Vec::new();
        let mut result = Ok(());
        for (flow, mut names) in wanted {
            self.check_deleted(flow, &mut names).await;
            let mut promotion = Promotion::new(flow, names.clone(), &note);
            let others = match promotion.survey().await {
                Err(error) if self.force => {
                    let why = format!("cannot be compared: {error}");
                    plan.extend(names.iter().map(|it| Difference::unknown(it, Subject::All, &why)));
                    continue;
                }
                surveyed => surveyed?,
            };
            plan.extend(promotion.plan().await?);
            promotion.rehearse().await?;
            if !self.keep_source_writable {
                promotion.open_transaction().await?.into_iter().for_each(note);
            }
            result = result.and(self.check_in_use(flow, &others).await);
        }
        plan_table(&plan).print(common.json)?;
        result
    }

    /// The chosen mirror topics of each flow that has some, and the copies of lost sites that `--all --force` leaves out.
    async fn wanted<'a>(
        &self,
        flows: &'a [Flow],
        target: &mut Cluster<Sockets>,
    ) -> anyhow::Result<(Vec<(&'a Flow, Vec<String>)>, Vec<String>)> {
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
        let mut left = Vec::new();
        for flow in flows.iter().filter(|_| self.chosen.all && self.force) {
            let is_free = |name: &String| wanted.iter().all(|(_, taken)| !taken.contains(name));
            let (names, has_one_source) = flow.copies_of_lost_site(target, is_free).await?;
            let has_others = wanted.iter().any(|(it, _)| std::ptr::eq(*it, flow));
            if has_others || !has_one_source {
                left.extend(names);
            } else if !names.is_empty() {
                let alias = &flow.config.source.alias;
                note(format!("{alias} has lost its data, so --all includes {}", names.join(", ")));
                wanted.push((flow, names));
            }
        }
        if wanted.is_empty() {
            check_left(&left)?;
        }
        let found: Vec<_> = wanted.iter().flat_map(|(_, names)| names).collect();
        self.chosen.check_found(&found, "a read-only mirror topic of these flows")?;
        Ok((wanted, left))
    }

    async fn prepare(
        &self,
        flow: &Flow,
        promotion: &mut Promotion<'_, Sockets>,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        if self.force {
            promotion.survey().await?;
        }
        let plan = promotion.plan().await;
        note_plan(flow, &if self.force { plan.unwrap_or_default() } else { plan? });
        if !(self.force || self.keep_source_writable) {
            promotion.fence(deadline).await?;
        }
        Ok(promotion.hand_over().await?)
    }

    /// Names the copies of deleted topics. `--all` leaves them out, unless the promotion is forced.
    async fn check_deleted(&self, flow: &Flow, names: &mut Vec<String>) {
        for (name, source) in flow.without_source(names).await.unwrap_or_default() {
            if self.force {
                note(format!(
                    "{name} is the copy of {source}, which the source has deleted. --force promotes it all the same"
                ));
            } else if self.chosen.all {
                note(format!(
                    "{name} is not promoted, because its source {source} is deleted. {name} may have the only copy of the records: name it with --force to promote it"
                ));
                names.retain(|it| *it != name);
            }
        }
    }

    /// With `--all`: fails for a selected topic that the mirror does not copy. `--force` only names it.
    async fn check_in_use(&self, flow: &Flow, topics: &[Surveyed]) -> anyhow::Result<()> {
        let mut source = flow.clients().0;
        let mut all = Vec::new();
        for topic in topics.iter().filter(|_| self.chosen.all) {
            let checked = flow.check_promoted(&mut source, topic, self.keep_source_writable).await;
            all.extend(checked.unwrap_or_else(|why| {
                Some(format!(
                    "{} was promoted before, and cannot be compared with its source: {why}",
                    topic.name
                ))
            }));
            if matches!(topic.step, Step::Refused(_) | Step::Unknown(_)) {
                all.push(not_copied(topic));
            }
            if topic.awaits_return() {
                all.push(format!(
                    "{} has not returned. Run `flowstone mirror return` first",
                    topic.name
                ));
            }
        }
        ensure!(self.force || all.is_empty(), "{}", all.join("\n"));
        all.into_iter().for_each(note);
        Ok(())
    }

    /// The same for a flow without mirror topics. Its source may be lost, and must not hold up the other flows.
    async fn check_other_flow(
        &self,
        flow: &Flow,
        target: &mut Cluster<Sockets>,
    ) -> anyhow::Result<()> {
        if !self.chosen.all {
            return Ok(());
        }
        if !self.force
            && let Ok(topics) = flow.survey(&mut flow.clients().0, target).await
        {
            return self.tolerate(flow, self.check_in_use(flow, &topics).await);
        }
        name_promoted(flow, target).await;
        Ok(())
    }

    /// A forced promotion continues after a failure.
    fn tolerate(&self, flow: &Flow, result: anyhow::Result<()>) -> anyhow::Result<()> {
        let (name, Err(error)) = (flow.config.name(), result) else { return Ok(()) };
        if !self.force {
            return Err(anyhow!(
                "{name}: {error}\nNothing is promoted. --force promotes the topics as they are."
            ));
        }
        eprintln!(
            "flowstone: {name}: {error}\nSome groups may keep the offsets that the mirror has copied last, and read records again."
        );
        Ok(())
    }

    /// With `--all`: waits for new topics unless the promotion is forced, and names the selected topics without a copy.
    async fn wait_for_topics(
        &self,
        flow: &Flow,
        target: &mut Cluster<Sockets>,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        let mut source = flow.clients().0;
        let mut told = false;
        let is_new = |it: &&Surveyed| it.step == Step::Create && !it.revives();
        let others = loop {
            let mut others = flow.survey(&mut source, target).await?;
            others.retain(|_| self.chosen.all);
            let Some(new) = others.iter().find(is_new).filter(|_| !self.force) else {
                break others;
            };
            ensure!(
                target.network().now() < deadline,
                "the target lacks the topic {}. Let the mirror run",
                new.name
            );
            if !std::mem::replace(&mut told, true) {
                eprintln!("flowstone: waiting for the topic {}", new.name);
            }
            flowstone_runtime::sleep(CHECK_EVERY).await;
        };
        self.check_in_use(flow, &others).await?;
        others.iter().filter(is_new).map(not_copied).for_each(note);
        if self.chosen.all {
            for why in flow.left_out(&mut source).await? {
                ensure!(self.force || !(why.is_fault && why.is_selected), "{why}");
                eprintln!("flowstone: {why}");
            }
        }
        Ok(())
    }
}

fn not_copied(topic: &Surveyed) -> String {
    let name = &topic.source.name;
    format!("{name} is selected and is not copied. `flowstone mirror plan` shows its state")
}

/// Fails for the copies of a lost site that are not promoted.
fn check_left(names: &[String]) -> anyhow::Result<()> {
    ensure!(
        names.is_empty(),
        "these topics stay read-only, because their source had another cluster id: {}. Name them to promote them",
        names.join(" ")
    );
    Ok(())
}

/// Names the topics that `--all` leaves out, and whose sources cannot be compared with them.
async fn name_promoted(flow: &Flow, target: &mut Cluster<Sockets>) {
    for name in flow.promoted_topics(target).await.unwrap_or_default() {
        note(format!(
            "{name} was promoted before, so it lacks all records that its source has got since"
        ));
    }
}
