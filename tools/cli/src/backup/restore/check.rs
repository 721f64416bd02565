//! What a restore checks before its first change: the topics, the groups, and the authorizer.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use flowstone_client::block_on;
use flowstone_client::mirror::{MirrorState, state_of};
use flowstone_wire::messages::{DescribeAclsRequest, ListGroupsRequest};
use flowstone_wire::{ErrorCode, string};

use super::{GAPS, SOURCE, Target, has_members};
use crate::client::until;
use crate::failure::{Failure, check};

/// In a filter of ACLs, it matches all values.
const ANY: i8 = 1;

impl Target<'_> {
    /// Returns the generations to restore, also those that an earlier attempt has begun or ended.
    pub(super) fn check(&mut self, chosen: Vec<u32>) -> anyhow::Result<Vec<u32>> {
        let (options, manifest) = (self.options, self.manifest);
        self.cluster.refresh(Some(&[]))?;
        let (mut wanted, mut unwritten, mut existing) = (Vec::new(), Vec::new(), Vec::new());
        for generation in chosen {
            let topic = &manifest.topics[&generation];
            let (name, source) = (options.name_of(topic), self.source_of(generation));
            let new = self.new_topic(topic, &source);
            let configs = match block_on(self.cluster.validate_topic(&new)) {
                Ok(()) => new.configs,
                Err(error) if error.is(ErrorCode::TopicAlreadyExists) => self.configs(name)?.own,
                Err(error) => return Err(error.into()),
            };
            let (state, marked) = state_of(&configs);
            if marked.trim_end_matches(GAPS) != source {
                if !state.is_writable() && marked.starts_with(SOURCE) {
                    bail!(Failure::Usage(format!(
                        "{name} exists as an unfinished restore of another backup, generation or --until. Repeat that command, or delete the topic"
                    )));
                }
                existing.push(name);
                continue;
            }
            if marked.ends_with(GAPS) && !options.skip_damaged {
                bail!(Failure::Damaged(format!(
                    "an earlier attempt has skipped objects, so {name} has gaps. Delete it to restore it again, or add --skip-damaged"
                )));
            }
            unwritten.extend((state == MirrorState::Following).then_some(topic));
            wanted.push(generation);
        }
        if !existing.is_empty() {
            let names = existing.join(", ");
            if !options.skip_existing {
                bail!(Failure::Usage(format!(
                    "each of these topics exists: {names}. Delete them first, add --skip-existing, or restore one topic under another name with --as"
                )));
            }
            self.warn(&format!("these topics exist, and stay as they are: {names}"));
        }
        let groups: BTreeSet<&str> =
            unwritten.iter().flat_map(|it| it.groups.keys()).map(String::as_str).collect();
        if !options.no_groups && !groups.is_empty() {
            self.check_groups(&groups)?;
        }
        let own_acls = !options.no_acls && unwritten.iter().any(|it| !it.acls.is_empty());
        if own_acls || (options.all_acls && !manifest.acls.is_empty()) {
            let checked = self.check_authorizer();
            checked.context("the backup has ACLs. Add --no-acls to restore without them")?;
        }
        Ok(wanted)
    }

    /// A coordinator takes the offsets of a group only while the group has no members.
    fn check_groups(&mut self, groups: &BTreeSet<&str>) -> anyhow::Result<()> {
        let listed = until(self.cluster.timeout, || {
            // The metadata has a dead broker until its session has expired.
            self.cluster.refresh(Some(&[]))?;
            let mut listed = Vec::new();
            for broker in self.cluster.brokers.keys().copied().collect::<Vec<_>>() {
                let response = self.cluster.call(broker, |_| ListGroupsRequest::default())?;
                check(|| format!("groups of broker {broker}"), response.error_code, None)?;
                listed.extend(response.groups);
            }
            Ok(listed)
        })?;
        let mut active =
            listed.iter().filter(|it| !matches!(it.group_state.as_str(), "Empty" | "Dead"));
        match active.find(|it| groups.contains(it.group_id.as_str())) {
            Some(group) => Err(has_members(&group.group_id)),
            None => Ok(()),
        }
    }

    /// Asks for the ACLs of no resource. That fails without an authorizer, and without any right on the cluster.
    fn check_authorizer(&mut self) -> Result<(), Failure> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(Some(string(SOURCE)))
            .with_pattern_type_filter(ANY)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.cluster.call_any(|_| request)?;
        check(|| "ACLs".to_owned(), response.error_code, response.error_message.as_deref())
    }
}
