//! What a check found. Shared by the commands that check, so that they print it in the same way.

use anyhow::bail;
use serde_json::json;

use crate::output::{Table, inert, say};

/// How one thing stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// As it should be.
    Good,
    /// A node runs, but pays for it.
    Warning,
    /// A node cannot start, or data is at risk.
    Wrong,
    /// It could not be read.
    Unknown,
}

impl State {
    /// Its name in tables and in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Good => "ok",
            Self::Warning => "warning",
            Self::Wrong => "wrong",
            Self::Unknown => "unknown",
        }
    }
}

/// What a check found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// What was looked at.
    pub check: &'static str,
    /// How it stands.
    pub state: State,
    /// What is there.
    pub found: String,
    /// What it costs, and what to do; empty where all is well.
    pub advice: String,
}

impl Finding {
    /// What was found, and the advice.
    pub fn new(check: &'static str, state: State, found: impl Into<String>, advice: &str) -> Self {
        Self { check, state, found: found.into(), advice: advice.to_owned() }
    }

    /// All is well.
    pub fn good(check: &'static str, found: impl Into<String>) -> Self {
        Self::new(check, State::Good, found, "")
    }

    /// It could not be read.
    pub fn unknown(check: &'static str, why: impl Into<String>) -> Self {
        Self::new(check, State::Unknown, why, "")
    }
}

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
