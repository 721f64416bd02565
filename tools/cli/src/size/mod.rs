//! `flowstone size`: from a workload to nodes, cores and disks.
//!
//! Pure arithmetic. Every assumption is a constant here, and printed. The CPU time for a GB is that of
//! docs/performance.md, and a test compares the two.

/// What is asked of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Bytes that producers send, a second.
    pub write_rate: f64,
    /// How many times each record is read.
    pub readers: f64,
    /// Seconds that records are kept.
    pub retention: f64,
    /// The replication factor.
    pub replicas: u32,
    /// Partitions, without their copies.
    pub partitions: u32,
    /// Bytes of a batch.
    pub batch_bytes: f64,
    /// Whether a record is flushed before its acknowledgement.
    pub is_flushed: bool,
}

/// What one node has.
#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    /// Cores.
    pub cores: u32,
    /// Disks.
    pub disks: u32,
    /// Bytes of each disk.
    pub disk_bytes: f64,
    /// Bytes a second that each disk writes for hours.
    pub disk_write_rate: f64,
    /// Flushed writes a second that each disk takes.
    pub disk_iops: f64,
    /// Whether the kernel encrypts the disks, as with LUKS.
    pub is_encrypted: bool,
    /// Gigabits a second of its network, in each direction.
    pub network_gbit: f64,
}

/// CPU seconds for a GB that is appended, beside those of its batches.
const APPEND_SECONDS: f64 = 0.7;
/// CPU seconds for each batch that is appended.
const BATCH_SECONDS: f64 = 10e-6;
/// CPU seconds for a GB that is read, mostly from disk. A read from memory costs less.
const READ_SECONDS: f64 = 0.3;
/// CPU seconds for a GB that the kernel encrypts or decrypts with AES-XTS.
const CIPHER_SECONDS: f64 = 0.4;
/// Share of the cores that is used at the given rate. The rest is for peaks, and for the load of a node that is away.
const CORES_USED: f64 = 0.5;
/// Share of the disks that is filled. `flowstone host check` and the alert warn from 75 %, and ext4 keeps 5 % for itself.
const DISK_USED: f64 = 0.65;
/// Bytes written to a disk for a byte that takes the journal: there, and in its segment.
const JOURNALED_WRITES: f64 = 2.0;
/// The bytes that a flush of a segment writes beside its batch: a partial page, and the file system's metadata.
const FLUSH_BYTES: f64 = 8192.0;
/// Share of the network that is used at the given rate. The rest is for peaks, and for replicas that catch up.
const NETWORK_USED: f64 = 0.5;
/// Copies of partitions on one node.
const PARTITIONS_MAX: f64 = 10_000.0;

/// How much of a disk's bandwidth an appended byte takes.
///
/// A flushed batch takes the cheaper of two routes. The journal writes it twice. Its own flush costs some bytes, and one request.
fn writes_per_byte(workload: &Workload, node: &Hardware) -> f64 {
    if !workload.is_flushed {
        return 1.0;
    }
    let request_bytes = node.disk_write_rate / node.disk_iops;
    let own_flush = (workload.batch_bytes + FLUSH_BYTES).max(request_bytes) / workload.batch_bytes;
    own_flush.min(JOURNALED_WRITES)
}

/// What the figures rest on, for people.
pub fn assumptions(workload: &Workload, node: &Hardware) -> [String; 8] {
    let writes = writes_per_byte(workload, node);
    [
        format!(
            "CPU: {APPEND_SECONDS} s a GB written and {:.0} us a batch, {READ_SECONDS} s a GB read; half of each core is free for peaks",
            BATCH_SECONDS * 1e6
        ),
        format!(
            "disk space: filled to {:.0} %; records are counted as they are sent, compressed",
            DISK_USED * 100.0
        ),
        format!(
            "disk writes: {writes:.2} bytes for each byte; {:.0} MB/s and {:.0} flushed writes a second for each disk",
            node.disk_write_rate / 1e6,
            node.disk_iops
        ),
        format!(
            "network: the larger of received and sent bytes, with replication; used to {:.0} %",
            NETWORK_USED * 100.0
        ),
        format!("partitions: {PARTITIONS_MAX:.0} a node, copies included"),
        "many cores: each adds as much as the first, which needs many partitions and connections"
            .to_owned(),
        "measured on a virtual machine with AMD EPYC: `flowstone bench` measures yours".to_owned(),
        if node.is_encrypted {
            format!(
                "encrypted disks: {CIPHER_SECONDS} s of CPU time for each GB that is written to a disk or read by a consumer"
            )
        } else {
            "no encryption of the disks".to_owned()
        },
    ]
}

const DISK_WRITES: &str = "disk writes";

