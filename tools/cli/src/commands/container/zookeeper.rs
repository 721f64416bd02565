//! Asks ZooKeeper whether another broker uses it. `flowstone_container::zookeeper` decides.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use flowstone_container::zookeeper::{
    Answer, Broker, RESPONSE_BYTES_MAX, STAND_IN, connect_request, first_entry,
};

use crate::client::connect;
use crate::failure::Failure;
use crate::node_config::own_host_name;

/// The time for a connection, and for each read from it.
const PATIENCE: Duration = Duration::from_secs(3);
/// The time in which ZooKeeper's container must get its name.
const NAME_WAIT: Duration = Duration::from_secs(10);
/// The time in which ZooKeeper must start. Kafka waits for 18 s after its own start.
const START_WAIT: Duration = Duration::from_secs(40);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Fails if the broker could become a second cluster.
pub fn check_alone(
    broker: &Broker,
    random_cluster_id: Option<&str>,
    has_data: bool,
) -> Result<(), Failure> {
    let entry = broker.entry(&own_host_name(), random_cluster_id);
    let began = Instant::now();
    let mut has_told = false;
    while !Path::new(STAND_IN).exists() {
        let answer = ask(broker, &entry);
        let wait = match answer {
            Answer::First(_) => Duration::ZERO,
            Answer::NoSuchHost => NAME_WAIT,
            Answer::Silent(_) => START_WAIT,
        };
        if began.elapsed() >= wait {
            let warning = broker.judge(&entry, &answer, has_data).map_err(Failure::Usage)?;
            if let Some(warning) = warning {
                eprintln!("flowstone: {warning}");
            }
            break;
        }
        if !std::mem::replace(&mut has_told, true) {
            eprintln!("flowstone: waiting for ZooKeeper, to learn whether this is the only broker");
        }
        sleep(ASK_EVERY);
    }
    Ok(())
}

fn ask(broker: &Broker, entry: &str) -> Answer {
    let mut answer = Answer::NoSuchHost;
    for server in broker.servers.iter().filter(|it| it.to_socket_addrs().is_ok()) {
        let response = exchange(server, &broker.requests(entry)).map_err(|why| why.to_string());
        match response.and_then(|it| first_entry(&it)) {
            Ok(first) => return Answer::First(first),
            Err(why) => answer = Answer::Silent(format!("{server}: {why}")),
        }
    }
    answer
}

/// Returns the response to the second request.
fn exchange(server: &str, requests: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = connect(server, PATIENCE)?;
    stream.write_all(&connect_request())?;
    receive(&mut stream)?;
    stream.write_all(requests)?;
    receive(&mut stream)?;
    receive(&mut stream)
}

fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    let mut response = Vec::new();
    stream.read_exact(&mut size)?;
    let size = u32::from_be_bytes(size);
    if size as usize > RESPONSE_BYTES_MAX {
        return Err(io::Error::other("its response is not one of ZooKeeper"));
    }
    stream.take(size.into()).read_to_end(&mut response)?;
    Ok(response)
}
