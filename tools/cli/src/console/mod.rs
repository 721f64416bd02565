//! `flowstone console`: the cluster in a browser.
//!
//! Each page is made by an ordinary Kafka client, which only reads. `access` decides who that client is. The pages have
//! no script, and load nothing from other hosts.

mod access;
mod copies;
mod filter;
mod history;
mod pages;
mod reach;
mod search;

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use flowstone_wire::ErrorCode;
use serde_json::json;

use crate::Common;
use crate::client::Security;
use crate::commands::mirror;
use crate::decode::{RegistryOption, RegistrySettings};
use crate::http::{self, Answer, Request};
use crate::output::done;
use access::Access;
use history::History;

const EXAMPLES: &str = "\
Examples:
  flowstone -b b4:9092 console
  flowstone -b b4:9092 console --schema-registry http://registry:8081
  flowstone -b cloud1:9092 console --mirror-config mm2.properties
  flowstone -b b4:9093 --command-config scram.properties console --listen 0.0.0.0:8443 --tls-config console.properties

On a loopback address, the console prints its URL with a token, and uses the credentials of --command-config.
Any other address needs --allow-plaintext, or --tls-config: each user then gives their own SCRAM or PLAIN password to the browser.";

/// Requests that are served at a time. Further connections wait.
const CONNECTIONS_MAX: usize = 32;
/// The pause after a failed accept, such as one at the limit of open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// `flowstone console`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Console {
    /// The address of the web server. Port 0 takes a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9645", value_parser = address)]
    listen: SocketAddr,
    /// File with the ssl.keystore.* keys of the web server. Users then authenticate with their own Kafka password
    #[arg(long, value_name = "FILE")]
    tls_config: Option<PathBuf>,
    /// Serve the URL with the token on any address, without TLS, as in a container. Whoever can read the traffic gets the token
    #[arg(long, conflicts_with = "tls_config")]
    allow_plaintext: bool,
    /// Show the flows of this mirror's properties file. Not with --tls-config: the file has credentials of its own
    #[arg(long, value_name = "FILE", conflicts_with = "tls_config")]
    mirror_config: Option<PathBuf>,
    #[command(flatten)]
    registry: RegistryOption,
}

/// What all requests share.
struct Site<'a> {
    common: &'a Common,
    access: Access,
    history: History,
    copies: copies::Copies,
    mirrors: Option<mirror::Status>,
    registry: RegistrySettings,
    brokers: reach::Brokers,
}

impl Console {
    /// Serves until the process is ended.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let access =
            Access::new(self.listen, self.tls_config.as_deref(), self.allow_plaintext, common)?;
        let registry = self.registry.settings(common)?;
        let listener = TcpListener::bind(self.listen).with_context(|| {
            format!("cannot listen on {}; choose another address with --listen", self.listen)
        })?;
        let url = access.url(listener.local_addr()?);
        done(common.json, &json!({ "url": url }), format_args!("The console is at {url}"))?;
        let mirrors = self.mirror_config.clone().map(mirror::Status::of);
        let site = Site {
            common,
            access,
            history: History::default(),
            copies: copies::Copies::default(),
            mirrors,
            registry,
            brokers: reach::Brokers::default(),
        };
        thread::scope(|scope| {
            for _ in 0..CONNECTIONS_MAX {
                scope.spawn(|| site.serve(&listener));
            }
            if site.access.has_own_login() {
                site.sample();
            }
        });
        Ok(())
    }
}

impl Site<'_> {
    fn serve(&self, listener: &TcpListener) {
        // `Security` belongs to one thread. It is read at the thread's first page.
        let mut security = None;
        loop {
            match listener.accept() {
                Ok((stream, _)) => {
                    http::exchange(stream, self.access.tls(), |request| {
                        self.respond(request, &mut security)
                    });
                }
                Err(_) => thread::sleep(ACCEPT_RETRY),
            }
        }
    }

    fn respond(&self, request: &Request, kept: &mut Option<Security>) -> Answer {
        let page = match self.access.admit(request) {
            Ok(page) => page,
            Err(refusal) => return refusal,
        };
        if page == "style.css" {
            return pages::style();
        }
        let security = self.access.security(self.common, request, kept);
        match security.and_then(|security| self.brokers.connect(self.common, &security)) {
            Err(failure)
                if failure.is(ErrorCode::SaslAuthenticationFailed)
                    && !self.access.has_own_login() =>
            {
                access::unauthorized()
            }
            connected => pages::respond(page, request, connected, self),
        }
    }

    /// Keeps the history of the traffic, also while nobody looks. A failure leaves a gap, and the next page shows it.
    fn sample(&self) {
        let Ok(security) = self.common.security() else { return };
        for pause in
            std::iter::once(history::GAP_MIN).chain(std::iter::repeat(history::SAMPLE_EVERY))
        {
            if let Ok((mut cluster, serving)) = self.brokers.connect(self.common, &security) {
                self.history.sample(&mut cluster, &serving, history::OWN_LOGIN, |_| true);
                self.history.sample_counters(&mut cluster, &serving);
            }
            thread::sleep(pause);
        }
    }
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let first = text.to_socket_addrs().ok().and_then(|mut all| all.next());
    first.ok_or_else(|| {
        "expected an address of this host with a port, such as 127.0.0.1:9645".to_owned()
    })
}
