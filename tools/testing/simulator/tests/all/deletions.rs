//! Topics are deleted: a crash meanwhile leaves nothing of them, and strangers stay; a hanging disk holds up nobody.

use std::path::Path;
use std::time::Duration;

use flowstone_runtime::sim::{Control, MachineId};
use flowstone_runtime::{fs, sleep, spawn};
use flowstone_simulator::client::{create_request, delete_request};
use flowstone_simulator::scenarios::broker::QUICK;
use flowstone_wire::ErrorCode;

use crate::space::Asker;

const PARTITIONS: i32 = 12;
/// Kills, one later in the deletion than the other.
const KILLS: u64 = 40;
const APART: Duration = Duration::from_micros(200);

/// Directories of the topic in their place, and those that wait for their removal.
fn left(control: &Control, machine: MachineId) -> (usize, usize) {
    let files = control.image(machine).paths().into_iter();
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
        halfway += Asker::play(kill, async move |broker, control, machine| {
            let stranger = Path::new("/data/stranger-0");
            control.spawn_on(machine, put_a_stranger(stranger));
            sleep(Duration::from_millis(100)).await;
            let mut asking = broker.start(2, QUICK).await;
            let create = create_request("gone", PARTITIONS, 1, &[]);
            let created = asking.ask(5, &create).await.expect("an answer");
            assert_eq!(created.topics[0].error_code, 0);
            assert_eq!(left(control, machine).0, PARTITIONS as usize);
            spawn(async move {
                let _ = asking.ask(5, &delete_request("gone")).await; // The broker is killed.
            });
            sleep(APART * kill as u32).await;
            control.crash(machine);
            let (kept, _) = left(control, machine);
            broker.start(2, QUICK).await;
            let is_deleted = broker.topics().await.is_empty();
            if is_deleted {
                sleep(Duration::from_secs(1)).await;
                assert_eq!(left(control, machine), (0, 0), "kill {kill}, {kept} were in place");
            }
            assert!(control.image(machine).paths().contains(&stranger.join("partition.metadata")));
            u32::from(is_deleted && kept > 0)
        });
    }
    assert!(halfway > 3, "{halfway} kills hit a deletion under way");
}

/// A topic on a disk that hangs is deleted. Later changes of the cluster do not wait for its log.
#[test]
fn a_hanging_disk_holds_up_no_later_changes() {
    Asker::play(1, async |broker, control, machine| {
        let mut asking = broker.start(1, &[("log.dirs", "/data,/second")]).await;
        for name in ["one", "two"] {
            assert_eq!(broker.create(name, &[]).await, Some(ErrorCode::None));
        }
        let is_second = |name: &&str| {
            let files = control.files(machine);
            files.contains_key(&Path::new("/second").join(format!("{name}-0/partition.metadata")))
        };
        let hanging = ["one", "two"].into_iter().find(is_second).expect("they are spread");
        control.hang(machine, "/second/");
        assert_ne!(broker.produce(hanging, &vec![7; 500_000]).await, Some(ErrorCode::None));
        let other = if hanging == "one" { "two" } else { "one" };
        for name in [hanging, other] {
            let delete = delete_request(name).with_timeout_ms(1_000);
            let deleted = asking.ask(5, &delete).await.expect("an answer");
            assert_eq!(deleted.responses[0].error_code, 0, "{name}");
        }
        assert_eq!(broker.topics().await, []);
    });
}
