//! The file in a data directory that names its cluster. The server's user can write it, so only a valid UUID is returned, and
//! errors never quote its content.

use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use regent_sys::fs;

pub(crate) const FILE: &str = ".regent-cluster";
/// The read limit in bytes: enough for a UUID and a line end.
const READ_MAX: u64 = 64;

/// The ID of the cluster that `data` belongs to. `None` if the file is missing, or empty as an interrupted rewind leaves it.
///
/// # Errors
/// The file cannot be read, or holds no UUID ([`ErrorKind::InvalidData`]).
pub fn read(data: &Path) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    match fs::open(data.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?.take(READ_MAX).read_to_end(&mut bytes)?,
    };
    match String::from_utf8_lossy(&bytes).trim() {
        "" => Ok(None),
        id if is_uuid(id) => Ok(Some(id.to_owned())),
        _ => Err(io::Error::new(ErrorKind::InvalidData, "it holds no cluster ID: remove it if the data belong to this cluster")),
    }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
