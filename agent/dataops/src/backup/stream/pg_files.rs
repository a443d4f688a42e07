//! Decides what a base backup takes from a PostgreSQL data directory. The rules are those of `pg_basebackup`. No I/O.

use std::path::Path;

pub(super) const CONTROL_FILE: &str = "global/pg_control";
pub(super) const LABEL_FILE: &str = "backup_label";

/// Stored as empty directories, because the server rebuilds their contents. The WAL is added separately.
const EMPTIED_DIRS: [&str; 8] =
    ["pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pg_wal"];
const SKIPPED_FILES: [&str; 8] = [
    CONTROL_FILE,
    LABEL_FILE,
    "backup_manifest",
    "lost+found",
    "postmaster.opts",
    "postmaster.pid",
    "regent.pgpass",
    "tablespace_map",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileAction {
    Skip,
    EmptyDirectory,
    Tablespace {
        oid: u32,
    },
    /// A table's or index's main fork, whose checksums are verified. The server itself repairs the other forks.
    MainFork {
        segment: u32,
    },
    Copy,
}

/// `path` is relative to the data directory. `has_sibling` tells whether a name exists in the same directory.
pub(super) fn classify_path(path: &Path, has_sibling: impl Fn(&str) -> bool) -> FileAction {
    let text = path.to_string_lossy();
    match text.split('/').collect::<Vec<_>>()[..] {
        _ if SKIPPED_FILES.contains(&&*text) => FileAction::Skip,
        [name] if EMPTIED_DIRS.contains(&name) => FileAction::EmptyDirectory,
        [.., name] if name.starts_with("pgsql_tmp") || name.starts_with("pg_internal.init") => FileAction::Skip,
        ["pg_tblspc", oid] => oid.parse().map_or(FileAction::Skip, |oid| FileAction::Tablespace { oid }),
        ["global", name] | ["base", _, name] | ["pg_tblspc", _, _, _, name] => classify_relation_file(name, has_sibling),
        _ => FileAction::Copy,
    }
}

/// A relation's files are named `NUMBER[_FORK][.SEGMENT]`, with `tBACKEND_` in front for a temporary one.
fn classify_relation_file(name: &str, has_sibling: impl Fn(&str) -> bool) -> FileAction {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let (stem, segment) = name.split_once('.').unwrap_or((name, "0"));
    let (number, fork) = stem.split_once('_').unwrap_or((stem, ""));
    match segment.parse() {
        Ok(_) if number.strip_prefix('t').is_some_and(is_number) => FileAction::Skip,
        // Recovery resets an unlogged relation to its init fork, so skip its other forks.
        Ok(_) if is_number(number) && fork != "init" && has_sibling(&format!("{number}_init")) => FileAction::Skip,
        Ok(segment) if is_number(stem) => FileAction::MainFork { segment },
        _ => FileAction::Copy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_skips_only_files_that_recovery_rebuilds() {
        let check = |expected, paths: &str| {
            paths
                .split(' ')
                .for_each(|path| assert_eq!(classify_path(Path::new(path), |name| name == "7_init"), expected, "{path}"));
        };
        check(
            FileAction::Skip,
            "base/5/7 base/5/7.1 base/5/7_vm base/5/t3_8 base/pgsql_tmp global/pg_internal.init.9 backup_label",
        );
        check(
            FileAction::Copy,
            "base/5 base/5/7_init base/5/8_fsm base/5/8.bak base/5/PG_VERSION pg_xact/0007 pg_logical/snapshots",
        );
        check(FileAction::MainFork { segment: 2 }, "base/5/77.2 global/8.2 pg_tblspc/9/PG_17_1/5/8.2");
    }
}
