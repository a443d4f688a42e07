//! The allow list of database parameters: those that are known to grant nothing. The chart's admission policy reads the same files.

use std::collections::BTreeMap;

use regent_core::EngineKind;
use regent_core::server_settings::{variable_name, without_modifiers};
use regex::Regex;
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AllowList {
    ordinary: String,
    limited: BTreeMap<String, String>,
    extensions: String,
    custom: Option<String>,
    not_custom: String,
}

impl AllowList {
    /// It is parsed for each change, which is rare, so that it takes no memory meanwhile.
    pub(super) fn of(engine: EngineKind) -> Self {
        let text = match engine {
            EngineKind::Postgres => include_str!("../../../../../charts/regent/files/parameters/postgres.yaml"),
            EngineKind::Mysql => include_str!("../../../../../charts/regent/files/parameters/mysql.yaml"),
            EngineKind::Mariadb => include_str!("../../../../../charts/regent/files/parameters/mariadb.yaml"),
        };
        serde_saphyr::from_str(text).unwrap_or_default()
    }

    /// An abbreviation is not allowed, because its meaning depends on the server's version and plugins.
    pub(super) fn allows(&self, option: &str, value: &str) -> bool {
        let name = variable_name(option);
        let matches = |pattern: &String| Regex::new(&format!("^(?:{pattern})$")).is_ok_and(|regex| regex.is_match(value));
        // `skip_` inverts a value, so only an ordinary parameter may have it.
        self.is_ordinary(&name)
            || self.is_ordinary(without_modifiers(&name))
            || self.limited.get(&name).is_some_and(matches)
            || self.is_custom(&name) && self.custom.as_ref().is_some_and(matches)
    }

    /// Whether the parameter is allowed only because it seems to be an application's own.
    pub(super) fn is_custom(&self, name: &str) -> bool {
        let Some((prefix, _)) = name.split_once('.').filter(|_| self.custom.is_some()) else { return false };
        let last_word = name.rsplit(['.', '_']).next().unwrap_or_default();
        !lists(&self.extensions, prefix) && !lists(&self.not_custom, last_word) && !self.is_ordinary(name)
    }

    fn is_ordinary(&self, name: &str) -> bool {
        lists(&self.ordinary, name)
    }
}

fn lists(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|each| each == word)
}

#[cfg(test)]
mod tests {
    use EngineKind::{Mariadb, Mysql, Postgres};

    use super::*;

    fn allowed(engine: EngineKind, assignments: &[&'static str]) -> Vec<&'static str> {
        let list = AllowList::of(engine);
        let is_allowed = |assignment: &&str| assignment.split_once('=').is_some_and(|(name, value)| list.allows(name, value));
        assignments.iter().copied().filter(is_allowed).collect()
    }

    #[test]
    fn parameters_that_grant_something_are_refused_in_every_spelling() {
        let postgres = [
            "Archive-Command=id",
            "shared_preload_libraries=/tmp/own.so",
            "plperl.on_init=1",
            "own.x=$(id)",
            "own.pre_command=id",
        ];
        let mysql = ["mandatory_roles=root", "LOOSE-activate-all-roles-on-login=ON", "mandatory_r=root", "log_raw=ON", "a.b=1"];
        let mariadb = [
            "loose_proxy_protocol_networks=localhost",
            "log_bin_trust_function_creators=",
            "skip_log_bin_trust_function_creators=OFF",
            "plugin_load_add=disks;handlersocket",
        ];
        let found = [allowed(Postgres, &postgres), allowed(Mysql, &mysql), allowed(Mariadb, &mariadb)].concat();
        assert_eq!(found, [""; 0]);
    }

    #[test]
    fn tuning_and_an_applications_own_parameters_are_allowed() {
        let postgres =
            ["work_mem=8MB", "TimeZone=Europe/Berlin", "shared_preload_libraries=pg_cron, auto_explain", "app.tenant=7"];
        let mysql = ["long_query_time=0.5", "skip-name-resolve=ON", "loose_skip_local_infile=", "init_connect=SET NAMES latin1"];
        let mariadb =
            ["default_time_zone=+01:00", "log_bin_trust_function_creators=OFF", "plugin_load_add=server_audit.so;disks"];
        for (engine, assignments) in [(Postgres, &postgres[..]), (Mysql, &mysql), (Mariadb, &mariadb)] {
            assert_eq!(allowed(engine, assignments), assignments);
        }
    }
}
