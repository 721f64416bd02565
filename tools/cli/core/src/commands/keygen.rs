//! `flowstone mirror keygen`: creates and rotates the keys of field rules and backups.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use anyhow::Context;
use clap::Args;
use flowstone_protect::Keys;
use serde_json::json;

use crate::Common;
use crate::durable::sync_parent;
use crate::failure::Failure;
use crate::output::done;
use crate::protection::read_keys;

const EXAMPLES: &str = "\
Examples:
  flowstone mirror keygen /etc/flowstone/mirror.keys
  flowstone mirror keygen /etc/flowstone/mirror.keys --rotate

Keep a copy of the file in a safe place. Encrypted fields and backups cannot be read without it.";

/// `flowstone mirror keygen`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Keygen {
    /// The key file
    file: String,
    /// Add a new key for encryption to the file. The old keys stay for decryption, and tokens do not change
    #[arg(long)]
    rotate: bool,
}

impl Keygen {
    /// Writes the file.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let file = &self.file;
        let (id, advice) = if self.rotate {
            let mut keys = read_keys(file)?;
            let id = keys.rotate();
            replace(Path::new(file), &keys).with_context(|| file.clone())?;
            (id, "Give the file to its readers first, then restart the mirror or the backup.")
        } else {
            let keys = Keys::generate();
            match create(Path::new(file), &keys) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    let why = format!("{file} exists. Add --rotate to add a new key to it");
                    return Err(Failure::Usage(why).into());
                }
                created => created.with_context(|| file.clone())?,
            };
            (keys.ids().last().expect("one was made"), "Keep a copy of the file in a safe place.")
        };
        let line = format!("{file} encrypts with the new key {id}. {advice}");
        Ok(done(common.json, &json!({ "file": file, "key_id": id.to_string() }), line)?)
    }
}

/// Creates a file that only its owner can read.
fn create(path: &Path, keys: &Keys) -> io::Result<File> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(keys.to_text().as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(path)))?;
    sync_parent(path)?;
    Ok(file)
}

/// Replaces the file in one step, so that a crash loses no key. Its owner and its mode stay.
fn replace(path: &Path, keys: &Keys) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let old = fs::metadata(&path)?;
    let new = path.with_added_extension(std::process::id().to_string());
    let file = create(&new, keys)?;
    let replaced = fchown(&file, Some(old.uid()), Some(old.gid()))
        .and_then(|()| file.set_permissions(old.permissions()))
        .and_then(|()| fs::rename(&new, &path));
    replaced.inspect_err(|_| drop(fs::remove_file(&new)))?;
    sync_parent(&path)
}
