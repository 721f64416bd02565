//! The table of the scenarios of several nodes.

use super::{disks, epochs, kills, many, moves, network, pauses, peers, power, voters};
use crate::scenario::Scenario;
use crate::stage::{Kind, Needs};

/// A scenario's own criterion, and what holds in all of them.
macro_rules! safe_and {
    ($own:literal) => {
        concat!(
            $own,
            "; with acks=all and min.insync.replicas=2, no record or commit is lost, changed, doubled or out of order; one active controller in each epoch; at the end, all replicas and metadata are equal"
        )
    };
}

/// In the order in which `run cluster` plays them.
pub static SCENARIOS: &[Scenario] = &[
    Scenario {
        id: "S1-cluster",
        title: "a leader is killed",
        fault: "SIGKILL of a leader, 6 times; sometimes it is started again at once",
        pass: safe_and!("no partition waits 5 s for an acknowledgement"),
        quick: false,
        needs: Needs::Nothing,
        play: kills::leader,
    },
    Scenario {
        id: "S2-cluster",
        title: "all nodes are killed at once",
        fault: "SIGKILL of three combined nodes, 4 times",
        pass: safe_and!("all are ready within 5 s"),
        quick: false,
        needs: Needs::Nothing,
        play: kills::all,
    },
    Scenario {
        id: "S3-cluster",
        title: "a rolling restart",
        fault: "SIGTERM and a start of each of three controllers and three brokers, twice",
        pass: safe_and!(
            "each broker hands its partitions over first and ends with status 0; producers are only sent to the new leader"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: kills::rolling,
    },
    Scenario {
        id: "S3-combined",
        title: "a rolling restart of combined nodes",
        fault: "SIGTERM and a start of each of three combined nodes, twice",
        pass: safe_and!(
            "each node hands its partitions over first and ends with status 0; producers are only sent to the new leader"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: kills::rolling_combined,
    },
    Scenario {
        id: "S4-cluster",
        title: "a leader is paused",
        fault: "SIGSTOP of a leader for 6, 1 and 3 s, in later rounds for 1 to 60 s; a session is 3 s",
        pass: safe_and!(
            "a leader that was fenced acknowledges nothing with acks=all, and its records are in no log; the old epoch is refused"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: pauses::leader,
    },
    Scenario {
        id: "S5-cluster",
        title: "the active controller is killed or paused",
        fault: "SIGKILL of the active controller, and in one round of four SIGSTOP for 30 s, while topics are created",
        pass: safe_and!(
            "no broker's metadata go back; a topic is whole or absent; none that was acknowledged is lost"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: pauses::controller,
    },
    Scenario {
        id: "S9-cluster",
        title: "one broker loses its power",
        fault: "a power cut of one broker, 4 times, with a topic in each of flushed, written and memory",
        pass: safe_and!("no mode loses a record"),
        quick: false,
        needs: Needs::FileSystems(&[Kind::Ext4]),
        play: power::of_one,
    },
    Scenario {
        id: "S10-cluster",
        title: "all nodes lose their power",
        fault: "a power cut of three combined nodes in one instant, 3 times",
        pass: safe_and!(
            "what a topic in written mode loses is measured, and its offsets are used again only in a new leader epoch"
        ),
        quick: false,
        needs: Needs::FileSystems(&[Kind::Ext4]),
        play: power::of_all,
    },
    Scenario {
        id: "S10-busy",
        title: "nodes lose their power at full load",
        fault: "a power cut of one or all of three combined nodes, 10 times, while medium batches keep the disks busy beside 90 partitions without traffic",
        pass: safe_and!(
            "the changes between journal and segments, and the bytes sent without a copy, are counted"
        ),
        quick: false,
        needs: Needs::FileSystems(&[Kind::Ext4]),
        play: power::at_full_load,
    },
    Scenario {
        id: "S10-shards",
        title: "nodes lose their power while partitions change their shard",
        fault: "that of S10-busy, with 16 shards and flowstone.shard.placement=random",
        pass: safe_and!("partitions have changed their shard"),
        quick: false,
        needs: Needs::FileSystems(&[Kind::Ext4]),
        play: power::during_moves,
    },
    Scenario {
        id: "S11-cluster",
        title: "the last replica loses its power",
        fault: "in memory mode, both followers are cut off, one after the other; the leader loses its power and comes back, and so does the first follower",
        pass: safe_and!("the partition has no leader until the second follower is back"),
        quick: false,
        needs: Needs::All(&[Needs::Network, Needs::FileSystems(&[Kind::Ext4])]),
        play: power::of_last_replica,
    },
    Scenario {
        id: "S19-cluster",
        title: "disks are wiped, restored and swapped",
        fault: "a leader comes back with an empty disk, or with an old image; two brokers get each other's disk",
        pass: safe_and!(
            "a disk that is not formatted or is another node's is refused by name; an empty or old one is filled from the leaders"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: disks::replaced,
    },
    Scenario {
        id: "S20-cluster",
        title: "a follower's disk is slow, then hangs",
        fault: "200 ms for each write; then no write for 15 s, in later rounds for 60 s",
        pass: safe_and!(
            "the replica that hangs leaves the ISR at the first check after replica.lag.time.max.ms; other partitions of its leaders keep their p99 within a factor of 2, or 10 ms, and so do its own once it has left"
        ),
        quick: false,
        needs: Needs::FailingDisk,
        play: disks::slow,
    },
    Scenario {
        id: "S22-cluster",
        title: "network partitions",
        fault: "a leader is cut from all nodes, from the controllers, from its followers, or in one direction; the active controller is cut off; a ring",
        pass: safe_and!(
            "a leader without followers refuses acks=all at once; one that is fenced refuses acks=1 too, within a session; writes and reads resume within 15 s of the end"
        ),
        quick: false,
        needs: Needs::Network,
        play: network::cuts,
    },
    Scenario {
        id: "S23-cluster",
        title: "a bad network",
        fault: "10 % loss everywhere; 1 Mbit/s to a leader; 500 ms of delay there; all three",
        pass: safe_and!(
            "no partition waits 15 s for an acknowledgement; at most twice the usual requests and 20 new connections a second"
        ),
        quick: false,
        needs: Needs::Network,
        play: network::bad,
    },
    Scenario {
        id: "S24-cluster",
        title: "resets, and peers that vanish",
        fault: "all connections between nodes are reset for 1 s; 2,000 peers each of a broker and the active controller end with a RST, and as many vanish",
        pass: safe_and!(
            "writes and reads resume within 5 s after replica.socket.timeout.ms; files and memory are given back within the idle timeout; the coordinator releases a member"
        ),
        quick: false,
        needs: Needs::Network,
        play: peers::end,
    },
    Scenario {
        id: "S28-cluster",
        title: "games with leader epochs",
        fault: "empty epochs; one record in each; a follower that misses two; three leaders in a row with records that no other has",
        pass: safe_and!("each record with acks=all stays at its offset"),
        quick: true,
        needs: Needs::Nothing,
        play: epochs::games,
    },
    Scenario {
        id: "S29-cluster",
        title: "an unclean election",
        fault: "the only in-sync replica is killed, and one that is behind comes back",
        pass: safe_and!(
            "only what that one lacks is lost, and only where the topic allows it; Fetch and OffsetForLeaderEpoch show a consumer the truncation"
        ),
        quick: true,
        needs: Needs::Nothing,
        play: epochs::unclean,
    },
    Scenario {
        id: "S30-cluster",
        title: "reassignments while nodes are killed",
        fault: "partitions move to 2, 3 or 4 of four brokers, 6 times; a broker or the active controller is killed; some moves are cancelled",
        pass: safe_and!(
            "each move completes or is cancelled; a broker keeps no log that has left it"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: moves::while_killing,
    },
    Scenario {
        id: "S31-cluster",
        title: "voters are replaced",
        fault: "a voter is killed; an empty controller is added and the dead one removed; the active one is killed; snapshots all the time",
        pass: safe_and!(
            "the new voter starts from a snapshot; no topic that was acknowledged is lost"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: voters::replaced,
    },
    Scenario {
        id: "S36-cluster",
        title: "10,000 partitions: a broker restarts",
        fault: "SIGKILL of one of three brokers with 10,000 replicas each (--partitions)",
        pass: safe_and!(
            "ready in 10 s; at most two files a partition and 1,000 mappings; each node below 5 % of a core when idle"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: many::restart,
    },
    Scenario {
        id: "S36-failover",
        title: "10,000 partitions: a broker is lost",
        fault: "SIGKILL of the one of three brokers that leads the most of 10,000 partitions (--partitions)",
        pass: safe_and!("other brokers serve all, up to 10,000 within 2 s of the fencing"),
        quick: false,
        needs: Needs::Nothing,
        play: many::failover,
    },
    Scenario {
        id: "S36-takeover",
        title: "10,000 partitions: the active controller is lost",
        fault: "SIGKILL of the active controller of 10,000 partitions (--partitions)",
        pass: safe_and!(
            "another one creates a topic within 1 s after controller.quorum.fetch.timeout.ms"
        ),
        quick: false,
        needs: Needs::Nothing,
        play: many::takeover,
    },
    Scenario {
        id: "S36-quiet",
        title: "10,000 partitions without traffic",
        fault: "a record every 0.1 s, each to another of 10,000 partitions (--partitions); then SIGKILL of a broker",
        pass: "a write takes at most 3 times as long as with 1,000 partitions, also while the others are created; each broker below 5 % of a core when idle; other brokers serve all, up to 10,000 within 2 s of the fencing",
        quick: false,
        needs: Needs::Nothing,
        play: many::quiet,
    },
];
