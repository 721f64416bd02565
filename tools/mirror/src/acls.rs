//! Reads and changes the ACLs of the copies, as `acl_steps/` decides.
//!
//! Invariants:
//!
//! - No ALLOW flows back against a field rule: a reader of the protected records must not read the clear ones.
//! - A copy that is no longer written, as after the deletion of its source, still loses readers. It gets no new ones.
//! - The mirror lists an ACL before it creates it, so a revocation arrives also after a crash.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::mirror::{MirrorState, is_from_store};
use flowstone_client::{Acl, Cluster, Error, Lineage, Network, check};
use flowstone_config::TopicTiering;
use flowstone_types::AclOperation;
use flowstone_wire::messages::DeleteAclsRequest;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::{ErrorCode, string};

use crate::acl_steps::{AclSteps, ClusterAcls, Copying, Scope};
use crate::config::Mode;
use crate::copied_acls::CopiedAcls;
use crate::flow::{Clients, Flow, RETRY_AFTER, STOPPED_FOR};
use crate::groups::following;
use crate::mark::WITH_ACLS;
use crate::progress::has_progress;
use crate::rights::missing_operation;
use crate::state::{Partition, State};
use crate::survey::{Step, Surveyed};

impl Surveyed {
    /// How the target's topic gets its ACLs. `None` if it keeps all of its own.
    pub(crate) fn copying(&self) -> Option<Copying> {
        let is_new = self.step == Step::Create
            || self.is_unrelated()
            || (self.is_rebuilt && self.mode == Mode::Exact)
            || is_from_store(&self.target_configs.own)
            || self.backup().is_some();
        let is_restored =
            self.is_failed_over() && self.backup().is_some_and(|it| it.contains(WITH_ACLS));
        let scope = match (self.is_against_rule(), is_new) {
            (true, true) => Scope::Narrowing,
            (true, false) => return None,
            (false, true) if is_restored => Scope::Changes,
            (false, false) if self.takes_only_changes() => Scope::Changes,
            (false, _) => Scope::All,
        };
        Some(Copying {
            source: self.source.name.clone(),
            source_id: self.source.id.to_string(),
            copy: self.name.clone(),
            scope,
            is_protected: self.rule.is_some(),
            is_writable: self.mode == Mode::Copy,
            is_first_site: self.is_failed_over(),
            is_restored,
            at_promotion: self.source_mark.promoted_acls.clone().filter(|_| self.is_back),
            promotion: self.source_mark.promotion,
            revoked: self.source_mark.revoked.clone(),
            is_source_tiered: TopicTiering::is_set(&self.source_configs.own),
            is_copy_tiered: TopicTiering::is_set(&self.target_configs.own),
            ..Copying::default()
        })
    }
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn copy_acls(&self, every: Duration) {
        let mut clients = self.clients();
        let mut seen = 0;
        loop {
            let due = self.now().after(every);
            while self.now() < due && settled(&self.state.borrow()) <= seen {
                self.sleep(RETRY_AFTER).await;
            }
            let copied = self.state.borrow().topics.clone();
            seen = settled(&self.state.borrow());
            let mut topics: Vec<_> = copied.values().filter_map(|it| it.copying()).collect();
            for topic in &mut topics {
                let state = self.state.borrow();
                if topic.scope == Scope::All && !state.follows(&topic.source) {
                    topic.scope = Scope::Narrowing;
                    topic.is_locked_out = state.is_locked_out(&topic.source);
                }
            }
            let synced = Box::pin(self.change_acls(&mut clients, topics, true)).await;
            let names = copied.values().map(|it| &it.name).collect();
            let narrowed = Box::pin(self.narrow_acls(&mut clients, &names)).await;
            if let Err(error) = synced.and(narrowed) {
                self.warn(format_args!("ACLs are not copied: {error}"));
                if error.may_pass() {
                    seen = 0;
                    self.sleep(STOPPED_FOR).await;
                }
            }
        }
    }

