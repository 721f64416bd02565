//! Decides the ACLs of a restored topic. Pure.
//!
//! Invariants:
//!
//! - The topic gets each DENY that covers its original, in the backup or now.
//! - In the backup's own cluster, it gets no permission that the original has lost. A deleted topic without any of its
//!   ACLs gets them again, but the plan shows each as a new right.

use std::collections::BTreeSet;

use flowstone_plan::{Access, Acls, Difference, Resource, Rule, TopicState, differences};
use flowstone_types::{AclPattern, AclResource};

use super::Options;
use crate::{Acl, Manifest, Topic};

/// What the target says about its ACLs.
#[derive(Debug, Default)]
pub struct Authorizer {
    /// All its ACLs.
    pub acls: BTreeSet<Acl>,
    /// Whether everybody may use a topic without ACLs. `None` if it does not tell.
    pub is_open: Option<bool>,
    /// Whether it is the cluster that was backed up.
    pub is_source: bool,
}

/// The ACLs of one restored topic.
#[derive(Debug, Default)]
pub struct RestoredAcls {
    /// Those to create.
    pub new: BTreeSet<Acl>,
    /// Those of the backup that the original has lost.
    pub revoked: Vec<Acl>,
    /// Who may use the original.
    pub original: Access,
    /// Who may use the restored topic.
    pub after: Access,
}

impl Authorizer {
    /// Whether the topic `name`, which is restored from `topic`, may need ACLs in a cluster that `is_source`, or in another.
    pub fn is_needed(manifest: &Manifest, (topic, name): (&Topic, &str), is_source: bool) -> bool {
        let all = manifest.acls.iter().chain(topic.last_patterns.iter().flatten());
        let mut lacking: Vec<&Acl> = all.filter(|it| it.applies_to(&topic.name)).collect();
        // The backup's own cluster has its patterns. The plan asks if it hides those of another name.
        if is_source {
            let covers = |acl: &Acl| acl.applies_to(name) && manifest.acls.contains(acl);
            lacking.retain(|it| !it.rule().allows() && !covers(it));
        }
        let denies = lacking.iter().any(|it| !it.rule().allows());
        !topic.acls.is_empty()
            || denies
            || Access::of(lacking, &topic.name).in_cluster(true).refuses_readers()
    }

    /// The ACLs of the topic `name`, which is restored from `topic`. `has_original` says whether the cluster has another
    /// topic with the original's name.
    pub fn restored(
        &self,
        (manifest, options): (&Manifest, &Options),
        (topic, name): (&Topic, &str),
        has_original: bool,
    ) -> RestoredAcls {
        let patterns = topic.patterns(&manifest.acls).chain(topic.last_patterns.iter().flatten());
        let backed_up = Access::of(patterns.chain(&topic.acls), &topic.name);
        let present = Access::of(self.acls.iter().filter(|_| self.is_source), &topic.name);
        // If a deleted topic has none of its ACLs, they may have been revoked, or only removed with the topic.
        let is_current = self.is_source && (has_original || !topic.acls.is_disjoint(&self.acls));
        let (allows, denies): (Vec<_>, Vec<_>) = backed_up.0.into_iter().partition(Rule::allows);
        let mut original = present.clone();
        original.0.extend(allows.into_iter().filter(|_| !is_current));
        // In its own cluster, the present ACLs count. But a name that is open to all says nothing about a deleted topic.
        let is_open_name = present.0.is_empty() && self.is_open == Some(true);
        let compared = if is_open_name { original.clone() } else { present };
        original.0.extend(denies);
        let mut restored = RestoredAcls::default();
        if !options.no_acls {
            for acl in &topic.acls {
                if options.all_acls || original.includes(&acl.rule()) {
                    restored.new.insert(Acl::on(name, acl.rule()));
                } else {
                    restored.revoked.push(acl.clone());
                }
            }
            let later: Vec<&Acl> =
                manifest.acls.iter().filter(|it| options.all_acls && it.applies_to(name)).collect();
            let copy = Access::of(
                self.acls.iter().chain(&restored.new).chain(later.iter().copied()),
                name,
            );
            let limits = original.for_copy(&copy, self.is_open.unwrap_or(true));
            restored.new.extend(limits.into_iter().map(|rule| Acl::on(name, rule)));
            // `--all-acls` comes last, but these cannot wait. A pattern brings the DENYs of the other topics that it matches.
            let is_limit = |acl: &&Acl| {
                acl.resource_type == AclResource::Topic.number()
                    && later.iter().any(|it| it.applies_to(&acl.resource_name))
                    && !acl.rule().allows()
            };
            restored.new.extend(manifest.acls.iter().filter(is_limit).cloned());
            restored.new.extend(later.into_iter().cloned());
            restored.new.retain(|acl| !self.acls.contains(acl));
        }
        let later = manifest.acls.iter().filter(|_| options.all_acls);
        let after = Access::of(self.acls.iter().chain(&restored.new).chain(later), name);
        // Without evidence, the restored topic may be open to all, and its original may not.
        let may_be_open = self.is_open.unwrap_or(!original.0.is_empty());
        restored.after = after.in_cluster(may_be_open);
        let compared = if self.is_source { compared } else { original };
        restored.original = compared.in_cluster(self.is_open == Some(true));
        if self.is_source && is_open_name && !is_current {
            // The cluster no longer has these ALLOWs, so each may have been revoked.
            let is_created = |rule: &Rule| restored.new.contains(&Acl::on(name, rule.clone()));
            restored.original.0.retain(|rule| !(rule.allows() && is_created(rule)));
        }
        restored
    }

    /// The rows for `--all-acls`: those of the `existing` topics, and those of each ACL that is for none of them and for no
    /// `restored` topic. Another cluster has principals of its own, so only the backup's cluster asks.
    pub fn all_acls(
        &self,
        manifest: &Manifest,
        existing: &BTreeSet<&str>,
        restored: &BTreeSet<&str>,
    ) -> Vec<Difference> {
        let all = &self.acls | &manifest.acls;
        let is_open = self.is_open == Some(true);
        let mut rows = Vec::new();
        for name in existing.difference(restored) {
            let [before, after] = [&self.acls, &all].map(|acls| TopicState {
                access: Access::of(acls, name).in_cluster(is_open),
                ..TopicState::default()
            });
            rows.extend(differences(name, &before, &after));
        }
        let has_no_topic = |it: &Resource| {
            it.resource_type != AclResource::Topic.number()
                || it.pattern_type != AclPattern::Literal.number()
                || !(existing.contains(&*it.name) || restored.contains(&*it.name))
        };
        let [before, after]: [Acls; 2] = [&self.acls, &all]
            .map(|acls| acls.iter().map(|it| (it.resource(), it.rule())).collect());
        rows.extend(before.differences(&after, is_open, has_no_topic));
        for row in &mut rows {
            row.needs_consent &= self.is_source;
        }
        rows
    }
}
