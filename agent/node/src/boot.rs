//! The host's boot ID. When it changes, everything that was only in memory is lost.

use regent_sys::fs;

/// The kernel draws it at each start; the same in every container of a machine.
const FILE: &str = "/proc/sys/kernel/random/boot_id";

/// A number of its own for each start of the machine; 0 where the kernel does not tell.
pub fn number() -> u64 {
    parse(&fs::read_to_string(FILE).unwrap_or_default())
}

fn parse(id: &str) -> u64 {
    let digits: String = id.chars().filter(char::is_ascii_hexdigit).take(16).collect();
    u64::from_str_radix(&digits, 16).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_start_has_one_number() {
        assert!(number() != 0 && number() == number());
        assert_eq!(parse("e75597e9-cbb7-45ab-b60d-1e731761c3bd\n"), 0xe755_97e9_cbb7_45ab);
        assert_eq!(parse(""), 0);
    }
}
