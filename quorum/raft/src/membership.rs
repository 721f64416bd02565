//! AddRaftVoter, RemoveRaftVoter, UpdateRaftVoter, automatic joining, and the upgrade from `kraft.version` 0
//! (KIP-853).
//!
//! Invariants:
//!
//! - There is one change at a time, and it changes one voter.
//! - A change needs a known high watermark in this epoch, and the previous set of voters must be committed.
//!   Otherwise two majorities might have no common member.
//! - A new voter must support the current versions, and must be caught up.
//! - The last voter cannot be removed.

use crate::code::Code;
use crate::control::{
    ControlRecord, KraftVersion, KraftVersionRange, KraftVoter, KraftVoters, VoterEndpoint,
};
use crate::io::{Destination, Effect, Request, Response, Token};
use crate::leader::{Change, ChangeKind};
use crate::links::{Asked, Peer};
use crate::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    UpdateRaftVoterRequest, UpdateRaftVoterResponse, UpdatedLeader,
};
use crate::raft::Raft;
use crate::settings::Role;
use crate::state::{Address, Follower, State};
use crate::voters::{ReplicaKey, endpoint, is_same, key};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_schema::StrBytes;
use flowstone_types::{Instant, NodeId, Now, Offset};

/// Maximum time for the commit of an AddRaftVoter, whatever timeout it has.
const ADD_TIMEOUT_MAX: Duration = Duration::from_mins(1);

