//! Holds docs/commands.md to the definition of the command line. `UPDATE_DOCS=1` writes the page.

use std::path::Path;

use clap::{Arg, Command, CommandFactory};

use crate::Cli;

const MARKS: (&str, &str) = ("<!-- flowstone -->\n", "<!-- /flowstone -->");

#[test]
fn the_reference_has_every_command_and_option() {
    let mut cli = Cli::command();
    cli.build();
    let sections = sections(&cli, "flowstone");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/commands.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(MARKS.0).expect("the page has the mark");
    let (found, after) = rest.split_once(MARKS.1).expect("the block ends");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, [before, MARKS.0, &sections, MARKS.1, after].concat()).unwrap();
        return;
    }
    assert!(
        found == sections,
        "docs/commands.md is out of date; to update it:\n\
         UPDATE_DOCS=1 cargo test -p flowstone-cli --bin flowstone docs"
    );
}

/// The section of a command, followed by those of its subcommands. `name` includes the parent commands.
fn sections(command: &Command, name: &str) -> String {
    let depth = name.matches(' ').count();
    let mut parts = vec![format!("{} {name}\n", if depth < 2 { "##" } else { "###" })];
    parts.extend(command.get_about().map(|about| format!("{}\n", escaped(&about.to_string()))));

    let subcommands = command.get_subcommands();
    let subcommands: Vec<_> =
        subcommands.filter(|sub| !sub.is_hide_set() && sub.get_name() != "help").collect();
    if depth == 0 {
        let rows = subcommands.iter().map(|sub| {
            let about = sub.get_about().map_or_default(ToString::to_string);
            format!("| [`{0}`](#{name}-{0}) | {1} |\n", sub.get_name(), escaped(&about))
        });
        parts.push(table("command", rows));
    }

    // Every command inherits the global options, so only the first section lists them.
    let shown = command.get_arguments().filter(|arg| {
        !arg.is_hide_set() && arg.get_id() != "help" && (depth == 0 || !arg.is_global_set())
    });
    parts.push(table("argument", shown.map(row)));
    let examples = command.get_after_long_help().or(command.get_after_help());
    parts.extend(examples.map(|text| format!("```text\n{text}\n```\n")));

    parts
        .extend(subcommands.iter().map(|sub| sections(sub, &format!("{name} {}", sub.get_name()))));
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// Empty if there are no rows.
fn table(first_column: &str, rows: impl Iterator<Item = String>) -> String {
    let rows: String = rows.collect();
    if rows.is_empty() { rows } else { format!("| {first_column} | meaning |\n|---|---|\n{rows}") }
}

fn row(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let short = short.map_or_default(|short| format!("`-{short}`, "));
    let help = arg.get_help().map(ToString::to_string);
    let mut facts: Vec<_> = help.iter().map(|help| escaped(help)).collect();
    if arg.is_required_set() && !arg.is_positional() {
        facts.push("Required".to_owned());
    }
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        let values: Vec<_> = values.map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() {
            facts.push(format!("One of {}", values.join(", ")));
        }
        let defaults = arg.get_default_values().iter();
        facts.extend(defaults.map(|value| format!("Default: `{}`", value.display())));
    }
    facts.extend(arg.get_env().map(|name| format!("Environment: `{}`", name.display())));
    format!("| {short}`{}` | {} |\n", arg.to_string().replace('|', "\\|"), facts.join(". "))
}

/// Help text for a table cell. Its code spans stay as they are.
fn escaped(text: &str) -> String {
    let pieces = text.trim_end_matches('.').split('`').enumerate().map(|(index, piece)| {
        let is_code = index % 2 == 1;
        if is_code { piece.to_owned() } else { piece.replace('*', "\\*").replace('<', "&lt;") }
    });
    pieces.collect::<Vec<_>>().join("`").replace('|', "\\|").replace('\n', " ")
}
