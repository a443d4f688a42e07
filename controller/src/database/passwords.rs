//! Password rotation without downtime for user accounts, each of which has a Secret.
//!
//! ```text
//!   annotation ─► the Secret records the next password ─► the server sets it, and accepts the old one for a while
//!              ─► the Secret publishes the new password
//! ```
//!
//! A password is recorded before it is sent to the server, so an interrupted rotation resumes. After a Secret is recreated or the
//! data is restored, the server may not know the Secret's password. The controller then records the current password as the next
//! one, so that it is sent to the server again.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::connection::{self, Account, Credentials, ROTATION_REQUEST, fingerprint, secret};
use super::kind::{Database, Engine, NewPasswords};
use super::observed::ObservedState;
use super::plan::{Step, running_primary};
use crate::names::ClusterName;

/// The longest time for which old passwords stay valid.
const MAX_GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(24 * 366);
/// The request value that expires old passwords immediately.
const EXPIRE_NOW: &str = "now";
/// How long an old password stays valid by default.
pub(super) const DEFAULT_GRACE_S: u64 = 24 * 3600;

/// Why an account that `status.accounts` lists has no Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissingSecret {
    /// The database was created without the account.
    NoAccount,
    /// The account exists, and its Secret was deleted.
    Deleted,
}

pub(super) fn steps(database: &Database, cluster: &ClusterName, observed: &ObservedState) -> Vec<Step> {
    let managed = Account::ALL.into_iter().filter(|account| !observed.untold.contains(account));
    managed.filter_map(|account| account_step(database, cluster, observed, account)).collect()
}

fn account_step(database: &Database, cluster: &ClusterName, observed: &ObservedState, account: Account) -> Option<Step> {
    let request = rotation_request(database);
    let publish = |creds: &Credentials| Some(Step::Publish(secret(database, cluster, account, creds)));
    let cluster_password = observed.password.as_ref().filter(|_| account == Account::Application);
    let (creds, generated) = (observed.told.get(&account), observed.fresh[account as usize].clone());
    let incarnation = observed.view.as_ref().map_or(0, |view| view.life);
    let cluster_password_hash = observed.password.as_deref().map(fingerprint).unwrap_or_default();
    let recorded = database.status.as_ref().and_then(|status| status.accounts.get(account.user()));
    let pod = observed.view.as_ref().and_then(running_primary).map(str::to_owned);
    if let Some(edited) = creds.filter(|creds| creds.is_edited()) {
        return Some(Step::Renew { pod: pod?, account, told: edited.clone(), keep_s: 0 });
    }
    if creds.is_none()
        && recorded.is_some_and(|entry| MissingSecret::from_status(entry) == MissingSecret::Deleted)
        && !in_cluster_secret(account)
    {
        // The deleted Secret had the only copy of the password, so generate a new one.
        let (user, next) = (account.user().to_owned(), Some(generated.clone()));
        return publish(&Credentials {
            user,
            password: generated,
            next,
            asked: request.to_owned(),
            began: cluster_password_hash,
            life: incarnation,
            ..Credentials::default()
        });
    }
    if let Some(password) = cluster_password.filter(|password| creds.is_none_or(|creds| !creds.is_based_on(password))) {
        let (user, password, cluster_password_hash) = (account.user().to_owned(), password.clone(), fingerprint(password));
        // With PostgreSQL, rotations alternate the application's user name between `app` and `app_2`. Only the server knows which
        // name is active. So set the password again, because the agent replies with the active name. A password that a user
        // has written into the cluster's Secret must be set on any engine.
        let next = (database.spec.engine == Engine::Postgres || creds.is_some()).then(|| password.clone());
        return publish(&Credentials {
            user,
            password,
            next,
            asked: request.to_owned(),
            began: cluster_password_hash,
            life: incarnation,
            ..Credentials::default()
        });
    }
    if creds.is_none() && starts_empty(database, observed) && account != Account::Application {
        // Publish the Secret now: the first server creates the account from it, and applications may be waiting for it.
        // With backups, the first pod may restore them instead. The password is then still to be set.
        let (user, next) = (account.user().to_owned(), database.backup_config().map(|_| generated.clone()));
        return publish(&Credentials { user, password: generated, next, asked: request.to_owned(), ..Credentials::default() });
    }
    let Some(creds) = creds else {
        if account == Account::Application || recorded.is_some() {
            return None;
        }
        // In a clone, expire the source database's passwords immediately.
        let keep_s = if database.spec.from.is_some() { 0 } else { DEFAULT_GRACE_S };
        let creds = Credentials {
            next: Some(generated),
            asked: request.to_owned(),
            began: cluster_password_hash,
            life: incarnation,
            ..Credentials::default()
        };
        return Some(Step::Renew { pod: pod?, account, told: creds, keep_s });
    };
    // A new request supersedes a pending one, because it may expire the old password immediately.
    if !request.is_empty() && creds.asked != request && parse_grace_period(request).is_ok() {
        let next = creds.next.clone().filter(|next| *next != creds.password);
        return publish(&Credentials {
            next: next.or(Some(generated)),
            asked: request.to_owned(),
            life: incarnation,
            ..creds.clone()
        });
    }
    if observed.view.is_some() && creds.life != incarnation {
        return publish(&Credentials {
            next: creds.next.clone().or_else(|| Some(creds.password.clone())),
            life: incarnation,
            ..creds.clone()
        });
    }
    if observed.proxy.published.contains(&account) != super::proxy::host(database).is_some() {
        return publish(creds);
    }
    let next = creds.next.as_ref()?;
    let requested_s = parse_grace_period(&creds.asked).unwrap_or(DEFAULT_GRACE_S);
    // The same password is set again after a restore, which may have revived one that was expired because it had leaked.
    let keep_s = if *next == creds.password { requested_s.min(DEFAULT_GRACE_S) } else { requested_s };
    Some(Step::Renew { pod: pod?, account, told: Credentials { began: cluster_password_hash, ..creds.clone() }, keep_s })
}

