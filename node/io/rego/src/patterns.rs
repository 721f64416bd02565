//! OPA's `regex.*` functions. OPA reads patterns as Go does, and the crate `regex` reads some of them differently.
//!
//! A pattern that cannot be compiled fails the decision. An undefined result would switch a denial off.

use anyhow::{Context, bail, ensure};
use regex::{Regex, escape};
use regorus::Value;

/// Go's limit for a count of repetitions.
const REPEATS_MAX: u32 = 1000;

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
    let Ok(translated) = translated(pattern) else { return Ok(false.into()) };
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
    let (mut parts, mut begin, mut end) = (Vec::new(), 0, 0);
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
    let (mut pattern, mut depth) = (String::from("^"), 0_usize);
    for c in template.chars() {
        let (opens, closes) = (c == char::from(*start), c == char::from(*end));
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
    let regex = translated(pattern).and_then(|translated| Ok(Regex::new(&translated)?));
    regex.with_context(|| format!("the pattern {pattern:?} cannot be used"))
}

/// A pattern of Go in the syntax of `regex`. Fails for the syntax that only `regex` has.
fn translated(mut rest: &str) -> anyhow::Result<String> {
    let (mut out, mut follows_repetition) = (String::new(), false);
    while !rest.is_empty() {
        if let Some(operator) = repetition(&mut rest)? {
            ensure!(!follows_repetition, "a repetition follows another one");
            out += operator;
            follows_repetition = true;
            continue;
        }
        follows_repetition = false;
        if eat(&mut rest, r"\Q") {
            let (quoted, behind) = rest.split_once(r"\E").unwrap_or((rest, ""));
            out.extend(quoted.chars().map(literal));
            rest = behind;
        } else if let Some((_, same)) = ANCHORS.iter().find(|(anchor, _)| eat(&mut rest, anchor)) {
            out += same;
        } else if eat(&mut rest, "(?") {
            let end = rest.find([':', ')', '>']).context("a group has no end")?;
            let (head, behind) = rest.split_at(end + 1);
            let is_named = head.ends_with('>');
            ensure!(is_named || head[..end].chars().all(|c| "imsU-".contains(c)), "unknown flag");
            out.extend(["(?", head]);
            rest = behind;
        } else if eat(&mut rest, "[") {
            out += &bracketed(&mut rest)?;
        } else if let Some(class) = named_class(&mut rest) {
            out += &class;
        } else if let Some(behind) = rest.strip_prefix(['(', ')', '|', '^', '$', '.']) {
            out += &rest[..1];
            rest = behind;
        } else {
            out += &literal(character(&mut rest)?);
        }
    }
    Ok(out)
}

const ANCHORS: [(&str, &str); 4] =
    [(r"\A", r"\A"), (r"\z", r"\z"), (r"\b", r"(?-u:\b)"), (r"\B", r"(?-u:\B)")];

/// In Go, these classes have ASCII characters only.
const PERL_CLASSES: [(&str, &str); 6] = [
    (r"\d", "[0-9]"),
    (r"\D", "[^0-9]"),
    (r"\s", r"[\t\n\f\r\x20]"),
    (r"\S", r"[^\t\n\f\r\x20]"),
    (r"\w", "[0-9A-Za-z_]"),
    (r"\W", "[^0-9A-Za-z_]"),
];

/// Takes an operator such as `*?` or `{2,3}`. A brace that starts no count is a literal.
fn repetition<'a>(rest: &mut &'a str) -> anyhow::Result<Option<&'a str>> {
    let counted =
        rest.strip_prefix('{').and_then(|it| it.split_once('}')).and_then(|(inside, _)| {
            let number = |text: &str| text.parse::<u32>().ok().filter(|it| it.to_string() == text);
            let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
            let largest = number(min)?.max(if max.is_empty() { 0 } else { number(max)? });
            Some((inside.len() + 2, largest))
        });
    let plain = rest.starts_with(['*', '+', '?']).then_some((1, 0));
    let Some((length, largest)) = counted.or(plain) else { return Ok(None) };
    ensure!(largest <= REPEATS_MAX, "a count is above {REPEATS_MAX}");
    let (operator, behind) = rest.split_at(length + usize::from(rest[length..].starts_with('?')));
    *rest = behind;
    Ok(Some(operator))
}

/// Takes a class behind its opening bracket. Go has no nested classes, and no operators such as `&&`.
fn bracketed(rest: &mut &str) -> anyhow::Result<String> {
    let mut out = String::from(if eat(rest, "^") { "[^" } else { "[" });
    let empty = out.len();
    while out.len() == empty || !eat(rest, "]") {
        if let Some((name, behind)) = rest.strip_prefix("[:").and_then(|it| it.split_once(":]")) {
            out.extend(["[:", name, ":]"]);
            *rest = behind;
        } else if let Some(class) = named_class(rest) {
            out += &class;
        } else {
            out += &literal(character(rest)?);
            if !rest.starts_with("-]") && eat(rest, "-") {
                out.extend(["-", &literal(character(rest)?)]);
            }
        }
    }
    Ok(out + "]")
}

/// Takes a class such as `\d`, `\pN` or `\p{^Lu}`.
fn named_class(rest: &mut &str) -> Option<String> {
    if let Some((_, same)) = PERL_CLASSES.iter().find(|(class, _)| eat(rest, class)) {
        return Some((*same).to_owned());
    }
    let behind = rest.strip_prefix(r"\p").or_else(|| rest.strip_prefix(r"\P"))?;
    let braced = behind.strip_prefix('{').and_then(|it| it.split_once('}'));
    let (name, behind) = braced.or_else(|| behind.split_at_checked(1))?;
    let letter = if rest.starts_with(r"\P") == name.starts_with('^') { 'p' } else { 'P' };
    *rest = behind;
    Some(format!(r"\{letter}{{{}}}", name.trim_start_matches('^')))
}

/// Takes one character, which may be escaped.
fn character(rest: &mut &str) -> anyhow::Result<char> {
    let is_escaped = eat(rest, "\\");
    let first = rest.chars().next().context("the pattern ends too early")?;
    let behind = &rest[first.len_utf8()..];
    let number = |digits: &str, radix| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
    let found = match first {
        _ if !is_escaped || first.is_ascii() && !first.is_ascii_alphanumeric() => {
            Some((first, behind))
        }
        'x' => {
            let braced = behind.strip_prefix('{').and_then(|it| it.split_once('}'));
            let digits = braced.or_else(|| behind.split_at_checked(2));
            digits.and_then(|(digits, behind)| Some((number(digits, 16)?, behind)))
        }
        '0'..='7' => {
            let count = rest.bytes().take(3).take_while(|it| matches!(it, b'0'..=b'7')).count();
            // One digit would be a back reference.
            number(&rest[..count], 8).filter(|_| first == '0' || count > 1).zip(rest.get(count..))
        }
        _ => "afnrtv".find(first).map(|at| (char::from(b"\x07\x0c\n\r\t\x0b"[at]), behind)),
    };
    let (c, behind) = found.with_context(|| format!("\\{first} is not an escape"))?;
    *rest = behind;
    Ok(c)
}

fn eat(rest: &mut &str, start: &str) -> bool {
    rest.strip_prefix(start).map(|behind| *rest = behind).is_some()
}

fn literal(c: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(c))
}
