//! `flowstone pod`: what the pods of the Helm chart run. `flowstone_container::pod` decides.

mod peers;
mod reachable;
mod stop;
mod upgrade;
mod users;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use flowstone_config::Config;
use flowstone_container::Plan;
use flowstone_container::pod::{
    self, Layout, Listener, Membership, RECORD, Record, Start, Step, Volume,
};
use flowstone_metadata::format::METADATA_LOG_DIR;
use signal_hook::consts::SIGTERM;

use super::container::{self, Disk};
use super::format::cluster_id;
use super::health::Wait;
use super::metadata::write_private;
use crate::client::Security;
use crate::durable::sync_parent;
use crate::failure::Failure;
use crate::{Common, random};
use peers::Probes;

const SERVER_FILE: &str = "/run/flowstone/server.properties";
/// `FLOWSTONE_COMMAND_CONFIG` of the pods.
const CLIENT_FILE: &str = "/run/flowstone/client.properties";
/// The same for the controller listener.
const CONTROLLER_FILE: &str = "/run/flowstone/controller.properties";
/// The pause before a waiting pod asks again.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// `flowstone pod`.
#[derive(Subcommand, Debug)]
pub enum Pod {
    /// Wait until the node may start, and start it
    Run {
        /// The ordinal of the pod
        #[arg(long)]
        id: i32,
    },
    /// Check that the pods can be replaced one at a time
    CheckUpgrade {
        #[command(flatten)]
        wait: Wait,
        /// Refuse to begin a maintenance
        #[arg(long)]
        rollback: bool,
    },
    /// Check that this pod's node is in sync, and that other nodes can use it
    CheckStart,
    /// Wait until this pod's node can stop, at most for five minutes
    WaitToStop,
}

impl Pod {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        // The first process of a container ignores a signal that it does not handle.
        let status = i32::from(!matches!(self, Self::Run { .. }));
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(SIGTERM, status, always)?;
        match self {
            Self::Run { id } => run(common, *id),
            Self::CheckUpgrade { wait, rollback } => upgrade::check(common, wait, *rollback),
            Self::CheckStart => reachable::check_start(&read_layout()?, own_id()?),
            Self::WaitToStop => stop::wait(own_id()?),
        }
    }
}

