//! `regentctl member`: lists members, explains how to add one, and removes them.

use std::time::Duration;

use regent_client::Method;
use regent_core::MemberId;
use regent_core::view::{ClusterView, MemberView};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{MemberCommand, Output};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::tables;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(client: &Client, command: &MemberCommand, output: Output) -> Result<(), Failure> {
    match command {
        MemberCommand::List => {
            let view = client.cluster().await?;
            crate::print_status(output, "members", &view.members, || tables::members(&view))
        }
        MemberCommand::AddHint => {
            let view = client.cluster().await?;
            crate::print(output, &json!({ "cluster": view.name, "engine": view.engine, "join": peers(&view) }), || {
                join_hint(&view)
            })
        }
        MemberCommand::Remove { member, dry_run, force, yes, wait } => {
            let request = Removal { member, dry_run: *dry_run, force: *force, yes: *yes, wait: *wait };
            request.run(client, output).await
        }
    }
}

fn peers(view: &ClusterView) -> Vec<String> {
    view.members.iter().map(|member| member.peer_address.clone()).filter(|address| !address.is_empty()).collect()
}

fn join_hint(view: &ClusterView) -> String {
    let engine = view.engine.map_or("postgres", |engine| engine.as_str());
    let join: Vec<String> = peers(view).iter().map(|address| format!("\"{address}\"")).collect();
    format!(
        "In the configuration file of the new member, besides `directory`, `listen`, `database`, `supervisor` and `tls`:\n\n\
         cluster: {}\nengine: {engine}\nmember: {{ name: NAME, peer: \"HOST:PORT\", api: \"HOST:PORT\", database: \"HOST:PORT\" }}\n\
         join: [{}]\n\n\
         It needs the CA of this cluster: tls: {{ ca: ca.pem, ca_key: ca.key }}, or a certificate for id {} made with `regent certs`.\n\
         Then start it: it joins, clones the data and becomes a voter. Watch it with `regentctl member list`.",
        view.name,
        join.join(", "),
        // The new member's ID. Older agents do not report `next_id`, so use at least the highest current ID plus one.
        view.members.iter().map(|member| member.id.0 + 1).max().unwrap_or_default().max(view.next_id.0),
    )
}

/// Finds a member by name or ID. If a lost member and its replacement have the same name, returns the replacement.
pub(crate) fn find<'a>(view: &'a ClusterView, text: &str) -> Result<&'a MemberView, Failure> {
    view.named(text).map_or_else(|| find_oldest(view, text), Ok)
}

/// Like [`find`], but a shared name means the lost member, because a removal must not hit its replacement.
fn find_oldest<'a>(view: &'a ClusterView, text: &str) -> Result<&'a MemberView, Failure> {
    let named = view.members.iter().find(|member| member.name == text || member.id.to_string() == text);
    let by_number = || text.parse().ok().and_then(|id| view.members.iter().find(|member| member.id == MemberId(id)));
    named.or_else(by_number).ok_or_else(|| {
        let names: Vec<_> = view.members.iter().map(|member| member.name.as_str()).collect();
        Failure::Refused(format!("there is no member '{text}': the members are {}", names.join(", ")))
    })
}

struct Removal<'a> {
    member: &'a str,
    dry_run: bool,
    force: bool,
    yes: bool,
    wait: Duration,
}

impl Removal<'_> {
    async fn run(&self, client: &Client, output: Output) -> Result<(), Failure> {
        let view = client.cluster().await?;
        let member = find_oldest(&view, self.member)?;
        let (id, name) = (member.id, member.name.clone());
        let path = format!("/members/{}?force={}&dry_run={}", id.0, self.force, self.dry_run);
        if self.dry_run {
            let plan = client.send_change(Method::DELETE, &path, &json!({})).await?;
            return crate::print(output, &plan, || plan["message"].as_str().unwrap_or("it would be removed").to_owned());
        }
        confirm(self.yes, &format!("Remove {name} ({id}) from {} permanently? Its server will stop.", view.name))?;
        let value = client.send_change(Method::DELETE, &path, &json!({})).await?;
        let deadline = Instant::now() + self.wait;
        let mut status = String::new();
        // Poll the others too: the connected member may be the removed one, which never learns of its removal.
        let others: Vec<&str> =
            view.members.iter().filter(|member| member.id != id).map(|member| member.api_address.as_str()).collect();
        let others = client.for_members(&others);
        while Instant::now() < deadline {
            for target in [client, &others] {
                // Members may be unreachable for a moment while the leadership moves.
                let Ok(view) = target.cluster().await else { continue };
                if !view.members.iter().any(|member| member.id == id) {
                    return crate::print(output, &value, || format!("{name} ({id}) is removed"));
                }
                status = view.status;
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Failure::OutcomeUnknown(format!(
            "{name} ({id}) was not removed within {:?}: {status}: see 'regentctl list'",
            self.wait
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_name_resolves_to_the_newest_member_but_to_the_oldest_for_removal() {
        let member = |id| MemberView { id: MemberId(id), name: "shop-0".to_owned(), ..MemberView::default() };
        let view = ClusterView { members: vec![member(1), member(4)], ..ClusterView::default() };
        let found = [find(&view, "shop-0"), find(&view, "m1"), find_oldest(&view, "shop-0")];
        assert_eq!(found.map(|member| member.unwrap().id.0), [4, 1, 1]);
    }
}
