//! Prints what checks have found, in the same way for all commands.

use anyhow::bail;
pub use flowstone_health::{Finding, State};
use serde_json::json;

use crate::output::{Table, inert, say};

/// Prints findings in the order given.
pub fn print(findings: &[Finding], json: bool) -> anyhow::Result<()> {
    if json {
        return Ok(table(findings).print(true)?);
    }
    for Finding { check, state, found, advice } in findings {
        say(format_args!("{:<8} {check:<18} {}", state.name(), inert(found)))?;
        if !advice.is_empty() {
            say(format_args!("{:28}{advice}", ""))?;
        }
    }
    Ok(())
}

/// Findings as rows.
pub fn table(findings: &[Finding]) -> Table {
    let mut table = Table::new(&["check", "state", "found", "advice"]);
    for Finding { check, state, found, advice } in findings {
        table.push([json!(check), json!(state.name()), json!(found), json!(advice)]);
    }
    table
}

/// An error, and so exit status 1, if something is wrong.
pub fn outcome(findings: &[Finding]) -> anyhow::Result<()> {
    match findings.iter().filter(|finding| finding.state == State::Wrong).count() {
        0 => Ok(()),
        1 => bail!("1 check found something wrong"),
        count => bail!("{count} checks found something wrong"),
    }
}
