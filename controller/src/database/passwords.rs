//! Password rotation without downtime for user accounts, each of which has a Secret.
//!
//! ```text
//!   annotation ─► a new password in the Secret, beside the present one ─► the server takes it, and keeps the old one for a while
//!              ─► the Secret says the new one
//! ```
//!
//! A password is recorded before it is sent to the server, so an interrupted rotation resumes. If a Secret's next password equals
//! its current one, the server may not know it: the Secret was recreated, or the data was restored.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::connection::{self, ASKED, Account, Told, print, secret};
use super::kind::{Database, Engine, NewPasswords};
use super::observed::ObservedState;
use super::plan::{Step, server};
use crate::names::ClusterName;

/// Longest time for which old passwords stay good.
const LONGEST: SignedDuration = SignedDuration::from_hours(24 * 366);
/// Old passwords end at once.
const NOW: &str = "now";
/// How long the old one stays good where nobody said it, s.
const DAY: u64 = 24 * 3600;

/// Why an account that `status.accounts` lists has no Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissingSecret {
    /// The database was created without the account.
    NoAccount,
    /// The account exists, and its Secret was deleted.
    Deleted,
}

/// What is to be done for the accounts.
pub(super) fn steps(database: &Database, cluster: &ClusterName, seen: &ObservedState) -> Vec<Step> {
    let ours = Account::ALL.into_iter().filter(|account| !seen.untold.contains(account));
    ours.filter_map(|account| step(database, cluster, seen, account)).collect()
}

fn step(database: &Database, cluster: &ClusterName, seen: &ObservedState, account: Account) -> Option<Step> {
    let asked = wish(database);
    let publish = |told: &Told| Some(Step::Publish(secret(database, cluster, account, told)));
    let given = seen.password.as_ref().filter(|_| account == Account::Application);
    let (told, fresh) = (seen.told.get(&account), seen.fresh[account as usize].clone());
    let life = seen.view.as_ref().map_or(0, |view| view.life);
    let began = seen.password.as_deref().map(print).unwrap_or_default();
    let known = database.status.as_ref().and_then(|status| status.accounts.get(account.user()));
    if told.is_none()
        && known.is_some_and(|entry| MissingSecret::from_status(entry) == MissingSecret::Deleted)
        && !is_shared(account)
    {
        // Somebody has deleted it, and nobody else knows which password is good.
        let (user, next) = (account.user().to_owned(), Some(fresh.clone()));
        return publish(&Told { user, password: fresh, next, asked: asked.to_owned(), began, life, ..Told::default() });
    }
    if let Some(password) = given.filter(|password| told.is_none_or(|told| !told.is_of(password))) {
        let (user, password, began) = (account.user().to_owned(), password.clone(), print(password));
        // Under which of its two names the application logs in, knows the server.
        let next = (database.spec.engine == Engine::Postgres).then(|| password.clone());
        return publish(&Told { user, password, next, asked: asked.to_owned(), began, life, ..Told::default() });
    }
    if told.is_none() && is_new(database, seen) && account != Account::Application {
        // The first server makes the account, and applications may wait for the Secret.
        let user = account.user().to_owned();
        return publish(&Told { user, password: fresh, asked: asked.to_owned(), ..Told::default() });
    }
    let pod = seen.view.as_ref().and_then(server).map(str::to_owned);
    let Some(told) = told else {
        if account == Account::Application || known.is_some() {
            return None;
        }
        // Whoever knows the passwords of the database that this one began with must not get in here.
        let keep_s = if database.spec.from.is_some() { 0 } else { DAY };
        let told = Told { next: Some(fresh), asked: asked.to_owned(), began, life, ..Told::default() };
        return Some(Step::Renew { pod: pod?, account, told, keep_s });
    };
    // Also while an earlier wish is not fulfilled: this one may say that the old password ends at once.
    if !asked.is_empty() && told.asked != asked && keep(asked).is_ok() {
        let next = told.next.clone().filter(|next| *next != told.password);
        return publish(&Told { next: next.or(Some(fresh)), asked: asked.to_owned(), life, ..told.clone() });
    }
    if seen.view.is_some() && told.life != life {
        return publish(&Told { next: told.next.clone().or_else(|| Some(told.password.clone())), life, ..told.clone() });
    }
    if seen.proxy.published.contains(&account) != super::proxy::host(database).is_some() {
        return publish(told);
    }
    let next = told.next.as_ref()?;
    let keep_s = if *next == told.password { DAY } else { keep(&told.asked).unwrap_or(DAY) };
    Some(Step::Renew { pod: pod?, account, told: Told { began, ..told.clone() }, keep_s })
}

