//! `flowstone cluster health` and `flowstone cluster can-stop`: the gates of a rolling restart.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;

use crate::doctor::{self, ClusterFacts};
use crate::failure::Failure;
use crate::finding::{self, Finding, State};
use crate::{Common, units};

/// The help of `cluster health`.
pub const HEALTH_EXAMPLES: &str = "\
Examples:
  flowstone cluster health
  flowstone cluster health --wait 10m

The exit status is 0 if all brokers answer, all voters follow the active controller, and all replicas are in the ISR.
It is 1 otherwise. Only the topics that the principal may describe are checked.";
/// The help of `cluster can-stop`.
pub const CAN_STOP_EXAMPLES: &str = "\
Examples:
  flowstone cluster can-stop 4 --wait 10m && ssh b4 sudo systemctl restart flowstone

The exit status is 0 if each partition keeps a leader and min.insync.replicas, and the quorum keeps its majority.
It is 1 otherwise. Only the topics that the principal may describe are checked.";

/// The pause between two checks of `--wait`.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// How long a gate waits.
#[derive(Args, Debug)]
pub struct Wait {
    /// Repeat the checks until they pass, at most for this time. Without a time, there is no limit
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "36500d", value_parser = units::duration)]
    wait: Option<Duration>,
}

impl Wait {
    /// `flowstone cluster health`.
    pub fn health(&self, common: &Common) -> anyhow::Result<()> {
        self.pass(common, "the cluster is not healthy", |facts| Ok(doctor::health(facts)))
    }

    /// `flowstone cluster can-stop`.
    pub fn can_stop(&self, common: &Common, node: i32) -> anyhow::Result<()> {
        self.pass(common, &format!("node {node} cannot stop safely"), |facts| {
            let unknown = || Failure::Usage(format!("node {node} is neither a broker nor a voter"));
            doctor::can_stop(facts, node).ok_or_else(unknown)
        })
    }

    /// A check whose facts are unknown does not pass.
    fn pass(
        &self,
        common: &Common,
        verdict: &str,
        judge: impl Fn(&ClusterFacts) -> Result<Vec<Finding>, Failure>,
    ) -> anyhow::Result<()> {
        let (began, mut told) = (Instant::now(), String::new());
        loop {
            // New connections show which brokers answer now.
            let facts = common.connect().and_then(|mut it| doctor::ask_availability(&mut it));
            let is_last = self.wait.is_none_or(|wait| began.elapsed() >= wait);
            let waits_for = match facts.and_then(|facts| judge(&facts)) {
                Err(failure) if is_last || !failure.may_pass() => return Err(failure.into()),
                Err(failure) => failure.to_string().lines().take(1).collect(),
                Ok(findings) => match findings.iter().find(|it| it.state != State::Good) {
                    None => return finding::print(&findings, common.json),
                    Some(_) if is_last => {
                        finding::print(&findings, common.json)?;
                        bail!("{verdict}");
                    }
                    Some(bad) => format!("{}: {}", bad.check, bad.found),
                },
            };
            if told != waits_for {
                eprintln!("Waiting for {waits_for}");
                told = waits_for;
            }
            thread::sleep(CHECK_EVERY);
        }
    }
}
