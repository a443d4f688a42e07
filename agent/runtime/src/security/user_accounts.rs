//! Rotates the passwords of user accounts on the primary, and expires the old ones at the announced time.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use regent_api::{ActError, NewPassword};
use regent_core::replies::PasswordChanged;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Fault, Secret};
use regent_node::clock;
use regent_node::config::Config;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::shared::Shared;
use crate::tick;

/// Longest change, and longest look.
const SQL: Duration = Duration::from_secs(8);
/// Between two looks at who serves.
const LOOK: Duration = Duration::from_secs(5);
/// A primary asks its accounts so often which old passwords end: a restore or a person may have brought some.
const LATEST: u64 = 3600;

/// The way to the accounts.
#[derive(Default)]
pub(crate) struct UserAccounts {
    engine: OnceLock<Arc<dyn DatabaseEngine>>,
    changed: Notify,
    /// Where the settings have the passwords with which accounts begin, also after a restore.
    first: OnceLock<Vec<(String, PathBuf)>>,
}

/// Ends old passwords when their time has come, wherever the primary is by then.
pub(crate) fn keep(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, config: &Config) {
    let _first = shared.people.first.set(first_passwords(config));
    let _first = shared.people.engine.set(Arc::clone(engine));
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    tokio::spawn(async move {
        // When the next one ends; 0: that is to be found out.
        let (mut next, mut warned) = (0, false);
        loop {
            if timeout_at(tick::after(Instant::now(), LOOK), shared.people.changed.notified()).await.is_ok()
                || !shared.serving.load(Relaxed)
            {
                next = 0;
            }
            let now = now();
            if !shared.serving.load(Relaxed) || now < next {
                continue;
            }
            match engine.people().end_old_passwords(now, SQL).await {
                Ok(end) => (next, warned) = (end.unwrap_or(u64::MAX).min(now + LATEST), false),
                Err(error) => {
                    if !std::mem::replace(&mut warned, true) {
                        tracing::warn!(%error, "An expired password may still be valid; the agent keeps trying to revoke it");
                    }
                    sleep(LOOK).await;
                }
            }
        }
    });
}

fn now() -> u64 {
    clock::wall_ms() / 1000
}

fn first_passwords(config: &Config) -> Vec<(String, PathBuf)> {
    let Some(application) = config.database.as_ref().and_then(|database| database.application.as_ref()) else {
        return Vec::new();
    };
    let others = [&application.owner, &application.reader].into_iter().flatten();
    let others = others.filter_map(|other| Some((other.user.clone(), other.password_file.clone()?)));
    others.chain([(application.user.clone(), application.password_file.clone())]).collect()
}

/// Gives an account another password; only where the server serves.
pub(crate) async fn renew(shared: &Shared, wish: &NewPassword) -> Result<Value, ActError> {
    let Some(engine) = shared.people.engine.get().filter(|_| shared.serving.load(Relaxed)) else {
        return Err(ActError::Unavailable("this member is not the primary: send the request to the primary".to_owned()));
    };
    let now = now();
    let asked = regent_engine::NewPassword {
        account: wish.account.clone(),
        password: Secret::new(wish.password.reveal()),
        keep_until: (wish.keep_s > 0).then(|| now.saturating_add(wish.keep_s)),
        now,
    };
    asked.check().map_err(ActError::Invalid)?;
    match engine.people().renew_password(&asked, SQL).await {
        Ok(login) => {
            shared.people.changed.notify_one();
            tracing::info!(account = wish.account, user = login.user, "Changed the password of an account");
            let mut first = shared.people.first.get().into_iter().flatten();
            let account = login.user.strip_suffix("_2").unwrap_or(&login.user);
            let settings_file = first.find(|(user, _)| user == account).map(|(_, file)| file.into());
            let old_until = login.old_until.and_then(|until| until.try_into().ok());
            Ok(json!(PasswordChanged { user: Some(login.user), old_until, changed: Some(login.is_new), settings_file }))
        }
        Err(error) if error.fault == Fault::Missing => Err(ActError::Invalid(error.detail)),
        Err(error) if error.fault.is_refusal() => Err(ActError::Conflict(error.detail)),
        Err(error) => Err(ActError::Unknown(format!("{error}: repeat the same request"))),
    }
}
