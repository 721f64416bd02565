//! One version of a policy.

use crate::builtins;
use regorus::utils::limits::{ExecutionTimerConfig, TimeSource, set_time_source};
use regorus::{Engine, Value};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Steps of the interpreter between two looks at the clock.
const STEPS_PER_LOOK: NonZeroU32 = NonZeroU32::new(64).unwrap();

/// The content of a file.
pub struct Source {
    /// Its path, for messages.
    pub name: String,
    pub text: String,
    /// If it is JSON: its place below `data`.
    pub data_at: Option<Vec<String>>,
}

/// Why a policy cannot be used, or has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicyError {
    /// A file or a directory cannot be read.
    #[error("cannot read {file}: {why}")]
    Unreadable {
        /// Its path.
        file: String,
        /// The reason.
        why: String,
    },
    /// A file is no valid Rego or JSON.
    #[error("{file} is not valid: {why}")]
    Invalid {
        /// Its path.
        file: String,
        /// The reason.
        why: String,
    },
    /// The files do not have the rule, or do not fit together.
    #[error("the rule {rule} cannot be used: {why}")]
    Rule {
        /// The rule.
        rule: String,
        /// The reason.
        why: String,
    },
    /// The evaluation failed, or took too long.
    #[error("the policy failed: {0}")]
    Failed(String),
}

/// Parsed files, and the rule that decides.
pub struct Policy {
    engine: Engine,
    rule: String,
}

impl Policy {
    /// `limit` is the time for one decision.
    pub fn new(sources: Vec<Source>, rule: &str, limit: Duration) -> Result<Self, PolicyError> {
        let _ = set_time_source(&Clock); // It is set already after the first policy.
        let mut engine = Engine::new();
        engine.set_strict_builtin_errors(false); // As in OPA, a wrong argument makes the expression undefined.
        for source in sources {
            let file = source.name.clone();
            add(&mut engine, source)
                .map_err(|why| PolicyError::Invalid { file, why: line(&why) })?;
        }
        let unusable = |why| PolicyError::Rule { rule: rule.to_owned(), why: line(&why) };
        builtins::add(&mut engine).map_err(unusable)?;
        engine.compile_with_entrypoint(&rule.into()).map_err(unusable)?;
        let check_interval = STEPS_PER_LOOK;
        engine.set_execution_timer_config(ExecutionTimerConfig { limit, check_interval });
        Ok(Self { engine, rule: rule.to_owned() })
    }

    /// Whether the rule is `true` for this input, which is JSON.
    pub fn allows(&mut self, input: &str) -> Result<bool, PolicyError> {
        let failed = |why| PolicyError::Failed(line(&why));
        self.engine.set_input_json(input).map_err(failed)?;
        Ok(self.engine.eval_rule(self.rule.clone()).map_err(failed)? == Value::Bool(true))
    }
}

fn add(engine: &mut Engine, Source { name, text, data_at }: Source) -> anyhow::Result<()> {
    if let Some(dirs) = data_at {
        let within =
            |inner, dir: &String| Value::from(BTreeMap::from([(dir.as_str().into(), inner)]));
        return engine.add_data(dirs.iter().rev().fold(Value::from_json_str(&text)?, within));
    }
    // A policy for OPA before 1.0 has rules without `if`.
    engine.set_rego_v0(false);
    let Err(why) = engine.add_policy(name.clone(), text.clone()) else { return Ok(()) };
    engine.set_rego_v0(true);
    engine.add_policy(name, text).map(drop).map_err(|_| why)
}

/// An error of regorus, on one line.
fn line(error: &anyhow::Error) -> String {
    format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ")
}

struct Clock;

