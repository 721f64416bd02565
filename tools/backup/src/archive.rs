//! The objects of one backup: their names, checksums and encryption.

use std::collections::VecDeque;

use flowstone_protect::{KeyId, Keys, NotOpened};
use serde::{Deserialize, Serialize};

use crate::{
    ACTIONS_AT_ONCE, Action, Entry, Error, Manifest, OBJECT_BYTES_MAX, Outcome, Page, Started,
    Store, StoreError, sha256_hex,
};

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

    /// The number of the newest manifest, also if that manifest is missing. 0 if there is no backup.
    pub async fn newest(&self) -> Result<u64, Error> {
        // A manifest is written before `latest`, so `latest` is read first.
        let latest = match self.latest().await {
            Err(error) if error.is_damage() => 0,
            latest => latest?,
        };
        // A store that forbids deletions has all earlier manifests.
        let after = format!("{latest:020}");
        let mut newest = latest;
        let mut token = None;
        loop {
            let Page { names, next } = self.page(MANIFESTS, Some(after.clone()), token).await?;
            let numbers = names.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok());
            newest = numbers.fold(newest, u64::max);
            token = next;
            if token.is_none() {
                return Ok(newest);
            }
        }
    }

    /// The number in the object `latest`.
    pub async fn latest(&self) -> Result<u64, Error> {
        let bytes = self.get(LATEST).await?;
        let checked = |text: &str| {
            let number = text.split(' ').next()?.parse().ok()?;
            (text == latest_text(number)).then_some(number)
        };
        str::from_utf8(&bytes).ok().and_then(checked).ok_or(Error::Damaged(LATEST.to_owned()))
    }

    /// Reads a manifest.
    pub async fn manifest(&self, number: u64) -> Result<Manifest, Error> {
        let name = manifest_name(number);
        let bytes = self.get(&name).await?;
        let damaged = Error::Damaged(name.clone());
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
    pub(crate) async fn create_manifest(
        &self,
        number: u64,
        manifest: &Manifest,
    ) -> Result<bool, Error> {
        let name = manifest_name(number);
        let encrypted = self.keys.is_some();
        let body = self.seal(&name, &json_line(manifest))?;
        let sha256 = checksum(&name, VERSION, encrypted, &body);
        let heading = json_line(&Heading { version: VERSION, encrypted, sha256 });
        let created = self.store.start(&name, Action::Create([heading, body].concat())).await?;
        Ok(created == Outcome::Done)
    }

    /// Notes the newest manifest.
    pub(crate) async fn set_latest(&self, number: u64) -> Result<(), Error> {
        self.store.start(LATEST, Action::Put(latest_text(number).into())).await?;
        Ok(())
    }

    /// Deletes the manifests that are not kept.
    pub(crate) async fn delete_old_manifests(&self, newest: u64) -> Result<(), Error> {
        let oldest = (newest + 1).saturating_sub(MANIFESTS_KEPT);
        assert!(oldest <= newest, "the newest manifest stays");
        self.delete_below(MANIFESTS, oldest).await
    }

    /// The write of a segment or an index, with its name. It sets the hash of `entry`.
    pub(crate) fn object(
        &self,
        directory: &str,
        entry: &mut Entry,
        content: &[u8],
    ) -> Result<(String, Action), Error> {
        let stored = self.seal(&context(directory, entry), content)?;
        entry.sha256 = sha256_hex(&stored);
        Ok((entry.object(directory), Action::Put(stored)))
    }

    /// Writes a segment or an index. Returns its entry with the hash.
    pub(crate) async fn put(
        &self,
        directory: &str,
        mut entry: Entry,
        content: &[u8],
    ) -> Result<Entry, Error> {
        let (name, put) = self.object(directory, &mut entry, content)?;
        self.store.start(&name, put).await?;
        Ok(entry)
    }

    /// Writes or deletes objects in any order. No action is under way afterwards, also after a failure.
    pub(crate) async fn change_all(&self, changes: Vec<(String, Action)>) -> Result<(), Error> {
        let mut changes = changes.into_iter();
        let mut started = VecDeque::new();
        let mut result = Ok(());
        loop {
            let room = if result.is_ok() { ACTIONS_AT_ONCE - started.len() } else { 0 };
            started
                .extend(changes.by_ref().take(room).map(|(name, it)| self.store.start(&name, it)));
            let Some(first) = started.pop_front() else { return Ok(result?) };
            result = result.and(first.await.map(drop));
        }
    }

    /// Starts to read a segment or an index.
    pub(crate) fn request(&self, directory: &str, entry: &Entry) -> Started {
        self.store.start(&entry.object(directory), Action::Get)
    }

    /// The content of a requested segment or index.
    pub(crate) async fn content(
        &self,
        directory: &str,
        entry: &Entry,
        started: Started,
    ) -> Result<Vec<u8>, Error> {
        let name = entry.object(directory);
        let Outcome::Object(stored) = started.await? else { return Err(Error::Missing(name)) };
        if sha256_hex(&stored) != entry.sha256 {
            return Err(Error::Damaged(name));
        }
        self.open(&name, &context(directory, entry), stored)
    }

    /// The entries of a requested index.
    pub(crate) async fn listed(
        &self,
        directory: &str,
        entry: &Entry,
        started: Started,
    ) -> Result<Vec<Entry>, Error> {
        let entries = serde_json::from_slice(&self.content(directory, entry, started).await?);
        entries.map_err(|_| Error::Damaged(entry.object(directory)))
    }

    /// Reads the entries of an index.
    pub(crate) async fn index(&self, directory: &str, entry: &Entry) -> Result<Vec<Entry>, Error> {
        self.listed(directory, entry, self.request(directory, entry)).await
    }

    /// Deletes the objects whose names begin with a lower number, also those that a killed writer has left.
    pub(crate) async fn delete_below(&self, directory: &str, number: u64) -> Result<(), Error> {
        let number_of = |name: &str| {
            name.split_once('.').filter(|(digits, _)| digits.len() == 20)?.0.parse::<u64>().ok()
        };
        let mut token = None;
        loop {
            // Page by page, so that a store that forbids deletions is not listed to its end.
            let Page { names, next } = self.page(directory, None, token).await?;
            let old = names.iter().filter(|name| number_of(name).is_some_and(|it| it < number));
            self.change_all(
                old.map(|name| (format!("{directory}{name}"), Action::Delete)).collect(),
            )
            .await?;
            token = next;
            if token.is_none() || names.iter().any(|name| number_of(name) >= Some(number)) {
                return Ok(());
            }
        }
    }

    async fn page(
        &self,
        directory: &str,
        after: Option<String>,
        token: Option<String>,
    ) -> Result<Page, Error> {
        match self.store.start(directory, Action::List { after, token }).await? {
            Outcome::Page(page) => Ok(page),
            _ => unreachable!("a store answers a listing with a page"),
        }
    }

    async fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        match self.store.start(name, Action::Get).await? {
            Outcome::Object(bytes) => Ok(bytes),
            _ => Err(Error::Missing(name.to_owned())),
        }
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
