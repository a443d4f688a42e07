//! Connection Secrets for applications. Each has the connection parameters as separate keys, a URI, a JDBC URI, and the keys that
//! service bindings expect.
//!
//! During a password rotation, the Secret also holds the pending password. The controller stores it there before sending it to
//! the server.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::kind::{Database, Engine};
use super::template::{self, MANAGER};
use crate::cluster::objects::{Kind, Object};
pub use crate::compat::database_connection::*;
use crate::names::{self, ClusterName};

/// Characters that are percent-encoded in a URI: all but the "unreserved" ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Key of a password that the server may not have yet.
pub const NEXT_PASSWORD: &str = "next-password";
/// Key of the proxies' host name.
pub(super) const PROXY_HOST: &str = "proxy-host";
/// Annotation: the last password rotation request that this Secret has processed.
pub const ROTATION_REQUEST: &str = "regent.dev/new-passwords";
/// Annotation: when the previous password expires.
pub const OLD_UNTIL: &str = "regent.dev/old-password-until";
/// Annotation: the fingerprint of the application password in the cluster's Secret, to detect that it was regenerated.
pub const CLUSTER_PASSWORD_HASH: &str = "regent.dev/began-with";

/// Annotation: the data incarnation (a number that changes with each restore) in which the password was set.
pub const INCARNATION: &str = "regent.dev/life";

/// An account of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    /// Reads and writes rows.
    Application,
    /// Owns the schema and runs DDL.
    Owner,
    /// Only reads.
    Reader,
}

/// The content of a connection Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    /// The current password. Empty if a user has overwritten it, whose value is then in `next`.
    pub password: String,
    /// The pending password; see [`NEXT_PASSWORD`].
    pub next: Option<String>,
    /// The last rotation request; see [`ROTATION_REQUEST`].
    pub asked: String,
    /// When the previous password expires, RFC 3339.
    pub old_until: Option<String>,
    /// The fingerprint of the cluster Secret's password; see [`CLUSTER_PASSWORD_HASH`].
    pub began: String,
    /// The data incarnation; see [`INCARNATION`].
    pub life: u64,
}

/// The name of the application's connection Secret.
#[must_use]
pub fn name(database: &str) -> String {
    Account::Application.secret(database)
}

/// A short hash that identifies a password or another text.
#[must_use]
pub fn fingerprint(text: &str) -> String {
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
}

impl Account {
    pub const ALL: [Self; 3] = [Self::Application, Self::Owner, Self::Reader];

    /// The name of the account's Secret.
    #[must_use]
    pub fn secret(self, database: &str) -> String {
        let suffix = match self {
            Self::Application => "app",
            Self::Owner => "owner",
            Self::Reader => "read",
        };
        format!("{database}-{suffix}")
    }

    /// Parses an account name in a request. An empty name means the application account.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "application" => Some(Self::Application),
            "owner" => Some(Self::Owner),
            "reader" => Some(Self::Reader),
            _ => None,
        }
    }

    /// The user name on the database server.
    #[must_use]
    pub fn user(self) -> &'static str {
        match self {
            Self::Application => names::APPLICATION,
            Self::Owner => "app_owner",
            Self::Reader => "app_read",
        }
    }
}

/// The keys and values of a connection Secret.
fn secret_data(
    namespace: &str,
    cluster: &ClusterName,
    engine: Engine,
    (creds, database): (&Credentials, &str),
    proxy: Option<&str>,
) -> BTreeMap<&'static str, String> {
    let (host, port) = (format!("{}.{namespace}.svc", cluster.primary()), engine.port());
    let (scheme, driver) = match engine {
        Engine::Postgres => ("postgresql", "postgresql"),
        Engine::Mysql => ("mysql", "mysql"),
        Engine::Mariadb => ("mysql", "mariadb"),
    };
    let [user, encoded, app] = [&creds.user, &creds.password, database].map(|text| utf8_percent_encode(text, RESERVED));
    let uri = |host: &str| format!("{scheme}://{user}:{encoded}@{host}:{port}/{app}");
    let [user, encoded, app] = [&creds.user, &creds.password, database].map(|text| jdbc_text(engine, text));
    let jdbc_uri = |host: &str| format!("jdbc:{driver}://{host}:{port}/{app}?user={user}&password={encoded}");
    let mut data = BTreeMap::from([
        ("type", scheme.to_owned()),
        ("provider", "regent".to_owned()),
        ("uri", uri(&host)),
        ("jdbc-uri", jdbc_uri(&host)),
        ("read-host", format!("{}.{namespace}.svc", cluster.replicas())),
        ("host", host),
        ("port", port.to_string()),
        ("user", creds.user.clone()),
        ("username", creds.user.clone()),
        ("password", creds.password.clone()),
        ("database", database.to_owned()),
    ]);
    if let Some(host) = proxy {
        data.extend([(PROXY_HOST, host.to_owned()), ("proxy-uri", uri(host)), ("proxy-jdbc-uri", jdbc_uri(host))]);
    }
    data.extend(creds.next.iter().map(|next| (NEXT_PASSWORD, next.clone())));
    data
}

