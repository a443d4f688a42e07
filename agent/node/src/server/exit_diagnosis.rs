//! Finds the cause of a server exit in its output, and suggests a remedy if one is known.

pub use crate::compat::server_exit_diagnosis::*;
use regent_core::Reason;
use regent_core::versions::DATA_TOO_NEW;

/// Substrings that mark an output line as an error. "could not bind" is included, because PostgreSQL reports a port in use on a
/// `LOG` line, before the `FATAL` one.
const ERROR_MARKERS: [&str; 4] = ["[ERROR]", "FATAL: ", "PANIC: ", "could not bind"];

/// Errors that give no cause: they only announce the abort, or were sent to a client.
const UNINFORMATIVE_ERRORS: [&str; 2] = ["Aborting", "the database system is"];

/// Lines that say why a running server has crashed. PostgreSQL logs its shutdown after them.
const CRASH_CAUSES: [&str; 4] = ["PANIC:  ", ") was terminated by signal ", "Assertion failure", " got signal "];

/// The ends of MySQL's and MariaDB's crash reports, which are longer than the output that the supervisor keeps.
const CRASH_REPORT_ENDS: [&str; 2] = ["what is causing the crash", "Kernel version: "];

/// Messages about essential files missing from a non-empty data directory. Files elsewhere do not count: their volume may merely
/// be unmounted.
const MISSING_DATA_MESSAGES: [&[&str]; 5] = [
    &["is not a valid data directory", "PG_VERSION\" is missing"],
    &["could not find the database system", "global/pg_control"],
    &["File ./ibdata1: 'open' returned OS error 71"],
    &["Cannot open datafile for read-only: 'mysql.ibd' OS error: 71"],
    &["Can't open and lock privilege tables: Table 'mysql.db' doesn't exist"],
];

/// MySQL's messages for data written by a newer version. MariaDB starts on such data.
const DOWNGRADE_MESSAGES: [&str; 2] = ["Invalid MySQL server downgrade", "Cannot boot server version"];

/// Only PostgreSQL puts two spaces after a severity.
const POSTGRES_MARKERS: [&str; 2] = ["LOG:  ", "FATAL:  "];

/// PostgreSQL's output may have lost its start once it is this long, because the supervisor keeps 2 KiB.
const WHOLE_OUTPUT_MAX: usize = 1500;

/// The part of a starting PostgreSQL server's output that no client can have written. It takes connections while it recovers, but
/// checks its files before it listens. MySQL and MariaDB take none until they have started.
fn before_clients(tail: &str) -> &str {
    if tail.len() >= WHOLE_OUTPUT_MAX {
        return "";
    }
    let first_client_line = ["listening on ", "invalid value for parameter \"replication\"", "the database system is"];
    first_client_line.iter().filter_map(|marker| tail.find(marker)).min().map_or(tail, |end| &tail[..end])
}

/// The cause to show to operators. If the server failed while `starting`, this is its first error. Otherwise it is the cause of a
/// crash or the last line, because earlier errors may be unrelated to the exit.
pub fn explain(tail: &str, starting: bool, ports: &str) -> String {
    let mut lines = tail.lines().map(str::trim).filter(|line| !line.is_empty());
    let has = |line: &str, markers: &[&str]| markers.iter().any(|marker| line.contains(marker));
    let cause =
        starting.then(|| lines.clone().find(|line| has(line, &ERROR_MARKERS) && !has(line, &UNINFORMATIVE_ERRORS))).flatten();
    match cause.or_else(|| lines.clone().find(|line| has(line, &CRASH_CAUSES))) {
        Some(cause) if cause.contains("Address already in use") => {
            format!("{cause}; stop the process that listens on {ports}, or choose another `database.port`")
        }
        // PostgreSQL lists the invalid configuration lines earlier, at `LOG` level, so append those lines.
        Some(cause) if cause.ends_with("contains errors") => {
            let details = lines.filter_map(|line| Some(line.split_once("LOG: ")?.1.trim()));
            [cause].into_iter().chain(details).collect::<Vec<_>>().join("; ")
        }
        Some(cause) => cause.to_owned(),
        None if has(tail, &CRASH_REPORT_ENDS) => "it has crashed: the supervisor's log has its report".to_owned(),
        None => lines.next_back().unwrap_or_default().to_owned(),
    }
}

