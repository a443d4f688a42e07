//! Known images with their server command, data directory and user.
//!
//! A pod spec does not show its image's ENTRYPOINT, so [`KNOWN`] supplies the server command unless the user configures one.
//! Registry, tag and digest are ignored, except that some tags imply another user.

use regent_core::EngineKind;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownImage {
    /// Repository name suffixes, in whole path components. A single component must match the whole repository.
    pub repositories: &'static [&'static str],
    pub engine: EngineKind,
    /// The server binary: an absolute path, or a name on the image's PATH.
    pub program: &'static str,
    /// The image's entrypoint scripts. A command that begins with one of them is recognized as starting this server.
    pub entrypoints: &'static [&'static str],
    /// Other names of the server binary.
    pub aliases: &'static [&'static str],
    /// The image's data directory.
    pub data: &'static str,
    /// The server's user.
    pub uid: i64,
    pub gid: i64,
    /// Pairs of a tag substring and the UID and GID that images with such a tag use instead.
    pub tag_users: &'static [(&'static str, i64)],
    /// Names of the variables for the application's account.
    pub variables: Variables,
    /// Whether the image lacks the user name that `initdb` needs. Bitnami's runs with an arbitrary UID.
    pub lacks_name: bool,
}

/// The environment variables that an image supports, in order of preference. Each also has a `_FILE` variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Variables {
    /// The application's account.
    pub user: &'static [&'static str],
    /// Its password.
    pub password: &'static [&'static str],
    /// Its database.
    pub database: &'static [&'static str],
    /// The superuser's password.
    pub root_password: &'static [&'static str],
    /// The hosts from which the superuser may connect.
    pub root_host: &'static [&'static str],
    /// Arguments of `initdb`.
    pub initdb_args: &'static [&'static str],
}

/// The repository and tag of an image reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    /// `library/mysql`.
    pub repository: &'a str,
    /// `8.4`; empty if there is none.
    pub tag: &'a str,
}

const MYSQL: Variables = Variables {
    user: &["MYSQL_USER"],
    password: &["MYSQL_PASSWORD"],
    database: &["MYSQL_DATABASE"],
    root_password: &["MYSQL_ROOT_PASSWORD"],
    root_host: &["MYSQL_ROOT_HOST"],
    initdb_args: &[],
};

const MARIADB: Variables = Variables {
    user: &["MARIADB_USER", "MYSQL_USER"],
    password: &["MARIADB_PASSWORD", "MYSQL_PASSWORD"],
    database: &["MARIADB_DATABASE", "MYSQL_DATABASE"],
    root_password: &["MARIADB_ROOT_PASSWORD", "MYSQL_ROOT_PASSWORD"],
    root_host: &["MARIADB_ROOT_HOST", "MYSQL_ROOT_HOST"],
    initdb_args: &[],
};

const POSTGRES: Variables = Variables {
    user: &["POSTGRES_USER"],
    password: &["POSTGRES_PASSWORD"],
    database: &["POSTGRES_DB"],
    root_password: &[],
    root_host: &[],
    initdb_args: &["POSTGRES_INITDB_ARGS"],
};

const BITNAMI_POSTGRES: Variables = Variables {
    user: &["POSTGRES_USER", "POSTGRESQL_USERNAME", "POSTGRESQL_USER", "POSTGRES_USERNAME"],
    password: &["POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD"],
    database: &["POSTGRES_DB", "POSTGRESQL_DATABASE", "POSTGRES_DATABASE"],
    root_password: &["POSTGRES_POSTGRES_PASSWORD", "POSTGRESQL_POSTGRES_PASSWORD"],
    root_host: &[],
    initdb_args: &["POSTGRES_INITDB_ARGS", "POSTGRESQL_INITDB_ARGS"],
};

