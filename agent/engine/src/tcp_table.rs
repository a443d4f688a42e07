//! The kernel's table of TCP connections, which tells a dead peer from a slow one. The agent sees the database server's
//! connections there, because the two share a network namespace.

use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use regent_sys::fs;

/// A peer is dead after this many unacknowledged retransmissions. They back off from 200 ms, so the eighth is the first after a
/// 30 s outage.
const MAX_RETRANSMISSIONS: u32 = 8;
/// A peer is dead after this many unanswered window probes, which back off like retransmissions. A slow reader's kernel still
/// answers them.
const MAX_PROBES: u32 = 8;
/// The prefix of the timer field (`tr:tm->when`) in `/proc/net/tcp` while the peer's receive window is closed.
const WINDOW_PROBE_TIMER: &str = "04:";

/// How many retransmissions and window probes the kernel has sent. While this count is unchanged, no new peer can count as dead.
pub(crate) fn retry_count() -> Option<u64> {
    let read = |path, name| parse_counter(&fs::read_to_string(path).ok()?, name);
    Some(read("/proc/self/net/snmp", "RetransSegs")?.wrapping_add(read("/proc/self/net/netstat", "TCPWinProbe")?))
}

/// Reads a counter from a `/proc/net` file, in which each line of names is followed by a line of values.
fn parse_counter(text: &str, wanted: &str) -> Option<u64> {
    let mut counters = text.lines().zip(text.lines().skip(1)).flat_map(|(names, values)| names.split(' ').zip(values.split(' ')));
    counters.find(|(name, _)| *name == wanted)?.1.parse().ok()
}

/// The peers of local `port` that have stopped acknowledging. Blocks for some milliseconds.
pub(crate) fn dead_peers(port: u16) -> Vec<SocketAddr> {
    // Skip a table that cannot be opened, because a kernel without IPv6 has no `tcp6`.
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().filter_map(|path| fs::open(path).ok());
    let lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    lines.filter_map(|line| dead_peer(&line, port)).collect()
}

fn dead_peer(line: &str, port: u16) -> Option<SocketAddr> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let [_, local, peer, _, _, timer, retransmissions, _, probes, ..] = fields[..] else { return None };
    let is_dead = if timer.starts_with(WINDOW_PROBE_TIMER) {
        probes.parse::<u32>().ok()? >= MAX_PROBES
    } else {
        u32::from_str_radix(retransmissions, 16).ok()? >= MAX_RETRANSMISSIONS
    };
    if is_dead && parse_address(local)?.port() == port { parse_address(peer) } else { None }
}

/// Parses a hexadecimal `address:port`. The kernel prints the IP address as 32-bit words in host byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip = match ip.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].concat()).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_dead_when_it_answers_neither_data_nor_window_probes() {
        for (timers, is_dead) in [
            ("01:00000100 0000000A 999 0", true),
            ("01:00000100 00000007 999 0", false),
            ("04:00000100 00000000 999 8", true),
            ("04:00000100 00000000 999 0", false),
            ("02:00000100 00000000 999 9", false),
        ] {
            let line = format!("7: 0100000A:1538 0200000A:C350 01 00000010:00000000 {timers} 4711 2");
            assert_eq!(dead_peer(&line, 5432), "10.0.0.2:50000".parse().ok().filter(|_| is_dead), "{timers}");
            assert_eq!(dead_peer(&line, 5433), None);
        }
        assert_eq!(parse_address("B80D0120000000000000000001000000:0050"), "[2001:db8::1]:80".parse().ok());
    }
}
