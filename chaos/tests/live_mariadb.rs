//! The live suite on MariaDB: real servers, real faults. Prints one line per fault and takes several minutes.

#[path = "live/suite.rs"]
mod live;

#[test]
fn mariadb_faults_cause_no_data_loss_or_split_brain() {
    live::suite(regent_core::EngineKind::Mariadb);
}
