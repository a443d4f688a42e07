//! Extends the report with Kubernetes metrics: the phases until clients reach a new primary, and the agents' memory.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::report::{Quantiles, Report};

/// The printed phases in order, with their labels.
const PHASES: [(&str, &str); 3] = [
    ("publish", "From promotion to the slice's update"),
    ("connect", "From there to a new connection through the Service that the new primary answered"),
    ("arrive", "From there to the first write through the Service"),
];

/// The content of the JSON report.
#[derive(Debug, Serialize)]
pub(super) struct Metrics<'a> {
    /// The general results. They are flattened, so that the JSON has the same layout as that of `regent-chaos demo` and `soak`.
    #[serde(flatten)]
    report: &'a Report,
    /// Keyed by fault kind (or `all`), then by phase.
    phases_ms: BTreeMap<&'a str, BTreeMap<&'a str, Quantiles>>,
    /// Working set of each pod's agent at the end of the run; empty before that.
    agent_memory_mib: &'a BTreeMap<String, f64>,
}

impl<'a> Metrics<'a> {
    /// Groups the phase durations of all completed rounds.
    pub(super) fn new(report: &'a Report, agent_memory_mib: &'a BTreeMap<String, f64>) -> Self {
        let mut phases_ms: BTreeMap<&str, BTreeMap<&str, Quantiles>> = BTreeMap::new();
        for event in &report.events {
            for (phase, ms) in &event.phases_ms {
                for kind in [event.kind.as_str(), "all"] {
                    phases_ms.entry(kind).or_default().entry(phase.as_str()).or_default().add(*ms);
                }
            }
        }
        Self { report, phases_ms, agent_memory_mib }
    }

    /// A readable summary of the phases and the agents' memory.
    pub(super) fn summary_lines(&self) -> Vec<String> {
        let all = self.phases_ms.get("all");
        let phase = |(name, label): &(&str, &str)| {
            let Quantiles { p50, p95, max, n, .. } = all?.get(name)?;
            Some(format!("{label}: p50 {p50:.0} ms, p95 {p95:.0} ms, longest {max:.0} ms, n = {n}."))
        };
        let mut lines: Vec<String> = PHASES.iter().filter_map(phase).collect();
        let sizes: Vec<String> = self.agent_memory_mib.iter().map(|(pod, size)| format!("{pod} {size:.1}")).collect();
        if !sizes.is_empty() {
            lines.push(format!("Memory of the agents as the kubelets see it (working set, MiB): {}.", sizes.join(", ")));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::EventReport;

    #[test]
    fn json_has_report_phase_quantiles_and_agent_memory() {
        let mut report = Report::default();
        for (kind, ms) in [("kill-server", 20.0), ("drain", 40.0)] {
            let phases_ms = BTreeMap::from([("publish".to_owned(), ms)]);
            report.add(EventReport { kind: kind.into(), phases_ms, ..EventReport::default() }, true);
        }
        let memory = BTreeMap::from([("demo-0".to_owned(), 4.5)]);
        let metrics = Metrics::new(&report, &memory);
        let json = serde_json::to_value(&metrics).expect("encoded");
        assert_eq!(json["rounds"], 2);
        assert_eq!(json["phases_ms"]["all"]["publish"]["max"], 40.0);
        assert_eq!(json["phases_ms"]["kill-server"]["publish"]["p50"], 20.0);
        assert_eq!(json["agent_memory_mib"]["demo-0"], 4.5);
        assert_eq!(metrics.summary_lines().len(), 2, "{:?}", metrics.summary_lines());
    }
}
