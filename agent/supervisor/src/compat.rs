//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

pub(crate) mod binlog {
    pub use crate::binlog::{record_start as note_start, truncate as cut, truncate_prepared as cut_prepared};
}

pub(crate) mod root {
    pub use crate::{OLD_BINARIES_DIR as OLDER, abstract_name as sealed_name, external_dirs as homes, token_file as pass_file};
}

pub(crate) mod external_dirs {
    pub use crate::external_dirs::{check_all as look, install as settle, prepare_tablespaces as expect, stage_all as place};
}

pub(crate) mod protocol {
    pub use crate::protocol::{
        ExternalDir as Home, FormerPrimary as Replaced, Rpc as Ask, RpcReply as Done, StartRepair as Mend,
    };
}

pub(crate) mod relay {
    pub use crate::relay::repair as mend;
}

pub(crate) mod timelines {
    pub use crate::timelines::{remove_unused as forget_unused, skip_archiving as withdraw, skip_to as pass};
}

pub(crate) mod torn_relay {
    pub use crate::torn_relay::truncate as cut;
}

pub(crate) mod wal {
    pub use crate::wal::repair as mend;
}
