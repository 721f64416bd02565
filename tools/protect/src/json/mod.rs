//! JSON values. serde_json decides whether a value is valid. This file then finds its spans, so that a field that is kept
//! has the same bytes: the digits of numbers, escapes, order, and repeated names.

mod schema;

use std::borrow::Cow;

use schema::Constraints;
pub(crate) use schema::Schema;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::fields::Fields;
use crate::paths::{Action, Node};
use crate::{Cause, DEPTH_MAX, OUTPUT_BYTES_MAX};

const MALFORMED: Cause = Cause::Malformed("JSON");

/// Appends what passes of `value` to `out`. If the value fits its schema, so does the result.
pub(crate) fn rewrite(
    value: &[u8],
    schema: Option<&Schema>,
    root: &Node,
    fields: &mut Fields<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Cause> {
    // The error of serde_json is not used: it may quote the value.
    let text = serde_json::from_slice::<&RawValue>(value).map_err(|_| MALFORMED)?.get();
    let start = out.len();
    if !(Reader { text, at: 0, fields, out }).value(root, &Constraints::of(schema), 0)? {
        return Err(Cause::Malformed("JSON with fields"));
    }
    let Some(schema) = schema else { return Ok(()) };
    match schema.violation(&out[start..])? {
        Some(found) if schema.violation(value)?.is_none() => {
            let field = found.names().collect::<Vec<_>>().join(".");
            Err(Cause::Violation { field, keyword: found.keyword })
        }
        _ => Ok(()),
    }
}

/// Whether a value has a field with this path.
pub(crate) fn has(value: &Value, names: &[Option<String>]) -> bool {
    match (value, names) {
        (_, []) => true,
        (Value::Array(all), _) => all.iter().any(|it| has(it, names)),
        (Value::Object(all), [Some(name), below @ ..]) => {
            all.get(name).is_some_and(|it| has(it, below))
        }
        (Value::Object(all), [None, below @ ..]) => all.values().any(|it| has(it, below)),
        _ => false,
    }
}

struct Reader<'a, 'b> {
    /// Valid JSON.
    text: &'a str,
    at: usize,
    fields: &'a mut Fields<'b>,
    out: &'a mut Vec<u8>,
}

impl<'a> Reader<'a, '_> {
    /// Reads one value below `depth` levels. Returns whether it has written anything.
    fn value(&mut self, node: &Node, of: &Constraints<'_>, depth: usize) -> Result<bool, Cause> {
        if self.out.len() > OUTPUT_BYTES_MAX {
            return Err(Cause::TooLarge);
        }
        match (self.peek(), node.on_object()) {
            (_, Some(Action::Omit)) => return self.span(depth).map(|_| false),
            (_, Some(Action::Keep)) | (b'n', _) => {
                let span = self.span(depth)?;
                self.write(span);
            }
            (b'[' | b'{', _) if depth == DEPTH_MAX => return Err(Cause::TooDeep),
            (b'[', _) => self.array(node, &of.for_type("array"), depth + 1)?,
            (b'{', None) => self.object(node, &of.for_type("object"), depth + 1)?,
            (b'{', Some(Action::Token)) => return Err(Cause::Structure(node.path.clone())),
            _ => {
                let span = self.span(depth)?;
                return self.change(node.on_scalar()?, of, span);
            }
        }
        Ok(true)
    }

    fn object(&mut self, node: &Node, of: &Constraints<'_>, depth: usize) -> Result<(), Cause> {
        self.at += 1;
        self.write("{");
        let first = self.out.len();
        while self.has_more(b'}') {
            let start = self.out.len();
            let quoted = self.span(depth)?;
            self.has_more(b'}'); // Passes the colon.
            self.write(if start == first { "" } else { "," });
            self.write(quoted);
            self.write(":");
            let name = unquote(quoted)?;
            let outer = self.fields.enter(&name);
            let member = of.member(&name);
            if !self.value(node.member(&name), &member, depth)? {
                match of.required().find(|required| *required == name) {
                    Some(required) => {
                        let omitted =
                            member.omitted().ok_or_else(|| Cause::Required(required.to_owned()))?;
                        self.write(&omitted.to_string());
                    }
                    None => self.out.truncate(start),
                }
            }
            self.fields.leave(outer);
        }
        self.write("}");
        Ok(())
    }

    /// An omitted element becomes null, so that the others keep their positions.
    fn array(&mut self, node: &Node, of: &Constraints<'_>, depth: usize) -> Result<(), Cause> {
        self.at += 1;
        self.write("[");
        let mut index = 0;
        while self.has_more(b']') {
            self.write(if index == 0 { "" } else { "," });
            if !self.value(node, &of.element(index), depth)? {
                self.write("null");
            }
            index += 1;
        }
        self.write("]");
        Ok(())
    }

    /// Writes what takes the place of a string, a number, a boolean or an object.
    fn change(&mut self, action: Action, of: &Constraints<'_>, span: &str) -> Result<bool, Cause> {
        let changed = match (action, span.as_bytes()[0]) {
            (Action::Omit, _) => return Ok(false),
            (Action::Encrypt, _) => Cow::Owned(quote(&self.fields.encrypt_json(span)?)),
            (Action::Decrypt, b'"') => {
                match self.fields.decrypt(span.trim_matches('"').as_bytes())? {
                    Some(plain) => Cow::Owned(
                        str::from_utf8(plain.trim_ascii_end()).map_err(|_| MALFORMED)?.to_owned(),
                    ),
                    None => span.into(),
                }
            }
            (Action::Keep | Action::Decrypt, _) => span.into(),
            (_, b'"') => {
                let changed = self.fields.change(action, unquote(span)?.as_bytes())?;
                quote(&String::from_utf8_lossy(&changed.unwrap_or_default())).into()
            }
            (Action::Token, _) => quote(&self.fields.token(span.as_bytes())?).into(),
            (_, b'{') => "{}".into(),
            (_, b't' | b'f') => "false".into(),
            _ => "0".into(),
        };
        let is_mask = matches!(action, Action::Mask | Action::MaskButLastFour);
        match is_mask.then(|| of.mask_instead_of(&changed)).flatten() {
            Some(mask) => self.write(&mask.to_string()),
            None => self.write(&changed),
        }
        Ok(true)
    }

    /// Passes one value below `depth` levels, without recursion. Returns its text.
    fn span(&mut self, depth: usize) -> Result<&'a str, Cause> {
        let bytes = self.text.as_bytes();
        let start = self.at;
        let mut level = depth;
        loop {
            let byte = bytes[self.at];
            self.at += 1;
            match byte {
                b'"' => {
                    while bytes[self.at] != b'"' {
                        self.at += 1 + usize::from(bytes[self.at] == b'\\');
                    }
                    self.at += 1;
                }
                b'[' | b'{' if level == DEPTH_MAX => return Err(Cause::TooDeep),
                b'[' | b'{' => level += 1,
                b']' | b'}' => level -= 1,
                _ if level > depth => {}
                _ => {
                    let is_part =
                        |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                    self.at += bytes[self.at..].iter().take_while(is_part).count();
                }
            }
            if level == depth {
                return Ok(&self.text[start..self.at]);
            }
        }
    }

    /// Passes blanks and separators, and `end` if it is next.
    fn has_more(&mut self, end: u8) -> bool {
        while matches!(self.peek(), b',' | b':' | b' ' | b'\t' | b'\r' | b'\n') {
            self.at += 1;
        }
        let has_ended = self.peek() == end;
        self.at += usize::from(has_ended);
        !has_ended
    }

    fn peek(&self) -> u8 {
        self.text.as_bytes()[self.at]
    }

    fn write(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }
}

/// Paths and tokens apply to the decoded text: `"\u0069d"` is `id`.
fn unquote(quoted: &str) -> Result<Cow<'_, str>, Cause> {
    if quoted.contains('\\') {
        serde_json::from_str::<String>(quoted).map(Cow::Owned).map_err(|_| MALFORMED)
    } else {
        Ok(Cow::Borrowed(&quoted[1..quoted.len() - 1]))
    }
}

fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("a string is JSON")
}
