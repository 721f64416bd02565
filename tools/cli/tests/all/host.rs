//! `flowstone host` on a host that is made of files.

use std::fs;
use std::process::{Command, Output};

/// A node that runs keeps its io_uring, so only a restart would show that it may not have one.
#[test]
fn whoever_takes_io_uring_away_is_told() {
    let root = std::env::temp_dir().join(format!("flowstone-undo-{}", std::process::id()));
    let kernel = root.join("proc/sys/kernel");
    fs::create_dir_all(&kernel).unwrap();
    fs::write(kernel.join("io_uring_disabled"), "2\n").unwrap();
    let tune = |words: &[&str]| -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_flowstone"));
        command.args(["host", "tune", "--root"]).arg(&root).args(words).output().unwrap()
    };
    let set = tune(&[]);
    assert!(set.status.success() && set.stderr.is_empty(), "{set:?}");
    let undone = tune(&["--undo"]);
    assert!(undone.status.success(), "{undone:?}");
    let told = String::from_utf8_lossy(&undone.stderr);
    assert!(told.contains("cannot start again on this host until `flowstone host tune`"), "{told}");
    // Nothing is left to undo.
    assert!(tune(&["--undo"]).stderr.is_empty());
    fs::remove_dir_all(&root).unwrap();
}

/// After `sysctl -w`, the kernel has the right value until the next boot only.
#[test]
fn values_that_were_set_by_hand_are_kept_for_the_next_boot() {
    let root = std::env::temp_dir().join(format!("flowstone-by-hand-{}", std::process::id()));
    let set = |path: &str, value: &str| {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), value).unwrap();
    };
    let tune = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_flowstone"));
        let done =
            command.args(["host", "tune", "--root"]).arg(&root).args(words).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).unwrap()
    };
    let at_boot = || fs::read_to_string(root.join("etc/sysctl.d/zz-flowstone-host.conf"));
    let has = |line: &str| at_boot().unwrap().lines().any(|there| there == line);
    set("proc/sys/kernel/io_uring_disabled", "0");
    set("proc/sys/net/core/somaxconn", "65535");
    assert!(tune(&["--dry-run"]).contains("io_uring_disabled") && at_boot().is_err());
    tune(&[]);
    assert!(has("kernel.io_uring_disabled = 0") && has("net.core.somaxconn = 65535"));
    assert_eq!(tune(&[]), "nothing to change\n");

    set("etc/group", "flowstone:x:995:\n");
    set("proc/sys/kernel/io_uring_group", "995");
    set("proc/sys/kernel/io_uring_disabled", "1");
    tune(&[]);
    assert!(has("kernel.io_uring_disabled = 1") && has("kernel.io_uring_group = 995"));

    tune(&["--undo"]);
    assert!(at_boot().is_err());
    assert_eq!(fs::read_to_string(root.join("proc/sys/kernel/io_uring_disabled")).unwrap(), "1");
    fs::remove_dir_all(&root).unwrap();
}
