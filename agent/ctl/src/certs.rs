//! `regentctl certs`: certificate expiry and CA rotation.
//!
//! ```text
//!   ca.pem:  old ── begin ──► new, old ── all members present and trust the new one ──► new
//! ```
//!
//! Members may load the new files in any order, because old and new certificates trust each other until the last step.

use std::path::PathBuf;
use std::time::Duration;

use regent_certs::{CertsError, parse_cas};
use regent_core::status_keys::with_standard_keys;
use regent_core::view::{ClusterView, MemberView};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{CertsCommand, Output, RotateCa};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::secret::Secret;
use crate::tables;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A member whose last report is older than this is unreachable.
const REPORT_AGE_MAX_MS: u64 = 30_000;

pub(crate) async fn run(client: &Client, command: Option<&CertsCommand>, output: Output) -> Result<(), Failure> {
    match command {
        None | Some(CertsCommand::List) => {
            let view = client.cluster().await?;
            let mut certificates = serde_json::Map::new();
            for member in &view.members {
                let text = with_standard_keys("certificate", &json!(member.certificate).to_string());
                certificates.insert(member.name.clone(), serde_json::from_str(&text).unwrap_or_default());
            }
            crate::print(output, &certificates, || tables::certificates(&view))
        }
        Some(CertsCommand::DatabaseCa) => crate::database_ca::print(client, output).await,
        Some(CertsCommand::Rotate(rotation)) => {
            CaRotation { client, args: rotation, output, location: CaLocation::open(rotation)? }.run().await
        }
    }
}

/// Where the CA and its key are kept.
enum CaLocation {
    /// A directory created by `regent certs`.
    Directory(PathBuf),
    /// The cluster's Secret, read from stdin and written to stdout.
    Secret(Box<Secret>),
}

#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// No rotation is in progress, so a new CA can be created.
    AddNewCa,
    /// All members use the new CA, so the old one can be removed.
    RemoveOldCa,
    /// Some members are not ready, for these reasons.
    Wait(Vec<String>),
}

struct CaRotation<'a> {
    client: &'a Client,
    args: &'a RotateCa,
    output: Output,
    location: CaLocation,
}

/// Derives the next step from the members' reports. `ca_keys` identifies the stored CAs, newest first.
fn next_step(ca_keys: &[String], view: &ClusterView, excluded: &[String]) -> NextStep {
    let is_included = |member: &&MemberView| !excluded.iter().any(|name| *name == member.name || *name == member.id.to_string());
    let blockers: Vec<String> = view.members.iter().filter(is_included).filter_map(|member| blocker(ca_keys, member)).collect();
    match (blockers.is_empty(), ca_keys.len()) {
        (false, _) => NextStep::Wait(blockers),
        (true, 1) => NextStep::AddNewCa,
        (true, _) => NextStep::RemoveOldCa,
    }
}

/// Why `member` has not completed the current step.
fn blocker(ca_keys: &[String], member: &MemberView) -> Option<String> {
    let (name, newest) = (&member.name, ca_keys.first()?);
    let is_unreachable = member.age_ms.is_none_or(|age| age > REPORT_AGE_MAX_MS);
    let reason = match &member.certificate {
        _ if is_unreachable => {
            "is unreachable: start it, or pass --without and give it the new files before it starts".to_owned()
        }
        None => "has an agent that cannot load a new CA without a restart: upgrade it first".to_owned(),
        Some(cert) if cert.signed_by != *newest => format!("presents a certificate of CA {}, not of {newest}", cert.signed_by),
        Some(cert) if !cert.believes.contains(newest) => format!("does not trust CA {newest}"),
        Some(cert) if ca_keys.len() == 1 && cert.believes.len() > 1 => {
            let old: Vec<&str> = cert.believes.iter().filter(|key| *key != newest).map(String::as_str).collect();
            format!("still trusts the old CA {}", old.join(", "))
        }
        Some(_) => return None,
    };
    Some(format!("{name} {reason}"))
}

fn usage_error(error: CertsError) -> Failure {
    Failure::Usage(error.to_string())
}

