//! Lists the daemon's modules and the crates that it is built from: `flowstone.log.filter` names them.
//! Also gives the daemon a build id, by which a debugger finds its symbols. Not every C compiler adds one.

use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rustc-link-arg-bins=-Wl,--build-id=sha1");
    let mut modules = Vec::new();
    for path in [
        "base",
        "broker",
        "replicas",
        "io/runtime",
        "security",
        "security-settings",
        "shard",
        "store",
    ] {
        let folder = Path::new("..").join(path).join("src");
        let name = path.trim_start_matches("io/").replace('-', "_");
        println!("cargo::rerun-if-changed={}", folder.display());
        add(&folder, &format!("flowstone_{name}"), &mut modules)?;
    }
    modules.sort();
    let lock = Path::new("../../Cargo.lock");
    println!("cargo::rerun-if-changed={}", lock.display());
    let text = fs::read_to_string(lock)?;
    let names = text.lines().filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    // The first is the beginning of all names of ours, and so stands for them all.
    let mut crates = vec!["flowstone".to_owned(), "flowstoned".to_owned()];
    crates.extend(names.map(|name| name.replace('-', "_")));
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("crates.rs"), format!("&{crates:?}"))?;
    fs::write(Path::new(&out).join("modules.rs"), format!("&{modules:?}"))
}

/// Adds `module`, whose files are in `folder`, and all modules within it.
fn add(folder: &Path, module: &str, modules: &mut Vec<String>) -> io::Result<()> {
    modules.push(module.to_owned());
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            add(&path, &format!("{module}::{name}"), modules)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            modules.push(format!("{module}::{name}"));
        }
    }
    Ok(())
}
