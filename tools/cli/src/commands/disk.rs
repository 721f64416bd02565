//! `flowstone disk`: encrypted disks for a node.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;

use anyhow::{Context, Error, bail, ensure};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::Common;
use crate::disk::{self, Disk as Device, Run, Step, Wanted};
use crate::durable::sync_parent;
use crate::failure::Failure;
use crate::finding::{self, State};
use crate::host::Root;
use crate::output::{Table, bytes_text, done, say};

const PREPARE_EXAMPLES: &str = "\
Examples:
  sudo flowstone disk prepare /dev/nvme1n1 --dry-run   shows the steps as shell commands
  sudo flowstone disk prepare /dev/nvme1n1
  sudo flowstone disk prepare /dev/nvme1n1 --yes --recovery-key-file /root/disk1.key

The disk gets LUKS2, XFS and a mount point below /var/lib/flowstone. It is mounted now and at each boot.
The TPM opens it as long as the state of Secure Boot (PCR 7) stays as it is, and the recovery key always.";
const STATUS_EXAMPLES: &str = "\
Examples:
  sudo flowstone disk status

The exit status is 1 if a prepared disk is not mounted, or if the TPM does not unlock it now.";
const REENROLL_EXAMPLES: &str = "\
Examples:
  sudo flowstone disk reenroll disk1 --dry-run
  ssh b4 sudo flowstone disk reenroll disk1 <disk1.key

The recovery key is read from standard input. The data and the recovery key stay as they are.";

/// `flowstone disk`.
#[derive(Subcommand, Debug)]
pub enum Disk {
    /// Erase a disk, encrypt it and mount it for a node
    #[command(after_help = PREPARE_EXAMPLES)]
    Prepare(Prepare),
    /// Show whether the prepared disks are mounted, and whether the TPM unlocks them
    #[command(after_help = STATUS_EXAMPLES)]
    Status,
    /// Let the TPM unlock a disk again, after a firmware update or in another server
    #[command(after_help = REENROLL_EXAMPLES)]
    Reenroll {
        /// The name of the disk, such as disk1
        name: String,
        /// Only show the steps
        #[arg(long)]
        dry_run: bool,
    },
}

/// `flowstone disk prepare`.
#[derive(Args, Debug)]
pub struct Prepare {
    /// The disk or partition to erase, such as /dev/nvme1n1
    device: PathBuf,
    /// Name of the encrypted disk, and of its mount point below /var/lib/flowstone [default: disk1, or the next that is free]
    #[arg(long, value_parser = disk::parse_name)]
    name: Option<String>,
    /// Only show the steps
    #[arg(long)]
    dry_run: bool,
    /// Do not ask; a disk that is not empty is then refused
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Use no TPM: a person types the recovery key after each boot
    #[arg(long)]
    no_tpm: bool,
    /// Write the recovery key to this new file instead of the screen
    #[arg(long, value_name = "FILE", conflicts_with = "dry_run")]
    recovery_key_file: Option<PathBuf>,
}

impl Disk {
    /// Runs the command.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Prepare(prepare) => prepare.run(common),
            Self::Status => status(common),
            Self::Reenroll { name, dry_run } => reenroll(common, name, *dry_run),
        }
    }
}

fn status(common: &Common) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "only root can test the disks: use sudo");
    let root = Root(PathBuf::from("/"));
    let disks = disk::prepared(&root).map_err(Error::msg)?;
    if disks.is_empty() {
        eprintln!("This host has no disk of `flowstone disk prepare`.");
    }
    let findings = disk::status(&root, &disks, &mut disk::run);
    finding::print(&findings, common.json)?;
    finding::outcome(&findings)
}

fn reenroll(common: &Common, name: &str, dry_run: bool) -> anyhow::Result<()> {
    let disks = disk::prepared(&Root(PathBuf::from("/"))).map_err(Error::msg)?;
    let disk = disks.iter().find(|it| it.name == name && it.by_tpm).ok_or_else(|| {
        Failure::Usage(format!(
            "no prepared disk {name} uses the TPM; `flowstone disk status` shows the disks"
        ))
    })?;
    let steps = disk::reenrollment(disk);
    if dry_run {
        return Ok(show(
            steps.iter().map(|(what, program)| (*what, program.to_string())),
            common.json,
        )?);
    }
    if let Some(obstacle) = disk::tpm_obstacle() {
        bail!("{name} was not changed: {obstacle}");
    }
    eprint!("Recovery key of {name}: ");
    let mut key = String::new();
    io::stdin().read_line(&mut key)?;
    for (what, program) in &steps {
        disk::run(program, key.trim()).with_context(|| format!("{what}: failed"))?;
    }
    Ok(done(
        common.json,
        &json!({ "name": name }),
        format_args!("The TPM unlocks {name}, and it is mounted."),
    )?)
}