/// Returns only if the node cannot start.
fn run(common: &Common, id: i32) -> anyhow::Result<()> {
    let probes = Probes::serve()?;
    let revision = std::env::var("FLOWSTONE_POD_REVISION").ok();
    let mut has_entered_maintenance = false;
    loop {
        let layout = read_layout()?;
        // The paths and the logins do not depend on the voters.
        let draft = plan(&layout, id, &layout.first_voters())?;
        let Config { metadata_dir, data_dirs, .. } =
            container::load(&draft, Path::new(SERVER_FILE))?;
        container::check_owner(Path::new(&metadata_dir))?;
        write_client_files(&draft, &layout)?;
        let before = Record::read(&Disk).map_err(Failure::Usage)?;
        let volume = Volume::examine(&Disk, &layout, before.as_ref(), &metadata_dir);
        let volume = volume.map_err(Failure::Usage)?;
        probes.show_volume(&layout.host(id), &volume);
        if has_entered_maintenance
            && let Some(what) = layout.awaited_in_maintenance(id, revision.as_deref())
        {
            probes.wait_for(&what);
            sleep(ASK_EVERY);
            continue;
        }
        has_entered_maintenance = false;

        let protocols = pod::protocols(&draft);
        if let (Some(before), Volume::Used(_)) = (&before, &volume) {
            before.check_log_dirs(&Disk, &data_dirs).map_err(Failure::Usage)?;
            // Outside a maintenance, the pod starts only with the protocols of a running quorum.
            if layout.is_maintenance {
                pod::check_security(&layout, &before.protocols, &protocols)
                    .map_err(Failure::Usage)?;
            }
        }
        let start = Start {
            layout: &layout,
            id,
            volume: &volume,
            required_id: draft.required_cluster_id.as_deref(),
            former_protocols: before
                .as_ref()
                .map(|it| &*it.protocols)
                .filter(|it| *it != protocols),
        };
        let record = |membership, is_founding| Record {
            membership,
            is_founding,
            metadata_dir: metadata_dir.clone(),
            log_dirs: data_dirs.clone(),
            protocols: protocols.clone(),
        };
        match decide(&start)? {
            Step::Wait(what) => {
                probes.wait_for(&what);
                sleep(ASK_EVERY);
            }
            Step::Agree(known, voters) => {
                let cluster_id = match known {
                    Some(id) => cluster_id(&id)
                        .map_err(|why| Failure::Usage(format!("clusterId: {why}")))?,
                    None => random::uuid()?.to_string(),
                };
                eprintln!("flowstone: no pod has data. Founding cluster {cluster_id}");
                write_record(&record(Membership { cluster_id, voters }, true))?;
            }
            Step::Enter(membership) => {
                if let Err(why) = layout.check_voters(&membership.voters) {
                    eprintln!("flowstone: {why}");
                }
                let mut plan = plan(&layout, id, &membership.voters)?;
                plan.required_cluster_id = Some(membership.cluster_id.clone());
                let config = container::prepare(common, &plan, Path::new(SERVER_FILE))?;
                if !layout.is_maintenance || start.former_protocols.is_some() {
                    reachable::check_certificates(&layout, id, &config)?;
                }
                if start.former_protocols.is_some() {
                    users::check(&plan, Path::new(SERVER_FILE))?;
                }
                if matches!(volume, Volume::Founding(_)) && !layout.is_maintenance {
                    // If the node fails before it creates its log, the volume must not look like one that has lost the log.
                    let log = Path::new(&metadata_dir).join(METADATA_LOG_DIR);
                    let created = fs::create_dir(&log).and_then(|()| sync_parent(&log));
                    created.with_context(|| format!("cannot create {}", log.display()))?;
                }
                match write_record(&record(membership, false)) {
                    // A node starts on a full disk, and its metadata log names the voters too.
                    Err(why) if matches!(volume, Volume::Used(_)) => {
                        eprintln!("flowstone: {why:#}");
                    }
                    written => written?,
                }
                if !layout.is_maintenance {
                    return container::exec(&plan, &config, Path::new(SERVER_FILE));
                }
                has_entered_maintenance = true;
            }
        }
    }
}

fn decide(start: &Start<'_>) -> Result<Step, Failure> {
    if !start.needs_others() {
        return start.decide(&BTreeMap::new(), None).map_err(Failure::Usage);
    }
    let others = peers::ask_all(start.layout, start.id);
    let security = Security::read(Path::new(CONTROLLER_FILE))?;
    let quorum = peers::find_quorum(start.layout, &others, &security);
    match (start.decide(&others, quorum.as_ref().ok()), quorum) {
        (Ok(Step::Wait(what)), Err(Some(why))) => Ok(Step::Wait(format!("{what}. {why}"))),
        (step, _) => step.map_err(Failure::Usage),
    }
}

/// Kubernetes does not expand this variable in the commands of probes and hooks.
fn own_id() -> anyhow::Result<i32> {
    let id = std::env::var("POD_INDEX").ok().and_then(|it| it.parse().ok());
    id.context("POD_INDEX must be the ordinal of the pod")
}

fn read_layout() -> Result<Layout, Failure> {
    Layout::read(&Disk).map_err(Failure::Usage)
}

fn plan(layout: &Layout, id: i32, voters: &[i32]) -> Result<Plan, Failure> {
    let environment = container::environment().collect();
    pod::plan(environment, &Disk, layout, id, voters, peers::any_address()).map_err(Failure::Usage)
}

fn write_client_files(plan: &Plan, layout: &Layout) -> anyhow::Result<()> {
    write_if_changed(CLIENT_FILE, &pod::client_properties(plan, layout, Listener::Broker))?;
    write_if_changed(CONTROLLER_FILE, &pod::client_properties(plan, layout, Listener::Controller))
}

fn write_record(record: &Record) -> anyhow::Result<()> {
    write_if_changed(RECORD, &record.text())
}

fn write_if_changed(path: &str, text: &str) -> anyhow::Result<()> {
    if fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    write_private(Path::new(path), text.as_bytes()).with_context(|| format!("cannot write {path}"))
}
