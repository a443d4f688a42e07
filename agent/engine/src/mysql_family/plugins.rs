//! Plugins and components. Installing one does not replicate, so each member loads those that the parameters name.

use std::collections::BTreeSet;

use regent_core::EngineKind;
use regent_core::server_settings::variable_name;

use super::session::{Call, Session, SqlError, literal};

pub(crate) const PLUGINS: &str = "plugin_load_add";
/// Regent's own parameter, because MySQL has no option that loads a component.
pub(crate) const COMPONENTS: &str = "components";
/// The server takes this option once for each pattern.
pub(crate) const INSTRUMENTS: &str = "performance_schema_instrument";

const INSTALLED_COMPONENTS: &str = "SELECT component_urn FROM mysql.component";
const LOADED_PLUGINS: &str =
    "SELECT plugin_library FROM information_schema.plugins WHERE plugin_library IS NOT NULL AND plugin_status = 'ACTIVE'";

/// The library in a list entry such as `name=library.so` or `file://component_x`.
fn library(entry: &str) -> &str {
    entry.rsplit(['=', '/']).next().unwrap_or(entry).trim().trim_end_matches(".so")
}

pub(crate) fn libraries(list: &str) -> BTreeSet<String> {
    list.split([';', ',']).map(library).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The libraries that `parameters` load.
pub(crate) fn configured<'a>(parameters: impl Iterator<Item = (&'a String, &'a String)>) -> BTreeSet<String> {
    let lists = parameters.filter(|(name, _)| [PLUGINS, COMPONENTS].contains(&variable_name(name).as_str()));
    lists.flat_map(|(_, list)| libraries(list)).collect()
}

/// Whether `option` is named after a library that `parameters` load.
pub(crate) fn provides<'a>(parameters: impl Iterator<Item = (&'a String, &'a String)>, option: &str) -> bool {
    let name = variable_name(option);
    configured(parameters).iter().any(|library| name.starts_with(library.trim_start_matches("component_")))
}

/// The values with which a parameter is passed to the server, one option each.
pub(crate) fn split_values<'a>(name: &str, value: &'a str) -> Vec<&'a str> {
    if variable_name(name) == INSTRUMENTS { value.split(';').collect() } else { vec![value] }
}

async fn query_libraries(session: &mut Session, call: &Call, sql: &str) -> Result<BTreeSet<String>, SqlError> {
    Ok(session.rows(call, sql).await?.iter().map(|row| library(row.first()).to_owned()).collect())
}

pub(crate) async fn installed_components(session: &mut Session, call: &Call) -> Result<BTreeSet<String>, SqlError> {
    query_libraries(session, call, INSTALLED_COMPONENTS).await
}

/// The libraries of the server's plugins and components.
pub(crate) async fn loaded(kind: EngineKind, session: &mut Session, call: &Call) -> Result<BTreeSet<String>, SqlError> {
    let mut libraries = query_libraries(session, call, LOADED_PLUGINS).await?;
    if kind == EngineKind::Mysql {
        libraries.extend(installed_components(session, call).await?);
    }
    Ok(libraries)
}

/// Makes `list` the components of a server that has just started. `read_only` stays on, and no client is admitted yet.
pub(crate) async fn install_components(session: &mut Session, call: &Call, list: &str) -> Result<(), SqlError> {
    let (wanted, installed) = (libraries(list), installed_components(session, call).await?);
    let is_closed = session.row(call, "SELECT 1 WHERE @@super_read_only AND @@offline_mode").await?.is_some();
    let changes = [("UNINSTALL", installed.difference(&wanted)), ("INSTALL", wanted.difference(&installed))];
    for (verb, names) in changes.into_iter().filter(|_| is_closed) {
        // One statement for all, because they may depend on each other.
        let urns: Vec<String> = names.map(|name| literal(&format!("file://{name}"))).collect();
        if !urns.is_empty() {
            let restore = "SET GLOBAL super_read_only = ON";
            // The server finishes a batch even after the call has timed out, but not after an error.
            let batch = format!("SET GLOBAL super_read_only = OFF; {verb} COMPONENT {}; {restore}", urns.join(", "));
            if let Err(failed) = session.run(call, &batch).await {
                session.run(call, restore).await?;
                return Err(failed);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_recognized_in_each_spelling() {
        assert_eq!(Vec::from_iter(libraries("a.so; name=b.so;c, file://component_d,")), ["a", "b", "c", "component_d"]);
    }
}
