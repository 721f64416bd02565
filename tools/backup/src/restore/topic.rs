//! The steps for one topic: its creation, ACLs, records, group offsets and promotion.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_audit::utc;
use flowstone_client::mirror::{MirrorState, is_from_store, marking, state_of};
use flowstone_client::{Committed, GroupOffsets, Network};
use flowstone_mirror::is_of_mirror;
use flowstone_types::Timestamp;
use flowstone_wire::ErrorCode;

use super::check::{Plan, Stage};
use super::{Target, has_members, raised_limits, unmarked};
use crate::{Acl, CommandError, Configs};

/// A controller takes at most 10,000 records for one request.
const ACLS_PER_REQUEST: usize = 1000;
/// The operator is told if a topic's records end so long before the manifest was written.
const STALE_AFTER_MS: i64 = 10_000;

impl<N: Network> Target<'_, N> {
    /// Restores one topic. Returns the offset behind the restored records of each partition.
    pub(super) async fn topic(
        &mut self,
        plan: &mut Plan<'_>,
    ) -> Result<BTreeMap<i32, i64>, CommandError> {
        let name = plan.name;
        let mut ends = BTreeMap::new();
        // A return writes to the mirror's own topics.
        let stays_read_only = self.options.read_only && !is_of_mirror(name);
        match plan.stage {
            Stage::Absent(..) | Stage::Begun(_) => {
                self.prepare(plan).await?;
                self.create_acls(&plan.acls.new).await?;
                for acl in &plan.acls.revoked {
                    self.host.warn(format!(
                        "{name} does not get the ACL {acl}, which was removed after the backup"
                    ));
                }
                self.warn_of_missing_records(plan);
                ends = self.records(plan).await?;
                if !self.options.no_groups {
                    self.groups(plan, &ends).await?;
                }
            }
            Stage::Written if stays_read_only => {
                self.host.warn(format!("{name} was restored before, and stays read-only"));
            }
            Stage::Written => {
                self.host.warn(format!("{name} was restored before, and is now made writable"));
            }
            Stage::Done => {
                self.host.warn(format!(
                    "{name} was restored from this backup before, and stays as it is"
                ));
                return Ok(ends);
            }
        }
        if stays_read_only {
            let state = MirrorState::Promoting.name().to_owned();
            let written = Configs::from([(MirrorState::KEY.to_owned(), state)]);
            self.retry(async |cluster| cluster.alter_topic_configs(name, &written, &[]).await)
                .await?;
            return Ok(ends);
        }
        for line in self.cluster.transactions_to_abort(name).await.unwrap_or_default() {
            self.host.warn(line);
        }
        let promoted = self.retry(async |cluster| {
            // An attempt may have succeeded without a response.
            let is_promoted = state_of(&cluster.topic_config(name).await?.own).0.is_writable();
            if is_promoted { Ok(()) } else { cluster.promote(name).await.map(drop) }
        });
        promoted.await?;
        Ok(ends)
    }

    /// Creates the topic, or fits the topic of an earlier attempt to a backup that has grown since.
    async fn prepare(&mut self, plan: &Plan<'_>) -> Result<(), CommandError> {
        let Plan { name, topic, .. } = *plan;
        if let Stage::Absent(new, warnings) = &plan.stage {
            match self.retry(async |cluster| cluster.create_topic(new).await).await {
                Err(error) if error.is(ErrorCode::TopicAlreadyExists) => {}
                created => created?,
            }
            self.warn_of(name, warnings);
        }
        let configs = self.retry(async |cluster| cluster.topic_config(name).await).await?;
        let (_, marked) = state_of(&configs.own);
        let continues_store = matches!(plan.stage, Stage::Begun(_)) && is_from_store(&configs.own);
        if unmarked(marked) != unmarked(&plan.source) && !continues_store {
            let why =
                "a client has created the topic meanwhile. Delete it, and run the command again";
            return Err(CommandError::Usage(why.to_owned()));
        }
        let layout = self.retry(async |cluster| cluster.topic_soon(name).await).await?;
        if layout.partitions.len() < topic.partitions.len() {
            self.cluster.create_partitions(name, topic.partitions.len() as i32).await?;
            let why = "the topic has got the backup's new partitions. Run the command again";
            return Err(CommandError::Failed(why.to_owned()));
        }
        let mut changes =
            raised_limits(topic, &configs.effective, &self.options.configs, self.host.wall_clock());
        if marked != plan.source {
            changes.configs.extend(marking(&plan.source));
        }
        if !changes.configs.is_empty() {
            self.retry(async |cluster| {
                cluster.alter_topic_configs(name, &changes.configs, &[]).await
            })
            .await?;
        }
        self.warn_of(name, &changes.warnings);
        Ok(())
    }

    fn warn_of(&self, topic: &str, warnings: &[String]) {
        for warning in warnings {
            self.host.warn(format!("{topic}: {warning}"));
        }
    }

    fn warn_of_missing_records(&self, Plan { name, topic, .. }: &Plan<'_>) {
        self.warn_of("the backup is not complete", &topic.shortfalls(self.options.until));
        for (index, partition) in topic.partitions.iter().enumerate().filter(|it| it.1.missed > 0) {
            self.host.warn(format!(
                "{name}-{index}: the backup lacks {} offsets, which it could not read from the source",
                partition.missed
            ));
        }
        let end = self.options.until.or(topic.ended).unwrap_or(self.manifest.time);
        if let Some(time) = topic.caught_up().filter(|it| end.saturating_sub(*it) > STALE_AFTER_MS)
        {
            let time = utc(Timestamp(time));
            self.host.warn(format!(
                "{name}: the backup is complete up to {time}. Later records may be missing"
            ));
        }
    }

    /// Commits the offsets of groups, but none beyond the restored records.
    async fn groups(
        &mut self,
        plan: &Plan<'_>,
        ends: &BTreeMap<i32, i64>,
    ) -> Result<(), CommandError> {
        for (group, offsets) in &plan.topic.groups {
            let offsets = offsets.iter().filter_map(|(index, it)| {
                let offset = it.offset.min(*ends.get(index)?);
                Some((
                    (plan.name.to_owned(), *index),
                    Committed { offset, metadata: it.metadata.clone() },
                ))
            });
            self.commit(group, &offsets.collect()).await?;
        }
        Ok(())
    }

    pub(super) async fn commit(
        &mut self,
        group: &str,
        offsets: &GroupOffsets,
    ) -> Result<(), CommandError> {
        let committed = self.retry(async |cluster| {
            let coordinator = cluster.coordinator(group).await?;
            cluster.commit_offsets(coordinator, group, offsets).await
        });
        match committed.await {
            Err(error) if error.is(ErrorCode::UnknownMemberId) => Err(has_members(group)),
            committed => Ok(committed?),
        }
    }

    /// Creates and prints them, each DENY first.
    pub(super) async fn create_acls(&mut self, acls: &BTreeSet<Acl>) -> Result<(), CommandError> {
        let mut acls: Vec<Acl> = acls.iter().cloned().collect();
        acls.sort_by_key(|acl| acl.permission);
        for acls in acls.chunks(ACLS_PER_REQUEST) {
            let created = self.retry(async |cluster| cluster.create_acls(acls).await).await;
            let effect = "the ACLs are not restored. Add --no-acls to restore without them";
            created.map_err(|cause| CommandError::caused(effect, cause))?;
            for acl in acls {
                self.host.warn(format!("created the ACL {acl}"));
            }
        }
        Ok(())
    }
}
