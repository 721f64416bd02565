//! Reads and changes the ACLs of the copies, as `acl_steps.rs` decides.
//!
//! Invariants:
//!
//! - A topic that owns its ACLs gets no ALLOW: a reader of the protected copy must not read the original.
//! - An ACL that a promoted topic has lost is not created there again.
//! - A copy that is no longer written, as after the deletion of its source, still loses readers. It gets no new ones.
//! - The mirror lists an ACL before it creates it, so a revocation arrives also after a crash.
//! - The first ACL of a copy in an open cluster does not refuse the mirror. `principal.rs` finds its principal.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use flowstone_client::mirror::MirrorState;
use flowstone_client::{Acl, Cluster, Error, Network, check};
use flowstone_plan::{Access, Rule};
use flowstone_types::AclOperation;
use flowstone_wire::messages::DeleteAclsRequest;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::string;

use crate::acl_steps::{AclSteps, ClusterAcls, Copying};
use crate::config::Mode;
use crate::copied_acls::CopiedAcls;
use crate::flow::{Flow, STOPPED_FOR};
use crate::groups::following;
use crate::mark::Mark;
use crate::principal::Principal;
use crate::state::Route;
use crate::survey::{Step, Surveyed, TOPICS_AT_ONCE};
use crate::tasks::race;

/// The ACLs of both clusters. A cluster that refuses to show them has its error.
pub(crate) struct BothAcls {
    pub source: Result<ClusterAcls, Error>,
    pub target: Result<ClusterAcls, Error>,
    copied: CopiedAcls,
    /// What the opposite flow has copied into the source.
    copied_to_source: CopiedAcls,
}

impl BothAcls {
    /// The source's and the target's.
    pub fn both(&self) -> Result<(&ClusterAcls, &ClusterAcls), &Error> {
        Ok((self.source.as_ref()?, self.target.as_ref()?))
    }
}

impl Route {
    fn copying(&self) -> Copying<'_> {
        Copying {
            source: &self.source,
            copy: &self.target,
            gets_allows: true,
            only_narrows: false,
            is_protected: self.is_protected,
            revoked: &self.revoked,
            copied: None,
        }
    }
}

impl Surveyed {
    /// Whether the mirror changes the ACLs of the target's topic. An original that still exists keeps its own.
    pub(crate) fn gets_acls(&self) -> bool {
        !self.is_to_original || self.is_unrelated() || self.step == Step::Create
    }

