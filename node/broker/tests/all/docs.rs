//! The manual says what the daemon does: its references are generated from the code, and its examples are accepted.

use flowstone_broker::metrics_table;
use flowstone_config::{Config, File, Outside, reference, server_key};
use flowstone_wire::{compatibility_table, permissions_table};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

const APIS: (&str, &str) = ("<!-- apis -->\n", "<!-- /apis -->");
const PERMISSIONS: (&str, &str) = ("<!-- permissions -->\n", "<!-- /permissions -->");
const EXTENSIONS: (&str, &str) = ("<!-- extensions -->\n", "<!-- /extensions -->");
const KEYS: (&str, &str) = ("<!-- keys -->\n", "<!-- /keys -->");
const METRICS: (&str, &str) = ("<!-- metrics -->\n", "<!-- /metrics -->");
const DAEMON: (&str, &str) = ("<!-- flowstoned -->\n", "<!-- /flowstoned -->");
const EXAMPLE: (&str, &str) = ("<!-- example -->\n```properties\n", "```\n<!-- /example -->");

fn page(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name)
}

/// What stands before, between and after two marks of a text.
fn cut<'a>(text: &'a str, (begin, end): (&str, &str)) -> [&'a str; 3] {
    let (before, rest) = text.split_once(begin).expect("the page has the mark");
    let (block, after) = rest.split_once(end).expect("the block ends");
    [before, block, after]
}

/// Checks the table between the marks of a page, or writes it with `UPDATE_DOCS=1`.
fn check_table(name: &str, marks: (&str, &str), table: &str) {
    // Several tests may rewrite the same page.
    static PAGES: Mutex<()> = Mutex::new(());
    let _locked = PAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let path = page(name);
    let text = std::fs::read_to_string(&path).unwrap();
    let [before, block, after] = cut(&text, marks);
    if block == table {
        return;
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, format!("{before}{}{table}{}{after}", marks.0, marks.1)).unwrap();
        return;
    }
    panic!(
        "the table in docs/{name} is out of date; to update it:\n\
         UPDATE_DOCS=1 cargo test -p flowstone-broker --test all docs"
    );
}

#[test]
fn the_table_of_apis_is_the_one_that_is_served() {
    check_table("reference-apis.md", APIS, &compatibility_table());
}

#[test]
fn the_table_of_permissions_is_the_one_that_is_enforced() {
    check_table("reference-apis.md", PERMISSIONS, &permissions_table());
}

#[test]
fn the_reference_has_every_extension_of_the_protocol() {
    check_table("reference-apis.md", EXTENSIONS, &flowstone_schema::extensions::markdown());
}

#[test]
fn the_reference_has_every_configuration_key() {
    check_table("reference-keys.md", KEYS, &reference::markdown());
}

#[test]
fn the_reference_has_every_metric() {
    check_table("reference-metrics.md", METRICS, &metrics_table());
}

#[test]
fn the_reference_has_the_options_of_the_daemon() {
    let help = |subcommand: &[&str]| {
        let mut daemon = Command::new(env!("CARGO_BIN_EXE_flowstoned"));
        let output = daemon.args(subcommand).arg("-h").env_clear().output().unwrap();
        assert!(output.status.success(), "{output:?}");
        format!("```text\n{}```\n", String::from_utf8(output.stdout).unwrap())
    };
    check_table("commands.md", DAEMON, &[help(&[]), help(&["dev"]), help(&["config"])].join("\n"));
}

#[test]
fn the_example_file_is_taken_without_a_warning() {
    let text = std::fs::read_to_string(page("configuration.md")).unwrap();
    let [_, example, _] = cut(&text, EXAMPLE);
    let file = File { name: "server.properties", bytes: example.as_bytes() };
    let loaded = Config::load(Some(file), &[]).unwrap();
    assert_eq!(loaded.warnings, Vec::<String>::new());
    assert_eq!(loaded.config.all_dirs().count(), 2);
}

/// The file that packages install.
#[test]
fn the_packaged_configuration_is_taken_without_a_warning() {
    let path = page("../packaging/service/server.properties");
    let bytes = std::fs::read(path).unwrap();
    let loaded =
        Config::load(Some(File { name: "server.properties", bytes: &bytes }), &[]).unwrap();
    assert_eq!(loaded.warnings, Vec::<String>::new());
    // What is commented out is right, too.
    let text = String::from_utf8(bytes).unwrap();
    let whole = text.lines().map(|line| match line.strip_prefix('#') {
        Some(key) if key.contains('=') && !key.starts_with(' ') => key,
        _ => line,
    });
    let whole = whole.collect::<Vec<_>>().join("\n");
    let file = File { name: "server.properties", bytes: whole.as_bytes() };
    assert_eq!(Config::load(Some(file), &[]).unwrap().warnings, Vec::<String>::new());
}

/// Each block of keys for a server, added to the complete example.
#[test]
fn the_steps_to_tls_are_taken() {
    let text = std::fs::read_to_string(page("configuration.md")).unwrap();
    let [_, example, _] = cut(&text, EXAMPLE);
    let pages = ["tls.md", "security.md", "acls.md", "audit-log.md", "authentication.md"];
    let text = pages.map(|name| std::fs::read_to_string(page(name)).unwrap()).concat();
    let blocks = text.split("```properties\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut whole = example.to_owned();
    for block in blocks.filter(|block| !block.starts_with("security.protocol")) {
        whole.push_str(block);
        let file = File { name: "server.properties", bytes: whole.as_bytes() };
        let read = |_: &str| Ok(b"keystore.password=x".to_vec());
        let outside = Outside { read, variable: |_| Some("x".to_owned()) };
        let loaded = Config::load_with(Some(file), &[], outside);
        assert!(loaded.is_ok(), "{block}: {loaded:?}");
    }
    assert!(whole.contains("ssl.client.auth=required") && whole.contains("config.providers"));
}

/// Keys with values that pages name in their text, such as `flowstone.metrics.listener=0.0.0.0:9644`.
#[test]
fn settings_in_the_text_are_taken() {
    let mut settings = Vec::new();
    let pages = [
        "install.md",
        "servers.md",
        "configuration.md",
        "guarantees.md",
        "administration.md",
        "memory.md",
        "metrics.md",
        "troubleshooting.md",
        "repair.md",
    ];
    for name in pages {
        let text = std::fs::read_to_string(page(name)).unwrap();
        let code = text.split('`').skip(1).step_by(2).filter_map(|code| code.split_once('='));
        let ours = code.filter(|(key, _)| server_key(key).is_some());
        settings.extend(ours.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    assert!(settings.iter().any(|(key, _)| key == "flowstone.metrics.listener"), "{settings:?}");
    for setting in settings {
        let loaded = Config::dev("/data", 9092, std::slice::from_ref(&setting));
        assert!(loaded.is_ok(), "{setting:?}: {:?}", loaded.err());
    }
}
