//! Opens files. Root first inspects an existing file through an `O_PATH` descriptor, and creates a missing one with `O_EXCL`.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

use super::resolve::{LastLink, Pinned, needs_guard, resolve};
use super::trust;

/// See [`std::fs::OpenOptions`].
#[derive(Clone, Debug)]
pub struct OpenOptions {
    read: bool,
    write: bool,
    allows_fifo: bool,
    flags: OFlags,
    mode: u32,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self { read: false, write: false, allows_fifo: false, flags: OFlags::CLOEXEC, mode: 0o666 }
    }
}

impl OpenOptions {
    /// All options are off.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn read(&mut self, read: bool) -> &mut Self {
        self.read = read;
        self
    }

    pub fn write(&mut self, write: bool) -> &mut Self {
        self.write = write;
        self
    }

    /// Opens for writing at the end.
    pub fn append(&mut self, append: bool) -> &mut Self {
        self.write |= append;
        self.flag(OFlags::APPEND, append)
    }

    /// Empties an existing file.
    pub fn truncate(&mut self, truncate: bool) -> &mut Self {
        self.flag(OFlags::TRUNC, truncate)
    }

    /// Creates a missing file.
    pub fn create(&mut self, create: bool) -> &mut Self {
        self.flag(OFlags::CREATE, create)
    }

    /// Creates the file, and fails if the name is taken.
    pub fn create_new(&mut self, create_new: bool) -> &mut Self {
        if create_new { self.flag(OFlags::CREATE | OFlags::EXCL, true) } else { self.flag(OFlags::EXCL, false) }
    }

    /// Also accepts a FIFO, which may block until its other end is opened.
    pub fn allow_fifo(&mut self) -> &mut Self {
        self.allows_fifo = true;
        self
    }

    fn flag(&mut self, flag: OFlags, value: bool) -> &mut Self {
        self.flags.set(flag, value);
        self
    }

    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path = path.as_ref();
        if !needs_guard(path) {
            return self.open_with(path, self.flags);
        }
        match self.open_guarded(path) {
            // Another thread has created the file since the lookup, so retry once.
            Err(error) if error.kind() == ErrorKind::AlreadyExists && !self.flags.contains(OFlags::EXCL) => {
                self.open_guarded(path)
            }
            opened => opened,
        }
    }

    fn open_guarded(&self, path: &Path) -> io::Result<File> {
        let last = if self.flags.intersects(OFlags::NOFOLLOW | OFlags::EXCL) { LastLink::Keep } else { LastLink::Follow };
        let mut entry = resolve(path, last)?;
        match entry.target.take() {
            Some(_) if self.flags.contains(OFlags::EXCL) => Err(Errno::EXIST.into()),
            Some(target) => {
                self.check(&entry.directory.metadata, &target.metadata)?;
                self.open_with(Pinned::from(target).as_ref(), self.flags - OFlags::NOFOLLOW - OFlags::CREATE)
            }
            None if self.flags.contains(OFlags::CREATE) => self.open_with(entry.pin_name().as_ref(), self.flags | OFlags::EXCL),
            None => Err(Errno::NOENT.into()),
        }
    }

    fn check(&self, directory: &Metadata, file: &Metadata) -> io::Result<()> {
        let is_expected = file.is_file() || file.is_dir() || (self.allows_fifo && file.file_type().is_fifo());
        if !is_expected && (trust::is_shared(directory) || file.uid() != 0) {
            return Err(trust::permission_denied("it is not a regular file: remove it"));
        }
        let reads_public_file = !self.write && file.mode() & 0o004 != 0;
        if reads_public_file { Ok(()) } else { trust::check_hard_link(directory, file) }
    }

    fn open_with(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let access = match (self.read, self.write) {
            (true, true) => OFlags::RDWR,
            (false, true) => OFlags::WRONLY,
            (_, false) => OFlags::RDONLY,
        };
        Ok(retry_on_intr(|| rustix::fs::open(path, flags | access, Mode::from_raw_mode(self.mode)))?.into())
    }
}

impl OpenOptionsExt for OpenOptions {
    fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = mode;
        self
    }

    fn custom_flags(&mut self, flags: i32) -> &mut Self {
        self.flag(OFlags::from_bits_retain(flags.cast_unsigned()), true)
    }
}

/// See [`File::open`].
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    OpenOptions::new().read(true).open(path)
}

/// See [`File::create`].
pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).open(path)
}

/// See [`std::fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// See [`std::fs::read_to_string`].
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(open(path)?)
}

/// See [`std::fs::write`].
pub fn write(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(contents.as_ref())
}

/// See [`std::fs::copy`]. The copy belongs to this user, so it does not get a set-user-ID or set-group-ID bit.
pub fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<u64> {
    let mut source = open(from)?;
    let mode = source.metadata()?.mode() & 0o777;
    let mut target = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(to)?;
    target.set_permissions(Permissions::from_mode(mode))?;
    io::copy(&mut source, &mut target)
}
