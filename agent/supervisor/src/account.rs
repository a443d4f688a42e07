//! The server's OS user, looked up in the server's own root directory.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use regent_sys::fs;
use rustix::fs::{Gid, Uid};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::options::Options;

/// The numeric ids of a user and its groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Supplementary groups, without `gid`.
    pub(crate) groups: Vec<u32>,
}

impl Account {
    /// The server's account. `None` if the options name no user, or the user of this process.
    pub(crate) fn of_server(options: &Options) -> Result<Option<Self>, Error> {
        Self::look_up(options.user.as_deref(), options.root.as_deref())
    }

    /// Like [`Account::of_server`], for `user` in the root directory `root`.
    pub(crate) fn look_up(user: Option<&str>, root: Option<&Path>) -> Result<Option<Self>, Error> {
        let Some(user) = user else { return Ok(None) };
        let read = |path: &str| fs::read_to_string(root.unwrap_or_else(|| Path::new("/")).join(path)).unwrap_or_default();
        let account = Self::parse(user, &read("etc/passwd"), &read("etc/group"))?;
        let own = rustix::process::geteuid().as_raw();
        if own == account.uid && own != 0 {
            return Ok(None);
        }
        if own != 0 {
            return Err(Error::Options(format!("only root can run the server as another user ('{user}'): leave --user out")));
        }
        Ok(Some(account))
    }

    /// The owner of a file.
    pub(crate) fn owner_of(file: &fs::Metadata) -> Self {
        Self { uid: file.uid(), gid: file.gid(), groups: Vec::new() }
    }

    /// The agent's account on this machine. `None` if it is the supervisor's own user.
    pub(crate) fn of_agent(options: &Options) -> Result<Option<Self>, Error> {
        let Some(user) = &options.agent else { return Ok(None) };
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let account = Self::parse(user, &read("/etc/passwd"), &read("/etc/group")).map_err(|_| {
            Error::Options(format!("no user '{user}' for the agent on this machine: create it, or specify uid:gid"))
        })?;
        Ok(Some(account).filter(|account| account.uid != rustix::process::geteuid().as_raw()))
    }

    fn parse(user: &str, passwd: &str, group: &str) -> Result<Self, Error> {
        let (name, gid) = match user.split_once(':') {
            Some((name, gid)) => {
                let gid = gid.parse().map_err(|_| Error::Options(format!("the group of user '{user}' must be a number")))?;
                (name, Some(gid))
            }
            None => (user, None),
        };
        let number = name.parse::<u32>().ok();
        let entry = passwd.lines().find_map(|line| {
            let mut fields = line.split(':');
            let entry_name = fields.next()?;
            let uid = fields.nth(1)?.parse::<u32>().ok()?;
            let gid = fields.next()?.parse::<u32>().ok()?;
            (entry_name == name || number == Some(uid)).then_some((entry_name, uid, gid))
        });
        let (uid, own_gid) = match (entry, number) {
            (Some((_, uid, gid)), _) => (uid, gid),
            (None, Some(uid)) => (uid, uid),
            (None, None) => return Err(Error::Options(format!("no user '{name}' in the server's /etc/passwd: specify uid:gid"))),
        };
        let gid = gid.unwrap_or(own_gid);
        let member = entry.map_or(name, |(entry_name, ..)| entry_name);
        let groups = group.lines().filter_map(|line| {
            let fields: Vec<&str> = line.split(':').collect();
            let (id, members) = (fields.get(2)?.parse::<u32>().ok()?, fields.get(3)?);
            (id != gid && members.split(',').any(|one| one == member)).then_some(id)
        });
        Ok(Self { uid, gid, groups: groups.collect() })
    }

    pub(crate) fn uid(&self) -> Uid {
        Uid::from_raw(self.uid)
    }

    pub(crate) fn gid(&self) -> Gid {
        Gid::from_raw(self.gid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nmysql:x:27:28::/:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nmysql:x:28:\nssl-cert:x:115:postgres,mysql\n";

    #[test]
    fn user_name_resolves_with_its_groups() {
        let account = Account::parse("mysql", PASSWD, GROUP).unwrap();
        assert_eq!(account, Account { uid: 27, gid: 28, groups: vec![115] });
    }

    #[test]
    fn numeric_user_needs_no_passwd_entry() {
        assert_eq!(Account::parse("999:998", PASSWD, GROUP).unwrap(), Account { uid: 999, gid: 998, groups: vec![] });
        assert_eq!(Account::parse("999", PASSWD, GROUP).unwrap(), Account { uid: 999, gid: 999, groups: vec![] });
        assert!(Account::parse("nobody-here", PASSWD, GROUP).is_err());
    }
}
