//! The structure of the code: no import cycle in the crates of a shard, and which folder may depend on which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The text of each file under `dir`, by its module path: `fetch/mod.rs` is `fetch`.
fn modules(dir: &Path, path: &str, found: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap().path();
        let name = entry.file_stem().unwrap().to_str().unwrap();
        let module = match (path, name) {
            (path, "mod") => path.to_owned(),
            ("", name) => name.to_owned(),
            (path, name) => format!("{path}::{name}"),
        };
        if entry.is_dir() {
            modules(&entry, &module, found);
        } else {
            let text = std::fs::read_to_string(&entry).unwrap();
            let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            found.insert(module, shipped.to_owned());
        }
    }
}

/// `a::{b, c::{d}}` is `a::b` and `a::c::d`.
fn expand(path: &str) -> Vec<String> {
    let Some((before, group)) = path.split_once('{') else { return vec![path.to_owned()] };
    let group = group.strip_suffix('}').expect("a group ends");
    let mut depth = 0;
    let mut from = 0;
    let mut all = Vec::new();
    for (at, byte) in group.bytes().chain(*b",").enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' if depth == 0 => {
                let part = expand(group[from..at].trim());
                all.extend(part.into_iter().map(|part| format!("{before}{part}")));
                from = at + 1;
            }
            _ => {}
        }
    }
    all
}

/// The modules that `module` imports from.
fn imports(module: &str, modules: &BTreeMap<String, String>) -> BTreeSet<String> {
    let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
    let uses = modules[module].split(';').filter_map(|text| {
        let line = text.rfind("\nuse ").map(|at| &text[at + "\nuse ".len()..])?;
        Some(line.split_whitespace().collect::<Vec<_>>().join(""))
    });
    let names = uses.flat_map(|path| expand(&path)).filter_map(|path| {
        let own = path.strip_prefix("crate::").map(str::to_owned);
        own.or_else(|| Some(format!("{parent}::{}", path.strip_prefix("super::")?)))
    });
    let owners = names.filter_map(|name| {
        let mut name = name.trim_start_matches("::");
        while !modules.contains_key(name) {
            name = name.rsplit_once("::")?.0;
        }
        Some(name.to_owned())
    });
    // A parent names its children without an import.
    let children = modules.keys().filter(|child| {
        let name = child.strip_prefix(module).and_then(|rest| rest.strip_prefix("::"));
        name.is_some_and(|name| names_module(&modules[module], name))
    });
    owners.chain(children.cloned()).filter(|owner| owner != module).collect()
}

/// Whether the code in `text` has a path that begins with `name`.
fn names_module(text: &str, name: &str) -> bool {
    let path = format!("{name}::");
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let mut before = code.flat_map(|line| line.match_indices(&path).map(|(at, _)| &line[..at]));
    before.any(|text| !text.ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':'))
}

#[test]
fn no_file_imports_itself_by_way_of_others() {
    let broker = imports_in("broker");
    assert!(broker["network::connection"].contains("api"), "the imports are read");
    assert!(imports_in("shard")["fetch"].contains("connections::client"), "those of folders, too");
    assert!(broker["api"].contains("api::handler"), "and what a parent uses of its children");
    for name in ["base", "broker", "replicas", "security", "shard"] {
        let left = circles(imports_in(name));
        assert!(left.is_empty(), "these files of node/{name} import each other: {left:#?}");
    }
}

/// The modules that each module imports from.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The imports within the crate `node/{name}`.
fn imports_in(name: &str) -> Imports {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src");
    let mut all = BTreeMap::new();
    modules(&src, "", &mut all);
    all.keys().map(|module| (module.clone(), imports(module, &all))).collect()
}

/// The modules that are part of an import cycle.
fn circles(mut left: Imports) -> Imports {
    // A module that imports no remaining module is in no cycle.
    while let Some(leaf) =
        left.iter().find(|(_, imports)| imports.is_empty()).map(|(leaf, _)| leaf.clone())
    {
        left.remove(&leaf);
        for imports in left.values_mut() {
            imports.remove(&leaf);
        }
    }
    // Neither is a module that no remaining module imports.
    while let Some(root) =
        left.keys().find(|module| left.values().all(|imports| !imports.contains(*module))).cloned()
    {
        left.remove(&root);
    }
    left
}

/// The folders that the crates of a folder may depend on. The first row that matches a crate counts.
const ALLOWED: &[(&str, &[&str])] = &[
    ("storage", &["storage"]),
    ("quorum", &["storage", "quorum"]),
    ("tls", &["storage/types", "tls"]),
    ("node/protocol", &["storage", "quorum", "tls", "node/protocol"]),
    ("node/rules", &["storage", "quorum", "tls", "node/protocol", "node/rules"]),
    ("node/io", &["storage", "tls", "node/protocol", "node/io"]),
    ("node", &["storage", "quorum", "tls", "node"]),
    ("tools", &["storage", "quorum", "tls", "node", "tools"]),
];

/// Test rigs and benchmarks may depend on everything, and nothing that ships may depend on them.
fn ships(folder: &Path) -> bool {
    !folder.starts_with("tools/testing") && !folder.starts_with("benches")
}

#[test]
fn each_folder_depends_only_on_the_folders_below_it() {
    let output = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let workspace: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let root = workspace["workspace_root"].as_str().unwrap();
    let relative = |path: &str| Path::new(path).strip_prefix(root).unwrap().to_owned();
    let mut checked = 0;
    for package in workspace["packages"].as_array().unwrap() {
        let manifest = relative(package["manifest_path"].as_str().unwrap());
        if !ships(&manifest) {
            continue;
        }
        let row = ALLOWED.iter().find(|(folder, _)| manifest.starts_with(folder));
        let (_, allowed) = row.unwrap_or_else(|| panic!("{} has no row", manifest.display()));
        let dependencies = package["dependencies"].as_array().unwrap().iter();
        let shipped = dependencies.filter(|dependency| dependency["kind"] != "dev");
        for used in shipped.filter_map(|dependency| dependency["path"].as_str().map(relative)) {
            let is_allowed = ships(&used) && allowed.iter().any(|folder| used.starts_with(folder));
            assert!(is_allowed, "{} must not depend on {}", manifest.display(), used.display());
            checked += 1;
        }
    }
    assert!(checked > 100, "cargo metadata listed only {checked} dependencies");
}

/// Otherwise each change of node/store would rebuild the command `flowstone`.
#[test]
fn the_command_does_not_depend_on_the_store() {
    let words = ["tree", "--offline", "--edges", "normal", "--package", "flowstone-cli"];
    let output = std::process::Command::new(env!("CARGO")).args(words).output().unwrap();
    let tree = String::from_utf8_lossy(&output.stdout);
    assert!(tree.contains("flowstone-log ") && !tree.contains("flowstone-store "), "{output:?}");
}
