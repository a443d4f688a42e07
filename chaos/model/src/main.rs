//! `regent-model`: explores the models of the protocol, prints the shortest counter-example.

use std::process::ExitCode;

use regent_model::arguments::{Arguments, HELP, parse};
use regent_model::{Limits, Part, Safeguard, Safeguards, check, report};

/// The number of states between progress lines.
const LOG_EVERY: usize = 500_000;

fn main() -> ExitCode {
    match parse(std::env::args().skip(1)) {
        Ok(arguments) => run(&arguments),
        Err(message) => {
            eprintln!("{message}\n\n{HELP}");
            ExitCode::from(2)
        }
    }
}

fn run(arguments: &Arguments) -> ExitCode {
    if arguments.help {
        println!("{HELP}");
        return ExitCode::SUCCESS;
    }
    if arguments.list_safeguards {
        for safeguard in Safeguard::ALL {
            println!("{:32} {:7} {}", safeguard.name(), safeguard.part().name(), safeguard.description().trim());
        }
        return ExitCode::SUCCESS;
    }
    let safeguards = arguments.disabled_safeguards.iter().fold(Safeguards::ALL, |all, off| all.without(*off));
    let log_every = (!arguments.json).then_some(LOG_EVERY);
    let limits = Limits { max_states: arguments.max_states, check_liveness: arguments.check_liveness, log_every };
    let mut passed = true;
    for part in Part::ALL {
        if arguments.part.is_some_and(|only| only != part) {
            continue;
        }
        let outcome = check(part, arguments.bounds, safeguards, limits);
        passed &= outcome.violation.is_none() && outcome.complete;
        let text = if arguments.json { report::json(part, &outcome) } else { report::text(part, &outcome) };
        println!("{text}");
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
