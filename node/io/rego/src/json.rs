//! OPA's `json.filter`, `json.remove` and `json.is_valid`. regorus misreads a path with a leading slash or an escape.

use crate::patterns::Function;
use regorus::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The functions, with the number of their arguments.
pub const FUNCTIONS: [Function; 3] = [
    ("json.filter", 2, |it| Ok(apply(it, Named::Stays).unwrap_or(Value::Undefined))),
    ("json.remove", 2, |it| Ok(apply(it, Named::Goes).unwrap_or(Value::Undefined))),
    ("json.is_valid", 1, |it| {
        Ok(matches!(it, [Value::String(text)] if Value::from_json_str(text).is_ok()).into())
    }),
];

/// What happens to a value that a path names. The opposite happens to the others.
#[derive(Clone, Copy, PartialEq)]
enum Named {
    Stays,
    Goes,
}

fn apply(arguments: &[Value], named: Named) -> Option<Value> {
    let [object @ Value::Object(_), paths] = arguments else { return None };
    let paths: Vec<Vec<Value>> = match paths {
        Value::Array(paths) => paths.iter().map(keys).collect::<Option<_>>()?,
        Value::Set(paths) => paths.iter().map(keys).collect::<Option<_>>()?,
        _ => return None,
    };
    let paths: Vec<&[Value]> = paths.iter().map(Vec::as_slice).collect();
    Some(select(object, &paths, named))
}

/// A path is a JSON pointer, whose first slash is optional, or an array of keys.
fn keys(path: &Value) -> Option<Vec<Value>> {
    let unescape = |key: &str| key.replace("~1", "/").replace("~0", "~").into();
    match path {
        Value::String(text) if text.is_empty() => Some(Vec::new()),
        Value::String(text) => {
            Some(text.trim_start_matches('/').split('/').map(unescape).collect())
        }
        Value::Array(keys) => Some(keys.iter().cloned().collect()),
        _ => None,
    }
}

fn select(value: &Value, paths: &[&[Value]], named: Named) -> Value {
    let member = |key: &Value, value: &Value| {
        let below = paths.iter().filter_map(|path| path.split_first());
        let below: Vec<&[Value]> = below.filter(|it| it.0 == key).map(|it| it.1).collect();
        if below.is_empty() {
            (named == Named::Goes).then(|| value.clone())
        } else if below.iter().any(|path| path.is_empty()) {
            (named == Named::Stays).then(|| value.clone())
        } else {
            Some(select(value, &below, named))
        }
    };
    match value {
        Value::Object(members) => {
            let kept = members.iter().filter_map(|(key, it)| Some((key.clone(), member(key, it)?)));
            kept.collect::<BTreeMap<_, _>>().into()
        }
        Value::Array(items) => {
            let items = items.iter().enumerate();
            items
                .filter_map(|(at, it)| member(&at.to_string().into(), it))
                .collect::<Vec<_>>()
                .into()
        }
        Value::Set(items) => {
            items.iter().filter_map(|it| member(it, it)).collect::<BTreeSet<_>>().into()
        }
        other => other.clone(),
    }
}
