//! The host's boot ID. When it changes, everything that was only in memory is lost.

pub use crate::compat::boot::*;
use regent_sys::fs;

/// The kernel generates it at each boot. All containers of a machine see the same one.
const FILE: &str = "/proc/sys/kernel/random/boot_id";

/// Unique to each boot, or 0 if the kernel does not provide it.
pub fn id() -> u64 {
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
    fn boot_id_is_stable_and_parsed_from_the_uuid() {
        assert!(id() != 0 && id() == id());
        assert_eq!(parse("e75597e9-cbb7-45ab-b60d-1e731761c3bd\n"), 0xe755_97e9_cbb7_45ab);
        assert_eq!(parse(""), 0);
    }
}