/// One thing that a node has too little of, sooner or later.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Need {
    /// What it is.
    pub resource: &'static str,
    /// Its unit.
    pub unit: &'static str,
    /// What the workload needs of it in all.
    pub total: f64,
    /// What one node has to give.
    pub of_a_node: f64,
}

/// How many nodes, and what each thing asks for.
pub fn size(workload: &Workload, node: &Hardware) -> (u32, [Need; 5]) {
    const GB: f64 = 1e9;
    let copies = f64::from(workload.replicas);
    let appended = workload.write_rate * copies;
    // Followers read each record once from its leader.
    let read = workload.write_rate * (workload.readers + copies - 1.0);
    let written = appended * writes_per_byte(workload, node);
    // A disk with room journals more than one at its limit. Followers read from memory.
    let encrypted = appended * if workload.is_flushed { JOURNALED_WRITES } else { 1.0 };
    let decrypted = workload.write_rate * workload.readers;
    let ciphered = if node.is_encrypted { encrypted + decrypted } else { 0.0 };
    let cores = appended / GB * APPEND_SECONDS
        + appended / workload.batch_bytes * BATCH_SECONDS
        + read / GB * READ_SECONDS
        + ciphered / GB * CIPHER_SECONDS;
    let disks = f64::from(node.disks);
    let need = |resource, unit, total, of_a_node| Need { resource, unit, total, of_a_node };
    let needs = [
        need("cores", "", cores, f64::from(node.cores) * CORES_USED),
        need(
            "disk space",
            "TB",
            appended * workload.retention / 1e12,
            disks * node.disk_bytes * DISK_USED / 1e12,
        ),
        need(DISK_WRITES, "MB/s", written / 1e6, disks * node.disk_write_rate / 1e6),
        need("partitions", "", f64::from(workload.partitions) * copies, PARTITIONS_MAX),
        need("network", "Gbit/s", appended.max(read) * 8.0 / GB, node.network_gbit * NETWORK_USED),
    ];
    let nodes = needs.iter().map(|need| (need.total / need.of_a_node).ceil() as u32);
    (nodes.max().unwrap_or(1).max(workload.replicas).max(1), needs)
}

/// The bytes a second that one node should take from producers of such a workload, and the resource that limits them first.
pub fn capacity(workload: &Workload, node: &Hardware) -> (f64, &'static str) {
    // Each need grows in proportion to the rate, except that for partitions.
    let (_, needs) = size(&Workload { write_rate: 1.0, partitions: 0, ..*workload }, node);
    let rates = needs.into_iter().map(|need| (need.of_a_node / need.total, need.resource));
    rates.min_by(|one, other| one.0.total_cmp(&other.0)).expect("there are needs")
}

/// The size of the batches in [`Remedies::larger_batches`].
pub const LARGE_BATCH_BYTES: f64 = 262_144.0;
/// Flushing counts as the limit if a node would carry so many times as much without it.
const NOTABLE_GAIN: f64 = 1.2;

/// The bytes a second that one node should carry after each of three changes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Remedies {
    /// With batches of [`LARGE_BATCH_BYTES`].
    pub larger_batches: f64,
    /// With one more disk.
    pub another_disk: f64,
    /// With `flowstone.durability=written`.
    pub written: f64,
}

