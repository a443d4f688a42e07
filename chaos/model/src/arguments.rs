//! The command line.

use crate::options::Bounds;
use crate::safeguard::{Part, Safeguard};

/// What `--help` prints.
pub const HELP: &str = "\
Explores the models of Regent's protocol. Exit code 0: everything within the bounds was seen and nothing is broken; 1: a
counter-example, or too many states; 2: wrong arguments.

  --part data|lease      one model only
  --members N            2 (and a witness) to 4 members                        data
  --writes N             writes of clients                                     data
  --epochs N             the newest epoch                                      both
  --crashes N            crashes of servers and agents, copies                 both
  --elections N          changes of coordinator                                both
  --ballots N            the newest ballot: attempts to replace, elections     data
  --versions N           the newest sync version that a primary proposes on    data
  --requests N           requests for a lease under way                        lease
  --without NAME         switch a safeguard off (again for more), in its bounds unless bounds follow
  --shorten              a person may shorten the lease                        lease
  --sole-voter           the cluster starts with one voter and grows           lease
  --memory               replicas acknowledge from memory, machines lose it    data
  --visible              judge by what clients can see only                    data
  --states N             give up after so many states (default 100 million)
  --progress             also ask whether the cluster can become well again from everywhere
  --json                 one JSON object a model
  --list                 the safeguards";

/// States at which a run is given up.
const STATES: usize = 100_000_000;

/// What was asked for.
#[derive(Clone, Debug)]
pub struct Arguments {
    /// How far to go.
    pub bounds: Bounds,
    /// One model only.
    pub part: Option<Part>,
    /// What is switched off.
    pub without: Vec<Safeguard>,
    /// States at which it gives up.
    pub states: usize,
    /// Whether it asks for progress.
    pub progress: bool,
    /// Whether it prints JSON.
    pub json: bool,
    /// Whether it only lists the safeguards.
    pub list: bool,
    /// Whether it only prints the help.
    pub help: bool,
}

/// Reads the arguments, in their order.
///
/// # Errors
/// What is wrong with which.
pub fn parse(words: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut arguments = Arguments {
        bounds: Bounds::small(),
        part: None,
        without: Vec::new(),
        states: STATES,
        progress: false,
        json: false,
        list: false,
        help: false,
    };
    let mut words = words;
    while let Some(word) = words.next() {
        match word.as_str() {
            "--shorten" => arguments.bounds.shorten = true,
            "--sole-voter" => arguments.bounds.sole_voter = true,
            "--memory" => arguments.bounds.memory = true,
            "--visible" => arguments.bounds.visible = true,
            "--progress" => arguments.progress = true,
            "--json" => arguments.json = true,
            "--list" => arguments.list = true,
            "--help" | "-h" => arguments.help = true,
            _ => {
                let value = words.next().ok_or_else(|| format!("{word}: unknown, or its value is missing"))?;
                take(&mut arguments, &word, &value)?;
            }
        }
    }
    arguments.bounds.check()?;
    Ok(arguments)
}

fn take(arguments: &mut Arguments, name: &str, value: &str) -> Result<(), String> {
    let wrong = || format!("{name} {value}: not a value that it takes");
    match name {
        "--part" => arguments.part = Some(Part::named(value).ok_or_else(wrong)?),
        "--states" => arguments.states = value.parse().map_err(|_| wrong())?,
        "--without" => {
            let safeguard = Safeguard::named(value).ok_or_else(|| format!("{value}: no such safeguard, see --list"))?;
            arguments.without.push(safeguard);
            (arguments.bounds, arguments.part) = (safeguard.bounds(), Some(safeguard.part()));
        }
        _ => {
            let bounds = &mut arguments.bounds;
            let bound = match name {
                "--members" => &mut bounds.members,
                "--writes" => &mut bounds.writes,
                "--epochs" => &mut bounds.epochs,
                "--crashes" => &mut bounds.crashes,
                "--elections" => &mut bounds.elections,
                "--ballots" => &mut bounds.ballots,
                "--versions" => &mut bounds.versions,
                "--requests" => &mut bounds.requests,
                _ => return Err(format!("{name}: unknown")),
            };
            *bound = value.parse().map_err(|_| wrong())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(line: &str) -> Result<Arguments, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn a_safeguard_brings_its_bounds_and_its_model_and_bounds_that_follow_replace_them() {
        let arguments = of("--without answers-exceed-set-minus-acks --writes 2").expect("valid");
        assert_eq!((arguments.bounds.members, arguments.bounds.writes), (4, 2));
        assert_eq!(arguments.part, Some(Part::Data));
    }

    #[test]
    fn what_does_not_fit_is_named() {
        for (line, part) in [
            ("--members 9", "--members 9"),
            ("--without luck", "luck"),
            ("--luck 1", "--luck"),
            ("--writes", "--writes"),
            ("--writes many", "--writes many"),
            ("--part time", "--part time"),
        ] {
            let message = of(line).expect_err(line);
            assert!(message.contains(part), "{line}: {message}");
        }
    }
}
