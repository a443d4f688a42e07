//! Derives the connection limit from the memory and file descriptor limits. Refusing a connection is better than an OOM kill, or
//! than having no descriptor left for a lease promise or a probe.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// Of one connection, with the kernel's part for two sockets, bytes.
const EACH: u64 = 16 << 10;
/// For everything else in the process, bytes.
const REST: u64 = 64 << 20;
/// Open files for everything else in the process: API and peer port when they are full, sessions, logs.
const OTHER_FILES: u64 = 2048;
/// Limits of the control group that a container sees as its own: version 2, and 1.
const LIMITS: [&str; 2] = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];

/// At most `most`, fewer where this process is limited.
#[must_use]
pub fn connections_that_fit(most: usize) -> usize {
    let limit = LIMITS.iter().find_map(|path| std::fs::read_to_string(Path::new(path)).ok()?.trim().parse().ok());
    let most = getrlimit(Resource::Nofile).current.map_or(most, |files| have_files(files, most));
    limit.map_or(most, |limit| fit(limit, most))
}

/// Each has a socket to its client, and one to its server.
fn have_files(limit: u64, most: usize) -> usize {
    let room = limit.saturating_sub(OTHER_FILES).max(limit / 2) / 2;
    usize::try_from(room).unwrap_or(usize::MAX).min(most)
}

fn fit(limit: u64, most: usize) -> usize {
    let room = limit.saturating_sub(REST).max(limit / 4) / EACH;
    usize::try_from(room).unwrap_or(usize::MAX).min(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_never_get_the_last_open_files() {
        for (limit, connections) in [(524_288, 20_000), (20_000, 8_976), (4_096, 1_024), (1_024, 256)] {
            assert_eq!(have_files(limit, 20_000), connections);
        }
    }

    #[test]
    fn a_small_container_takes_fewer_connections_and_a_tiny_one_still_some() {
        let table = [(u64::MAX, 20_000), (1 << 30, 20_000), (256 << 20, 12_288), (128 << 20, 4_096), (32 << 20, 512)];
        for (limit, connections) in table {
            assert_eq!(fit(limit, 20_000), connections);
        }
    }
}
