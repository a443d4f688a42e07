//! Binaries of an older PostgreSQL major version that were copied into the pod. The image's newer server cannot read the old data
//! directory, so the supervisor runs these binaries until the data are upgraded.
//!
//! ```text
//!   /regent-older/version   17: compared with the data's PG_VERSION
//!   /regent-older/bin       postgres, pg_rewind …
//! ```

use std::path::{Path, PathBuf};

use regent_sys::fs;

use crate::options::Options;
use crate::protocol::Tool;

/// The location of the old binaries, as the server sees it.
pub const OLD_BINARIES_DIR: &str = "/regent-older";

/// The `bin` directory of the old binaries, if their version matches the data directory's.
pub(crate) fn bin_dir(options: &Options) -> Option<PathBuf> {
    let older = Path::new(OLD_BINARIES_DIR);
    let version = fs::read_to_string(options.host_path(&older.join("version"))).ok()?;
    let data = fs::read_to_string(options.data_dir.join("PG_VERSION")).ok()?;
    (version.trim() == data.trim()).then(|| older.join("bin"))
}

/// Like [`bin_dir`], but `None` for tools that create a data directory. Those come from the image, and can also copy from older
/// servers.
pub(crate) fn tool_dir(options: &Options, tool: Tool) -> Option<PathBuf> {
    let creates_data = matches!(tool, Tool::Initdb | Tool::PgBasebackup | Tool::PgUpgrade);
    bin_dir(options).filter(|_| !creates_data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::fixtures::data_dirs;

    #[test]
    fn data_of_the_old_major_version_use_the_old_binaries_except_for_pg_basebackup() {
        let (dir, mut options) = data_dirs(&[("", "data")], false);
        let older = dir.path().join("regent-older");
        options.root = Some(dir.path().to_owned());
        assert_eq!(bin_dir(&options), None, "no old binaries are installed");
        fs::create_dir(&older).unwrap();
        fs::write(older.join("version"), "17\n").unwrap();
        for (version, is_old) in [("17\n", true), ("18\n", false)] {
            fs::write(options.data_dir.join("PG_VERSION"), version).unwrap();
            assert_eq!(bin_dir(&options), is_old.then(|| PathBuf::from("/regent-older/bin")));
            assert_eq!(tool_dir(&options, Tool::PgRewind).is_some(), is_old);
            assert_eq!(tool_dir(&options, Tool::PgBasebackup), None);
        }
    }
}
