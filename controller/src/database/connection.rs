//! Connection Secrets for applications: each parameter, two addresses, and the keys that service bindings expect.
//!
//! They also record a password change from before it is sent to the server until it completes.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::kind::{Database, Engine};
use super::template::{self, MAKER};
use crate::cluster::objects::{Kind, Object};
use crate::names::{self, ClusterName};

/// What stays as it is in an address (RFC 3986, "unreserved").
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Key of a password that the server may not have yet.
pub const NEXT: &str = "next-password";
/// Key of the proxies' host name.
pub(super) const PROXY_HOST: &str = "proxy-host";
/// Annotation: the last wish for new passwords that this Secret has heard of.
pub const ASKED: &str = "regent.dev/new-passwords";
/// Annotation: until when the password before this one is good.
pub const OLD_UNTIL: &str = "regent.dev/old-password-until";
/// Annotation: which password of the cluster's own Secret it began with.
pub const BEGAN: &str = "regent.dev/began-with";

/// Annotation: to whose data it belongs. The number is another one when a backup has taken the place of the data.
pub const LIFE: &str = "regent.dev/life";

/// An account of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    /// Reads and writes rows.
    Application,
    /// Changes definitions, and owns them.
    Owner,
    /// Only reads.
    Reader,
}

/// What such a Secret says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// How applications log in.
    pub user: String,
    /// The password that is good.
    pub password: String,
    /// See [`NEXT`].
    pub next: Option<String>,
    /// See [`ASKED`].
    pub asked: String,
    /// See [`OLD_UNTIL`]; RFC 3339.
    pub old_until: Option<String>,
    /// See [`BEGAN`].
    pub began: String,
    /// See [`LIFE`].
    pub life: u64,
}

/// Its name.
#[must_use]
pub fn name(database: &str) -> String {
    Account::Application.secret(database)
}

/// A password's name for whoever knows it.
#[must_use]
pub fn print(password: &str) -> String {
    hex::encode(&digest(&SHA256, password.as_bytes()).as_ref()[..8])
}

// === impl Account ===

impl Account {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Application, Self::Owner, Self::Reader];

    /// Its Secret.
    #[must_use]
    pub fn secret(self, database: &str) -> String {
        let suffix = match self {
            Self::Application => "app",
            Self::Owner => "owner",
            Self::Reader => "read",
        };
        format!("{database}-{suffix}")
    }

    /// As requests name it; nothing is the application's.
    #[must_use]
    pub fn named(text: &str) -> Option<Self> {
        match text {
            "" | "application" => Some(Self::Application),
            "owner" => Some(Self::Owner),
            "reader" => Some(Self::Reader),
            _ => None,
        }
    }

    /// How the server knows it.
    #[must_use]
    pub fn user(self) -> &'static str {
        match self {
            Self::Application => names::APPLICATION,
            Self::Owner => "app_owner",
            Self::Reader => "app_read",
        }
    }
}

/// What applications are told, by its keys.
fn content(
    namespace: &str,
    cluster: &ClusterName,
    engine: Engine,
    told: &Told,
    proxy: Option<&str>,
) -> BTreeMap<&'static str, String> {
    let (host, port, app) = (format!("{}.{namespace}.svc", cluster.primary()), engine.port(), names::APPLICATION);
    let (scheme, driver) = match engine {
        Engine::Postgres => ("postgresql", "postgresql"),
        Engine::Mysql => ("mysql", "mysql"),
        Engine::Mariadb => ("mysql", "mariadb"),
    };
    let (user, safe) = (&told.user, utf8_percent_encode(&told.password, RESERVED));
    let uri = |host: &str| format!("{scheme}://{user}:{safe}@{host}:{port}/{app}");
    let jdbc_uri = |host: &str| format!("jdbc:{driver}://{host}:{port}/{app}?user={user}&password={safe}");
    let mut all = BTreeMap::from([
        ("type", scheme.to_owned()),
        ("provider", "regent".to_owned()),
        ("uri", uri(&host)),
        ("jdbc-uri", jdbc_uri(&host)),
        ("read-host", format!("{}.{namespace}.svc", cluster.replicas())),
        ("host", host),
        ("port", port.to_string()),
        ("user", user.clone()),
        ("username", user.clone()),
        ("password", told.password.clone()),
        ("database", app.to_owned()),
    ]);
    if let Some(host) = proxy {
        all.extend([(PROXY_HOST, host.to_owned()), ("proxy-uri", uri(host)), ("proxy-jdbc-uri", jdbc_uri(host))]);
    }
    all.extend(told.next.iter().map(|next| (NEXT, next.clone())));
    all
}

/// The object. It goes with the Database.
#[must_use]
pub fn secret(database: &Database, cluster: &ClusterName, account: Account, told: &Told) -> Object {
    let namespace = database.metadata.namespace.as_deref().unwrap_or_default();
    let content = content(namespace, cluster, database.spec.engine, told, super::proxy::host(database));
    let kind = format!("servicebinding.io/{}", content["type"]);
    let name = account.secret(cluster.as_str());
    let body = json!({
        "apiVersion": "v1", "kind": "Secret", "type": kind,
        "metadata": {
            "name": name, "namespace": database.metadata.namespace, "ownerReferences": [template::owner(database)],
            "labels": { names::MANAGED_BY: MAKER, names::CLUSTER: cluster.as_str() },
            "annotations": { ASKED: told.asked, BEGAN: told.began, OLD_UNTIL: told.old_until.as_deref().unwrap_or_default(),
                LIFE: told.life.to_string() },
        },
        // Not `stringData`: a key that is left out later would stay.
        "data": content.into_iter().map(|(key, value)| (key, ByteString(value.into_bytes()))).collect::<BTreeMap<_, _>>(),
    });
    Object { kind: Kind::Secret, name, body }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_of_any_characters_stays_one_in_an_address() {
        let cluster = ClusterName::parse("shop").unwrap();
        let told = Told { user: "app".to_owned(), password: "a/b@c:d?é-1".to_owned(), ..Told::default() };
        let content = content("prod", &cluster, Engine::Postgres, &told, None);
        assert_eq!(content["uri"], "postgresql://app:a%2Fb%40c%3Ad%3F%C3%A9-1@shop-primary.prod.svc:5432/app");
        assert_eq!(content["password"], "a/b@c:d?é-1");
        assert!(content["jdbc-uri"].ends_with("&password=a%2Fb%40c%3Ad%3F%C3%A9-1") && !content.contains_key(NEXT));
    }
}
