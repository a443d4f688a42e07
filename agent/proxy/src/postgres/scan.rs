//! Finds the names of custom settings, such as `app.tenant`, which the server cannot list.
//!
//! The search does not parse SQL, so it also sees into `DO` blocks and dynamic statements. A name too many is harmless, because
//! the values come from the server.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::bytes::Regex;

const NAMES_MAX: usize = 512;
const NAME_LENGTH_MAX: usize = 255;

/// `~` stands for white space and comments.
fn pattern(text: &str) -> Regex {
    let text = text.replace('~', r"(?:\s|/\*(?:[^*]|\*+[^*/])*\*+/|--[^\n]*\n)*").replace("WORD", r#"[\w$"\x80-\xff]+"#);
    Regex::new(&format!("(?isx-u){text}")).expect("the patterns are tested")
}

static MENTION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"\bset\b ~ (?:(?:session|local)\b ~)? (?<set>WORD (?:\s*\.\s* WORD)+) ~ (?:=|\bto\b|\bfrom\b)
         | \bcurrent_setting"? ~ \( ~ '+ (?<read>WORD (?:\. WORD)+) '
         | (?<call>\bset_config"? ~ \()
         | (?<dynamic>(?:\bexecute|\b(?:format|concat)\s*\(|=|\bdefault) [\s(]* (?:e?'|\$\w*\$) \s* set \s+ (?:session\s+)? [\w."]* (?:%|(?:'|\$\w*\$)\s*\|\||\.'\s*,))
         | (?<obscure>\bset\b ~ (?:session\b ~)? (?:(?:WORD\.)* u&" | WORD \s* (?:\.\s*(?:/\*|--) | /\*[^*]*\*/\s*\.) | /\*[^*]*/\*))
         | \b(?:lastval|currval) \s* \("#,
    )
});
/// The first argument of `set_config`, if it is a literal or a parameter.
static ARGUMENT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"\A ~ (?:cast\s*)? [\s(]* (?:(?:e?'+|\$\w*\$) (?<name>WORD (?:\. WORD)*) (?:'+|\$\w*\$) | \$(?<parameter>\d{1,4})) (?:\s*(?:::|as\s)[\w\s]+|[\s)])* ~ ,",
    )
});
/// The arguments of a `set_config` whose effect ends with the transaction.
static LOCAL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\A (?:[^()']|'[^']*'|\((?:[^()']|'[^']*'|\([^()]*\))*\))* , \s* (?:is_local\s*=>\s*)? true \s* \)")
});
static DOTTED: LazyLock<Regex> = LazyLock::new(|| pattern(r"WORD (?:\. WORD)+"));

#[derive(Clone, Default)]
pub(super) struct Names {
    pub(super) known: BTreeSet<Vec<u8>>,
    /// Some name is computed at run time.
    pub(super) computed: bool,
    /// There are more names than the proxy keeps.
    pub(super) overflowed: bool,
    /// `lastval` or `currval` occurs. One search finds these too, because it runs on every statement.
    pub(super) reads_sequence: bool,
}

pub(crate) fn is_custom_setting(name: &[u8]) -> bool {
    let is_word = |part: &[u8]| {
        part.first().is_some_and(|first| !first.is_ascii_digit())
            && part.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..))
    };
    name.contains(&b'.') && name.split(|byte| *byte == b'.').all(is_word)
}

impl Names {
    pub(super) fn add(&mut self, name: &[u8]) {
        let name: Vec<_> =
            name.iter().filter(|byte| **byte != b'"' && !byte.is_ascii_whitespace()).map(u8::to_ascii_lowercase).collect();
        if !is_custom_setting(&name) || self.known.contains(&name) {
            return;
        }
        if self.known.len() < NAMES_MAX && name.len() <= NAME_LENGTH_MAX {
            self.known.insert(name);
        } else {
            self.overflowed = true;
        }
    }

    /// Adds whatever looks like a name.
    pub(super) fn add_all(&mut self, text: &[u8]) {
        DOTTED.find_iter(text).for_each(|name| self.add(name.as_bytes()));
    }

    /// Searches a statement, and returns the numbers of the parameters that hold names.
    pub(super) fn scan_with_parameters(&mut self, sql: &[u8]) -> BTreeSet<u16> {
        let mut parameters = BTreeSet::new();
        // Unlike the search for groups, this allocates nothing.
        if !MENTION.is_match(sql) {
            return parameters;
        }
        for mention in MENTION.captures_iter(sql) {
            if let Some(name) = mention.name("set").or_else(|| mention.name("read")) {
                self.add(name.as_bytes());
            } else if let Some(call) = mention.name("call") {
                parameters.extend(self.scan_arguments(&sql[call.end()..]));
            } else if mention.name("dynamic").or_else(|| mention.name("obscure")).is_some() {
                self.computed = true;
            } else {
                self.reads_sequence = true;
            }
        }
        parameters
    }

    /// Searches text whose parameters the proxy will not see.
    pub(super) fn scan(&mut self, sql: &[u8]) {
        self.computed |= !self.scan_with_parameters(sql).is_empty();
    }

    fn scan_arguments(&mut self, arguments: &[u8]) -> Option<u16> {
        // The limit keeps the time linear in the length of a statement.
        let arguments = &arguments[..arguments.len().min(4 * NAME_LENGTH_MAX)];
        let first = ARGUMENT.captures(arguments);
        if let Some(name) = first.as_ref().and_then(|first| first.name("name")) {
            self.add(name.as_bytes());
            return None;
        }
        if LOCAL.is_match(arguments) {
            return None;
        }
        self.computed |= first.is_none();
        str::from_utf8(first?.name("parameter")?.as_bytes()).ok()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(sql: &str) -> (Vec<String>, bool) {
        let mut names = Names::default();
        names.scan(sql.as_bytes());
        (names.known.into_iter().map(|name| String::from_utf8(name).unwrap()).collect(), names.computed)
    }

    #[test]
    fn literal_names_are_found() {
        for sql in [
            "SET app.tenant = 1",
            "set /* why */ session \"App\" . tenant to 'x'",
            "SET \"app.tenant\"=1",
            "SELECT pg_catalog.set_config('app.tenant'::text, f(x), false)",
            "SELECT set_config(('app.tenant'), ('1'), false)",
            "DO 'BEGIN PERFORM set_config(''app.tenant'', ''1'', false); END'",
            "EXECUTE format('SET app.tenant = %L', id)",
            "SELECT current_setting('app.tenant')",
        ] {
            assert_eq!(scan(sql), (vec!["app.tenant".to_owned()], false), "{sql}");
        }
    }

    #[test]
    fn computed_names_are_noticed() {
        for sql in [
            "SELECT set_config('app.' || key, value, false)",
            "SELECT set_config('app.a' || key, ', true)', false)",
            "PREPARE p AS SELECT set_config($1, $2, false)",
            "EXECUTE format('SET %I = %L', key, value)",
            "EXECUTE 'SET app.' || key || ' = 1'",
            "SET U&\"app.t\\0065nant\" = 1",
        ] {
            assert!(scan(sql).1, "{sql}");
        }
    }

    #[test]
    fn ordinary_statements_have_none() {
        for sql in [
            "UPDATE t SET a = t.b",
            "SELECT set_config('search_path', '', false)",
            "SELECT set_config('app.' || key, lower(value), true)",
            "EXECUTE 'UPDATE t SET ' || assignments",
            "EXECUTE format('SET ROLE %I', name)",
        ] {
            assert_eq!(scan(sql), (vec![], false), "{sql}");
        }
    }
}
