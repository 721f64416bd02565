//! Masks, tokens and encryption of single fields, the same in every format.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::paths::Action;
use crate::{Cause, KeyId, Keys, NotOpened, Sealer};

const MASK: &str = "****";
/// The last four characters of a shorter text would show most of it.
const LAST_FOUR_CHARACTERS_MIN: usize = 8;
/// The version of encrypted text.
const PREFIX: &str = "fs1.";

/// Changes the fields of one batch, and knows at which field the reader is.
pub(crate) struct Fields<'a> {
    keys: &'a Keys,
    topic: &'a str,
    /// A zero and a name for each level. Encrypted text opens only in its topic and at its path.
    path: Vec<u8>,
    sealer: Option<Sealer>,
}

impl<'a> Fields<'a> {
    pub(crate) const fn new(topic: &'a str, keys: &'a Keys) -> Self {
        Self { keys, topic, path: Vec::new(), sealer: None }
    }

    /// The reader enters a field. Returns the argument of [`Self::leave`].
    pub(crate) fn enter(&mut self, name: &str) -> usize {
        let outer = self.path.len();
        self.path.push(0);
        self.path.extend_from_slice(name.as_bytes());
        outer
    }

    pub(crate) fn leave(&mut self, outer: usize) {
        self.path.truncate(outer);
    }

    /// What takes the place of a string or of bytes. `None` if the field is omitted.
    pub(crate) fn change(&mut self, action: Action, text: &[u8]) -> Result<Option<Vec<u8>>, Cause> {
        Ok(Some(match action {
            Action::Omit => return Ok(None),
            Action::Keep => text.to_vec(),
            Action::Mask => MASK.into(),
            Action::MaskButLastFour => [MASK, last_four(text)].concat().into(),
            Action::Token => self.token(text)?.into(),
            Action::Encrypt => self.encrypt(text)?.into(),
            Action::Decrypt => self.decrypt(text)?.unwrap_or_else(|| text.to_vec()),
        }))
    }

    pub(crate) fn token(&self, text: &[u8]) -> Result<String, Cause> {
        self.keys.token(text).ok_or(Cause::NoKeys)
    }

    pub(crate) fn encrypt(&mut self, data: &[u8]) -> Result<String, Cause> {
        if self.sealer.is_none() {
            self.sealer = self.keys.sealer();
        }
        let (sealer, mut sealed) = (self.sealer.as_ref().ok_or(Cause::NoKeys)?, Vec::new());
        sealer.seal(&[self.topic.as_bytes(), &self.path].concat(), data, &mut sealed);
        let mut text = format!("{PREFIX}{}.", sealer.id);
        URL_SAFE_NO_PAD.encode_string(sealed, &mut text);
        Ok(text)
    }

    /// `None` if the text is not encrypted text.
    pub(crate) fn decrypt(&self, text: &[u8]) -> Result<Option<Vec<u8>>, Cause> {
        let Some((id, sealed)) = parse_encrypted(text) else { return Ok(None) };
        // A mirror encrypts for the topic of the source, and may put the alias of a cluster before that name.
        let starts = self.topic.match_indices(['.', '_', '-']).map(|(at, _)| at + 1);
        for start in [0].into_iter().chain(starts) {
            let context = [&self.topic.as_bytes()[start..], &self.path].concat();
            match self.keys.open(id, &context, &sealed) {
                Err(NotOpened::Changed) => {}
                opened => return Ok(Some(opened?)),
            }
        }
        Err(NotOpened::Changed.into())
    }
}

/// Whether a value may have an encrypted field.
pub(crate) fn has_prefix(value: &[u8]) -> bool {
    value.windows(PREFIX.len()).any(|window| window == PREFIX.as_bytes())
}

fn parse_encrypted(text: &[u8]) -> Option<(KeyId, Vec<u8>)> {
    let (id, sealed) = str::from_utf8(text).ok()?.strip_prefix(PREFIX)?.split_once('.')?;
    Some((KeyId::parse(id)?, URL_SAFE_NO_PAD.decode(sealed).ok()?))
}

fn last_four(text: &[u8]) -> &str {
    let text = str::from_utf8(text).unwrap_or_default();
    let start = |from_end| text.char_indices().nth_back(from_end).map(|(at, _)| at);
    start(LAST_FOUR_CHARACTERS_MIN - 1).and(start(3)).map_or("", |at| &text[at..])
}
