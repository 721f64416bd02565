//! The objects of one backup: their names, checksums and encryption.

use flowstone_protect::{KeyId, Keys, NotOpened};
use serde::{Deserialize, Serialize};

use crate::{Entry, Error, Manifest, OBJECT_BYTES_MAX, Store, StoreError, sha256_hex};

/// The version of the format.
const VERSION: u32 = 1;
/// The manifests that stay. The older ones stand in for a damaged one.
pub const MANIFESTS_KEPT: u64 = 3;
const MANIFESTS: &str = "manifests/";
/// This object has the number of the newest manifest, or of an older one after a kill. It shows the loss of a manifest.
const LATEST: &str = "latest";

/// The first line of a manifest's object. It is never encrypted.
#[derive(Serialize, Deserialize)]
struct Heading {
    version: u32,
    encrypted: bool,
    /// Of the manifest's name, the two fields above, and the rest of the object.
    sha256: String,
}

/// A backup in a store.
pub struct Archive {
    store: Box<dyn Store>,
    keys: Option<Keys>,
}

impl Archive {
    /// With keys, every object is encrypted.
    pub fn new(store: Box<dyn Store>, keys: Option<Keys>) -> Self {
        Self { store, keys }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// The number of the newest manifest, also if that manifest is missing. 0 if there is no backup.
    pub fn newest(&self) -> Result<u64, Error> {
        // A manifest is written before `latest`, so `latest` is read first.
        let mut newest = match self.latest() {
            Err(error) if error.is_damage() => 0,
            latest => latest?,
        };
        self.each_name(MANIFESTS, |name| {
            let number = name.strip_suffix(".json").and_then(|digits| digits.parse().ok());
            newest = newest.max(number.unwrap_or_default());
            Ok(true)
        })?;
        Ok(newest)
    }

    /// The number in the object `latest`.
    pub fn latest(&self) -> Result<u64, Error> {
        let bytes = self.get(LATEST)?;
        let checked = |text: &str| {
            let number = text.split(' ').next()?.parse().ok()?;
            (text == latest_text(number)).then_some(number)
        };
        str::from_utf8(&bytes).ok().and_then(checked).ok_or(Error::Damaged(LATEST.to_owned()))
    }

    /// Reads a manifest.
    pub fn manifest(&self, number: u64) -> Result<Manifest, Error> {
        let name = manifest_name(number);
        let (bytes, damaged) = (self.get(&name)?, Error::Damaged(name.clone()));
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let heading = parts.next().and_then(|line| serde_json::from_slice::<Heading>(line).ok());
        let Some((heading, body)) = heading.zip(parts.next()) else { return Err(damaged) };
        if heading.sha256 != checksum(&name, heading.version, heading.encrypted, body) {
            return Err(damaged);
        }
        match (heading.version, heading.encrypted, self.keys.is_some()) {
            (VERSION, true, false) => return Err(Error::KeysNeeded),
            (VERSION, false, true) => return Err(Error::NotEncrypted),
            (VERSION, ..) => {}
            (other, ..) => return Err(Error::Version(other)),
        }
        let manifest = serde_json::from_slice(&self.open(&name, &name, body.to_vec())?);
        manifest.ok().filter(Manifest::has_next_generation).ok_or(damaged)
    }

    /// Writes a manifest, unless one has its number. Returns whether it was written.
    pub(crate) fn create_manifest(&self, number: u64, manifest: &Manifest) -> Result<bool, Error> {
        let (name, encrypted) = (manifest_name(number), self.keys.is_some());
        let body = self.seal(&name, &json_line(manifest))?;
        let sha256 = checksum(&name, VERSION, encrypted, &body);
        let heading = json_line(&Heading { version: VERSION, encrypted, sha256 });
        Ok(self.store.create(&name, &[heading, body].concat())?)
    }

    /// Notes the newest manifest, and deletes those that are not kept.
    pub(crate) fn set_latest(&self, number: u64) -> Result<(), Error> {
        self.store.put(LATEST, latest_text(number).as_bytes())?;
        self.delete_below(MANIFESTS, (number + 1).saturating_sub(MANIFESTS_KEPT))
    }

    /// The object of a segment or an index, with its name. It sets the hash of `entry`.
    pub(crate) fn object(
        &self,
        directory: &str,
        entry: &mut Entry,
        content: &[u8],
    ) -> Result<(String, Vec<u8>), Error> {
        let stored = self.seal(&context(directory, entry), content)?;
        entry.sha256 = sha256_hex(&stored);
        Ok((entry.object(directory), stored))
    }

    /// The content of a segment or an index.
    pub(crate) fn content(&self, directory: &str, entry: &Entry) -> Result<Vec<u8>, Error> {
        let name = entry.object(directory);
        let stored = self.get(&name)?;
        if sha256_hex(&stored) != entry.sha256 {
            return Err(Error::Damaged(name));
        }
        self.open(&name, &context(directory, entry), stored)
    }

    /// The entries of an index.
    pub(crate) fn index(&self, directory: &str, entry: &Entry) -> Result<Vec<Entry>, Error> {
        let entries = serde_json::from_slice(&self.content(directory, entry)?);
        entries.map_err(|_| Error::Damaged(entry.object(directory)))
    }

    /// Deletes the objects whose names begin with a lower number, also those that a killed writer has left.
    pub(crate) fn delete_below(&self, directory: &str, number: u64) -> Result<(), Error> {
        self.each_name(directory, |name| {
            let own = name.split_once('.').filter(|(digits, _)| digits.len() == 20);
            match own.and_then(|(digits, _)| digits.parse::<u64>().ok()) {
                Some(own) if own >= number => Ok(false),
                Some(_) => self.store.delete(&format!("{directory}{name}")).map(|()| true),
                None => Ok(true),
            }
        })
    }

    /// Calls `visit` with each name in a directory, until it returns false.
    fn each_name(
        &self,
        directory: &str,
        mut visit: impl FnMut(&str) -> Result<bool, StoreError>,
    ) -> Result<(), Error> {
        let mut token = None;
        loop {
            let page = self.store.list(directory, token.as_deref())?;
            for name in &page.names {
                if !visit(name)? {
                    return Ok(());
                }
            }
            token = page.next;
            if token.is_none() {
                return Ok(());
            }
        }
    }

    fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        self.store.get(name)?.ok_or_else(|| Error::Missing(name.to_owned()))
    }

