//! The declared accounts, their passwords and their connection Secrets.

use k8s_openapi::api::core::v1::Secret;
use serde_json::json;

use super::spec::{PlatformSpec, SecretKey, UserSpec};
use super::status::State;
use super::{Platform, Progress};
use crate::cluster::secrets::new_password;
use crate::database::connection::{self, Credentials, fingerprint};
use crate::database::kind::{Database, Engine};
use crate::database::observe::{credentials, secret_value};
use crate::database::passwords::{DEFAULT_GRACE_S, parse_grace_period, rotation_request};
use crate::database::plan::name;
use crate::database::problem::Problem;
use crate::database::serving::writable_pod;
use crate::database::template::SPEC_HASH;
use crate::names;

pub(super) const EXPORTER: &str = "metrics_exporter";
/// The account with which the other site's agents inspect this site's primary, and create their replication accounts on it.
pub(super) const SITE_LOGIN: &str = "standby_cluster";

pub(super) struct Account {
    pub(super) spec: UserSpec,
    pub(super) secret: String,
    /// The database in the Secret's URIs.
    database: String,
}

/// An account with a password.
pub(super) struct Login {
    pub(super) account: Account,
    pub(super) published: Credentials,
    /// The password that the server should have.
    pub(super) password: String,
    /// Set if the password changes: for how many seconds the previous one stays valid.
    pub(super) keep_s: Option<u64>,
    /// Why the user's own password is unavailable. The account keeps its present one, so that a revocation still takes effect.
    problem: Option<Problem>,
    found: Option<Secret>,
}

impl Login {
    pub(super) fn has_secret(&self) -> bool {
        self.found.is_some()
    }
}

pub(super) fn of(database: &Database, spec: &PlatformSpec) -> Vec<Account> {
    let no_database = if database.spec.engine == Engine::Postgres { "postgres" } else { "" };
    let declared = spec.users.iter().map(|user| {
        let owned = spec.databases.iter().find(|each| each.owner.as_ref() == Some(&user.name)).map(|each| &each.name);
        let first = owned.or_else(|| Some(&user.grants.first()?.database)).map_or(no_database, String::as_str);
        Account { spec: user.clone(), secret: user_secret(name(database), &user.name), database: first.to_owned() }
    });
    let built_in = [
        (spec.administrator, "admin", "admin", "administrator", names::APPLICATION),
        (spec.metrics.is_some(), EXPORTER, "exporter", "monitor", no_database),
        (spec.site.is_some(), SITE_LOGIN, "site-login", "administrator", no_database),
    ];
    let built_in = built_in.into_iter().filter(|(is_wanted, ..)| *is_wanted).map(|(_, user, suffix, privilege, first)| Account {
        spec: UserSpec { name: user.to_owned(), privileges: vec![privilege.to_owned()], ..UserSpec::default() },
        secret: format!("{}-{suffix}", name(database)),
        database: first.to_owned(),
    });
    built_in.chain(declared).collect()
}

/// No two users get the same name: `_` becomes `-`, `-` becomes `--`, and an unusual name becomes its hash.
fn user_secret(database: &str, user: &str) -> String {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    match user.split(['_', '-']).all(is_word) {
        true => format!("{database}-user-{}", user.replace('-', "--").replace('_', "-")),
        false => format!("{database}-user--{}", fingerprint(user)),
    }
}

/// The password that the server should have, and the grace period if it is a new one. `own` comes from the user's Secret.
fn desired_password(spec: &UserSpec, published: &Credentials, own: Option<String>) -> (String, Option<u64>) {
    let configured = spec.keep_old_password.as_deref().and_then(|text| parse_grace_period(text).ok()).unwrap_or(0);
    match (own, published.next.clone()) {
        (Some(own), _) if own != published.password => (own, Some(configured)),
        (Some(_), _) | (None, None) => (published.password.clone(), None),
        (None, Some(next)) if published.is_edited() => (next, Some(configured)),
        (None, Some(next)) if next == published.password => (next, Some(DEFAULT_GRACE_S)),
        (None, Some(next)) => (next, parse_grace_period(&published.asked).ok()),
    }
}

impl Progress {
    fn fail_user(&mut self, user: &str, problem: Problem) {
        for entry in self.status.users.iter_mut().filter(|entry| entry.name == user) {
            (entry.state, entry.message) = (State::Failed, problem.message.clone());
        }
        self.problems.push(problem.about(&format!("user {user}")));
    }

    fn name_secret(&mut self, user: &str, secret: &str) {
        self.status.users.iter_mut().filter(|entry| entry.name == user).for_each(|entry| secret.clone_into(&mut entry.secret));
    }

    pub(super) fn name_published_secrets(&mut self) {
        let published = self.published_logins().map(|login| (login.account.spec.name.clone(), login.account.secret.clone()));
        for (user, secret) in published.collect::<Vec<_>>() {
            self.name_secret(&user, &secret);
        }
    }

    pub(super) fn published_logins(&self) -> impl Iterator<Item = &Login> {
        self.logins.iter().filter(|login| login.has_secret())
    }

