//! The accounts and database created at bootstrap, and the location of their passwords.

use std::path::PathBuf;

use regent_core::{EngineKind, pod_env};
use regent_engine::Secret;
use regent_sys::file::write_private;

use super::Environment;
use super::reader::EnvReader;

/// The accounts and database to create at bootstrap, as the image's own variables name them.
#[derive(Clone, Debug, Default)]
pub(super) struct Accounts {
    pub(super) application: Option<Application>,
    /// Password of the administrator account.
    root_password: Option<Password>,
    /// The database to create if there is no application account.
    pub(super) database: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Application {
    pub(super) user: String,
    pub(super) database: String,
    password: Password,
    pub(super) owner: Option<ExtraAccount>,
    pub(super) reader: Option<ExtraAccount>,
}

/// The owner or reader account of the application's database.
#[derive(Clone, Debug)]
pub(super) struct ExtraAccount {
    pub(super) user: String,
    password: Option<Password>,
}

#[derive(Clone, Debug)]
enum Password {
    File(PathBuf),
    /// From an environment variable.
    Text(Secret),
}

/// Paths of the user accounts' password files.
#[derive(Debug, Default)]
pub(crate) struct PasswordFiles {
    pub(super) application: Option<PathBuf>,
    pub(super) owner: Option<PathBuf>,
    pub(super) reader: Option<PathBuf>,
    pub(super) root: Option<PathBuf>,
}

impl Accounts {
    /// Configures the `postgres` superuser and no application account. A database named `postgres` is not created, because it
    /// always exists.
    fn postgres_superuser_only(root: Option<Password>, database: Option<String>) -> Self {
        Self { application: None, root_password: root, database: database.filter(|name| name != "postgres") }
    }
}

impl EnvReader<'_> {
    /// Reads the variable `name`, or else `<name>_FILE`.
    fn password_from_env(&self, name: &str) -> Option<Password> {
        let text = self.optional(name).map(|text| Password::Text(Secret::new(text)));
        text.or_else(|| self.optional(&format!("{name}_FILE")).map(|path| Password::File(path.into())))
    }

    /// Reads the accounts to create. Each password comes from a variable, from a file, or from the cluster's generated Secret.
    pub(super) fn accounts(&self, engine: EngineKind) -> Accounts {
        let (user, database) = (self.optional(pod_env::APP_USER), self.optional(pod_env::APP_DATABASE));
        let (given, root) = (self.password_from_env(pod_env::APP_PASSWORD), self.password_from_env(pod_env::ROOT_PASSWORD));
        let generated = || Password::File(self.path(pod_env::SECRET_DIR, "/etc/regent/secret").join("application"));
        match user {
            // In PostgreSQL images, the password belongs to the superuser unless another user is named.
            None if engine == EngineKind::Postgres => Accounts::postgres_superuser_only(given.or(root), database),
            Some(user) if engine == EngineKind::Postgres && user == "postgres" => {
                Accounts::postgres_superuser_only(Some(given.or(root).unwrap_or_else(generated)), database)
            }
            None => Accounts { application: None, root_password: root, database },
            Some(user) => {
                let database = database.unwrap_or_else(|| user.clone());
                let password = given.unwrap_or_else(generated);
                let extra_account = |name: &str| {
                    let password = self.password_from_env(&format!("{name}_PASSWORD"));
                    self.optional(name).map(|user| ExtraAccount { user, password })
                };
                let (owner, reader) = (extra_account(pod_env::APP_OWNER), extra_account(pod_env::APP_READER));
                Accounts {
                    application: Some(Application { user, database, password, owner, reader }),
                    root_password: root,
                    database: None,
                }
            }
        }
    }
}

