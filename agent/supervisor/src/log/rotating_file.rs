//! The server's log files: `server.log`, and `server.log.1` to `server.log.9` with older output.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use regent_sys::file::with_suffix;
use regent_sys::fs::{self, File, OpenOptions};

const OLD_FILES: u32 = 9;

pub(super) struct RotatingFile {
    path: PathBuf,
    max_bytes: u64,
}

impl RotatingFile {
    pub(super) fn new(directory: &Path, max_bytes: u64) -> Self {
        Self { path: directory.join("server.log"), max_bytes }
    }

    /// Opens the file for each write, so that an operator or logrotate may move or delete it at any time.
    fn open(&self) -> io::Result<File> {
        OpenOptions::new().append(true).create(true).mode(0o640).open(&self.path)
    }

    fn rotate(&self) -> io::Result<()> {
        let numbered = |number: u32| with_suffix(&self.path, &format!(".{number}"));
        for number in (1..OLD_FILES).rev().filter(|number| numbered(*number).exists()) {
            fs::rename(numbered(number), numbered(number + 1))?;
        }
        fs::rename(&self.path, numbered(1))
    }
}

impl Write for RotatingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.open()?;
        // A full file gets the rest of its last line.
        match bytes.iter().position(|byte| *byte == b'\n') {
            Some(end) if file.metadata()?.len() >= self.max_bytes => {
                file.write_all(&bytes[..=end])?;
                self.rotate().map(|()| end + 1)
            }
            _ => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_ten_files_of_whole_lines() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = RotatingFile::new(dir.path(), 4);
        (0..20).for_each(|number| log.write_all(format!("{number}\nline ").as_bytes()).unwrap());
        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(["server.log.9", "server.log.1", "server.log"].map(read), ["line 11\n", "line 19\n", "line "]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 10);
    }
}
