//! Named threads.

use crate::error::Error;

/// Enough for each of the supervisor's threads. It is small because the supervisor locks its memory with `mlockall`.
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
