//! The hook before an upgrade: whether the cluster stays available while Kubernetes replaces its pods with the new values.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail};
use flowstone_container::pod::{BROKER_PORT, Kept, Layout, Roll, Upgrade};
use flowstone_wire::messages::DescribeLogDirsRequest;

use super::{CLIENT_FILE, SERVER_FILE, peers, plan, reachable, read_layout, write_client_files};
use crate::Common;
use crate::client::{Cluster, address, connect};
use crate::commands::container::{self, Disk};
use crate::commands::health::Wait;
use crate::doctor::{self, Broker, ClusterFacts};
use crate::failure::Failure;
use crate::finding::{Finding, State};
use crate::output::say;

const REFUSED: &str = "the upgrade is refused (upgradeCheck.enabled=false skips this check)";
const ADVERTISED: &str = "advertised.listeners";

/// Waits until the upgrade is safe.
pub fn check(common: &Common, wait: &Wait, is_rollback: bool) -> anyhow::Result<()> {
    let layout = read_layout()?;
    let installed = Layout::read_installed(&Disk);
    if is_rollback
        && layout.is_maintenance
        && installed.as_ref().is_some_and(|it| !it.is_maintenance)
    {
        bail!(
            "this revision has maintenance=true, so each node that restarts would stay stopped. Roll back to another revision of \
             `helm history`"
        );
    }
    let exists = |id| peers::get(&layout.host(id), "/healthz").is_ok();
    let upgrade = Upgrade::new(installed.as_ref(), &layout, exists);
    // Argo CD also runs the hook before the installation.
    if passes_without_brokers(&layout, &upgrade).context(REFUSED)? {
        return Ok(());
    }
    let stops = |id| upgrade.stops(&layout, id, &peers::node(&layout.host(id)));
    let stops_nodes = !pods_where(&layout, stops).is_empty();
    if upgrade.changes_pods || stops_nodes {
        check_values(&layout).context(REFUSED)?;
    }
    if !stops_nodes && !upgrade.removes_nodes {
        return Ok(say("The upgrade removes no node, and stops none outside a maintenance.")?);
    }
    write_client_files(&plan(&layout, 0, &layout.first_voters())?, &layout)?;
    let common = Common {
        bootstrap_server: Some(peers::bootstrap(&layout, upgrade.brokers.clone())),
        command_config: Some(CLIENT_FILE.into()),
        ..common.clone()
    };
    let is_ready =
        |id| peers::get(&layout.host(id), "/readyz?insync").is_ok_and(|it| it.status == 200);
    let judge = |facts: &ClusterFacts| {
        let mut findings = judge_removal(&layout, facts, &upgrade);
        if stops_nodes {
            check_kept(&layout, &mut common.connect()?, facts)?;
            // A broker that nobody can reach is down, whatever its probes say.
            let unusable: Vec<i32> =
                facts.brokers.iter().filter(|it| it.reached.is_err()).map(|it| it.id).collect();
            let ready = pods_where(&layout, |id| !unusable.contains(&id) && is_ready(id));
            let stopped = pods_where(&layout, |id| !unusable.contains(&id) && stops(id));
            findings.extend(judge_restarts(&layout, facts, &ready, &stopped));
        }
        Ok(findings)
    };
    // A pod that restarts again and again is silent at times, and a broker may stop during the wait.
    let is_needless = || passes_without_brokers(&layout, &upgrade);
    wait.pass_unless(is_needless, &common, doctor::ask_availability, "a check has failed", judge)
        .context(REFUSED)
}

/// Whether the upgrade passes because all brokers are stopped. Fails if it would then remove nodes that may have data.
fn passes_without_brokers(layout: &Layout, upgrade: &Upgrade) -> anyhow::Result<bool> {
    let brokers: Vec<i32> = upgrade.brokers.clone().collect();
    if !peers::for_each(&brokers, |id| is_stopped(&layout.host(id))).values().all(|it| *it) {
        return Ok(false);
    }
    let ask = |ids: &[i32]| {
        peers::for_each(ids, |id| peers::ask(&layout.host(id))).into_values().collect()
    };
    upgrade.check_stopped(ask).map_err(Failure::Usage)?;
    say("No broker serves clients, so the upgrade can stop none.")?;
    Ok(true)
}

fn pods_where(layout: &Layout, holds: impl Fn(i32) -> bool + Sync) -> Vec<i32> {
    let answers = peers::for_each(&layout.pods().collect::<Vec<_>>(), holds);
    answers.into_iter().filter_map(|(id, holds)| holds.then_some(id)).collect()
}

