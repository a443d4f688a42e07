//! Machines that can lose power: the files of each member lie on a file system of its own, and its agent sees a boot of its own.
//!
//! ```text
//!   disks/m1.img  ext4, mounted over m1/       a cut: nothing more is written (EXT4_IOC_SHUTDOWN), all processes die,
//!   disks/m1.boot over /proc/…/boot_id         and it is mounted again, with another boot: what was not synced is gone
//! ```

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::Rng as _;
use regent_core::MemberId;

use super::command::run;
use super::layout::{Layout, Member};
use super::{Cluster, Killed};
use crate::ensure_in_time;

/// Room for each member; only what is written takes any.
const SIZE: &str = "6G";
/// For the kernel to let go of a file system whose processes have died.
const FREE: Duration = Duration::from_secs(30);
/// The request by which the file system stops as if the power had failed, its journal unflushed; `unsafe` is forbidden here.
const SHUT_DOWN: &str =
    r#"open(my $dir, "<", $ARGV[0]) or die "$!"; my $how = pack("L", 2); ioctl($dir, 0x8004587d, $how) or die "$!""#;
/// Runs in a mount namespace of the process's own. None holds another member's file system.
const BOOT: &str = r#"set -e
mine=$1 boot=$2; shift 2
for other in "${mine%/*}"/m*; do [ "$other" = "$mine" ] || umount "$other"; done
mount --bind "$boot" /proc/sys/kernel/random/boot_id
exec "$@""#;

/// Makes the member's disk and mounts it over its directory, which is empty.
pub(crate) fn make(layout: &Layout, member: &Member) -> Result<()> {
    let (image, at) = (file(layout, member, "img"), layout.member_dir(member));
    fs::create_dir_all(image.parent().context("find the disks")?).context("make the directory of the disks")?;
    run("truncate", [OsString::from("-s"), SIZE.into(), image.clone().into()])?;
    run("mkfs.ext4", [OsString::from("-q"), "-F".into(), image.clone().into()])?;
    mount(&image, &at)?;
    fs::remove_dir(at.join("lost+found")).context("empty the new disk")?;
    new_boot(layout, member)
}

/// What stands before the commands of the member's agent and supervisor.
pub(crate) fn enter(layout: &Layout, member: &Member) -> Vec<OsString> {
    let mut words = ["unshare", "--mount", "--propagation", "private", "sh", "-c", BOOT, "boot"].map(OsString::from).to_vec();
    words.extend([layout.member_dir(member).into(), file(layout, member, "boot").into()]);
    words
}

/// What was made for the members so far survives a power cut.
pub(crate) fn sync(layout: &Layout) -> Result<()> {
    layout.members.iter().try_for_each(|member| run("sync", [OsString::from("--file-system"), layout.member_dir(member).into()]))
}

/// Unmounts whatever is mounted below this directory.
pub(crate) fn unmount_below(base: &Path) -> Result<()> {
    let mounts = fs::read_to_string("/proc/self/mounts").context("read what is mounted")?;
    let below = |line: &&str| line.split(' ').nth(1).is_some_and(|at| Path::new(at).starts_with(base));
    mounts.lines().filter(below).try_for_each(|line| unmount(Path::new(line.split(' ').nth(1).unwrap_or_default())))
}

fn file(layout: &Layout, member: &Member, kind: &str) -> PathBuf {
    layout.base.join("disks").join(format!("{}.{kind}", member.name))
}

fn mount(image: &Path, at: &Path) -> Result<()> {
    run("mount", [OsString::from("-o"), "loop".into(), image.into(), at.into()])
}

fn unmount(at: &Path) -> Result<()> {
    let until = Instant::now() + FREE;
    loop {
        match run("umount", [at]) {
            Err(error) if Instant::now() > until => return Err(error),
            // A process that was killed lets go a moment later.
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
            Ok(()) => return Ok(()),
        }
    }
}

fn new_boot(layout: &Layout, member: &Member) -> Result<()> {
    let mut random = rand::rng();
    let boot = format!("{:016x}{:016x}\n", random.random::<u64>(), random.random::<u64>());
    fs::write(file(layout, member, "boot"), boot).context("write the boot's number")
}

/// The kernel keeps a file system alive until the last of the mount namespaces that saw it is gone, and would mount the dead one again.
fn wait_until_free(image: &Path) -> Result<()> {
    let until = Instant::now() + FREE;
    loop {
        let used = Command::new("losetup").arg("--associated").arg(image).output().context("run losetup")?;
        ensure!(used.status.success(), "losetup: {}", String::from_utf8_lossy(&used.stderr));
        if used.stdout.is_empty() {
            return Ok(());
        }
        ensure_in_time!(Instant::now() < until, "{} is in use still: {}", image.display(), String::from_utf8_lossy(&used.stdout));
        std::thread::sleep(Duration::from_millis(20));
    }
}

// === impl Cluster: power ===

impl Cluster {
    /// Power cuts of these members at once, with all that their memories had. They stay down until [`Cluster::start_member`].
    ///
    /// # Errors
    /// When the cluster has no disks of its own ([`super::Builder::disks`]), or one cannot be mounted again.
    pub fn cut_power(&self, ids: &[MemberId]) -> Result<Vec<Killed>> {
        let members = ids.iter().map(|id| self.member(*id)).collect::<Result<Vec<&Member>>>()?;
        for member in &members {
            ensure!(file(&self.layout, member, "img").exists(), "{} has no disk of its own", member.name);
            run("perl", [OsString::from("-e"), SHUT_DOWN.into(), self.layout.member_dir(member).into()])?;
        }
        let killed = ids.iter().map(|id| self.stop_member(*id)).collect::<Result<_>>()?;
        for member in members {
            let (image, at) = (file(&self.layout, member, "img"), self.layout.member_dir(member));
            unmount(&at)?;
            wait_until_free(&image)?;
            mount(&image, &at)?;
            new_boot(&self.layout, member)?;
        }
        Ok(killed)
    }
}