const OFFICIAL_ENTRYPOINTS: &[&str] = &["docker-entrypoint.sh", "/usr/local/bin/docker-entrypoint.sh", "/docker-entrypoint.sh"];
const MYSQL_ALIASES: &[&str] = &["/usr/sbin/mysqld", "mysqld"];
const MARIADB_ALIASES: &[&str] = &["/usr/sbin/mariadbd", "mariadbd", "/usr/sbin/mysqld", "mysqld"];

/// The database images that are recognized without annotations.
pub const KNOWN: &[KnownImage] = &[
    KnownImage {
        repositories: &["mysql", "library/mysql"],
        engine: EngineKind::Mysql,
        program: "mysqld",
        entrypoints: OFFICIAL_ENTRYPOINTS,
        aliases: MYSQL_ALIASES,
        data: "/var/lib/mysql",
        uid: 999,
        gid: 999,
        tag_users: &[],
        variables: MYSQL,
        lacks_name: false,
    },
    KnownImage {
        repositories: &["mariadb", "library/mariadb"],
        engine: EngineKind::Mariadb,
        program: "mariadbd",
        entrypoints: OFFICIAL_ENTRYPOINTS,
        aliases: MARIADB_ALIASES,
        data: "/var/lib/mysql",
        uid: 999,
        gid: 999,
        tag_users: &[],
        variables: MARIADB,
        lacks_name: false,
    },
    KnownImage {
        repositories: &["postgres", "library/postgres"],
        engine: EngineKind::Postgres,
        program: "postgres",
        entrypoints: OFFICIAL_ENTRYPOINTS,
        aliases: &["postgres"],
        data: "/var/lib/postgresql/data",
        uid: 999,
        gid: 999,
        tag_users: &[("alpine", 70)],
        variables: POSTGRES,
        lacks_name: false,
    },
    KnownImage {
        repositories: &["bitnami/mysql", "bitnamilegacy/mysql", "bitnamisecure/mysql"],
        engine: EngineKind::Mysql,
        program: "/opt/bitnami/mysql/bin/mysqld",
        entrypoints: &["/opt/bitnami/scripts/mysql/entrypoint.sh", "/opt/bitnami/scripts/mysql/run.sh"],
        aliases: &["/opt/bitnami/mysql/bin/mysqld", "mysqld"],
        data: "/bitnami/mysql",
        uid: 1001,
        gid: 1001,
        tag_users: &[],
        variables: MYSQL,
        lacks_name: false,
    },
    KnownImage {
        repositories: &["bitnami/mariadb", "bitnamilegacy/mariadb", "bitnamisecure/mariadb"],
        engine: EngineKind::Mariadb,
        program: "/opt/bitnami/mariadb/sbin/mariadbd",
        entrypoints: &["/opt/bitnami/scripts/mariadb/entrypoint.sh", "/opt/bitnami/scripts/mariadb/run.sh"],
        aliases: &["/opt/bitnami/mariadb/sbin/mariadbd", "mariadbd", "/opt/bitnami/mariadb/sbin/mysqld", "mysqld"],
        data: "/bitnami/mariadb",
        uid: 1001,
        gid: 1001,
        tag_users: &[],
        variables: MARIADB,
        lacks_name: false,
    },
    KnownImage {
        repositories: &["bitnami/postgresql", "bitnamilegacy/postgresql", "bitnamisecure/postgresql"],
        engine: EngineKind::Postgres,
        program: "/opt/bitnami/postgresql/bin/postgres",
        entrypoints: &["/opt/bitnami/scripts/postgresql/entrypoint.sh", "/opt/bitnami/scripts/postgresql/run.sh"],
        aliases: &["/opt/bitnami/postgresql/bin/postgres", "postgres"],
        data: "/bitnami/postgresql",
        uid: 1001,
        gid: 1001,
        tag_users: &[],
        variables: BITNAMI_POSTGRES,
        lacks_name: true,
    },
    KnownImage {
        repositories: &["percona", "library/percona", "percona/percona-server"],
        engine: EngineKind::Mysql,
        program: "mysqld",
        entrypoints: OFFICIAL_ENTRYPOINTS,
        aliases: MYSQL_ALIASES,
        data: "/var/lib/mysql",
        uid: 1001,
        gid: 1001,
        tag_users: &[],
        variables: MYSQL,
        lacks_name: false,
    },
    KnownImage {
        repositories: &["percona/percona-distribution-postgresql"],
        engine: EngineKind::Postgres,
        program: "postgres",
        entrypoints: &["/entrypoint.sh", "docker-entrypoint.sh"],
        aliases: &["postgres"],
        data: "/data/db",
        uid: 26,
        gid: 26,
        tag_users: &[],
        variables: POSTGRES,
        lacks_name: false,
    },
];

