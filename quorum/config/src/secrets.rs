//! Keeps the values of `config.providers` out of messages.

use alloc::format;
use alloc::string::String;
use alloc::vec;

/// Shorter values are no secrets. Hiding them would garble messages.
const SECRET_MIN: usize = 4;

/// The message for a key whose value has a reference and is not valid. It is made without the value.
pub(crate) fn not_valid(name: &str) -> String {
    format!("{name}: the value is not valid; it comes from config.providers")
}

/// Removes secrets from a message that another crate has made, such as one with the path of a keystore. The message may show a
/// value trimmed, escaped, or one item of it, and one value may contain another.
pub fn hide<'a>(message: String, secrets: impl Iterator<Item = &'a String>) -> String {
    let mut is_hidden = vec![false; message.len()];
    let parts = secrets.flat_map(|secret| secret.split([',', '\n']).chain([secret.as_str()]));
    for part in parts.map(str::trim).filter(|part| part.len() >= SECRET_MIN) {
        for shown in [part, format!("{part:?}").trim_matches('"')] {
            for (at, _) in message.match_indices(shown) {
                is_hidden[at..at + shown.len()].fill(true);
            }
        }
    }
    if !is_hidden.contains(&true) {
        return message;
    }
    let mut hidden = String::new();
    for (at, c) in message.char_indices() {
        if !is_hidden[at] {
            hidden.push(c);
        } else if at == 0 || !is_hidden[at - 1] {
            hidden += "[hidden]";
        }
    }
    hidden
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_form_of_a_secret_is_left() {
        let secrets = ["known", "knownhunter2", " first,se\"cond\n"].map(String::from);
        let message = r#"knownhunter2, first and "se\"cond""#.into();
        assert_eq!(hide(message, secrets.iter()), "[hidden], [hidden] and \"[hidden]\"");
    }
}
