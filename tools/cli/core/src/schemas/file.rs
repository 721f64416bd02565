//! Reads a schema from a file, as people's editors save it.

use std::io::{self, Read};
use std::path::Path;

use flowstone_formats::Format;
use flowstone_formats::limits::SCHEMA_BYTES_MAX;
use flowstone_types::text;
use serde_json::Value;

use crate::failure::Failure;

/// The format and the text of a file, or of standard input for `-`. Without `format`, the extension or the content must tell it.
pub fn read_schema(path: &Path, format: Option<Format>) -> Result<(Format, String), Failure> {
    let read = || -> io::Result<Vec<u8>> {
        let input: Box<dyn Read> =
            if path == "-" { Box::new(io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
        let mut bytes = Vec::new();
        input.take(SCHEMA_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let schema =
        read().map_err(|why| why.to_string()).and_then(|bytes| parse(&bytes, path, format));
    schema.map_err(|why| Failure::Usage(format!("{}: {why}", path.display())))
}

fn parse(bytes: &[u8], path: &Path, format: Option<Format>) -> Result<(Format, String), String> {
    if bytes.len() > SCHEMA_BYTES_MAX {
        return Err(format!("the file has more than {} MiB", SCHEMA_BYTES_MAX >> 20));
    }
    // Any other encoding would be a guess, and a registered schema cannot be corrected.
    let text = text::decode(bytes).map_err(|why| why.to_string())?;
    // The line ends must not change the schema's id. DOS ends a file with Ctrl-Z.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let text = text.trim_end_matches(|it: char| it.is_whitespace() || it == '\x1a');
    if text.contains('\0') {
        return Err("the file has NUL bytes. Save it as UTF-8".to_owned());
    }
    if text.is_empty() {
        return Err("the file is empty".to_owned());
    }
    let json = serde_json::from_str::<Value>(text);
    // As a JSON Schema, such a file would be valid, and would allow any value.
    if json.as_ref().is_ok_and(|it| it["schema"].is_string() && it["type"].is_null()) {
        return Err(
            "the file is a message of the REST API. `jq -r .schema` takes the schema out of it"
                .to_owned(),
        );
    }
    let extension = path.extension().map(|it| it.to_string_lossy().to_lowercase());
    let format = match (format, extension.as_deref(), json) {
        (Some(format), ..) => Some(format),
        (None, Some("avsc"), _) => Some(Format::Avro),
        (None, Some("proto"), _) => Some(Format::Protobuf),
        (None, _, Ok(json)) => format_of(&json),
        (None, _, Err(why)) if text.trim_start().starts_with(['{', '[']) => {
            return Err(format!("the file is not JSON: {why}"));
        }
        (None, _, Err(_)) => {
            let begins = |line: &str| {
                ["syntax", "message "].iter().any(|it| line.trim_start().starts_with(it))
            };
            text.lines().any(begins).then_some(Format::Protobuf)
        }
    };
    let why = "the file does not tell its format. Give --format avro, protobuf or json";
    Ok((format.ok_or(why)?, text.to_owned()))
}

/// `None` if it could be Avro or JSON Schema, as `{"type": "string"}` could.
fn format_of(json: &Value) -> Option<Format> {
    match json["type"].as_str() {
        Some("record" | "enum" | "fixed" | "map") => Some(Format::Avro),
        Some("object" | "integer" | "number") => Some(Format::Json),
        _ if json.is_array() || json.is_string() => Some(Format::Avro),
        _ => {
            let keywords = ["$schema", "$ref", "properties", "oneOf", "anyOf", "allOf"];
            keywords.iter().any(|it| json.get(it).is_some()).then_some(Format::Json)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str, bytes: &[u8]) -> Result<(Format, String), String> {
        parse(bytes, Path::new(name), None)
    }

    #[test]
    fn each_editor_gives_the_same_text() {
        let text = "// K\u{f6}ln\nmessage A {}";
        let windows = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
        let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in
            [text.as_bytes(), windows.as_bytes(), &wide, text.replace('\n', "\r").as_bytes()]
        {
            assert_eq!(read("-", bytes), Ok((Format::Protobuf, text.to_owned())));
        }
    }

    #[test]
    fn the_format_is_found_but_never_guessed() {
        for (name, text, format) in [
            ("a.AVSC", r#"{"type":"string"}"#, Format::Avro),
            ("a.json", r#"{"type":"record","name":"A","fields":[]}"#, Format::Avro),
            ("a.json", r#"["a.A","a.B"]"#, Format::Avro),
            ("a.json", r#"{"$schema":"x","type":"string"}"#, Format::Json),
        ] {
            assert_eq!(read(name, text.as_bytes()).unwrap().0, format, "{text}");
        }
        for (bytes, why) in [
            (&br#"{"type":"string"}"#[..], "--format"),
            (br#"{"schema":"{}","schemaType":"JSON"}"#, "jq -r"),
            (b"{\n\"type\":\"object\",}", "line 2"),
            (b"{\n\"title\":\"K\xf6ln\"}", "line 2 is not UTF-8"),
            (b"{\0}\0", "NUL"),
            (b"\xef\xbb\xbf\n", "empty"),
        ] {
            assert!(read("a.json", bytes).unwrap_err().contains(why), "{why}");
        }
    }
}
