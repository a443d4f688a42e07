//! The router on real sockets. `memory` is a separate binary, because it measures its process.

mod routing;
mod sessions;