    /// Brings revocations and DENYs to the copies that are not `copied`: their sources are deleted, or are refused.
    async fn narrow_acls(
        &self,
        clients: &mut Clients<N>,
        copied: &BTreeSet<&String>,
    ) -> Result<(), Error> {
        let is_wanted =
            |it: &String| !copied.contains(it) && self.own_share().has(&self.name_in_source(it), 0);
        let copies = match self.config.mode {
            Mode::Exact => self.marked_copies(clients, is_wanted).await?,
            Mode::Copy => Box::pin(self.listed_copies(&mut clients.1, is_wanted)).await?,
        };
        let topics = copies.into_iter().map(|(copy, source_id)| {
            let source = self.name_in_source(&copy);
            Copying {
                is_protected: self.host.rule_for(&source, false) != Ok(None),
                is_writable: self.config.mode == Mode::Copy,
                // The configs of that source are not read, so it may be tiered.
                is_source_tiered: true,
                scope: Scope::Narrowing,
                source,
                source_id,
                copy,
                ..Copying::default()
            }
        });
        self.change_acls(clients, topics.collect(), true).await
    }

    /// `mode = exact`: the wanted mirror topics of this flow, each with the id of its source's topic.
    async fn marked_copies(
        &self,
        (source, target): &mut Clients<N>,
        is_wanted: impl Fn(&String) -> bool,
    ) -> Result<Vec<(String, String)>, Error> {
        source.refresh(Some(&[])).await?;
        let mut copies = Vec::new();
        for (copy, state, mark) in self.marks_in(target, is_wanted).await? {
            let is_copy = state == MirrorState::Following && mark.stage.is_none();
            // The ACLs that are removed with a promoted topic stay in the cluster to which the clients will return.
            if is_copy && !mark.is_original && mark.cluster() == source.id.as_deref() {
                copies.push((copy, mark.origin.rsplit('/').next().unwrap_or_default().to_owned()));
            }
        }
        Ok(copies)
    }

    /// The same for `mode = copy`, which has no marks. Only a topic with listed ACLs counts: any other may be an original.
    async fn listed_copies(
        &self,
        target: &mut Cluster<N>,
        is_wanted: impl Fn(&String) -> bool,
    ) -> Result<Vec<(String, String)>, Error> {
        target.refresh(None).await?;
        let names = self.selected_in(target).into_iter().filter(is_wanted);
        let ids: Vec<(String, String)> =
            names.map(|name| (target.topics()[&name].id.to_string(), name)).collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let stored = self.copied_acls(target).await?;
        let listed = ids.into_iter().filter_map(|(id, copy)| {
            let source_id = stored.get(&copy)?.source_ids.first()?.clone();
            Some((id, copy, source_id))
        });
        let mut listed: Vec<_> = listed.collect();
        if !listed.is_empty() {
            // The flows of all sources share the list. Only the progress tells which of them has written a topic.
            let progress = self.progress_so_far(target).await?;
            listed.retain(|(id, copy, _)| has_progress(&progress, &self.name_in_source(copy), id));
        }
        Ok(listed.into_iter().map(|(_, copy, source_id)| (copy, source_id)).collect())
    }

    /// Gives these topics their ACLs before the mirror writes to them. A refusal is logged and returned.
    pub(crate) async fn prepare_acls(
        &self,
        clients: &mut Clients<N>,
        topics: &[&Surveyed],
    ) -> Result<Option<Error>, Error> {
        let topics = topics.iter().filter_map(|it| it.copying()).collect();
        match Box::pin(self.change_acls(clients, topics, false)).await {
            Err(error) if !error.may_pass() => {
                self.warn(format_args!("ACLs are not copied: {error}"));
                Ok(Some(error))
            }
            changed => changed.map(|()| None),
        }
    }

