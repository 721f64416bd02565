//! Whom to ask about the node of this host, by its configuration file.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use flowstone_config::{Config, SecurityProtocol};
use flowstone_links::http::{Limits, Response, Server};
use flowstone_runtime::block_on;

/// Most bytes of an answer: the metrics of some 100,000 partitions.
const ANSWER_BYTES_MAX: usize = 256 << 20;
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// Whom to ask.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// A broker, at host:port.
    Broker(String),
    /// A dedicated controller, at the address of its metrics.
    Controller(String),
    /// Nobody, for this reason.
    Nobody(&'static str),
}

/// Finds the listener whose protocol is one that `can_use` knows to use.
pub fn of_node(config: &Config, can_use: impl Fn(SecurityProtocol) -> bool) -> Target {
    if !config.roles.broker {
        return match metrics_address(config) {
            Some(address) => Target::Controller(address),
            None => Target::Nobody(
                "a dedicated controller without flowstone.metrics.listener; give the address of a broker with -b",
            ),
        };
    }
    let usable = |name: &str| can_use(config.protocol_of(name));
    let Some(listener) = config.listeners.iter().find(|it| usable(&it.listener)) else {
        return Target::Nobody(
            "the listeners of this node need TLS or SASL; give --command-config",
        );
    };
    // A certificate has the name that clients are told.
    let told = config.advertised.iter().find(|it| it.listener == listener.listener);
    match told.and_then(|told| Some((told.host.as_ref()?, told.port))) {
        Some((host, port)) if config.protocol_of(&listener.listener).has_tls() => {
            Target::Broker(format!("{host}:{port}"))
        }
        _ => Target::Broker(local(listener.host.as_ref(), listener.port)),
    }
}

/// Where a node serves its metrics, as seen from this host.
pub fn metrics_address(config: &Config) -> Option<String> {
    config.metrics_address.as_ref().map(|(host, port)| local(Some(host), *port))
}

/// An address as seen from this host.
fn local(host: Option<&String>, port: u16) -> String {
    match host.map(|host| host.trim_matches(['[', ']'])) {
        None | Some("" | "0.0.0.0" | "::") => format!("127.0.0.1:{port}"),
        Some(host) if host.contains(':') => format!("[{host}]:{port}"),
        Some(host) => format!("{host}:{port}"),
    }
}

/// Asks a node by HTTP, such as for `/metrics`. `login` is `user:password`. A node with `flowstone.metrics.tls` answers its own
/// host without TLS, too.
pub fn get(address: &str, path: &str, login: Option<&str>) -> anyhow::Result<Response> {
    let server =
        Server::new(format!("http://{address}{path}").parse()?, None, None, ANSWER_TIME_MAX, 0);
    let login = login.map(|it| format!("Basic {}", BASE64_STANDARD.encode(it)));
    let header = login.as_deref().map(|login| ("Authorization", login));
    let limits = Limits { body_bytes: ANSWER_BYTES_MAX, time: Duration::MAX };
    Ok(block_on(server.call("GET", header.as_slice(), None, limits))?)
}

/// Whether a controller is ready, or why not.
pub fn is_ready(address: &str) -> Result<(), String> {
    let answer = get(address, "/readyz", None).map_err(|error| format!("{address}: {error:#}"))?;
    if answer.status == 200 {
        return Ok(());
    }
    Err(format!("{address}/readyz says: {}", String::from_utf8_lossy(&answer.body).trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(lines: &str) -> Target {
        let text = format!(
            "node.id=1\ncontroller.listener.names=CONTROLLER\nlog.dirs=/data\n\
             controller.quorum.bootstrap.servers=c1:9093\n{lines}"
        );
        let file = flowstone_config::File { name: "server.properties", bytes: text.as_bytes() };
        let config = Config::load(Some(file), &[]).unwrap().config;
        of_node(&config, |protocol| !protocol.has_tls() && !protocol.has_sasl())
    }

    #[test]
    fn a_node_is_asked_where_it_listens() {
        let broker = |address: &str| Target::Broker(address.to_owned());
        let own = target("process.roles=broker\nlisteners=PLAINTEXT://b4:9192");
        assert_eq!(own, broker("b4:9192"));
        let all = target("process.roles=broker\nlisteners=PLAINTEXT://:9092");
        assert_eq!(all, broker("127.0.0.1:9092"));
        let map = "listener.security.protocol.map=A:SSL,B:PLAINTEXT,CONTROLLER:PLAINTEXT\ninter.broker.listener.name=A";
        let second = format!("process.roles=broker\nlisteners=A://:9094,B://10.0.0.4:9095\n{map}");
        assert_eq!(target(&second), broker("10.0.0.4:9095"));
        let secured = "process.roles=broker\nlisteners=SSL://:9094\ninter.broker.listener.name=SSL\n\
             listener.security.protocol.map=SSL:SSL,CONTROLLER:PLAINTEXT";
        assert!(matches!(target(secured), Target::Nobody(why) if why.contains("--command-config")));
        let controller = "process.roles=controller\nlisteners=CONTROLLER://c1:9093";
        assert_eq!(target(controller), Target::Controller("127.0.0.1:9644".to_owned()));
    }
}