/// Whether it has no data yet, and will begin with none.
pub(super) fn is_new(database: &Database, seen: &ObservedState) -> bool {
    seen.set.is_none() && seen.claims.is_empty() && database.spec.from.is_none()
}

fn wish(database: &Database) -> &str {
    database.metadata.annotations.as_ref().and_then(|all| all.get(ASKED)).map_or("", String::as_str)
}

/// How long old passwords stay good, s: `24h`, `now`; what stands behind a `/` only makes it another wish.
fn keep(asked: &str) -> Result<u64, String> {
    let text = asked.split('/').next().unwrap_or_default().trim();
    if text == NOW {
        return Ok(0);
    }
    let time = regent_sys::duration::parse(text).filter(|time| *time <= LONGEST.unsigned_abs());
    let seconds = time.map(|time| time.as_secs()).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| {
        format!("refused: '{text}' is not a valid duration: specify how long the old passwords stay valid, such as 24h, or now")
    })
}

/// What has become of the last wish.
pub(super) fn said(database: &Database, seen: &ObservedState, now: Timestamp) -> Option<NewPasswords> {
    let asked = wish(database);
    if asked.is_empty() {
        return None;
    }
    let says = match keep(asked) {
        Err(refused) => refused,
        Ok(_) if seen.told.values().any(|told| told.next.is_some() || told.asked != asked) => {
            "password rotation is in progress".to_owned()
        }
        Ok(_) => {
            let ends = seen.told.values().filter_map(|told| told.old_until.as_deref()?.parse::<Timestamp>().ok());
            match ends.max() {
                Some(end) if end <= now => format!("the Secrets have new passwords; the old ones were valid until {end}"),
                Some(end) => format!("the Secrets have new passwords; the old ones are valid until {end}"),
                None => "only the passwords in the Secrets are valid".to_owned(),
            }
        }
    };
    Some(NewPasswords { asked: asked.to_owned(), says })
}

/// Each account, and where its password is.
pub(super) fn accounts(database: &Database, cluster: &str, seen: &ObservedState) -> BTreeMap<String, String> {
    let known = database.status.as_ref().map(|status| status.accounts.clone()).unwrap_or_default();
    let of = |account: Account| {
        let user = account.user().to_owned();
        let words = match seen.told.contains_key(&account) {
            true => Some(format!("Secret {}", account.secret(cluster))),
            false => known.get(&user).map(|entry| MissingSecret::from_status(entry).message().to_owned()),
        };
        words.map(|words| (user, words))
    };
    Account::ALL.into_iter().filter_map(of).collect()
}

/// Whether the cluster's own Secret has its password, too: the agents of MySQL's family log in with it, and it outlives the `Database`.
pub(super) fn is_shared(account: Account) -> bool {
    account == Account::Application
}

// === impl MissingSecret ===

impl MissingSecret {
    fn from_status(entry: &str) -> Self {
        if entry == Self::NoAccount.message() { Self::NoAccount } else { Self::Deleted }
    }

    /// The entry in `status.accounts`.
    pub(super) fn message(self) -> &'static str {
        match self {
            // A stored format: released controllers compare the whole string.
            Self::NoAccount => "there is no such account in the data",
            Self::Deleted => "its Secret is being recreated",
        }
    }
}

// === impl Told ===

impl Told {
    /// Whether it was made of this password of the cluster's own Secret, which is another one once that was made anew.
    fn is_of(&self, password: &str) -> bool {
        if self.began.is_empty() { self.password == password } else { self.began == print(password) }
    }

