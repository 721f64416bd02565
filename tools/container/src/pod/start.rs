//! Decides whether a pod's node may start, and in which cluster.
//!
//! Voters without a metadata log must never be a majority of a quorum that has committed something. So:
//!
//! - A cluster is founded only if every pod answers, and none has data.
//! - No founder starts before all voters have written their agreement to their volumes. So none of them is left empty.
//! - Later, a pod without a metadata log waits until a majority of the voters works without it.
//!
//! Voters outside the installation cannot be asked for their volumes. They count only through their quorum.

use std::collections::BTreeMap;

use super::layout::is_broker;
use super::volume::check_cluster_id;
use super::{Layout, Membership, Volume};

/// What another pod says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// Its node does not run, and its volume is in this state.
    Waiting(Volume),
    /// Its node runs.
    Running,
    /// It does not answer, for this reason.
    Silent(String),
}

/// A quorum that has a leader.
pub struct Quorum {
    /// Its cluster.
    pub membership: Membership,
    /// The voters that have had the leader's log since this pod asked.
    pub current: Vec<i32>,
}

/// What a pod knows before its start.
pub struct Start<'a> {
    /// The pods.
    pub layout: &'a Layout,
    /// The node id of this pod.
    pub id: i32,
    /// Its volume.
    pub volume: &'a Volume,
    /// The value `clusterId`.
    pub required_id: Option<&'a str>,
    /// The security protocols of its last start, if they differ from the present ones.
    pub former_protocols: Option<&'a str>,
}

/// What the pod does next.
#[derive(PartialEq, Eq, Debug)]
pub enum Step {
    /// It agrees to found a cluster with these voters. Without an id, it chooses a random one.
    Agree(Option<String>, Vec<i32>),
    /// It formats its volume if necessary, and starts its node. In maintenance, it does not start the node.
    Enter(Membership),
    /// It asks again later. The text says why.
    Wait(String),
}