    /// With `only_following`, it leaves out the topics whose promotion has begun. This process may not have seen that yet.
    pub(crate) async fn change_acls(
        &self,
        clients: &mut Clients<N>,
        topics: Vec<Copying>,
        only_following: bool,
    ) -> Result<(), Error> {
        let is_exact = self.config.mode == Mode::Exact;
        let mut all = self.acl_steps(clients, topics).await?;
        let target = &mut clients.1;
        all.retain(|(topic, it)| {
            !(it.create.is_empty() && it.remove.is_empty()) || topic.history != it.history
        });
        if is_exact && only_following && !all.is_empty() {
            let names = following(target, all.iter().map(|it| &it.0.copy)).await?;
            all.retain(|(topic, _)| names.contains(&topic.copy));
        }
        let (mut before, mut after) = (CopiedAcls::new(), CopiedAcls::new());
        for (topic, steps) in &mut all {
            if steps.closes && may_write(target, &topic.copy).await? {
                steps.keep_access(&self.target.likely_principals().await?);
            }
            let [first, last] = steps.histories(&topic.history);
            before.extend(first.map(|it| (topic.copy.clone(), it)));
            after.extend(last.map(|it| (topic.copy.clone(), it)));
        }
        self.store_copied_acls(target, before).await?;
        let mut missing = Vec::new();
        for (topic, steps) in &all {
            let acls = steps.create.iter().map(|rule| Acl::on(&topic.copy, rule.clone()));
            if steps.closes {
                // One request, so that the copy refuses none of its future readers meanwhile. None of them gains a right.
                self.create_at_once(target, &acls.collect::<Vec<_>>()).await?;
            } else {
                missing.extend(acls);
            }
        }
        self.create_acls(target, missing).await?;
        for (topic, steps) in all {
            for acl in steps.remove.into_iter().map(|rule| Acl::on(&topic.copy, rule)) {
                delete(target, &acl).await?;
                self.log(format_args!("removed the ACL {acl}"));
            }
        }
        self.store_copied_acls(target, after).await
    }

    /// The steps of those topics that may have any. The target is asked for its ACLs only if there is such a topic.
    pub(crate) async fn acl_steps(
        &self,
        (source, target): &mut Clients<N>,
        mut topics: Vec<Copying>,
    ) -> Result<Vec<(Copying, AclSteps)>, Error> {
        // In the mode `copy`, nothing shows that the clients have returned, so the target's topic may be the one in use.
        topics.retain(|it| self.config.mode == Mode::Exact || it.scope != Scope::Changes);
        if topics.is_empty() || self.config.every.acls.is_none() {
            return Ok(Vec::new());
        }
        let ours = read_acls(source).await?;
        if !ours.has_authorizer {
            return Ok(Vec::new());
        }
        let stored = Box::pin(self.copied_acls(target)).await?;
        if topics.iter().any(Copying::needs_given) {
            Box::pin(self.check_first_site(source, target, &mut topics)).await?;
        }
        let topics = topics.into_iter().map(|it| it.with_history(&stored));
        let mut topics: Vec<_> = topics.filter(|it| it.may_have_steps(&ours)).collect();
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        let theirs = read_acls(target).await?;
        if self.config.mode == Mode::Copy {
            // Another process may have listed and created an ACL meanwhile. It must not count as an operator's.
            let stored = Box::pin(self.copied_acls(target)).await?;
            topics = topics.into_iter().map(|it| it.with_history(&stored)).collect();
        }
        let removes = |it: &Copying| !it.steps(&ours, &theirs).remove.is_empty();
        Box::pin(self.check_lineage(source, &mut topics, removes)).await?;
        let steps: Vec<_> = topics.iter().map(|it| it.steps(&ours, &theirs)).collect();
        for (topic, steps) in topics.iter().zip(&steps) {
            if steps.begins_to_keep(stored.get(&topic.copy)) {
                self.warn(format_args!(
                    "{} keeps its ACLs, because {} has lost its metadata with the ACLs of {}",
                    topic.copy, self.config.source.alias, topic.source
                ));
            }
        }
        Ok(topics.into_iter().zip(steps).collect())
    }

    /// Reads what the opposite flow has given the sources. Gives all ACLs to the topics that return to a first site which was
    /// rebuilt with its old cluster id and its tiered store, but without a backup.
    async fn check_first_site(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topics: &mut [Copying],
    ) -> Result<(), Error> {
        let mut given = self.copied_acls(source).await?;
        let mut lineage = None;
        target.refresh(None).await?;
        for topic in topics.iter_mut().filter(|it| it.needs_given()) {
            topic.given = given.remove(&topic.source).unwrap_or_default();
            if topic.is_restored {
                continue;
            }
            let before = &topic.given.lineage;
            if lineage.is_none() && !target.is_proof_of(before, topic.is_copy_tiered) {
                lineage = Some(target.lineage().await?);
            }
            let has_lost =
                |now: &Lineage| !target.is_proof_of(before, true) && now.has_lost(before);
            if topic.is_copy_tiered
                && (topic.has_lost_given() || lineage.as_ref().is_some_and(has_lost))
            {
                topic.scope = Scope::All;
            }
        }
        Ok(())
    }

