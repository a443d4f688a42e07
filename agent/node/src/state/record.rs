//! The member's durable failover state, `record.json` in the agent's directory. It is replaced by rename, and synced before use.

use std::io;
use std::path::{Path, PathBuf};

use regent_core::Reason;
use regent_core::member::Record;
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// Version of the envelope.
const VERSION: u32 = 1;
const STATE_IS_LOST: &str = "this member's durable state is lost. If another member serves, replace this one \
    (docs/operate/members.md, 'Replace a member'); if none does, its data may be the only copy: put the file back, or keep the data \
    and ask for help";

#[derive(Debug, Serialize, Deserialize)]
struct Envelope {
    version: u32,
    cluster: String,
    member: u64,
    record: Record,
}

#[derive(Clone, Debug)]
pub struct RecordFile {
    path: PathBuf,
    cluster: String,
    member: u64,
}

impl RecordFile {
    pub fn new(directory: &Path, cluster: &str, member: u64) -> Self {
        Self { path: directory.join("record.json"), cluster: cluster.to_owned(), member }
    }

    /// The last written record, or an empty one if none was ever written.
    pub fn read(&self) -> Result<Record, String> {
        let text = match fs::read_to_string(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.marker_path().exists() => {
                return Err(format!("{} is gone: {STATE_IS_LOST}", self.path.display()));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Record::default()),
            Err(error) => return Err(format!("cannot read {}: {error}", self.path.display())),
        };
        let envelope: Envelope = serde_json::from_str(&text).map_err(|error| {
            Reason::AgentStateInvalid.tag(format!("{} is damaged ({error}): {STATE_IS_LOST}", self.path.display()))
        })?;
        if envelope.version != VERSION {
            return Err(Reason::AgentStateInvalid.tag(format!(
                "{} has version {}, this agent reads {VERSION}",
                self.path.display(),
                envelope.version
            )));
        }
        if envelope.cluster != self.cluster || envelope.member != self.member {
            return Err(Reason::AgentStateInvalid.tag(format!(
                "{} belongs to member {} of cluster {}, not to member {} of {}: check `directory`",
                self.path.display(),
                envelope.member,
                envelope.cluster,
                self.member,
                self.cluster
            )));
        }
        self.create_marker();
        Ok(envelope.record)
    }

    /// A marker next to the Raft log that shows that a record was written. A member that has lost its record must not
    /// participate, because it could contradict what it promised in earlier failovers.
    fn marker_path(&self) -> PathBuf {
        self.path.with_file_name("raft").join("promised")
    }

    /// Creates the marker, but not before the Raft log exists, because an empty Raft directory identifies a joining member. If
    /// the creation fails, the agent's next start retries it.
    fn create_marker(&self) {
        let marker = self.marker_path();
        if !marker.exists() && marker.with_file_name("identity.json").exists() {
            let _best_effort = fs::create(marker);
        }
    }

    /// Rewrites the record under this member's ID. `from` is the ID that the member had before it was removed from the cluster. A
    /// record with any other ID is left unchanged.
    pub fn inherit(&self, from: u64) -> Result<(), String> {
        let old = Self { member: from, ..self.clone() };
        // Nothing to do if the agent had already taken the record over before a crash.
        if self.read().is_ok() {
            return Ok(());
        }
        let record = old.read()?;
        self.write(&record).map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }

    /// Writes the record; durable when this returns.
    pub fn write(&self, record: &Record) -> io::Result<()> {
        let envelope = Envelope { version: VERSION, cluster: self.cluster.clone(), member: self.member, record: record.clone() };
        write_private(&self.path, &serde_json::to_vec(&envelope)?)?;
        self.create_marker();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;

    use super::*;

    #[test]
    fn missing_state_file_is_an_error_once_a_raft_log_exists() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = RecordFile::new(dir.path(), "demo", 1);
        file.write(&Record { vacated: Epoch(3), ..Record::default() }).expect("written");
        file.read().expect("read a joining member's record");
        fs::remove_file(&file.path).expect("removed");
        assert_eq!(file.read(), Ok(Record::default()), "a new member gets the default record");
        fs::create_dir(dir.path().join("raft")).expect("a directory");
        fs::write(dir.path().join("raft/identity.json"), "").expect("an identity");
        file.write(&Record::default()).expect("written");
        file.read().expect("read the record after a restart");
        fs::write(&file.path, "{").expect("damaged");
        assert!(file.read().expect_err("refused").contains("may be the only copy"));
        fs::remove_file(&file.path).expect("removed");
        assert!(file.read().expect_err("refused").contains("durable state is lost"));
        fs::remove_dir_all(dir.path().join("raft")).expect("removed");
        assert_eq!(file.read(), Ok(Record::default()), "without a Raft log the member joins as new");
    }

    #[test]
    fn state_file_round_trips_and_is_refused_for_another_member() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = RecordFile::new(dir.path(), "demo", 1);
        assert_eq!(file.read(), Ok(Record::default()));
        let record = Record { vacated: Epoch(3), ..Record::default() };
        file.write(&record).expect("written");
        assert_eq!(file.read(), Ok(record));
        assert!(RecordFile::new(dir.path(), "demo", 2).read().expect_err("refused").contains("member 1"));
    }
}
