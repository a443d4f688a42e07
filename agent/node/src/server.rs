//! Access to a database server through its supervisor.

pub mod exit_diagnosis;
pub mod local_check;
pub mod supervisor_link;
pub(crate) mod supervisor_socket;
pub mod temporary;
