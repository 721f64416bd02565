//! One scenario in which the seed chooses the cluster, the work, the faults and the operator's commands.
//!
//! | file | contents |
//! | --- | --- |
//! | `table.rs` | the rows from which a seed chooses |
//! | `draw.rs`, `history.rs` | how a seed chooses, and what it has chosen, also as text |
//! | `ledger.rs` | the rules Kept, Gone, Live and Honest. It knows no feature |
//! | `kafka.rs` | when Apache Kafka would serve a partition |
//! | `trouble.rs` | the tighter bounds that hold while a cluster has one small trouble at most |
//! | `run.rs`, `site.rs` | the state of a run, and its clusters, each with a witness of all its steps |
//! | `watch.rs` | restarts nodes, and tells the ledger what happens to the cluster |
//! | `clients.rs`, `consumers.rs`, `groups.rs`, `guests.rs`, `large.rs` | the work |
//! | `registry.rs` | writers of the schema registry, and the rules for their schemas |
//! | `audit.rs`, `monitor.rs` | the reads and the health checks that the ledger judges |
//! | `faults.rs`, `hosts.rs` | faults, which overlap; host names whose addresses move |
//! | `commands.rs`, `nodes.rs`, `damage.rs`, `disasters.rs` | the operator: changes of topics and nodes, damaged records, lost and restored disks |
//! | `copies.rs`, `mirror_commands.rs`, `backups.rs`, `backup_process.rs` | the mirror and the backup |
//! | `shrink.rs`, `report.rs` | the shortest history that still fails, and what the seeds have not reached |

mod audit;
mod backup_process;
mod backups;
mod clients;
mod commands;
mod consumers;
mod copies;
mod damage;
mod disasters;
mod draw;
mod faults;
mod groups;
mod guests;
mod history;
mod hosts;
mod kafka;
mod large;
pub mod ledger;
mod mirror_commands;
mod monitor;
mod nodes;
mod registry;
pub mod report;
mod run;
mod shrink;
mod site;
mod table;
mod topic_tool;
mod trouble;
mod watch;

use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::sim::World;
use flowstone_runtime::{now, sleep, spawn};

pub use history::History;
pub use shrink::{explain, replay};

use crate::seeds::Stats;
use run::Run;
use table::Kind;

/// Its name on the command line.
pub const NAME: &str = "swarm";
/// How long the clients work before the first step, and after the last fault.
const UNDISTURBED: Duration = Duration::from_secs(2);
/// A step that takes longer runs in circles.
const STEP_MAX: Duration = Duration::from_mins(10);

/// Plays the history of the world's seed.
pub fn play(world: &World) -> Stats {
    play_history(world, None)
}

/// The world's first random number chooses the history, unless one is given.
fn play_history(world: &World, given: Option<&History>) -> Stats {
    let seed = world.random();
    let run = Run::new(world, given.cloned().unwrap_or_else(|| draw::history(seed)));
    report::begin(&run.history);
    world.run(async move {
        run.control.set_time_limit(now().after(STEP_MAX));
        for site in &run.sites[..=usize::from(run.has("second-site"))] {
            site.install().await;
        }
        spawn(watch::watch(Rc::clone(&run)));
        commands::create_topics(&run).await;
        for row in &run.history.rows {
            if let Kind::Work(work) = row.kind {
                let own = Rc::clone(&run);
                run.control.spawn_on(run.desk, async move { work(&own).await });
            }
        }
        sleep(UNDISTURBED).await;
        for row in &run.history.rows {
            if let Kind::Preparation(prepare) = row.kind {
                prepare(&run).await;
                sleep(UNDISTURBED).await;
            }
        }
        run.until_calm().await;
        run.clients.is_quiet.set(run.has("quiet"));
        for step in &run.history.steps {
            run.control.set_time_limit(now().after(STEP_MAX));
            sleep(step.after).await;
            run.clients.hurry(Duration::ZERO);
            let has_acted = match step.row.kind {
                Kind::Fault(begin) => begin(&run, *step),
                Kind::Command(command) => command(&run, *step).await,
                _ => unreachable!("a step is a fault or a command"),
            };
            if has_acted.is_some() {
                report::acted(step.row.name);
            }
        }
        run.control.set_time_limit(now().after(STEP_MAX));
        run.until_calm().await;
        audit::finish(&run).await;
        let (sent, acknowledged) = run.ledger.borrow().counts();
        report::end(seed, run.ledger.borrow().used_excuses());
        Stats { sent, acknowledged, ..run.stats.get() }
    })
}
