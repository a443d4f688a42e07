//! Keeps a promotion from setting the passwords of an outdated copy of the other site's Secret. The replicated ones stay valid.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::accounts::{EXPORTER, SITE_LOGIN};
use super::site::STANDBY;
use super::status::PlatformStatus;
use super::{Platform, Progress};
use crate::database::plan::{Plan, Step, synced_pods};
use crate::database::serving::writable_pod;

impl Progress {
    pub(super) fn is_outdated(&self, account: &str) -> bool {
        self.status.site.as_ref().is_some_and(|site| site.outdated_passwords.contains(account))
    }

    /// Drops the steps that would set an outdated password, and adds a warning.
    pub(super) fn keep_replicated_passwords(&self, plan: &mut Plan) {
        let Some(site) = self.status.site.as_ref().filter(|site| !site.outdated_passwords.is_empty()) else { return };
        plan.steps.retain(|step| match step {
            Step::Renew { account, told, .. } => !self.is_outdated(account.user()) || told.next.as_ref() != Some(&told.password),
            _ => true,
        });
        let remedy = match site.role == STANDBY {
            true => "copy the active site's Secret again",
            false => "write the current passwords into them, or annotate regent.dev/new-passwords=24h",
        };
        let accounts = site.outdated_passwords.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let warning = format!("the Secrets of {accounts} have outdated passwords: {remedy}");
        plan.status.says = if plan.status.says.is_empty() { warning } else { format!("{}; {warning}", plan.status.says) };
    }
}

impl Platform<'_> {
    /// Compares all passwords on a standby and just after its promotion, and later only the outdated ones.
    pub(super) async fn compare_passwords(&self, stored: &PlatformStatus, progress: &mut Progress) {
        let Some(before) = &stored.site else { return };
        let built_in = self.observed.told.iter().map(|(account, each)| (account.user(), each));
        let declared = progress.published_logins().map(|login| (login.account.spec.name.as_str(), &login.published));
        let is_doubtful = |name: &str| before.role == STANDBY || before.outdated_passwords.contains(name);
        let doubtful = built_in.chain(declared).filter(|(name, _)| is_doubtful(name) && ![EXPORTER, SITE_LOGIN].contains(name));
        let doubtful: Vec<_> = doubtful.collect();
        let users: Value = doubtful.iter().map(|(name, each)| json!({ "name": name, "password": each.password })).collect();
        let pod = self.observed.view.as_ref().and_then(|view| writable_pod(view).or_else(|| synced_pods(view).next()));
        let compared = match pod.filter(|_| !doubtful.is_empty()) {
            Some(pod) => self.send(pod, json!({ "users": users, "only_compare": true })).await.ok(),
            None => None,
        };
        let outdated: BTreeSet<String> = match compared {
            Some(outcomes) => outcomes.map(|outcomes| outcomes.outdated).unwrap_or_default(),
            None if progress.status.site.as_ref().is_some_and(|site| site.role == STANDBY) => return,
            // Until the server has answered, none of them may be set.
            None => doubtful.iter().map(|(name, _)| (*name).to_owned()).collect(),
        };
        progress.status.site.iter_mut().for_each(|site| site.outdated_passwords.clone_from(&outdated));
    }
}