/// Whether the database has no data yet and will start empty.
pub(super) fn starts_empty(database: &Database, observed: &ObservedState) -> bool {
    observed.set.is_none() && observed.claims.is_empty() && database.spec.from.is_none()
}

pub(super) fn rotation_request(database: &Database) -> &str {
    database.metadata.annotations.as_ref().and_then(|all| all.get(ROTATION_REQUEST)).map_or("", String::as_str)
}

/// Parses how many seconds old passwords stay valid: `24h`, `now`. A suffix after `/` only makes the request distinct.
pub(super) fn parse_grace_period(request: &str) -> Result<u64, String> {
    let text = request.split('/').next().unwrap_or_default().trim();
    if text == EXPIRE_NOW {
        return Ok(0);
    }
    let time = regent_sys::duration::parse(text).filter(|time| *time <= MAX_GRACE_PERIOD.unsigned_abs());
    let seconds = time.map(|time| time.as_secs()).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| {
        format!("refused: '{text}' is not a valid duration: specify how long the old passwords stay valid, such as 24h, or now")
    })
}

/// The status of the last rotation request.
pub(super) fn rotation_status(database: &Database, observed: &ObservedState, now: Timestamp) -> Option<NewPasswords> {
    let request = rotation_request(database);
    if request.is_empty() {
        return None;
    }
    let message = match parse_grace_period(request) {
        Err(refused) => refused,
        Ok(_) if observed.told.values().any(|creds| creds.next.is_some() || creds.asked != request) => {
            "password rotation is in progress".to_owned()
        }
        Ok(_) => {
            let expiries = observed.told.values().filter_map(|creds| creds.old_until.as_deref()?.parse::<Timestamp>().ok());
            match expiries.max() {
                Some(end) if end <= now => format!("the Secrets have new passwords; the old ones were valid until {end}"),
                Some(end) => format!("the Secrets have new passwords; the old ones are valid until {end}"),
                None => "only the passwords in the Secrets are valid".to_owned(),
            }
        }
    };
    Some(NewPasswords { asked: request.to_owned(), says: message })
}

