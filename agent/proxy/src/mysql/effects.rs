//! Recognizes the statements that create or remove session state which the server cannot list.

use std::hash::{DefaultHasher, Hasher as _};

use super::kill::FIRST_ID;
use super::lexer::{Lexer, Token};

// What a statement can learn about earlier ones, as bits.
pub(super) const ROW_COUNT: u8 = 1;
pub(super) const FOUND_ROWS: u8 = 2;
pub(super) const WARNINGS: u8 = 4;
pub(super) const SEQUENCE_VALUE: u8 = 8;

/// A statement is recognized by this many tokens.
const TOKENS_MAX: usize = 1024;
/// Statements that are searched only for function calls.
const ORDINARY: &[&str] = &["select", "insert", "update", "delete", "replace", "with"];
/// These act on the next statement only, or cannot be read back.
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
    Count(&'static str),
    Rename,
    Use(Name),
    Assign(Name),
    /// These two change how the server parses statements. The value identifies the assignment.
    CharacterSet(u64),
    SqlMode(u64),
    Prepare {
        name: Name,
        is_repeatable: bool,
    },
    Deallocate(Name),
    Kill {
        query_only: bool,
        id: u32,
    },
}

/// What the statements of one request do if they succeed.
#[derive(Clone, Debug, Default)]
pub(super) struct Effects {
    pub(super) list: Vec<Effect>,
    pub(super) statements: usize,
    /// The request has a stored program's body, whose statements may not run.
    pub(super) is_compound: bool,
    pub(super) reads: u8,
    pub(super) writes: u8,
    pub(super) counts_rows: bool,
}

/// The tokens of a statement that are not yet matched.
struct Rest<'a>(&'a [Token<'a>]);

impl Effects {
    pub(super) fn of(sql: &[u8], backslash_escapes: bool) -> Self {
        let (mut effects, mut lexer) = (Self::default(), Lexer::new(sql, backslash_escapes));
        while let Some(first) = lexer.find(|token| !matches!(token, Token::Symbol(b';' | b'('))) {
            let (is_ordinary, is_definition) = (first.is_any(ORDINARY), effects.is_compound || first.is("create"));
            let (mut tokens, mut previous) = (if is_ordinary { Vec::new() } else { vec![first] }, first);
            for token in lexer.by_ref().take_while(|token| *token != Token::Symbol(b';')) {
                if !is_definition {
                    effects.note_pair(previous, token);
                }
                if !is_ordinary && tokens.len() < TOKENS_MAX {
                    tokens.push(token);
                }
                previous = token;
            }
            effects.note_statement(Rest(&tokens));
            effects.statements += 1;
            effects.writes |= ROW_COUNT | WARNINGS;
            effects.writes |= if first.is_any(&["select", "with", "show", "call", "execute"]) { FOUND_ROWS } else { 0 };
        }
        effects
    }

    fn read(&mut self, what: u8) {
        self.reads |= what & !self.writes;
    }

    fn note_pair(&mut self, first: Token<'_>, second: Token<'_>) {
        match (first, second) {
            (_, Token::Symbol(b'(')) if first.is("get_lock") => self.list.push(Effect::GetLock),
            (_, Token::Symbol(b'(')) if first.is("release_lock") => self.list.push(Effect::ReleaseLock),
            (_, Token::Symbol(b'(')) if first.is("release_all_locks") => self.list.push(Effect::ReleaseAllLocks),
            (_, Token::Symbol(b'(')) if first.is("row_count") => self.read(ROW_COUNT),
            (_, Token::Symbol(b'(')) if first.is("found_rows") => self.read(FOUND_ROWS),
            (_, Token::Symbol(b'(')) if first.is("lastval") => self.read(SEQUENCE_VALUE),
            (_, Token::Symbol(_) | Token::Quoted(..)) => {}
            (Token::Symbol(b'@' | b'.'), _) if second.is_any(&["warning_count", "error_count"]) => self.read(WARNINGS),
            _ if second.is("currval") || (first.is("previous") && second.is("value")) => self.read(SEQUENCE_VALUE),
            _ if second.is("diagnostics") && first.is_any(&["get", "current"]) => self.read(ROW_COUNT | WARNINGS),
            _ if first.is("show") && second.is_any(&["warnings", "errors", "count"]) => self.read(WARNINGS),
            _ => self.counts_rows |= second.is("sql_calc_found_rows"),
        }
    }

    /// Returns `None` where a statement ends too early to have an effect.
    fn note_statement(&mut self, mut rest: Rest<'_>) -> Option<()> {
        use Effect::{Acquire, Count, Release};
        let list = &mut self.list;
        match &rest.name()?.to_ascii_lowercase()[..] {
            b"set" => self.note_set(rest),
            b"create" => self.note_create(rest)?,
            b"use" => list.push(Effect::Use(rest.name()?)),
            b"commit" | b"rollback" => list.push(Release(Resource::NextTransaction)),
            b"lock" if rest.eat("instance") => list.push(Acquire(Resource::BackupLock("instance"))),
            b"unlock" if rest.eat("instance") => list.push(Release(Resource::BackupLock("instance"))),
            b"lock" => list.extend([Acquire(Resource::TableLocks), Count("Com_lock_tables")]),
            b"flush" if rest.has(&["lock", "export"]) => list.push(Acquire(Resource::TableLocks)),
            b"unlock" => list.push(Release(Resource::TableLocks)),
            b"backup" if rest.eat("stage end") => list.push(Release(Resource::BackupLock("stage"))),
            b"backup" if rest.eat("unlock") => list.push(Release(Resource::BackupLock("table"))),
            b"backup" => list.push(Acquire(Resource::BackupLock(if rest.eat("stage") { "stage" } else { "table" }))),
            b"handler" => self.note_handler(rest)?,
            b"rename" => list.push(Effect::Rename),
            b"alter" if rest.has(&["rename"]) => list.push(Effect::Rename),
            b"prepare" => {
                let name = rest.name()?.to_ascii_lowercase();
                // `EXECUTE` is not followed, so only a statement without effects may move.
                let inner = rest.statement_after("from");
                list.push(Effect::Prepare {
                    name,
                    is_repeatable: inner.is_some_and(|inner| inner.list.is_empty() && inner.reads == 0),
                });
            }
            b"drop" | b"deallocate" if rest.eat("prepare") => list.push(Effect::Deallocate(rest.name()?.to_ascii_lowercase())),
            b"drop" if ["table", "tables", "temporary table", "temporary tables"].iter().any(|words| rest.eat(words)) => {
                rest.eat("if exists");
                list.extend(
                    rest.0.split(|token| *token == Token::Symbol(b',')).filter_map(|name| Rest(name).table()).map(Release),
                );
            }
            b"execute" => self.read(rest.statement_after("immediate")?.reads),
            b"kill" => self.note_kill(rest)?,
            b"begin" => self.is_compound |= rest.eat("not atomic"),
            b"if" | b"case" | b"loop" | b"while" | b"repeat" | b"for" | b"declare" => self.is_compound = true,
            _ => {}
        }
        Some(())
    }

    fn note_create(&mut self, mut rest: Rest<'_>) -> Option<()> {
        rest.eat("or replace");
        if rest.eat("table") {
            self.list.push(Effect::Count("Com_create_table"));
        } else if rest.eat("temporary table") || rest.eat("temporary sequence") {
            rest.eat("if not exists");
            self.list.extend(["Com_create_table", "Com_create_temporary_table"].map(Effect::Count));
            self.list.push(Effect::Acquire(rest.table()?));
        } else {
            self.is_compound |= rest.has(&["procedure", "function", "trigger", "event", "package"]);
        }
        Some(())
    }

    fn note_kill(&mut self, mut rest: Rest<'_>) -> Option<()> {
        let query_only = !rest.eat("connection") && rest.eat("query");
        let [Token::Word(id)] = rest.0 else { return None };
        let id = str::from_utf8(id).ok()?.parse().ok()?;
        // A server's own ID comes from an earlier result, and names another session on the next server.
        self.read(if id < FIRST_ID { ROW_COUNT } else { 0 });
        self.list.push(Effect::Kill { query_only, id });
        Some(())
    }

    fn note_handler(&mut self, mut rest: Rest<'_>) -> Option<()> {
        let (_, table) = rest.qualified_name()?;
        if rest.eat("open") {
            rest.eat("as");
            self.list.extend([Effect::Acquire(Resource::Handler(rest.name().unwrap_or(table))), Effect::Count("Com_ha_open")]);
        } else if rest.eat("close") {
            self.list.push(Effect::Release(Resource::Handler(table)));
        }
        Some(())
    }

    fn note_set(&mut self, mut rest: Rest<'_>) {
        if rest.eat("transaction") {
            self.list.push(Effect::Acquire(Resource::NextTransaction));
        } else if rest.eat("resource group") {
            self.list.push(Effect::Acquire(Resource::Variable(b"resource group".to_vec())));
        } else if !rest.eat("statement") {
            let mut depth = 0;
            let ends_assignment = |token: &Token<'_>| {
                depth += i32::from(*token == Token::Symbol(b'(')) - i32::from(*token == Token::Symbol(b')'));
                depth == 0 && *token == Token::Symbol(b',')
            };
            self.list.extend(rest.0.split(ends_assignment).filter_map(assignment));
        }
    }
}

