//! Members of streams groups, and their topologies.

use crate::harness::{Coordinator, GROUP};
use flowstone_coordinators::{Answer, Failure, Request, StreamsBeat, StreamsHeartbeat};
use flowstone_messages::streams::{
    DescribedStreamsGroup, StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use flowstone_types::Uuid;

/// A coordinator that assigns at once, with these topics and their numbers of partitions.
pub fn with_topics(topics: &[(&str, i32)]) -> Coordinator {
    let mut c = Coordinator::new();
    c.cluster.streams.assignment_interval_ms = 0;
    c.cluster.streams.initial_rebalance_delay_ms = 0;
    for (name, partitions) in topics {
        add_topic(&mut c, name, *partitions);
    }
    c
}

pub fn add_topic(c: &mut Coordinator, name: &str, partitions: i32) {
    c.cluster.add(name, Uuid(c.cluster.version as u128 + 1), partitions);
}

/// Names that begin with `r` are repartition topics, and names that begin with `c` are changelogs.
pub fn subtopology(id: &str, reads: &[&str], writes: &[&str]) -> Subtopology {
    let names = |names: &[&str], first: fn(char) -> bool| -> Vec<String> {
        names.iter().filter(|name| name.starts_with(first)).map(ToString::to_string).collect()
    };
    let internal = |names: Vec<String>| {
        names.into_iter().map(|name| TopicInfo { name, ..TopicInfo::default() }).collect()
    };
    Subtopology {
        subtopology_id: id.into(),
        source_topics: names(reads, |it| it != 'r'),
        repartition_source_topics: internal(names(reads, |it| it == 'r')),
        repartition_sink_topics: names(writes, |it| it == 'r'),
        state_changelog_topics: internal(names(writes, |it| it == 'c')),
        ..Subtopology::default()
    }
}

pub fn beat(member: &str, epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch: epoch,
        ..StreamsGroupHeartbeatRequest::default()
    }
}

/// The first letter of a member is its process.
pub fn joining(member: &str, subtopologies: &[Subtopology]) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 30_000,
        topology: Some(Topology { subtopologies: subtopologies.into(), ..Topology::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some(member[..1].into()),
        ..beat(member, 0)
    }
}

pub fn request(request: StreamsGroupHeartbeatRequest) -> Request {
    let client_id = "c".into();
    let client_host = "/127.0.0.1".into();
    Request::StreamsHeartbeat(StreamsHeartbeat { request, client_id, client_host }.into())
}

pub fn ask(
    c: &mut Coordinator,
    beat: StreamsGroupHeartbeatRequest,
) -> Result<StreamsBeat, Failure> {
    let id = c.ask(request(beat));
    match c.take(id) {
        Some(Answer::StreamsHeartbeat(result)) => result.map(|beat| *beat),
        other => panic!("no answer to a StreamsGroupHeartbeat: {other:?}"),
    }
}

pub fn describe(c: &mut Coordinator) -> DescribedStreamsGroup {
    let id = c.ask(Request::DescribeStreams(vec![GROUP.into()]));
    match c.take(id) {
        Some(Answer::DescribeStreams(mut groups)) => groups.remove(0),
        other => panic!("no answer to a StreamsGroupDescribe: {other:?}"),
    }
}

pub fn statuses(beat: &StreamsBeat) -> Vec<i8> {
    beat.response.status.iter().flatten().map(|status| status.status_code).collect()
}

/// A stream thread that takes and revokes tasks at once, and reports that in its next heartbeat.
#[derive(Clone, Debug)]
pub struct Thread {
    pub id: String,
    pub epoch: i32,
    pub active: Vec<TaskIds>,
    pub standby: Vec<TaskIds>,
}

impl Thread {
    pub fn join(c: &mut Coordinator, join: StreamsGroupHeartbeatRequest) -> Self {
        let id = join.member_id.clone();
        let mut thread = Self { id, epoch: 0, active: Vec::new(), standby: Vec::new() };
        thread.obey(&ask(c, join).expect("joins"));
        thread
    }

    pub fn request(&self) -> StreamsGroupHeartbeatRequest {
        StreamsGroupHeartbeatRequest {
            active_tasks: Some(self.active.clone()),
            standby_tasks: Some(self.standby.clone()),
            warmup_tasks: Some(Vec::new()),
            ..beat(&self.id, self.epoch)
        }
    }

    pub fn beat(&mut self, c: &mut Coordinator) -> StreamsBeat {
        ask(c, self.request()).inspect(|beat| self.obey(beat)).expect("a member")
    }

    fn obey(&mut self, StreamsBeat { response, .. }: &StreamsBeat) {
        self.epoch = response.member_epoch;
        if let (Some(active), Some(standby)) = (&response.active_tasks, &response.standby_tasks) {
            self.active.clone_from(active);
            self.standby.clone_from(standby);
        }
    }
}

/// The tasks as Kafka Streams prints them.
pub fn tasks(list: &[TaskIds]) -> Vec<String> {
    let each = |it: &TaskIds| -> Vec<_> {
        it.partitions.iter().map(|at| format!("{}_{at}", it.subtopology_id)).collect()
    };
    list.iter().flat_map(each).collect()
}

/// All send heartbeats until the group is stable.
pub fn settle(c: &mut Coordinator, threads: &mut [Thread]) {
    for _ in 0..4 {
        for thread in threads.iter_mut() {
            thread.beat(c);
        }
    }
    assert_eq!(describe(c).group_state, "Stable");
}
