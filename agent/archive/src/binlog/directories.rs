//! Blanks `DATA DIRECTORY` and `INDEX DIRECTORY` in a relay log, so that a replay creates every table in its own data directory.
//!
//! The SQL mode `NO_DIR_IN_CREATE` cannot do this. It fails under strict mode on MariaDB, and replayed routines would store it.

use regent_engine::mysql_family::tokens::significant;

/// Overwrites the directory options in `sql` with spaces. Returns whether there were any.
pub(super) fn blank_directory_options(sql: &mut [u8]) -> bool {
    let tokens = significant(sql);
    let upper = sql.to_ascii_uppercase();
    let word = |index: usize| tokens.get(index).map_or(&[][..], |token| &upper[token.clone()]);
    let is_prefix = |word: &&[u8]| matches!(*word, b"CREATE" | b"ALTER" | b"OR" | b"REPLACE" | b"ONLINE" | b"IGNORE");
    if (0..tokens.len()).map(word).find(|word| !is_prefix(word)) != Some(b"TABLE") {
        return false;
    }
    let mut has_changed = false;
    for first in (1..tokens.len()).filter(|at| matches!(word(*at), b"DATA" | b"INDEX") && word(at + 1) == b"DIRECTORY") {
        let path = first + 2 + usize::from(word(first + 2) == b"=");
        if !matches!(word(path).first(), Some(b'\'' | b'"')) {
            continue;
        }
        // Also blank an adjacent comma, but only between table options: commas between partitions are required.
        let count = |sign: &[u8]| (0..first).filter(|at| word(*at) == sign).count();
        let comma = [first - 1, path + 1].into_iter().find(|at| word(*at) == b"," && sql[tokens[*at].start] == b',');
        for index in (first..=path).chain(comma.filter(|_| count(b"(") == count(b")"))) {
            sql[tokens[index].clone()].fill(b' ');
        }
        has_changed = true;
    }
    has_changed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blanked(sql: &str) -> String {
        let mut bytes = sql.as_bytes().to_vec();
        blank_directory_options(&mut bytes);
        String::from_utf8(bytes).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn table_and_partition_directory_options_are_blanked() {
        assert_eq!(
            blanked("create table t (i int) data directory='/a''b', INDEX DIRECTORY '/c', ENGINE=Aria"),
            "create table t (i int) ENGINE=Aria"
        );
        assert_eq!(
            blanked("/* x */ ALTER TABLE t /*!50100 PARTITION BY KEY (i) (PARTITION a DATA DIRECTORY '/a', PARTITION b) */"),
            "/* x */ ALTER TABLE t /*!50100 PARTITION BY KEY (i) (PARTITION a , PARTITION b) */"
        );
    }

    #[test]
    fn directory_keywords_in_literals_identifiers_and_routines_are_unchanged() {
        for sql in [
            "CREATE TABLE t (i int, INDEX directory (i)) COMMENT 'it\\'s DATA DIRECTORY \"/a\"'",
            "CREATE PROCEDURE p() CREATE TABLE t (i int) DATA DIRECTORY '/a'",
        ] {
            assert_eq!(blanked(sql), sql);
        }
    }
}
