//! S24: the connections between nodes are reset; two thousand peers of a broker and of the active controller end with
//! a RST, or vanish without a word.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;
use flowstone_types::CONSUMER_OFFSETS;

use super::{admin, ending, goes_on, start_loaded};
use crate::client::cluster::offsets_partition;
use crate::client::{ANSWER_WITHIN, Client, Raw, header, join_group};
use crate::probe::held;
use crate::scenarios::vanish::{
    CACHES_BYTES, GONE_WITHIN, IDLE_MS_MAX, PEERS, SESSION_TIMEOUT, released, remembers, settles,
};
use crate::stage::{Layout, Network, Rule, Stage};

const NODES: [i32; 6] = [1, 2, 3, 4, 5, 6];
/// The host of the peers.
const ELSEWHERE: i32 = 9;
/// Longer than `flowstone.broker.disconnect.grace.ms`, and than any idle fetch waits.
const RESETS_FOR: Duration = Duration::from_secs(1);
/// `replica.socket.timeout.ms`. As in Kafka, a follower waits that long if only the leader's end of its connection was reset.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);
/// From the end of the resets until all partitions are written and read.
const BACK_WITHIN: Duration = SOCKET_TIMEOUT.saturating_add(Duration::from_secs(5));
/// Connections between nodes come and go with the leaders.
const FILES_OF_NODES: u64 = 50;

/// See the file.
pub fn end(stage: &mut Stage) -> anyhow::Result<()> {
    let mut layout = Layout::separate()
        .set("connections.max.idle.ms", &IDLE_MS_MAX.to_string())
        .set("replica.socket.timeout.ms", &SOCKET_TIMEOUT.as_millis().to_string())
        .set("flowstone.memory.bytes", &CACHES_BYTES.to_string());
    layout.network = Some(Network::new(&[&NODES[..], &[ELSEWHERE]].concat())?);
    let (mut cluster, load) = start_loaded(stage, layout)?;
    let at_first = NODES.iter().map(|id| held(cluster.daemon(*id).pid()));
    let at_first = at_first.collect::<anyhow::Result<Vec<_>>>()?;
    for round in 0..stage.rounds(1, 2) {
        cluster.network().one_way(&NODES, &NODES, Rule::Reset)?;
        sleep(RESETS_FOR);
        cluster.network().heal()?;
        stage.within("seconds to writes after resets between nodes", goes_on(&load)?, BACK_WITHIN);

        let group = format!("half-open-{round}");
        let offsets = &admin::whole(&mut cluster)?[CONSUMER_OFFSETS];
        let broker =
            offsets[offsets_partition(&group, offsets.len())].leader.context("no leader")?;
        let active = admin::active_controller(&mut cluster, &[])?;
        let addresses = [cluster.brokers[&broker], cluster.controllers[&active]];
        let network = cluster.network();
        let gone = network.on(ELSEWHERE, || {
            for address in addresses {
                peers(address)?.into_iter().try_for_each(Raw::reset)?;
            }
            let mut member = Client::connect(addresses[0], ANSWER_WITHIN)?;
            join_group(&mut member, &group, SESSION_TIMEOUT)?;
            Ok((member, peers(addresses[0])?, peers(addresses[1])?))
        })?;
        network.cut(&[ELSEWHERE], &NODES)?;
        for id in [broker, active] {
            let pid = cluster.daemon(id).pid();
            let before = at_first[id as usize - 1];
            let back = settles(pid, before.files + FILES_OF_NODES, GONE_WITHIN);
            back.and_then(|()| remembers(stage, pid, round, before.bytes))
                .with_context(|| format!("node {id}"))?;
        }
        released(addresses[0], &group)?;
        network.heal()?;
        drop(gone);
        goes_on(&load)?;
    }
    ending::judge(stage, cluster, [load])
}

/// Half of them have not read their answer. The others are in the middle of a request.
fn peers(address: SocketAddr) -> anyhow::Result<Vec<Raw>> {
    let peer = |number: usize| {
        let mut peer = Raw::connect(address, ANSWER_WITHIN)?;
        if number.is_multiple_of(2) {
            peer.send_frame(&header(18, 0, 1, false), ANSWER_WITHIN)?; // ApiVersions.
        } else {
            peer.send(&[0, 0], ANSWER_WITHIN)?;
        }
        Ok(peer)
    };
    (0..PEERS).map(peer).collect()
}
