//! Adapts the parameters that name a path in the data directory, which the adoption moves.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use regent_core::server_settings::variable_name;
use regent_engine::Finding;
use regent_sys::fs;

/// `from` has no links.
pub(super) fn follow_move(settings: &mut BTreeMap<String, String>, from: &Path, to: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    settings.retain(|name, value| {
        let Some(inside) = relative_to(Path::new(value), from).filter(|_| from != to) else { return true };
        let (holds_data, is_whole) = (regent_engine::relocates_data(name), inside.as_os_str().is_empty());
        if holds_data && !is_whole {
            let remedy = "stop the server, move those files into the data directory itself, and remove the parameter";
            findings.push(Finding::blocker(
                format!("{name} is a subdirectory of the data directory, which cannot be cloned"),
                remedy,
            ));
        } else if holds_data || variable_name(name) == "tmpdir" {
            // A clone starts before its data directory exists, so these work only with their defaults.
            findings.push(Finding::warning(format!("{name} returns to its default, because {value} moves"), ""));
            return false;
        } else {
            *value = to.join(inside).to_string_lossy().into_owned();
            findings.push(Finding::warning(format!("{name} becomes {value}, because the data directory moves"), ""));
        }
        true
    });
    findings
}

/// The rest of an absolute `path` that leads through `directory`, perhaps by a link.
fn relative_to(path: &Path, directory: &Path) -> Option<PathBuf> {
    let is_directory =
        |ancestor: &&Path| ancestor.is_absolute() && fs::canonicalize(ancestor).is_ok_and(|real| real == directory);
    Some(path.strip_prefix(path.ancestors().find(is_directory)?).ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_into_the_old_directory_are_rewritten_removed_or_refused() {
        let parent = tempfile::tempdir().unwrap();
        let (from, link) = (fs::canonicalize(parent.path()).unwrap().join("mysql"), parent.path().join("link"));
        fs::create_dir(&from).and_then(|()| std::os::unix::fs::symlink(&from, &link)).unwrap();
        let settings =
            |entries: &[(&str, String)]| entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let (old, link) = (from.display(), link.display());
        let beside = ("general_log_file", format!("{old}-logs/general.log"));
        let mut found = settings(&[
            ("innodb_data_home_dir", format!("{old}/")),
            ("slow_query_log_file", format!("{link}/slow.log")),
            beside.clone(),
        ]);
        assert!(!follow_move(&mut found, &from, Path::new("/new")).iter().any(|finding| finding.refuses));
        assert_eq!(found, settings(&[("slow_query_log_file", "/new/slow.log".to_owned()), beside]));
        let mut nested = settings(&[("innodb_log_group_home_dir", format!("{old}/redo"))]);
        assert!(follow_move(&mut nested, &from, Path::new("/new"))[0].refuses);
    }
}