/// `status.accounts`: each account and its Secret.
pub(super) fn accounts(database: &Database, cluster: &str, observed: &ObservedState) -> BTreeMap<String, String> {
    let recorded = database.status.as_ref().map(|status| status.accounts.clone()).unwrap_or_default();
    let entry_of = |account: Account| {
        let user = account.user().to_owned();
        let text = match observed.told.contains_key(&account) {
            true => Some(format!("Secret {}", account.secret(cluster))),
            false => recorded.get(&user).map(|entry| MissingSecret::from_status(entry).message().to_owned()),
        };
        text.map(|text| (user, text))
    };
    Account::ALL.into_iter().filter_map(entry_of).collect()
}

/// Whether the account's password is also stored in the cluster's Secret, which outlives the `Database`. MySQL and MariaDB agents
/// log in with that password.
pub(super) fn in_cluster_secret(account: Account) -> bool {
    account == Account::Application
}

impl MissingSecret {
    fn from_status(entry: &str) -> Self {
        if entry == Self::NoAccount.message() { Self::NoAccount } else { Self::Deleted }
    }

    /// The entry in `status.accounts`.
    pub(super) fn message(self) -> &'static str {
        match self {
            // Do not reword: this text is stored in the status, and released controllers compare the whole string.
            Self::NoAccount => "there is no such account in the data",
            Self::Deleted => "its Secret is being recreated",
        }
    }
}

impl Credentials {
    /// Whether a user has changed the Secret's key `password`.
    pub(super) fn is_edited(&self) -> bool {
        !self.user.is_empty() && self.password.is_empty() && self.next.is_some()
    }

    /// Whether these credentials derive from `password`, the one in the cluster's Secret. False after that Secret is regenerated.
    fn is_based_on(&self, password: &str) -> bool {
        if self.began.is_empty() { self.password == password } else { self.began == fingerprint(password) }
    }

