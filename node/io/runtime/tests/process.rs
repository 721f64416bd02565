//! What concerns a whole process: how it ends (by a signal, in order; by a panic, at once), what it
//! costs when idle, and that it does not grow. So each test runs itself again, alone, as a child.

#[path = "all/common/mod.rs"]
#[expect(dead_code, reason = "the other test binary uses the rest")]
mod common;

use std::io::{BufRead, BufReader};
use std::os::fd::IntoRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use common::{Folder, on_one_shard, on_shards, skipped};
use flowstone_runtime::{
    Buffer, DiskBlocking, File, Io, OpenOptions, Plan, deadline, fit_buffers, fs, io_in_use,
    launch, mailbox, now, offload, probe, set_disks, set_io, set_memory_limit, shard_index,
    shard_shares_max, sleep, spawn, termination, yield_now,
};
use rustix::process::{Resource, Rlimit, setrlimit};

/// Runs the test `name` in a child process, which finds `FLOWSTONE_CHILD` set.
fn in_a_child(name: &str) -> Output {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([name, "--exact", "--nocapture"]).env("FLOWSTONE_CHILD", "1");
    child.output().unwrap()
}

fn is_child() -> bool {
    std::env::var_os("FLOWSTONE_CHILD").is_some()
}

/// If io_uring is refused here, says that the test is skipped.
fn lacks_uring() -> bool {
    on_one_shard(|| async {});
    let refusal = io_in_use().refusal;
    refusal.inspect(|why| skipped(&format!("it needs io_uring, but {why}"))).is_some()
}

fn check_success(name: &str) {
    let output = in_a_child(name);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn check_panic(name: &str, message: &str) {
    let output = in_a_child(name);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(101), "{errors}");
    assert!(errors.contains(message) && errors.contains("the process ends"), "{errors}");
}

#[test]
fn a_panic_on_a_shard_ends_the_process() {
    if !is_child() {
        return check_panic("a_panic_on_a_shard_ends_the_process", "a bug on shard 1");
    }
    on_shards(2, |index| async move {
        spawn(async move {
            sleep(Duration::from_millis(1)).await;
            assert_ne!(shard_index(), 1, "a bug on shard {index}");
        });
        std::future::pending::<()>().await;
    });
}

#[test]
fn a_panic_beside_the_shards_ends_the_process() {
    if !is_child() {
        return check_panic(
            "a_panic_beside_the_shards_ends_the_process",
            "a bug in offloaded work",
        );
    }
    on_shards(1, |_| offload(|| panic!("a bug in offloaded work")));
}

#[test]
fn a_panic_on_any_thread_ends_a_program() {
    if !is_child() {
        return check_panic("a_panic_on_any_thread_ends_a_program", "a bug on a plain thread");
    }
    flowstone_runtime::end_on_any_panic();
    // Without the hook, only the thread would end, and the child would pass.
    drop(std::thread::spawn(|| panic!("a bug on a plain thread")).join());
}

#[test]
fn a_signal_reaches_all_who_wait_on_all_shards() {
    if !is_child() {
        return check_success("a_signal_reaches_all_who_wait_on_all_shards");
    }
    static CHECKED: AtomicUsize = AtomicUsize::new(0);
    on_shards(2, |index| async move {
        for _ in 0..10 {
            spawn(termination());
            let early = deadline(now().after(Duration::from_micros(100)), termination()).await;
            assert_eq!(early, None, "no signal yet");
        }
        CHECKED.fetch_add(1, SeqCst);
        if index == 1 {
            while CHECKED.load(SeqCst) < 2 {
                sleep(Duration::from_millis(1)).await;
            }
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM)
                .unwrap();
        }
        termination().await;
        termination().await; // And whoever asks later knows at once.
    });
}

/// The signal comes from the thread that sees the handler appear, which is as early as it can be lost.
#[test]
fn a_signal_right_behind_the_handler_is_not_lost() {
    if !is_child() {
        return (0..10)
            .for_each(|_| check_success("a_signal_right_behind_the_handler_is_not_lost"));
    }
    std::thread::spawn(|| {
        // SAFETY: zeros are a valid action. The call only reads the current one into it.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            while action.sa_sigaction == libc::SIG_DFL {
                libc::sigaction(libc::SIGTERM, std::ptr::null(), &raw mut action);
            }
            libc::raise(libc::SIGTERM);
        }
    });
    on_shards(1, |_| async {
        let told = deadline(now().after(Duration::from_mins(2)), termination()).await;
        assert!(told.is_some(), "the signal was lost");
    });
}