/// What would help, if flushing limits a node.
pub fn remedies_for_flushing(workload: &Workload, node: &Hardware) -> Option<Remedies> {
    let (rate, limit) = capacity(workload, node);
    let remedies = Remedies {
        larger_batches: capacity(&Workload { batch_bytes: LARGE_BATCH_BYTES, ..*workload }, node).0,
        another_disk: capacity(
            workload,
            &Hardware { disks: node.disks.saturating_add(1), ..*node },
        )
        .0,
        written: capacity(&Workload { is_flushed: false, ..*workload }, node).0,
    };
    (limit == DISK_WRITES && remedies.written >= rate * NOTABLE_GAIN).then_some(remedies)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKLOAD: Workload = Workload {
        write_rate: 100e6,
        readers: 2.0,
        retention: 86_400.0,
        replicas: 1,
        partitions: 100,
        batch_bytes: 16_384.0,
        is_flushed: true,
    };
    const NODE: Hardware = Hardware {
        cores: 16,
        disks: 4,
        disk_bytes: 7.68e12,
        disk_write_rate: 5e8,
        disk_iops: 10_000.0,
        is_encrypted: false,
        network_gbit: 25.0,
    };

    #[test]
    fn what_runs_out_first_decides() {
        let nodes = |workload: Workload| size(&workload, &NODE).0;
        assert_eq!(nodes(WORKLOAD), 1);
        // 100 MB/s for a day are 8.64 TB; a node takes 19.97 TB.
        assert_eq!(nodes(Workload { retention: 2.0 * 86_400.0, ..WORKLOAD }), 1);
        assert_eq!(nodes(Workload { retention: 2.4 * 86_400.0, ..WORKLOAD }), 2);
        assert_eq!(nodes(Workload { partitions: 10_001, ..WORKLOAD }), 2);
        assert_eq!(nodes(Workload { replicas: 3, ..WORKLOAD }), 3);
        // 40 readers take 32 Gbit/s; a node sends 12.5.
        assert_eq!(nodes(Workload { readers: 40.0, ..WORKLOAD }), 3);
        // A million batches a second cost 10 cores, and a node gives 8.
        assert_eq!(nodes(Workload { batch_bytes: 140.0, ..WORKLOAD }), 1);
        assert_eq!(nodes(Workload { batch_bytes: 100.0, ..WORKLOAD }), 2);
    }

    #[test]
    fn needs_add_up() {
        let (_, [cores, space, writes, partitions, network]) = size(&WORKLOAD, &NODE);
        let appended = 0.1 * APPEND_SECONDS + 100e6 / 16_384.0 * BATCH_SECONDS;
        assert!((cores.total - appended - 0.2 * READ_SECONDS).abs() < 1e-9);
        assert!((space.total - 8.64).abs() < 1e-9);
        assert!((writes.total - 200.0).abs() < 1e-9);
        assert!((network.total - 1.6).abs() < 1e-9);
        assert!((partitions.total - 100.0).abs() < 1e-9);
    }

    #[test]
    fn encryption_costs_a_flushed_byte_twice_and_a_read_byte_once() {
        let encrypted = Hardware { is_encrypted: true, ..NODE };
        let gigabytes = |workload: Workload| {
            let cores = |node| size(&workload, node).1[0].total;
            (cores(&encrypted) - cores(&NODE)) / CIPHER_SECONDS
        };
        assert!((gigabytes(WORKLOAD) - 0.4).abs() < 1e-9);
        assert!((gigabytes(Workload { is_flushed: false, ..WORKLOAD }) - 0.3).abs() < 1e-9);
    }

    #[test]
    fn flushing_is_the_limit_of_small_batches_on_a_cloud_volume() {
        let volume = Hardware { disks: 1, disk_write_rate: 125e6, disk_iops: 3000.0, ..NODE };
        let brief = Workload { retention: 3600.0, ..WORKLOAD };
        let remedies = remedies_for_flushing(&brief, &volume).unwrap();
        let rates = [
            capacity(&brief, &volume).0,
            remedies.larger_batches,
            remedies.another_disk,
            remedies.written,
        ];
        assert_eq!(rates.map(|it| (it / 1e6) as u32), [62, 121, 125, 125]);
        for other in [
            Workload { is_flushed: false, ..brief },
            Workload { batch_bytes: 131_072.0, ..brief },
            Workload { retention: 7.0 * 86_400.0, ..brief },
        ] {
            assert_eq!(remedies_for_flushing(&other, &volume), None, "{other:?}");
        }
    }

    #[test]
    fn a_large_server_carries_what_the_manual_says() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/servers.md");
        let page = std::fs::read_to_string(page).unwrap();
        let node = Hardware {
            cores: 64,
            disks: 8,
            disk_write_rate: 3e9,
            network_gbit: 100.0,
            is_encrypted: true,
            ..NODE
        };
        for (kib, hours) in [(16, 1), (1, 1), (16, 24)] {
            let batch_bytes = f64::from(kib << 10);
            let retention = f64::from(hours * 3600);
            let workload =
                Workload { readers: 1.0, replicas: 3, batch_bytes, retention, ..WORKLOAD };
            let (rate, limit) = capacity(&workload, &node);
            let rate = crate::output::bytes_text(rate);
            let row = format!("| {kib}KiB | {hours}h | {rate}/s | {limit} |");
            assert!(page.contains(&row), "{row}");
        }
    }

    #[test]
    fn the_cpu_times_are_those_that_the_manual_has_measured() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/performance.md");
        let page = std::fs::read_to_string(page).unwrap();
        let append = |batch_bytes: f64| APPEND_SECONDS + 1e9 / batch_bytes * BATCH_SECONDS;
        for (row, assumed) in [
            ("| produce, 16 KiB", append(16_384.0)),
            ("| produce, 64 KiB", append(65_536.0)),
            ("| fetch from disk", READ_SECONDS),
        ] {
            let line = page.lines().find(|line| line.starts_with(row)).expect(row);
            let (_, figures) = line.split_once("` | ").expect(row);
            let measured: f64 = figures.split(' ').next().unwrap().parse().unwrap();
            assert!((assumed / measured - 1.0).abs() < 0.2, "{assumed} is assumed for {line}");
        }
    }
}
