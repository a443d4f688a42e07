//! Checks for drift: differences between desired and running parameters, and between members.

use regent_core::server_settings::TRUST_FUNCTION_CREATORS;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, Reason};

use super::Verdicts;
use crate::doctor::facts::{Facts, Missing};
use crate::doctor::report::{ok, skipped, unknown, warning};
use crate::parameters::Drift;

const REMEDY_PERSISTED: &str = "Set it for all members with `regentctl config set parameters.NAME=VALUE`. Then remove it on that \
    member with `ALTER SYSTEM RESET` and `SELECT pg_reload_conf()`, or with `RESET PERSIST`.";

pub(super) fn check_drift(facts: &Facts, _: &ClusterView) -> Verdicts {
    let report = match &facts.parameters {
        Err(Missing::NotReported) => return Ok(vec![skipped("older agents do not report their parameters")]),
        report => report.as_ref().map_err(Clone::clone)?,
    };
    let verdict = |drift: &Drift| match drift.kind.as_str() {
        // The checks `members` and `versions` report these.
        "not_applied" | "pending_restart" | "outdated_binary" => None,
        "unknown" => {
            Some(unknown(format!("not checked: {}", drift.text()), "Start or upgrade that member, and run doctor again."))
        }
        "files_changed" => {
            Some(warning(drift.text(), "Run `systemctl reload regent-agent` on its host, or `regentctl restart`."))
        }
        "adjusted" => Some(warning(
            drift.text(),
            "Configure a value that the server can take, or raise the limit that caps it. See docs/operate/database-parameters.md.",
        )),
        "persisted" => Some(warning(drift.text(), REMEDY_PERSISTED)),
        _ => Some(warning(drift.text(), "Set it for all members with `regentctl config set parameters.NAME=VALUE`.")),
    };
    Ok(if report.drift.is_empty() {
        vec![ok("all servers run the configured values, to within 1 %")]
    } else {
        report.drift.iter().filter_map(verdict).collect()
    })
}

pub(super) fn check_function_creators(facts: &Facts, view: &ClusterView) -> Verdicts {
    let (Some(EngineKind::Mariadb), Ok(report)) = (view.engine, &facts.parameters) else { return Ok(Vec::new()) };
    Ok(match report.applier_functions.as_deref() {
        _ if !report.is_off(TRUST_FUNCTION_CREATORS) => vec![warning(
            "an account with CREATE ROUTINE can run its functions with all privileges on the replicas",
            "Unless applications create functions or triggers, wait until no replica lags, and run \
             `regentctl config set parameters.log_bin_trust_function_creators=OFF`. See docs/security/accounts.md.",
        )],
        None => vec![unknown("not checked: the stored functions", "Start or upgrade the members, and run doctor again.")],
        Some([]) => Vec::new(),
        Some(functions) => vec![warning(
            format!(
                "a new view can run existing functions with all privileges on the replicas: {}",
                Reason::escape(&functions.join(", "))
            ),
            "Review them and what they call, or create them again with READS SQL DATA instead of DETERMINISTIC. See docs/security/accounts.md.",
        )],
    })
}
