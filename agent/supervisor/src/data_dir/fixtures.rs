//! Data directories for tests.

use std::fs;
use std::path::Path;

use super::SWAP;
use crate::options::{Namespace, Options};

/// Creates a state that a crash could leave. `dirs` has the suffix and content of each directory, and `swap` adds the swap marker.
pub(crate) fn data_dirs(dirs: &[(&str, &str)], swap: bool) -> (tempfile::TempDir, Options) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        socket: dir.path().join("run/s.sock"),
        data_dir: dir.path().join("data"),
        run_dir: dir.path().join("run"),
        user: None,
        agent: None,
        root: None,
        command: vec!["sh".into()],
        namespace: Namespace::Never,
    };
    for (suffix, text) in dirs {
        fs::create_dir(options.sibling(suffix)).unwrap();
        fs::write(options.sibling(suffix).join("file"), text).unwrap();
    }
    if swap {
        fs::write(options.sibling(SWAP), "").unwrap();
    }
    (dir, options)
}

/// The content of a directory created by [`data_dirs`].
pub(crate) fn content(path: &Path) -> String {
    fs::read_to_string(path.join("file")).unwrap_or_default()
}
