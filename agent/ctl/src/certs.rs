//! `regentctl certs`: certificate expiry and CA rotation.
//!
//! ```text
//!   ca.pem:  old ── begin ──► new, old ── all members present and trust the new one ──► new
//! ```
//!
//! Members may load the new files in any order, because old and new certificates trust each other until the last step.

use std::path::PathBuf;
use std::time::Duration;

use regent_certs::{CertsError, cas};
use regent_core::view::{ClusterView, MemberView};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{CertsCommand, Output, Rotation};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::secret::Secret;
use crate::tables;
use crate::terminal;

/// Between two looks at the members.
const LOOK: Duration = Duration::from_secs(1);
/// A member that has told nothing for so long is away, ms.
const SILENT_MS: u64 = 30_000;

/// One of the commands; the list without one.
pub(crate) async fn run(client: &Client, command: Option<&CertsCommand>, output: Output) -> Result<(), Failure> {
    match command {
        None | Some(CertsCommand::List) => {
            let view = client.cluster().await?;
            let certificates: serde_json::Map<_, _> =
                view.members.iter().map(|member| (member.name.clone(), json!(member.certificate))).collect();
            crate::print(output, &certificates, || tables::certificates(&view))
        }
        Some(CertsCommand::DatabaseCa) => crate::database_ca::print(client, output).await,
        Some(CertsCommand::Rotate(rotation)) => {
            Change { client, rotation, output, place: CaLocation::open(rotation)? }.run().await
        }
    }
}

/// Where the CA and its key are kept.
enum CaLocation {
    /// A directory that `regent certs` has made.
    Directory(PathBuf),
    /// The cluster's Secret, on its way.
    Secret(Box<Secret>),
}

/// What is to be done next.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// Nothing is under way: a new CA can be made.
    Begin,
    /// All have the new one: the old one may go.
    End,
    /// Some are not so far, in words.
    Wait(Vec<String>),
}

struct Change<'a> {
    client: &'a Client,
    rotation: &'a Rotation,
    output: Output,
    place: CaLocation,
}

/// What the members' own words say. `own`: the keys of the CAs that are kept, the newest first.
fn next(own: &[String], view: &ClusterView, without: &[String]) -> Next {
    let counts = |member: &&MemberView| !without.iter().any(|name| *name == member.name || *name == member.id.to_string());
    let lacks: Vec<String> = view.members.iter().filter(counts).filter_map(|member| lack(own, member)).collect();
    match (lacks.is_empty(), own.len()) {
        (false, _) => Next::Wait(lacks),
        (true, 1) => Next::Begin,
        (true, _) => Next::End,
    }
}

/// What this member lacks of the present step.
fn lack(own: &[String], member: &MemberView) -> Option<String> {
    let (name, newest) = (&member.name, own.first()?);
    let silent = member.age_ms.is_none_or(|age| age > SILENT_MS);
    let why = match &member.certificate {
        _ if silent => "is unreachable: start it, or pass --without and give it the new files before it starts".to_owned(),
        None => "has an agent that cannot load a new CA without a restart: upgrade it first".to_owned(),
        Some(has) if has.signed_by != *newest => format!("presents a certificate of CA {}, not of {newest}", has.signed_by),
        Some(has) if !has.believes.contains(newest) => format!("does not trust CA {newest}"),
        Some(has) if own.len() == 1 && has.believes.len() > 1 => {
            let old: Vec<&str> = has.believes.iter().filter(|key| *key != newest).map(String::as_str).collect();
            format!("still trusts the old CA {}", old.join(", "))
        }
        Some(_) => return None,
    };
    Some(format!("{name} {why}"))
}

fn failed(error: CertsError) -> Failure {
    Failure::Usage(error.to_string())
}

// === impl CaLocation ===

impl CaLocation {
    fn open(rotation: &Rotation) -> Result<Self, Failure> {
        match &rotation.dir {
            Some(dir) => Ok(Self::Directory(dir.clone())),
            None => Ok(Self::Secret(Box::new(Secret::read()?))),
        }
    }

    /// The keys of the CAs that are believed, the newest first.
    fn keys(&self) -> Result<Vec<String>, Failure> {
        let text = match self {
            Self::Directory(dir) => {
                let path = dir.join("ca.pem");
                std::fs::read_to_string(&path)
                    .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?
            }
            Self::Secret(secret) => secret.get("ca.crt")?,
        };
        let mut keys: Vec<String> = Vec::new();
        for ca in cas(&text).map_err(failed)? {
            if !keys.contains(&ca.key) {
                keys.push(ca.key);
            }
        }
        Ok(keys)
    }

    fn begin(&mut self) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => regent_certs::begin(dir).map_err(failed),
            Self::Secret(secret) => {
                let made = regent_certs::new_ca(&secret.get("ca.crt")?, &secret.get("ca.key")?).map_err(failed)?;
                secret.set("ca.crt", &made.ca);
                secret.set("ca.key", &made.key);
                secret.write()
            }
        }
    }

    /// Certificates that an interrupted call did not come to.
    fn renew(&self) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => regent_certs::renew(dir).map(drop).map_err(failed),
            Self::Secret(_) => Ok(()),
        }
    }

    fn end(&mut self) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => regent_certs::end(dir).map_err(failed),
            Self::Secret(secret) => {
                let new = regent_certs::drop_old(&secret.get("ca.crt")?).map_err(failed)?;
                secret.set("ca.crt", &new);
                secret.write()
            }
        }
    }

    /// How the members come to what was changed.
    fn way(&self, files: &str) -> String {
        match self {
            Self::Directory(dir) => {
                format!("copy {files} from {} to each member: agents load them within seconds", dir.display())
            }
            Self::Secret(_) => "the kubelets deliver it to the members within two minutes".to_owned(),
        }
    }
}

