//! Settings as in a properties file, and two sessions that talk to each other.

use flowstone_tls::{ClientTls, Refusal, ServerTls, Session, Settings, SettingsError};
use flowstone_types::Timestamp;
use std::cell::Cell;
use std::io;
use std::path::Path;

/// 2027-01-15, when the golden certificates are valid.
pub const NOW: Timestamp = Timestamp(1_800_000_000_000);

thread_local! {
    static CLOCK: Cell<Timestamp> = const { Cell::new(NOW) };
}

/// Sets the clock of this test.
pub fn set_clock(now: Timestamp) {
    CLOCK.set(now);
}

/// The content of a golden file. Its keys get their real label (see `make.sh`).
pub fn read(name: &str) -> io::Result<Vec<u8>> {
    let stores = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/stores"));
    let content = std::fs::read(stores.join(name))?;
    match String::from_utf8(content) {
        Ok(text) => Ok(text.replace("TEST KEY", "PRIVATE KEY").into_bytes()),
        Err(binary) => Ok(binary.into_bytes()),
    }
}

/// The same, as text.
pub fn pem(name: &str) -> String {
    String::from_utf8(read(name).unwrap()).unwrap()
}

fn with<T>(properties: &[(&str, &str)], lists: &[Vec<u8>], make: impl Fn(&Settings<'_>) -> T) -> T {
    let value = |key: &str| {
        let key = format!("ssl.{}", key.strip_prefix("ssl.").expect("all keys start with ssl."));
        let found = properties.iter().find(|(name, _)| format!("ssl.{name}") == key);
        found.map(|(_, value)| (*value).to_owned())
    };
    let clock = || CLOCK.get();
    make(&Settings { value: &value, read: &read, revocation_lists: lists, clock })
}

/// A server with these properties, without their prefix `ssl.`.
pub fn server(properties: &[(&str, &str)]) -> Result<ServerTls, SettingsError> {
    server_on_host(properties, "")
}

/// The same, on a host with these CA certificates.
pub fn server_on_host(properties: &[(&str, &str)], cas: &str) -> Result<ServerTls, SettingsError> {
    with(properties, &[], |settings| ServerTls::new(settings, cas))
}

pub fn server_with_lists(
    properties: &[(&str, &str)],
    lists: &[Vec<u8>],
) -> Result<ServerTls, SettingsError> {
    with(properties, lists, |settings| ServerTls::new(settings, ""))
}

pub fn client(properties: &[(&str, &str)]) -> Result<ClientTls, SettingsError> {
    with(properties, &[], |settings| ClientTls::new(settings, &pem("ca.pem")))
}

/// Carries bytes between the two until neither has any. The errors are those of the client and of the server.
pub fn talk(client: &mut Session, server: &mut Session) -> [Option<Refusal>; 2] {
    let mut refused_by_client = None;
    let mut refused_by_server = None;
    while carry(client, server, &mut refused_by_server)
        | carry(server, client, &mut refused_by_client)
    {}
    [refused_by_client, refused_by_server]
}

/// Carries what `from` has to send, in pieces, as the network may bring it. Returns whether there was anything.
fn carry(from: &mut Session, to: &mut Session, error: &mut Option<Refusal>) -> bool {
    let mut bytes = Vec::new();
    let mut plain = Vec::new();
    from.take_outgoing(&mut bytes);
    if error.is_none() {
        *error = bytes.chunks(700).find_map(|part| to.receive(part, &mut plain).err());
    }
    assert_eq!(plain, b"", "nobody has sent anything yet");
    !bytes.is_empty()
}
