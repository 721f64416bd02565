//! The audit log under power cuts and a failing disk: it can always be proved, and has every change that was answered.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_audit::{Check, Found};
use flowstone_runtime::sim::{DiskFaults, DiskOperation};
use flowstone_runtime::sleep;
use flowstone_wire::messages::DeleteTopicsRequest;
use flowstone_wire::topic_name;

use crate::space::Asker;

const DIR: &str = "/audit";
/// The log is written again each second while its disk fails.
const WRITTEN_AFTER: Duration = Duration::from_secs(5);

async fn start(broker: &Asker, files: &str) {
    let set = [
        ("flowstone.audit.dir", DIR),
        ("flowstone.audit.file.bytes", "65536"),
        ("flowstone.audit.files", files),
    ];
    broker.start(2, &set).await;
}

/// Deletes topics that do not exist. Each has a line.
async fn delete(broker: &Asker, names: impl IntoIterator<Item = String>) -> bool {
    let names = names.into_iter().map(|name| topic_name(&name)).collect();
    let request = DeleteTopicsRequest::default().with_topic_names(names).with_timeout_ms(1_000);
    broker.client().await.ask(5, &request).await.is_ok()
}

/// Proves the log. Returns the names in it, too.
fn prove(files: &BTreeMap<PathBuf, Vec<u8>>) -> (Found, BTreeSet<String>) {
    let mut check = Check::new(&[]);
    let mut names = BTreeSet::new();
    let is_log =
        |path: &Path| path.starts_with(DIR) && path.extension().is_some_and(|it| it == "jsonl");
    for (at, (path, bytes)) in files.iter().filter(|(path, _)| is_log(path)).enumerate() {
        if at > 0 {
            check.next_file();
        }
        let lines = bytes.strip_suffix(b"\n").unwrap_or(bytes).split(|byte| *byte == b'\n');
        for (place, line) in (1..).zip(lines) {
            check.line(place, line).unwrap_or_else(|wrong| panic!("{}: {wrong:?}", path.display()));
            let line = String::from_utf8_lossy(line);
            let name = line.split("\"name\":\"").nth(1).and_then(|rest| rest.split('"').next());
            names.extend(name.map(str::to_owned));
        }
    }
    let found = check.finish().unwrap_or_else(|wrong| panic!("{wrong:?}"));
    (found.expect("it has lines"), names)
}

/// The size and the last lines of each file of the log.
fn ends(files: &BTreeMap<PathBuf, Vec<u8>>) -> String {
    let end = |(path, bytes): (&PathBuf, &Vec<u8>)| {
        let text = String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(1000)..]);
        format!("{}: {} bytes, ending with {text:?}", path.display(), bytes.len())
    };
    files.iter().filter(|(path, _)| path.starts_with(DIR)).map(end).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_log_is_whole_after_each_power_cut() {
    let mut torn = 0;
    for seed in 0..8 {
        torn += Asker::play(seed, async |broker, control, machine| {
            let mut kept = BTreeSet::new();
            for round in 0..8 {
                start(broker, "100").await;
                assert!(delete(broker, [format!("first-{round}")]).await);
                let fails = [DiskOperation::Write, DiskOperation::Sync][round % 2];
                control.fail_next(machine, fails, DIR, round as u32 / 2);
                assert!(delete(broker, [format!("second-{round}")]).await);
                kept.extend([format!("first-{round}"), format!("second-{round}")]);
                sleep(WRITTEN_AFTER).await;
                // The power is cut while these are written. A quick disk would leave almost no time for that.
                let latency = (Duration::from_millis(100), Duration::from_millis(200));
                let slow = DiskFaults { sync_latency: latency, ..DiskFaults::default() };
                control.set_disk_faults(machine, slow);
                delete(broker, (0..200).map(|number| format!("{round}-{number}"))).await;
                sleep(Duration::from_micros(control.random() % 220_000)).await;
                control.power_loss(machine);
                control.set_disk_faults(machine, DiskFaults::default());
            }
            start(broker, "100").await;
            sleep(WRITTEN_AFTER).await;
            let (found, names) = prove(&control.files(machine));
            let missing: Vec<_> = kept.difference(&names).collect();
            assert!(
                missing.is_empty(),
                "{missing:?} are missing: {found:?}\n{}",
                ends(&control.files(machine))
            );
            assert_eq!((found.first, found.behind, found.lost), (1, 0, 0));
            found.torn
        });
    }
    assert!(torn > 0, "no power cut has hit a write");
}

#[test]
fn changes_of_one_client_erase_no_recent_line_while_the_disk_has_room() {
    Asker::play(1, async |broker, control, machine| {
        start(broker, "2").await;
        assert!(delete(broker, ["first".to_owned()]).await);
        assert!(delete(broker, (0..1_000).map(|number| number.to_string())).await);
        sleep(WRITTEN_AFTER).await;
        let files = || control.files(machine).keys().filter(|path| path.starts_with(DIR)).count();
        assert!(files() > 3 && prove(&control.files(machine)).1.contains("first"));
        control.set_capacity(machine, Some(control.disk_used(machine) * 11 / 10));
        sleep(Duration::from_mins(1)).await;
        assert_eq!(files(), 2);
    });
}
