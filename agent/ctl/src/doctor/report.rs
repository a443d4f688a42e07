//! The findings, as JSON and as text.

use serde::Serialize;

use super::facts::Missing;
use crate::tables;

/// From the best to the worst. A check that could not run may hide a failure, so it ranks above a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Skipped,
    Ok,
    Warning,
    Unknown,
    Failed,
}

#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) status: Status,
    pub(super) message: String,
    pub(super) remedy: Option<&'static str>,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    /// `None` if it concerns the whole cluster.
    pub(super) member: Option<String>,
    #[serde(flatten)]
    pub(super) verdict: Verdict,
}

#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) cluster: Option<String>,
    /// The worst of the findings.
    pub(super) status: Status,
    pub(super) findings: Vec<Finding>,
}

pub(super) fn ok(message: impl Into<String>) -> Verdict {
    Verdict { status: Status::Ok, message: message.into(), remedy: None }
}

pub(super) fn skipped(message: impl Into<String>) -> Verdict {
    Verdict { status: Status::Skipped, ..ok(message) }
}

pub(super) fn warning(message: impl Into<String>, remedy: &'static str) -> Verdict {
    Verdict { status: Status::Warning, message: message.into(), remedy: Some(remedy) }
}

pub(super) fn unknown(message: impl Into<String>, remedy: &'static str) -> Verdict {
    Verdict { status: Status::Unknown, ..warning(message, remedy) }
}

pub(super) fn failed(message: impl Into<String>, remedy: &'static str) -> Verdict {
    Verdict { status: Status::Failed, ..warning(message, remedy) }
}

pub(super) fn not_checked(missing: &Missing) -> Verdict {
    let remedy = match missing {
        Missing::Unreachable(_) => "Make the agent's API reachable, and run doctor again.",
        Missing::Denied(_) => "Run doctor with sudo, or pass --cacert with --token-file or with --cert and --key.",
        Missing::NotReported => "Wait until the member has started. Upgrade its agent if that is an older release.",
        Missing::BadReply(_) => "Read the agent's log, and use the regentctl of the agent's release.",
    };
    unknown(format!("not checked: {missing}"), remedy)
}

impl Status {
    pub(super) fn exit_code(self) -> u8 {
        match self {
            Self::Skipped | Self::Ok => 0,
            Self::Failed => 1,
            Self::Unknown => 5,
            Self::Warning => 6,
        }
    }
}

impl Report {
    pub(super) fn text(&self) -> String {
        let mut rows = Vec::new();
        for Finding { check, member, verdict } in &self.findings {
            let word = tables::variant_name(&verdict.status);
            let word = if verdict.status > Status::Ok { word.to_uppercase() } else { word };
            rows.push([word, (*check).to_owned(), member.clone().unwrap_or_default(), verdict.message.clone()]);
            rows.extend(verdict.remedy.map(|remedy| [String::new(), String::new(), String::new(), format!("remedy: {remedy}")]));
        }
        let cites_manual =
            self.findings.iter().any(|finding| finding.verdict.remedy.is_some_and(|remedy| remedy.contains("docs/")));
        let end = if cites_manual {
            "The packages install docs/ in /usr/share/doc/regent."
        } else if self.status > Status::Ok {
            ""
        } else {
            "No problem found."
        };
        format!("{}\n{end}", tables::plain(["STATUS", "CHECK", "MEMBER", "FINDING"], &rows))
    }

    pub(super) fn summary(&self) -> String {
        let count = |status| self.findings.iter().filter(|finding| finding.verdict.status == status).count();
        format!(
            "failed: {}, not checked: {}, warnings: {}",
            count(Status::Failed),
            count(Status::Unknown),
            count(Status::Warning)
        )
    }
}