impl CaLocation {
    fn open(args: &RotateCa) -> Result<Self, Failure> {
        match &args.dir {
            Some(dir) if dir.is_dir() && !dir.join("ca.key").exists() => {
                Err(Failure::Usage(format!("{} has no ca.key: if the key is lost, run `regent replace-ca`", dir.display())))
            }
            Some(dir) => Ok(Self::Directory(dir.clone())),
            None => Ok(Self::Secret(Box::new(Secret::from_stdin()?))),
        }
    }

    /// The key fingerprints of the trusted CAs, newest first.
    fn ca_fingerprints(&self) -> Result<Vec<String>, Failure> {
        let text = match self {
            Self::Directory(dir) => {
                let path = dir.join("ca.pem");
                regent_sys::fs::read_to_string(&path)
                    .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?
            }
            Self::Secret(secret) => secret.get("ca.crt")?,
        };
        let mut keys: Vec<String> = Vec::new();
        for ca in parse_cas(&text).map_err(usage_error)? {
            if !keys.contains(&ca.key) {
                keys.push(ca.key);
            }
        }
        Ok(keys)
    }

    fn add_new_ca(&mut self) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => regent_certs::begin_rotation(dir).map_err(usage_error),
            Self::Secret(secret) => {
                let created = regent_certs::new_ca(&secret.get("ca.crt")?, &secret.get("ca.key")?).map_err(usage_error)?;
                secret.set("ca.crt", &created.ca);
                secret.set("ca.key", &created.key);
                secret.write()
            }
        }
    }

    /// Reissues the certificates that the new CA has not signed yet, including any left by an interrupted run.
    fn reissue_certificates(&self) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => regent_certs::renew(dir).map(drop).map_err(usage_error),
            Self::Secret(_) => Ok(()),
        }
    }

    fn remove_old_ca(&mut self) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => regent_certs::finish_rotation(dir).map_err(usage_error),
            Self::Secret(secret) => {
                let new = regent_certs::drop_old(&secret.get("ca.crt")?).map_err(usage_error)?;
                secret.set("ca.crt", &new);
                secret.write()
            }
        }
    }

    /// Explains how the changed files reach the members.
    fn delivery_hint(&self, files: &str) -> String {
        match self {
            Self::Directory(dir) => {
                format!("copy {files} from {} to each member: agents load them within seconds", dir.display())
            }
            Self::Secret(_) => "the kubelets deliver it to the members within two minutes".to_owned(),
        }
    }
}