/// MariaDB's driver decodes nothing. It cannot take a `&`, which is encoded only so that it adds no option.
fn jdbc_text(engine: Engine, text: &str) -> String {
    if engine == Engine::Mariadb { text.replace('&', "%26") } else { utf8_percent_encode(text, RESERVED).to_string() }
}

/// An account's connection Secret. The Database owns it.
#[must_use]
pub fn secret(database: &Database, cluster: &ClusterName, account: Account, creds: &Credentials) -> Object {
    render(database, cluster, (&account.secret(cluster.as_str()), names::APPLICATION), creds)
}

/// The password in a published URI.
pub(super) fn password_in(uri: &str) -> Option<String> {
    let (_, encoded) = uri.split_once("://")?.1.split_once('@')?.0.split_once(':')?;
    percent_encoding::percent_decode_str(encoded).decode_utf8().ok().map(Into::into)
}

/// The connection Secret `name`, whose URIs open `default_database`.
pub(super) fn render(
    database: &Database,
    cluster: &ClusterName,
    (name, default_database): (&str, &str),
    creds: &Credentials,
) -> Object {
    let namespace = database.metadata.namespace.as_deref().unwrap_or_default();
    let content = secret_data(namespace, cluster, database.spec.engine, (creds, default_database), super::proxy::host(database));
    let kind = format!("servicebinding.io/{}", content["type"]);
    let body = json!({
        "apiVersion": "v1", "kind": "Secret", "type": kind,
        "metadata": {
            "name": name, "namespace": database.metadata.namespace, "ownerReferences": [template::owner(database)],
            "labels": { names::MANAGED_BY: MANAGER, names::CLUSTER: cluster.as_str() },
            "annotations": { ROTATION_REQUEST: creds.asked, CLUSTER_PASSWORD_HASH: creds.began, OLD_UNTIL: creds.old_until.as_deref().unwrap_or_default(),
                INCARNATION: creds.life.to_string() },
        },
        // Use `data`: with `stringData`, a key that a later apply omits would stay in the Secret.
        "data": content.into_iter().map(|(key, value)| (key, ByteString(value.into_bytes()))).collect::<BTreeMap<_, _>>(),
    });
    Object { kind: Kind::Secret, name: name.to_owned(), body }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jdbc_password_is_encoded_only_for_drivers_that_decode_it() {
        assert_eq!([Engine::Mariadb, Engine::Mysql].map(|engine| jdbc_text(engine, "a+/=")), ["a+/=", "a%2B%2F%3D"]);
    }

    #[test]
    fn password_is_percent_encoded_in_uris() {
        let cluster = ClusterName::parse("shop").unwrap();
        let creds = Credentials { user: "app".to_owned(), password: "a/b@c:d?é-1".to_owned(), ..Credentials::default() };
        let content = secret_data("prod", &cluster, Engine::Postgres, (&creds, "app"), None);
        assert_eq!(content["uri"], "postgresql://app:a%2Fb%40c%3Ad%3F%C3%A9-1@shop-primary.prod.svc:5432/app");
        assert_eq!(content["password"], "a/b@c:d?é-1");
        assert_eq!(password_in(&content["uri"]), Some(creds.password));
        assert!(content["jdbc-uri"].ends_with("&password=a%2Fb%40c%3Ad%3F%C3%A9-1") && !content.contains_key(NEXT_PASSWORD));
    }
}
