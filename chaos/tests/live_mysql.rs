//! The live suite on MySQL: real servers, real faults. Prints one line per fault and takes several minutes.

#[path = "live/suite.rs"]
mod live;

#[test]
fn mysql_faults_cause_no_data_loss_or_split_brain() {
    live::suite(regent_core::EngineKind::Mysql);
}