    pub(super) fn report_unavailable_passwords(&mut self) {
        let failed = self.logins.iter_mut().filter_map(|login| Some((login.account.spec.name.clone(), login.problem.take()?)));
        for (user, problem) in failed.collect::<Vec<_>>() {
            self.fail_user(&user, problem);
        }
    }
}

impl Platform<'_> {
    pub(super) async fn prepare_logins(&self, progress: &mut Progress) {
        for account in of(self.database, self.spec) {
            let user = account.spec.name.clone();
            match self.prepare_login(account, progress).await {
                Ok(login) => progress.logins.push(login),
                Err(problem) => progress.fail_user(&user, problem),
            }
        }
    }

    /// A generated password is stored in the Secret before the server gets it, so that an interrupted change resumes.
    async fn prepare_login(&self, account: Account, progress: &mut Progress) -> Result<Login, Problem> {
        let (user, request) = (&account.spec.name, rotation_request(self.database));
        let found = self.own_secret(&account.secret).await?;
        if found.is_none() {
            progress.name_secret(user, "");
        }
        let stored = found.as_ref().map(credentials);
        let (own, problem) = match (self.own_password(account.spec.password_secret.as_ref()).await, &stored) {
            (Err(problem), Some(stored)) if !stored.is_edited() => (Some(stored.password.clone()), Some(problem)),
            (own, _) => (own?, None),
        };
        let imported = progress.peer.as_ref().filter(|_| progress.has_imported || (found.is_none() && self.is_standby()));
        let mut published =
            imported.and_then(|peer| peer.credentials(user, request)).or_else(|| stored.clone()).unwrap_or_else(|| {
                let password = own.clone().unwrap_or_else(new_password);
                // Applications still use the password of a deleted Secret, also if it went with an earlier Database on these volumes.
                let is_resumed = self.observed.set.is_none() && !self.is_new() && self.database.spec.from.is_none();
                let was_deleted =
                    is_resumed || progress.status.users.iter().any(|entry| entry.name == *user && entry.state == State::Ready);
                let next = was_deleted.then(|| password.clone());
                Credentials { user: user.clone(), password, next, asked: request.to_owned(), ..Credentials::default() }
            });
        let rotates = own.is_none() && ![EXPORTER, SITE_LOGIN].contains(&user.as_str()) && published.next.is_none();
        if rotates && published.asked != request && parse_grace_period(request).is_ok() {
            (published.next, published.asked) = (Some(new_password()), request.to_owned());
        }
        let (password, keep_s) = desired_password(&account.spec, &published, own);
        let is_imported = imported.is_some();
        let mut login = Login { account, published, password, keep_s, problem, found };
        if !login.published.is_edited() && (is_imported || !self.awaits_server(&login)) {
            self.publish(&mut login).await?;
        }
        Ok(login)
    }

    /// A running server may refuse a new user, for example one that was made by hand, so its Secret waits for the answer. Pods and
    /// the other site need the passwords of Regent's own accounts earlier.
    fn awaits_server(&self, login: &Login) -> bool {
        let is_new = !login.has_secret() && login.published.next.is_none();
        let is_running = !self.is_standby() && self.observed.view.as_ref().and_then(writable_pod).is_some();
        is_new && is_running && ![EXPORTER, SITE_LOGIN].contains(&login.account.spec.name.as_str())
    }

    /// Ignores the byte order mark and line break that an editor adds to a file.
    async fn own_password(&self, source: Option<&SecretKey>) -> Result<Option<String>, Problem> {
        let Some(source) = source else { return Ok(None) };
        let key = source.key.as_deref().unwrap_or("password");
        let text = secret_value(&self.users_secret(&source.name, "passwordSecret").await?, key).unwrap_or_default();
        match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
            "" => Err(Problem::bad_secret(format!("the key {key} of Secret {} is missing, empty or not UTF-8", source.name))),
            password => Ok(Some(password.to_owned())),
        }
    }

    /// Writes the connection Secret if it differs.
    pub(super) async fn publish(&self, login: &mut Login) -> Result<(), Problem> {
        let Account { spec, secret, database } = &login.account;
        let mut object = connection::render(self.database, self.cluster, (secret, database), &login.published);
        let mut annotations = json!(spec.secret_annotations);
        json_patch::merge(&mut annotations, &object.body["metadata"]["annotations"]);
        annotations[SPEC_HASH] = json!(fingerprint(&annotations.to_string()));
        let found = json!(login.found);
        if found["data"] != object.body["data"] || found["metadata"]["annotations"][SPEC_HASH] != annotations[SPEC_HASH] {
            object.body["metadata"]["annotations"] = annotations;
            login.found = self.objects.apply(&object).await?.try_parse().ok();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn similar_users_get_distinct_valid_secret_names() {
        let users = ["my_app", "my-app", "my__app", "My_app", "_my_app", "o'brien", "é"];
        let secrets: BTreeSet<String> = users.iter().map(|user| user_secret("shop", user)).collect();
        assert!(secrets.len() == users.len() && secrets.iter().all(|name| names::is_dns_label(name)), "{secrets:?}");
        assert!(secrets.contains("shop-user-my-app"));
    }
}