// === impl Change ===

impl Change<'_> {
    async fn run(mut self) -> Result<(), Failure> {
        let until = Instant::now() + self.rotation.wait.unwrap_or_default();
        // Whoever waits for the end of a change wants no second one.
        let mut ends = false;
        loop {
            let view = self.client.cluster().await?;
            let own = self.place.keys()?;
            match next(&own, &view, &self.rotation.without) {
                Next::Begin if ends => {
                    return self.say("done", &format!("all members trust only CA {}", own.join(", ")));
                }
                Next::Begin => {
                    if self.rotation.dry_run {
                        return self.say("begin", "would create a new CA, trusted alongside the old one");
                    }
                    confirm(
                        self.rotation.yes,
                        &format!("Replace the CA of {}? It takes two steps and causes no downtime.", view.name),
                    )?;
                    self.place.begin()?;
                    self.place.renew()?;
                    let way = self.place.way("ca.pem and its own m<ID>.pem and m<ID>.key");
                    self.say(
                        "begun",
                        &format!("a new CA is trusted alongside the old one; {way}, in any order; then run this command again"),
                    )?;
                }
                Next::End => {
                    if self.rotation.dry_run {
                        return self.say("end", "would drop the old CA: all members have the new one");
                    }
                    self.place.end()?;
                    ends = true;
                    let way = self.place.way("ca.pem");
                    self.say(
                        "ended",
                        &format!("the old CA is dropped; {way}; 'regentctl certs' shows which members still trust it"),
                    )?;
                }
                Next::Wait(lacks) => {
                    ends |= own.len() == 1;
                    if !self.rotation.dry_run && own.len() > 1 {
                        self.place.renew()?;
                    }
                    if self.rotation.dry_run || Instant::now() >= until {
                        let way = self.place.way("ca.pem and its own m<ID>.pem and m<ID>.key");
                        return Err(Failure::Refused(format!("not yet: {}; {way}", lacks.join("; "))));
                    }
                    sleep(LOOK).await;
                    continue;
                }
            }
            // A changed Secret counts once somebody has put it back.
            if self.rotation.wait.is_none() || matches!(self.place, CaLocation::Secret(_)) {
                return Ok(());
            }
        }
    }

    fn say(&self, step: &str, words: &str) -> Result<(), Failure> {
        if matches!(self.place, CaLocation::Secret(_)) {
            terminal::note(&format!("regentctl: {words}"));
            return Ok(());
        }
        crate::print(self.output, &json!({ "step": step, "message": words }), || words.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use regent_core::view::CertificateView;

    use super::*;

    fn view(members: &[(&str, &str, &[&str])]) -> ClusterView {
        let member = |(name, signed_by, believes): &(&str, &str, &[&str])| MemberView {
            name: (*name).to_owned(),
            age_ms: Some(10),
            certificate: Some(Box::new(CertificateView {
                ends: 0,
                signed_by: (*signed_by).to_owned(),
                believes: believes.iter().map(|key| (*key).to_owned()).collect(),
            })),
            ..MemberView::default()
        };
        ClusterView { members: members.iter().map(member).collect(), ..ClusterView::default() }
    }

    fn waits(next: &Next, words: &str) -> bool {
        matches!(next, Next::Wait(lacks) if lacks.len() == 1 && lacks[0].contains(words))
    }

    #[test]
    fn the_old_ca_goes_only_when_every_member_shows_and_believes_the_new_one() {
        let (old, both) = (["a".to_owned()], ["b".to_owned(), "a".to_owned()]);
        let all = |one: &str, believes: &[&str]| next(&both, &view(&[("m1", "b", &["b", "a"]), ("m2", one, believes)]), &[]);
        assert_eq!(next(&old, &view(&[("m1", "a", &["a"])]), &[]), Next::Begin);
        assert!(waits(&all("a", &["a"]), "m2 presents a certificate of CA a"));
        assert!(waits(&all("a", &["b", "a"]), "m2 presents"));
        assert!(waits(&all("b", &["a"]), "m2 does not trust"));
        assert_eq!(all("b", &["b", "a"]), Next::End);
    }

    #[test]
    fn no_second_change_begins_while_somebody_believes_the_old_ca() {
        let new = ["b".to_owned()];
        let members = view(&[("m1", "b", &["b"]), ("m2", "b", &["b", "a"])]);
        assert!(waits(&next(&new, &members, &[]), "m2 still trusts the old CA a"));
        assert_eq!(next(&new, &members, &["m2".to_owned()]), Next::Begin);
    }

    #[test]
    fn a_silent_member_and_an_older_agent_hold_a_change_up_unless_they_are_left_out() {
        let mut members = view(&[("m1", "a", &["a"]), ("m2", "a", &["a"])]);
        members.members[1].age_ms = None;
        assert!(waits(&next(&["a".to_owned()], &members, &[]), "m2 is unreachable"));
        members.members[1].age_ms = Some(5);
        members.members[1].certificate = None;
        assert!(waits(&next(&["a".to_owned()], &members, &[]), "upgrade it first"));
        assert_eq!(next(&["a".to_owned()], &members, &["m2".to_owned()]), Next::Begin);
    }
}
