//! Keeps secrets that a typing error has put into the value of another key out of reports. The value may be in the log and in
//! metrics, such as in the name of a directory.

use std::sync::LazyLock;

use flowstone_config::joined::{self, secret_keys};
use flowstone_config::{File, properties};
use serde_json::Value;

/// A secret may follow each of these. Keys of listeners end with the name of a server key.
static MARKS: LazyLock<Vec<&str>> =
    LazyLock::new(|| secret_keys().chain(["password=", "secret=", "private key-----"]).collect());

/// Cuts a text behind the first mark: nothing tells where the secret ends.
pub fn cut(text: &str) -> String {
    match secret_start(text) {
        Some(start) => format!("{} [hidden]", &text[..start]),
        None => text.to_owned(),
    }
}

/// Cuts each string in a value.
pub fn cut_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = cut(text),
        Value::Array(items) => items.iter_mut().for_each(cut_strings),
        Value::Object(fields) => fields.values_mut().for_each(cut_strings),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Cuts each line.
pub fn cut_lines(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes);
    text.split('\n').map(cut).collect::<Vec<_>>().join("\n").into_bytes()
}

/// One error for each joined line of a file. Nothing else is said of such a file: an item of a list, such as a log
/// directory, may be a part of the secret without any mark.
pub fn joined_lines(file: File<'_>) -> Vec<String> {
    let properties = properties::parse(&properties::decode(file.bytes)).unwrap_or_default();
    joined::lines(file.name, &properties).map(|(_, problem)| problem.to_string()).collect()
}

fn secret_start(text: &str) -> Option<usize> {
    // Names of listeners are shown in upper case.
    let text = text.to_ascii_lowercase();
    let ends = MARKS.iter().filter_map(|mark| Some(text.find(mark)? + mark.len()));
    ends.min().filter(|end| *end < text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_loses_what_follows_a_secret_key() {
        let log = "started\nnot \"3 ssl.key.password=X\"\nA SSL.KEYSTORE.PASSWORD: X\nset ssl.key.password\n";
        let cut = "started\nnot \"3 ssl.key.password [hidden]\nA SSL.KEYSTORE.PASSWORD [hidden]\nset ssl.key.password\n";
        assert_eq!(String::from_utf8(cut_lines(log.as_bytes())).unwrap(), cut);
    }
}
