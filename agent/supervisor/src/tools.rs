//! Locates the database image's tools: beside the server binary, on PATH, or in Debian's PostgreSQL directories.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use regent_sys::fs;

use crate::error::Error;
use crate::old_binaries;
use crate::options::Options;
use crate::protocol::Tool;

/// Searched after PATH, because container images often have an incomplete PATH.
const FALLBACK_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Debian installs the binaries of each PostgreSQL version in `<version>/bin` under this directory.
const DEBIAN_POSTGRES: &str = "/usr/lib/postgresql";

/// The shell script that runs the user's init scripts.
pub const INIT_SCRIPTS: &str = include_str!("init_scripts.sh");

/// The shell script that makes a logical copy of a server that cannot be copied physically.
pub const COPY_BY_SQL: &str = include_str!("copy_by_sql.sh");

/// The tool's arguments. Shell code is always built in, and never comes from the agent.
pub(crate) fn arguments(tool: Tool, args: &[String]) -> Vec<String> {
    let script = match tool {
        Tool::InitScripts => INIT_SCRIPTS,
        Tool::CopyBySql => COPY_BY_SQL,
        _ => return args.to_vec(),
    };
    ["-c", script, "regent"].map(str::to_owned).into_iter().chain(args.iter().cloned()).collect()
}

/// The arguments with which `bash` carries out [`crate::protocol::Rpc::CheckServer`] for the `server` command.
#[must_use]
pub fn check_arguments(run_dir: &Path, data_dir: &Path, server: &[String], args: &[String]) -> Vec<String> {
    let script = ["-c", include_str!("check_server.sh"), "regent"].map(str::to_owned);
    [&script, &[run_dir.display().to_string(), data_dir.display().to_string(), server.len().to_string()], server, args].concat()
}

/// The PATH for a tool, which may start other tools.
pub(crate) fn path(options: &Options, tool: Tool) -> String {
    let dirs: Vec<String> = dirs(options, tool).iter().map(|dir| dir.display().to_string()).collect();
    dirs.join(":")
}

/// The tool's path, as the server sees it.
pub(crate) fn find(options: &Options, tool: Tool) -> Result<PathBuf, Error> {
    let (names, dirs) = (binary_names(tool), dirs(options, tool));
    search(options, &dirs, names).ok_or_else(|| {
        let searched = dirs.iter().map(|dir| dir.display().to_string()).collect::<Vec<_>>().join(", ");
        Error::Missing(format!("the tool {} is missing; looked in {searched}", names.join(" or ")))
    })
}

/// Whether the tools exist that `init_scripts.sh` needs to load time zones.
pub(crate) fn can_load_timezones(options: &Options) -> bool {
    let dirs = dirs(options, Tool::InitScripts);
    let needed: [&[&str]; 3] = [&["bash"], binary_names(Tool::MariadbClient), &["mariadb-tzinfo-to-sql", "mysql_tzinfo_to_sql"]];
    needed.iter().all(|names| search(options, &dirs, names).is_some())
}

/// The directories to search for a tool, in order.
fn dirs(options: &Options, tool: Tool) -> Vec<PathBuf> {
    let mut dirs: Vec<PathBuf> = old_binaries::tool_dir(options, tool).into_iter().collect();
    let program = Path::new(options.command.first().map_or("", String::as_str));
    let server = if program.is_absolute() {
        Some(program.to_path_buf())
    } else {
        search(options, &path_dirs(), &[&program.to_string_lossy()])
    };
    dirs.extend(server.as_deref().and_then(Path::parent).map(Path::to_path_buf));
    dirs.extend(path_dirs());
    dirs.extend(debian_dirs(options));
    dirs
}

fn binary_names(tool: Tool) -> &'static [&'static str] {
    match tool {
        Tool::Mysqld => &["mysqld"],
        Tool::Mariadbd => &["mariadbd", "mysqld"],
        Tool::MariadbInstallDb => &["mariadb-install-db", "mysql_install_db"],
        Tool::MariadbBackup => &["mariadb-backup", "mariabackup"],
        Tool::Mbstream => &["mbstream"],
        Tool::MariadbBinlog => &["mariadb-binlog", "mysqlbinlog"],
        Tool::MariadbClient => &["mariadb", "mysql"],
        Tool::MariadbDump => &["mariadb-dump", "mysqldump"],
        Tool::MysqlClient => &["mysql"],
        Tool::MysqlDump => &["mysqldump"],
        Tool::PgDump => &["pg_dump"],
        Tool::PgRestore => &["pg_restore"],
        Tool::Psql => &["psql"],
        Tool::MariadbUpgrade => &["mariadb-upgrade", "mysql_upgrade"],
        Tool::Initdb => &["initdb"],
        Tool::PgBasebackup => &["pg_basebackup"],
        Tool::PgRewind => &["pg_rewind"],
        Tool::PgControldata => &["pg_controldata"],
        Tool::PgUpgrade => &["pg_upgrade"],
        Tool::InitScripts | Tool::CopyBySql => &["bash"],
    }
}

fn path_dirs() -> Vec<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    path.split(':').chain(FALLBACK_PATH.split(':')).filter(|dir| dir.starts_with('/')).map(PathBuf::from).collect()
}

/// The `bin` directories of Debian's PostgreSQL packages, newest version first.
fn debian_dirs(options: &Options) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(options.host_path(Path::new(DEBIAN_POSTGRES))) else { return Vec::new() };
    let mut versions: Vec<u32> = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect();
    versions.sort_unstable_by(|one, other| other.cmp(one));
    versions.into_iter().map(|version| Path::new(DEBIAN_POSTGRES).join(version.to_string()).join("bin")).collect()
}

fn search(options: &Options, dirs: &[PathBuf], names: &[&str]) -> Option<PathBuf> {
    let is_executable = |path: &PathBuf| {
        fs::metadata(options.host_path(path)).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    names.iter().flat_map(|name| dirs.iter().map(move |dir| dir.join(name))).find(is_executable)
}
