//! Rejects a data directory of another engine or cluster.

use std::path::Path;
use std::{fs, io};

use super::{UNFINISHED, exists};
use crate::account::Account;
use crate::error::Error;
use crate::files::{remove, write_durably};
use crate::options::Options;
use crate::protocol::Start;

/// In the data directory: the identity of the cluster whose data it holds. It goes where the data go.
const OWNER: &str = ".regent-cluster";

/// Refuses data that are known to be another engine's or another cluster's. Looks only.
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
    start.cluster.as_deref().map_or(Ok(()), |cluster| claim(options, None, cluster, false))
}

/// Notes in the data directory whose data it holds, once that is proven; refuses what is known to be another cluster's.
pub(crate) fn claim(options: &Options, account: Option<&Account>, cluster: &str, proven: bool) -> Result<(), Error> {
    let (data, file) = (&options.data_dir, options.data_dir.join(OWNER));
    let owner = match fs::read_to_string(&file) {
        Ok(text) => Some(text.trim().to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(Error::path("read", &file)(error)),
    };
    match owner {
        Some(owner) if owner == cluster => Ok(()),
        _ if proven && exists(data)? => write_durably(&file, &format!("{cluster}\n"), account),
        // A rewind empties each file before it fills it; and what was left half done is nobody's data.
        Some(owner) if owner.is_empty() || exists(&options.beside(UNFINISHED))? => Ok(()),
        Some(owner) => Err(Error::Foreign(format!(
            "the data directory {} holds the database of another cluster ({owner}, this is {cluster}): nothing was changed; \
             correct `database.data_dir`, or empty the directory",
            data.display()
        ))),
        None => Ok(()),
    }
}

/// What came with data from elsewhere says nothing: whoever follows or serves with them claims them.
pub(super) fn disown(data: &Path) -> Result<(), Error> {
    remove(&data.join(OWNER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::world::{holds, world};
    use crate::data_dir::{doubt_data, end_data, swap_in};

    #[test]
    fn data_of_another_engine_or_cluster_are_refused_and_stay_as_they_are() {
        let (_dir, options) = world(&[("", "data")], false);
        let start =
            |cluster: &str| Start { foreign: vec!["mysql.ibd".into()], cluster: Some(cluster.into()), ..Start::default() };
        check_owner(&options, &start("one")).unwrap();
        assert_eq!(fs::read_dir(&options.data_dir).unwrap().count(), 1, "looking leaves no trace");
        claim(&options, None, "one", true).unwrap();
        check_owner(&options, &start("one")).unwrap();
        let refused = check_owner(&options, &start("two")).unwrap_err().to_string();
        assert!(refused.contains("database of another cluster (one, this is two)"), "{refused}");
        claim(&options, None, "two", true).unwrap();
        check_owner(&options, &start("two")).unwrap();
        fs::write(options.data_dir.join("mysql.ibd"), "").unwrap();
        let refused = check_owner(&options, &start("two")).unwrap_err().to_string();
        assert!(refused.contains("another engine's database (it has mysql.ibd)"), "{refused}");
        assert_eq!(holds(&options.data_dir), "data");
    }

    /// It would be refused at the next start, for good.
    #[test]
    fn the_claim_of_another_cluster_does_not_come_with_its_data() {
        let (_dir, options) = world(&[("", "old"), (".new", "copy")], false);
        fs::write(options.beside(".new").join(OWNER), "one\n").unwrap();
        swap_in(&options).unwrap();
        claim(&options, None, "two", false).unwrap();
        doubt_data(&options).unwrap();
        fs::write(options.data_dir.join(OWNER), "one\n").unwrap();
        end_data(&options).unwrap();
        claim(&options, None, "two", false).unwrap();
    }

    /// `pg_rewind` was cut off, and the whole copy that follows must not be refused.
    #[test]
    fn an_empty_claim_is_none_and_half_rewound_data_are_nobodys() {
        let (_dir, options) = world(&[("", "half")], false);
        fs::write(options.data_dir.join(OWNER), "").unwrap();
        claim(&options, None, "one", false).unwrap();
        fs::write(options.data_dir.join(OWNER), "two\n").unwrap();
        assert!(claim(&options, None, "one", false).is_err());
        doubt_data(&options).unwrap();
        claim(&options, None, "one", false).unwrap();
    }
}
