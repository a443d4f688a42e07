//! Rejects a data directory of another engine or cluster.

use std::io::ErrorKind;
use std::path::Path;

use super::{UNFINISHED, exists};
use crate::account::Account;
use crate::cluster_marker::{self, FILE};
use crate::error::Error;
use crate::files::{remove, write_durably};
use crate::options::Options;
use crate::protocol::Start;

/// Refuses data that are known to belong to another engine or cluster. Changes nothing.
pub(crate) fn check_owner(options: &Options, start: &Start) -> Result<(), Error> {
    let data = &options.data_dir;
    for file in &start.foreign {
        if exists(&data.join(file))? {
            return Err(Error::Foreign(format!(
                "the data directory {} holds another engine's database (it has {}): nothing was changed; correct `engine` or \
                 `database.data_dir`, or empty the directory",
                data.display(),
                file.display()
            )));
        }
    }
    start.cluster.as_deref().map_or(Ok(()), |cluster| claim_data_dir(options, None, cluster, false))
}

/// Writes or checks the marker file that names the data's cluster. With `proven`, the server is known to be a replica or the
/// primary of `cluster`, so the marker is written. Otherwise data that are marked as another cluster's are refused.
pub(crate) fn claim_data_dir(options: &Options, account: Option<&Account>, cluster: &str, proven: bool) -> Result<(), Error> {
    let (data, file) = (&options.data_dir, options.data_dir.join(FILE));
    let marker = match cluster_marker::read(data) {
        Err(error) if error.kind() != ErrorKind::InvalidData => return Err(Error::path("read", &file)(error)),
        marker => marker,
    };
    match marker {
        Ok(Some(owner)) if owner == cluster => Ok(()),
        _ if proven && exists(data)? => write_durably(&file, &format!("{cluster}\n"), account),
        Ok(None) => Ok(()),
        // Half-rewound data belong to no cluster, so ignore their marker.
        _ if exists(&options.sibling(UNFINISHED))? => Ok(()),
        Ok(Some(_)) => Err(Error::Foreign(format!(
            "the data directory {} holds the database of another cluster (this is {cluster}): nothing was changed; \
             correct `database.data_dir`, or empty the directory",
            data.display()
        ))),
        Err(error) => Err(Error::Foreign(format!("{}: {error}", file.display()))),
    }
}

/// Removes a cluster marker that came with copied data. It is written again once the server is this cluster's replica or primary.
pub(super) fn remove_marker(data: &Path) -> Result<(), Error> {
    remove(&data.join(FILE))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::data_dir::fixtures::{content, data_dirs};
    use crate::data_dir::{mark_finished, mark_unfinished, swap_in};

    const CLUSTER_ONE: &str = "11111111-1111-4111-8111-111111111111";
    const CLUSTER_TWO: &str = "22222222-2222-4222-8222-222222222222";

    #[test]
    fn invalid_cluster_marker_is_refused_without_quoting_its_content() {
        let (_dir, options) = data_dirs(&[("", "data")], false);
        fs::write(options.data_dir.join(FILE), "a password").unwrap();
        let refused = claim_data_dir(&options, None, CLUSTER_ONE, false).unwrap_err().to_string();
        assert!(refused.contains("holds no cluster ID") && !refused.contains("password"), "{refused}");
    }

    #[test]
    fn data_of_another_engine_or_cluster_are_refused_and_stay_as_they_are() {
        let (_dir, options) = data_dirs(&[("", "data")], false);
        let start =
            |cluster: &str| Start { foreign: vec!["mysql.ibd".into()], cluster: Some(cluster.into()), ..Start::default() };
        check_owner(&options, &start(CLUSTER_ONE)).unwrap();
        assert_eq!(fs::read_dir(&options.data_dir).unwrap().count(), 1, "inspection creates no files");
        claim_data_dir(&options, None, CLUSTER_ONE, true).unwrap();
        check_owner(&options, &start(CLUSTER_ONE)).unwrap();
        let refused = check_owner(&options, &start(CLUSTER_TWO)).unwrap_err().to_string();
        assert!(refused.contains("database of another cluster") && !refused.contains(CLUSTER_ONE), "{refused}");
        claim_data_dir(&options, None, CLUSTER_TWO, true).unwrap();
        check_owner(&options, &start(CLUSTER_TWO)).unwrap();
        fs::write(options.data_dir.join("mysql.ibd"), "").unwrap();
        let refused = check_owner(&options, &start(CLUSTER_TWO)).unwrap_err().to_string();
        assert!(refused.contains("another engine's database (it has mysql.ibd)"), "{refused}");
        assert_eq!(content(&options.data_dir), "data");
    }

    /// If the other cluster's marker stayed, the supervisor would refuse every later start of the server.
    #[test]
    fn marker_of_another_cluster_is_removed_from_copied_or_rewound_data() {
        let (_dir, options) = data_dirs(&[("", "old"), (".new", "copy")], false);
        fs::write(options.sibling(".new").join(FILE), CLUSTER_ONE).unwrap();
        swap_in(&options).unwrap();
        claim_data_dir(&options, None, CLUSTER_TWO, false).unwrap();
        mark_unfinished(&options).unwrap();
        fs::write(options.data_dir.join(FILE), CLUSTER_ONE).unwrap();
        mark_finished(&options).unwrap();
        claim_data_dir(&options, None, CLUSTER_TWO, false).unwrap();
    }

    /// The full clone that follows an interrupted `pg_rewind` must not be refused.
    #[test]
    fn empty_marker_and_half_rewound_data_belong_to_no_cluster() {
        let (_dir, options) = data_dirs(&[("", "half")], false);
        fs::write(options.data_dir.join(FILE), "").unwrap();
        claim_data_dir(&options, None, CLUSTER_ONE, false).unwrap();
        fs::write(options.data_dir.join(FILE), CLUSTER_TWO).unwrap();
        assert!(claim_data_dir(&options, None, CLUSTER_ONE, false).is_err());
        mark_unfinished(&options).unwrap();
        claim_data_dir(&options, None, CLUSTER_ONE, false).unwrap();
    }
}
