//! Locates and checks the binaries of the old and the new PostgreSQL version.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_core::versions::{self, Version};
use regent_core::{EngineKind, Reason};
use regent_node::config::{Config, Supervisor};
use regent_node::pod::old_binaries;
use regent_supervisor::OLD_BINARIES_DIR;
use regent_sys::fs;

pub(crate) struct BinaryDirs {
    pub(crate) old: PathBuf,
    pub(crate) new: PathBuf,
}

impl BinaryDirs {
    /// Checks that both versions' binaries exist and that `new` is a newer major version. `new` is a path inside the server's root.
    pub(crate) fn find(config: &Config, new: &Path) -> anyhow::Result<Self> {
        let supervisor = config
            .supervisor
            .as_ref()
            .with_context(|| Reason::WrongMember.tag("a witness has no database: leave it as it is"))?;
        let binary = Path::new(supervisor.command.first().context("`supervisor.command` does not name a binary")?);
        let old = binary.parent().filter(|dir| dir.is_absolute()).with_context(|| {
            Reason::ConfigInvalid.tag(format!(
                "put the absolute path of {} into `supervisor.command`: it locates the old version's binaries",
                binary.display()
            ))
        })?;
        Ok(Self::check(supervisor, old, new)?.0)
    }

    /// Finds the binaries in a pod: the old version's were copied from an older image. Also returns both major versions.
    ///
    /// # Errors
    /// The old binaries are missing or cannot run here, or the data directory is not of their version.
    pub(crate) fn in_pod(config: &Config) -> anyhow::Result<(Self, [u32; 2])> {
        ensure!(
            config.engine == EngineKind::Postgres,
            "{} opens the data of an older version without this command",
            config.engine
        );
        let database = config.database.as_ref().context("a witness has no database")?;
        let supervisor = config.supervisor.as_ref().context("a witness has no database")?;
        let old = Path::new(OLD_BINARIES_DIR).join("bin");
        ensure!(
            host_path(supervisor, &old).exists(),
            Reason::ProgramMissing.tag(
                "this pod has no binaries of an older PostgreSQL: name its image in the annotation regent.dev/older-image of \
                 the pod template"
            )
        );
        let (dirs, [from, to]) = Self::check(supervisor, &old, &configured_dir(supervisor)?)?;
        let data = fs::read_to_string(database.data_dir.join("PG_VERSION")).context("cannot read the version of the data")?;
        ensure!(
            data.trim() == from.to_string(),
            Reason::VersionMismatch.tag(format!("the data directory is from PostgreSQL {}, not {from}", data.trim()))
        );
        Ok((dirs, [from, to]))
    }

    fn check(supervisor: &Supervisor, old: &Path, new: &Path) -> anyhow::Result<(Self, [u32; 2])> {
        let (from, to) = (binary_version(supervisor, old)?.0, binary_version(supervisor, new)?.0);
        ensure!(
            to > from,
            Reason::VersionMismatch.tag(format!("{} has PostgreSQL {to}, and the data directory is from {from}", new.display()))
        );
        for tool in ["initdb", "pg_upgrade", "pg_controldata"] {
            let path = host_path(supervisor, &new.join(tool));
            ensure!(
                path.exists(),
                Reason::ProgramMissing.tag(format!("{} is missing: install the whole package of the new server", path.display()))
            );
        }
        Ok((Self { old: old.to_owned(), new: new.to_owned() }, [from, to]))
    }
}

/// Checks that binaries exist for the data directory `retained` for rollback, if its major version differs from that of `data`.
pub(crate) fn check_rollback_binaries(config: &Config, retained: &Path, data: &Path) -> anyhow::Result<()> {
    let major_of = |dir: &Path| fs::read_to_string(dir.join("PG_VERSION")).map(|text| text.trim().to_owned()).ok();
    let Some((supervisor, version)) = config.supervisor.as_ref().zip(major_of(retained)) else { return Ok(()) };
    if major_of(data).as_ref() == Some(&version) {
        return Ok(());
    }
    ensure!(
        has_old_binaries(config, &version)
            || self::binary_version(supervisor, &configured_dir(supervisor)?)?.0.to_string() == version,
        Reason::VersionMismatch.tag(format!(
            "the retained data are from PostgreSQL {version}, whose binaries this pod lacks: use that image, or add it to a \
             newer one with the annotation regent.dev/older-image"
        ))
    );
    Ok(())
}

/// Whether binaries copied from an older image serve this major version.
pub(crate) fn has_old_binaries(config: &Config, major: &str) -> bool {
    let version =
        config.supervisor.as_ref().map(|supervisor| host_path(supervisor, &Path::new(OLD_BINARIES_DIR).join("version")));
    version.and_then(|path| fs::read_to_string(path).ok()).is_some_and(|version| version.trim() == major)
}

/// The directory of the configured server binary.
fn configured_dir(supervisor: &Supervisor) -> anyhow::Result<PathBuf> {
    let binary = Path::new(supervisor.command.first().context("`supervisor.command` does not name a binary")?);
    match &supervisor.root {
        Some(_) => binary.parent().map(Path::to_owned).context("`supervisor.command` does not name a binary"),
        None => old_binaries::binary_dir(binary),
    }
}

fn binary_version(supervisor: &Supervisor, dir: &Path) -> anyhow::Result<Version> {
    let binary = dir.join("postgres");
    let mut command = crate::server_user::server_binary(supervisor, &binary)?;
    let output = command.arg("--version").output().with_context(|| format!("cannot run {}", binary.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let verdict = versions::check_version(EngineKind::Postgres, &stdout);
    ensure!(!verdict.refuses(false), "{}: {}", binary.display(), verdict.message);
    Version::of(&stdout)
        .with_context(|| format!("{} reports no version: {}", binary.display(), String::from_utf8_lossy(&output.stderr).trim()))
}

/// Translates a path inside the server's root directory (`supervisor.root`) into the path at which this process finds it.
pub(crate) fn host_path(supervisor: &Supervisor, path: &Path) -> PathBuf {
    match &supervisor.root {
        Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
        None => path.to_owned(),
    }
}