    fn copying(&self) -> Copying<'_> {
        Copying {
            source: &self.source.name,
            copy: &self.name,
            gets_allows: !self.is_to_original,
            only_narrows: false,
            is_protected: self.rule.is_some(),
            revoked: &self.source_mark.revoked,
            copied: None,
        }
    }
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn copy_acls(&self, every: Duration) {
        let (mut source, mut target) = self.clients();
        let mut seen = 0;
        loop {
            race(self.until(|state| state.partitions.len() > seen), self.sleep(every)).await;
            let routes: Vec<_> = self
                .state
                .borrow()
                .partitions
                .values()
                .map(|it| it.borrow().route.clone())
                .collect();
            seen = routes.len();
            let synced = Box::pin(self.sync_acls(&mut source, &mut target, &routes)).await;
            let narrowed = Box::pin(self.narrow_acls(&mut source, &mut target, &routes)).await;
            if let Err(error) = synced.and(narrowed) {
                self.warn(format_args!("ACLs are not copied: {error}"));
                if error.may_pass() {
                    seen = 0;
                    self.sleep(STOPPED_FOR).await;
                }
            }
        }
    }

    /// Creates the ACLs that these copies lack. In `mode = exact`, it also removes the copied ACLs that the source has revoked.
    pub(crate) async fn sync_acls(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        routes: &[Rc<Route>],
    ) -> Result<(), Error> {
        let mut routes: Vec<&Route> =
            routes.iter().filter(|it| !it.is_to_original).map(|it| &**it).collect();
        routes.dedup_by_key(|it| it.target_id);
        let topics = routes.into_iter().map(Route::copying).collect();
        self.perform_acl_steps((source, target), topics, false).await
    }

    /// Brings revocations and DENYs to the mirror topics without a route: their sources are deleted, or are refused.
    async fn narrow_acls(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        routes: &[Rc<Route>],
    ) -> Result<(), Error> {
        if self.config.mode != Mode::Exact {
            return Ok(());
        }
        source.refresh(Some(&[])).await?;
        target.refresh(None).await?;
        let routed: BTreeSet<&String> = routes.iter().map(|it| &it.target).collect();
        let mut names = self.selected_in(target);
        names
            .retain(|it| !routed.contains(it) && self.own_share().has(&self.name_in_source(it), 0));
        let mut copies = Vec::new();
        for names in names.chunks(TOPICS_AT_ONCE) {
            for (name, configs) in target.topic_configs(names).await? {
                let (state, mark) = Mark::of(&configs.unwrap_or_default().own);
                let is_copy = state == MirrorState::Following
                    && mark.stage.is_none()
                    && !(mark.is_original || mark.is_owner_unknown);
                if is_copy && mark.cluster() == source.id.as_deref() {
                    copies.push((self.name_in_source(&name), name));
                }
            }
        }
        let topics = copies.iter().map(|(original, copy)| Copying {
            source: original,
            copy,
            gets_allows: true,
            only_narrows: true,
            is_protected: self.host.rule_for(original, false) != Ok(None),
            revoked: &[],
            copied: None,
        });
        self.perform_acl_steps((source, target), topics.collect(), false).await
    }

    /// Before these topics get their first records: gives them the ACLs with which they refuse whom their sources refuse.
    /// Returns whether the target has taken them.
    pub(crate) async fn deny_readers(&self, topics: &[&Surveyed]) -> Result<bool, Error> {
        if self.config.every.acls.is_none() {
            return Ok(false);
        }
        let (mut source, mut target) = self.clients();
        let topics = topics.iter().filter(|it| it.rule.is_none()).map(|it| it.copying()).collect();
        match Box::pin(self.perform_acl_steps((&mut source, &mut target), topics, true)).await {
            Err(error) if !error.may_pass() => {
                self.warn(format_args!("ACLs are not copied: {error}"));
                Ok(false)
            }
            performed => performed.map(|()| true),
        }
    }

    /// Topics that `are_new` are no mirror topics yet.
    async fn perform_acl_steps(
        &self,
        (source, target): (&mut Cluster<N>, &mut Cluster<N>),
        topics: Vec<Copying<'_>>,
        are_new: bool,
    ) -> Result<(), Error> {
        if topics.is_empty() {
            return Ok(());
        }
        let ours = read(source, None).await?;
        if !ours.has_authorizer {
            return Ok(());
        }
        let is_exact = self.config.mode == Mode::Exact;
        let copied = if is_exact { self.copied_acls(target).await? } else { CopiedAcls::new() };
        let topics = topics.into_iter().map(|it| Copying { copied: copied.get(it.copy), ..it });
        let topics: Vec<_> = topics.filter(|it| it.may_have_steps(&ours)).collect();
        if topics.is_empty() {
            return Ok(());
        }
        let theirs = read(target, None).await?;
        let listed = |name: &str| copied.get(name).cloned().unwrap_or_default();
        let mut all: Vec<_> = topics.iter().map(|it| (it, it.steps(&ours, &theirs))).collect();
        all.retain(|(topic, it)| {
            !it.create.is_empty() || (is_exact && listed(topic.copy) != it.copied)
        });
        if is_exact && !are_new && !all.is_empty() {
            // This process may not have seen a promotion yet.
            let names: Vec<String> = all.iter().map(|it| it.0.copy.to_owned()).collect();
            let names = following(target, names.iter().collect()).await?;
            all.retain(|(topic, _)| names.contains(topic.copy));
        }
        let mut due = Vec::new();
        for (topic, mut steps) in all {
            let may_stay_open = !are_new && !topic.has_literal_acls(&ours);
            if !steps.closes
                || self.keep_access(target, topic.copy, &mut steps, may_stay_open).await?
            {
                due.push((topic.copy, steps));
            }
        }
        let (mut before, mut after) = (CopiedAcls::new(), CopiedAcls::new());
        for (name, steps) in due.iter().filter(|_| is_exact) {
            let [first, last] = steps.lists(&listed(name));
            before.extend(first.map(|it| ((*name).to_owned(), it)));
            after.extend(last.map(|it| ((*name).to_owned(), it)));
        }
        self.store_copied_acls(target, before).await?;
        let mut missing = BTreeSet::new();
        for (name, steps) in &due {
            let acls = steps.create.iter().map(|rule| Acl::on(name, rule.clone()));
            if steps.closes {
                // One request, so that the copy refuses none of its future readers meanwhile. None of them gains a right.
                self.create_at_once(target, &acls.collect::<Vec<_>>()).await?;
            } else {
                missing.extend(acls);
            }
        }
        self.create_acls(target, missing).await?;
        for (name, steps) in due {
            for acl in steps.remove.into_iter().map(|rule| Acl::on(name, rule)) {
                delete(target, &acl).await?;
                self.log(format_args!("removed the ACL {}", shown(&acl)));
            }
        }
        self.store_copied_acls(target, after).await
    }

    /// Adds the mirror's own ALLOW to steps that close a copy. Returns whether they are to be performed: a copy that
    /// `may_stay_open` does so if the mirror would stop itself.
    async fn keep_access(
        &self,
        target: &mut Cluster<N>,
        name: &str,
        steps: &mut AclSteps,
        may_stay_open: bool,
    ) -> Result<bool, Error> {
        let alias = &self.config.target.alias;
        match Box::pin(self.own_principal(target, name)).await? {
            Principal::Unaffected => {}
            Principal::Named(principal) => steps.keep_access(&principal),
            Principal::Unknown if may_stay_open => {
                self.warn(format_args!(
                    "{name} stays open to all in {alias}, although its source is not: its first ACL would refuse the mirror, which cannot find its own principal. Allow that principal All on {name}"
                ));
                return Ok(false);
            }
            Principal::Unknown => self.warn(format_args!(
                "{name} gets its first ACL in {alias}, and the mirror cannot find its own principal there. Allow that principal All on {name}"
            )),
        }
        Ok(true)
    }

    /// A message for each existing copy that is open to all, and that the mirror will close.
    pub async fn copies_to_close(&self, topics: &[Surveyed]) -> Vec<String> {
        let copies: Vec<_> =
            topics.iter().filter(|it| it.step == Step::Copy && !it.is_to_original).collect();
        if self.config.every.acls.is_none() || copies.is_empty() {
            return Vec::new();
        }
        let acls = Box::pin(self.both_acls(None)).await;
        let Some((ours, theirs)) = acls.as_ref().ok().and_then(|it| it.both().ok()) else {
            return Vec::new();
        };
        let closed = copies.into_iter().filter(|it| it.copying().steps(ours, theirs).closes);
        let message = |topic: &Surveyed| {
            format!(
                "{} has no ACL in {}, but its source has. The mirror will give it ACLs for the source's clients and for itself. Its other consumers then need an ACL too",
                topic.name, self.config.target.alias
            )
        };
        closed.map(message).collect()
    }

    /// No ALLOW is in force before each DENY is.
    pub(crate) async fn create_acls(
        &self,
        target: &mut Cluster<N>,
        acls: BTreeSet<Acl>,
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
            self.log(format_args!("created the ACL {}", shown(acl)));
        }
        Ok(())
    }

    /// The ACLs that apply to one topic, or all.
    pub(crate) async fn both_acls(&self, topic: Option<&Surveyed>) -> Result<BothAcls, Error> {
        let (mut source, mut target) = self.clients();
        let unless_passing = |read: Result<ClusterAcls, Error>| match read {
            Err(error) if error.may_pass() => Err(error),
            read => Ok(read),
        };
        let mut acls = BothAcls {
            source: unless_passing(read(&mut source, topic.map(|it| &*it.source.name)).await)?,
            target: unless_passing(read(&mut target, topic.map(|it| &*it.name)).await)?,
            copied: CopiedAcls::new(),
            copied_to_source: CopiedAcls::new(),
        };
        if acls.both().is_ok_and(|(ours, theirs)| ours.has_authorizer && theirs.has_authorizer) {
            acls.copied = Box::pin(self.copied_acls(&mut target)).await?;
            if acls.target.as_ref().is_ok_and(ClusterAcls::has_patterns) {
                acls.copied_to_source = Box::pin(self.stored_acls(&mut source)).await?;
            }
        }
        Ok(acls)
    }

    /// The rules of the target's topic once the mirror has changed them. `None` if they cannot be read.
    pub(crate) fn next_access(&self, topic: &Surveyed, acls: &BothAcls) -> Option<Access> {
        let (ours, theirs) = acls.both().ok()?;
        let is_copied =
            self.config.every.acls.is_some() && ours.has_authorizer && theirs.has_authorizer;
        if !is_copied || !topic.gets_acls() {
            return Some(theirs.access(&topic.name));
        }
        let copying = Copying { copied: acls.copied.get(&topic.name), ..topic.copying() };
        Some(copying.steps(ours, theirs).after)
    }

    /// The ACLs of an original that the mirror gives its copy, and that this copy lacks now that it is promoted.
    pub(crate) fn revoked(&self, topic: &Surveyed, acls: &BothAcls) -> Vec<Rule> {
        let is_compared = self.config.every.opposite_acls && topic.mark_of_copy().is_original;
        let both = acls.both().ok().filter(|(ours, _)| is_compared && ours.has_authorizer);
        let Some((ours, theirs)) = both else { return Vec::new() };
        let opposite = Copying {
            source: &topic.name,
            copy: &topic.source.name,
            revoked: &topic.target_mark.revoked,
            copied: acls.copied_to_source.get(&topic.source.name),
            ..topic.copying()
        };
        let here = Copying { copied: acls.copied.get(&topic.name), ..topic.copying() };
        let mut lost = opposite.lost_allows(theirs, ours);
        lost.retain(|it| !here.is_own(it));
        lost
    }

    /// A sentence for each permission on these topics that only one cluster gives.
    pub(crate) fn other_acls(&self, topics: &[Surveyed], acls: &BothAcls) -> Vec<String> {
        let (source, target) = match acls.both() {
            Ok(both) => both,
            Err(error) => return vec![format!("the ACLs cannot be compared: {error}")],
        };
        let mut lines = Vec::new();
        for topic in topics {
            let (ours, theirs) = (source.access(&topic.source.name), target.access(&topic.name));
            let mut name = |alias: &str, rule: &Rule| {
                lines.push(format!(
                    "only {alias} has the ACL {}",
                    shown(&Acl::on(&topic.name, rule.clone()))
                ));
            };
            if topic.is_to_original {
                self.revoked(topic, acls).iter().for_each(|it| name(&self.config.target.alias, it));
                continue;
            }
            for (cluster, has, lacks) in
                [(&self.config.source, &ours, &theirs), (&self.config.target, &theirs, &ours)]
            {
                let only = has.0.iter().filter(|it| it.allows() && !lacks.includes(it));
                only.for_each(|it| name(&cluster.alias, it));
            }
            let denies = theirs.0.iter().filter(|it| !it.allows() && **it != Rule::placeholder());
            denies
                .filter(|it| !ours.includes(it))
                .for_each(|it| name(&self.config.target.alias, it));
            let is_open =
                source.has_authorizer && source.is_open == Some(true) && ours.0.is_empty();
            if is_open && target.refuses_readers(&topic.name) {
                let alias = &self.config.source.alias;
                lines.push(format!("only {alias} lets everybody read {}", topic.name));
            }
        }
        lines
    }
}

/// The ACLs that apply to one topic, or all.
async fn read(
    cluster: &mut Cluster<impl Network>,
    topic: Option<&str>,
) -> Result<ClusterAcls, Error> {
    let acls = cluster.acls_if_enabled(topic).await?;
    let is_open =
        if acls.is_some() { Box::pin(cluster.is_open_without_acls()).await? } else { None };
    Ok(ClusterAcls::new(acls, is_open))
}

fn shown(acl: &Acl) -> String {
    let operation = AclOperation::from_number(acl.operation)
        .map_or_else(|| acl.operation.to_string(), |it| format!("{it:?}"));
    let permission = if acl.rule().allows() { "ALLOW" } else { "DENY" };
    format!(
        "{permission} {} {operation} on {} from host {}",
        acl.principal, acl.resource_name, acl.host
    )
}

pub(crate) async fn delete(target: &mut Cluster<impl Network>, acl: &Acl) -> Result<(), Error> {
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
    codes.try_for_each(|code| check(|| format!("removal of the ACL {}", shown(acl)), code, None))
}
