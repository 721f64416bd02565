//! Finds the error codes in a response, for the counts by code.

use flowstone_wire::ResponseBody;

/// Calls `count` with each error code in the response. Successes are left out.
pub fn each(response: &ResponseBody, count: impl FnMut(i16)) {
    codes(response).filter(|code| *code != 0).for_each(count);
}

type Codes<'a> = Box<dyn Iterator<Item = i16> + 'a>;

fn one<'a>(code: i16) -> Codes<'a> {
    Box::new(std::iter::once(code))
}

fn of<T>(items: &[T], code: fn(&T) -> i16) -> Codes<'_> {
    Box::new(items.iter().map(code))
}

/// The codes of nested items.
fn within<'a, T, U: 'a>(items: &'a [T], inner: fn(&T) -> &[U], code: fn(&U) -> i16) -> Codes<'a> {
    Box::new(items.iter().flat_map(inner).map(code))
}

fn codes(response: &ResponseBody) -> Codes<'_> {
    use ResponseBody as Body;
    match response {
        Body::Produce(r) => {
            within(&r.responses, |topic| &topic.partition_responses, |p| p.error_code)
        }
        Body::Fetch(r) => Box::new(one(r.error_code).chain(within(
            &r.responses,
            |t| &t.partitions,
            |p| p.error_code,
        ))),
        Body::ListOffsets(r) => within(&r.topics, |topic| &topic.partitions, |p| p.error_code),
        Body::Metadata(r) => Box::new(of(&r.topics, |topic| topic.error_code).chain(within(
            &r.topics,
            |topic| &topic.partitions,
            |p| p.error_code,
        ))),
        Body::OffsetCommit(r) => within(&r.topics, |topic| &topic.partitions, |p| p.error_code),
        Body::OffsetFetch(r) => Box::new(
            one(r.error_code)
                .chain(within(&r.topics, |topic| &topic.partitions, |p| p.error_code))
                .chain(of(&r.groups, |group| group.error_code))
                .chain(r.groups.iter().flat_map(|group| {
                    within(&group.topics, |topic| &topic.partitions, |p| p.error_code)
                })),
        ),
        Body::FindCoordinator(r) => {
            Box::new(one(r.error_code).chain(of(&r.coordinators, |found| found.error_code)))
        }
        Body::JoinGroup(r) => one(r.error_code),
        Body::Heartbeat(r) => one(r.error_code),
        Body::LeaveGroup(r) => {
            Box::new(one(r.error_code).chain(of(&r.members, |member| member.error_code)))
        }
        Body::SyncGroup(r) => one(r.error_code),
        Body::DescribeGroups(r) => of(&r.groups, |group| group.error_code),
        Body::ListGroups(r) => one(r.error_code),
        Body::ApiVersions(r) => one(r.error_code),
        Body::CreateTopics(r) => of(&r.topics, |topic| topic.error_code),
        Body::DeleteTopics(r) => of(&r.responses, |topic| topic.error_code),
        Body::DeleteRecords(r) => within(&r.topics, |topic| &topic.partitions, |p| p.error_code),
        Body::InitProducerId(r) => one(r.error_code),
        Body::OffsetForLeaderEpoch(r) => {
            within(&r.topics, |topic| &topic.partitions, |p| p.error_code)
        }
        Body::DescribeAcls(r) => one(r.error_code),
        Body::CreateAcls(r) => of(&r.results, |acl| acl.error_code),
        Body::DeleteAcls(r) => of(&r.filter_results, |filter| filter.error_code),
        Body::DescribeConfigs(r) => of(&r.results, |resource| resource.error_code),
        Body::AlterConfigs(r) => of(&r.responses, |resource| resource.error_code),
        Body::AlterReplicaLogDirs(r) => within(&r.results, |t| &t.partitions, |p| p.error_code),
        Body::DescribeLogDirs(r) => {
            Box::new(one(r.error_code).chain(of(&r.results, |dir| dir.error_code)))
        }
        Body::CreatePartitions(r) => of(&r.results, |topic| topic.error_code),
        Body::DeleteGroups(r) => of(&r.results, |group| group.error_code),
        Body::IncrementalAlterConfigs(r) => of(&r.responses, |resource| resource.error_code),
        Body::OffsetDelete(r) => Box::new(one(r.error_code).chain(within(
            &r.topics,
            |t| &t.partitions,
            |p| p.error_code,
        ))),
        Body::DescribeQuorum(r) => Box::new(one(r.error_code).chain(within(
            &r.topics,
            |t| &t.partitions,
            |p| p.error_code,
        ))),
        Body::DescribeCluster(r) => one(r.error_code),
        Body::DescribeProducers(r) => {
            within(&r.topics, |topic| &topic.partitions, |p| p.error_code)
        }
        Body::ListConfigResources(r) => one(r.error_code),
        Body::DescribeTopicPartitions(r) => of(&r.topics, |topic| topic.error_code),
        Body::ElectLeaders(r) => Box::new(one(r.error_code).chain(within(
            &r.replica_election_results,
            |t| &t.partition_result,
            |p| p.error_code,
        ))),
        Body::AlterPartitionReassignments(r) => Box::new(one(r.error_code).chain(within(
            &r.responses,
            |t| &t.partitions,
            |p| p.error_code,
        ))),
        Body::ListPartitionReassignments(r) => one(r.error_code),
        Body::UpdateFeatures(r) => one(r.error_code),
        Body::UnregisterBroker(r) => one(r.error_code),
        Body::AddRaftVoter(r) => one(r.error_code),
        Body::RemoveRaftVoter(r) => one(r.error_code),
        Body::SaslHandshake(r) => one(r.error_code),
        Body::CreateDelegationToken(r) => one(r.error_code),
        Body::RenewDelegationToken(r) => one(r.error_code),
        Body::ExpireDelegationToken(r) => one(r.error_code),
        Body::DescribeDelegationToken(r) => one(r.error_code),
        Body::SaslAuthenticate(r) => one(r.error_code),
        Body::DescribeClientQuotas(r) => one(r.error_code),
        Body::AlterClientQuotas(r) => of(&r.entries, |entity| entity.error_code),
        Body::DescribeUserScramCredentials(r) => {
            Box::new(one(r.error_code).chain(of(&r.results, |user| user.error_code)))
        }
        Body::AlterUserScramCredentials(r) => of(&r.results, |user| user.error_code),
    }
}
