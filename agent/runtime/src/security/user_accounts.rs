//! Changes user accounts on the primary, and expires their old passwords at the announced time.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use regent_api::{ActError, NewPassword};
use regent_core::declared::{Declaration, Outcomes};
use regent_core::replies::PasswordChanged;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Fault, Secret};
use regent_node::clock;
use regent_node::config::Config;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, timeout_at};

use crate::shared::Shared;
use crate::tick;

const SQL_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Entries that are not begun within this time wait for the next request.
const DECLARATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a primary rescans the accounts for expiring passwords. A restore or a user may have added some.
const RESCAN_INTERVAL_S: u64 = 3600;

#[derive(Default)]
pub(crate) struct UserAccounts {
    engine: OnceLock<Arc<dyn DatabaseEngine>>,
    changed: Notify,
    /// Held while a declaration is applied.
    declaring: Mutex<()>,
    /// The configured password file of each account. Accounts start with these passwords, also after a restore.
    password_files: OnceLock<Vec<(String, PathBuf)>>,
    configured: OnceLock<Vec<String>>,
}

impl UserAccounts {
    /// The superuser, and the application's accounts.
    pub(crate) fn configured(&self) -> &[String] {
        self.configured.get().map_or(&[], Vec::as_slice)
    }
}

/// Spawns the task that expires old passwords on whichever member is primary at that time.
pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, config: &Config) {
    let _once = shared.accounts.password_files.set(password_files(config));
    let _once = shared.accounts.configured.set(config.configured_accounts());
    let _once = shared.accounts.engine.set(Arc::clone(engine));
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    crate::task::spawn(async move {
        // `next_expiry` is 0 if it must be queried.
        let (mut next_expiry, mut warned) = (0, false);
        loop {
            if timeout_at(tick::nearest_after(Instant::now(), POLL_INTERVAL), shared.accounts.changed.notified()).await.is_ok()
                || !shared.serving.load(Relaxed)
            {
                next_expiry = 0;
            }
            let now = now();
            if !shared.serving.load(Relaxed) || !shared.may_poll_server() || now < next_expiry {
                continue;
            }
            match engine.user_accounts().end_old_passwords(now, SQL_TIMEOUT).await {
                Ok(expiry) => (next_expiry, warned) = (expiry.unwrap_or(u64::MAX).min(now + RESCAN_INTERVAL_S), false),
                Err(error) => {
                    if !std::mem::replace(&mut warned, true) {
                        tracing::warn!(%error, "An expired password may still be valid; the agent keeps trying to revoke it");
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    });
}

fn now() -> u64 {
    clock::wall_ms() / 1000
}

fn password_files(config: &Config) -> Vec<(String, PathBuf)> {
    let Some(application) = config.database.as_ref().and_then(|database| database.application.as_ref()) else {
        return Vec::new();
    };
    let others = [&application.owner, &application.reader].into_iter().flatten();
    let others = others.filter_map(|other| Some((other.user.clone(), other.password_file.clone()?)));
    others.chain([(application.user.clone(), application.password_file.clone())]).collect()
}

fn primary_engine(shared: &Shared) -> Result<&Arc<dyn DatabaseEngine>, ActError> {
    let engine = shared.accounts.engine.get().filter(|_| shared.serving.load(Relaxed));
    engine.ok_or_else(|| ActError::Unavailable("this member is not the primary: send the request to the primary".to_owned()))
}

/// Applies the users and databases of a `Database`.
pub(crate) async fn declare(shared: &Shared, declaration: Declaration) -> Result<Value, ActError> {
    if declaration.only_compare {
        return compare_passwords(shared, declaration).await;
    }
    let unsupported = || ActError::Conflict("this engine has no declared objects".to_owned());
    let objects = primary_engine(shared)?.declared_objects().ok_or_else(unsupported)?;
    let _one_at_a_time =
        shared.accounts.declaring.try_lock().map_err(|_| ActError::NotReady("an earlier request still runs".to_owned()))?;
    let outcomes = objects.apply(&declaration, now(), Instant::now() + DECLARATION_TIMEOUT).await;
    let outcomes = outcomes.map_err(|error| ActError::NotReady(error.to_string()))?;
    // Even a partly applied entry may have an old password to expire.
    if outcomes.users.values().any(|user| user.old_until > Some(now())) {
        shared.accounts.changed.notify_one();
    }
    Ok(json!(outcomes))
}

async fn compare_passwords(shared: &Shared, declaration: Declaration) -> Result<Value, ActError> {
    let engine = shared.accounts.engine.get().ok_or_else(|| ActError::Conflict("a witness has no accounts".to_owned()))?;
    let mut outcomes = Outcomes::default();
    for user in declaration.users {
        let differs = engine.user_accounts().has_other_password(&user.name, &Secret::new(user.password), SQL_TIMEOUT).await;
        outcomes.outdated.extend(differs.map_err(|error| ActError::NotReady(error.to_string()))?.then_some(user.name));
    }
    Ok(json!(outcomes))
}

/// Changes an account's password. Works only on the primary.
pub(crate) async fn rotate(shared: &Shared, request: &NewPassword) -> Result<Value, ActError> {
    let engine = primary_engine(shared)?;
    let now = now();
    let change = regent_engine::NewPassword {
        account: request.account.clone(),
        password: Secret::new(request.password.reveal()),
        keep_until: (request.keep_s > 0).then(|| now.saturating_add(request.keep_s)),
        now,
    };
    change.check().map_err(ActError::Invalid)?;
    match engine.user_accounts().renew_password(&change, SQL_TIMEOUT).await {
        Ok(login) => {
            shared.accounts.changed.notify_one();
            tracing::info!(account = request.account, user = login.user, "Changed the password of an account");
            let mut files = shared.accounts.password_files.get().into_iter().flatten();
            let account = login.user.strip_suffix("_2").unwrap_or(&login.user);
            let settings_file = files.find(|(user, _)| user == account).map(|(_, file)| file.into());
            let old_until = login.old_until.and_then(|until| until.try_into().ok());
            Ok(json!(PasswordChanged { user: Some(login.user), old_until, changed: Some(login.is_new), settings_file }))
        }
        Err(error) if error.fault == Fault::Missing => Err(ActError::Invalid(error.detail)),
        Err(error) if error.fault.is_refusal() => Err(ActError::Conflict(error.detail)),
        Err(error) => Err(ActError::Unknown(format!("{error}: repeat the same request"))),
    }
}
