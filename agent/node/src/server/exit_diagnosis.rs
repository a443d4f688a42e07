//! Finds the cause of a server exit in its output, and suggests a remedy if one is known.

use regent_core::Reason;
use regent_core::versions::DATA_OF_NEWER;

/// What stands in the way of a start. PostgreSQL tells of a taken port on a mere `LOG` line, before the `FATAL` one.
const CAUSES: [&str; 4] = ["[ERROR]", "FATAL: ", "PANIC: ", "could not bind"];

/// Looks the same, but only says that it gives up, or was told to a client.
const HOLLOW: [&str; 2] = ["Aborting", "the database system is"];

/// What servers say whose data directory somebody has emptied, and left or got some files in it again.
/// Only what lies in the data directory itself: another volume may just not be mounted.
const GONE: [&[&str]; 5] = [
    &["is not a valid data directory", "PG_VERSION\" is missing"],
    &["could not find the database system", "global/pg_control"],
    &["File ./ibdata1: 'open' returned OS error 71"],
    &["Cannot open datafile for read-only: 'mysql.ibd' OS error: 71"],
    &["Can't open and lock privilege tables: Table 'mysql.db' doesn't exist"],
];

/// What MySQL says, of any series, on data that a newer one has had. MariaDB starts on them.
const NEWER: [&str; 2] = ["Invalid MySQL server downgrade", "Cannot boot server version"];

/// The words for people. A server that never came up (`starting`) first says what stands against it, and last only that it has
/// stopped. In the output of one that ran, older errors may have nothing to do with its end: the last line it is.
pub fn of(tail: &str, starting: bool, ports: &str) -> String {
    let mut lines = tail.lines().map(str::trim).filter(|line| !line.is_empty());
    let has = |line: &str, words: &[&str]| words.iter().any(|word| line.contains(word));
    let cause = starting.then(|| lines.clone().find(|line| has(line, &CAUSES) && !has(line, &HOLLOW))).flatten();
    match cause {
        Some(cause) if cause.contains("Address already in use") => {
            format!("{cause}; stop the process that listens on {ports}, or choose another `database.port`")
        }
        // PostgreSQL names the wrong lines before, as mere `LOG` lines.
        Some(cause) if cause.ends_with("contains errors") => {
            let named = lines.filter_map(|line| Some(line.split_once("LOG: ")?.1.trim()));
            [cause].into_iter().chain(named).collect::<Vec<_>>().join("; ")
        }
        Some(cause) => cause.to_owned(),
        None => lines.next_back().unwrap_or_default().to_owned(),
    }
}

/// Why the server will never start on these data, so that only a copy helps; and whether another server would.
pub fn unusable(tail: &str) -> Option<(String, bool)> {
    let says = |words: &[&str]| words.iter().all(|word| tail.contains(word));
    // A backup taken from a replica of one's own (MDEV-36025), or a lost binlog.
    if says(&["prepared transactions!", "--tc-heuristic-recover"]) {
        return Some(("it has prepared transactions and no binlog to resolve them".to_owned(), false));
    }
    if NEWER.iter().any(|words| tail.contains(words)) {
        return Some((Reason::DataTooNew.tag(DATA_OF_NEWER), true));
    }
    let emptied = GONE.iter().any(|words| says(words));
    emptied.then(|| ("files of the database are missing from the data directory".to_owned(), false))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last lines of MySQL 9.7, MariaDB 11.8 and PostgreSQL 17 whose port was taken.
    const TAKEN: [(&str, &str); 3] = [
        (
            "0 [Warning] [MY-010068] [Server] CA certificate ca.pem is self signed.\n\
             0 [ERROR] [MY-010262] [Server] Can't start server: Bind on TCP/IP port: Address already in use\n\
             0 [ERROR] [MY-010257] [Server] Do you already have another mysqld server running on port: 23306 ?\n\
             0 [ERROR] [MY-010119] [Server] Aborting\n\
             0 [System] [MY-010910] [Server] /usr/sbin/mysqld: Shutdown complete (mysqld 9.7.4-2)  (Debian).\n\
             0 [System] [MY-015016] [Server] MySQL Server - end.\n",
            "Bind on TCP/IP port: Address already in use",
        ),
        (
            "0 [Note] Server socket created on IP: '127.0.0.1', port: '23306'.\n\
             0 [ERROR] Can't start server: Bind on TCP/IP port. Got error: 98: Address already in use\n\
             0 [ERROR] Do you already have another server running on port: 23306 ?\n\
             0 [ERROR] Aborting\n\n",
            "Got error: 98: Address already in use",
        ),
        (
            "LOG:  starting PostgreSQL 17.12\n\
             FATAL:  the database system is starting up\n\
             LOG:  could not bind IPv4 address \"127.0.0.1\": Address already in use\n\
             HINT:  Is another postmaster already running on port 23306? If not, wait a few seconds and retry.\n\
             FATAL:  could not create any TCP/IP sockets\n\
             LOG:  database system is shut down\n",
            "could not bind IPv4 address \"127.0.0.1\": Address already in use",
        ),
    ];

    #[test]
    fn a_server_that_found_its_port_taken_is_quoted_with_the_line_that_says_so_and_the_remedy() {
        for (tail, cause) in TAKEN {
            let told = of(tail, true, "port 23306");
            assert!(told.contains(cause), "{told}");
            assert!(told.ends_with("stop the process that listens on port 23306, or choose another `database.port`"), "{told}");
        }
    }

    #[test]
    fn an_old_error_of_a_server_that_ran_is_not_taken_for_the_cause_of_its_end() {
        assert_eq!(of("FATAL:  password authentication failed\nLOG:  shut down\n", false, ""), "LOG:  shut down");
        assert_eq!(of("nothing that we know\n\n", true, ""), "nothing that we know");
        assert_eq!(of("", true, ""), "");
    }

    #[test]
    fn data_on_which_a_server_never_starts_are_copied_anew() {
        let tail = "0 [ERROR] Found 2 prepared transactions! It means that server was not shut down properly last time and critical \
             recovery information (last binlog or tc.log file) was manually deleted after a crash. You have to start server with \
             --tc-heuristic-recover switch to commit or rollback pending transactions.\n0 [ERROR] Aborting\n";
        assert!(unusable(tail).is_some_and(|(why, _)| why.contains("prepared transactions")));
        // PostgreSQL 17, MySQL 9.7, MariaDB 11.8.
        for emptied in [
            "FATAL:  \"/d/data\" is not a valid data directory\nDETAIL:  File \"/d/data/PG_VERSION\" is missing.\n",
            "1 [ERROR] [MY-012646] [InnoDB] File ./ibdata1: 'open' returned OS error 71. Cannot continue operation\n",
            "0 [ERROR] Fatal error: Can't open and lock privilege tables: Table 'mysql.db' doesn't exist\n0 [ERROR] Aborting\n",
        ] {
            assert!(unusable(emptied).is_some_and(|(why, _)| why.contains("are missing")), "{emptied}");
        }
        // MySQL 8.4 after 9.7, and 8.0 after 8.4.
        for newer in [
            "1 [ERROR] [MY-014061] [InnoDB] Invalid MySQL server downgrade: Cannot downgrade from 90704 to 80409. Downgrade is only permitted between patch releases.\n",
            "1 [ERROR] [MY-013171] [InnoDB] Cannot boot server version 80046 on data directory built by version 80409. Downgrade is not supported\n",
        ] {
            assert!(unusable(newer).is_some_and(|(why, another)| why.contains("a newer server") && another), "{newer}");
        }
        assert!(TAKEN.iter().all(|(tail, _)| unusable(tail).is_none()));
    }
}
