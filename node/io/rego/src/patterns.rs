//! OPA's `regex.*` functions. OPA reads patterns as Go does, and the crate `regex` reads some of them differently.
//!
//! A pattern that cannot be compiled fails the decision. An undefined result would switch a denial off.

use anyhow::{Context, bail, ensure};
use flowstone_re2::{Alphabet, translate};
use regex::{Regex, escape};
use regorus::Value;

type Outcome = anyhow::Result<Value>;
/// The name of a function, the number of its arguments, and its code.
pub type Function = (&'static str, u8, fn(&[Value]) -> Outcome);

pub const FUNCTIONS: [Function; 8] = [
    ("regex.match", 2, is_match),
    ("regex.is_valid", 1, is_valid),
    ("regex.split", 2, split),
    ("regex.replace", 3, replace),
    ("regex.find_n", 3, |arguments| find(arguments, |mut groups| groups.swap_remove(0))),
    ("regex.find_all_string_submatch_n", 3, |arguments| find(arguments, Value::from)),
    ("regex.template_match", 4, template_match),
    ("regex.globs_match", 2, |_| bail!("regex.globs_match needs an OPA server")),
];

fn is_match(arguments: &[Value]) -> Outcome {
    let [Value::String(pattern), Value::String(text)] = arguments else {
        return Ok(Value::Undefined);
    };
    Ok(compile(pattern)?.is_match(text).into())
}

fn is_valid(arguments: &[Value]) -> Outcome {
    let pattern = match arguments {
        [Value::String(pattern)] => pattern,
        [Value::Undefined] => return Ok(Value::Undefined),
        _ => return Ok(false.into()),
    };
    let Ok(translated) = translate(pattern, Alphabet::Unicode) else { return Ok(false.into()) };
    match Regex::new(&translated) {
        Ok(_) => Ok(true.into()),
        // Go knows more Unicode classes.
        Err(regex::Error::Syntax(_)) if !pattern.to_lowercase().contains(r"\p") => Ok(false.into()),
        Err(why) => Err(why.into()),
    }
}

fn split(arguments: &[Value]) -> Outcome {
    let [Value::String(pattern), Value::String(text)] = arguments else {
        return Ok(Value::Undefined);
    };
    // In Go, an empty match at either end of the text makes no empty part.
    let mut parts = Vec::new();
    let mut begin = 0;
    let mut end = 0;
    for found in compile(pattern)?.find_iter(text) {
        end = found.start();
        if found.end() > 0 {
            parts.push(Value::from(&text[begin..end]));
        }
        begin = found.end();
    }
    if end < text.len() || text.is_empty() && !pattern.is_empty() {
        parts.push(Value::from(&text[begin..]));
    }
    Ok(parts.into())
}

fn replace(arguments: &[Value]) -> Outcome {
    let [Value::String(text), Value::String(pattern), Value::String(new)] = arguments else {
        return Ok(Value::Undefined);
    };
    Ok(Value::from(&*compile(pattern)?.replace_all(text, &**new)))
}

/// The first matches, or all for a negative count. `shown` makes a value of the groups of one.
fn find(arguments: &[Value], shown: fn(Vec<Value>) -> Value) -> Outcome {
    let [Value::String(pattern), Value::String(text), count] = arguments else {
        return Ok(Value::Undefined);
    };
    let Ok(count) = count.as_i64() else { return Ok(Value::Undefined) };
    let regex = compile(pattern)?;
    let found = regex.captures_iter(text).take(usize::try_from(count).unwrap_or(usize::MAX));
    let groups =
        found.map(|all| all.iter().map(|it| it.map_or("", |it| it.as_str()).into()).collect());
    Ok(groups.map(shown).collect::<Vec<_>>().into())
}

/// `regex.template_match(template, text, start, end)`: patterns stand between the delimiters, and the rest is literal.
fn template_match(arguments: &[Value]) -> Outcome {
    let [Value::String(template), Value::String(text), Value::String(start), Value::String(end)] =
        arguments
    else {
        return Ok(Value::Undefined);
    };
    let ([start], [end]) = (start.as_bytes(), end.as_bytes()) else { return Ok(Value::Undefined) };
    let mut pattern = String::from("^");
    let mut depth = 0_usize;
    for c in template.chars() {
        let opens = c == char::from(*start);
        let closes = c == char::from(*end);
        match depth {
            0 if opens => pattern.push('('),
            0 if closes => bail!("regex.template_match: the delimiters are not balanced"),
            0 => pattern += &escape(c.encode_utf8(&mut [0; 4])),
            1 if closes && !opens => pattern.push(')'),
            _ => pattern.push(c),
        }
        depth = if opens { depth + 1 } else { depth - usize::from(closes) };
    }
    ensure!(depth == 0, "regex.template_match: the delimiters are not balanced");
    Ok(compile(&(pattern + "$"))?.is_match(text).into())
}

fn compile(pattern: &str) -> anyhow::Result<Regex> {
    let translated = translate(pattern, Alphabet::Unicode).map_err(anyhow::Error::from);
    let regex = translated.and_then(|translated| Ok(Regex::new(&translated)?));
    regex.with_context(|| format!("the pattern {pattern:?} cannot be used"))
}
