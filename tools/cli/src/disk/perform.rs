//! Does the steps of a plan. If one fails, those before it are taken back, as far as that is possible: the disk stays
//! erased.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

use super::plan::{Action, Key, Program, Step, reload};
use crate::durable::sync_parent;
use crate::host::Root;

/// Runs a program with the recovery key; an error says what it complained about.
pub type Run<'a> = &'a mut dyn FnMut(&Program, &str) -> anyhow::Result<()>;

/// Does the steps in order, and tells of each before.
pub fn perform(
    root: &Root,
    steps: &[Step],
    key: &str,
    run: Run<'_>,
    mut tell: impl FnMut(&Step) -> io::Result<()>,
) -> anyhow::Result<()> {
    for (at, step) in steps.iter().enumerate() {
        let done = tell(step).map_err(Into::into).and_then(|()| act(root, &step.action, key, run));
        let Err(error) = done else { continue };
        let error = error.context(format!("{}: failed", step.what));
        let undos = steps[..at].iter().rev().filter_map(|step| step.undo.as_ref());
        let left: Vec<String> = undos
            .filter_map(|undo| Some((undo, act(root, undo, key, run).err()?)))
            .map(|(undo, error)| format!("\n  {undo}: {error:#}"))
            .collect();
        // If systemd cannot forget the lines that are gone, it does at the next boot.
        let _ = run(&reload(), key);
        if left.is_empty() {
            let disk = if at == 0 { "may still have its data" } else { "has no data now" };
            return Err(error.context(format!("the disk {disk}; the host is as it was before")));
        }
        bail!(
            "{error:#}\nThe steps before it could not all be taken back. Do this by hand:{}",
            left.concat()
        );
    }
    Ok(())
}

fn act(root: &Root, action: &Action, key: &str, run: Run<'_>) -> anyhow::Result<()> {
    match action {
        Action::Run(program) => run(program, key),
        Action::Add(file, line) => edit(&root.at(file), |text| {
            let gap = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
            format!("{text}{gap}{line}\n")
        })
        .with_context(|| (*file).to_owned()),
        Action::Remove(file, line) => edit(&root.at(file), |text| {
            text.split_inclusive('\n').filter(|there| there.trim_end() != line).collect()
        })
        .with_context(|| (*file).to_owned()),
    }
}

/// Replaces a file as a whole, so that a crash leaves the old text or the new one.
fn edit(path: &Path, change: impl FnOnce(&str) -> String) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let (text, mode) = match fs::read_to_string(&path) {
        Ok(text) => (text, Some(fs::metadata(&path)?.permissions())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (String::new(), None),
        Err(error) => return Err(error),
    };
    let new = path.with_extension("flowstone-new");
    let mut file = fs::File::create(&new)?;
    if let Some(mode) = mode {
        file.set_permissions(mode)?;
    }
    file.write_all(change(&text).as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, &path)?;
    sync_parent(&path)
}

/// Runs a program of this host.
pub fn run(program: &Program, key: &str) -> anyhow::Result<()> {
    let mut command = Command::new(program.name);
    command.args(&program.words).env("LC_ALL", "C").stdout(Stdio::piped()).stderr(Stdio::piped());
    command.stdin(if program.key == Key::Input { Stdio::piped() } else { Stdio::null() });
    if program.key == Key::Environment {
        command.env("PASSWORD", key);
    }
    let mut child = command.spawn().with_context(|| program.name)?;
    if let Some(mut input) = child.stdin.take() {
        // A program that ends early says itself what is wrong.
        let _ = input.write_all(key.as_bytes());
    }
    let output = child.wait_with_output().with_context(|| program.name)?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    bail!("`{program}` ended with {}: {}", output.status, said.trim())
}

#[cfg(test)]
mod tests {
    use super::super::plan::{CRYPTTAB, FSTAB, Wanted, steps};
    use super::*;
    use anyhow::ensure;

    const CRYPTTAB_BEFORE: &str = "# <name> <device>\nroot UUID=1 none luks";
    const FSTAB_BEFORE: &str = "/dev/vda / ext4 defaults 0 1\r\n";

