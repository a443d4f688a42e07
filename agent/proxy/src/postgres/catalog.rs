//! Finds how a database's functions and expressions can affect session state.

use std::sync::LazyLock;

use regex::bytes::Regex;

use super::batch::{Batch, Row, TRUE, columns};
use super::custom_settings::{Access, SettingNames};
use super::scan::{Findings, pattern};
use crate::error::Cause;

/// Selects the user-defined functions that may affect session state. OIDs below 16384 are built in. The columns are the name, the
/// body, whether an extension owns the function, and whether it is in a procedural language other than PL/pgSQL.
const FUNCTIONS_SQL: &str = "SELECT convert_to(proname, 'UTF8'), convert_to(body, 'UTF8'), \
        EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e'), is_foreign \
    FROM pg_proc p JOIN (SELECT oid, lanispl AND lanname <> 'plpgsql' AS is_foreign FROM pg_language) l ON l.oid = prolang, \
        concat(COALESCE(pg_get_function_sqlbody(p.oid), prosrc), ';', pg_get_expr(proargdefaults, 0)) body \
    WHERE p.oid >= 16384 AND (is_foreign OR body ~* $1)";
/// A regex by which the server pre-filters function bodies. It covers the keywords that [`Findings::of`] looks for.
const KEYWORDS: &[u8] = br"set|show|execute|prepare|\mdo\M|lastval|currval|query_to_xml|ts_stat|ts_rewrite|u&";
/// Selects everything besides function bodies that can name a setting, such as policies, defaults, triggers and rules.
/// Deparsing locks the tables, so an expression that needs a locked table or view comes as its parse tree.
const EXPRESSIONS_SQL: &str = "WITH locked AS (SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock'), \
    blocked AS (SELECT classid, objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid IN (TABLE locked)) \
    SELECT convert_to(body, 'UTF8') FROM ( \
    SELECT format('current_setting(%L)', split_part(item, '=', 1)) FROM ( \
        SELECT unnest(setconfig) FROM pg_db_role_setting UNION SELECT unnest(proconfig) FROM pg_proc WHERE oid >= 16384) s (item) \
    UNION SELECT CASE WHEN relation IN (TABLE locked) THEN tree::text \
        ELSE pg_get_expr(tree, relation) END FROM ( \
        SELECT polqual, polrelid FROM pg_policy UNION ALL SELECT polwithcheck, polrelid FROM pg_policy \
        UNION ALL SELECT adbin, adrelid FROM pg_attrdef UNION ALL SELECT conbin, conrelid FROM pg_constraint \
        UNION ALL SELECT typdefaultbin, 0 FROM pg_type) e (tree, relation) WHERE tree::text ~ $1 \
    UNION SELECT CASE WHEN (tableoid, oid) IN (TABLE blocked) THEN tgqual::text ELSE pg_get_triggerdef(oid) END \
        FROM pg_trigger WHERE tgqual::text ~ $1 \
    UNION SELECT CASE WHEN (tableoid, oid) IN (TABLE blocked) THEN concat('{', ev_qual, ev_action) ELSE pg_get_ruledef(oid) END \
        FROM pg_rewrite WHERE oid >= 16384 AND concat(ev_qual, ev_action) ~ $1 \
    UNION SELECT code::regprocedure::text FROM (SELECT oprcode FROM pg_operator UNION ALL SELECT aggtransfn FROM pg_aggregate \
        UNION ALL SELECT aggfinalfn FROM pg_aggregate) a (code) WHERE code::oid IN (2077, 2078, 3294)) found (body)";
/// A call of `current_setting` or `set_config` in a parsed expression.
const SETTING_CALL: &[u8] = b":funcid (2077|2078|3294) ";
/// Such a call, with the bytes of its first argument after the length word, if that is a constant.
static CALL_IN_TREE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r":funcid \s (2077|2078|3294) \s (?: [^(]* \( \{CONST [^\[}]* \[ (?:\s-?\d+){4} ((?:\s\d+)+) \s \] )?")
});
const DOMAINS_SQL: &str = "SELECT FROM pg_type WHERE oid >= 16384 AND typtype = 'd' LIMIT 1";

#[derive(Default)]
pub(super) struct Catalog {
    pub(super) names: SettingNames,
    pub(super) changed_setting_groups: u8,
    pub(super) catches_sequence_error: bool,
    pub(super) has_domains: bool,
    /// The functions that compute a setting's name.
    pub(super) dynamic_functions: Vec<String>,
}

impl Catalog {
    pub(super) fn request() -> Result<Batch, Cause> {
        let mut batch = Batch::read_only()?;
        batch.pin_search_path()?;
        // A table may be locked after the query has looked, so limit the wait.
        batch.command("SET LOCAL lock_timeout = 500")?;
        batch.command("SET LOCAL quote_all_identifiers = off")?;
        batch.command("SET LOCAL jit = off")?;
        batch.query(FUNCTIONS_SQL, &[KEYWORDS])?;
        batch.query(EXPRESSIONS_SQL, &[SETTING_CALL])?;
        batch.query(DOMAINS_SQL, &[])?;
        Ok(batch)
    }

    pub(super) fn parse(results: Vec<Vec<Row>>) -> Result<Self, Cause> {
        let [functions, expressions, domains] = columns(results)?;
        let mut catalog = Self { has_domains: !domains.is_empty(), ..Self::default() };
        for function in functions {
            let [name, body, in_extension, is_foreign] = columns(function)?.map(Option::unwrap_or_default);
            let mut findings = Findings::of(&body, true).with_unknown_parameters();
            findings.names.has_hidden_writes |= is_foreign == TRUE;
            if in_extension == TRUE {
                findings.names.trust_as_extension();
            }
            catalog.dynamic_functions.extend(findings.names.has_computed().then(|| String::from_utf8_lossy(&name).into_owned()));
            catalog.add(&findings);
        }
        expressions.iter().flatten().flatten().for_each(|text| catalog.add(&scan_expression(text)));
        Ok(catalog)
    }

    fn add(&mut self, findings: &Findings) {
        self.names.merge(&findings.names);
        self.changed_setting_groups |= findings.changed_setting_groups;
        self.catches_sequence_error |= findings.catches_sequence_error;
    }
}

fn scan_expression(text: &[u8]) -> Findings {
    if !text.starts_with(b"{") {
        return Findings::of(text, false).with_unknown_parameters();
    }
    let mut findings = Findings::default();
    // The tree's other calls are not examined.
    findings.names.has_hidden_writes = true;
    for call in CALL_IN_TREE.captures_iter(text) {
        let access = if &call[1] == b"2078" { Access::Write } else { Access::Read };
        let bytes = call.get(2).and_then(|numbers| str::from_utf8(numbers.as_bytes()).ok());
        match bytes.and_then(|bytes| bytes.split_whitespace().map(|byte| byte.parse().ok()).collect::<Option<Vec<u8>>>()) {
            Some(name) if name.is_ascii() => findings.add(access, &name),
            _ => findings.names.add_computed(access, b""),
        }
    }
    findings
}