impl CaRotation<'_> {
    async fn run(mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + self.args.wait.unwrap_or_default();
        // Set once the old CA has been removed. When all members have dropped it too, `next_step` returns `AddNewCa` again. This
        // flag makes the loop end there instead of starting a second rotation.
        let mut is_finishing = false;
        loop {
            let view = self.client.cluster_after_election().await?;
            let ca_keys = self.location.ca_fingerprints()?;
            match next_step(&ca_keys, &view, &self.args.without) {
                NextStep::AddNewCa if is_finishing => {
                    return self.report("done", &format!("all members trust only CA {}", ca_keys.join(", ")));
                }
                NextStep::AddNewCa => {
                    if self.args.dry_run {
                        return self.report("begin", "would create a new CA, trusted alongside the old one");
                    }
                    confirm(
                        self.args.yes,
                        &format!("Replace the CA of {}? It takes two steps and causes no downtime.", view.name),
                    )?;
                    self.location.add_new_ca()?;
                    self.location.reissue_certificates()?;
                    let hint = self.location.delivery_hint("ca.pem and its own m<ID>.pem and m<ID>.key");
                    self.report(
                        "begun",
                        &format!("a new CA is trusted alongside the old one; {hint}, in any order; then run this command again"),
                    )?;
                }
                NextStep::RemoveOldCa => {
                    if self.args.dry_run {
                        return self.report("end", "would drop the old CA: all members have the new one");
                    }
                    self.location.remove_old_ca()?;
                    is_finishing = true;
                    let hint = self.location.delivery_hint("ca.pem");
                    self.report(
                        "ended",
                        &format!("the old CA is dropped; {hint}; 'regentctl certs' shows which members still trust it"),
                    )?;
                }
                NextStep::Wait(blockers) => {
                    is_finishing |= ca_keys.len() == 1;
                    if !self.args.dry_run && ca_keys.len() > 1 {
                        self.location.reissue_certificates()?;
                    }
                    if self.args.dry_run || Instant::now() >= deadline {
                        let hint = self.location.delivery_hint("ca.pem and its own m<ID>.pem and m<ID>.key");
                        return Err(Failure::Refused(format!("not yet: {}; {hint}", blockers.join("; "))));
                    }
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            }
            // Stop after one step for a Secret, which takes effect only after the user has applied it.
            if self.args.wait.is_none() || matches!(self.location, CaLocation::Secret(_)) {
                return Ok(());
            }
        }
    }

    fn report(&self, step: &str, message: &str) -> Result<(), Failure> {
        if matches!(self.location, CaLocation::Secret(_)) {
            terminal::note(&format!("regentctl: {message}"));
            return Ok(());
        }
        crate::print(self.output, &json!({ "step": step, "message": message }), || message.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use regent_core::view::CertificateView;

    use super::*;

    fn view(members: &[(&str, &str, &[&str])]) -> ClusterView {
        let member = |(name, signed_by, trusted): &(&str, &str, &[&str])| MemberView {
            name: (*name).to_owned(),
            age_ms: Some(10),
            certificate: Some(Box::new(CertificateView {
                ends: 0,
                signed_by: (*signed_by).to_owned(),
                believes: trusted.iter().map(|key| (*key).to_owned()).collect(),
            })),
            ..MemberView::default()
        };
        ClusterView { members: members.iter().map(member).collect(), ..ClusterView::default() }
    }

    fn waits_for(next: &NextStep, text: &str) -> bool {
        matches!(next, NextStep::Wait(blockers) if blockers.len() == 1 && blockers[0].contains(text))
    }

    #[test]
    fn old_ca_is_removed_only_when_all_members_present_and_trust_the_new_one() {
        let (old, both) = (["a".to_owned()], ["b".to_owned(), "a".to_owned()]);
        let step =
            |issuer: &str, trusted: &[&str]| next_step(&both, &view(&[("m1", "b", &["b", "a"]), ("m2", issuer, trusted)]), &[]);
        assert_eq!(next_step(&old, &view(&[("m1", "a", &["a"])]), &[]), NextStep::AddNewCa);
        assert!(waits_for(&step("a", &["a"]), "m2 presents a certificate of CA a"));
        assert!(waits_for(&step("a", &["b", "a"]), "m2 presents"));
        assert!(waits_for(&step("b", &["a"]), "m2 does not trust"));
        assert_eq!(step("b", &["b", "a"]), NextStep::RemoveOldCa);
    }

    #[test]
    fn no_rotation_starts_while_a_member_trusts_the_old_ca() {
        let new = ["b".to_owned()];
        let members = view(&[("m1", "b", &["b"]), ("m2", "b", &["b", "a"])]);
        assert!(waits_for(&next_step(&new, &members, &[]), "m2 still trusts the old CA a"));
        assert_eq!(next_step(&new, &members, &["m2".to_owned()]), NextStep::AddNewCa);
    }

    #[test]
    fn unreachable_or_older_agent_blocks_rotation_unless_excluded() {
        let mut members = view(&[("m1", "a", &["a"]), ("m2", "a", &["a"])]);
        members.members[1].age_ms = None;
        assert!(waits_for(&next_step(&["a".to_owned()], &members, &[]), "m2 is unreachable"));
        members.members[1].age_ms = Some(5);
        members.members[1].certificate = None;
        assert!(waits_for(&next_step(&["a".to_owned()], &members, &[]), "upgrade it first"));
        assert_eq!(next_step(&["a".to_owned()], &members, &["m2".to_owned()]), NextStep::AddNewCa);
    }
}
