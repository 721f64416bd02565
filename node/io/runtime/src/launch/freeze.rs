//! Which kernels let a shard start its own writes while a file system is frozen, as it is for a snapshot.
//!
//! Before its fix (CVE-2024-53052), io_uring blocks the thread that submits a write to a frozen file system. Only that thread can
//! complete the shard's earlier writes, and the freeze waits for those. So both would wait forever. On such a kernel, a worker
//! thread starts each write.

use std::sync::LazyLock;

/// Whether the running kernel is not known to have the fix.
pub(crate) fn blocks_submitter() -> bool {
    static BLOCKS: LazyLock<bool> = LazyLock::new(|| {
        let names = rustix::system::uname();
        !has_fix(&names.release().to_string_lossy(), &names.version().to_string_lossy())
    });
    *BLOCKS
}

/// `release` and `build` are the outputs of `uname -r` and `uname -v`. A kernel that cannot be judged counts as old, which
/// only costs time.
fn has_fix(release: &str, build: &str) -> bool {
    // Debian 12 calls every kernel 6.1.0, and has the real version in the name of the build.
    let version = build.split_once("Debian ").map_or(release, |(_, version)| version);
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    let mut next = || numbers.next().and_then(Result::ok).unwrap_or(0);
    match (next(), next(), next(), next()) {
        (7.., ..) | (6, 12.., ..) | (6, 6, 60.., _) | (6, 1, 119.., _) => true,
        (5, 14, 0, 572..) => release.contains(".el9"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kernels_with_the_fix_start_their_own_writes() {
        for (release, build, want) in [
            ("6.1.0-26-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 6.1.112-1 (2024-09-30)", false),
            ("6.1.0-28-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 6.1.119-1 (2024-11-22)", true),
            ("6.6.59", "#1 SMP", false),
            ("6.6.60", "#1 SMP", true),
            ("6.8.0-45-generic", "#45~22.04.1-Ubuntu SMP PREEMPT_DYNAMIC", false),
            ("6.12.0", "#1 SMP", true),
            ("7.0.1", "#1 SMP", true),
            ("5.14.0-362.8.1.el9_3.x86_64", "#1 SMP", false),
            ("5.14.0-611.5.1.el9_7.x86_64", "#1 SMP", true),
            ("5.14.0-1059-oem", "#67-Ubuntu SMP", false),
            ("unknown", "", false),
        ] {
            assert_eq!(has_fix(release, build), want, "{release}");
        }
    }
}
