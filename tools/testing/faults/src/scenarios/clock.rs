//! S6: the clock jumps by an hour, there and back, and then ten times a second.
//!
//! libfaketime stands between the daemon and the clock of the day; the monotonic one stays as it is, as
//! it does on a machine whose administrator, or NTP, sets the time.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::known;
use crate::client::{ANSWER_WITHIN, Client, create_topic, offsets};
use crate::load::{Load, Plan};
use crate::stage::Stage;

/// Debian's package libfaketime, where it installs itself.
const LIBRARY: &str = if cfg!(target_arch = "aarch64") {
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"
} else {
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"
};
const JUMPS: [&str; 6] = ["+3600s", "+0s", "-3600s", "+0s", "+3600s", "-3600s"];
/// Time in which nothing jumps, and between two jumps of the strobe.
const CALM_FOR: Duration = Duration::from_secs(2);
const STROBE_EVERY: Duration = Duration::from_millis(100);
const STROBE_FOR: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// Some 16 MB, of which retention is to leave 2.
const AHEAD_RECORDS: i64 = 8_000;
const RETENTION_WITHIN: Duration = Duration::from_secs(10);
/// Writes go on in this time, whatever the clock says.
const GOES_ON_WITHIN: Duration = Duration::from_secs(3);

/// Why the clock cannot jump here.
pub fn missing() -> Option<String> {
    let there = Path::new(LIBRARY).is_file();
    (!there).then(|| format!("needs Debian's package libfaketime ({LIBRARY})"))
}

/// What a daemon takes for the time of the day.
struct Clock(PathBuf);

impl Clock {
    /// Ahead by nothing, and the words that start a program by it.
    fn new(stage: &Stage) -> anyhow::Result<(Self, Vec<String>)> {
        let clock = Self(stage.folder().join("clock"));
        clock.set("+0s")?;
        let words = vec![
            "env".to_owned(),
            format!("LD_PRELOAD={LIBRARY}"),
            format!("FAKETIME_TIMESTAMP_FILE={}", clock.0.display()),
            "FAKETIME_NO_CACHE=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ];
        Ok((clock, words))
    }

    /// Sets it in one step, since the daemon reads it at any time.
    fn set(&self, offset: &str) -> std::io::Result<()> {
        let next = self.0.with_extension("next");
        std::fs::write(&next, offset).and_then(|()| std::fs::rename(&next, &self.0))
    }
}

/// The clock was a day ahead when the daemon started, as one that runs in local time, and is set right then.
pub fn was_ahead(stage: &mut Stage) -> anyhow::Result<()> {
    let (clock, words) = Clock::new(stage)?;
    clock.set("+1d")?;
    let mut launch = stage.launch("data");
    launch
        .under(words)
        .set("log.retention.check.interval.ms", "500")
        .set("log.segment.delete.delay.ms", "0");
    let daemon = launch.start()?;
    let mut client = Client::connect(daemon.address(), ANSWER_WITHIN)?;
    let configs =
        [("segment.bytes", (1 << 20).to_string()), ("retention.bytes", (1 << 20).to_string())];
    create_topic(&mut client, "ahead", 1, &configs)?;
    sleep(CALM_FOR); // Retention looks at it with the wrong clock.
    clock.set("+0s")?;
    known::fill(&mut client, "ahead", 0, AHEAD_RECORDS)?;
    let began = Instant::now();
    loop {
        let (start, _) = offsets(&mut client, "ahead", 0)?
            .map_err(|code| anyhow::anyhow!("no offsets: {code}"))?;
        if start > AHEAD_RECORDS / 2 {
            break;
        }
        let late = began.elapsed() > RETENTION_WITHIN;
        ensure!(!late, "retention has done nothing since the clock was set back: start {start}");
        sleep(Duration::from_millis(50));
    }
    stage.at_most("seconds to retention", began.elapsed().as_secs_f64());
    let status = daemon.stop()?;
    ensure!(status.success(), "the daemon ended with {status}");
    Ok(())
}

/// See the file.
pub fn jumps(stage: &mut Stage) -> anyhow::Result<()> {
    let (clock, words) = Clock::new(stage)?;
    let mut launch = stage.launch("data");
    launch.under(words);
    let mut daemon = launch.start()?;
    // Its records are as far from the daemon's clock as it takes them.
    let plan = Plan { times_within: Duration::ZERO, ..Plan::default() };
    let load = Load::start(daemon.address(), plan)?;
    load.wait_for_more(200, GOES_ON_WITHIN)?;
    for jump in JUMPS {
        clock.set(jump)?;
        load.wait_for_more(100, GOES_ON_WITHIN).with_context(|| format!("behind {jump}"))?;
        sleep(CALM_FOR);
        daemon.must_run()?;
        stage.count("jumps", 1);
    }
    let strobe = if stage.rounds(0, 1) == 0 { STROBE_FOR.0 } else { STROBE_FOR.1 };
    let until = Instant::now() + strobe;
    let before = load.acknowledged();
    while Instant::now() < until {
        clock.set(stage.random.pick::<&str>(&JUMPS))?;
        sleep(STROBE_EVERY);
        daemon.must_run()?;
        stage.count("jumps", 1);
    }
    ensure!(load.acknowledged() > before + 100, "writes stand still while the clock strobes");
    clock.set("-3600s")?;
    daemon.kill()?;
    // What it wrote lies in the future of the one that opens it.
    let _daemon = launch.start()?;
    load.wait_for_more(100, GOES_ON_WITHIN)?;
    stage.count("records acknowledged", load.verdict()?.acknowledged);
    Ok(())
}