impl TimeSource for Clock {
    fn now(&self) -> Option<Duration> {
        static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Some(BEGAN.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(rules: &str, limit: Duration) -> Result<Policy, PolicyError> {
        let source = |name: &str, text, data_at| Source { name: name.to_owned(), text, data_at };
        let teams = source("data.json", r#"{"a": ["x"]}"#.into(), Some(vec!["teams".to_owned()]));
        let rules = source("p.rego", format!("package kafka.authz\n{rules}"), None);
        Policy::new(vec![teams, rules], "data.kafka.authz.allow", limit)
    }

    #[test]
    fn usual_policies_decide() {
        for rules in [
            "allow if input.name in data.teams.a",
            "import rego.v1\ndefault allow := false\nallow if input.name == \"x\"",
            "default allow = false\nallow { input.name == \"x\" }",
            "import future.keywords.in\nallow { not deny }\ndeny { input.name in {\"1\"} }",
            r"allow if regex.match(`^\D$`, input.name)",
            r"allow if regex.match(`^[\w.-]{0,249}\bx\\?$`, input.name)",
            r#"allow if { input.name == "x"; not regex.match(`\w|\d`, "ä٣") }"#,
            "allow if glob.match(\"[a-z]*\", [], input.name)",
            "allow if net.cidr_contains(\"10.0.0.0/8\", trim_prefix(input.from, \"/\"))",
        ] {
            let mut policy = policy(rules, Duration::from_mins(1)).expect(rules);
            assert_eq!(policy.allows(r#"{"name": "x", "from": "/10.0.0.7"}"#), Ok(true), "{rules}");
            assert_eq!(policy.allows(r#"{"name": "1", "from": "/::1"}"#), Ok(false), "{rules}");
        }
    }

    /// Each expression is true in OPA.
    #[test]
    fn denials_have_their_effect() {
        let expressions = [
            r#"regex.template_match(`pii.<[a-z.]+>.raw`, "pii.eu.raw", "<", ">")"#,
            r#"regex.template_match(`<.*>-prod`, "orders-prod", "<", ">")"#,
            r#"regex.template_match(`a.{[0-9]{2}}`, "a.12", "{", "}")"#,
            r#"regex.template_match(`a.<b>`, "axb", "<", ">") == false"#,
            r#"regex.replace("replace-7", `-\pN+$`, "") == "replace""#,
            r#"regex.replace("a-b", `(?P<x>\w)-(\w)`, "$2${x}") == "ba""#,
            r#"regex.split(`\Q.\E`, "split.7") == ["split", "7"]"#,
            r#"regex.split(``, "ab") == ["a", "b"]"#,
            r#"regex.split(`,`, ",a,") == ["", "a", ""]"#,
            r#"regex.find_n(`^\p{Ll}+`, "find-7", 1) == ["find"]"#,
            r#"regex.find_n(`\w+`, "aäb", -1) == ["a", "b"]"#,
            r#"regex.find_all_string_submatch_n(`(a)(x)?`, "a", -1) == [["a", "a", ""]]"#,
            r#"regex.match(`^[a&&b][a-z~~][+--][]][[]$`, "&~,][")"#,
            r#"regex.match(`^\<{a}\101\x42[[:digit:]\p{^L}]{2}$`, "<{a}AB1-")"#,
            "regex.is_valid(`\\Qa\\E{`)",
            "regex.is_valid(`a**`) == false",
            "regex.is_valid(`(?x)a`) == false",
            "regex.is_valid(`(`) == false",
            r#"to_number("007") < 10"#,
            r#"to_number("+.5") == 0.5"#,
            r#"net.cidr_contains("10.0.0.0/8", "::ffff:10.0.0.1")"#,
            r#"net.cidr_contains("::ffff:10.0.0.0/104", "10.0.0.1")"#,
            r#"strings.replace_n({"a": "b", "b": "c"}, "ab") == "bc""#,
            r#"upper("aß") == "Aß""#,
            r#"lower("ΑΣ") == "ασ""#,
            r#"indexof("äb", "b") == 1"#,
            r#"substring("äbc", 1, -1) == "bc""#,
            r#"count("äb") == 2"#,
            r#"split("ab", "") == ["a", "b"]"#,
            r#"trim_space("\u00a0a\n") == "a""#,
            r#"sprintf("%s-%d-%v", ["a", 1, "b"]) == "a-1-b""#,
            r#"sprintf("%-3s%d", ["a", -7]) == "a  -7""#,
            r#"sprintf("%v", [{2, 1}]) == "{1, 2}""#,
            r#"json.remove({"a": {"b": 1, "c": 2}}, ["/a/b"]) == {"a": {"c": 2}}"#,
            r#"json.remove({"a/b": 1, "c": [1, 2]}, {"a~1b", "c/0"}) == {"c": [2]}"#,
            r#"json.filter({"a": {"b": 1, "c": 2}, "d": 3}, ["/a/b"]) == {"a": {"b": 1}}"#,
            r#"json.filter({"a": {"b": 1}, "d": 3}, [["a"], "a/x"]) == {"a": {"b": 1}}"#,
            "json.is_valid(1) == false",
            "json.is_valid(`[1]`)",
            r#"strings.any_prefix_match("ab", {"a"})"#,
        ];
        let is_denied = |expression: &&str| {
            let rules = format!("allow if not deny\ndeny if {{ {expression} }}");
            policy(&rules, Duration::from_mins(1)).and_then(|mut it| it.allows("{}")) == Ok(false)
        };
        let others: Vec<_> = expressions.into_iter().filter(|it| !is_denied(it)).collect();
        assert!(others.is_empty(), "{others:#?}");
    }

    #[test]
    fn a_wrong_policy_is_refused_with_its_place() {
        let why = |rules| policy(rules, Duration::MAX).err().expect(rules).to_string();
        assert!(why("allow if {").contains("p.rego:2"), "{}", why("allow if {"));
        assert!(why("other := true").contains("data.kafka.authz.allow"));
    }

    /// A denial that cannot be evaluated must not count as "not denied".
    #[test]
    fn a_missing_function_allows_nothing() {
        let rules = "allow if not deny\ndeny if http.send({}).status_code == 200";
        let outcome = policy(rules, Duration::from_mins(1)).and_then(|mut it| it.allows("{}"));
        assert!(outcome.unwrap_err().to_string().contains("http.send"));
    }

    #[test]
    fn a_pattern_that_cannot_be_read_allows_nothing() {
        let rules = "allow if not deny\ndeny if regex.match(`^\\p{Unknown_Class}`, \"a.b\")";
        let outcome = policy(rules, Duration::from_mins(1)).unwrap().allows("{}");
        assert!(matches!(outcome, Err(PolicyError::Failed(_))), "{outcome:?}");
    }

    #[test]
    fn a_slow_decision_ends_and_the_next_one_works() {
        let rules = "allow if input.quick\nallow if { not input.quick; r := numbers.range(1, 2000); \
                     some a in r; some b in r; some c in r; a + b + c < 0 }";
        let mut policy = policy(rules, Duration::from_millis(500)).unwrap();
        assert!(matches!(policy.allows("{}"), Err(PolicyError::Failed(_))));
        assert_eq!(policy.allows(r#"{"quick": true}"#), Ok(true));
    }
}