/// The effect of one item of a `SET`.
fn assignment(tokens: &[Token<'_>]) -> Option<Effect> {
    let unprefixed = tokens.strip_prefix(&[Token::Symbol(b'@'); 2]);
    let mut rest = Rest(unprefixed.unwrap_or(tokens));
    let has_scope = rest.eat("session") || rest.eat("local");
    rest.eat_symbol(b'.');
    let name = rest.name()?.to_ascii_lowercase();
    let mut value = DefaultHasher::new();
    tokens.iter().filter_map(|token| token.name()).for_each(|text| value.write(&text));
    Some(match str::from_utf8(&name).ok()? {
        "global" | "persist" | "persist_only" => return None,
        "names" | "charset" | "character" | "character_set_client" | "character_set_connection" | "collation_connection" => {
            Effect::CharacterSet(value.finish())
        }
        "sql_mode" => Effect::SqlMode(value.finish()),
        "transaction_isolation" | "transaction_read_only" | "tx_isolation" | "tx_read_only"
            if unprefixed.is_some() && !has_scope =>
        {
            Effect::Acquire(Resource::NextTransaction)
        }
        text if !ONE_TIME_VARIABLES.contains(&text) => Effect::Assign(name),
        _ if rest.has(&["default"]) => Effect::Release(Resource::Variable(name)),
        _ => Effect::Acquire(Resource::Variable(name)),
    })
}

impl Rest<'_> {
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

    /// The effects of the string literal that follows `keyword` and ends the statement.
    fn statement_after(&mut self, keyword: &str) -> Option<Effects> {
        let (true, [Token::Quoted(b'\'' | b'"', sql)]) = (self.eat(keyword), self.0) else { return None };
        Some(Effects::of(sql, true))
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