    /// As it is once the server has taken the next password. `application`: the cluster's own Secret has it, too.
    #[must_use]
    pub(super) fn changed(&self, user: &str, old_until: Option<i64>, is_shared: bool) -> Self {
        let password = self.next.clone().unwrap_or_default();
        let old_until = old_until.and_then(|until| Timestamp::from_second(until).ok()).map(|until| until.to_string());
        let began = if is_shared { connection::print(&password) } else { self.began.clone() };
        Self { user: user.to_owned(), password, next: None, asked: self.asked.clone(), old_until, began, life: self.life }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::kind::DatabaseStatus;
    use super::*;
    use crate::cluster::members::{Member, View};
    use crate::database::observed::Set;

    const NOON: &str = "2026-01-01T12:00:00Z";

    fn database(wish: &str) -> Database {
        let mut database = Database::new("shop", serde_json::from_value(json!({ "engine": "postgres" })).unwrap());
        database.metadata.annotations = Some([(ASKED.to_owned(), wish.to_owned())].into());
        database
    }

    fn seen() -> ObservedState {
        let member = Member { id: 0, name: "shop-0".to_owned(), state: "running".to_owned(), ..Member::default() };
        let view = View {
            leader: Some(0),
            primary: Some(0),
            life: 0,
            kept_by: None,
            history: Vec::new(),
            serving: None,
            members: vec![member],
        };
        let told = |user: &str| Told { user: user.to_owned(), password: "old".to_owned(), ..Told::default() };
        let told = Account::ALL.map(|account| (account, told(account.user())));
        ObservedState {
            set: Some(Set::default()),
            view: Some(view),
            password: Some("old".to_owned()),
            told: told.into(),
            ..ObservedState::default()
        }
    }

    fn steps_of(database: &Database, seen: &ObservedState) -> Vec<Step> {
        steps(database, &ClusterName::parse("shop").unwrap(), seen)
    }

    #[test]
    fn a_new_password_is_written_down_before_the_server_hears_of_it() {
        let (calm, database, mut seen) = (database(""), database("24h/2"), seen());
        assert_eq!(steps_of(&calm, &seen), vec![]);
        let steps = steps_of(&database, &seen);
        assert!(matches!(&steps[..], [Step::Publish(_), Step::Publish(_), Step::Publish(_)]), "{steps:?}");
        let app = seen.told.get_mut(&Account::Application).unwrap();
        (app.next, app.asked) = (Some("new".to_owned()), "24h/2".to_owned());
        let steps = steps_of(&database, &seen);
        let Step::Renew { pod, keep_s, told, .. } = &steps[0] else { panic!("{steps:?}") };
        assert_eq!((pod.as_str(), *keep_s), ("shop-0", 24 * 3600));
        let changed = told.changed("app_2", Some(1_767_355_200), false);
        assert_eq!((changed.user.as_str(), changed.password.as_str(), &changed.next), ("app_2", "new", &None));
        seen.told = [(Account::Application, changed)].into();
        let later = steps_of(&database, &seen);
        assert!(
            later.iter().all(|step| matches!(step, Step::Renew { account, .. } if *account != Account::Application)),
            "{later:?}"
        );
        let said = said(&database, &seen, NOON.parse().unwrap()).unwrap().says;
        assert!(said.ends_with("valid until 2026-01-02T12:00:00Z"), "{said}");
    }

    #[test]
    fn a_secret_that_was_made_anew_counts_and_an_account_that_is_not_there_is_asked_for_once() {
        let mut seen = seen();
        seen.password = Some("made anew".to_owned());
        seen.told.remove(&Account::Owner);
        let mut database = database("");
        let steps = steps_of(&database, &seen);
        assert!(matches!(&steps[..], [Step::Publish(_), Step::Renew { account: Account::Owner, keep_s: DAY, .. }]), "{steps:?}");
        let accounts = [("app_owner".to_owned(), "Secret shop-owner".to_owned())].into();
        database.status = Some(DatabaseStatus { accounts, ..DatabaseStatus::default() });
        let steps = steps_of(&database, &seen);
        assert!(matches!(&steps[..], [Step::Publish(_), Step::Publish(_)]), "its Secret has gone: {steps:?}");
        let accounts = [("app_owner".to_owned(), "there is no such account in the data".to_owned())].into();
        database.status = Some(DatabaseStatus { accounts, ..DatabaseStatus::default() });
        assert!(matches!(&steps_of(&database, &seen)[..], [Step::Publish(_)]));
        assert_eq!(super::accounts(&database, "shop", &seen)["app_read"], "Secret shop-read");
    }

    #[test]
    fn a_server_that_was_restored_hears_what_the_secrets_say_and_a_later_wish_overtakes() {
        let mut seen = seen();
        seen.view.as_mut().unwrap().life = 1;
        assert!(matches!(&steps_of(&database(""), &seen)[..], [Step::Publish(_), Step::Publish(_), Step::Publish(_)]));
        for told in seen.told.values_mut() {
            (told.life, told.next) = (1, Some("old".to_owned()));
        }
        let steps = steps_of(&database(""), &seen);
        assert!(matches!(&steps[..], [Step::Renew { keep_s: DAY, .. }, Step::Renew { .. }, Step::Renew { .. }]), "{steps:?}");
        for told in seen.told.values_mut() {
            (told.asked, told.next) = ("720h".to_owned(), Some("new".to_owned()));
        }
        assert!(matches!(&steps_of(&database("now"), &seen)[..], [Step::Publish(_), Step::Publish(_), Step::Publish(_)]));
    }

    #[test]
    fn how_long_old_passwords_stay_good_is_said_as_a_time() {
        assert_eq!((keep("24h"), keep("now/3"), keep("1h 30m/x")), (Ok(86_400), Ok(0), Ok(5400)));
        for wrong in ["", "24", "-1h", "9999999h", "soon"] {
            assert!(keep(wrong).is_err(), "{wrong}");
        }
    }
}
