//! `regentctl parameters`: desired and running values on each member.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::tables;

const CELL_MAX: usize = 48;

/// The reply to `GET /parameters`.
#[derive(Default, Deserialize)]
pub(crate) struct Report {
    /// By parameter, then by member.
    parameters: BTreeMap<String, BTreeMap<String, Parameter>>,
    pub(crate) drift: Vec<Drift>,
    /// `None` if they are unknown.
    pub(crate) applier_functions: Option<Vec<String>>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Parameter {
    desired: Option<String>,
    running: Option<String>,
    source: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Drift {
    pub(crate) kind: String,
    member: Option<String>,
    message: String,
}

impl Report {
    /// Whether the parameter is configured, and off on every server that reports it.
    pub(crate) fn is_off(&self, name: &str) -> bool {
        let entries = self.parameters.iter().filter(|(option, _)| regent_core::server_settings::variable_name(option) == name);
        let mut running = entries.flat_map(|(_, members)| members.values().filter_map(|each| each.running.as_deref())).peekable();
        running.peek().is_some() && running.all(|value| value == "OFF")
    }
}

impl Drift {
    pub(crate) fn text(&self) -> String {
        self.member.as_ref().map_or_else(|| self.message.clone(), |member| format!("{member}: {}", self.message))
    }
}

/// The JSON output has the whole value.
fn cell(value: Option<&str>) -> String {
    let text = value.unwrap_or("-");
    text.char_indices().nth(CELL_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

pub(crate) async fn run(client: &Client, output: Output) -> Result<(), Failure> {
    let reply: Value = client.to_database_member().await?.get("/parameters").await?;
    let report = Report::deserialize(&reply).map_err(|error| Failure::Refused(error.to_string()))?;
    let mut rows = Vec::new();
    for (name, by_member) in &report.parameters {
        let mut groups = BTreeMap::<&Parameter, Vec<&str>>::new();
        by_member.iter().for_each(|(member, parameter)| groups.entry(parameter).or_default().push(member));
        rows.extend(groups.iter().map(|(parameter, members)| {
            [
                name.clone(),
                cell(parameter.desired.as_deref()),
                cell(parameter.running.as_deref()),
                cell(parameter.source.as_deref()),
                members.join(", "),
            ]
        }));
    }
    let warnings: String = report.drift.iter().map(|drift| format!("warning: {}\n", drift.text())).collect();
    crate::print(output, &reply, || {
        format!("{}\n{warnings}", tables::plain(["PARAMETER", "DESIRED", "RUNNING", "SOURCE", "MEMBERS"], &rows).trim_end())
    })
}