/// Loads the new configuration of each node, as its pod will.
fn check_values(layout: &Layout) -> anyhow::Result<()> {
    for id in layout.pods() {
        let config =
            container::load(&plan(layout, id, &layout.first_voters())?, Path::new(SERVER_FILE))?;
        reachable::check_certificates(layout, id, &config)?;
    }
    Ok(())
}

/// Compares the new values with the brokers that serve. The hook has no volumes, so it asks the brokers.
fn check_kept(layout: &Layout, cluster: &mut Cluster, facts: &ClusterFacts) -> Result<(), Failure> {
    let is_pod = |it: &&Broker| {
        layout.brokers().contains(&it.id) && it.address == address(&layout.host(it.id), BROKER_PORT)
    };
    let mut pairs = Vec::new();
    for broker in facts.brokers.iter().filter(|it| it.serves()).filter(is_pod) {
        let settings = doctor::ask_settings(cluster, broker.id)?;
        let broker = Broker { settings, ..broker.clone() };
        let dirs =
            cluster.call(broker.id, |_| DescribeLogDirsRequest::default().with_topics(None))?;
        let used = dirs.results.iter().filter(|dir| !dir.topics.is_empty());
        let metadata_dir = match broker.setting("metadata.log.dir") {
            "" => broker.setting("log.dirs").split(',').next().unwrap_or_default().trim(),
            dir => dir,
        };
        let running = Kept {
            cluster_id: facts.id.clone(),
            metadata_dir: metadata_dir.to_owned(),
            log_dirs: used.map(|dir| dir.log_dir.to_string()).collect(),
            advertised: broker.setting(ADVERTISED).to_owned(),
        };
        let plan = plan(layout, broker.id, &layout.first_voters())?;
        let config = container::load(&plan, Path::new(SERVER_FILE))?;
        let wanted = Kept {
            cluster_id: plan.required_cluster_id,
            advertised: config.server_text(ADVERTISED).unwrap_or_default().to_owned(),
            metadata_dir: config.metadata_dir,
            log_dirs: config.data_dirs,
        };
        pairs.push((running, wanted));
    }
    Kept::check(&pairs).map_err(Failure::Usage)
}

/// A silent pod may serve clients.
fn is_stopped(host: &str) -> bool {
    connect(&address(host, BROKER_PORT), peers::PATIENCE).is_err_and(|why| peers::is_absent(&why))
}

fn wrong(check: &'static str, found: String, advice: &str) -> Finding {
    Finding::new(check, State::Wrong, found, advice)
}

fn voters(facts: &ClusterFacts) -> Vec<i32> {
    facts.quorum.iter().flat_map(|it| &it.voters).map(|it| it.id).collect()
}

/// No voter and no replica may go with a pod that the new values lack.
fn judge_removal(layout: &Layout, facts: &ClusterFacts, upgrade: &Upgrade) -> Vec<Finding> {
    let mut findings = Vec::new();
    let voters = voters(facts);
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
fn judge_restarts(
    layout: &Layout,
    facts: &ClusterFacts,
    ready: &[i32],
    stopped: &[i32],
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let voters = voters(facts);
    let is_known = |id: &i32| voters.contains(id) || facts.brokers.iter().any(|it| it.id == *id);
    for set in [layout.brokers(), layout.controllers()] {
        let pods: Vec<i32> = set.filter(is_known).collect();
        let roll = Roll::new(&pods, ready, stopped, !voters.is_empty());
        for id in roll.broken {
            let advice = "Another pod would be replaced before it. Repair it first, or roll back.";
            findings.push(wrong("pods", format!("{} is not ready", layout.pod(id)), advice));
        }
        findings.extend(roll.stopping.into_iter().map(|id| judge_stop(facts, id, layout.pod(id))));
    }
    if !layout.pods().any(|id| is_known(&id)) {
        findings.push(Finding::unknown("pods", "no node of the cluster is a pod of these values"));
    }
    findings
}

fn judge_stop(facts: &ClusterFacts, id: i32, pod: String) -> Finding {
    let obstacle = |allows_unavoidable| {
        let checks = doctor::can_stop(facts, &[id], allows_unavoidable).expect("the node is known");
        checks.into_iter().find(|it| it.state != State::Good)
    };
    match (obstacle(true), obstacle(false)) {
        (Some(bad), _) => Finding { found: format!("{pod} cannot stop: {}", bad.found), ..bad },
        (None, Some(Finding { check, found, .. })) => Finding::good(
            "can-stop",
            format!("{pod}, with an unavoidable outage ({check}: {found})"),
        ),
        (None, None) => Finding::good("can-stop", pod),
    }
}
