//! The memory that this process could still use, in MiB.

use std::path::Path;

use regent_sys::{cgroup, fs};

/// Memory of the machine, or of a cgroup with a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) total: u64,
    /// Includes page cache, which the kernel reclaims.
    pub(crate) available: u64,
}

/// Zero if `/proc` cannot be read.
pub(crate) fn of_machine() -> Memory {
    let text = read(Path::new("/proc/meminfo"));
    Memory { total: sum_fields(&text, &["MemTotal:"]) >> 10, available: sum_fields(&text, &["MemAvailable:"]) >> 10 }
}

/// The memory of this process's cgroup (v1 or v2) and of its ancestors. Omits cgroups that have no memory limit.
pub(crate) fn of_cgroups() -> Vec<Memory> {
    cgroup::of_this_process().iter().filter_map(|group| of_cgroup(group)).collect()
}

/// `None` without a limit.
fn of_cgroup(group: &Path) -> Option<Memory> {
    let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|file| read(&group.join(file)));
    let limit = limits.iter().filter_map(|text| text.trim().parse::<u64>().ok()).min()?;
    let stat = read(&group.join("memory.stat"));
    let used = sum_fields(&stat, &["anon", "shmem"]).max(sum_fields(&stat, &["total_rss", "total_shmem"]));
    Some(Memory { total: limit >> 20, available: limit.saturating_sub(used) >> 20 })
}

/// Sums the numbers in the lines `name number …` that have one of these names.
fn sum_fields(text: &str, names: &[&str]) -> u64 {
    let named = text.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| names.contains(name));
    named.filter_map(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok()).sum()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_cgroup_limit_applies_and_page_cache_counts_as_available() -> std::io::Result<()> {
        let mount = tempfile::tempdir()?;
        std::fs::create_dir_all(mount.path().join("pod/archiver"))?;
        std::fs::write(mount.path().join("pod/archiver/memory.max"), "max\n")?;
        std::fs::write(mount.path().join("pod/memory.max"), "10485760\n")?;
        std::fs::write(mount.path().join("pod/memory.stat"), "anon 2097152\nfile 8388608\nshmem 1048576\n")?;
        let groups = cgroup::with_ancestors(mount.path(), "0::/pod/archiver\n");
        assert_eq!(Vec::from_iter(groups.iter().filter_map(|group| of_cgroup(group))), [Memory { total: 10, available: 7 }]);
        assert!(of_machine().available > 0);
        Ok(())
    }
}
