//! The hook before an upgrade: whether the cluster stays available while Kubernetes replaces its pods with the new values.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use anyhow::Context;
use flowstone_container::pod::{BROKER_PORT, Layout, Upgrade};

use super::{CLIENT_FILE, peers, plan, read_layout, write_client_files};
use crate::Common;
use crate::client::{address, connect};
use crate::commands::container::Disk;
use crate::commands::health::Wait;
use crate::doctor::{self, ClusterFacts};
use crate::failure::Failure;
use crate::finding::{Finding, State};
use crate::output::say;

const REFUSED: &str = "the upgrade is refused (upgradeCheck.enabled=false skips this check)";

/// Waits until the upgrade is safe.
pub fn check(common: &Common, wait: &Wait) -> anyhow::Result<()> {
    let layout = read_layout()?;
    let exists = |id| peers::get(&layout.host(id), "/healthz").is_ok();
    let upgrade = Upgrade::new(Layout::read_installed(&Disk).as_ref(), &layout, exists);
    if !upgrade.replaces_pods && !upgrade.removes_nodes {
        return Ok(say("The upgrade removes no node, and stops none outside a maintenance.")?);
    }
    let brokers: Vec<i32> = upgrade.brokers.clone().collect();
    // Argo CD also runs the hook before the installation.
    if peers::for_each(&brokers, |id| is_stopped(&layout.host(id))).values().all(|it| *it) {
        let ask = |ids: &[i32]| {
            peers::for_each(ids, |id| peers::ask(&layout.host(id))).into_values().collect()
        };
        upgrade.check_stopped(ask).map_err(Failure::Usage).context(REFUSED)?;
        return Ok(say("No broker serves clients, so the upgrade can stop none.")?);
    }
    write_client_files(&plan(&layout, 0, &layout.first_voters())?, &layout)?;
    let pods: Vec<i32> = layout.pods().collect();
    let bootstrap = brokers.iter().map(|id| address(&layout.host(*id), BROKER_PORT));
    let common = Common {
        bootstrap_server: Some(bootstrap.collect::<Vec<_>>().join(",")),
        command_config: Some(CLIENT_FILE.into()),
        ..common.clone()
    };
    let is_ready =
        |id| peers::get(&layout.host(id), "/readyz?insync").is_ok_and(|it| it.status == 200);
    let passed = wait.pass(&common, doctor::ask_availability, "a check has failed", |facts| {
        let ready = peers::for_each(&pods, is_ready).into_iter().filter(|(_, is_ready)| *is_ready);
        let mut findings = judge_removal(&layout, facts, &upgrade);
        if upgrade.replaces_pods {
            findings.extend(judge_restarts(&layout, facts, &ready.map(|(id, _)| id).collect()));
        }
        Ok(findings)
    });
    passed.context(REFUSED)
}

/// A timeout, or a DNS server that does not answer, is no evidence of that.
fn is_stopped(host: &str) -> bool {
    // The standard library has no kind for the errors of getaddrinfo.
    const NO_SUCH_NAME: [&str; 2] = ["Name or service not known", "No address associated"];
    connect(&address(host, BROKER_PORT), peers::PATIENCE).is_err_and(|error| {
        error.kind() == ErrorKind::ConnectionRefused
            || NO_SUCH_NAME.iter().any(|text| error.to_string().contains(text))
    })
}

fn wrong(check: &'static str, found: String, advice: &str) -> Finding {
    Finding::new(check, State::Wrong, found, advice)
}

fn voters(facts: &ClusterFacts) -> Vec<i32> {
    facts.quorum.iter().flat_map(|it| &it.voters).map(|it| it.id).collect()
}

/// No voter and no replica may go with a pod that the new values lack.
fn judge_removal(layout: &Layout, facts: &ClusterFacts, upgrade: &Upgrade) -> Vec<Finding> {
    let (mut findings, voters) = (Vec::new(), voters(facts));
    if !voters.is_empty() {
        findings.extend(layout.check_voters(&voters).err().map(|why| wrong("voters", why, "")));
    } else if upgrade.removes_nodes {
        findings.push(Finding::unknown("voters", "no active controller names the voters"));
    }
    let partitions = facts.topics.iter().flat_map(|topic| &topic.partitions);
    let holders: BTreeSet<i32> = partitions.flat_map(|it| &it.replicas).copied().collect();
    let is_outside = |id: i32| {
        let as_pod = address(&layout.host(id), BROKER_PORT);
        facts.brokers.iter().any(|it| it.id == id && it.address != as_pod)
    };
    for id in holders.into_iter().filter(|id| !layout.brokers().contains(id) && !is_outside(*id)) {
        let advice =
            format!("Run `flowstone cluster decommission {id}` before you lower brokers.replicas.");
        findings.push(wrong(
            "replicas",
            format!("broker {id} would be removed with its replicas"),
            &advice,
        ));
    }
    findings
}

/// The cluster must stay available while each pod is replaced.
fn judge_restarts(layout: &Layout, facts: &ClusterFacts, ready: &BTreeSet<i32>) -> Vec<Finding> {
    let (mut findings, voters) = (Vec::new(), voters(facts));
    let is_known = |id: &i32| voters.contains(id) || facts.brokers.iter().any(|it| it.id == *id);
    for set in [layout.brokers(), layout.controllers()] {
        // A StatefulSet replaces its last pod first, and goes on only when the new pod is ready. So the last pods may be down, as
        // after an upgrade with a wrong value. Whether the others can stop is not known before those are back.
        let pods: Vec<i32> = set.filter(is_known).collect();
        let (earlier, last) =
            pods.split_at(pods.iter().rposition(|id| ready.contains(id)).map_or(0, |at| at + 1));
        for id in earlier.iter().filter(|id| !ready.contains(id)) {
            let advice = "Another pod would be replaced before it. Repair it first.";
            findings.push(wrong("pods", format!("{} is not ready", layout.pod(*id)), advice));
        }
        for id in if last.is_empty() { earlier } else { last } {
            let checks = doctor::can_stop(facts, &[*id], true).expect("the node is known");
            let pod = layout.pod(*id);
            findings.push(match checks.into_iter().find(|it| it.state != State::Good) {
                Some(bad) => Finding { found: format!("{pod} cannot stop: {}", bad.found), ..bad },
                None => Finding::good("can-stop", pod),
            });
        }
    }
    if findings.is_empty() {
        findings.push(Finding::unknown("pods", "no node of the cluster is a pod of these values"));
    }
    findings
}
