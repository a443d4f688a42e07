//! Searches SQL for the session state that the server does not report.
//!
//! The search ignores quoting, so it covers function bodies and works in any encoding. It examines each keyword that can access a
//! setting. If it does not recognize the syntax after the keyword, it assumes that any setting may be accessed. Mistaking other
//! text for a setting's name is harmless.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::bytes::Regex;

use super::custom_settings::{Access, SettingNames, is_name_byte};
use super::parse_context;

/// Bytes examined after a keyword, to keep the search linear. Long statements are scanned in overlapping chunks; this must not
/// exceed the overlap.
const LOOKAHEAD: usize = 1000;

/// Compiles a regex in which `~` stands for white space and unnested comments, and `WORD` for an identifier.
pub(super) fn pattern(text: &str) -> Regex {
    let text =
        text.replace('~', r"(?:\s|/\*(?:[^*/]|/[^*/]|\*+[^*/])*\*+/|--[^\n\r]*[\n\r])*").replace("WORD", r"[\w$\x80-\xff]+");
    Regex::new(&format!("(?isx-u){text}")).expect("the patterns are tested")
}

static KEYWORD: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\bu&"
         | \b(?:set|reset|show|set_config|current_setting|execute|prepare|do|lastval|currval|setseed|pg_settings|query_to_xml\w*|ts_stat|ts_rewrite)\b"#,
    )
});
/// A first argument that is a literal or a parameter.
static NAME_ARGUMENT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\A "? ~ \( ~ (?:NAME | (?:cast\s*)? \(\s* NAME \s*\) CAST) ~ [,)]"#
            .replace("NAME", r"(?:(?:e?'+|\$\w*\$) (WORD (?:\. WORD)*) (?:'+|\$\w*\$) | \$(\d{1,4})) CAST")
            .replace("CAST", r"(?:\s*(?:::|as\s)\s*(?:text|varchar|character\svarying))?")
            .as_str(),
    )
});
/// The fixed start of a first argument that is computed.
static NAME_PREFIX: LazyLock<Regex> = LazyLock::new(|| pattern(r#"\A "? [\s(]+ (?:(?:format|concat)\s*\(\s*)? '+ (WORD\.)"#));
/// The arguments of a `set_config` whose effect ends with the transaction.
static LOCAL_SET_CONFIG: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\A \s*\( (?:[^()']|'[^']*'|\((?:[^()']|'[^']*'|\([^()]*\))*\))* , \s* (?:is_local\s*=>\s*)? true \s* \)")
});
/// Matches the argument of an `EXECUTE` that cannot run a `SET`. Such an argument builds a single statement that starts with a
/// fixed keyword, and inserts only quoted identifiers and literals into it.
static FIXED_STATEMENT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        &r"\A \s* (?: VERB (?:[^';\\]|'')* ' (?:\s*\|\|\s* (?:'(?:[^';\\]|'')*' | quote_(?:ident|literal|nullable)\([\w.\s:]*\)))*
                    | format\s*\(\s* VERB (?:[^';\\%]|''|%(?:\d+\$)?[IL%])* ' \s* , (?:[^()';]|'[^'\\]*'|\([^()]*\))* \) )
           \s* (?:;|(?:into|using|loop)\b)"
            .replace("VERB", r"'\s*(?:select|insert|update|delete|merge|with|truncate|create|alter|drop|refresh|analyze|lock)\s"),
    )
});
/// What follows `DO` in a block that has no escapes.
static PLAIN_BLOCK: LazyLock<Regex> = LazyLock::new(|| pattern(r"\A ~ (?:language\s+plpgsql ~)? \$"));
static DO_BLOCK: LazyLock<Regex> = LazyLock::new(|| pattern(r"\A ~ (?:language\b|\$|e?'|u&|/\*)"));
static OTHER_LANGUAGE: LazyLock<Regex> = LazyLock::new(|| pattern(r#"\blanguage ~ ["']? pl(?:[^p]|p[^g])"#));
static ROUTINE_DEFINITION: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b(?:create|replace) ~ (?:function|procedure)\b"));
/// Matches an exception handler that would catch the error that `currval` raises before the session has called `nextval`.
static CATCHES_ERROR: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b(?:when|or) ~ (?:others|object_not_in_prerequisite_state|sqlstate ~ '+55000)\b"));
/// Matches if the preceding statement has advanced a sequence.
static ADVANCES_SEQUENCE: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b(?:insert\s+into|nextval)\b [^;]* (?:;[^;]*)? \z"));
static UPDATE_TARGET: LazyLock<Regex> = LazyLock::new(|| pattern(r#"\bupdate ~ [\w."]* \z"#));
static DEALLOCATE: LazyLock<Regex> = LazyLock::new(|| pattern(r"\A \s* deallocate \s+ (?:prepare \s+)? (WORD) [\s;]* \z"));
static DOTTED_NAME: LazyLock<Regex> = LazyLock::new(|| pattern(r"WORD (?:\. WORD)+"));

#[derive(Clone, Default)]
pub(super) struct Findings {
    pub(super) names: SettingNames,
    /// The numbers of the bind parameters that hold setting names.
    pub(super) parameters: BTreeSet<(u16, Access)>,
    /// A bit mask of the groups of parser-affecting settings ([`parse_context`]) that the SQL changes.
    pub(super) changed_setting_groups: u8,
    pub(super) has_prepare: bool,
    pub(super) seeds_random: bool,
    pub(super) reads_sequence: bool,
    /// The SQL reads `currval` or `lastval` and catches their error. That would hide that a move to a new primary lost the value.
    pub(super) catches_sequence_error: bool,
    /// The text has procedural code, in which `EXECUTE` runs a string.
    pub(super) has_procedural_code: bool,
}

impl Findings {
    pub(super) fn of(sql: &[u8], has_procedural_code: bool) -> Self {
        let mut findings = Self { has_procedural_code, ..Self::default() };
        let (mut executes, mut needs_sequence) = (false, false);
        for keyword in KEYWORD.find_iter(sql) {
            let before = &sql[keyword.start().saturating_sub(LOOKAHEAD)..keyword.start()];
            let rest = &sql[keyword.end()..sql.len().min(keyword.end() + LOOKAHEAD)];
            match &keyword.as_bytes().to_ascii_lowercase()[..] {
                b"execute" => executes |= !FIXED_STATEMENT.is_match(rest),
                b"lastval" | b"currval" => {
                    findings.reads_sequence = true;
                    needs_sequence |= !ADVANCES_SEQUENCE.is_match(before);
                }
                keyword => findings.scan_keyword(keyword, before, rest),
            }
        }
        findings.names.has_hidden_writes |= executes && (findings.has_procedural_code || ROUTINE_DEFINITION.is_match(sql));
        findings.names.has_hidden_writes |= findings.has_procedural_code && OTHER_LANGUAGE.is_match(sql);
        findings.catches_sequence_error = needs_sequence && CATCHES_ERROR.is_match(sql);
        findings
    }

    /// Treats setting names passed as bind parameters as unknown. For SQL whose parameter values the proxy will not see.
    pub(super) fn with_unknown_parameters(mut self) -> Self {
        std::mem::take(&mut self.parameters).into_iter().for_each(|(_, access)| self.names.add_computed(access, b""));
        self
    }

    pub(super) fn add(&mut self, access: Access, name: &[u8]) {
        self.names.add(access, name);
        if access != Access::Read {
            self.changed_setting_groups |= parse_context::group_of(name);
        }
    }

    fn scan_keyword(&mut self, keyword: &[u8], before: &[u8], rest: &[u8]) {
        let previous = before.iter().rfind(|byte| !matches!(byte, b' ' | b'\t'));
        // In PL/pgSQL, a statement also begins after a word such as `BEGIN` or `THEN`.
        let is_first =
            previous.is_none_or(|byte| !byte.is_ascii_alphanumeric()) || self.has_procedural_code && !follows_a_name(before);
        match keyword {
            // If `SET` follows an identifier, record only custom settings. In `UPDATE users SET role`, `role` is a column. But
            // `CREATE FUNCTION … SET app.tenant` does assign a setting.
            b"set" if follows_a_name(before) => self.names.add(Access::Write, &take_name(&mut &*rest)),
            b"set" | b"reset" => self.scan_statement(Access::Write, rest),
            b"show" if is_first || self.has_procedural_code => self.scan_statement(Access::Read, rest),
            // Without arguments, this is a column named after the function. But `name.current_setting` can be a call.
            b"set_config" if !may_have_arguments(rest) => {}
            b"current_setting" if !may_have_arguments(rest) && previous != Some(&b'.') => {}
            b"set_config" => {
                self.scan_call(if LOCAL_SET_CONFIG.is_match(rest) { Access::LocalWrite } else { Access::Write }, rest)
            }
            b"current_setting" => self.scan_call(Access::Read, rest),
            b"prepare" => self.has_prepare |= is_first,
            b"setseed" => self.seeds_random = true,
            b"do" if is_first && previous != Some(&b'\'') && DO_BLOCK.is_match(rest) => {
                self.has_procedural_code = true;
                self.names.has_hidden_writes |= !PLAIN_BLOCK.is_match(rest);
            }
            b"pg_settings" if UPDATE_TARGET.is_match(before) => self.changed_setting_groups = u8::MAX,
            b"do" | b"show" | b"pg_settings" => {}
            // A Unicode-escaped identifier may name any function or setting, so assume that any setting is accessed.
            b"u&\"" => [Access::LocalWrite, Access::Read].into_iter().for_each(|access| self.names.add_computed(access, b"")),
            _runs_a_query => self.names.has_hidden_writes = true,
        }
    }

    fn scan_call(&mut self, access: Access, rest: &[u8]) {
        let argument = NAME_ARGUMENT.captures(rest);
        let group = |first: usize| argument.as_ref().and_then(|found| found.get(first).or_else(|| found.get(first + 2)));
        if let Some(name) = group(1) {
            self.add(access, name.as_bytes());
        } else if let Some(number) = group(2).and_then(|number| str::from_utf8(number.as_bytes()).ok()?.parse().ok()) {
            self.parameters.insert((number, access));
        } else {
            self.names.add_computed(
                access,
                NAME_PREFIX.captures(rest).and_then(|found| found.get(1)).map_or(&[], |start| start.as_bytes()),
            );
        }
    }

    /// Records the setting that a `SET`, `RESET` or `SHOW` accesses. `text` is what follows the keyword.
    fn scan_statement(&mut self, mut access: Access, text: &[u8]) {
        let mut rest = text;
        let mut name = take_name(&mut rest);
        while matches!(&name[..], b"local" | b"session") {
            access = if name == b"local" && access == Access::Write { Access::LocalWrite } else { access };
            name = take_name(&mut rest);
        }
        self.add(access, &name);
        self.seeds_random |= name == b"seed" && access != Access::Read;
        let is_truncated = rest.is_empty() && text.len() == LOOKAHEAD;
        let is_continued =
            matches!(rest, [b'%', ..]) || rest.strip_prefix(b"'").is_some_and(|rest| rest.trim_ascii_start().starts_with(b"||"));
        if access == Access::Read && (is_truncated || is_continued)
            || self.has_procedural_code && is_continued && name.contains(&b'.')
        {
            self.names.add_computed(access, &name);
        }
        self.names.has_hidden_writes |= is_truncated;
    }
}

/// The statement's name, if `sql` is a single `DEALLOCATE` as drivers write it.
pub(super) fn deallocated_name(sql: &[u8]) -> Option<Vec<u8>> {
    DEALLOCATE.is_match(sql).then(|| Some(DEALLOCATE.captures(sql)?[1].to_ascii_lowercase()))?
}

/// Finds everything that looks like the name of a custom setting.
pub(super) fn dotted_names(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    DOTTED_NAME.find_iter(text).map(|name| name.as_bytes())
}

fn may_have_arguments(text: &[u8]) -> bool {
    let mut rest = text.strip_prefix(b"\"").unwrap_or(text);
    skip_space(&mut rest);
    // Accept a quote too: it may end one fragment of dynamic SQL, with the arguments in the next.
    rest.first().map_or(text.len() == LOOKAHEAD, |next| matches!(next, b'(' | b'\''))
}

/// Whether `before` ends in an identifier, so that no statement can begin here.
fn follows_a_name(before: &[u8]) -> bool {
    let line = before.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    let word = line.strip_suffix(b"\"").unwrap_or(line).rsplit(|byte| !is_name_byte(byte)).next().unwrap_or_default();
    let starts_statement =
        ["", "begin", "then", "else", "loop"].iter().any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()));
    let may_be_comment = line.len() > LOOKAHEAD / 2 || line.windows(2).any(|pair| pair == b"--");
    !starts_statement && !may_be_comment && !word.contains(&b'$')
}

/// Takes identifiers that are joined by dots, and the white space around them.
fn take_name(rest: &mut &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        skip_space(rest);
        let is_quoted = skip(rest, b"\"");
        let length = rest.iter().take_while(|byte| is_name_byte(byte) || is_quoted && **byte == b'.').count();
        name.extend(rest.split_off(..length).unwrap_or_default().to_ascii_lowercase());
        if is_quoted {
            skip(rest, b"\"");
        }
        skip_space(rest);
        if !skip(rest, b".") {
            return name;
        }
        name.push(b'.');
    }
}

fn skip(rest: &mut &[u8], start: &[u8]) -> bool {
    rest.strip_prefix(start).inspect(|after| *rest = after).is_some()
}

fn skip_space(rest: &mut &[u8]) {
    let mut depth = 0;
    loop {
        (depth, *rest) = match *rest {
            [b'/', b'*', after @ ..] => (depth + 1, after),
            [b'*', b'/', after @ ..] if depth > 0 => (depth - 1, after),
            [first, after @ ..] if depth > 0 || matches!(first, b'\t'..=b'\r' | b' ') => (depth, after),
            [b'-', b'-', after @ ..] => (0, &after[after.iter().take_while(|byte| !b"\r\n".contains(byte)).count()..]),
            _ => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The setting names in a function's body, and whether it may assign other settings.
    fn scan(sql: &str) -> (Vec<String>, bool) {
        let names = Findings::of(sql.as_bytes(), true).with_unknown_parameters().names;
        let has_others = !matches!(names.check(&[]), Ok(None));
        (names.known.into_iter().map(|name| String::from_utf8(name).unwrap()).collect(), has_others)
    }

    #[test]
    fn computed_setting_name_needs_a_configured_setting_with_the_same_prefix() {
        for setter in ["set_config('app.' || key, value, false)", "set_config(key, value, false)", "EXECUTE statement"] {
            let names = Findings::of(format!("{setter}; current_setting('app.' || key)").as_bytes(), true).names;
            assert!(names.check(&["app.tenant".to_owned()]).is_ok(), "{setter}");
            assert!(names.check(&["audit.user".to_owned()]).is_err(), "{setter}");
        }
    }

    #[test]
    fn column_is_not_mistaken_for_a_setting() {
        let changes = |sql: &str| Findings::of(sql.as_bytes(), false).changed_setting_groups != 0;
        assert!(!changes("UPDATE \"users\"\nSET role = 1"));
        assert!(changes("-- update users\nSET role = a") && changes("DO $$BEGIN SET ROLE a; END$$"));
    }

    #[test]
    fn literal_setting_names_are_found() {
        for sql in [
            "SET app.tenant = 1",
            "set /* why */ session \"App\" . tenant to 'x'",
            "SET \"app.tenant\"=1",
            "SELECT pg_catalog.set_config('app.tenant'::text, f(x), false)",
            "SELECT set_config(('app.tenant'), ('1'), false)",
            "DO 'BEGIN PERFORM set_config(''app.tenant'', ''1'', false); END'",
            "EXECUTE format('SET app.tenant = %L', id)",
            "SELECT current_setting('app.tenant')",
            "SELECT set_config('app.tenant', 'a', false) AS set_config;",
        ] {
            let names = Findings::of(sql.as_bytes(), true).names;
            assert!(scan(sql).0 == ["app.tenant"] && names.check(&[]).is_ok(), "{sql}");
        }
    }

    #[test]
    fn computed_setting_names_are_detected() {
        for sql in [
            "SELECT set_config('app.' || key, value, false)",
            "SELECT set_config('app.a' || key, ', true)', false)",
            "PREPARE p AS SELECT set_config($1, $2, false)",
            "EXECUTE format('SET %I = %L', key, value)",
            "EXECUTE 'SET app.' || key || ' = 1'",
            "SELECT set_config('app.' || key, lower(value), true)",
            "EXECUTE 'UPDATE t SET ' || assignments;",
            "EXECUTE format('SELECT 1; SET %I = 1', name);",
            "SET U&\"app.t\\0065nant\" = 1",
        ] {
            assert!(scan(sql).1, "{sql}");
        }
    }

    #[test]
    fn ordinary_statements_have_no_custom_settings() {
        for sql in [
            "UPDATE t SET a = t.b",
            "SELECT set_config('search_path', '', false)",
            "UPDATE t SET title = 'Set 20% discount'",
            "EXECUTE format('INSERT INTO %I SELECT ($1).*', TG_TABLE_NAME || '_log') USING NEW;",
            "EXECUTE 'DELETE FROM ' || quote_ident(name);",
        ] {
            assert_eq!(scan(sql), (vec![], false), "{sql}");
        }
    }
}
