//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::collections::BTreeSet;

use crate::RouterHandle;

pub(crate) mod root {
    pub use crate::{FirstSender as Speaks, fuzzing as passing};
}

pub(crate) mod fuzzing {
    pub use crate::fuzzing::{first_message_len as waited_for, has_proxy_header as tells_its_origin};
}

#[doc(hidden)]
impl RouterHandle {
    pub fn tell_origins(&self, servers: BTreeSet<String>) {
        self.set_proxy_protocol_servers(servers)
    }
}
