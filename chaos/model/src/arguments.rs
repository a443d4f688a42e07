//! The command line.

use crate::options::Bounds;
use crate::safeguard::{Part, Safeguard};

pub const HELP: &str = "\
Explores the models of Regent's protocol. Exit code 0: everything within the bounds was seen and nothing is broken; 1: a
counter-example, or too many states; 2: wrong arguments.

  --part NAME            one model only: data, lease or fencing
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
  --strict               no Degraded mode; members are lost or need a reclone  data
  --visible              judge by what clients can see only                    data
  --states N             give up after so many states (default 100 million)
  --progress             also ask whether the cluster can become well again from everywhere
  --json                 one JSON object a model
  --list                 the safeguards

In the fencing model, --ballots limits the fencing attempts, and --versions the Raft entries.";

const DEFAULT_MAX_STATES: usize = 100_000_000;

#[derive(Clone, Debug)]
pub struct Arguments {
    pub bounds: Bounds,
    /// Explore only this model.
    pub part: Option<Part>,
    pub disabled_safeguards: Vec<Safeguard>,
    pub max_states: usize,
    pub check_liveness: bool,
    pub json: bool,
    pub list_safeguards: bool,
    pub help: bool,
}

/// Parses the arguments in order, so later ones override earlier ones.
pub fn parse(args: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut arguments = Arguments {
        bounds: Bounds::small(),
        part: None,
        disabled_safeguards: Vec::new(),
        max_states: DEFAULT_MAX_STATES,
        check_liveness: false,
        json: false,
        list_safeguards: false,
        help: false,
    };
    let mut args = args;
    while let Some(flag) = args.next() {
        match flag.as_str() {
            "--shorten" => arguments.bounds.may_shorten_lease = true,
            "--sole-voter" => arguments.bounds.sole_voter = true,
            "--memory" => arguments.bounds.memory_acks = true,
            "--strict" => arguments.bounds.strict = true,
            "--visible" => arguments.bounds.client_visible_only = true,
            "--progress" => arguments.check_liveness = true,
            "--json" => arguments.json = true,
            "--list" => arguments.list_safeguards = true,
            "--help" | "-h" => arguments.help = true,
            _ => {
                let value = args.next().ok_or_else(|| format!("{flag}: unknown, or its value is missing"))?;
                set_option(&mut arguments, &flag, &value)?;
            }
        }
    }
    arguments.bounds.check()?;
    Ok(arguments)
}

fn set_option(arguments: &mut Arguments, name: &str, value: &str) -> Result<(), String> {
    let invalid = || format!("{name} {value}: not a value that it takes");
    match name {
        "--part" => arguments.part = Some(Part::from_name(value).ok_or_else(invalid)?),
        "--states" => arguments.max_states = value.parse().map_err(|_| invalid())?,
        "--without" => {
            let safeguard = Safeguard::from_name(value).ok_or_else(|| format!("{value}: no such safeguard, see --list"))?;
            arguments.disabled_safeguards.push(safeguard);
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
                "--versions" => &mut bounds.sync_versions,
                "--requests" => &mut bounds.requests,
                _ => return Err(format!("{name}: unknown")),
            };
            *bound = value.parse().map_err(|_| invalid())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Arguments, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn disabling_a_safeguard_selects_its_model_and_bounds_unless_overridden() {
        let arguments = parse_line("--without answers-exceed-set-minus-acks --writes 2").expect("valid");
        assert_eq!((arguments.bounds.members, arguments.bounds.writes), (4, 2));
        assert_eq!(arguments.part, Some(Part::Data));
    }

    #[test]
    fn error_names_the_invalid_argument() {
        for (line, expected) in [
            ("--members 9", "--members 9"),
            ("--without luck", "luck"),
            ("--luck 1", "--luck"),
            ("--writes", "--writes"),
            ("--writes many", "--writes many"),
            ("--part time", "--part time"),
        ] {
            let message = parse_line(line).expect_err(line);
            assert!(message.contains(expected), "{line}: {message}");
        }
    }
}
