//! Secrets from the command line are not repeated.

use std::process::Command;

#[test]
fn a_wrong_credential_is_refused_without_its_password() {
    let wrong = "SCRAM-SHA-256=[name=anna,password=hunter2,rounds=5]";
    let mut tool = Command::new(env!("CARGO_BIN_EXE_flowstone"));
    tool.args(["format", "--standalone", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", "none"]);
    let done = tool.args(["--add-scram", wrong]).output().unwrap();
    let said = String::from_utf8(done.stderr).unwrap();
    assert!(!done.status.success());
    assert!(said.contains("--add-scram") && !said.contains("hunter2"), "{said}");
}
