//! What a check found.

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

/// Puts the most urgent findings first.
pub fn by_urgency(mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| match finding.state {
        State::Wrong => 0,
        State::Warning => 1,
        State::Unknown => 2,
        State::Good => 3,
    });
    findings
}

/// Good if there is no evidence, else the finding with some of it.
pub fn judge(
    check: &'static str,
    state: State,
    evidence: &[String],
    good: &str,
    advice: &str,
) -> Finding {
    if evidence.is_empty() {
        return Finding::good(check, good);
    }
    Finding::new(check, state, some_of(evidence), advice)
}

/// `a, b, c and 7 more`: evidence that stays readable.
pub fn some_of(all: &[String]) -> String {
    const SHOWN: usize = 5;
    let shown = all.iter().take(SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match all.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