/// The same as a user who has no other process and no rights. The program is opened here: that user may not enter every
/// folder that leads to it.
fn of_an_ordinary_user(name: &str, user: u32) -> Command {
    let program = std::fs::File::open(std::env::current_exe().unwrap()).unwrap().into_raw_fd();
    let mut child = Command::new(format!("/proc/self/fd/{program}"));
    if rustix::process::geteuid().is_root() {
        child.uid(user).gid(user);
    }
    child.current_dir("/").args([name, "--exact", "--nocapture"]).env("FLOWSTONE_CHILD", "1");
    child
}

fn limit(resource: Resource, value: u64) {
    let value = Some(value);
    setrlimit(resource, Rlimit { current: value, maximum: value }).unwrap();
}

/// The buffers are not written, so they take addresses and no memory.
#[test]
fn one_of_64_shards_has_addresses_for_all_memory_unless_addresses_are_limited() {
    const GIB: usize = 1 << 30;
    if !is_child() {
        return check_success(
            "one_of_64_shards_has_addresses_for_all_memory_unless_addresses_are_limited",
        );
    }
    set_memory_limit(GIB, 64);
    if shard_shares_max() == 1 {
        return skipped("this host limits addresses");
    }
    set_memory_limit(4096 * GIB, 64);
    assert!(shard_shares_max() < 64, "they would need 1 PiB of addresses");
    set_memory_limit(8 * GIB, 64);
    assert_eq!(shard_shares_max(), 64);
    on_shards(64, |index| async move {
        if index == 0 {
            let cache: Vec<_> = (0..8 * 1024).map(|_| Buffer::lasting(1 << 20)).collect();
            // A buffer without a place on this shard would count for all shards.
            assert!(fit_buffers(0) >= 8 * GIB);
            drop(cache);
            assert!(fit_buffers(0) <= 2 << 20);
            assert!(flowstone_runtime::memory().pooled <= 8 << 20);
        }
    });
    limit(Resource::As, 1 << 50);
    set_memory_limit(8 * GIB, 64);
    assert_eq!(shard_shares_max(), 1);
}

/// Linux allows 8 MiB of locked memory by default. With 4 MiB the rings of one process fit, and those of the one before
/// it, which was killed and whose memory the kernel has not back yet, do not fit beside them.
#[test]
fn uring_starts_on_sixteen_shards_right_after_a_kill() {
    let name = "uring_starts_on_sixteen_shards_right_after_a_kill";
    if is_child() {
        set_io(Io::Uring);
        limit(Resource::Memlock, 4 << 20);
        return on_shards(16, |index| async move {
            if index == 0 {
                println!("all have started");
            }
            std::future::pending::<()>().await;
        });
    }
    if lacks_uring() {
        return;
    }
    for _ in 0..10 {
        let mut child = of_an_ordinary_user(name, 64_016);
        let mut child = child.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let has_started = lines.map_while(Result::ok).any(|line| line.contains("started"));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(has_started);
    }
}

