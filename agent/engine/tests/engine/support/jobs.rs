//! Runs jobs on a data directory, standing in for the supervisor.

use std::fs;
use std::path::PathBuf;

use regent_supervisor::external_dirs;
use regent_supervisor::protocol::{Job, RpcReply};

use super::TestHost;
use super::files::{UID, create_dir, remove_tree, tree_bytes, with_suffix};

impl TestHost {
    pub(super) async fn run_job(&self, job: Job) -> Result<RpcReply, String> {
        let data = self.real_path(&self.data_dir());
        let (new, old) = (with_suffix(&data, ".new"), with_suffix(&data, ".old"));
        let unfinished = with_suffix(&data, ".unfinished");
        match job {
            Job::Tool { .. } => return self.run_tool(job).await,
            Job::BeginData => {
                let is_empty = fs::read_dir(&data).map_or(true, |mut entries| entries.next().is_none());
                if !is_empty && !unfinished.exists() {
                    return Err("the data directory is not empty: nothing was changed".to_owned());
                }
                fs::write(&unfinished, "").map_err(|e| e.to_string())?;
                remove_tree(&data)?;
                create_dir(&data);
            }
            Job::DoubtData => fs::write(&unfinished, "").map_err(|e| e.to_string())?,
            Job::EndData => fs::remove_file(&unfinished).map_err(|e| e.to_string())?,
            Job::FindScripts { folder } => {
                let count = |folder: PathBuf| fs::read_dir(self.real_path(&folder)).map(Iterator::count).unwrap_or_default();
                let zones = Some(self.run_dir().join("zones")).filter(|zones| self.real_path(zones).exists());
                return Ok(RpcReply::Found { scripts: folder.map(count).unwrap_or_default(), zones });
            }
            Job::Place { homes, only_look } => {
                let known = !unfinished.exists();
                let server = external_dirs::Server { data: &data, root: Some(&self.dir.rootfs), owner: (UID, UID), known };
                let result = match only_look {
                    true => external_dirs::check_all(server, &homes),
                    false if new.exists() => external_dirs::stage_all(server, &new, &homes),
                    false => external_dirs::stage_all(server, &data, &homes).and_then(|()| external_dirs::install(&data)),
                };
                result.map_err(|error| error.to_string())?;
            }
            Job::ExpectSpaces { dirs } => {
                let server = external_dirs::Server { data: &data, root: Some(&self.dir.rootfs), owner: (UID, UID), known: false };
                external_dirs::prepare_tablespaces(server, &dirs).map_err(|error| error.to_string())?;
            }
            Job::PrepareNew => {
                remove_tree(&new)?;
                create_dir(&new);
            }
            Job::RemoveNew => remove_tree(&new)?,
            Job::RemoveOld => {
                external_dirs::remove_old(&data).map_err(|error| error.to_string())?;
                remove_tree(&old)?;
            }
            Job::TakeIn { .. } => return Err("no engine asks for a restored directory".to_owned()),
            Job::RemoveScratch => remove_tree(&with_suffix(&data, ".scratch"))?,
            Job::SwapIn => {
                if self.pid().is_some() {
                    return Err("the server runs".to_owned());
                }
                if new.exists() {
                    external_dirs::relink(&new).map_err(|error| error.to_string())?;
                    external_dirs::remove_old(&data).map_err(|error| error.to_string())?;
                    remove_tree(&old)?;
                    if data.exists() {
                        fs::rename(&data, &old).map_err(|e| e.to_string())?;
                    }
                    external_dirs::install(&data).map_err(|error| error.to_string())?;
                    fs::rename(&new, &data).map_err(|e| e.to_string())?;
                    let _result = fs::remove_file(&unfinished);
                }
            }
            Job::Inspect => {
                let empty = unfinished.exists() || fs::read_dir(&data).map_or(true, |mut entries| entries.next().is_none());
                let volume = rustix::fs::statvfs(data.parent().expect("a parent")).map_err(|e| e.to_string())?;
                let free_bytes = volume.f_bavail * volume.f_frsize;
                return Ok(RpcReply::Inspected { empty, has_new: false, free_bytes, used_bytes: tree_bytes(&data) });
            }
        }
        Ok(RpcReply::Ok)
    }
}
