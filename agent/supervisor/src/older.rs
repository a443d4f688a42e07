//! Binaries of an older server version that were copied into the pod. They run data that the image's server cannot read, until it
//! is upgraded.
//!
//! ```text
//!   /regent-older/version   17: compared with the data's PG_VERSION
//!   /regent-older/bin       postgres, pg_rewind …
//! ```

use std::path::{Path, PathBuf};

use regent_sys::fs;

use crate::options::Options;
use crate::protocol::Tool;

/// Where they are, as the server sees it.
pub const OLDER: &str = "/regent-older";

/// Their folder, if the data are theirs.
pub(crate) fn programs(options: &Options) -> Option<PathBuf> {
    let older = Path::new(OLDER);
    let version = fs::read_to_string(options.outside(&older.join("version"))).ok()?;
    let data = fs::read_to_string(options.data_dir.join("PG_VERSION")).ok()?;
    (version.trim() == data.trim()).then(|| older.join("bin"))
}

/// The same for a tool. What makes data is the image's own: it copies from older servers, too.
pub(crate) fn tools(options: &Options, tool: Tool) -> Option<PathBuf> {
    let makes = matches!(tool, Tool::Initdb | Tool::PgBasebackup | Tool::PgUpgrade);
    programs(options).filter(|_| !makes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::world::world;

    #[test]
    fn data_of_the_older_version_are_for_its_programs_but_what_makes_data_is_the_images_own() {
        let (dir, mut options) = world(&[("", "data")], false);
        let older = dir.path().join("regent-older");
        options.root = Some(dir.path().to_owned());
        assert_eq!(programs(&options), None, "there are none");
        fs::create_dir(&older).unwrap();
        fs::write(older.join("version"), "17\n").unwrap();
        for (version, fits) in [("17\n", true), ("18\n", false)] {
            fs::write(options.data_dir.join("PG_VERSION"), version).unwrap();
            assert_eq!(programs(&options), fits.then(|| PathBuf::from("/regent-older/bin")));
            assert_eq!(tools(&options, Tool::PgRewind).is_some(), fits);
            assert_eq!(tools(&options, Tool::PgBasebackup), None);
        }
    }
}
