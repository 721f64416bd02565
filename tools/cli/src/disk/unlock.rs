//! `flowstone disk status` and `disk reenroll`: whether the TPM unlocks the prepared disks, and the repair if it does not.

use std::fs;

use super::perform::Run;
use super::plan::{CRYPTTAB, FSTAB, Key, Program, enroll, folder, opened};
use crate::finding::{Finding, State};
use crate::host::Root;

/// The firmware's variable SecureBoot: four bytes of attributes, and the value.
const SECURE_BOOT: &str =
    "/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// An encrypted disk that is mounted below /var/lib/flowstone at boot.
#[derive(Debug)]
pub struct Prepared {
    /// Its name in crypttab.
    pub name: String,
    device: String,
    /// Whether the TPM is to unlock it.
    pub by_tpm: bool,
}

/// The disks that crypttab and fstab have as `disk prepare` has entered them.
pub fn prepared(root: &Root) -> Result<Vec<Prepared>, String> {
    if !root.at(CRYPTTAB).exists() {
        return Ok(Vec::new());
    }
    let crypttab = root.text(CRYPTTAB)?;
    let fstab = root.text(FSTAB)?;
    let disk = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let [name, device, _, options] = words[..] else { return None };
        let mount = [opened(name), folder(name)];
        fstab.lines().find(|line| line.split_whitespace().take(2).eq(&mount))?;
        let device = device.replace("UUID=", "/dev/disk/by-uuid/");
        Some(Prepared { name: name.to_owned(), device, by_tpm: options.contains("tpm2-device=") })
    };
    Ok(crypttab.lines().filter_map(disk).collect())
}

/// The findings for Secure Boot and for each disk. Nothing is changed.
pub fn status(root: &Root, disks: &[Prepared], run: Run<'_>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(disks.iter().any(|it| it.by_tpm).then(|| secure_boot(root)));
    let mounts = root.text("/proc/self/mounts").unwrap_or_default();
    for Prepared { name, device, by_tpm } in disks {
        let folder = folder(name);
        findings.push(if mounts.lines().any(|line| line.split(' ').nth(1) == Some(&folder)) {
            Finding::good("mount", format!("{name} is mounted at {folder}"))
        } else {
            let advice = format!("The node cannot start. `sudo systemctl start {folder}` mounts the disk, and asks for the recovery key if it is locked.");
            Finding::new("mount", State::Wrong, format!("{name} is not mounted"), &advice)
        });
        if !by_tpm {
            let advice = "After a boot, the node is down until the disk is unlocked.";
            findings.push(Finding::new(
                "unlocking",
                State::Warning,
                format!("{name} does not use the TPM"),
                advice,
            ));
            continue;
        }
        let test =
            Program::new("cryptsetup", &["open", "--test-passphrase", "--token-only", device]);
        findings.push(match run(&test, "") {
            Ok(()) => Finding::good("unlocking", format!("the TPM unlocks {name}")),
            Err(error) => {
                let advice = format!("The disk may stay locked at the next boot. Run `sudo flowstone disk reenroll {name}` with the recovery key.");
                Finding::new("unlocking", State::Wrong, format!("the TPM does not unlock {name}: {error:#}"), &advice)
            }
        });
    }
    findings
}

/// Whether the TPM's keys are bound to signed boot code.
pub fn secure_boot(root: &Root) -> Finding {
    const CHECK: &str = "Secure Boot";
    if fs::read(root.at(SECURE_BOOT)).is_ok_and(|bytes| bytes.get(4) == Some(&1)) {
        return Finding::good(CHECK, "on");
    }
    let advice = "The TPM unlocks the disks for any system that this server boots. Switch Secure Boot on in the firmware, then run `flowstone disk reenroll`.";
    Finding::new(CHECK, State::Warning, "off", advice)
}

/// The steps that bind a disk to the present state of the TPM. The first one proves the recovery key, before the second
/// removes the only other key.
pub fn reenrollment(Prepared { name, device, .. }: &Prepared) -> [(&'static str, Program); 4] {
    let test = Program::new(
        "cryptsetup",
        &["open", "--test-passphrase", "--disable-external-tokens", "--key-file", "-", device],
    );
    // systemd-cryptenroll would keep a key for the same PCR values, even that of a TPM that was replaced.
    let wipe = Program::new("systemd-cryptenroll", &["--wipe-slot=tpm2", device]);
    [
        ("Check the recovery key", Program { key: Key::Input, ..test }),
        ("Remove the old key of the TPM", wipe),
        ("Let the TPM open the disk", enroll(device)),
        (
            "Mount the disk, unless it is mounted",
            Program::new("systemctl", &["start", &folder(name)]),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Wanted, steps};
    use super::*;

    #[test]
    fn a_prepared_disk_that_the_tpm_does_not_unlock_is_named() {
        let root =
            Root(std::env::temp_dir().join(format!("flowstone-unlock-{}", std::process::id())));
        fs::create_dir_all(root.at("/etc")).unwrap();
        assert!(prepared(&root).unwrap().is_empty());
        fs::write(root.at(CRYPTTAB), "root UUID=1 none luks,tpm2-device=auto\n").unwrap();
        let device = "/dev/sdb".to_owned();
        let name = "disk1".to_owned();
        let uuid = "2".to_owned();
        let wanted = Wanted {
            device,
            bytes: 1 << 40,
            name,
            uuid,
            by_tpm: true,
            has_selinux: false,
            cpus: 4,
        };
        super::super::perform(&root, &steps(&wanted), "", &mut |_, _| Ok(()), |_| Ok(())).unwrap();

        let disks = prepared(&root).unwrap();
        let found = status(&root, &disks, &mut |_, _| anyhow::bail!("no token"));
        let found: Vec<_> = found.iter().map(|it| (it.state, &*it.found)).collect();
        let locked = (State::Wrong, "the TPM does not unlock disk1: no token");
        assert_eq!(
            found,
            [(State::Warning, "off"), (State::Wrong, "disk1 is not mounted"), locked]
        );
        assert_eq!(
            reenrollment(&disks[0]).map(|(_, program)| program.to_string())[1..3],
            [
                "systemd-cryptenroll '--wipe-slot=tpm2' /dev/disk/by-uuid/2",
                "PASSWORD=\"$KEY\" systemd-cryptenroll '--tpm2-device=auto' '--tpm2-pcrs=7' /dev/disk/by-uuid/2"
            ]
        );
        fs::remove_dir_all(&root.0).unwrap();
    }
}