impl Environment {
    /// Returns the password file of each account. A password from an environment variable is first written to an in-memory file.
    pub(crate) fn password_files(&self) -> anyhow::Result<PasswordFiles> {
        let application = self.accounts.application.as_ref();
        let password_of = |extra_account: fn(&Application) -> &Option<ExtraAccount>| {
            application.and_then(|found| extra_account(found).as_ref()?.password.as_ref())
        };
        Ok(PasswordFiles {
            application: self.password_file(application.map(|application| &application.password), "application-password")?,
            owner: self.password_file(password_of(|application| &application.owner), "owner-password")?,
            reader: self.password_file(password_of(|application| &application.reader), "reader-password")?,
            root: self.password_file(self.accounts.root_password.as_ref(), "root-password")?,
        })
    }

    fn password_file(&self, password: Option<&Password>, name: &str) -> anyhow::Result<Option<PathBuf>> {
        match password {
            None => Ok(None),
            Some(Password::File(path)) => Ok(Some(path.clone())),
            Some(Password::Text(password)) => {
                let path = self.supervisor_socket.with_file_name(name);
                // Append a newline, because `read_user_password` strips one. If the password itself ends in a newline, that one
                // must survive: clients that read the same Secret send it as part of the password.
                let written = write_private(&path, format!("{}\n", password.reveal())).map(|()| path.clone());
                written.map(Some).map_err(|error| anyhow::anyhow!("cannot write {}: {error}", path.display()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::pod::environment::tests::read;

    #[test]
    fn application_uses_the_given_or_the_generated_password() {
        let run = tempfile::tempdir().unwrap();
        let socket = run.path().join("supervisor.sock").display().to_string();
        let file = |changes: &[(&str, &str)]| {
            let user = [("REGENT_APP_USER", "shop"), ("REGENT_SUPERVISOR_SOCKET", socket.as_str())];
            read(&[&user, changes].concat()).unwrap().password_files().unwrap().application.unwrap()
        };
        assert_eq!(file(&[]), Path::new("/etc/regent/secret/application"));
        assert_eq!(file(&[("REGENT_APP_PASSWORD_FILE", "/s/p")]), Path::new("/s/p"));
        for given in ["x y\n", "x y ", "x y"] {
            let written = file(&[("REGENT_APP_PASSWORD", given)]);
            assert_eq!(crate::config::read_user_password(&written).unwrap().reveal(), given);
        }
        let written = file(&[("REGENT_APP_PASSWORD", "x y")]);
        let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&written).unwrap().permissions());
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn root_password_and_init_scripts_come_from_the_image_variables() {
        let given = [("REGENT_ROOT_PASSWORD_FILE", "/s/root"), ("REGENT_INIT_SCRIPTS", "/docker-entrypoint-initdb.d")];
        let environment = read(&given).unwrap();
        let files = environment.password_files().unwrap();
        let database = environment.config(true, files).database.unwrap();
        assert_eq!(database.root_password_file.as_deref(), Some(Path::new("/s/root")));
        assert_eq!(database.init_scripts.as_deref(), Some(Path::new("/docker-entrypoint-initdb.d")));
    }

    #[test]
    fn postgres_password_without_a_user_is_for_the_superuser() {
        for user in ["", "postgres"] {
            let given = [("REGENT_APP_PASSWORD_FILE", "/s/p"), ("REGENT_APP_USER", user), ("REGENT_APP_DATABASE", "shop")];
            let environment = read(&given).unwrap();
            let files = environment.password_files().unwrap();
            let database = environment.config(true, files).database.unwrap();
            assert_eq!(database.root_password_file.as_deref(), Some(Path::new("/s/p")), "{user}");
            assert_eq!(database.name.as_deref(), Some("shop"), "{user}");
            assert!(database.application.is_none(), "{user}");
        }
    }

    #[test]
    fn database_without_a_user_and_root_host_are_configured() {
        let given = [("REGENT_ENGINE", "mysql"), ("REGENT_APP_DATABASE", "shop"), ("REGENT_ROOT_HOST", "localhost")];
        let database = read(&given).unwrap().config(true, PasswordFiles::default()).database.unwrap();
        assert_eq!((database.name.as_deref(), database.root_host.as_str()), (Some("shop"), "localhost"));
    }
}
