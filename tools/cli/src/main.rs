//! The command `flowstone`: everything an operator does with a cluster, and with a node's files.
//!
//! Each subcommand is one file in `commands`. Those that move records, and the parts that all share, are in the crate below `core/`.

// Its `eprint!` and `eprintln!` replace the standard macros in all modules.
#[macro_use]
extern crate flowstone_cli_core;

mod commands;
mod console;
mod disk;
#[cfg(test)]
mod docs;
mod doctor;
mod drill;
mod finding;
mod host;
mod migration;
mod size;
mod survey;
mod tiered;

use std::process::ExitCode;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use flowstone_cli_core::{
    BOOTSTRAP, Common, backup, bench, client, decode, dump, durable, failure, http, lag,
    node_config, output, random, reader, record_json, schemas, streams, time, units,
};

use failure::{EXIT_CODES, FAILED, Failure};

/// `make build` and `make packages` add the commit to a version between releases (packaging/build_version.py).
const VERSION: &str = match option_env!("FLOWSTONE_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};

/// Help is wrapped at this width, whatever the terminal's width is. In a narrower wrap, examples
/// would get line breaks, and could not be pasted.
const HELP_COLUMNS: usize = 132;

/// Work with Flowstone, or with any Kafka cluster.
#[derive(Parser, Debug)]
#[command(name = "flowstone", version = VERSION, term_width = HELP_COLUMNS, after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  flowstone topics create orders --partitions 6
  echo 'k1:hello' | flowstone produce orders -K :
  flowstone consume orders --from beginning --exit
  flowstone consume orders --group billing
  flowstone groups describe billing
  flowstone -b broker1:9092 cluster brokers --json
  flowstone -b broker1:9093 --command-config client.properties topics list
  flowstone bench produce --partitions 8 --batch-bytes 16KiB --seconds 10
  flowstone format -t $(flowstone random-uuid) -c server.properties --standalone
  flowstone log dump /var/lib/flowstone/orders-0

`flowstone COMMAND --help` has examples of each.";

#[derive(Subcommand, Debug)]
enum Command {
    /// Format a node's log directories, before its first start
    Format(FormatOrUuid),
    /// Print a new cluster id
    RandomUuid,
    /// Show whether a node's log directories are formatted, and for which cluster and node
    Info(commands::format::Info),
    /// Create, list, describe, alter, trim, delete and undelete topics
    #[command(subcommand)]
    Topics(commands::topics::Topics),
    /// Show the producers and consumers of a topic
    Who(commands::who::Who),
    /// List who is connected, and end the connections of clients
    #[command(subcommand)]
    Connections(commands::connections::Connections),
    /// Describe, set and delete the configs of topics, brokers and groups
    #[command(subcommand)]
    Configs(commands::configs::Configs),
    /// Move replicas, change the replication factor, and elect leaders
    #[command(subcommand)]
    Partitions(commands::partitions::Partitions),
    /// Send lines of standard input as records
    Produce(commands::produce::Produce),
    /// Print records
    Consume(commands::consume::Consume),
    /// List, show, compare, register and delete the schemas of a schema registry
    Schemas(commands::schemas::Schemas),
    /// Check whether the brokers can take over a schema registry
    #[command(subcommand)]
    Registry(commands::registry::Registry),
    /// List, describe, reset and delete consumer groups
    #[command(subcommand)]
    Groups(commands::groups::Groups),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Transactions(commands::transactions::Transactions),
    /// Check, balance and show the cluster; drain and decommission brokers
    #[command(subcommand)]
    Cluster(commands::cluster::ClusterCommand),
    /// Add and remove voters of the metadata quorum
    #[command(subcommand)]
    Quorum(commands::quorum::QuorumCommand),
    /// Back up the metadata, and repair a cluster that has lost its quorum
    #[command(subcommand)]
    Metadata(commands::metadata::Metadata),
    /// List, upgrade and downgrade feature levels
    #[command(subcommand)]
    Features(commands::features::Features),
    /// List, add and remove ACLs
    #[command(subcommand)]
    Acls(commands::acls::Acls),
    /// List, set and delete SCRAM users
    #[command(subcommand)]
    Users(commands::users::Users),
    /// List, set and delete client quotas
    #[command(subcommand)]
    Quotas(commands::quotas::Quotas),
    /// Create, list, renew and expire delegation tokens
    #[command(subcommand)]
    Tokens(commands::tokens::Tokens),
    /// Keep the addresses and client properties of clusters under names
    #[command(subcommand)]
    Profiles(commands::profiles::Profiles),
    /// Serve a web page that shows the cluster (never changes it)
    Console(console::Console),
    /// Copy topics to another cluster, and fail over to it
    #[command(subcommand)]
    Mirror(commands::mirror::Mirror),
    /// Check a node before Flowstone replaces Apache Kafka, and before the way back
    #[command(subcommand)]
    Migration(migration::Migration),
    /// Back up topics to a directory or to S3, and restore them
    #[command(subcommand)]
    Backup(backup::Backup),
    /// Show and verify tiered storage
    #[command(subcommand)]
    Tiered(tiered::Tiered),
    /// Read a node's files (never changes them)
    #[command(subcommand)]
    Log(commands::log::Log),
    /// Check a node's audit log
    #[command(subcommand)]
    Audit(commands::audit::Audit),
    /// Show the cryptographic module of the FIPS build
    #[command(subcommand)]
    Fips(commands::fips::Fips),
    /// Test that a running cluster allows and denies the right operations
    #[command(subcommand)]
    Drill(commands::drill::Drill),
    /// Diagnose a node, its cluster and its host, and show what to do
    Doctor(commands::doctor::Doctor),
    /// Prepare encrypted disks for a node, and check that the TPM unlocks them
    #[command(subcommand)]
    Disk(commands::disk::Disk),
    /// Check and tune this host for a node
    #[command(subcommand)]
    Host(commands::host::Host),
    /// Estimate the nodes, cores and disks that a workload needs
    Size(commands::size::Size),
    /// Measure a cluster under load
    #[command(subcommand)]
    Bench(commands::bench::Bench),
    /// Print a shell's completion script
    Completions(commands::completions::Completions),
    /// Start a node from the variables of a container, for the image
    #[command(hide = true)]
    Container(commands::container::Container),
    /// Start a node in Kubernetes, or check an upgrade, for the Helm chart
    #[command(hide = true, subcommand)]
    Pod(commands::pod::Pod),
    /// Write the manual pages, for packages
    #[command(hide = true)]
    ManPages(commands::completions::ManPages),
}

/// `flowstone format`, and `flowstone format random-uuid` for hands that know kafka-storage.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
struct FormatOrUuid {
    #[command(flatten)]
    format: Option<commands::format::Format>,
    #[command(subcommand)]
    uuid: Option<UuidCommand>,
}

#[derive(Subcommand, Debug)]
enum UuidCommand {
    /// Print a new cluster id, as `flowstone random-uuid` does
    RandomUuid,
}

fn main() -> ExitCode {
    flowstone_runtime::end_on_any_panic();
    flowstone_runtime::version::set(VERSION);
    let matches = Cli::command().get_matches();
    let Cli { mut common, command } =
        Cli::from_arg_matches(&matches).unwrap_or_else(|it| it.exit());
    if !matches!(command, Command::Profiles(_))
        && let Err(failure) = commands::profiles::apply(&mut common, &matches)
    {
        eprintln!("flowstone: {failure}");
        return ExitCode::from(failure.status());
    }
    commands::profiles::apply_client_file(&mut common, &matches);
    let prints_text_only = matches!(command, Command::Completions(_) | Command::ManPages(_));
    if !prints_text_only && let Err(why) = flowstone_tls::fips_status() {
        eprintln!("flowstone: {why}");
        return ExitCode::from(Failure::Fips(why).status());
    }
    // The console must not use the node's credentials, because each visitor would get the node's
    // permissions. `doctor` must also work with an invalid `server.properties`.
    let may_be_node = !matches!(command, Command::Console(_) | Command::Doctor(_));
    if may_be_node && let Err(error) = common.find_own_node() {
        eprintln!("flowstone: {error:#}");
        return ExitCode::from(FAILED);
    }
    let result = match command {
        Command::Format(FormatOrUuid { format: Some(format), .. }) => format.run(&common),
        Command::Format(FormatOrUuid { format: None, .. }) | Command::RandomUuid => {
            commands::format::random_uuid()
        }
        Command::Info(info) => info.run(&common),
        Command::Topics(topics) => topics.run(&common),
        Command::Who(who) => who.run(&common),
        Command::Connections(connections) => connections.run(&common),
        Command::Configs(configs) => configs.run(&common),
        Command::Produce(produce) => produce.run(&common),
        Command::Consume(consume) => consume.run(&common),
        Command::Schemas(schemas) => schemas.run(&common),
        Command::Registry(registry) => registry.run(&common),
        Command::Groups(groups) => groups.run(&common),
        Command::Transactions(transactions) => transactions.run(&common),
        Command::Cluster(cluster) => cluster.run(&common),
        Command::Partitions(partitions) => partitions.run(&common),
        Command::Quorum(quorum) => quorum.run(&common),
        Command::Metadata(metadata) => metadata.run(&common),
        Command::Features(features) => features.run(&common),
        Command::Acls(acls) => acls.run(&common),
        Command::Users(users) => users.run(&common),
        Command::Quotas(quotas) => quotas.run(&common),
        Command::Tokens(tokens) => tokens.run(&common),
        Command::Profiles(profiles) => profiles.run(&common),
        Command::Console(console) => console.run(&common),
        Command::Mirror(mirror) => mirror.run(&common),
        Command::Migration(migration) => migration.run(&common),
        Command::Backup(backup) => backup.run(&common),
        Command::Tiered(tiered) => tiered.run(&common),
        Command::Log(log) => log.run(&common),
        Command::Audit(audit) => audit.run(&common),
        Command::Fips(fips) => fips.run(&common),
        Command::Drill(drill) => drill.run(&common),
        Command::Doctor(doctor) => doctor.run(&common),
        Command::Disk(disk) => disk.run(&common),
        Command::Host(host) => host.run(&common),
        Command::Size(size) => size.run(&common),
        Command::Bench(bench) => bench.run(&common),
        Command::Completions(completions) => completions.run::<Cli>(),
        Command::Container(container) => container.run(&common),
        Command::Pod(pod) => pod.run(&common),
        Command::ManPages(pages) => pages.run::<Cli>(),
    };
    match result.map_err(Failure::of_client) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flowstone: {error:#}");
            ExitCode::from(error.downcast_ref::<Failure>().map_or(FAILED, Failure::status))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    /// Each command with positional arguments, and each benchmark, shows an example in `--help`.
    #[test]
    fn every_command_shows_an_example() {
        fn walk(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            for inner in command.get_subcommands() {
                walk(inner, &path);
            }
            let help = command.get_after_help().map_or_default(ToString::to_string);
            assert!(help.lines().all(|line| line.len() <= HELP_COLUMNS), "{path} has a long line");
            let has_options = command.get_positionals().next().is_some() || path.contains("bench");
            if !command.has_subcommands() && has_options {
                assert!(help.contains("flowstone "), "{path} has no example");
            }
        }
        walk(&Cli::command(), "");
    }

    #[test]
    fn a_cluster_id_is_made_by_two_names() {
        let made = |line: &str| Cli::try_parse_from(line.split(' ')).map(|cli| cli.command);
        assert!(matches!(made("flowstone random-uuid"), Ok(Command::RandomUuid)));
        let format = |line: &str| match made(line) {
            Ok(Command::Format(format)) => Some(format.format.is_some()),
            _ => None,
        };
        assert_eq!(format("flowstone format random-uuid"), Some(false));
        assert_eq!(format("flowstone format -t MkU3OEVBNTcwNTJENDM2Qg -c f -s"), Some(true));
        assert_eq!(format("flowstone format -c f --ignore-formatted"), Some(true));
        assert_eq!(format("flowstone format"), None);
        assert_eq!(format("flowstone format -c f"), None);
    }

    #[test]
    fn options_that_all_commands_take_may_come_last() {
        let cli = Cli::try_parse_from(["flowstone", "topics", "list", "--json", "-b", "h:1"]);
        let cli = cli.unwrap();
        assert!(cli.common.json);
        assert_eq!(cli.common.bootstrap_server.as_deref(), Some("h:1"));
    }
}
