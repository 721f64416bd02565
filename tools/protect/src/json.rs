//! JSON values. serde_json decides whether a value is valid. This file then finds its spans, so that a field that is kept
//! has the same bytes: the digits of numbers, escapes, order, and repeated names.

use std::borrow::Cow;

use serde_json::value::RawValue;

use crate::fields::Fields;
use crate::paths::{Action, Node};
use crate::{Cause, DEPTH_MAX, OUTPUT_BYTES_MAX};

const MALFORMED: Cause = Cause::Malformed("JSON");

/// Appends what passes of `value` to `out`.
pub(crate) fn rewrite(
    value: &[u8],
    root: &Node,
    fields: &mut Fields<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Cause> {
    // The error of serde_json is not used: it may quote the value.
    let text = serde_json::from_slice::<&RawValue>(value).map_err(|_| MALFORMED)?.get();
    if (Reader { text, at: 0, fields, out }).value(root, 0)? {
        Ok(())
    } else {
        Err(Cause::Malformed("JSON with fields"))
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
    fn value(&mut self, node: &Node, depth: usize) -> Result<bool, Cause> {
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
            (b'[', _) => self.array(node, depth + 1)?,
            (b'{', None) => self.object(node, depth + 1)?,
            (b'{', Some(Action::Token)) => return Err(Cause::Structure(node.path.clone())),
            _ => {
                let span = self.span(depth)?;
                return self.change(node.on_scalar()?, span);
            }
        }
        Ok(true)
    }

    fn object(&mut self, node: &Node, depth: usize) -> Result<(), Cause> {
        self.at += 1;
        self.write("{");
        let first = self.out.len();
        while self.has_more(b'}') {
            let (start, quoted) = (self.out.len(), self.span(depth)?);
            self.has_more(b'}'); // Passes the colon.
            self.write(if start == first { "" } else { "," });
            self.write(quoted);
            self.write(":");
            let name = unquote(quoted)?;
            let outer = self.fields.enter(&name);
            if !self.value(node.member(&name), depth)? {
                self.out.truncate(start);
            }
            self.fields.leave(outer);
        }
        self.write("}");
        Ok(())
    }

    /// An omitted element becomes null, so that the others keep their positions.
    fn array(&mut self, node: &Node, depth: usize) -> Result<(), Cause> {
        self.at += 1;
        self.write("[");
        let first = self.out.len();
        while self.has_more(b']') {
            self.write(if self.out.len() == first { "" } else { "," });
            if !self.value(node, depth)? {
                self.write("null");
            }
        }
        self.write("]");
        Ok(())
    }

    /// Writes what takes the place of a string, a number, a boolean or an object.
    fn change(&mut self, action: Action, span: &str) -> Result<bool, Cause> {
        let changed = match (action, span.as_bytes()[0]) {
            (Action::Omit, _) => return Ok(false),
            (Action::Encrypt, _) => Cow::Owned(quote(&self.fields.encrypt(span.as_bytes())?)),
            (Action::Decrypt, b'"') => {
                match self.fields.decrypt(span.trim_matches('"').as_bytes())? {
                    Some(plain) => Cow::Owned(String::from_utf8(plain).map_err(|_| MALFORMED)?),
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
        self.write(&changed);
        Ok(true)
    }

    /// Passes one value below `depth` levels, without recursion. Returns its text.
    fn span(&mut self, depth: usize) -> Result<&'a str, Cause> {
        let (bytes, start, mut level) = (self.text.as_bytes(), self.at, depth);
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
