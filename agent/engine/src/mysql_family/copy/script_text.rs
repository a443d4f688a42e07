//! Writes a stored program so that the `mysql` client passes all of it to the server as one statement. No I/O.
//!
//! The client splits a script by rules of its own. Where they differ from the server's, a user's text could become a statement or
//! a client command such as `\!`, and run with the privileges of whoever loads the script.

use crate::mysql_family::tokens::quoted_length;

/// The lines that run `sql`, which is valid in `sql_mode`.
pub(super) fn lines(sql: &str, sql_mode: &str) -> String {
    let has_mode = |mode: &str| sql_mode.split(',').any(|each| each == mode);
    // No client knows this mode's `[name]`. Only MariaDB has it, and that can prepare any statement.
    if has_mode("MSSQL") {
        return format!("EXECUTE IMMEDIATE x'{}';", hex::encode(sql));
    }
    let sql = for_client(sql, has_mode("ANSI_QUOTES"), !has_mode("NO_BACKSLASH_ESCAPES"));
    let delimiter = delimiter(&sql);
    format!("DELIMITER {delimiter}\n{sql}\n{delimiter}\nDELIMITER ;")
}

/// `;;`, or else the first of `;;0;`, `;;1;` and so on that `sql` lacks.
fn delimiter(sql: &str) -> String {
    if !sql.contains(";;") {
        return ";;".to_owned();
    }
    // Each number takes at least two bytes, so one of these is free.
    let mut is_taken = vec![false; sql.len() / 2 + 1];
    for number in sql.split(';').filter_map(|part| part.parse::<usize>().ok()) {
        is_taken.get_mut(number).into_iter().for_each(|is_taken| *is_taken = true);
    }
    format!(";;{};", is_taken.iter().take_while(|is_taken| **is_taken).count())
}

/// Rewrites the two forms that the client reads differently: a backslash in a name in double quotes, and a hint that it would read
/// beyond its end.
fn for_client(mut sql: &str, ansi_quotes: bool, has_escapes: bool) -> String {
    let mut rewritten = String::with_capacity(sql.len());
    while let Some(first) = sql.chars().next() {
        let through = |end: &str, from: usize| sql[from..].find(end).map_or(sql.len(), |at| from + at + end.len());
        let length = match sql.as_bytes() {
            [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] => 2,
            [b'/', b'*', ..] => through("*/", 2),
            [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => through("\n", 0),
            [b'`', ..] => quoted_length(sql.as_bytes(), false),
            [b'"', ..] => quoted_length(sql.as_bytes(), has_escapes && !ansi_quotes),
            [b'\'', ..] => quoted_length(sql.as_bytes(), has_escapes),
            _ => first.len_utf8(),
        };
        let token;
        (token, sql) = sql.split_at(length);
        match token.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(name) if ansi_quotes && name.contains('\\') => {
                rewritten += &format!("`{}`", name.replace("\"\"", "\"").replace('`', "``"));
            }
            _ if token.starts_with("/*+") && !is_plain_hint(token) => rewritten += &token.replacen("/*", "/* ", 1),
            _ => rewritten += token,
        }
    }
    rewritten
}

/// Whether all its quotes are of one kind and closed, and it has no comment or command.
fn is_plain_hint(hint: &str) -> bool {
    let counts = ['\'', '"', '`'].map(|quote| hint.matches(quote).count());
    let has_syntax = ["\\", "#", "--"].iter().any(|syntax| hint.contains(syntax)) || hint[2..].contains("/*");
    !has_syntax && counts.iter().all(|count| count % 2 == 0) && counts.iter().filter(|count| **count > 0).count() <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_the_client_would_split_or_run_is_protected() {
        assert_eq!(lines("DO 1", "MSSQL"), "EXECUTE IMMEDIATE x'444f2031';");
        assert_eq!(lines("DO ';;0;'", ""), "DELIMITER ;;1;\nDO ';;0;'\n;;1;\nDELIMITER ;");
        assert_eq!(delimiter(&(0..200_000).map(|number| format!(";;{number}")).collect::<String>()), ";;200000;");
        assert_eq!(for_client(r#"SELECT '"' "a""\", "b" -- ""#, true, true), r#"SELECT '"' `a"\`, "b" -- ""#);
        assert_eq!(for_client(r"SELECT /*+ \! id */ /*+ BKA(`t`) */ 1", false, true), r"SELECT /* + \! id */ /*+ BKA(`t`) */ 1");
    }
}
