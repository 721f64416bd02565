//! With three replicas on slow drives, a request waits for the drives once. Waits count in multiples of their latency.

use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use flowstone_links::Link;
use flowstone_runtime::sim::NetFaults;
use flowstone_runtime::{now, sleep};
use flowstone_simulator::client::{
    CLIENT_ID, create_on_request, link_to, one_record, produce_error, produce_request,
};
use flowstone_store::gather;

/// The latency of each request to a drive. A write to a segment and its flush are two requests.
const L: Duration = Duration::from_millis(2);

/// Sends one request with `acks=all`, and returns its wait.
async fn produce(link: &Link, partition: usize, bytes: usize) -> f64 {
    let began = now();
    let request = produce_request("slow", partition as i32, one_record(&vec![7; bytes]));
    let response = link.call_in(8..=8, &request, PATIENCE).await.unwrap();
    assert_eq!(produce_error(&response), 0);
    now().since(began).div_duration_f64(L)
}

fn median(mut waits: Vec<f64>) -> f64 {
    waits.sort_by(f64::total_cmp);
    waits[waits.len() / 2]
}

/// The median wait on one connection with five requests in flight, to three partitions.
async fn five_in_flight(link: &Link, bytes: usize, rounds: usize) -> f64 {
    let send = |first: usize| {
        let link = link.clone();
        async move {
            let mut waits = Vec::new();
            for round in 0..rounds {
                sleep(L / 40 * first as u32).await; // The producer fills its next batch.
                waits.push(produce(&link, (first + 5 * round) % 3, bytes).await);
            }
            waits
        }
    };
    median(gather((0..5).collect(), send).await.concat())
}

#[test]
fn a_request_waits_for_the_drives_once() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        (4..=6).for_each(|id| cluster.set_latency(id, L));
        let latency = (L / 80, L / 40);
        control.set_net_faults(NetFaults { latency, split: 0.0, ..NetFaults::default() });
        let link = link_to(cluster.broker(4).unwrap().1, CLIENT_ID);
        let request = create_on_request("slow", 8, &[4, 5, 6], &[]).with_timeout_ms(1_000);
        let created = link.call_in(5..=5, &request, PATIENCE).await;
        assert_eq!(created.unwrap().topics[0].error_code, 0);
        sleep(Duration::from_secs(1)).await;

        five_in_flight(&link, 15_000, 80).await; // The journals are made.
        let small = five_in_flight(&link, 15_000, 30).await;
        five_in_flight(&link, 300_000, 3).await;
        let large = five_in_flight(&link, 300_000, 6).await;
        let mut first = Vec::new();
        for partition in 3..8 {
            sleep(100 * L).await;
            first.push(produce(&link, partition, 1_000).await);
        }
        let waits = [small, large, median(first)];
        let budgets = [1.7, 3.0, 1.3];
        assert!(waits.iter().zip(budgets).all(|(wait, budget)| *wait <= budget), "{waits:?}");
    });
}

/// The page cache takes the records, so only a test write shows that the disk hangs.
#[test]
fn the_leader_of_a_written_topic_goes_on_through_a_stall_and_leaves_a_disk_that_hangs() {
    Cluster::with(async |cluster| {
        assert!(cluster.configure(2, "flowstone.durability", "written").await);
        sleep(Duration::from_secs(1)).await;
        assert!(cluster.produce(1_000).await);
        let (leader, _) = cluster.led().await;
        let machine = cluster.broker(leader).unwrap().0.machine;
        sleep(Duration::from_secs(1)).await;
        for path in ["/t-0/", flowstone_log::names::RESERVE] {
            cluster.control.hang(machine, path);
        }
        let began = now();
        while now().since(began) < Duration::from_secs(2) {
            assert!(cluster.produce(100).await);
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(cluster.led().await.0, leader);
        cluster.until("another broker leads", async |it| it.led().await.0 != leader).await;
        assert!(now().since(began) < Duration::from_secs(15));
    });
}
