//! One profile of the files `credentials` and `config` of the AWS tools.
//!
//! Invariant: a profile from which the AWS SDK for Java would take other credentials than we can is refused.

use std::collections::BTreeMap;

use crate::Credentials;

const QUOTES: [char; 2] = ['"', '\''];
/// The beginnings of the keys that choose credentials.
const OF_CREDENTIALS: [&str; 6] =
    ["aws_", "role_", "source_profile", "credential_", "sso_", "web_identity_"];
/// With one of these keys, the SDK does not sign with the profile's access key.
const UNSUPPORTED: [&str; 6] = [
    "credential_process",
    "sso_account_id",
    "sso_region",
    "sso_role_name",
    "sso_session",
    "sso_start_url",
];

/// The two files name their sections differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProfileFile {
    /// `[NAME]`. Keys before the first section belong to every profile, and may be written as in a broker's configuration.
    Credentials,
    /// `[profile NAME]`, or `[default]`.
    Config,
}

/// The values of a profile, by keys in lower case. It has no `Debug`, so that no log shows it.
#[derive(Default)]
pub struct Profile(BTreeMap<String, String>);

impl Profile {
    /// Adds the values that a file has for the profile `name`. They replace those of earlier files. Quotes and comments are dropped.
    pub fn read(&mut self, file: &[u8], kind: ProfileFile, name: &str) -> Result<(), String> {
        let text = flowstone_types::text::decode_lossy(file).replace("\r\n", "\n");
        let lines = || text.split(['\r', '\n']);
        let sections = || lines().filter_map(|line| section(line)?.ok());
        let is_prefixed = |section: &str| {
            let rest = section.strip_prefix("profile").filter(|it| it.starts_with([' ', '\t']));
            rest.map(str::trim) == Some(name)
        };
        let is_plain =
            kind == ProfileFile::Credentials || name == "default" && !sections().any(is_prefixed);
        let mut is_wanted = kind == ProfileFile::Credentials;
        // The indentation of a key without a value. Deeper lines are its parts, as those below `s3 =` are.
        let mut parent = None;
        for (whole, number) in lines().zip(1..) {
            let indentation = whole.len() - whole.trim_start().len();
            let line = without_comment(whole);
            if let Some(section) = section(whole) {
                let section = section.map_err(|()| format!("line {number} lacks its ]"))?;
                is_wanted = if is_plain { section == name } else { is_prefixed(section) };
                parent = None;
            } else if is_wanted
                && !line.is_empty()
                && !line.starts_with(['#', ';'])
                && parent.is_none_or(|parent| indentation <= parent)
            {
                let (key, value) = line.split_once('=').unzip();
                let key = key.unwrap_or(line).trim().trim_start_matches("rsm.config.storage.");
                let key = key.replace('.', "_").to_ascii_lowercase();
                match value.map(str::trim).filter(|_| !key.contains([' ', '\t', ':'])) {
                    Some(value) => {
                        parent = value.is_empty().then_some(indentation);
                        // Java escapes the padding of a session token.
                        self.0.insert(key, unquoted(value).replace("\\=", "="));
                    }
                    None if OF_CREDENTIALS.iter().any(|it| key.starts_with(it)) => {
                        return Err(format!("line {number} is not written as KEY = VALUE"));
                    }
                    None => {}
                }
            }
        }
        Ok(())
    }

    /// A value that is not empty.
    pub(crate) fn value(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Its access key. `None` if it names no credentials at all.
    pub fn access_key(&self) -> Result<Option<Credentials>, String> {
        let has = |key: &&str| self.value(key).is_some();
        let of_role = ["source_profile", "credential_source", "web_identity_token_file"];
        let of_role = of_role.into_iter().filter(|_| has(&"role_arn"));
        if let Some(key) = UNSUPPORTED.into_iter().chain(of_role).find(has) {
            return Err(format!(
                "has {key}, which is not supported. Let another program write an access key into the file"
            ));
        }
        let [id, secret, token] =
            ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"]
                .map(|key| self.value(key).map(str::to_owned));
        match (id, secret, token) {
            (Some(id), Some(secret), token) => Ok(Some(Credentials { id, secret, token })),
            (None, None, None) => Ok(None),
            _ => Err(LACKS_KEY.to_owned()),
        }
    }
}

/// What is wrong with a profile that has no access key.
pub(crate) const LACKS_KEY: &str = "lacks aws_access_key_id or aws_secret_access_key";

/// The name of the section that a line begins, if it begins one. A comment may follow without white space.
fn section(line: &str) -> Option<Result<&str, ()>> {
    let rest = line.trim_start().strip_prefix('[')?;
    Some(rest.split_once(']').map(|(name, _)| name.trim()).ok_or(()))
}

/// A comment follows white space. Other servers than Amazon's allow its signs within a secret, and at its start.
fn without_comment(line: &str) -> &str {
    let mut before = line.match_indices(['#', ';']).map(|(at, _)| &line[..at]);
    let is_whole = |text: &&str| {
        let value = text.split_once('=').map_or(*text, |(_, value)| value).trim();
        let is_open =
            |quote: char| value.strip_prefix(quote).is_some_and(|it| !it.ends_with(quote));
        text.ends_with([' ', '\t']) && !value.is_empty() && !QUOTES.into_iter().any(is_open)
    };
    before.find(is_whole).unwrap_or(line).trim()
}

fn unquoted(value: &str) -> &str {
    QUOTES.into_iter().find_map(|it| value.strip_prefix(it)?.strip_suffix(it)).unwrap_or(value)
}