    /// Keeps a source that was rebuilt with its old cluster id from taking the ACLs of the copies. It fails only if a copy
    /// would lose an ACL, which `removes` tells, and the source's cluster does not answer.
    async fn check_lineage(
        &self,
        source: &mut Cluster<N>,
        topics: &mut [Copying],
        removes: impl Fn(&Copying) -> bool,
    ) -> Result<(), Error> {
        source.refresh(None).await?;
        let has_proof = |topic: &Copying| {
            let found = source.topics().get(&topic.source);
            found.is_some_and(|it| it.id.to_string() == topic.source_id)
                && source.is_proof_of(&topic.lineage, topic.is_source_tiered)
        };
        let proofs: Vec<bool> = topics.iter().map(has_proof).collect();
        let is_needed = topics.iter().zip(&proofs).any(|(it, has_proof)| !has_proof && removes(it));
        let lineage = match self.share() {
            Some(_) => source.lineage().await,
            // A command must not wait for a lost quorum.
            None if is_needed => self.in_time(source.lineage()).await,
            None => return Ok(()),
        };
        if lineage.is_err() && !is_needed {
            return Ok(());
        }
        let lineage = lineage?;
        for (topic, has_proof) in topics.iter_mut().zip(proofs) {
            topic.see_lineage(&lineage, has_proof);
        }
        Ok(())
    }

    /// No ALLOW is in force before each DENY is.
    pub(crate) async fn create_acls(
        &self,
        target: &mut Cluster<N>,
        acls: Vec<Acl>,
    ) -> Result<(), Error> {
        let (allowing, denying): (Vec<_>, Vec<_>) =
            acls.into_iter().partition(|acl| acl.rule().allows());
        for acls in [denying, allowing].iter().filter(|acls| !acls.is_empty()) {
            self.create_at_once(target, acls).await?;
        }
        Ok(())
    }

    async fn create_at_once(&self, target: &mut Cluster<N>, acls: &[Acl]) -> Result<(), Error> {
        target.create_acls(acls).await?;
        for acl in acls {
            self.log(format_args!("created the ACL {acl}"));
        }
        Ok(())
    }
}

/// Grows when a partition follows its source, or is stopped. A new round of the ACLs is then due.
fn settled(state: &State) -> usize {
    let weight = |it: &Partition| if it.follows() { 2 } else { usize::from(it.problem.is_some()) };
    state.partitions.values().map(|it| weight(&it.borrow())).sum()
}

pub(crate) async fn read_acls(cluster: &mut Cluster<impl Network>) -> Result<ClusterAcls, Error> {
    let acls = cluster.acls_if_enabled(None).await?;
    let is_open =
        if acls.is_some() { Box::pin(cluster.is_open_without_acls()).await? } else { None };
    Ok(ClusterAcls::new(acls, is_open))
}

/// The mirror gives itself no right that it lacks.
async fn may_write(target: &mut Cluster<impl Network>, topic: &str) -> Result<bool, Error> {
    match missing_operation(target, topic, &[AclOperation::Write]).await {
        Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => Ok(false),
        missing => Ok(missing?.is_none()),
    }
}

async fn delete(target: &mut Cluster<impl Network>, acl: &Acl) -> Result<(), Error> {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(acl.resource_type)
        .with_resource_name_filter(Some(string(&acl.resource_name)))
        .with_pattern_type_filter(acl.pattern_type)
        .with_principal_filter(Some(string(&acl.principal)))
        .with_host_filter(Some(string(&acl.host)))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission);
    let response =
        target.call_any(|_| DeleteAclsRequest::default().with_filters(vec![filter])).await?;
    let mut codes = response
        .filter_results
        .iter()
        .flat_map(|it| it.matching_acls.iter().map(|acl| acl.error_code).chain([it.error_code]));
    codes.try_for_each(|code| check(|| format!("removal of the ACL {acl}"), code, None))
}
