//! Lets a server that AppArmor confines use Regent's directories.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_core::Reason;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use crate::plan::{File, Readers};
use crate::{apply, host};

const PROFILES: &str = "/etc/apparmor.d";
/// The rules have a file of their own, because the operator edits the profile's local file.
const RULES_FILE: &str = "/etc/apparmor.d/local/regent";
const INCLUDE: &str = "include if exists <local/regent>";

/// A profile that includes a file for local rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) file: PathBuf,
    name: String,
    local: PathBuf,
}

/// Clones, restores and drills run the server on siblings of the data directory.
fn rules(data_parent: &Path) -> String {
    let parent = data_parent.display();
    format!("{parent}/ r,\n{parent}/** rwlk,\n/run/regent/ r,\n/run/regent/** rwk,\n")
}

/// The kernel's list, with lines such as `mariadbd (enforce)`.
fn loaded_profiles() -> String {
    fs::read_to_string("/sys/kernel/security/apparmor/profiles").unwrap_or_default()
}

impl Profile {
    /// The profile of the server `binary`. Fails if one is enforced that Regent cannot extend, and that does not know Regent.
    pub(crate) fn find(binary: &Path, data_parent: &Path) -> anyhow::Result<Option<Self>> {
        let program = binary.file_name().unwrap_or_default().to_string_lossy();
        let read = |file: PathBuf| Some((fs::read_to_string(&file).ok()?, file));
        let files: Vec<_> = host::glob_paths(&format!("{PROFILES}/*")).filter_map(read).collect();
        let profile = files.iter().find_map(|(text, file)| Self::parse(file, text, &program));
        let is_enforced = loaded_profiles().lines().any(|line| line.ends_with(&format!("{program} (enforce)")));
        let message =
            format!("AppArmor confines {program}: add these rules to its profile, and reload it:\n{}", rules(data_parent));
        let is_allowed = profile.is_some() || !is_enforced || files.iter().any(|(text, _)| text.contains("/run/regent"));
        ensure!(is_allowed, Reason::AccessDenied.tag(message));
        Ok(profile)
    }

    fn parse(file: &Path, text: &str, program: &str) -> Option<Self> {
        let is_header = |line: &&str| line.starts_with(['/', 'p']) && line.trim_end().ends_with('{');
        let header = text.lines().filter(is_header).find(|line| line.split_whitespace().any(|word| word.ends_with(program)))?;
        let name = header.trim_start_matches("profile").split_whitespace().next()?.to_owned();
        let includes = text.lines().map(|line| line.trim().trim_start_matches('#')).filter(|line| line.starts_with("include"));
        let local = includes.filter_map(|line| line.split_once("<local/")?.1.strip_suffix('>')).next_back()?;
        Some(Self { file: file.to_owned(), name, local: Path::new(PROFILES).join("local").join(local) })
    }

    pub(crate) fn extend(&self, data_parent: &Path) -> anyhow::Result<()> {
        apply::write(&File::new(RULES_FILE, Readers::Everyone, rules(data_parent)))?;
        let own = if self.local.exists() { apply::read(&self.local)? } else { String::new() };
        if !own.contains(INCLUDE) {
            apply::write(&File::new(&self.local, Readers::Everyone, format!("{own}\n{INCLUDE}\n")))?;
        }
        // A profile in complain mode may owe that to a link that the parser would ignore.
        if loaded_profiles().lines().any(|line| line == format!("{} (enforce)", self.name)) {
            host::run("apparmor_parser", &["--replace", "--write-cache", "--skip-read-cache", &self.file.to_string_lossy()])
                .context("cannot reload the server's AppArmor profile")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_is_found_by_its_path_or_its_name() {
        let found = |text, program| Profile::parse(Path::new("file"), text, program).map(|found| (found.name, found.local));
        let expected = |name: &str, local: &str| Some((name.to_owned(), Path::new("/etc/apparmor.d/local").join(local)));
        let named = "profile mariadbd /usr/sbin/mariadbd flags=(attach_disconnected) {\n  include if exists <local/own>\n}";
        assert_eq!(found(named, "mariadbd"), expected("mariadbd", "own"));
        assert_eq!(found("/usr/sbin/mysqld {\n  #include <local/own>\n}", "mysqld"), expected("/usr/sbin/mysqld", "own"));
        assert_eq!([found(named, "mysqld"), found("# /usr/sbin/mysqld {\n#include <local/own>", "mysqld")], [None, None]);
    }
}
