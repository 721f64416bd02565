//! Topics are deleted: a crash meanwhile leaves nothing of them, and strangers stay; a hanging disk holds up nobody.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use flowstone_broker::Served;
use flowstone_config::Config;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{fs, sleep};
use flowstone_simulator::client::{
    Client, create_request, delete_request, one_record, produce_request,
};
use flowstone_simulator::scenarios::broker::{run, start};
use flowstone_wire::messages::MetadataRequest;

const PATIENCE: Duration = Duration::from_secs(3);
const MEMORY_BYTES: u64 = 1 << 30;
const PARTITIONS: i32 = 12;
/// Kills, one later in the deletion than the other.
const KILLS: u64 = 40;
const APART: Duration = Duration::from_micros(200);

async fn client(address: SocketAddr) -> Client {
    loop {
        if let Ok(mut client) = Client::connect(address, PATIENCE).await
            && client.ask(12, &MetadataRequest::default()).await.is_ok()
        {
            return client;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn topics(client: &mut Client) -> usize {
    let request = MetadataRequest::default().with_topics(None);
    client.ask(12, &request).await.expect("the broker goes on").topics.len()
}

/// Directories of the topic in their place, and those that wait for their removal.
fn left(control: &Control, machine: MachineId) -> (usize, usize) {
    let files = control.files(machine).into_keys();
    let of_topic = files.filter(|path| path.ends_with("partition.metadata"));
    let names = of_topic.map(|path| path.to_string_lossy().into_owned());
    let (retired, kept): (Vec<_>, Vec<_>) = names
        .filter(|name| name.starts_with("/data/gone-"))
        .partition(|name| name.contains("-delete/"));
    (kept.len(), retired.len())
}

/// A partition of another cluster, which somebody put there.
async fn put_a_stranger(path: &Path) {
    fs::create_dir_all(path).await.unwrap();
    let metadata = b"version: 0\ntopic_id: c3RyYW5nZXIgcGFydGl0aQ";
    fs::write_atomic(&path.join("partition.metadata"), metadata.to_vec()).await.unwrap();
    fs::sync_dir("/data".as_ref()).await.unwrap();
}

#[test]
fn a_crash_during_a_deletion_leaves_nothing_of_the_topic() {
    let mut halfway = 0;
    for kill in 0..KILLS {
        let world = World::new(kill);
        let (machine, user) = (world.machine("broker"), world.machine("user"));
        let address = SocketAddr::new(world.address(machine), 9092);
        let control = world.control();
        halfway += world.run(async move {
            let stranger = Path::new("/data/stranger-0");
            control.spawn_on(machine, put_a_stranger(stranger));
            sleep(Duration::from_millis(100)).await;
            start(&control, machine, 2, MEMORY_BYTES);
            let mut asking = client(address).await;
            let create = create_request("gone", PARTITIONS, 1, &[]);
            let created = asking.ask(5, &create).await.expect("an answer");
            assert_eq!(created.topics[0].error_code, 0);
            assert_eq!(left(&control, machine).0, PARTITIONS as usize);
            control.spawn_on(user, async move {
                let _ = asking.ask(5, &delete_request("gone")).await; // The broker is killed.
            });
            sleep(APART * kill as u32).await;
            control.crash(machine);
            let (kept, _) = left(&control, machine);
            start(&control, machine, 2, MEMORY_BYTES);
            let is_deleted = topics(&mut client(address).await).await == 0;
            if is_deleted {
                sleep(Duration::from_secs(1)).await;
                assert_eq!(left(&control, machine), (0, 0), "kill {kill}, {kept} were in place");
            }
            assert!(control.files(machine).contains_key(&stranger.join("partition.metadata")));
            u32::from(is_deleted && kept > 0)
        });
    }
    assert!(halfway > 3, "{halfway} kills hit a deletion under way");
}

/// A topic on a disk that hangs is deleted. Later changes of the cluster do not wait for its log.
#[test]
fn a_hanging_disk_holds_up_no_later_changes() {
    let world = World::new(1);
    let machine = world.machine("broker");
    let address = SocketAddr::new(world.address(machine), 9092);
    let control = world.control();
    world.run(async move {
        let set = [("log.dirs".to_owned(), "/data,/second".to_owned())];
        let loaded = Config::dev("/data", 9092, &set).unwrap();
        run(&control, machine, 1, MEMORY_BYTES, loaded.config, Served::Dev);
        let mut asking = client(address).await;
        for name in ["one", "two"] {
            let created = asking.ask(5, &create_request(name, 1, 1, &[])).await.expect("an answer");
            assert_eq!(created.topics[0].error_code, 0);
        }
        let is_second = |name: &&str| {
            let files = control.files(machine);
            files.contains_key(&Path::new("/second").join(format!("{name}-0/partition.metadata")))
        };
        let hanging = ["one", "two"].into_iter().find(is_second).expect("they are spread");
        control.hang(machine, "/second/");
        let produce =
            produce_request(hanging, 0, one_record(&vec![7; 500_000])).with_timeout_ms(1_000);
        let produced = client(address).await.ask(8, &produce).await;
        assert!(
            produced.map_or(true, |it| it.responses[0].partition_responses[0].error_code != 0),
            "its disk hangs"
        );
        let other = if hanging == "one" { "two" } else { "one" };
        for name in [hanging, other] {
            let delete = delete_request(name).with_timeout_ms(1_000);
            let deleted = asking.ask(5, &delete).await.expect("an answer");
            assert_eq!(deleted.responses[0].error_code, 0, "{name}");
        }
        assert_eq!(topics(&mut asking).await, 0);
    });
}
