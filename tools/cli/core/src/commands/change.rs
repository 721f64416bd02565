//! What the commands that change a cluster share: `--dry-run`, the question before a loss, and the report.

use std::collections::BTreeSet;
use std::io;

use anyhow::bail;
use clap::Args;
use flowstone_plan::{Difference, Effect, Subject, needs_consent};
use serde_json::json;

use crate::Common;
use crate::client::Cluster;
use crate::failure::Failure;
use crate::output::{Table, print_json, say};

/// The options of a change that cannot be undone.
#[derive(Args, Clone, Copy, Debug)]
pub struct Confirm {
    /// Show what would change, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

impl Confirm {
    /// Whether the change is to be made. Without `--yes`, shows the rows and the consequence, and asks.
    pub fn ask(self, rows: &Table, consequence: &str) -> anyhow::Result<bool> {
        Ok(!rows.is_empty() && self.ask_after(&rows.to_text(), consequence)?)
    }

    /// The same for a plan. It asks only if a row needs consent, and shows such a plan also with `--yes`.
    pub fn ask_about(self, plan: &[Difference]) -> anyhow::Result<bool> {
        if self.dry_run {
            return Ok(false);
        }
        eprint!("{}", plan_text(plan));
        Ok(!needs_consent(plan) || self.ask_after("", &consequences(plan))?)
    }

    /// The same with a text in place of the rows.
    pub fn ask_after(self, plan: &str, consequence: &str) -> anyhow::Result<bool> {
        if self.dry_run {
            return Ok(false);
        }
        if !self.yes {
            eprint!("{plan}{consequence} Continue? [y/N] ");
            let mut answer = String::new();
            io::stdin().read_line(&mut answer)?;
            if !matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
                bail!("nothing was changed. In a script, add --yes");
            }
        }
        Ok(true)
    }
}

/// A sentence for each kind of row that needs consent.
fn consequences(plan: &[Difference]) -> String {
    let sentence = |row: &Difference| {
        let Difference { topic, subject, .. } = row;
        match (row.effect, subject) {
            (Effect::Exposes, Subject::Acl(rule)) => {
                format!("{} will get access to {topic}.", rule.principal)
            }
            (Effect::Unknown, Subject::Offsets) => format!("{topic} may lack group offsets."),
            (Effect::Unknown, Subject::Acls) => format!("{topic} may get other readers."),
            (Effect::Revives, Subject::Keys(_)) => {
                format!("{topic} may get keys that are outdated or were deleted.")
            }
            (Effect::Revives, _) => format!("Deleted records of {topic} will come back."),
            (Effect::Loses, _) => format!("{topic} will lose records or group offsets."),
            _ => format!("The effect on {topic} is not known."),
        }
    };
    let all: BTreeSet<_> = plan.iter().filter(|row| row.needs_consent).map(sentence).collect();
    Vec::from_iter(all).join("\n")
}

/// The plan of a command that replaces the state of topics.
pub fn plan_table(plan: &[Difference]) -> Table {
    let mut table =
        Table::new(&["topic", "item", "before", "after", "effect", "offsets", "needs_consent"]);
    for row in plan {
        table.push([
            json!(row.topic),
            json!(row.subject.to_string()),
            json!(row.before),
            json!(row.after),
            json!(row.effect.name()),
            json!(row.offsets),
            json!(row.needs_consent),
        ]);
    }
    table
}

/// The same for people. It is empty unless the plan needs consent, or loses or revives something.
pub fn plan_text(plan: &[Difference]) -> String {
    let is_notable = needs_consent(plan)
        || plan.iter().any(|row| matches!(row.effect, Effect::Loses | Effect::Revives));
    if is_notable { plan_table(plan).to_text() + "\n" } else { String::new() }
}

/// Prints the rows of a change, and a last line such as `ACLs created: 3`.
pub fn report(
    common: &Common,
    dry_run: bool,
    rows: &Table,
    (noun, verb): (&str, &str),
) -> anyhow::Result<()> {
    if common.json {
        return Ok(print_json(&json!({ "dry_run": dry_run, "changes": rows.to_json() }))?);
    }
    if !rows.is_empty() {
        rows.print(false)?;
    }
    let would = if dry_run { "that would be " } else { "" };
    Ok(say(format_args!("{noun} {would}{verb}: {}", rows.len()))?)
}

/// Prints all failures but the last, which decides the exit status.
pub fn fail_with_last(mut failures: Vec<Failure>) -> anyhow::Result<()> {
    let last = failures.pop();
    for failure in failures {
        eprintln!("flowstone: {failure}");
    }
    last.map_or(Ok(()), |failure| Err(failure.into()))
}

/// The `timeout_ms` of a request. It is below `--timeout`, so that the broker's error arrives in time.
pub fn timeout_ms(cluster: &Cluster) -> i32 {
    i32::try_from(cluster.timeout.as_millis() * 9 / 10).unwrap_or(i32::MAX)
}