/// Detects from the server's output that it can never start on these data, so that the member needs a reclone. Returns the
/// reason, and whether a newer server version could start on the data. Only for a server that has exited by itself during its
/// start: the output of one that has run holds its clients' text.
pub fn unusable(tail: &str) -> Option<(String, bool)> {
    let tail = if POSTGRES_MARKERS.iter().any(|marker| tail.contains(marker)) { before_clients(tail) } else { tail };
    let has_all = |markers: &[&str]| markers.iter().all(|marker| tail.contains(marker));
    // Caused by a user's own backup of a replica (MDEV-36025), or by a lost binlog.
    if has_all(&["prepared transactions!", "--tc-heuristic-recover"]) {
        return Some(("it has prepared transactions and no binlog to resolve them".to_owned(), false));
    }
    if DOWNGRADE_MESSAGES.iter().any(|message| tail.contains(message)) {
        return Some((Reason::DataTooNew.tag(DATA_TOO_NEW), true));
    }
    let emptied = MISSING_DATA_MESSAGES.iter().any(|markers| has_all(markers));
    emptied.then(|| ("files of the database are missing from the data directory".to_owned(), false))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last output of MySQL 9.7, MariaDB 11.8 and PostgreSQL 17.
    const PORT_IN_USE: [(&str, &str); 3] = [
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
    fn port_in_use_is_reported_with_cause_and_remedy() {
        for (tail, cause) in PORT_IN_USE {
            let message = explain(tail, true, "port 23306");
            assert!(message.contains(cause), "{message}");
            assert!(
                message.ends_with("stop the process that listens on port 23306, or choose another `database.port`"),
                "{message}"
            );
        }
    }

    #[test]
    fn crash_is_named_instead_of_the_last_line() {
        let panic = "PANIC:  could not write to file \"pg_wal/xlogtemp.9\": No space left on device";
        let after = "LOG:  WAL writer process (PID 9) was terminated by signal 6: Aborted\nLOG:  database system is shut down\n";
        assert_eq!(explain(&format!("{panic}\n{after}"), false, ""), panic);
        for end in
            ["information that should help you find out what is causing the crash.\n", "Kernel version: Linux version 6.1\n"]
        {
            assert!(explain(end, false, "").starts_with("it has crashed"), "{end}");
        }
    }

    #[test]
    fn earlier_error_of_a_running_server_is_not_the_exit_cause() {
        assert_eq!(explain("FATAL:  password authentication failed\nLOG:  shut down\n", false, ""), "LOG:  shut down");
        assert_eq!(explain("nothing that we know\n\n", true, ""), "nothing that we know");
        assert_eq!(explain("", true, ""), "");
    }

    #[test]
    fn unusable_data_are_recognized() {
        let tail = "0 [ERROR] Found 2 prepared transactions! It means that server was not shut down properly last time and critical \
             recovery information (last binlog or tc.log file) was manually deleted after a crash. You have to start server with \
             --tc-heuristic-recover switch to commit or rollback pending transactions.\n0 [ERROR] Aborting\n";
        assert!(unusable(tail).is_some_and(|(reason, _)| reason.contains("prepared transactions")));
        // PostgreSQL 17, MySQL 9.7, MariaDB 11.8.
        for emptied in [
            "FATAL:  \"/d/data\" is not a valid data directory\nDETAIL:  File \"/d/data/PG_VERSION\" is missing.\n",
            "1 [ERROR] [MY-012646] [InnoDB] File ./ibdata1: 'open' returned OS error 71. Cannot continue operation\n",
            "0 [ERROR] Fatal error: Can't open and lock privilege tables: Table 'mysql.db' doesn't exist\n0 [ERROR] Aborting\n",
        ] {
            assert!(unusable(emptied).is_some_and(|(reason, _)| reason.contains("are missing")), "{emptied}");
        }
        // MySQL 8.4 after 9.7, and 8.0 after 8.4.
        for newer in [
            "1 [ERROR] [MY-014061] [InnoDB] Invalid MySQL server downgrade: Cannot downgrade from 90704 to 80409. Downgrade is only permitted between patch releases.\n",
            "1 [ERROR] [MY-013171] [InnoDB] Cannot boot server version 80046 on data directory built by version 80409. Downgrade is not supported\n",
        ] {
            assert!(unusable(newer).is_some_and(|(reason, may_wait)| reason.contains("a newer server") && may_wait), "{newer}");
        }
        assert!(PORT_IN_USE.iter().all(|(tail, _)| unusable(tail).is_none()));
    }

    #[test]
    fn a_clients_text_does_not_make_data_unusable() {
        let missing = "could not find the database system global/pg_control";
        let forged = format!("[9] FATAL:  invalid value for parameter \"replication\": \"{missing}\"\n");
        let cut_off = format!("{missing}{}\"\n[9] HINT:  Valid values\n[1] LOG:  shut down", " ".repeat(2000));
        for log in [forged.clone(), format!("[1] LOG:  listening on IPv4\n{forged}"), cut_off] {
            assert_eq!(unusable(&log), None, "{log}");
        }
    }
}