    /// A host that is made of two files, and whose program number `bad` fails.
    fn perform_with(name: &str, bad: Option<usize>) -> (String, Vec<String>, [String; 2]) {
        let root = Root(
            std::env::temp_dir().join(format!("flowstone-disk-{}-{name}", std::process::id())),
        );
        fs::create_dir_all(root.at("/etc")).unwrap();
        fs::write(root.at(CRYPTTAB), CRYPTTAB_BEFORE).unwrap();
        fs::write(root.at(FSTAB), FSTAB_BEFORE).unwrap();
        let wanted = Wanted {
            device: "/dev/sdb".to_owned(),
            bytes: 1 << 40,
            name: "disk1".to_owned(),
            uuid: "2".to_owned(),
            by_tpm: true,
            has_selinux: false,
            cpus: 4,
        };
        let mut ran = Vec::new();
        let mut run = |program: &Program, key: &str| {
            assert_eq!(key, "secret");
            ran.push(format!("{} {}", program.name, program.words[0]));
            ensure!(bad != Some(ran.len()), "no");
            Ok(())
        };
        let done = perform(&root, &steps(&wanted), "secret", &mut run, |_| Ok(()));
        let files = [CRYPTTAB, FSTAB].map(|file| fs::read_to_string(root.at(file)).unwrap());
        fs::remove_dir_all(&root.0).unwrap();
        (done.err().map_or(String::new(), |error| format!("{error:#}")), ran, files)
    }

    #[test]
    fn lines_are_added_behind_a_last_line_without_an_end() {
        let (error, ran, [crypttab, fstab]) = perform_with("whole", None);
        assert_eq!((&*error, ran.len()), ("", 10));
        assert!(
            crypttab.starts_with(&format!("{CRYPTTAB_BEFORE}\ndisk1 UUID=2 none luks,")),
            "{crypttab}"
        );
        assert!(fstab.starts_with(&format!("{FSTAB_BEFORE}/dev/mapper/disk1 ")), "{fstab}");
    }

    #[test]
    fn a_disk_is_not_called_empty_if_the_first_step_fails() {
        let (error, _, _) = perform_with("first", Some(1));
        assert!(error.starts_with("the disk may still have its data;"), "{error}");
    }

    #[test]
    fn a_step_that_fails_takes_back_those_before_it() {
        // The ninth program mounts the disk.
        let (error, ran, [crypttab, fstab]) = perform_with("mount", Some(9));
        assert_eq!(
            error,
            "the disk has no data now; the host is as it was before: Mount the disk: failed: no"
        );
        let undone =
            ["rmdir /var/lib/flowstone/disk1", "systemctl stop", "systemctl daemon-reload"];
        assert_eq!(ran[9..], undone);
        assert_eq!((crypttab, &*fstab), (format!("{CRYPTTAB_BEFORE}\n"), FSTAB_BEFORE));
    }

    #[test]
    fn what_cannot_be_taken_back_is_named() {
        let open = Program { name: "open", words: Vec::new(), key: Key::Unused };
        let close = Program { name: "close", words: vec!["disk1".to_owned()], ..open.clone() };
        let format = Program { name: "format", ..open.clone() };
        let step = |what, program, undo| Step { what, action: Action::Run(program), undo };
        let steps =
            [step("Open it", open, Some(Action::Run(close))), step("Format it", format, None)];
        let mut run = |program: &Program, _: &str| match program.name {
            "open" => Ok(()),
            _ => bail!("no"),
        };
        let root = Root(std::env::temp_dir());
        let error = perform(&root, &steps, "", &mut run, |_| Ok(())).unwrap_err().to_string();
        assert!(error.starts_with("Format it: failed: no\n"), "{error}");
        assert!(error.ends_with("Do this by hand:\n  close disk1: no"), "{error}");
    }

    #[test]
    fn a_program_gets_the_key_but_not_as_an_argument() {
        let shell = |script: &str, key| {
            run(
                &Program { name: "sh", words: vec!["-c".to_owned(), script.to_owned()], key },
                "secret",
            )
        };
        shell("test \"$(cat)\" = secret && test -z \"$PASSWORD\"", Key::Input).unwrap();
        shell("test \"$PASSWORD\" = secret && test -z \"$(cat)\"", Key::Environment).unwrap();
        let error = shell("echo broken >&2; exit 3", Key::Unused).unwrap_err().to_string();
        assert!(error.ends_with("ended with exit status: 3: broken"), "{error}");
    }
}
