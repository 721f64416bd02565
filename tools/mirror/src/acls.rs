//! Reads and changes the ACLs of the copies, as `acl_steps.rs` decides.
//!
//! Invariants:
//!
//! - No ALLOW flows back against a field rule: a reader of the protected records must not read the clear ones.
//! - A copy that is no longer written, as after the deletion of its source, still loses readers. It gets no new ones.
//! - The mirror lists an ACL before it creates it, so a revocation arrives also after a crash.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::mirror::MirrorState;
use flowstone_client::{Acl, Cluster, Error, Network, check};
use flowstone_types::AclOperation;
use flowstone_wire::messages::DeleteAclsRequest;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::{ErrorCode, string};

use crate::acl_steps::{AclSteps, ClusterAcls, Copying, Scope};
use crate::config::Mode;
use crate::copied_acls::CopiedAcls;
use crate::flow::{Clients, Flow, RETRY_AFTER, STOPPED_FOR};
use crate::groups::following;
use crate::rights::missing_operation;
use crate::state::{Partition, State};
use crate::survey::{Step, Surveyed};

impl Surveyed {
    /// How the target's topic gets its ACLs. `None` if it keeps all of its own.
    pub(crate) fn copying(&self) -> Option<Copying> {
        let is_new = self.step == Step::Create || self.is_unrelated();
        let scope = match (self.is_against_rule(), is_new) {
            (true, true) => Scope::Narrowing,
            (true, false) => return None,
            (false, false) if self.takes_only_changes() => Scope::Changes,
            (false, _) => Scope::All,
        };
        Some(Copying {
            source: self.source.name.clone(),
            source_id: self.source.id.to_string(),
            copy: self.name.clone(),
            scope,
            is_protected: self.rule.is_some(),
            at_promotion: self.source_mark.promoted_acls.clone().filter(|_| self.is_back),
            promotion: self.source_mark.promotion,
            revoked: self.source_mark.revoked.clone(),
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
                if topic.scope == Scope::All && !self.state.borrow().follows(&topic.source) {
                    topic.scope = Scope::Narrowing;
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

    /// Brings revocations and DENYs to the mirror topics that are not `copied`: their sources are deleted, or are refused.
    async fn narrow_acls(
        &self,
        clients: &mut Clients<N>,
        copied: &BTreeSet<&String>,
    ) -> Result<(), Error> {
        if self.config.mode != Mode::Exact {
            return Ok(());
        }
        let (source, target) = &mut *clients;
        source.refresh(Some(&[])).await?;
        let is_own =
            |it: &String| !copied.contains(it) && self.own_share().has(&self.name_in_source(it), 0);
        let mut topics = Vec::new();
        for (copy, state, mark) in self.marks_in(target, is_own).await? {
            let is_copy = state == MirrorState::Following && mark.stage.is_none();
            // The ACLs that are removed with a promoted topic stay in the cluster to which the clients will return.
            if is_copy && !mark.is_original && mark.cluster() == source.id.as_deref() {
                let source = self.name_in_source(&copy);
                let scope = Scope::Narrowing;
                let is_protected = self.host.rule_for(&source, false) != Ok(None);
                let source_id = mark.origin.rsplit('/').next().unwrap_or_default().to_owned();
                let copying = Copying::default();
                topics.push(Copying { source, source_id, copy, scope, is_protected, ..copying });
            }
        }
        self.change_acls(clients, topics, true).await
    }

    /// Gives these topics their ACLs before the mirror writes to them. A refusal is only a warning.
    pub(crate) async fn prepare_acls(
        &self,
        clients: &mut Clients<N>,
        topics: &[&Surveyed],
    ) -> Result<(), Error> {
        let topics = topics.iter().filter_map(|it| it.copying()).collect();
        match Box::pin(self.change_acls(clients, topics, false)).await {
            Err(error) if !error.may_pass() => {
                self.warn(format_args!("ACLs are not copied: {error}"));
                Ok(())
            }
            changed => changed,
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
            !(it.create.is_empty() && it.remove.is_empty())
                || (is_exact && topic.copied != it.copied)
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
            let [first, last] = steps.lists(&topic.copied).map(|it| it.filter(|_| is_exact));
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
        let mut stored = CopiedAcls::new();
        if self.config.mode == Mode::Exact {
            stored = Box::pin(self.copied_acls(target)).await?;
        }
        let is_unrecorded = |it: &Copying| it.scope == Scope::Changes && it.at_promotion.is_none();
        if topics.iter().any(is_unrecorded) {
            let mut given = Box::pin(self.copied_acls(source)).await?;
            for topic in topics.iter_mut().filter(|it| is_unrecorded(it)) {
                topic.given = given.remove(&topic.source).unwrap_or_default();
            }
        }
        let topics = topics.into_iter().map(|it| it.with_list(&stored));
        let mut topics: Vec<_> = topics.filter(|it| it.may_have_steps(&ours)).collect();
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        // A command has just surveyed its sources, and must not wait for a lost quorum.
        if self.config.mode == Mode::Exact && self.share.get().is_some() {
            Box::pin(self.check_lineage(source, &mut topics)).await?;
        }
        let theirs = read_acls(target).await?;
        let steps: Vec<_> = topics.iter().map(|it| it.steps(&ours, &theirs)).collect();
        Ok(topics.into_iter().zip(steps).collect())
    }

    /// Keeps a source that starts empty with its old cluster id from taking the readers of the copies.
    async fn check_lineage(
        &self,
        source: &mut Cluster<N>,
        topics: &mut [Copying],
    ) -> Result<(), Error> {
        source.refresh(None).await?;
        let lineage = source.lineage().await;
        for topic in topics {
            let found = source.topics().get(&topic.source);
            let has_source = found.is_some_and(|it| it.id.to_string() == topic.source_id);
            if has_source && lineage.is_err() {
                continue;
            }
            if topic.see_lineage(lineage.as_ref().map_err(Error::clone)?, has_source) {
                self.log(format_args!(
                    "warning: {} keeps its ACLs, because {} has lost its metadata with the topic {}",
                    topic.copy, self.config.source.alias, topic.source
                ));
            }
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
