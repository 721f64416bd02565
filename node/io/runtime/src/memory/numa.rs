//! Keeps a shard's buffers on the NUMA node of its CPU.
//!
//! By default, a page comes from the node of the thread that touches it first. That may be another thread than the shard.

use std::path::Path;
use std::ptr::{self, NonNull};

/// Modes of mbind(2).
const MPOL_DEFAULT: libc::c_int = 0;
const MPOL_PREFERRED: libc::c_ulong = 1;

/// The most nodes that Linux supports.
const NODES_MAX: usize = 1024;

/// Has the pages of a mapping come from the node that this thread runs on, and from others only if that node is full.
/// Does nothing on a host with one node, or if the process was started with a policy of its own (numactl).
pub fn prefer_this_node(start: NonNull<u8>, bytes: usize) {
    if Path::new("/sys/devices/system/node/node1").exists() {
        // Without the policy, memory is only slower.
        let _ = bind(start, bytes);
    }
}

/// Returns the node, if the policy was set.
fn bind(start: NonNull<u8>, bytes: usize) -> Option<usize> {
    let mut mode = MPOL_DEFAULT;
    let mut node = 0_u32;
    let none = ptr::null_mut::<u8>();
    // SAFETY: the kernel writes one number to `mode`, and one to `node`.
    let is_known = unsafe {
        libc::syscall(libc::SYS_get_mempolicy, &raw mut mode, none, 0_usize, none, 0_usize) == 0
            && libc::syscall(libc::SYS_getcpu, none, &raw mut node, none) == 0
    };
    if !is_known || mode != MPOL_DEFAULT {
        return None;
    }
    let mut nodes = [0_u64; NODES_MAX / 64];
    *nodes.get_mut(node as usize / 64)? = 1 << (node % 64);
    // The kernel reads one bit less than it is told.
    let start = start.as_ptr();
    let nodes = nodes.as_ptr();
    let bits = NODES_MAX + 1;
    // SAFETY: the kernel reads `NODES_MAX` bits of `nodes`. A policy changes no byte of the mapping.
    let set = unsafe {
        libc::syscall(libc::SYS_mbind, start, bytes, MPOL_PREFERRED, nodes, bits, 0_usize)
    };
    (set == 0).then_some(node as usize)
}

#[cfg(test)]
mod tests {
    use super::super::region::Region;
    use super::*;

    #[test]
    fn the_kernel_shows_the_policy() {
        let region = Region::reserve(4 << 20).unwrap();
        // A container may forbid the calls, and a kernel may have no NUMA.
        let node = bind(region.address_of(0), 4 << 20);
        let maps = std::fs::read_to_string("/proc/self/numa_maps").unwrap_or_default();
        let policy = format!("{:x} prefer:{}", region.addresses().start, node.unwrap_or(0));
        assert_eq!(maps.contains(&policy), node.is_some(), "{maps}");
    }
}