impl Start<'_> {
    /// Whether [`Self::decide`] needs the other pods.
    pub fn needs_others(&self) -> bool {
        !matches!(self.volume, Volume::Used(_))
            || (self.former_protocols.is_some() && !self.layout.is_maintenance)
    }

    /// `others` has the answers of all other pods. An error ends the pod.
    pub fn decide(
        &self,
        others: &BTreeMap<i32, Answer>,
        quorum: Option<&Quorum>,
    ) -> Result<Step, String> {
        let step = match (self.volume, quorum) {
            (Volume::Used(own), _) => {
                // If the quorum answers, it is the last start that had the wrong protocols.
                if let Some(former) = self.former_protocols.filter(|_| quorum.is_none())
                    && !self.layout.is_maintenance
                {
                    return Err(format!(
                        "TLS and SCRAM cannot be turned on or off in a rolling update, because this node could not reach the \
                         others. Its listeners had {former}. Undo the change, or make it in maintenance (docs/kubernetes.md)"
                    ));
                }
                Step::Enter(own.clone())
            }
            _ if self.layout.is_maintenance => self.prepare_repair(others),
            (Volume::Founding(own), None) => self.await_founders(own, others),
            (_, Some(quorum)) => self.join(quorum),
            (Volume::Empty | Volume::Formatted(_), None) => self.found(others),
        };
        if let Step::Enter(membership) = &step {
            self.check(membership)?;
        }
        Ok(step)
    }

    fn check(&self, Membership { cluster_id, voters }: &Membership) -> Result<(), String> {
        self.required_id.map_or(Ok(()), |required| check_cluster_id(required, cluster_id))?;
        if let Some(own) = self.volume.cluster_id().filter(|id| id != cluster_id) {
            return Err(format!(
                "this pod's volume belongs to cluster {own}, but the other pods belong to cluster {cluster_id}"
            ));
        }
        if !is_broker(self.id) && !voters.contains(&self.id) {
            self.layout.check_voters(voters)?;
        }
        Ok(())
    }

    fn join(&self, Quorum { membership, current }: &Quorum) -> Step {
        let others = current.iter().filter(|id| **id != self.id).count();
        if 2 * others > membership.voters.len() {
            return Step::Enter(membership.clone());
        }
        Step::Wait(format!("a majority of the voters that works without this pod. {RECOVER}"))
    }

    fn await_founders(&self, own: &Membership, others: &BTreeMap<i32, Answer>) -> Step {
        let voters = || others.iter().filter(|(id, _)| own.voters.contains(id));
        // A founder that has started has seen the agreement of all.
        let has_started = |answer: &Answer| match answer {
            Answer::Waiting(Volume::Used(theirs)) => theirs == own,
            other => *other == Answer::Running,
        };
        let agreed = Answer::Waiting(Volume::Founding(own.clone()));
        let is_missing = |id: &&i32| {
            **id != self.id && !self.layout.is_outside(**id) && others.get(id) != Some(&agreed)
        };
        match own.voters.iter().find(is_missing) {
            Some(id) if !voters().any(|(_, answer)| has_started(answer)) => {
                Step::Wait(format!("{} to agree on the new cluster", self.layout.pod(*id)))
            }
            Some(_) | None => Step::Enter(own.clone()),
        }
    }

    fn found(&self, others: &BTreeMap<i32, Answer>) -> Step {
        let mut proposed = None;
        let mut silent = None;
        let mut has_data = self.volume != &Volume::Empty;
        for (id, answer) in others {
            match answer {
                Answer::Waiting(Volume::Empty) => {}
                Answer::Waiting(Volume::Founding(it)) => proposed = proposed.or(Some(it)),
                Answer::Waiting(Volume::Formatted(_) | Volume::Used(_)) | Answer::Running => {
                    has_data = true;
                }
                Answer::Silent(why) => silent = silent.or(Some((*id, why))),
            }
        }
        if has_data {
            return Step::Wait(format!(
                "an active controller, because this pod has no metadata and the cluster exists. {RECOVER}"
            ));
        }
        if let Some((id, why)) = silent {
            return Step::Wait(format!(
                "{}, which may have the data of a cluster: {why}. A new cluster starts once all its pods run",
                self.layout.pod(id)
            ));
        }
        let voters = proposed.map_or_else(|| self.layout.first_voters(), |it| it.voters.clone());
        let first = voters.iter().copied().find(|id| !self.layout.is_outside(*id));
        match proposed {
            Some(it) if voters.contains(&self.id) => {
                Step::Agree(Some(it.cluster_id.clone()), voters)
            }
            None if first == Some(self.id) => {
                Step::Agree(self.required_id.map(str::to_owned), voters)
            }
            Some(_) | None => Step::Wait("the voters to found the cluster".to_owned()),
        }
    }

    /// A repair needs formatted volumes. Without a metadata log, they still cannot start a quorum.
    fn prepare_repair(&self, others: &BTreeMap<i32, Answer>) -> Step {
        let mut known = others.values().filter_map(|answer| match answer {
            Answer::Waiting(Volume::Used(it)) => Some(it),
            Answer::Waiting(_) | Answer::Running | Answer::Silent(_) => None,
        });
        let has_no_log = |answer: &Answer| {
            matches!(answer, Answer::Waiting(Volume::Empty | Volume::Formatted(_)))
        };
        match (known.next(), self.required_id) {
            (Some(first), _) if known.all(|it| it == first) => Step::Enter(first.clone()),
            (Some(_), _) => Step::Wait("the other pods to belong to one cluster".to_owned()),
            (None, Some(id)) if others.values().all(has_no_log) => {
                let voters = self.layout.first_voters();
                Step::Enter(Membership { cluster_id: id.to_owned(), voters })
            }
            (None, _) => Step::Wait(
                "a pod in maintenance that has metadata. If none has any, set clusterId".to_owned(),
            ),
        }
    }
}

const RECOVER: &str = "If half of the voters or more have lost their volumes, recover the metadata (docs/repair-metadata.md)";
