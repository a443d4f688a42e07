//! The line format of a write attempt: `id writer sent ended outcome member timeline`. Member 0 means no connection.

use std::fmt;
use std::str::FromStr;

use super::{Attempt, Outcome, Server};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed line '{0}'")]
pub struct MalformedLine(String);

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self.outcome {
            Outcome::Acked => 'A',
            Outcome::Failed => 'F',
            Outcome::Unknown => 'U',
        };
        let Server { member, timeline } = self.server.unwrap_or(Server { member: 0, timeline: 0 });
        write!(f, "{} {} {} {} {outcome} {member} {timeline}", self.id, self.writer, self.sent_ns, self.ended_ns)
    }
}

impl FromStr for Attempt {
    type Err = MalformedLine;

    fn from_str(line: &str) -> Result<Self, Self::Err> {
        parse(line).ok_or_else(|| MalformedLine(line.to_owned()))
    }
}

fn parse(line: &str) -> Option<Attempt> {
    let mut fields = line.split(' ');
    let attempt = Attempt {
        id: fields.next()?.parse().ok()?,
        writer: fields.next()?.parse().ok()?,
        sent_ns: fields.next()?.parse().ok()?,
        ended_ns: fields.next()?.parse().ok()?,
        outcome: match fields.next()? {
            "A" => Outcome::Acked,
            "F" => Outcome::Failed,
            "U" => Outcome::Unknown,
            _ => return None,
        },
        server: {
            let member = fields.next()?.parse().ok()?;
            let timeline = fields.next()?.parse().ok()?;
            (member != 0).then_some(Server { member, timeline })
        },
    };
    fields.next().is_none().then_some(attempt)
}
