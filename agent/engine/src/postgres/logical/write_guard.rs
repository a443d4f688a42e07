//! Triggers that reject client writes on the cluster until the cutover. A subscription does not fire them. Each trigger checks
//! the migration state, so the cutover enables writes to all tables at once, and the triggers can be dropped later.

use regent_core::logical::Stage;

use super::definitions::user_relations_sql;
use super::state::STATE_SQL;

/// The name of the triggers and of the event trigger.
pub(super) const TRIGGER_NAME: &str = "regent_move_in";

/// SQL that installs the event trigger that rejects DDL, in a still empty database. `schema` must exist.
pub(super) fn block_ddl_sql(schema: &str) -> String {
    let refusal = format!(
        "IF {STATE_SQL}::jsonb -> 'stage' <@ '{}' THEN RAISE read_only_sql_transaction USING \
         MESSAGE = 'this cluster is read-only during its migration', HINT = 'Write to the source until regentctl cutover.'; END IF",
        serde_json::json!(Stage::READ_ONLY)
    );
    let plpgsql = "LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp";
    format!(
        "CREATE FUNCTION {schema}.no_rows() RETURNS trigger {plpgsql} AS $$ BEGIN {refusal}; RETURN NULL; END $$; \
         CREATE FUNCTION {schema}.no_definitions() RETURNS event_trigger {plpgsql} AS $$ BEGIN {refusal}; END $$; \
         CREATE EVENT TRIGGER {TRIGGER_NAME} ON ddl_command_start EXECUTE FUNCTION {schema}.no_definitions()"
    )
}

/// SQL that installs the trigger that rejects writes on every existing user table.
pub(super) fn block_writes_sql(schema: &str) -> String {
    format!(
        "DO $$ DECLARE t regclass; BEGIN FOR t IN SELECT c.oid FROM {} AND c.relkind IN ('r', 'p') LOOP \
         EXECUTE format('CREATE TRIGGER {TRIGGER_NAME} BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s \
         EXECUTE FUNCTION {schema}.no_rows()', t); END LOOP; END $$",
        user_relations_sql()
    )
}
