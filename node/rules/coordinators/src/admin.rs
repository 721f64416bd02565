//! Answers DescribeGroups, ConsumerGroupDescribe and ListGroups.

use crate::classic::{CONSUMER_PROTOCOL, ClassicGroup, Member, State};
use crate::cluster::Cluster;
use crate::consumer::DescribedConsumerGroup;
use crate::error::{Error, Failure};
use crate::group::{Group, Kind};
use crate::groups::Groups;
use crate::membership::no_consumer_group;
use crate::request::{
    DescribeGroups, DescribedGroup, DescribedMember, ListGroups, ListedGroup, Text,
};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

/// From this version of DescribeGroups on, an unknown group is an error (KIP-1043).
const NOT_FOUND_SINCE: i16 = 6;

impl Groups {
    pub(crate) fn describe(&self, describe: &DescribeGroups) -> Vec<DescribedGroup> {
        let one = |id: &Text| {
            let message = match self.kind(id) {
                Some(Kind::Classic(group)) => return group.describe(),
                Some(Kind::Consumer(_) | Kind::Streams(_) | Kind::Share(_)) => {
                    format!("Group {id} is not a classic group.")
                }
                None => format!("Group {id} not found."),
            };
            let is_error = describe.version >= NOT_FOUND_SINCE;
            DescribedGroup {
                error: is_error.then_some(Error::GroupIdNotFound),
                message: is_error.then_some(message),
                state: State::Dead.name(),
                ..DescribedGroup::failed(id, Error::GroupIdNotFound)
            }
        };
        describe.groups.iter().map(one).collect()
    }

    pub(crate) fn describe_consumers(
        &self,
        ids: &[Text],
        cluster: &dyn Cluster,
    ) -> Vec<Result<DescribedConsumerGroup, Failure>> {
        let one = |id: &Text| match self.kind(id) {
            _ if id.is_empty() => Err(Error::InvalidGroupId.into()),
            Some(Kind::Consumer(group)) => Ok(group.describe(&self.config.consumer, cluster)),
            kind => Err(no_consumer_group(id, kind)),
        };
        ids.iter().map(one).collect()
    }

    pub(crate) fn list(&self, list: &ListGroups) -> Vec<ListedGroup> {
        // Kafka trims the names of states, but not the names of types.
        let of_state = |state: &str| {
            list.states.is_empty()
                || list.states.iter().any(|s| s.trim().eq_ignore_ascii_case(state))
        };
        let of_type = |name: &str| {
            list.types.is_empty() || list.types.iter().any(|t| t.eq_ignore_ascii_case(name))
        };
        let one = |(id, Group { kind, .. }): (&Text, &Group)| ListedGroup {
            group: id.clone(),
            protocol_type: match kind {
                Kind::Classic(group) => group.protocol_type.clone().unwrap_or_default(),
                Kind::Consumer(_) => Text::from(CONSUMER_PROTOCOL),
                Kind::Streams(_) | Kind::Share(_) => Text::from(kind.name()),
            },
            state: kind.state(),
            group_type: kind.name(),
        };
        let all = self.by_id.iter().map(one);
        all.filter(|group| of_type(group.group_type) && of_state(group.state)).collect()
    }
}

impl ClassicGroup {
    fn describe(&self) -> DescribedGroup {
        let stable = matches!(self.state, State::Stable { .. });
        // Only in a stable group do members and protocol certainly belong together.
        let protocol = self.protocol.clone().filter(|_| stable);
        let member = |(id, member): (&Text, &Member)| DescribedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: (protocol.as_deref())
                .and_then(|protocol| member.metadata(protocol))
                .map_or_else(Bytes::new, Bytes::clone),
            assignment: member.assignment.clone(),
        };
        DescribedGroup {
            group: self.id.clone(),
            error: None,
            message: None,
            state: self.state.name(),
            protocol_type: self.protocol_type.clone().unwrap_or_else(|| Text::from("")),
            members: self.roster.iter().map(member).collect(),
            protocol: protocol.clone().unwrap_or_else(|| Text::from("")),
        }
    }
}
