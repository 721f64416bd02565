//! Masks, tokens and encryption of single fields, the same in every format.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::paths::Action;
use crate::{Cause, KeyId, Keys, NotOpened, Sealer};

const MASK: &str = "****";
/// The last four characters of a shorter text would show most of it.
const LAST_FOUR_CHARACTERS_MIN: usize = 8;
/// The versions of encrypted text. The second has padding that ends the plaintext.
const PREFIX: &str = "fs1.";
const PADDED_PREFIX: &str = "fs2.";
/// The padding of the second version is this byte, and then zeros (ISO/IEC 7816-4).
const PADDING_START: u8 = 0x80;

/// Changes the fields of one batch, and knows at which field the reader is.
pub(crate) struct Fields<'a> {
    keys: &'a Keys,
    topic: &'a str,
    /// A zero and a name for each level. Encrypted text opens only in its topic and at its path.
    path: Vec<u8>,
    sealer: Option<Sealer>,
    /// A plaintext is padded to a multiple of this, unless it is 0.
    pub padding: usize,
    /// For comparisons: a decrypted field must differ from the same text in clear, and one that does not open stays.
    pub marks_plaintext: bool,
}

impl<'a> Fields<'a> {
    pub(crate) const fn new(topic: &'a str, keys: &'a Keys) -> Self {
        Self { keys, topic, path: Vec::new(), sealer: None, padding: 0, marks_plaintext: false }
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

    /// JSON may end with blanks, so readers of the first version can read it with its padding.
    pub(crate) fn encrypt_json(&mut self, text: &str) -> Result<String, Cause> {
        self.seal(PREFIX, text.into(), b' ')
    }

    fn encrypt(&mut self, data: &[u8]) -> Result<String, Cause> {
        match self.padding {
            0 => self.seal(PREFIX, data.into(), 0),
            _ => self.seal(PADDED_PREFIX, [data, &[PADDING_START]].concat(), 0),
        }
    }

    fn seal(&mut self, prefix: &str, mut data: Vec<u8>, filler: u8) -> Result<String, Cause> {
        data.resize(data.len().next_multiple_of(self.padding.max(1)), filler);
        if self.sealer.is_none() {
            self.sealer = self.keys.sealer();
        }
        let sealer = self.sealer.as_ref().ok_or(Cause::NoKeys)?;
        let mut sealed = Vec::new();
        sealer.seal(&self.context(prefix, self.topic), &data, &mut sealed);
        let mut text = format!("{prefix}{}.", sealer.id);
        URL_SAFE_NO_PAD.encode_string(sealed, &mut text);
        Ok(text)
    }

    /// `None` if the text is not encrypted text.
    pub(crate) fn decrypt(&self, text: &[u8]) -> Result<Option<Vec<u8>>, Cause> {
        let Some((prefix, id, sealed)) = parse_encrypted(text) else { return Ok(None) };
        // A mirror encrypts for the topic of the source, and may put the alias of a cluster before that name.
        let starts = self.topic.match_indices(['.', '_', '-']).map(|(at, _)| at + 1);
        let open =
            |start: usize| self.keys.open(id, &self.context(prefix, &self.topic[start..]), &sealed);
        let opened =
            [0].into_iter().chain(starts).map(open).find(|it| *it != Err(NotOpened::Changed));
        let mut plain = match opened.unwrap_or(Err(NotOpened::Changed)) {
            Err(_) if self.marks_plaintext => return Ok(None),
            opened => opened?,
        };
        if prefix == PADDED_PREFIX {
            let end = plain.iter().rposition(|byte| *byte != 0);
            plain.truncate(end.filter(|at| plain[*at] == PADDING_START).ok_or(NotOpened::Changed)?);
        }
        if self.marks_plaintext {
            plain.insert(0, 0);
        }
        Ok(Some(plain))
    }

    /// The associated data. It tells the versions apart, so that padding is not taken for data.
    fn context(&self, prefix: &str, topic: &str) -> Vec<u8> {
        let version: &[u8] = if prefix == PADDED_PREFIX { &[2] } else { &[] };
        [version, topic.as_bytes(), &self.path].concat()
    }
}

/// Whether a value may have an encrypted field.
pub(crate) fn has_prefix(value: &[u8]) -> bool {
    value.windows(PREFIX.len()).any(|it| it == PREFIX.as_bytes() || it == PADDED_PREFIX.as_bytes())
}

fn parse_encrypted(text: &[u8]) -> Option<(&str, KeyId, Vec<u8>)> {
    let (prefix, rest) = str::from_utf8(text).ok()?.split_at_checked(PREFIX.len())?;
    let (id, sealed) = rest.split_once('.').filter(|_| has_prefix(prefix.as_bytes()))?;
    Some((prefix, KeyId::parse(id)?, URL_SAFE_NO_PAD.decode(sealed).ok()?))
}

fn last_four(text: &[u8]) -> &str {
    let text = str::from_utf8(text).unwrap_or_default();
    let start = |from_end| text.char_indices().nth_back(from_end).map(|(at, _)| at);
    start(LAST_FOUR_CHARACTERS_MIN - 1).and(start(3)).map_or("", |at| &text[at..])
}