impl Prepare {
    fn run(&self, common: &Common) -> anyhow::Result<()> {
        let root = Root(PathBuf::from("/"));
        let device = Device::look(&self.device)?;
        let wanted = Wanted {
            device: device.path.clone(),
            bytes: device.bytes,
            name: self.name.clone().unwrap_or_else(|| disk::free_name(&root)),
            uuid: disk::new_uuid().context("/dev/urandom")?,
            by_tpm: !self.no_tpm,
            has_selinux: root.at("/sys/fs/selinux/enforce").exists(),
            cpus: available_parallelism().map_or(1, |cpus| cpus.get() as u64),
        };
        let steps = disk::steps(&wanted);
        let obstacles = disk::obstacles(&root, &device, &wanted, !self.yes);
        if self.dry_run || !common.json {
            show(steps.iter().map(|it| (it.what, it.action.to_string())), common.json)?;
        }
        let secure_boot = disk::secure_boot(&root);
        if wanted.by_tpm && secure_boot.state != State::Good {
            eprintln!("flowstone: Secure Boot is off. {}", secure_boot.advice);
        }
        if !obstacles.is_empty() {
            bail!("{} was not changed:\n  {}", device.path, obstacles.join("\n  "));
        }
        if self.dry_run {
            return Ok(());
        }
        if !self.yes {
            ask(&device)?;
        }
        // With --json, standard output has one value only. A key that nobody has read is an error.
        let show_key = |text: &str| {
            if common.json {
                writeln!(io::stderr(), "{text}")
            } else {
                writeln!(io::stdout(), "{text}")
            }
        };
        let tell = |step: &Step| if common.json { Ok(()) } else { say(step.what) };
        let file = self.recovery_key_file.as_deref();
        let key = perform_with_new_key(&root, &steps, file, &mut disk::run, show_key, tell)?;

        let folder = disk::folder(&wanted.name);
        let shown = self.recovery_key_file.is_none().then_some(&key);
        let value = json!({ "device": device.path, "name": wanted.name, "folder": folder, "recovery_key": shown });
        let recovery = match &self.recovery_key_file {
            Some(file) => {
                format!("The recovery key is in {}. Move it to a safe place", file.display())
            }
            None => "The recovery key above is not shown again. Keep it in a safe place".to_owned(),
        };
        let text = format!(
            "\n{recovery}, not on this host: without it, the data is lost if the TPM does not open the disk.\n\
             {folder} is ready: add {folder}/data to log.dirs."
        );
        Ok(done(common.json, &value, text)?)
    }
}

/// Returns the recovery key. It is in `key_file` or shown before the first step, because a run may be interrupted
/// when the disk is encrypted already.
fn perform_with_new_key(
    root: &Root,
    steps: &[Step],
    key_file: Option<&Path>,
    run: Run<'_>,
    show_key: impl FnOnce(&str) -> io::Result<()>,
    tell: impl FnMut(&Step) -> io::Result<()>,
) -> anyhow::Result<String> {
    let key = disk::new_recovery_key();
    match key_file {
        Some(file) => write_key(file, &key).with_context(|| file.display().to_string())?,
        None => show_key(&format!("\nRecovery key: {key}\n"))?,
    }
    let result = disk::perform(root, steps, &key, run, tell);
    if let (Err(_), Some(file)) = (&result, key_file) {
        // The key opens no data, and would be in the way of the next try.
        let _ = fs::remove_file(file);
    }
    result.map(|()| key)
}

/// Prints what each step is for, and its shell command.
fn show(mut steps: impl Iterator<Item = (&'static str, String)>, json: bool) -> io::Result<()> {
    if json {
        let mut table = Table::new(&["step", "command"]);
        for (what, command) in steps {
            table.push([json!(what), json!(command)]);
        }
        return table.print(true);
    }
    steps.try_for_each(|(what, command)| say(format_args!("# {what}\n{command}")))
}

/// Goes on only if a person types the name of the disk.
fn ask(device: &Device) -> anyhow::Result<()> {
    let Device { path, bytes, .. } = device;
    let name = path.rsplit('/').next().unwrap_or(path);
    let contents = device.contents().unwrap_or_default();
    eprint!("\nThis erases {path} ({}):\n{contents}\n", bytes_text(*bytes as f64));
    eprint!("Type {name} to erase it: ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if answer.trim() != name {
        bail!("{path} was not changed");
    }
    Ok(())
}

/// Only root can read the file. An older key is not overwritten. There is no line end: cryptsetup takes the whole file
/// as the key.
fn write_key(path: &Path, key: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(key.as_bytes())?;
    file.sync_all()?;
    sync_parent(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn the_recovery_key_is_shown_before_the_first_step() {
        let wanted = Wanted {
            device: "/dev/nothing".to_owned(),
            bytes: 1 << 40,
            name: "disk1".to_owned(),
            uuid: "2".to_owned(),
            by_tpm: true,
            has_selinux: false,
            cpus: 4,
        };
        let screen = RefCell::new(String::new());
        let show_key = |text: &str| {
            screen.borrow_mut().push_str(text);
            Ok(())
        };
        // The steps that only run programs: no file is changed.
        let root = Root("/nothing".into());
        let steps = &disk::steps(&wanted)[..2];
        let run: Run<'_> = &mut |_, key| {
            assert!(screen.borrow().contains(key), "a step runs before the key is shown");
            Ok(())
        };
        perform_with_new_key(&root, steps, None, run, show_key, |_| Ok(())).unwrap();
    }
}
