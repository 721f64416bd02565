//! The rules for one node: its service, its configuration file, its log directories.

use super::{Facts, FileProblem, Instead, NodeFile, Service, Setting, certificates, some_of};
use crate::finding::{Finding, State};

/// Restarts by systemd that may be a coincidence.
const RESTARTS_MAX: u32 = 2;

/// Every check of a node.
pub fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![answers(facts)];
    findings.extend(facts.service.as_ref().map(restarts));
    match &facts.file {
        None => {}
        Some(Err(FileProblem::Unreadable(why))) => {
            findings.push(Finding::unknown("configuration", format!("{why}; run this with sudo")));
        }
        Some(Err(FileProblem::Wrong(problems))) => {
            let advice =
                "The node cannot start with this file. Correct it; see docs/configuration.md.";
            findings.push(Finding::new("configuration", State::Wrong, problems.join("; "), advice));
        }
        Some(Err(FileProblem::Joined(lines))) => {
            let advice = "The node does not get the secret as that key, and may show it in its configs and its log. Correct the file, and change the secret.";
            findings.push(Finding::new("configuration", State::Wrong, lines.join("; "), advice));
        }
        Some(Ok(file)) => {
            findings.push(warnings(file));
            findings.push(directories(file));
            findings.extend(in_force(facts, file));
        }
    }
    findings.extend(certificates::check(facts));
    findings
}

fn answers(facts: &Facts) -> Finding {
    let (check, why) = match (&facts.instead, &facts.cluster) {
        (Some(Instead::NotAsked(why)), _) => return Finding::unknown("broker", why),
        (Some(Instead::Controller(Ok(()))), _) => {
            return Finding::good("controller", "it is ready");
        }
        (Some(Instead::NoLeader(state)), _) => {
            let found = format!("there is no active controller; this controller is {state}");
            return Finding::new(
                "controllers",
                State::Wrong,
                found,
                flowstone_health::NO_LEADER_ADVICE,
            );
        }
        (Some(Instead::Controller(Err(why))), _) => ("controller", why),
        (None, Ok(_)) => return Finding::good("broker", format!("{} answers", facts.address)),
        (None, Err(why)) => ("broker", why),
    };
    let advice = match (&facts.service, facts.daemon_runs) {
        (Some(service), _) if service.state == "failed" => {
            "flowstone.service failed. `journalctl -u flowstone -n 50` says why."
        }
        (_, true) => {
            "A flowstoned runs on this host. It may still be starting: see `journalctl -u flowstone -f`. If it serves, give one of its `listeners` with -b."
        }
        (_, false) => {
            "No flowstoned runs on this host. Start it with `systemctl start flowstone`, or give the address of a broker with -b."
        }
    };
    Finding::new(check, State::Wrong, why, advice)
}

fn restarts(service: &Service) -> Finding {
    const CHECK: &str = "restarts";
    let found = format!("{}, started again {} times", service.state, service.restarts);
    if service.restarts <= RESTARTS_MAX {
        return Finding::good(CHECK, found);
    }
    let advice = "The node crashed, its watchdog ended it, or a disk was mounted late. `journalctl -u flowstone -p warning` says why.";
    let state = if service.state == "active" { State::Warning } else { State::Wrong };
    Finding::new(CHECK, state, found, advice)
}

fn warnings(file: &NodeFile) -> Finding {
    const CHECK: &str = "configuration";
    if file.warnings.is_empty() {
        return Finding::good(CHECK, "no warnings");
    }
    let advice = "These lines do not have the effect that they ask for. See docs/configuration.md.";
    Finding::new(CHECK, State::Warning, some_of(&file.warnings), advice)
}

fn directories(file: &NodeFile) -> Finding {
    const CHECK: &str = "log directories";
    let problem = |dir: &super::LogDir| Some(format!("{}: {}", dir.path, dir.problem.as_ref()?));
    let problems: Vec<String> = file.dirs.iter().filter_map(problem).collect();
    if problems.is_empty() {
        return Finding::good(CHECK, format!("{} can be used", file.dirs.len()));
    }
    let advice = "Mount the disk, or correct log.dirs. A new disk needs `flowstone format --ignore-formatted -c FILE`.";
    Finding::new(CHECK, State::Wrong, some_of(&problems), advice)
}

/// Whether the running node has the values of its file.
fn in_force(facts: &Facts, file: &NodeFile) -> Option<Finding> {
    const CHECK: &str = "values in force";
    let brokers = &facts.cluster.as_ref().ok()?.brokers;
    let broker = brokers.iter().find(|broker| broker.id == file.node)?;
    if broker.settings.is_empty() {
        return Some(Finding::unknown(CHECK, format!("broker {} does not report them", broker.id)));
    }
    let differs = |(key, value): (&String, &Option<String>)| {
        let running = broker.settings.get(key).filter(|running| !running.is_dynamic())?;
        let value = value.as_ref()?;
        let running = running.value.as_ref()?;
        (value != running).then(|| format!("{key}: {value} in the file, {running} in the node"))
    };
    let deleted = |(key, running): (&String, &Setting)| {
        let value = running.value.as_deref().unwrap_or("set");
        (running.is_from_start() && !file.set.contains_key(key))
            .then(|| format!("{key}: not in the file, {value} in the node"))
    };
    let different = file.set.iter().filter_map(differs);
    let different: Vec<_> = different.chain(broker.settings.iter().filter_map(deleted)).collect();
    if different.is_empty() {
        return Some(Finding::good(CHECK, "the node runs with the values of its file"));
    }
    let advice = "The file was changed after the start, or the node was started with --set. A restart applies the file: `systemctl restart flowstone`.";
    Some(Finding::new(CHECK, State::Warning, some_of(&different), advice))
}