impl KnownImage {
    #[must_use]
    pub fn find<'k>(known: &'k [Self], image: &str) -> Option<&'k Self> {
        let reference = Reference::parse(image);
        known.iter().find(|known| known.repositories.iter().any(|suffix| reference.matches(suffix)))
    }

    /// User and group of the server in `image`.
    #[must_use]
    pub fn account(&self, image: &str) -> (i64, i64) {
        let tag = Reference::parse(image).tag;
        let other = self.tag_users.iter().find(|(text, _)| tag.contains(text));
        other.map_or((self.uid, self.gid), |(_, uid)| (*uid, *uid))
    }
}

impl<'a> Reference<'a> {
    /// Drops the registry and the digest.
    #[must_use]
    pub fn parse(image: &'a str) -> Self {
        let name = image.split_once('@').map_or(image, |(name, _)| name);
        let (path, tag) = match name.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => (path, tag),
            _ => (name, ""),
        };
        let repository = match path.split_once('/') {
            Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => {
                // Keep the host in a name such as `registry.example/mysql`, so that it matches no known image. In a private
                // registry, `mysql` could be any image.
                if rest.contains('/') || host.ends_with("docker.io") { rest } else { path }
            }
            _ => path,
        };
        Self { repository, tag }
    }

    fn matches(&self, suffix: &str) -> bool {
        let tail = self.repository.strip_suffix(suffix);
        tail.is_some_and(|head| head.is_empty() || (suffix.contains('/') && head.ends_with('/')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn engine(image: &str) -> Option<EngineKind> {
        KnownImage::find(KNOWN, image).map(|known| known.engine)
    }

    #[test]
    fn images_are_recognized_with_any_registry_tag_and_digest() {
        for image in [
            "mysql",
            "mysql:8.4",
            "docker.io/mysql:8.4",
            "docker.io/library/mysql:8.4.3@sha256:aa",
            "registry.example:5000/mirror/library/mysql:8.4",
            "public.ecr.aws/docker/library/mysql:9",
            "docker.io/bitnami/mysql:8.4.3-debian-12-r0",
            "bitnamilegacy/mysql:8.4",
            "percona/percona-server:8.4",
            "percona:8",
        ] {
            assert_eq!(engine(image), Some(EngineKind::Mysql), "{image}");
        }
        assert_eq!(engine("quay.io/mirror/library/mariadb:11.8"), Some(EngineKind::Mariadb));
        assert_eq!(engine("localhost:5000/bitnami/postgresql@sha256:bb"), Some(EngineKind::Postgres));
    }

    #[test]
    fn image_with_a_similar_name_is_unknown() {
        for image in [
            "mysqld-exporter",
            "prom/mysqld-exporter:v0.15",
            "acme/mysql:8",
            "registry.example/mysql:8",
            "mysql/mysql-server:8.0",
            "notbitnami/mysql",
            "postgres-exporter:1",
        ] {
            assert_eq!(engine(image), None, "{image}");
        }
    }

    #[test]
    fn postgres_on_alpine_runs_as_user_70() {
        let known = KnownImage::find(KNOWN, "postgres:17-alpine").unwrap();
        assert_eq!(known.account("postgres:17-alpine3.20"), (70, 70));
        assert_eq!(known.account("postgres:17"), (999, 999));
        assert_eq!(known.account("registry.alpine.example/library/postgres:17"), (999, 999));
    }
}
