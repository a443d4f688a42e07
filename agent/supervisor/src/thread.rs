//! Named threads.

use crate::error::Error;

/// Enough for all threads here, and small because the memory is locked.
const STACK_SIZE: usize = 256 << 10;

/// Starts a named thread that lives as long as the process.
pub(crate) fn start(name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_SIZE)
        .spawn(body)
        .map(|_detached| ())
        .map_err(Error::system("start a thread"))
}
