//! Formats the outcome of an exploration as text or JSON.

use std::fmt::Write as _;

use crate::explore::Outcome;
use crate::safeguard::Part;

/// The counterexample, action by action, followed by statistics.
#[must_use]
pub fn text(part: Part, outcome: &Outcome) -> String {
    let mut text = String::new();
    if let Some(violation) = &outcome.violation {
        let _ = writeln!(text, "{} is broken after {} steps:", violation.predicate, violation.trace.len() - 1);
        for (number, (action, state)) in violation.trace.iter().enumerate() {
            let _ = writeln!(text, "{number:3}. {action}\n       {state}");
        }
    }
    let verdict = match (&outcome.violation, outcome.complete) {
        (Some(violation), _) => format!("BROKEN: {}", violation.predicate),
        (None, true) => "all states seen, nothing is broken".to_owned(),
        (None, false) => "given up before all states were seen".to_owned(),
    };
    let Outcome { states, steps, depth, elapsed: took, .. } = outcome;
    let _ = write!(text, "{}: {states} states, {steps} steps, depth {depth}, {took:.1?}: {verdict}", part.name());
    text
}

/// The outcome as one JSON object.
#[must_use]
pub fn json(part: Part, outcome: &Outcome) -> String {
    let violation = outcome.violation.as_ref().map_or_else(
        || "null".to_owned(),
        |violation| {
            let actions: Vec<String> = violation
                .trace
                .iter()
                .map(|(action, state)| format!("{{\"act\":{},\"state\":{}}}", quoted(action), quoted(state)))
                .collect();
            format!("{{\"predicate\":{},\"trace\":[{}]}}", quoted(violation.predicate), actions.join(","))
        },
    );
    format!(
        "{{\"model\":{},\"states\":{},\"steps\":{},\"depth\":{},\"complete\":{},\"seconds\":{:.3},\"violation\":{violation}}}",
        quoted(part.name()),
        outcome.states,
        outcome.steps,
        outcome.depth,
        outcome.complete,
        outcome.elapsed.as_secs_f64(),
    )
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