    /// An encrypted object begins with the id of its key.
    fn seal(&self, context: &str, content: &[u8]) -> Result<Vec<u8>, Error> {
        const FRAMING_BYTES_MAX: usize = 1 << 10;
        if content.len() > OBJECT_BYTES_MAX - FRAMING_BYTES_MAX {
            let why = format!("{context} would have more than {} MiB", OBJECT_BYTES_MAX >> 20);
            return Err(StoreError(why).into());
        }
        let Some(keys) = &self.keys else { return Ok(content.to_vec()) };
        let sealer = keys.sealer().ok_or(Error::KeysNeeded)?;
        let mut stored = sealer.id.0.to_be_bytes().to_vec();
        sealer.seal(context.as_bytes(), content, &mut stored);
        Ok(stored)
    }

    fn open(&self, name: &str, context: &str, stored: Vec<u8>) -> Result<Vec<u8>, Error> {
        let Some(keys) = &self.keys else { return Ok(stored) };
        let damaged = || Error::Damaged(name.to_owned());
        let (id, sealed) = stored.split_first_chunk().ok_or_else(damaged)?;
        let opened = keys.open(KeyId(u32::from_be_bytes(*id)), context.as_bytes(), sealed);
        opened.map_err(|why| match why {
            NotOpened::UnknownKey(id) => Error::UnknownKey(id),
            NotOpened::Changed => damaged(),
        })
    }
}

pub(crate) fn json_line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("the keys of its maps are strings or numbers");
    line.push(b'\n');
    line
}

fn manifest_name(number: u64) -> String {
    format!("{MANIFESTS}{number:020}.json")
}

fn latest_text(number: u64) -> String {
    format!("{number} {}\n", sha256_hex(number.to_string().as_bytes()))
}

fn checksum(name: &str, version: u32, encrypted: bool, body: &[u8]) -> String {
    sha256_hex(format!("{name} {version} {encrypted} {}", sha256_hex(body)).as_bytes())
}

/// The place for which an object is encrypted. Its name cannot serve, since the name has the hash of the result.
fn context(directory: &str, entry: &Entry) -> String {
    format!("{directory}{}.{}", entry.from, entry.level)
}
