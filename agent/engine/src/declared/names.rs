//! Refuses names that belong to the server or to Regent, or that the server would truncate.

use regent_core::EngineKind;

use super::refused;
use crate::EngineError;

const SYSTEM_DATABASES: [&str; 7] =
    ["information_schema", "mysql", "performance_schema", "postgres", "sys", "template0", "template1"];

pub(super) fn check_database(engine: EngineKind, name: &str) -> Result<(), EngineError> {
    check(engine, name, &SYSTEM_DATABASES, 63)
}

/// PostgreSQL's second login needs two more bytes.
pub(super) fn check_user(engine: EngineKind, name: &str) -> Result<(), EngineError> {
    check(engine, name, &["public", "none", "restore_part"], 61)
}

fn check(engine: EngineKind, name: &str, reserved: &[&str], postgres_bytes: usize) -> Result<(), EngineError> {
    let lower = name.to_lowercase();
    if lower.starts_with("regent") || reserved.contains(&lower.as_str()) {
        return Err(refused(format!("the name {name} is reserved: choose another")));
    }
    // MySQL ignores trailing spaces in grants, and maps `#mysql50#mysql` to `mysql`.
    if name.is_empty() || name.trim() != name || name.starts_with('#') || name.contains(char::is_control) {
        return Err(refused("a name cannot begin with #, begin or end with a space, or contain control characters"));
    }
    if engine == EngineKind::Postgres && name.len() > postgres_bytes {
        return Err(refused(format!("the name is longer than {postgres_bytes} bytes: shorten it")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_reaches_a_system_database_or_is_truncated() {
        for name in ["MySQL", "mysql ", "#mysql50#mysql", "Regent", "", "a\0", &"é".repeat(32)] {
            assert!(check_database(EngineKind::Postgres, name).is_err(), "{name}");
        }
        assert!(check_database(EngineKind::Postgres, "it's a `shop`; --").is_ok());
    }
}