/// Why a change of voters is refused.
type Refusal = (Code, &'static str);

impl Raft {
    /// The checks before every change of voters.
    fn check_change(&self, cluster: Option<&str>) -> Result<Offset, Refusal> {
        if !self.is_our_cluster(cluster) {
            return Err((Code::InconsistentClusterId, "the request has another cluster id"));
        }
        let State::Leader(leader) = &self.state else {
            return Err((Code::NotLeaderOrFollower, "this node is not the quorum leader"));
        };
        if leader.change.is_some() {
            return Err((Code::RequestTimedOut, "another voter change is in progress"));
        }
        let unknown =
            (Code::RequestTimedOut, "the leader has not committed anything in its epoch yet");
        leader.high_watermark.ok_or(unknown)
    }

    /// The checks before a change that is written to the log.
    fn check_logged_change(&self, high_watermark: Offset) -> Result<(), Refusal> {
        if self.quorum().kraft_version < 1 {
            return Err((Code::UnsupportedVersion, "voter changes need kraft.version 1"));
        }
        if self.quorums.last_offset().is_some_and(|told| told >= high_watermark) {
            return Err((Code::RequestTimedOut, "the previous voter change is not committed yet"));
        }
        Ok(())
    }

    pub(crate) fn on_add_voter(&mut self, now: Now, token: Token, request: AddRaftVoterRequest) {
        match self.check_add(&request) {
            Err((error, why)) => self.respond(token, add_response(error, why)),
            Ok(address) => {
                let id = NodeId(request.voter_id);
                let asked = Duration::from_millis(request.timeout_ms.max(0) as u64);
                let deadline = now.clock.after(asked.min(ADD_TIMEOUT_MAX));
                let change = Change::Asking { token, request, deadline };
                let State::Leader(leader) = &mut self.state else { panic!("checked above") };
                leader.change = Some(change);
                let Address { host, port } = address;
                let to = Destination::Node { id, host, port };
                self.send(now, Peer::Node(id), to, Asked::Versions, Request::ApiVersions);
            }
        }
    }

    fn check_add(&self, request: &AddRaftVoterRequest) -> Result<Address, Refusal> {
        let high_watermark = self.check_change(request.cluster_id.as_deref())?;
        self.check_logged_change(high_watermark)?;
        let id = NodeId(request.voter_id);
        if id.0 < 0 || request.voter_directory_id.is_zero() {
            return Err((Code::InvalidRequest, "a voter needs a node id and a directory id"));
        }
        if self.quorum().with_id(id).is_some() {
            return Err((Code::DuplicateVoter, "a voter has this node id already"));
        }
        let missing =
            (Code::InvalidRequest, "the voter's listeners do not include the controller listener");
        let listeners = endpoints_of(request);
        let at = endpoint(&listeners, &self.settings.listener).ok_or(missing)?;
        if !self.links.is_ready(Peer::Node(id)) {
            return Err((Code::RequestTimedOut, "the new voter is not ready for a request"));
        }
        Ok(Address { host: at.host.clone(), port: at.port })
    }

    /// The new voter has not answered which versions it supports.
    pub(crate) fn new_voter_failed(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        let asking = leader.change.take_if(|change| matches!(change, Change::Asking { .. }));
        if let Some(change) = asking {
            self.answer_change(&change, Code::RequestTimedOut, "the new voter did not answer");
        }
    }

    /// The new voter has answered. It becomes a voter if it supports the current versions.
    pub(crate) fn new_voter_supports(
        &mut self,
        now: Now,
        voter: NodeId,
        error: Code,
        range: Option<(i16, i16)>,
    ) {
        if error != Code::None {
            return self.new_voter_failed();
        }
        let level = self.quorum().kraft_version;
        let State::Leader(leader) = &mut self.state else { return };
        let Some(Change::Asking { token, request, deadline }) =
            leader.change.take_if(|change| matches!(change, Change::Asking { request, .. } if request.voter_id == voter.0))
        else {
            return;
        };
        let new = ReplicaKey { id: voter, directory: request.voter_directory_id };
        let (least, most) = range.unwrap_or((0, 0));
        if !(least..=most).contains(&level) {
            let why = "the new voter does not support the current kraft.version";
            return self.respond(token, add_response(Code::InvalidRequest, why));
        }
        if !leader.is_caught_up(new, now) {
            let why = "the new voter has not caught up with the metadata log yet";
            return self.respond(token, add_response(Code::RequestTimedOut, why));
        }
        let mut voters = self.quorum().voters.clone();
        voters.voters.push(KraftVoter {
            voter_id: new.id.0,
            voter_directory_id: new.directory,
            endpoints: endpoints_of(&request),
            kraft_version_feature: KraftVersionRange {
                min_supported_version: least,
                max_supported_version: most,
                ..KraftVersionRange::default()
            },
            ..KraftVoter::default()
        });
        let commits = request.ack_when_committed;
        if !commits {
            self.respond(token, add_response(Code::None, ""));
        }
        let answer = commits.then_some((token, ChangeKind::Add, deadline));
        self.change_voters(now, voters, answer);
    }

    pub(crate) fn on_remove_voter(
        &mut self,
        now: Now,
        token: Token,
        request: &RemoveRaftVoterRequest,
    ) {
        let gone =
            ReplicaKey { id: NodeId(request.voter_id), directory: request.voter_directory_id };
        let checked = self.check_change(request.cluster_id.as_deref()).and_then(|high_watermark| {
            self.check_logged_change(high_watermark)?;
            if !self.quorum().keys().any(|voter| voter == gone) {
                return Err((Code::VoterNotFound, "there is no such voter"));
            }
            if self.quorum().len() == 1 {
                return Err((Code::InvalidRequest, "the last voter cannot be removed"));
            }
            Ok(())
        });
        if let Err((error, why)) = checked {
            return self.respond(token, remove_response(error, why));
        }
        let mut voters = self.quorum().voters.clone();
        voters.voters.retain(|voter| key(voter) != gone);
        let deadline = now.clock.after(self.settings.timers.request_timeout);
        self.change_voters(now, voters, Some((token, ChangeKind::Remove, deadline)));
    }

    pub(crate) fn on_update_voter(
        &mut self,
        now: Now,
        token: Token,
        listener: &str,
        request: &UpdateRaftVoterRequest,
    ) {
        let error = match self.check_update(request) {
            Err((error, _)) => error,
            Ok(updated) => {
                let replica = key(&updated);
                self.update_voter(now, updated);
                // The voter does not fetch while it waits for the answer, but it follows this leader.
                self.note_follows(now, replica);
                Code::None
            }
        };
        let response = self.update_response(listener, error);
        self.respond(token, response);
    }

    /// Stores the new data of a voter. Its request is answered before that is committed: a voter has one request
    /// in flight, and the commit may need its next fetch.
    fn update_voter(&mut self, now: Now, updated: KraftVoter) {
        let quorum = self.quorum();
        if quorum.kraft_version < 1 {
            let State::Leader(leader) = &mut self.state else { panic!("its request was checked") };
            leader.told.insert(NodeId(updated.voter_id), updated);
        } else if !quorum.voter(key(&updated)).is_some_and(|known| is_same(known, &updated)) {
            let mut voters = quorum.voters.clone();
            for voter in &mut voters.voters {
                if voter.voter_id == updated.voter_id {
                    *voter = updated.clone();
                }
            }
            self.change_voters(now, voters, None);
        }
    }

    fn check_update(&self, request: &UpdateRaftVoterRequest) -> Result<KraftVoter, Refusal> {
        if self.is_our_cluster(request.cluster_id.as_deref()) {
            self.check_leads(request.current_leader_epoch).map_err(|error| (error, ""))?;
        }
        // Without a directory id, a replaced disk would have the vote of this one (KIP-853).
        if request.voter_id < 0 || request.voter_directory_id.is_zero() {
            return Err((Code::InvalidRequest, ""));
        }
        let high_watermark = self.check_change(request.cluster_id.as_deref())?;
        let quorum = self.quorum();
        let replica =
            ReplicaKey { id: NodeId(request.voter_id), directory: request.voter_directory_id };
        if quorum.kraft_version >= 1 {
            self.check_logged_change(high_watermark)?;
        }
        if !quorum.has(replica) {
            return Err((Code::VoterNotFound, ""));
        }
        let range = &request.kraft_version_feature;
        let supported = range.min_supported_version..=range.max_supported_version;
        let reachable = endpoint(&request.listeners, &self.settings.listener).is_some();
        if !supported.contains(&quorum.kraft_version) || !reachable {
            return Err((Code::InvalidRequest, ""));
        }
        Ok(KraftVoter {
            voter_id: replica.id.0,
            voter_directory_id: replica.directory,
            endpoints: request.listeners.clone(),
            kraft_version_feature: range.clone(),
            ..KraftVoter::default()
        })
    }

    /// Writes new voters to the log. The client that asked for them is answered once they are committed.
    fn change_voters(
        &mut self,
        now: Now,
        voters: KraftVoters,
        answer: Option<(Token, ChangeKind, Instant)>,
    ) {
        let end = self.append_control(now, &[ControlRecord::KraftVoters(voters)]);
        let resign_at = self.resign_deadline(now);
        let State::Leader(leader) = &mut self.state else { panic!("only a leader appends") };
        leader.change =
            answer.map(|(token, kind, deadline)| Change::Appended { token, kind, end, deadline });
        // A new set of voters has other majorities. They get time to fetch.
        leader.fetched.clear();
        leader.resign_at = resign_at;
        // A smaller quorum may already have flushed more.
        self.advance_high_watermark(now);
    }

    /// Answers the client of a change that is committed.
    pub(crate) fn change_committed(&mut self, high_watermark: Offset) {
        let State::Leader(leader) = &mut self.state else { return };
        let done = leader.change.take_if(
            |change| matches!(change, Change::Appended { end, .. } if *end <= high_watermark),
        );
        if let Some(change) = done {
            self.answer_change(&change, Code::None, "");
        }
    }

    /// Answers the client of a change that has timed out. The record stays in the log, and may still be
    /// committed.
    pub(crate) fn change_overdue(&mut self, now: Now) {
        let State::Leader(leader) = &mut self.state else { return };
        if let Some(change) = leader.change.take_if(|change| change.deadline() <= now.clock) {
            self.answer_change(
                &change,
                Code::RequestTimedOut,
                "the new voters are not committed yet",
            );
        }
    }

    pub(crate) fn answer_change(&mut self, change: &Change, error: Code, why: &str) {
        let (token, response) = match change {
            Change::Asking { token, .. }
            | Change::Appended { token, kind: ChangeKind::Add, .. } => {
                (*token, add_response(error, why))
            }
            Change::Appended { token, kind: ChangeKind::Remove, .. } => {
                (*token, remove_response(error, why))
            }
        };
        self.respond(token, response);
    }

    fn update_response(&self, listener: &str, error: Code) -> Response {
        let told = self.told(listener);
        let VoterEndpoint { host, port, .. } = told.endpoint.unwrap_or_default();
        let current_leader = UpdatedLeader {
            leader_id: told.id,
            leader_epoch: told.epoch,
            host,
            port: port.into(),
            ..UpdatedLeader::default()
        };
        Response::UpdateRaftVoter(UpdateRaftVoterResponse {
            error_code: error.number(),
            current_leader,
            ..UpdateRaftVoterResponse::default()
        })
    }

    /// Upgrades the quorum from `kraft.version` 0 to 1. From then on, the log has the voters. Every voter must
    /// have sent its data to this leader by UpdateRaftVoter. Returns the log end offset after the upgrade,
    /// which is complete once [`Effect::Committed`] reaches it. Returns `None` if the level is 1 already, or
    /// for `validate_only`.
    pub fn upgrade_kraft_version(
        &mut self,
        now: Now,
        validate_only: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Option<Offset>, UpgradeError> {
        let State::Leader(leader) = &self.state else { return Err(UpgradeError::NotLeader) };
        if leader.high_watermark.is_none() {
            return Err(UpgradeError::NotReady);
        }
        if self.quorum().kraft_version >= 1 {
            return Ok(None);
        }
        let mut voters = KraftVoters::default();
        for voter in self.quorum().keys() {
            let told = leader.told.get(&voter.id).filter(|told| !told.voter_directory_id.is_zero());
            let told = told.ok_or(UpgradeError::Unknown(voter.id))?;
            if told.kraft_version_feature.max_supported_version < 1 {
                return Err(UpgradeError::Unsupported(voter.id));
            }
            voters.voters.push(told.clone());
        }
        if validate_only {
            return Ok(None);
        }
        let version = KraftVersion { kraft_version: 1, ..KraftVersion::default() };
        let records = [ControlRecord::KraftVersion(version), ControlRecord::KraftVoters(voters)];
        let end = self.append_control(now, &records);
        self.handle(now, crate::io::Input::Tick, effects);
        Ok(Some(end))
    }

    /// Whether this replica must send the leader an update about itself.
    fn has_to_tell(&self, state: &Follower) -> bool {
        let quorum = self.quorum();
        if self.is_voter() {
            let known = quorum.voter(self.me);
            return if quorum.kraft_version < 1 {
                !state.is_known
            } else {
                !known.is_some_and(|known| is_same(known, &self.myself))
            };
        }
        let joins = self.settings.auto_join && self.settings.role == Role::Controller;
        joins && quorum.kraft_version >= 1 && state.has_fetched
    }

    /// When it does so next.
    pub(crate) fn update_deadline(&self, state: &Follower) -> Option<Instant> {
        let ready = self.links.is_ready(Peer::Node(state.leader));
        (ready && !self.is_stopping && self.has_to_tell(state)).then_some(state.update_deadline)
    }

    /// Notifies the leader, once in each `fetch.timeout`, that this voter has new endpoints or versions, or
    /// that this controller wants to become a voter. Returns whether it sent something.
    pub(crate) fn tell_leader(&mut self, now: Now) -> bool {
        let State::Follower(state) = &self.state else { return false };
        if state.update_deadline > now.clock || !self.has_to_tell(state) {
            return false;
        }
        let leader = state.leader;
        let address = state.address.clone();
        let cluster_id = Some(self.settings.cluster_id.clone());
        let voter_id = self.me.id.0;
        let voter_directory_id = self.me.directory;
        let listeners = self.myself.endpoints.clone();
        let (asked, request) = if self.is_voter() {
            let request = UpdateRaftVoterRequest {
                cluster_id,
                current_leader_epoch: self.epoch.0,
                voter_id,
                voter_directory_id,
                listeners,
                kraft_version_feature: self.myself.kraft_version_feature.clone(),
                ..UpdateRaftVoterRequest::default()
            };
            (Asked::Update, Request::UpdateRaftVoter(request))
        } else if let Some(old) = self.quorum().with_id(self.me.id) {
            // The old voter is this node before its disk was replaced. It must be removed first.
            let request = RemoveRaftVoterRequest::default()
                .with_cluster_id(cluster_id.map(Into::into))
                .with_voter_id(voter_id)
                .with_voter_directory_id(old.voter_directory_id);
            (Asked::Join, Request::RemoveRaftVoter(request))
        } else {
            let timeout = self.settings.timers.request_timeout;
            let request = AddRaftVoterRequest::default()
                .with_cluster_id(cluster_id.map(Into::into))
                .with_timeout_ms(timeout.as_millis() as i32)
                .with_voter_id(voter_id)
                .with_voter_directory_id(voter_directory_id)
                .with_listeners(listeners.into_iter().map(Into::into).collect())
                // The new voter must fetch before the change can be committed. If it waited for the commit, it
                // would wait for itself.
                .with_ack_when_committed(false);
            (Asked::Join, Request::AddRaftVoter(request))
        };
        let next = now.clock.after(self.settings.timers.fetch_timeout);
        if let State::Follower(state) = &mut self.state {
            state.update_deadline = next;
        }
        self.ask(now, leader, &address, asked, request);
        true
    }

    /// The leader has the data of this voter, or cannot store it. Either way it works.
    pub(crate) fn told_leader(&mut self, now: Now) {
        let deadline = now.clock.after(self.settings.timers.fetch_timeout);
        if let State::Follower(state) = &mut self.state {
            state.is_known = true;
            state.fetch_deadline = deadline;
        }
    }

    /// Handles the response to UpdateRaftVoter. Returns whether it was useful.
    pub(crate) fn updated(&mut self, now: Now, response: &UpdateRaftVoterResponse) -> bool {
        let UpdatedLeader { leader_id, leader_epoch, host, port, .. } = &response.current_leader;
        let port = u16::try_from(*port).ok().filter(|port| *port > 0);
        let address = port.map(|port| Address { host: host.clone(), port });
        if !self.told_by_response(now, *leader_id, *leader_epoch, address) {
            return false;
        }
        // An older leader that does not support the request does not need the data.
        let done = matches!(Code::of(response.error_code), Code::None | Code::UnsupportedVersion);
        if done {
            self.told_leader(now);
        }
        done
    }
}

fn endpoints_of(request: &AddRaftVoterRequest) -> Vec<VoterEndpoint> {
    request.listeners.iter().map(Into::into).collect()
}

fn message(error: Code, why: &str) -> Option<StrBytes> {
    (error != Code::None).then(|| why.to_string().into())
}

fn add_response(error: Code, why: &str) -> Response {
    Response::AddRaftVoter(
        AddRaftVoterResponse::default()
            .with_error_code(error.number())
            .with_error_message(message(error, why)),
    )
}

fn remove_response(error: Code, why: &str) -> Response {
    Response::RemoveRaftVoter(
        RemoveRaftVoterResponse::default()
            .with_error_code(error.number())
            .with_error_message(message(error, why)),
    )
}

/// Why `kraft.version` stays 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpgradeError {
    /// This node is not the leader.
    #[error("this node is not the quorum leader")]
    NotLeader,
    /// The leader has committed nothing in its epoch yet.
    #[error("the leader has not committed anything in its epoch yet")]
    NotReady,
    /// A voter has not sent its data. It is down, or too old.
    #[error(
        "voter {0} has not reported its directory id and endpoints: it is down, or its version is too old"
    )]
    Unknown(NodeId),
    /// A voter does not support level 1.
    #[error("voter {0} does not support kraft.version 1")]
    Unsupported(NodeId),
}