#[test]
fn uring_shrinks_with_little_locked_memory_and_yields_to_epoll_with_none() {
    let name = "uring_shrinks_with_little_locked_memory_and_yields_to_epoll_with_none";
    if is_child() {
        set_io(Io::Uring);
        limit(Resource::Memlock, 64 << 10);
        on_shards(2, |_| async {
            // More operations at once than such a ring holds.
            let (done, mut all_done) = mailbox(400);
            for done in vec![done; 400] {
                spawn(
                    async move { done.send(fs::read("/dev/null".as_ref()).await.is_ok()).unwrap() },
                );
            }
            for _ in 0..400 {
                assert!(all_done.recv().await);
            }
        });
        limit(Resource::Memlock, 0);
        // Not every kernel counts rings as locked memory.
        if io_uring::IoUring::new(1).is_err() {
            check_refusal("LimitMEMLOCK=1M", "locked_memory");
        }
    } else if !rustix::process::geteuid().is_root() {
        skipped("it needs root, to become a user without other processes");
    } else if !lacks_uring() {
        let output = of_an_ordinary_user(name, 64_017).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Checks that `Io::Uring` does not start, and that `Io::Auto` does. Both name the cause.
fn check_refusal(words: &str, cause: &str) {
    set_io(Io::Uring);
    let error = launch(Plan { cpus: vec![0] }, |_| async {}).unwrap_err().to_string();
    assert!(error.contains(words) && error.contains("flowstone.io=auto"), "{error}");
    set_io(Io::Auto);
    on_one_shard(|| sleep(Duration::from_micros(10)));
    assert_eq!((io_in_use().interface.name(), io_in_use().cause), ("epoll", cause));
}

#[test]
fn epoll_sleeps_on_a_kernel_without_exact_waits() {
    if !is_child() {
        return check_success("epoll_sleeps_on_a_kernel_without_exact_waits");
    }
    forbid(libc::SYS_epoll_pwait2);
    set_io(Io::Epoll);
    on_one_shard(|| async {
        sleep(Duration::from_millis(3)).await;
        assert_eq!(offload(|| 7).await, 7);
    });
    assert_eq!((io_in_use().interface.name(), io_in_use().cause), ("epoll", "configured"));
}

/// A pipe to which nobody writes does not open, as no file does on a disk that hangs.
#[test]
fn a_disk_that_hangs_takes_no_thread_of_another() {
    const MANY: usize = 2_000;
    if !is_child() {
        return check_success("a_disk_that_hangs_takes_no_thread_of_another");
    }
    probe().unwrap(); // It raises the limit of open files.
    let hanging = Folder::new("hanging");
    let healthy = Folder::new("healthy");
    set_disks(
        [&hanging, &healthy].map(|it| (it.path().to_owned(), DiskBlocking::default())).into(),
    );
    let pipe = hanging.join("pipe");
    let file = healthy.join("file");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    on_one_shard(move || async move {
        let (done, mut all_done) = mailbox(MANY);
        for number in 0..MANY {
            let pipe = pipe.clone();
            let done = done.clone();
            spawn(async move {
                if number % 10 == 0 {
                    fs::sync_dir(&pipe).await.unwrap_err();
                } else {
                    // With `create`, io_uring gives the call to a worker.
                    let options = OpenOptions { create: true, ..OpenOptions::default() };
                    File::open(&pipe, options).await.unwrap();
                }
                done.send(()).unwrap();
            });
        }
        yield_now().await;
        fs::write_atomic(&file, b"written".to_vec()).await.unwrap();
        assert_eq!(all_done.try_recv(), None);
        let _writer = std::fs::File::options().read(true).write(true).open(&pipe).unwrap();
        for _ in 0..MANY {
            all_done.recv().await;
        }
    });
}

/// The journal must not wait while many segments are flushed, opened or closed.
#[test]
fn a_write_with_epoll_passes_slow_calls_on_its_disk() {
    if !is_child() {
        return check_success("a_write_with_epoll_passes_slow_calls_on_its_disk");
    }
    set_io(Io::Epoll);
    let folder = Folder::new("slow-calls");
    let pipe = folder.join("pipe");
    let path = folder.join("file");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    on_one_shard(move || async move {
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = File::open(&path, options).await.unwrap();
        for pipe in vec![pipe.clone(); 100] {
            spawn(async move { drop(File::open(&pipe, OpenOptions::default()).await) });
        }
        yield_now().await;
        file.write_durably_at(vec![Bytes::from_static(b"written")], 0).await.unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"written");
        // The pipe keeps its writer until the process ends.
        std::mem::forget(std::fs::File::options().read(true).write(true).open(&pipe).unwrap());
    });
}

/// Vendors bring io_uring to kernels that say an older version.
#[test]
fn uring_is_used_whatever_the_kernels_version() {
    if !is_child() {
        if !lacks_uring() {
            check_success("uring_is_used_whatever_the_kernels_version");
        }
        return;
    }
    const UNAME26: libc::c_ulong = 0x0002_0000;
    // SAFETY: it changes what uname says to this process.
    assert!(unsafe { libc::personality(UNAME26) } >= 0);
    assert!(probe().unwrap().kernel.starts_with("2.6."));
    on_one_shard(|| async {});
    assert_eq!(io_in_use().interface.name(), "uring");
}

/// A sandbox may forbid only one of the three calls.
#[test]
fn uring_needs_each_of_its_calls() {
    if let Ok(call) = std::env::var("FLOWSTONE_FORBID") {
        forbid(call.parse().unwrap());
        return check_refusal("forbidden by a sandbox", "seccomp");
    }
    if lacks_uring() {
        return;
    }
    for call in [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["uring_needs_each_of_its_calls", "--exact", "--nocapture"]);
        let output = child.env("FLOWSTONE_FORBID", call.to_string()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Has the kernel answer EPERM to this system call of this thread from now on.
fn forbid(call: libc::c_long) {
    let load = 0x20;
    let jump_if_equal = 0x15;
    let answer = 0x06; // BPF_LD|W|ABS, BPF_JMP|JEQ|K, BPF_RET|K.
    let step = |code, k, jt, jf| libc::sock_filter { code, k, jt, jf };
    let mut steps = [
        step(load, 0, 0, 0), // The number of the call.
        step(jump_if_equal, u32::try_from(call).unwrap(), 0, 1),
        step(answer, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32, 0, 0),
        step(answer, libc::SECCOMP_RET_ALLOW, 0, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: both read their arguments only, and these outlive them.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program), 0);
    }
}

/// A container's limit of processes, `TasksMax`, `ulimit -u`: files are opened, written and flushed by kernel threads.
#[test]
fn files_work_when_no_more_thread_can_be_made() {
    let name = "files_work_when_no_more_thread_can_be_made";
    if is_child() {
        return on_one_shard(|| async {
            limit(Resource::Nproc, 1);
            let path =
                std::env::temp_dir().join(format!("flowstone-threads-{}", std::process::id()));
            let options = OpenOptions {
                create: true,
                create_new: false,
                direct: false,
                write: true,
                dsync: false,
            };
            let file = File::open(&path, options).await.unwrap();
            file.write_at(vec![Bytes::from_static(b"abc")], 0).await.unwrap();
            file.datasync().await.unwrap();
            std::fs::remove_file(&path).unwrap();
        });
    }
    let mut child = of_an_ordinary_user(name, 64_018);
    let output = child.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// An idle broker costs nothing: no timer of ours wakes a shard that has no work (a heartbeat of
/// 5 ms would be 200 wake-ups a second). Under 1 % of a core is the requirement; we ask for 0.2 %.
#[test]
fn timing_idle_shards_cost_nothing() {
    if !is_child() {
        return check_success("timing_idle_shards_cost_nothing");
    }
    on_shards(2, |index| async move {
        sleep(Duration::from_millis(100)).await;
        if index == 0 {
            let before = process_cpu();
            sleep(Duration::from_secs(1)).await;
            let spent = process_cpu().saturating_sub(before);
            assert!(spent < Duration::from_millis(2), "{spent:?} of CPU in an idle second");
        } else {
            sleep(Duration::from_secs(1)).await;
        }
    });
}

fn process_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[test]
fn tasks_leave_no_memory_behind() {
    if !is_child() {
        return check_success("tasks_leave_no_memory_behind");
    }
    on_one_shard(|| async {
        spawn_many(20_000).await; // The slabs' high-water mark.
        let before = allocated_bytes();
        for _ in 0..5 {
            spawn_many(20_000).await;
        }
        let grown = allocated_bytes().saturating_sub(before);
        assert!(grown < 1 << 20, "{grown} bytes more after 100 000 tasks");
    });
}

async fn spawn_many(count: usize) {
    let (mailer, mut mailbox) = mailbox(count);
    for number in 0..count {
        let mailer = mailer.clone();
        spawn(async move {
            let ballast = [number; 64]; // Lives across the await: the task is half a KiB.
            yield_now().await;
            mailer.send(ballast[number % 64]).unwrap();
        });
    }
    for _ in 0..count {
        mailbox.recv().await;
    }
}

/// Resident memory would also depend on when the allocator returns free pages.
fn allocated_bytes() -> usize {
    // SAFETY: it takes no argument.
    let info = unsafe { libc::mallinfo2() };
    info.uordblks + info.hblkhd
}
