//! Derives the connection limit from the memory and file descriptor limits. Refusing a connection is better than an OOM kill, or
//! than having no descriptor left for a lease renewal or a health probe.

use regent_sys::cgroup;
use rustix::process::{Resource, getrlimit};

/// Memory per connection, including the kernel's memory for two sockets.
const CONNECTION_BYTES: u64 = 16 << 10;
/// Memory for the rest of the process.
const RESERVED_BYTES: u64 = 64 << 20;
/// File descriptors for the rest of the process: the API and peer ports at their limits, sessions and logs.
const RESERVED_FILES: u64 = 2048;

/// Returns `max`, or less if the process's memory or file descriptor limit requires it.
#[must_use]
pub fn connections_that_fit(max: usize) -> usize {
    let limit = cgroup::memory_limit(&cgroup::of_this_process());
    let max = getrlimit(Resource::Nofile).current.map_or(max, |files| cap_by_files(files, max));
    limit.map_or(max, |limit| cap_by_memory(limit, max))
}

/// Lowers `max` to the connections that fit in `limit` file descriptors. Each needs a client socket and a server socket.
fn cap_by_files(limit: u64, max: usize) -> usize {
    let capacity = limit.saturating_sub(RESERVED_FILES).max(limit / 2) / 2;
    usize::try_from(capacity).unwrap_or(usize::MAX).min(max)
}

fn cap_by_memory(limit: u64, max: usize) -> usize {
    let capacity = limit.saturating_sub(RESERVED_BYTES).max(limit / 4) / CONNECTION_BYTES;
    usize::try_from(capacity).unwrap_or(usize::MAX).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_file_descriptors() {
        for (limit, connections) in [(524_288, 20_000), (20_000, 8_976), (4_096, 1_024), (1_024, 256)] {
            assert_eq!(cap_by_files(limit, 20_000), connections);
        }
    }

    #[test]
    fn connection_limit_shrinks_with_memory_but_stays_positive() {
        let table = [(u64::MAX, 20_000), (1 << 30, 20_000), (256 << 20, 12_288), (128 << 20, 4_096), (32 << 20, 512)];
        for (limit, connections) in table {
            assert_eq!(cap_by_memory(limit, 20_000), connections);
        }
    }
}
