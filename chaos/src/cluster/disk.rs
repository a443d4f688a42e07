//! Simulated power loss. Each member has its own file system and its own boot ID.
//!
//! ```text
//!   disks/m1.img  ext4, mounted over m1/       power cut: writes stop (EXT4_IOC_SHUTDOWN) and all processes are killed;
//!   disks/m1.boot over /proc/…/boot_id         the disk is remounted with a new boot ID, and unsynced data is lost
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
use super::{Cluster, SignalledProcesses};
use crate::ensure_in_time;

/// Images are sparse, so only written data takes space.
const DISK_SIZE: &str = "6G";
/// Time for the kernel to release a file system after its processes have died.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// The ioctl that stops a file system without flushing its journal. It is in Perl because `unsafe` is forbidden here.
const SHUTDOWN_SCRIPT: &str =
    r#"open(my $dir, "<", $ARGV[0]) or die "$!"; my $how = pack("L", 2); ioctl($dir, 0x8004587d, $how) or die "$!""#;
/// Runs in a private mount namespace. Sets the boot ID, and unmounts the other members' disks so as not to keep them busy.
const BOOT_SCRIPT: &str = r#"set -e
mine=$1 boot=$2; shift 2
for other in "${mine%/*}"/m*; do [ "$other" = "$mine" ] || umount "$other"; done
mount --bind "$boot" /proc/sys/kernel/random/boot_id
exec "$@""#;

/// Creates the member's disk and mounts it over the member's empty directory.
pub(crate) fn create(layout: &Layout, member: &Member) -> Result<()> {
    let (image, dir) = (disk_file(layout, member, "img"), layout.member_dir(member));
    fs::create_dir_all(image.parent().context("find the disks")?).context("create the directory of the disks")?;
    run("truncate", [OsString::from("-s"), DISK_SIZE.into(), image.clone().into()])?;
    run("mkfs.ext4", [OsString::from("-q"), "-F".into(), image.clone().into()])?;
    mount(&image, &dir)?;
    fs::remove_dir(dir.join("lost+found")).context("empty the new disk")?;
    new_boot_id(layout, member)
}

/// The command prefix that runs the member's agent or supervisor through [`BOOT_SCRIPT`], so that it sees the member's boot ID.
pub(crate) fn command_prefix(layout: &Layout, member: &Member) -> Vec<OsString> {
    let mut argv =
        ["unshare", "--mount", "--propagation", "private", "sh", "-c", BOOT_SCRIPT, "boot"].map(OsString::from).to_vec();
    argv.extend([layout.member_dir(member).into(), disk_file(layout, member, "boot").into()]);
    argv
}

/// Flushes the members' disks, so that the files created so far survive a power cut.
pub(crate) fn sync(layout: &Layout) -> Result<()> {
    layout.members.iter().try_for_each(|member| run("sync", [OsString::from("--file-system"), layout.member_dir(member).into()]))
}

/// Unmounts whatever is mounted below this directory.
pub(crate) fn unmount_below(base: &Path) -> Result<()> {
    let mounts = fs::read_to_string("/proc/self/mounts").context("read what is mounted")?;
    let below = |line: &&str| line.split(' ').nth(1).is_some_and(|dir| Path::new(dir).starts_with(base));
    mounts.lines().filter(below).try_for_each(|line| unmount(Path::new(line.split(' ').nth(1).unwrap_or_default())))
}

fn disk_file(layout: &Layout, member: &Member, extension: &str) -> PathBuf {
    layout.base_dir.join("disks").join(format!("{}.{extension}", member.name))
}

fn mount(image: &Path, dir: &Path) -> Result<()> {
    run("mount", [OsString::from("-o"), "loop".into(), image.into(), dir.into()])
}

fn unmount(dir: &Path) -> Result<()> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match run("umount", [dir]) {
            Err(error) if Instant::now() > deadline => return Err(error),
            // Retry, because a killed process releases the mount only a moment later.
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
            Ok(()) => return Ok(()),
        }
    }
}

fn new_boot_id(layout: &Layout, member: &Member) -> Result<()> {
    let mut random = rand::rng();
    let boot = format!("{:016x}{:016x}\n", random.random::<u64>(), random.random::<u64>());
    fs::write(disk_file(layout, member, "boot"), boot).context("write the boot's number")
}

/// Waits until no loop device uses `image`. The kernel keeps a file system until its last mount namespace is gone, so mounting
/// earlier would reuse the shut-down instance.
fn wait_until_detached(image: &Path) -> Result<()> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let used = Command::new("losetup").arg("--associated").arg(image).output().context("run losetup")?;
        ensure!(used.status.success(), "losetup: {}", String::from_utf8_lossy(&used.stderr));
        if used.stdout.is_empty() {
            return Ok(());
        }
        ensure_in_time!(
            Instant::now() < deadline,
            "{} is in use still: {}",
            image.display(),
            String::from_utf8_lossy(&used.stdout)
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Cluster {
    /// Cuts the power of these members at once, which loses their unsynced writes. They stay down until [`Cluster::start_member`].
    ///
    /// # Errors
    /// If the cluster was built without [`super::Builder::separate_disks`], or a disk cannot be remounted.
    pub fn cut_power(&self, ids: &[MemberId]) -> Result<Vec<SignalledProcesses>> {
        let members = ids.iter().map(|id| self.member(*id)).collect::<Result<Vec<&Member>>>()?;
        for member in &members {
            ensure!(disk_file(&self.layout, member, "img").exists(), "{} has no disk of its own", member.name);
            run("perl", [OsString::from("-e"), SHUTDOWN_SCRIPT.into(), self.layout.member_dir(member).into()])?;
        }
        let killed = ids.iter().map(|id| self.stop_member(*id)).collect::<Result<_>>()?;
        for member in members {
            let (image, dir) = (disk_file(&self.layout, member, "img"), self.layout.member_dir(member));
            unmount(&dir)?;
            wait_until_detached(&image)?;
            mount(&image, &dir)?;
            new_boot_id(&self.layout, member)?;
        }
        Ok(killed)
    }
}
