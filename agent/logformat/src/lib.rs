//! The servers' log formats, as far as both the supervisor and the archiver read them. No I/O.

pub mod binlog;
