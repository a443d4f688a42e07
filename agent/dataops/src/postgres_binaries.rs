//! Locates and checks the binaries of the old and the new PostgreSQL version.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use regent_core::versions::{self, Version};
use regent_core::{EngineKind, Reason};
use regent_node::config::{Config, Supervisor};
use regent_node::pod::old_binaries;
use regent_supervisor::OLDER;
use regent_sys::fs;

/// The folders of both.
pub(crate) struct Programs {
    pub(crate) old: PathBuf,
    pub(crate) new: PathBuf,
}

// === impl Programs ===

impl Programs {
    /// Looks at them. `new`: as the server sees it.
    ///
    /// # Errors
    /// One is missing, or is no newer major version.
    pub(crate) fn find(config: &Config, new: &Path) -> anyhow::Result<Self> {
        let supervisor = config
            .supervisor
            .as_ref()
            .with_context(|| Reason::WrongMember.tag("a witness has no database: leave it as it is"))?;
        let program = Path::new(supervisor.command.first().context("`supervisor.command` names no program")?);
        let old = program.parent().filter(|folder| folder.is_absolute()).with_context(|| {
            Reason::ConfigInvalid.tag(format!(
                "put the absolute path of {} into `supervisor.command`: it locates the old version's binaries",
                program.display()
            ))
        })?;
        Ok(Self::see(supervisor, old, new)?.0)
    }

    /// Of a pod that has both: the older ones were carried into it, the new ones are its image's own. With their major versions.
    ///
    /// # Errors
    /// There are none, they do not run here, or the data are not of the older version.
    pub(crate) fn carried(config: &Config) -> anyhow::Result<(Self, [u32; 2])> {
        ensure!(
            config.engine == EngineKind::Postgres,
            "{} opens the data of an older version without this command",
            config.engine
        );
        let database = config.database.as_ref().context("a witness has no database")?;
        let supervisor = config.supervisor.as_ref().context("a witness has no database")?;
        let old = Path::new(OLDER).join("bin");
        ensure!(
            outside(supervisor, &old).exists(),
            Reason::ProgramMissing.tag(
                "this pod has no binaries of an older PostgreSQL: name its image in the annotation regent.dev/older-image of \
                 the pod template"
            )
        );
        let (programs, [from, to]) = Self::see(supervisor, &old, &own(supervisor)?)?;
        let data = fs::read_to_string(database.data_dir.join("PG_VERSION")).context("cannot read the version of the data")?;
        ensure!(
            data.trim() == from.to_string(),
            Reason::VersionMismatch.tag(format!("the data directory is from PostgreSQL {}, not {from}", data.trim()))
        );
        Ok((programs, [from, to]))
    }

    fn see(supervisor: &Supervisor, old: &Path, new: &Path) -> anyhow::Result<(Self, [u32; 2])> {
        let (from, to) = (version(supervisor, old)?.0, version(supervisor, new)?.0);
        ensure!(
            to > from,
            Reason::VersionMismatch.tag(format!("{} has PostgreSQL {to}, and the data directory is from {from}", new.display()))
        );
        for tool in ["initdb", "pg_upgrade", "pg_controldata"] {
            let path = outside(supervisor, &new.join(tool));
            ensure!(
                path.exists(),
                Reason::ProgramMissing.tag(format!("{} is missing: install the whole package of the new server", path.display()))
            );
        }
        Ok((Self { old: old.to_owned(), new: new.to_owned() }, [from, to]))
    }
}

/// Whether the server here can serve what is kept in `kept`, if that is of another version than `data`.
///
/// # Errors
/// Its programs are not there.
pub(crate) fn see_served(config: &Config, kept: &Path, data: &Path) -> anyhow::Result<()> {
    let says = |folder: &Path| fs::read_to_string(folder.join("PG_VERSION")).map(|text| text.trim().to_owned()).ok();
    let Some((supervisor, version)) = config.supervisor.as_ref().zip(says(kept)) else { return Ok(()) };
    if says(data).as_ref() == Some(&version) {
        return Ok(());
    }
    ensure!(
        is_carried(config, &version) || self::version(supervisor, &own(supervisor)?)?.0.to_string() == version,
        Reason::VersionMismatch.tag(format!(
            "the retained data are from PostgreSQL {version}, whose binaries this pod lacks: use that image, or add it to a \
             newer one with the annotation regent.dev/older-image"
        ))
    );
    Ok(())
}

/// Whether data of this major version are served here by programs of an older image.
pub(crate) fn is_carried(config: &Config, major: &str) -> bool {
    let version = config.supervisor.as_ref().map(|supervisor| outside(supervisor, &Path::new(OLDER).join("version")));
    version.and_then(|path| fs::read_to_string(path).ok()).is_some_and(|version| version.trim() == major)
}

/// The folder of the programs that the server has by its settings.
fn own(supervisor: &Supervisor) -> anyhow::Result<PathBuf> {
    let program = Path::new(supervisor.command.first().context("`supervisor.command` names no program")?);
    match &supervisor.root {
        Some(_) => program.parent().map(Path::to_owned).context("`supervisor.command` names no program"),
        None => old_binaries::folder_of(program),
    }
}

fn version(supervisor: &Supervisor, folder: &Path) -> anyhow::Result<Version> {
    let program = folder.join("postgres");
    let mut command = crate::server_user::server_binary(supervisor, &program)?;
    let output = command.arg("--version").output().with_context(|| format!("run {}", program.display()))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let verdict = versions::judge(EngineKind::Postgres, &said);
    ensure!(!verdict.refuses(false), "{}: {}", program.display(), verdict.message);
    Version::of(&said)
        .with_context(|| format!("{} reports no version: {}", program.display(), String::from_utf8_lossy(&output.stderr).trim()))
}

/// A path of the server's, as this process sees it.
pub(crate) fn outside(supervisor: &Supervisor, path: &Path) -> PathBuf {
    match &supervisor.root {
        Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
        None => path.to_owned(),
    }
}
