//! `flowstone mirror`: the commands around `flowstone_mirror`, and the file that they all read.

mod chosen;
mod failback;
mod failover;
mod process;
mod report;
mod run;
mod trial;

pub use report::Status;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::rc::Rc;

use clap::{Args, Subcommand};
use flowstone_audit::utc;
use flowstone_client::mirror::SCHEMAS;
use flowstone_config::hide;
use flowstone_mirror::{ClusterConfig, Config, Mode};
use flowstone_plan::{Difference, Effect, Subject};
use flowstone_protect::Rules;

use super::keygen::Keygen;
use crate::Common;
use crate::client::{Security, Sockets, clock, read_properties};
use crate::failure::Failure;
use process::Process;

type Flow = flowstone_mirror::Flow<Sockets>;

/// `flowstone mirror`.
#[derive(Subcommand, Debug)]
pub enum Mirror {
    /// Show which topics would be copied, and how; changes nothing
    Plan(report::Plan),
    /// Copy topics, configs, ACLs and group offsets until SIGTERM
    Run(run::Run),
    /// Show how far each partition is copied
    Status(Status),
    /// Compare mirror topics with their source, record by record
    Verify(report::Verify),
    /// Make mirror topics writable
    Promote(failover::Promote),
    /// Make the originals of promoted topics their mirror topics, for a failback
    Return(failback::Return),
    /// Create or rotate the keys of field rules and backups
    Keygen(Keygen),
}

impl Mirror {
    /// Runs it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Plan(plan) => plan.run(common),
            Self::Run(run) => run.run(),
            Self::Status(status) => status.run(common),
            Self::Verify(verify) => verify.run(common),
            Self::Promote(promote) => promote.run(common),
            Self::Return(back) => back.run(common),
            Self::Keygen(keygen) => keygen.run(common),
        }
    }
}

/// The file, and which of its flows a command is for.
#[derive(Args, Debug)]
struct File {
    /// MirrorMaker 2's properties file
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// Only the flows into this cluster
    #[arg(long, value_name = "ALIAS")]
    to: Option<String>,
}

/// What a file describes.
struct Loaded {
    flows: Vec<Flow>,
    /// The host of each flow, in the order of the file.
    processes: Vec<Rc<Process>>,
    without_effect: Vec<String>,
}

impl File {
    fn load(&self) -> anyhow::Result<Loaded> {
        let (properties, secrets) = read_properties(&self.config)?;
        let wrong = |why: String| {
            let lines = why.lines().map(|why| {
                let key = why.split([':', '=', ' ']).next();
                let named = properties.iter().rfind(|it| Some(&*it.key) == key);
                let place = named.map_or_default(|it| format!(" line {}:", it.line));
                format!("{}:{place} {why}", self.config.display())
            });
            Failure::Usage(hide(lines.collect::<Vec<_>>().join("\n"), secrets.iter()))
        };
        let Config { flows, without_effect } =
            Config::parse(properties.iter().map(|it| (it.key.clone(), it.value.clone())))
                .map_err(wrong)?;
        let mut loaded = Loaded { flows: Vec::new(), processes: Vec::new(), without_effect };
        let process = |config: &flowstone_mirror::FlowConfig| {
            let rules = Rules::parse(config.protect.iter().map(|(key, value)| (&**key, &**value)));
            let mut rules = rules.map_err(|why| wrong(format!("{}.{why}", config.name())))?;
            rules.spared = (config.mode == Mode::Exact).then_some(SCHEMAS);
            Process::new(rules).map(Rc::new)
        };
        for config in
            flows.iter().filter(|flow| self.to.as_ref().is_none_or(|to| *to == flow.target.alias))
        {
            let network = |cluster: &ClusterConfig| {
                let security = Security::of(&cluster.security, &self.config);
                let security =
                    security.map_err(|why| wrong(format!("cluster {}: {why}", cluster.alias)))?;
                Ok::<_, Failure>(Sockets::of_mirror(security))
            };
            let source = network(&config.source)?;
            let target = network(&config.target)?;
            let host = process(config)?;
            loaded.processes.push(Rc::clone(&host));
            loaded.flows.push(Flow::new(config.clone(), source, target, host));
        }
        if let (Some(to), []) = (&self.to, &*loaded.flows) {
            return Err(wrong(format!("no flow into {to} is enabled")).into());
        }
        Ok(loaded)
    }
}

/// Names of groups and the messages of brokers may have any character. A closed log does not end the mirror.
fn log(line: &str) {
    drop(writeln!(std::io::stderr(), "{} {}", utc(clock()), line.replace(char::is_control, " ")));
}

/// Tells the operator of a command.
fn note(line: impl AsRef<str>) {
    eprintln!("flowstone: {}", line.as_ref().replace(char::is_control, " "));
}

/// Tells the plan of a promotion or a return. An ACL that differs for several topics is named once.
fn note_plan(flow: &Flow, plan: &[Difference]) {
    let source = &flow.config.source.alias;
    let target = &flow.config.target.alias;
    let mut topics = BTreeMap::<String, Vec<&str>>::new();
    for Difference { topic, subject, before, after, offsets, effect, .. } in plan {
        let sentence = match subject {
            Subject::Acl(rule) => {
                format!("only {} has the ACL {rule}", if after.is_some() { target } else { source })
            }
            Subject::LogStart(index) if *effect == Effect::Loses => format!(
                "only {source} has the {} offsets of partition {index} from {} on, because {target} begins at offset {}. Keep the topic in {source}, and its retention, while you need them",
                offsets.unwrap_or_default(),
                before.as_deref().unwrap_or_default(),
                after.as_deref().unwrap_or_default()
            ),
            Subject::Offset(group, index) => format!(
                "group {group} would skip {} offsets of partition {index} that only {source} has. Let it read up to offset {} in {source}",
                offsets.unwrap_or_default(),
                after.as_deref().unwrap_or_default()
            ),
            Subject::LogStart(index) => format!(
                "a promotion revives {} offsets of partition {index} that {source} has deleted. Run `flowstone topics trim -p {index} --before {}` in {target} too",
                offsets.unwrap_or_default(),
                before.as_deref().unwrap_or_default()
            ),
            _ => {
                format!("the {subject} are not compared: {}", before.as_deref().unwrap_or_default())
            }
        };
        topics.entry(sentence).or_default().push(topic);
    }
    for (sentence, topics) in topics {
        note(format!("{}: {sentence}", topics.join(", ")));
    }
}
