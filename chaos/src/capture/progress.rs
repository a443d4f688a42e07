//! Tracks a CDC consumer's position: parses the tool's output, and builds the arguments to resume.

use std::net::SocketAddr;

use regent_core::EngineKind;
use regent_core::position::GtidSet;

use super::debezium;
use crate::workload::TABLE;

/// The consumer's position. On PostgreSQL, the replication slot stores it instead.
pub(super) struct Progress {
    engine: EngineKind,
    /// Whether the consumer is Debezium. It stores its own position, so the fields below are then unused.
    use_debezium: bool,
    /// MySQL: all completely read transactions.
    gtids: GtidSet,
    /// MariaDB: the last completely read transaction.
    last_gtid: String,
    current_gtid: Option<String>,
    in_test_table: bool,
}

impl Progress {
    pub(super) fn new(engine: EngineKind, last_gtid: String, use_debezium: bool) -> Self {
        Self { engine, use_debezium, gtids: GtidSet::default(), last_gtid, current_gtid: None, in_test_table: false }
    }

    pub(super) fn resume_arguments(&mut self, router: SocketAddr) -> Vec<String> {
        if self.use_debezium {
            return debezium::address_args(router);
        }
        // Forget the interrupted transaction, so that it is read again.
        self.current_gtid = None;
        let mut args = vec![format!("--host={}", router.ip()), format!("--port={}", router.port())];
        let mut add = |flags: &str| args.extend(flags.split_whitespace().map(str::to_owned));
        match self.engine {
            EngineKind::Postgres => {
                add("--username=reader --dbname=app --no-password --slot=reader --start --file=- --no-loop --status-interval=1");
                add("--fsync-interval=1 --option=include-xids=0 --option=skip-empty-xacts=1");
                return args;
            }
            EngineKind::Mysql => {
                add("--read-from-remote-source=BINLOG-DUMP-GTIDS --get-server-public-key --connection-server-id=4000000001");
                add(&format!("--exclude-gtids={}", self.gtids.to_string().replace(char::is_whitespace, "")));
            }
            EngineKind::Mariadb => {
                add("--read-from-remote-server --stop-never-slave-server-id=4000000001");
                add(&format!("--start-position={}", self.last_gtid));
            }
        }
        add("--user=reader --password=reader --stop-never --verbose --base64-output=DECODE-ROWS");
        args.insert(0, "--no-defaults".to_owned());
        // With an empty binlog name, the server finds the file itself.
        args.push(String::new());
        args
    }

    /// Returns the ID of the inserted row, if this line of output has one.
    pub(super) fn parse_line(&mut self, line: &str) -> Option<u64> {
        if self.use_debezium {
            return line.parse().ok();
        }
        let number = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok();
        if self.engine == EngineKind::Postgres {
            return number(line.strip_prefix(&format!("table public.{TABLE}: INSERT: id[bigint]:"))?);
        }
        if let Some(gtid) = parse_gtid(line) {
            if let Some(completed) = self.current_gtid.replace(gtid.to_owned()) {
                self.mark_consumed(completed);
            }
        } else if let Some(row) = line.strip_prefix("###   @1=").filter(|_| std::mem::take(&mut self.in_test_table)) {
            return number(row);
        } else if line.starts_with("### INSERT INTO") {
            self.in_test_table = line.ends_with(&format!("`{TABLE}`"));
        }
        None
    }

    fn mark_consumed(&mut self, gtid: String) {
        match gtid.rsplit_once(':').and_then(|(source, number)| Some((source, number.parse().ok()?))) {
            Some((source, number)) => self.gtids.insert(source, number, number),
            None => self.last_gtid = gtid,
        }
    }
}

/// The GTID of the transaction that this line starts.
fn parse_gtid(line: &str) -> Option<&str> {
    if let Some((_, rest)) = line.split_once("GTID_NEXT= '") {
        return rest.split('\'').next().filter(|gtid| gtid.contains(':'));
    }
    let (_, rest) = line.split_once("\tGTID ")?;
    rest.split_whitespace().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_output_is_parsed_and_interrupted_transaction_is_reread() {
        let read = |engine, text: &str| {
            let mut progress = Progress::new(engine, "0-1-4".to_owned(), false);
            let rows: Vec<u64> = text.lines().filter_map(|line| progress.parse_line(line)).collect();
            (rows, progress.resume_arguments(([127, 0, 0, 1], 1).into()))
        };
        let row = |id: u64| format!("### INSERT INTO `app`.`{TABLE}`\n### SET\n###   @1={id}\n###   @2=0\n");
        let uuid = "d3fefceb-ff98-11f1-99f4-02fc00000001";
        let next = |number: u64| format!("SET @@SESSION.GTID_NEXT= '{uuid}:{number}'/*!*/;\n");
        let (rows, arguments) = read(EngineKind::Mysql, &format!("{}{}{}{}", next(1), row(7), next(2), row(8)));
        assert!(rows == [7, 8] && arguments.contains(&format!("--exclude-gtids={uuid}:1")), "{rows:?} {arguments:?}");
        let next = |number: u64| format!("#261224 12:52:50 server id 7  end_log_pos 1 CRC32 0x1 \tGTID 0-7-{number} trans\n");
        let (rows, arguments) = read(EngineKind::Mariadb, &format!("{}{}{}", next(5), row(9), next(6)));
        assert!(rows == [9] && arguments.contains(&"--start-position=0-7-5".to_owned()), "{rows:?} {arguments:?}");
        let line = format!("table public.{TABLE}: INSERT: id[bigint]:12 writer[integer]:0\n");
        assert_eq!(read(EngineKind::Postgres, &line).0, [12]);
    }
}
