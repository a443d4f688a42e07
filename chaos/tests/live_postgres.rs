//! The live suite on PostgreSQL: real servers, real faults. Prints one line per fault and takes several minutes.

#[path = "live/suite.rs"]
mod live;

#[test]
fn postgres_faults_cause_no_data_loss_or_split_brain() {
    live::suite(regent_core::EngineKind::Postgres);
}