    /// The credentials after the server has set the next password. `is_shared` is true if the new password is also stored in the
    /// cluster's Secret.
    #[must_use]
    pub(super) fn rotated(&self, user: &str, old_until: Option<i64>, is_shared: bool) -> Self {
        let password = self.next.clone().unwrap_or_default();
        let old_until = old_until.and_then(|until| Timestamp::from_second(until).ok()).map(|until| until.to_string());
        let based_on = if is_shared { connection::fingerprint(&password) } else { self.began.clone() };
        Self {
            user: user.to_owned(),
            password,
            next: None,
            asked: self.asked.clone(),
            old_until,
            began: based_on,
            life: self.life,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::kind::DatabaseStatus;
    use super::*;
    use crate::cluster::members::{Member, View};
    use crate::database::observed::ObservedStatefulSet;

    const NOON: &str = "2026-01-01T12:00:00Z";

    fn database(request: &str) -> Database {
        let mut database = Database::new("shop", serde_json::from_value(json!({ "engine": "postgres" })).unwrap());
        database.metadata.annotations = Some([(ROTATION_REQUEST.to_owned(), request.to_owned())].into());
        database
    }

    fn observed() -> ObservedState {
        let member = Member { id: 1, name: "shop-0".to_owned(), state: "running".to_owned(), ..Member::default() };
        let view = View {
            leader: Some(1),
            primary: Some(1),
            life: 0,
            kept_by: None,
            history: Vec::new(),
            serving: None,
            members: vec![member],
        };
        let creds = |user: &str| Credentials { user: user.to_owned(), password: "old".to_owned(), ..Credentials::default() };
        let creds = Account::ALL.map(|account| (account, creds(account.user())));
        ObservedState {
            set: Some(ObservedStatefulSet::default()),
            view: Some(view),
            password: Some("old".to_owned()),
            told: creds.into(),
            ..ObservedState::default()
        }
    }

    fn steps_of(database: &Database, observed: &ObservedState) -> Vec<Step> {
        steps(database, &ClusterName::parse("shop").unwrap(), observed)
    }

    #[test]
    fn new_password_is_recorded_before_it_is_sent_to_the_server() {
        let (idle, database, mut observed) = (database(""), database("24h/2"), observed());
        assert_eq!(steps_of(&idle, &observed), vec![]);
        let steps = steps_of(&database, &observed);
        assert!(matches!(&steps[..], [Step::Publish(_), Step::Publish(_), Step::Publish(_)]), "{steps:?}");
        let app = observed.told.get_mut(&Account::Application).unwrap();
        (app.next, app.asked) = (Some("new".to_owned()), "24h/2".to_owned());
        let steps = steps_of(&database, &observed);
        let Step::Renew { pod, keep_s, told: creds, .. } = &steps[0] else { panic!("{steps:?}") };
        assert_eq!((pod.as_str(), *keep_s), ("shop-0", 24 * 3600));
        let rotated = creds.rotated("app_2", Some(1_767_355_200), false);
        assert_eq!((rotated.user.as_str(), rotated.password.as_str(), &rotated.next), ("app_2", "new", &None));
        observed.told = [(Account::Application, rotated)].into();
        let later = steps_of(&database, &observed);
        assert!(
            later.iter().all(|step| matches!(step, Step::Renew { account, .. } if *account != Account::Application)),
            "{later:?}"
        );
        let message = rotation_status(&database, &observed, NOON.parse().unwrap()).unwrap().says;
        assert!(message.ends_with("valid until 2026-01-02T12:00:00Z"), "{message}");
    }

    #[test]
    fn regenerated_password_is_published_and_a_missing_account_is_not_retried() {
        let mut observed = observed();
        observed.password = Some("made anew".to_owned());
        observed.told.remove(&Account::Owner);
        let mut database = database("");
        let steps = steps_of(&database, &observed);
        assert!(
            matches!(&steps[..], [Step::Publish(_), Step::Renew { account: Account::Owner, keep_s: DEFAULT_GRACE_S, .. }]),
            "{steps:?}"
        );
        let accounts = [("app_owner".to_owned(), "Secret shop-owner".to_owned())].into();
        database.status = Some(DatabaseStatus { accounts, ..DatabaseStatus::default() });
        let steps = steps_of(&database, &observed);
        assert!(matches!(&steps[..], [Step::Publish(_), Step::Publish(_)]), "a deleted Secret is published again: {steps:?}");
        let accounts = [("app_owner".to_owned(), "there is no such account in the data".to_owned())].into();
        database.status = Some(DatabaseStatus { accounts, ..DatabaseStatus::default() });
        assert!(matches!(&steps_of(&database, &observed)[..], [Step::Publish(_)]));
        assert_eq!(super::accounts(&database, "shop", &observed)["app_read"], "Secret shop-read");
    }

    #[test]
    fn passwords_are_reapplied_after_a_restore_and_a_newer_request_wins() {
        let mut observed = observed();
        observed.view.as_mut().unwrap().life = 1;
        assert!(matches!(&steps_of(&database(""), &observed)[..], [Step::Publish(_), Step::Publish(_), Step::Publish(_)]));
        for creds in observed.told.values_mut() {
            (creds.life, creds.next) = (1, Some("old".to_owned()));
        }
        let steps = steps_of(&database(""), &observed);
        assert!(
            matches!(&steps[..], [Step::Renew { keep_s: DEFAULT_GRACE_S, .. }, Step::Renew { .. }, Step::Renew { .. }]),
            "{steps:?}"
        );
        observed.told.values_mut().for_each(|creds| creds.asked = "now".to_owned());
        let steps = steps_of(&database("now"), &observed);
        assert!(matches!(&steps[..], [Step::Renew { keep_s: 0, .. }, ..]), "{steps:?}");
        for creds in observed.told.values_mut() {
            (creds.asked, creds.next) = ("720h".to_owned(), Some("new".to_owned()));
        }
        assert!(matches!(&steps_of(&database("now"), &observed)[..], [Step::Publish(_), Step::Publish(_), Step::Publish(_)]));
    }

    #[test]
    fn old_password_validity_is_parsed_as_a_duration() {
        assert_eq!(
            (parse_grace_period("24h"), parse_grace_period("now/3"), parse_grace_period("1h 30m/x")),
            (Ok(86_400), Ok(0), Ok(5400))
        );
        for invalid in ["", "24", "-1h", "9999999h", "soon"] {
            assert!(parse_grace_period(invalid).is_err(), "{invalid}");
        }
    }
}
