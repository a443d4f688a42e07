//! Recognizes the statements that create or remove session state which the server cannot list.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use regent_proxyapi::programs::{FOUND_ROWS, NameKey, PREPARE_VARIABLES, ROW_COUNT, SEQUENCE_VALUE, WARNINGS};

use super::kill::FIRST_ID;
use super::lexer::{Lexer, Token};
use super::programs::Names;

/// At most this many tokens of a statement are kept to recognize it.
const TOKENS_MAX: usize = 1024;
/// Statements that are searched only for function calls.
const DML_KEYWORDS: &[&str] = &["select", "insert", "update", "delete", "replace", "with"];
/// Variables that act on the next statement only, or cannot be read back.
const ONE_TIME_VARIABLES: &[&str] = &["timestamp", "insert_id", "rand_seed1", "rand_seed2", "gtid_next", "gtid_seq_no"];

type Name = Vec<u8>;

/// State that ties a session to its server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    TableLocks,
    BackupLock(&'static str),
    /// The database, if the statement names it, and the table.
    TemporaryTable(Option<Name>, Name),
    Handler(Name),
    Variable(Name),
    /// `SET TRANSACTION` without `SESSION`.
    NextTransaction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Acquire(Resource),
    Release(Resource),
    GetLock,
    ReleaseLock,
    ReleaseAllLocks,
    /// The statement increments this status variable.
    IncrementCounter(&'static str),
    Rename,
    Use(Name),
    Assign(Name),
    /// Assigns a variable that affects how statements are prepared. The hash identifies the value if it is a constant.
    SetPrepareVariable(&'static str, Option<u64>),
    Prepare {
        name: Name,
        is_repeatable: bool,
        inner: Box<DynamicSql>,
    },
    Execute(Name),
    Deallocate(Name),
    Kill {
        query_only: bool,
        id: u32,
    },
}

/// What a statement in a string literal (`PREPARE`, `EXECUTE IMMEDIATE`) refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DynamicSql {
    pub(super) names: Names,
    pub(super) results_read: u16,
    pub(super) has_time_literal: bool,
}

/// What the statements of one request do if they succeed.
#[derive(Clone, Debug, Default)]
pub(super) struct Effects {
    pub(super) list: Vec<Effect>,
    pub(super) statements: usize,
    /// The request has a stored program's body, whose statements may not run.
    pub(super) is_compound: bool,
    /// A bit mask of the results of earlier statements, such as `ROW_COUNT()`, that the request reads. `results_overwritten` has
    /// those that it certainly overwrites.
    pub(super) results_read: u16,
    pub(super) results_overwritten: u16,
    pub(super) calcs_found_rows: bool,
    /// The request writes to a table, which starts a transaction and so consumes a pending `SET TRANSACTION`.
    pub(super) changes_rows: bool,
    /// A string literal may be a date or time, which the server may convert to the session's time zone at prepare time.
    pub(super) has_time_literal: bool,
    pub(super) names: Names,
    is_dynamic_sql: bool,
    pub(super) defines_program: bool,
}

/// The tokens of a statement that are not yet matched.
struct TokenCursor<'a>(&'a [Token<'a>]);

impl Effects {
    pub(super) fn of(sql: &[u8], backslash_escapes: bool) -> Self {
        Self::default().scan(Lexer::new(sql, backslash_escapes))
    }

    fn scan(mut self, mut lexer: Lexer<'_>) -> Self {
        while let Some(first) = lexer.find(|token| !matches!(token, Token::Symbol(b';' | b'('))) {
            let is_dml = first.is_any(DML_KEYWORDS);
            let (mut tokens, mut previous) = (if is_dml { Vec::new() } else { vec![first] }, first);
            let mut may_call = self.is_compound || first.is_any(&["call", "begin", "declare"]);
            self.record_name(first, self.is_compound);
            for token in lexer.by_ref().take_while(|token| *token != Token::Symbol(b';')) {
                self.scan_token_pair(previous, token);
                self.record_name(token, may_call);
                may_call |= !is_dml && token.is_any(&["call", "then", "loop"]);
                if !is_dml && tokens.len() < TOKENS_MAX {
                    tokens.push(token);
                }
                previous = token;
            }
            self.scan_statement(TokenCursor(&tokens));
            self.statements += 1;
            if self.is_compound {
                self.names.is_dynamic |= !self.defines_program && TokenCursor(&tokens).has(&["execute", "set"]);
            } else {
                self.names.is_dynamic |= tokens.len() == TOKENS_MAX && first.is("set");
                self.changes_rows = first.is_any(&["insert", "update", "delete", "replace"]);
                self.results_overwritten |= ROW_COUNT | if self.changes_rows { WARNINGS } else { 0 };
                self.results_overwritten |= if first.is("select") { FOUND_ROWS } else { 0 };
            }
        }
        self
    }

    pub(super) fn include(&mut self, inner: &DynamicSql) {
        self.names.extend(&inner.names);
        self.results_read |= inner.results_read;
    }

    fn record_name(&mut self, token: Token<'_>, may_call: bool) {
        if let Token::Quoted(b'\'' | b'"', [b'0'..=b'9', b'0'..=b'9', _, _, _, _, ..]) = token {
            self.has_time_literal = true;
        }
        let name = match token {
            Token::Word(word) if !word.iter().all(u8::is_ascii_digit) => NameKey::new(word),
            Token::Quoted(b'`' | b'"', text) => NameKey::new(text),
            _ => return,
        };
        self.names.add(name);
        if may_call {
            self.names.add(name.of_procedure());
        }
    }

    /// Scans the statement in a string literal. Also returns whether it is free of effects on session state.
    fn scan_dynamic(&self, tokens: &[Token<'_>]) -> (DynamicSql, bool) {
        let text = match tokens {
            [literal @ Token::Quoted(b'\'' | b'"', _), rest @ ..] if rest.first().is_none_or(|next| next.is("using")) => {
                literal.name()
            }
            _ => None,
        };
        // The server refuses dynamic SQL inside dynamic SQL, so do not recurse.
        let Some(text) = text.filter(|_| !self.is_dynamic_sql) else { return (DynamicSql::unknown(), false) };
        let mut inner = Self { is_dynamic_sql: true, ..Self::default() }.scan(Lexer::new(&text, true));
        // Whether a backslash escapes depends on `sql_mode` and the character set, so scan both readings.
        if text.contains(&b'\\') {
            inner = inner.scan(Lexer::new(&unescape(&text), true));
        }
        let is_repeatable = inner.list.is_empty() && inner.results_read == 0;
        inner.names.is_dynamic |= !inner.list.is_empty();
        (
            DynamicSql { names: inner.names, results_read: inner.results_read, has_time_literal: inner.has_time_literal },
            is_repeatable,
        )
    }

    fn record_read(&mut self, results: u16) {
        self.results_read |= results & !self.results_overwritten;
    }

    fn scan_token_pair(&mut self, first: Token<'_>, second: Token<'_>) {
        // The server accepts quoted names for most of its functions, so treat a quoted name as a word.
        let first = if let Token::Quoted(b'`' | b'"', name) = first { Token::Word(name) } else { first };
        match (first, second) {
            (_, Token::Symbol(b'(')) if first.is("get_lock") => self.list.push(Effect::GetLock),
            (_, Token::Symbol(b'(')) if first.is("release_lock") => self.list.push(Effect::ReleaseLock),
            (_, Token::Symbol(b'(')) if first.is("release_all_locks") => self.list.push(Effect::ReleaseAllLocks),
            (_, Token::Symbol(b'(')) if first.is("row_count") => self.record_read(ROW_COUNT),
            (_, Token::Symbol(b'(')) if first.is("found_rows") => self.record_read(FOUND_ROWS),
            (_, Token::Symbol(b'(')) if first.is("lastval") => self.record_read(SEQUENCE_VALUE),
            (_, Token::Symbol(_) | Token::Quoted(..)) => {}
            (Token::Symbol(b'@' | b'.'), _) if second.is_any(&["warning_count", "error_count"]) => self.record_read(WARNINGS),
            (Token::Symbol(b'.'), _) if second.is("currval") => self.record_read(SEQUENCE_VALUE),
            _ if first.is("previous") && second.is("value") => self.record_read(SEQUENCE_VALUE),
            _ if second.is("diagnostics") && first.is_any(&["get", "current"]) => self.record_read(ROW_COUNT | WARNINGS),
            _ if first.is("show") && second.is_any(&["warnings", "errors", "count"]) => self.record_read(WARNINGS),
            _ => self.calcs_found_rows |= second.is("sql_calc_found_rows"),
        }
    }

    /// Records the effects of one statement, based on its leading keywords. Returns `None` if it ends too early to have an
    /// effect.
    fn scan_statement(&mut self, mut rest: TokenCursor<'_>) -> Option<()> {
        use Effect::{Acquire, IncrementCounter, Release};
        let list = &mut self.list;
        match &rest.name()?.to_ascii_lowercase()[..] {
            b"set" => self.scan_set(rest),
            b"create" => self.scan_create(rest)?,
            b"use" => list.push(Effect::Use(rest.name()?)),
            b"commit" | b"rollback" => list.push(Release(Resource::NextTransaction)),
            b"lock" if rest.eat("instance") => list.push(Acquire(Resource::BackupLock("instance"))),
            b"unlock" if rest.eat("instance") => list.push(Release(Resource::BackupLock("instance"))),
            b"lock" => list.extend([Acquire(Resource::TableLocks), IncrementCounter("Com_lock_tables")]),
            // `FLUSH STATUS` resets the counters that reveal what stored programs did, so tie the session to its server.
            b"flush" if rest.has(&["status"]) => list.push(Acquire(Resource::Variable(b"status".to_vec()))),
            b"flush" if rest.has(&["lock", "export"]) => list.push(Acquire(Resource::TableLocks)),
            b"unlock" => list.push(Release(Resource::TableLocks)),
            b"backup" if rest.eat("stage end") => list.push(Release(Resource::BackupLock("stage"))),
            b"backup" if rest.eat("unlock") => list.push(Release(Resource::BackupLock("table"))),
            b"backup" => list.push(Acquire(Resource::BackupLock(if rest.eat("stage") { "stage" } else { "table" }))),
            b"handler" => self.scan_handler(rest)?,
            b"rename" => list.push(Effect::Rename),
            b"alter" if rest.has(&["rename"]) => list.push(Effect::Rename),
            b"prepare" => {
                let name = rest.name()?.to_ascii_lowercase();
                rest.eat("from");
                let (inner, is_repeatable) = self.scan_dynamic(rest.0);
                self.list.push(Effect::Prepare { name, is_repeatable, inner: Box::new(inner) });
            }
            b"drop" | b"deallocate" if rest.eat("prepare") => list.push(Effect::Deallocate(rest.name()?.to_ascii_lowercase())),
            b"drop" if ["table", "tables", "temporary table", "temporary tables"].iter().any(|words| rest.eat(words)) => {
                rest.eat("if exists");
                list.extend(
                    rest.0.split(|token| *token == Token::Symbol(b',')).filter_map(|name| TokenCursor(name).table()).map(Release),
                );
            }
            b"execute" if rest.eat("immediate") => self.include(&self.scan_dynamic(rest.0).0),
            b"execute" => list.push(Effect::Execute(rest.name()?.to_ascii_lowercase())),
            b"kill" => self.scan_kill(rest)?,
            b"begin" => self.is_compound |= !rest.0.is_empty() && !rest.eat("work"),
            b"if" | b"case" | b"loop" | b"while" | b"repeat" | b"for" | b"declare" => self.is_compound = true,
            _ => {}
        }
        Some(())
    }

    fn scan_create(&mut self, mut rest: TokenCursor<'_>) -> Option<()> {
        rest.eat("or replace");
        if rest.eat("table") {
            self.list.push(Effect::IncrementCounter("Com_create_table"));
        } else if rest.eat("temporary table") || rest.eat("temporary sequence") {
            rest.eat("if not exists");
            self.list.extend(["Com_create_table", "Com_create_temporary_table"].map(Effect::IncrementCounter));
            self.list.push(Effect::Acquire(rest.table()?));
        } else {
            self.defines_program |= rest.has(&["procedure", "function", "trigger", "event", "package"]);
            self.is_compound |= self.defines_program;
        }
        Some(())
    }

    fn scan_kill(&mut self, mut rest: TokenCursor<'_>) -> Option<()> {
        let query_only = !rest.eat("connection") && rest.eat("query");
        let [Token::Word(id)] = rest.0 else { return None };
        let id = str::from_utf8(id).ok()?.parse().ok()?;
        // A server-assigned ID would name another session on the next primary. Record a read of `ROW_COUNT()`, so that such a
        // `KILL` is refused as the first statement after a switchover.
        self.record_read(if id < FIRST_ID { ROW_COUNT } else { 0 });
        self.list.push(Effect::Kill { query_only, id });
        Some(())
    }

    fn scan_handler(&mut self, mut rest: TokenCursor<'_>) -> Option<()> {
        let (_, table) = rest.qualified_name()?;
        if rest.eat("open") {
            rest.eat("as");
            self.list.extend([
                Effect::Acquire(Resource::Handler(rest.name().unwrap_or(table))),
                Effect::IncrementCounter("Com_ha_open"),
            ]);
        } else if rest.eat("close") {
            self.list.push(Effect::Release(Resource::Handler(table)));
        }
        Some(())
    }

    fn scan_set(&mut self, mut rest: TokenCursor<'_>) {
        if rest.eat("transaction") {
            self.list.push(Effect::Acquire(Resource::NextTransaction));
        } else if rest.eat("resource group") {
            self.list.push(Effect::Acquire(Resource::Variable(b"resource group".to_vec())));
        } else if rest.eat("statement") {
            let inner = rest.0.iter().skip_while(|token| !token.is("for")).nth(1);
            self.names.is_dynamic |= !inner.is_some_and(|first| first.is_any(DML_KEYWORDS) || first.is("call"));
        } else if rest.0.first().is_some_and(|first| first.is("role")) {
            // Preparing a statement can run the functions in it, so the role affects prepared statements.
            self.list.push(Effect::SetPrepareVariable("role", Some(hash(rest.0))));
        } else {
            let mut depth = 0;
            let ends_assignment = |token: &Token<'_>| {
                depth += i32::from(*token == Token::Symbol(b'(')) - i32::from(*token == Token::Symbol(b')'));
                depth == 0 && *token == Token::Symbol(b',')
            };
            self.list.extend(rest.0.split(ends_assignment).filter_map(assignment_effects).flatten());
        }
    }
}

impl DynamicSql {
    pub(super) fn unknown() -> Self {
        let mut inner = Self::default();
        inner.names.is_dynamic = true;
        inner
    }
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied();
    let next = || match bytes.next()? {
        b'\\' => bytes.next().map(|byte| if b"nrt".contains(&byte) { b'\n' } else { byte }),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

fn hash(tokens: &[Token<'_>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    tokens.iter().filter_map(|token| token.name()).for_each(|text| text.hash(&mut hasher));
    hasher.finish()
}

/// The effects of one item of a `SET`.
fn assignment_effects(tokens: &[Token<'_>]) -> Option<Vec<Effect>> {
    let unprefixed = tokens.strip_prefix(&[Token::Symbol(b'@'); 2]);
    let mut rest = TokenCursor(unprefixed.unwrap_or(tokens));
    let has_scope = rest.eat("session") || rest.eat("local");
    rest.eat_symbol(b'.');
    let name = rest.name()?.to_ascii_lowercase();
    let is_literal = |token: &Token<'_>| !token.is("default") && !matches!(token, Token::Symbol(symbol) if *symbol != b'=');
    let value = rest.0.iter().all(is_literal).then(|| hash(rest.0));
    if let Some(variable) = PREPARE_VARIABLES.iter().chain(&["sql_mode", "time_zone"]).find(|known| known.as_bytes() == name) {
        return Some(vec![Effect::SetPrepareVariable(variable, value), Effect::Assign(name)]);
    }
    Some(vec![match str::from_utf8(&name).ok()? {
        "global" | "persist" | "persist_only" => return None,
        "names" => Effect::SetPrepareVariable("names", value),
        "charset" | "char" | "character" | "character_set_client" | "character_set_connection" | "collation_connection" => {
            Effect::SetPrepareVariable("names", None)
        }
        "transaction_isolation" | "transaction_read_only" | "tx_isolation" | "tx_read_only"
            if unprefixed.is_some() && !has_scope =>
        {
            Effect::Acquire(Resource::NextTransaction)
        }
        text if !ONE_TIME_VARIABLES.contains(&text) => Effect::Assign(name),
        _ if rest.has(&["default"]) => Effect::Release(Resource::Variable(name)),
        _ => Effect::Acquire(Resource::Variable(name)),
    }])
}

impl TokenCursor<'_> {
    /// Skips these keywords if all of them come next.
    fn eat(&mut self, keywords: &str) -> bool {
        let mut tokens = self.0.iter();
        let matches = keywords.split(' ').all(|keyword| tokens.next().is_some_and(|token| token.is(keyword)));
        if matches {
            self.0 = tokens.as_slice();
        }
        matches
    }

    fn eat_symbol(&mut self, symbol: u8) -> bool {
        self.0.first() == Some(&Token::Symbol(symbol)) && self.0.split_off_first().is_some()
    }

    fn has(&self, keywords: &[&str]) -> bool {
        self.0.iter().any(|token| token.is_any(keywords))
    }

    fn name(&mut self) -> Option<Name> {
        self.0.split_off_first()?.name()
    }

    fn qualified_name(&mut self) -> Option<(Option<Name>, Name)> {
        let first = self.name()?;
        Some(if self.eat_symbol(b'.') { (Some(first), self.name()?) } else { (None, first) })
    }

    fn table(&mut self) -> Option<Resource> {
        self.qualified_name().map(|(database, table)| Resource::TemporaryTable(database, table))
    }
}
