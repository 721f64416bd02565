//! A network of a scenario's own: one namespace for each host, and a bridge in the namespace of the clients.
//!
//! The scenario's thread moves into the clients' namespace, and so do the threads that it starts. Invariant: the
//! machine's own namespace gets no interface, route or rule. The namespaces have no names and no way out; the kernel
//! removes each, with all that is in it, when its last process and descriptor are gone.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::delay::Delay;
use super::filesystem::run;

/// The host of the scenario's own clients.
pub const CLIENTS: i32 = 100;

/// What a host does to packets that arrive.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    /// They are lost.
    Drop,
    /// So many of 100 are lost.
    Lose(u8),
    /// They are answered with a RST.
    Reset,
}

/// See the file. Drop it on the thread that made it.
pub struct Network {
    home: File,
    hosts: BTreeMap<i32, File>,
}

impl Network {
    /// With these hosts, whose numbers are below [`CLIENTS`].
    pub fn new(hosts: &[i32]) -> anyhow::Result<Self> {
        let home = File::open("/proc/thread-self/ns/net")?;
        let all = hosts.iter().chain(&[CLIENTS]).map(|host| Ok((*host, namespace()?)));
        let network = Self { home, hosts: all.collect::<anyhow::Result<_>>()? };
        enter(&network.hosts[&CLIENTS])?;
        let clients = format!("ip address add {}/24 dev hub", Self::address(CLIENTS));
        network.run(CLIENTS, &["ip link add hub up type bridge", &clients, "ip link set lo up"])?;
        for &host in hosts {
            let there = network.path(host);
            let cable =
                format!("ip link add to{host} up master hub type veth peer name lan netns {there}");
            network.run(CLIENTS, &[&cable])?;
            let address = format!("ip address add {}/24 dev lan", Self::address(host));
            network.run(host, &[&address, "ip link set lan up", "ip link set lo up"])?;
        }
        for &host in network.hosts.keys() {
            let chain = "nft add chain ip faults arriving { type filter hook input priority 0 ; }";
            network.run(host, &["nft add table ip faults", chain])?;
        }
        Ok(network)
    }

    /// An address that is reserved for documentation (RFC 5737).
    pub fn address(host: i32) -> Ipv4Addr {
        Ipv4Addr::new(198, 51, 100, host as u8)
    }

    /// Words that start a program on a host.
    pub fn words(&self, host: i32) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net={}", self.path(host))]
    }

    /// Does something on a host. Sockets that it opens stay there.
    pub fn on<T: Send>(
        &self,
        host: i32,
        act: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let there = || enter(&self.hosts[&host]).and_then(|()| act());
        let done = std::thread::scope(|scope| scope.spawn(there).join());
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Applies a rule to the packets from some hosts to others, in this direction only.
    pub fn one_way(&self, from: &[i32], to: &[i32], rule: Rule) -> anyhow::Result<()> {
        to.iter()
            .try_for_each(|host| self.run(*host, &[&format!("nft {}", adding(from, *host, rule))]))
    }

    /// No packet passes between these hosts and those.
    pub fn cut(&self, these: &[i32], those: &[i32]) -> anyhow::Result<()> {
        self.one_way(these, those, Rule::Drop)?;
        self.one_way(those, these, Rule::Drop)
    }

    /// The same in the place of all other rules. No packet between these and those passes meanwhile.
    pub fn cut_only(&self, these: &[i32], those: &[i32]) -> anyhow::Result<()> {
        for &host in self.hosts.keys() {
            let mut change = "nft flush chain ip faults arriving".to_owned();
            for (from, to) in [(these, those), (those, these)] {
                if to.contains(&host) {
                    change = format!("{change} ; {}", adding(from, host, Rule::Drop));
                }
            }
            self.run(host, &[&change])?;
        }
        Ok(())
    }

    /// Removes all rules.
    pub fn heal(&self) -> anyhow::Result<()> {
        self.cut_only(&[], &[])
    }

    /// Limits a host's link in both directions; `None` ends that.
    pub fn limit(&self, host: i32, kbit: Option<u32>) -> anyhow::Result<()> {
        for (side, device) in [(host, "lan".to_owned()), (CLIENTS, format!("to{host}"))] {
            let command = match kbit {
                Some(rate) => {
                    format!(
                        "tc qdisc add dev {device} root tbf rate {rate}kbit burst 16kb latency 200ms"
                    )
                }
                None => format!("tc qdisc del dev {device} root"),
            };
            self.run(side, &[&command])?;
        }
        Ok(())
    }

    /// Delays every packet that a host sends, until the result is dropped.
    pub fn delay(&self, host: i32, by: Duration) -> anyhow::Result<Delay> {
        let delay = self.on(host, || {
            let delay = Delay::new("late", by)?;
            // Packets come back from the device with the host's own address, and are passed on.
            let keys = [
                "ip_forward",
                "conf/late/accept_local",
                "conf/all/rp_filter",
                "conf/late/rp_filter",
            ];
            for (key, value) in keys.iter().zip(["1", "1", "0", "0"]) {
                fs::write(format!("/proc/sys/net/ipv4/{key}"), value)?;
            }
            Ok(delay)
        })?;
        // The route goes with the device. The rule finds an empty table then.
        let route = format!("ip route add default dev late src {} table 100", Self::address(host));
        self.run(host, &["ip link set late up", &route, "ip rule add iif lo lookup 100"])?;
        Ok(delay)
    }

    fn run(&self, host: i32, commands: &[&str]) -> anyhow::Result<()> {
        self.on(host, || {
            commands.iter().try_for_each(|command| {
                let words: Vec<_> = command.split(' ').collect();
                run(words[0], &words[1..]).map(drop)
            })
        })
    }

    fn path(&self, host: i32) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.hosts[&host].as_raw_fd())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        enter(&self.home).expect("who could leave a namespace can return to it");
    }
}

/// Why there can be no such network here, if there cannot.
pub fn missing() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("needs root, for network namespaces".to_owned());
    }
    let tried = Network::new(&[1]).and_then(|network| {
        network.one_way(&[CLIENTS], &[1], Rule::Lose(1))?;
        network.one_way(&[CLIENTS], &[1], Rule::Reset)?;
        network.limit(1, Some(1_000))?;
        network.delay(1, Duration::ZERO).map(drop)
    });
    tried.err().map(|why| format!("needs network namespaces, iproute2, nftables and TUN: {why:#}"))
}

/// The words for `nft` that add a rule on `host`.
fn adding(from: &[i32], host: i32, rule: Rule) -> String {
    let action = match rule {
        Rule::Drop => "drop".to_owned(),
        Rule::Lose(percent) => format!("numgen random mod 100 < {percent} drop"),
        Rule::Reset => "meta l4proto tcp reject with tcp reset".to_owned(),
    };
    let others = from.iter().filter(|other| **other != host);
    let others: Vec<_> = others.map(|other| Network::address(*other).to_string()).collect();
    format!("add rule ip faults arriving ip saddr {{ {} }} {action}", others.join(","))
}

/// A new, empty one.
fn namespace() -> anyhow::Result<File> {
    let mut command = Command::new("unshare");
    command.args(["--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot run unshare")?;
    let (mut input, mut output) = child.stdin.take().zip(child.stdout.take()).expect("pipes");
    // Only `cat` answers, and it runs in the new namespace.
    let answered = input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0]));
    let namespace = answered.and_then(|()| File::open(format!("/proc/{}/ns/net", child.id())));
    drop(input);
    child.wait()?;
    namespace.context("cannot make a network namespace")
}

fn enter(namespace: &File) -> anyhow::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .context("cannot enter a network namespace")
}
