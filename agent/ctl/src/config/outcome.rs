//! Prints configuration changes, and what became of them on each member.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::Reason;
use regent_core::configuration::{Change, Revision};
use regent_journal::export::time;
use serde::Deserialize;

use crate::failure::Failure;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Outcome {
    version: u64,
    dry_run: bool,
    changes: Vec<Change>,
    needs_restart: BTreeSet<String>,
    members: Vec<MemberOutcome>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberOutcome {
    name: String,
    state: String,
    error: Option<String>,
    pending_restart: Vec<String>,
    overridden: Vec<String>,
    /// The values that the server runs instead of the configured ones.
    adjusted: BTreeMap<String, String>,
}

fn diff(Change { key, old, new, .. }: &Change) -> String {
    if !key.starts_with("client_") {
        let [old, new] =
            [old, new].map(|value| value.as_deref().map_or("unset", |text| if text.is_empty() { "''" } else { text }));
        return format!("{key}: {old} -> {new}\n");
    }
    // The order of rules matters, so all new lines are shown.
    let [old, new] = [old, new].map(|text| text.iter().flat_map(|text| text.lines()).collect::<Vec<_>>());
    let removed = old.iter().filter(|line| !new.contains(line)).map(|line| format!("- {line}\n"));
    let kept = new.iter().map(|line| format!("{} {line}\n", if old.contains(line) { ' ' } else { '+' }));
    let is_remote = |line: &&str| line.trim_start().starts_with("host");
    let lacks_local =
        key == "client_rules" && new.iter().any(is_remote) && !new.iter().any(|line| line.trim_start().starts_with("local"));
    let warning = lacks_local.then(|| "warning: `regentctl sql` needs a rule such as `local all postgres md5`\n".to_owned());
    format!("{key}:\n{}", removed.chain(kept).chain(warning).collect::<String>())
}

pub(super) fn history<'a>(revisions: impl Iterator<Item = &'a Revision>) -> String {
    let entry = |Revision { version, at_ms, actor, changes, .. }: &Revision| {
        format!("version {version}, {}, by {actor}\n{}\n", time(*at_ms), changes.iter().map(diff).collect::<String>())
    };
    let text: String = revisions.map(entry).collect();
    if text.is_empty() {
        "the cluster configuration has never been changed".to_owned()
    } else {
        crate::terminal::clean_lines(&text)
    }
}

impl MemberOutcome {
    fn text(&self) -> String {
        let state = match self.state.as_str() {
            "down" => "down, and applies it when it returns".to_owned(),
            "applying" => "still applying it: see `regentctl parameters`".to_owned(),
            "failed" => format!("failed: {}", self.error.as_deref().unwrap_or_default()),
            _ if !self.overridden.is_empty() => {
                format!("ALTER SYSTEM or SET PERSIST overrides {}: reset it there", self.overridden.join(", "))
            }
            _ if !self.pending_restart.is_empty() => {
                format!("pending restart for {}: run `regentctl restart`", self.pending_restart.join(", "))
            }
            _ if self.adjusted.is_empty() => "applied".to_owned(),
            _ => String::new(),
        };
        let adjusted = self.adjusted.iter().map(|(name, value)| format!("adjusted {name} to {value}"));
        adjusted.chain(Some(state).filter(|state| !state.is_empty())).collect::<Vec<_>>().join("; ")
    }
}

impl Outcome {
    pub(super) fn text(&self) -> String {
        let changes: String = self.changes.iter().map(diff).collect();
        if changes.is_empty() {
            return if self.dry_run { "nothing would change" } else { "nothing changed" }.to_owned();
        }
        if self.dry_run {
            let restarts: String =
                self.needs_restart.iter().map(|name| format!("{name} takes effect only at a restart\n")).collect();
            return format!("would change:\n{changes}{restarts}");
        }
        let mut groups = BTreeMap::<String, Vec<&str>>::new();
        self.members.iter().for_each(|member| groups.entry(member.text()).or_default().push(&member.name));
        let members: String = groups.iter().map(|(text, names)| format!("{}: {text}\n", names.join(", "))).collect();
        format!("{changes}saved as version {}\n{members}", self.version)
    }

    pub(super) fn result(&self) -> Result<(), Failure> {
        match self.members.iter().find(|member| member.state == "failed") {
            Some(member) => Err(Failure::Refused(
                Reason::ConfigNotApplied.tag(format!("{} could not apply version {}", member.name, self.version)),
            )),
            None => Ok(()),
        }
    }
}
