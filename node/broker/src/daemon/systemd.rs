//! Tells systemd that the node serves, that it stops, and that its shards live (`Type=notify`).
//!
//! The protocol is that of sd_notify(3): one datagram to the socket in `NOTIFY_SOCKET` for each
//! message. Without that variable nothing is sent.

use flowstone_base::life::Stage;
use flowstone_metadata::Partition;
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{now, sleep, spawn};
use flowstone_shard::shard::Shard;
use flowstone_types::NodeId;
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, io, process};
use tracing::{info, warn};

/// After this time, a quorum with enough controllers has a leader, and a node that starts has found it.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// How often a starting node looks for the leader, and then at its replicas.
const LOOK: Duration = Duration::from_millis(500);

/// What systemd waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node waits for other controllers. For systemd it has started: otherwise `systemctl start` would not return, and a
    /// script that starts one node after another would never come to those that this one waits for.
    Waiting,
    /// Clients are served, and replicas of this broker are not in sync yet. A restart of the next broker should wait.
    CatchingUp,
    /// Clients are served.
    Ready,
    /// All shards took a turn since the last time. It repeats that the node has started, since that datagram may have been lost:
    /// systemd would wait for it without end.
    Alive,
    /// The node closes its logs.
    Stopping,
}

impl Event {
    fn message(self) -> &'static str {
        match self {
            Self::Waiting => "READY=1\nSTATUS=waits for other controllers",
            Self::CatchingUp => "READY=1\nSTATUS=waits for its replicas to be in sync",
            Self::Ready => "READY=1\nSTATUS=serves clients",
            Self::Alive => "WATCHDOG=1\nREADY=1",
            Self::Stopping => "STOPPING=1\nSTATUS=closes its logs",
        }
    }
}

/// Sends one event. A failure is logged: systemd then acts by its own timeouts.
pub fn send(event: Event) {
    // Or a ping would start the watchdog again, which then ends a node that closes its logs slowly.
    static IS_STOPPING: AtomicBool = AtomicBool::new(false);
    let Some(name) = env::var_os("NOTIFY_SOCKET") else { return };
    if IS_STOPPING.fetch_or(event == Event::Stopping, Ordering::Relaxed) {
        return;
    }
    if let Err(error) = send_to(&name, event.message()) {
        warn!(%error, ?event, "could not notify systemd");
    }
}

fn send_to(name: &OsStr, message: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?; // A shard never waits for systemd.
    socket.send_to_addr(message.as_bytes(), &address(name)?)?;
    Ok(())
}

/// `@name` is an abstract socket, anything else a path.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(name),
    }
}

/// Tells systemd if the node waits for other controllers.
pub async fn tell_of_waiting(shard: Rc<Shard>, quorum: MetadataQuorum) {
    let until = now().after(ELECTION_MAX);
    while now() < until {
        sleep(LOOK).await;
        if quorum.was_current() || shard.life.stage() >= Stage::Ready {
            return;
        }
    }
    info!("waiting for other controllers");
    send(Event::Waiting);
    keep_watchdog(shard, Stage::Ready).await;
}

/// Tells systemd that the node serves, and when its replicas are in sync.
pub fn tell_of_serving(shard: &Rc<Shard>) {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let shard = Rc::clone(shard);
    let is_behind = move || is_catching_up(&shard) && shard.life.stage() < Stage::Stopping;
    if !is_behind() {
        return send(Event::Ready);
    }
    send(Event::CatchingUp);
    spawn(async move {
        while is_behind() {
            sleep(LOOK).await;
        }
        send(Event::Ready);
    });
}

/// Whether this broker has a replica that is on its way back into the ISR.
pub fn is_catching_up(shard: &Shard) -> bool {
    let image = shard.view.image();
    let mut partitions = image.topics.iter().flat_map(|topic| topic.partitions());
    partitions.any(|(_, partition)| catches_up(partition, shard.node.id))
}

fn catches_up(partition: &Partition, me: NodeId) -> bool {
    let is_mine = partition.replicas.contains(&me) && !partition.adding.contains(&me);
    is_mine && partition.leader != NodeId::NONE && !partition.isr.contains(&me)
}

/// Tells the watchdog (`WatchdogSec=`) that all shards take their turns, until the node comes to a stage.
pub async fn keep_watchdog(shard: Rc<Shard>, until: Stage) {
    let variable = |name| env::var(name).ok();
    let timeout = watchdog_timeout(variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"));
    let Some(timeout) = timeout else { return };
    while shard.life.stage() < until {
        shard.on_all(|_| async {}).await; // A shard that hangs does not answer.
        send(Event::Alive);
        sleep(timeout / 3).await;
    }
}

/// The time after which systemd kills a silent process; `None` where it does not watch this one.
fn watchdog_timeout(micros: Option<String>, pid: Option<String>) -> Option<Duration> {
    let micros = micros?.parse().ok().filter(|micros| *micros > 0)?;
    let is_ours = pid.is_none_or(|pid| pid.parse() == Ok(process::id()));
    is_ours.then_some(Duration::from_micros(micros))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_is_fed_only_where_systemd_watches_this_process() {
        let timeout = |micros: &str, pid: Option<u32>| {
            watchdog_timeout(Some(micros.to_owned()), pid.map(|pid| pid.to_string()))
        };
        let minute = Some(Duration::from_mins(1));
        assert_eq!(timeout("60000000", None), minute);
        assert_eq!(timeout("60000000", Some(process::id())), minute);
        assert_eq!(timeout("60000000", Some(process::id() + 1)), None);
        assert_eq!(timeout("0", None), None);
        assert_eq!(timeout("soon", None), None);
        assert_eq!(watchdog_timeout(None, None), None);
    }

    #[test]
    fn a_replica_catches_up_if_it_has_a_leader_and_is_not_in_sync() {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let led =
            Partition::new(nodes(&[1, 2, 3]), vec![flowstone_types::Uuid(0); 3], nodes(&[1, 2]));
        assert_eq!([2, 3, 4].map(|id| catches_up(&led, NodeId(id))), [false, true, false]);
        assert!(!catches_up(&Partition { leader: NodeId::NONE, ..led.clone() }, NodeId(3)));
        assert!(!catches_up(&Partition { adding: nodes(&[3]).into(), ..led }, NodeId(3)));
    }

    #[test]
    fn sockets_have_a_path_or_an_abstract_name() {
        let path = address(OsStr::new("/run/systemd/notify")).unwrap();
        assert_eq!(path.as_pathname(), Some("/run/systemd/notify".as_ref()));
        let hidden = address(OsStr::new("@notify")).unwrap();
        assert_eq!(hidden.as_abstract_name(), Some(&b"notify"[..]));
    }
}
