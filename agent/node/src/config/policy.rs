//! Decides which keys the cluster configuration accepts, and which of them an API token alone may not change.

mod parameters;

use parameters::AllowList;
use regent_access::NamedToken;
use regent_core::configuration::{ALL_SECTIONS, section};
use regent_core::switchover::Policy;
use regent_core::{EngineKind, server_settings};
use regent_engine::traits::Parameters;

const BACKUP_TEXTS: [&str; 8] = ["store", "options", "key", "at", "drill_at", "scrub_at", "dump_at", "method"];
const BACKUP_NUMBERS: &str = "interval_s keep.days keep.weeks keep.months dispose_after_days full_every_days threads max_rate_mb scrub_rate_mb replay_cache_mb";
/// These describe the data files, so a server with another value would not start, or would misread them.
const FIXED_AT_BOOTSTRAP: [&str; 5] =
    ["lower_case_table_names", "innodb_page_size", "innodb_data_file_path", "innodb_undo_tablespaces", "aria_block_size"];
/// The agent reads certificates and key stores only from the host's files.
const HOST_FILE_PREFIXES: [&str; 5] = ["ssl", "admin_ssl", "keyring_", "file_key_management", "early_plugin_load"];
const SAFE_AUTH_METHODS: [&str; 5] = ["scram-sha-256", "md5", "password", "cert", "reject"];

/// Gives each parameter one spelling.
pub fn canonical_key(key: &str) -> String {
    if section(key) == "parameters" { server_settings::canonical_name(key) } else { key.to_owned() }
}

/// Validates what needs no server. An error never quotes the value, which may be a secret.
pub fn check(engine: EngineKind, key: &str, value: &str) -> Result<(), String> {
    let require = |is_met: bool, problem: &str| if is_met { Ok(()) } else { Err(format!("{key}: {problem}")) };
    require(!value.contains('\0'), "the value is not text")?;
    match key.split_once('.').unwrap_or((key, "")) {
        ("parameters", name) => {
            require(!value.contains(char::is_control), "the value must be one line")?;
            let is_quoted = value.strip_prefix('\'').is_some_and(|rest| rest.ends_with('\''));
            require(!is_quoted, "remove the quotes, which would become part of the value")?;
            require(name != "time_zone" || engine == EngineKind::Postgres, "the parameter's name is default_time_zone")?;
            server_settings::check(engine, name).map_err(|error| error.to_string())?;
            server_settings::check_value(engine, name, value).map_err(|error| error.to_string())?;
            server_settings::check_init_sql(engine, name, value).map_err(|error| error.to_string())?;
            let name = server_settings::variable_name(name);
            require(!FIXED_AT_BOOTSTRAP.contains(&name.as_str()), "it cannot change after the bootstrap")?;
            require(!is_per_host(&name), "set it in `database.server_settings` on each host")
        }
        ("client_rules" | "client_maps", _) if !key.contains('.') => {
            require(engine == EngineKind::Postgres, "only PostgreSQL has client rules")
        }
        ("backup", "store") => require(!value.contains(['@', '?']), "put credentials into backup.options"),
        ("backup", name) if BACKUP_NUMBERS.split(' ').any(|number| number == name) => {
            require(value.parse::<u32>().is_ok(), "must be a whole number")
        }
        ("backup", name) => {
            require(BACKUP_TEXTS.contains(&name), &format!("unknown key: backup has {} {BACKUP_NUMBERS}", BACKUP_TEXTS.join(" ")))
        }
        ("notifications", rest) => require(
            matches!(rest.split_once('.'), Some((_, "format" | "url" | "secret" | "ca"))),
            "unknown key: write notifications.NAME.format, .url, .secret or .ca",
        ),
        ("switchover" | "warming", _) => Policy::default().with(key, value).map(drop),
        ("tokens", name) => require(token(name, value).is_some(), "use `regentctl token create --cluster`"),
        _ => require(false, &format!("unknown key: the sections are {}", ALL_SECTIONS.join(", "))),
    }
}

/// Whether a parameter refers to other files of its host than those in the data directory.
pub fn is_per_host(name: &str) -> bool {
    let name = server_settings::variable_name(name);
    regent_engine::relocates_data(&name) || HOST_FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The parameter that makes the server encrypt its binlog.
pub fn binlog_encryption(parameters: &Parameters) -> Option<String> {
    let is_on = |value: &str| !["off", "0", "false"].contains(&value.to_ascii_lowercase().as_str());
    let mut names = parameters.iter().filter(|(_, value)| is_on(value)).map(|(name, _)| server_settings::variable_name(name));
    names.find(|name| name == "binlog_encryption" || name == "encrypt_binlog")
}

/// Parses the entry `tokens.NAME`, whose value is `ROLE SHA256`.
pub fn token(name: &str, value: &str) -> Option<NamedToken> {
    NamedToken::parse(&format!("{name} {value}")).ok().flatten().filter(|token| token.identity.name == name)
}

/// Whether only the server can tell if a parameter is an application's own, or belongs to an extension that Regent does not know.
pub fn is_custom_parameter(engine: EngineKind, name: &str) -> bool {
    AllowList::of(engine).is_custom(name)
}

/// Whether the change could grant a privilege, or lead to commands or files on a host. `None` removes the key.
pub fn needs_host_access(engine: EngineKind, key: &str, value: Option<&str>) -> bool {
    match key.split_once('.').unwrap_or((key, "")) {
        ("parameters", name) => !AllowList::of(engine).allows(name, value.unwrap_or_default()),
        // A superuser can run commands, so no rule may admit one without the database's own authentication.
        ("client_rules", _) => value.is_some_and(|rules| !rules.lines().all(is_safe_rule)),
        ("client_maps", _) => true,
        // Whoever chooses the repository gets all data, and decides what a restore writes to the hosts.
        ("backup", name) => matches!(name, "store" | "options" | "key"),
        _ => false,
    }
}

/// Options, quotes and line continuations could hide the real method, so they count as unsafe.
fn is_safe_rule(line: &str) -> bool {
    let rule = line.split('#').next().unwrap_or_default();
    !rule.contains(['"', '='])
        && !line.contains('\\')
        && rule.split_whitespace().last().is_none_or(|method| SAFE_AUTH_METHODS.contains(&method))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs_host(assignment: &str) -> bool {
        let (key, value) = assignment.split_once('=').unwrap();
        needs_host_access(EngineKind::Postgres, &canonical_key(key), Some(value))
    }

    #[test]
    fn commands_files_and_passwordless_logins_need_host_access() {
        let assignments = [
            "parameters.Archive-Command=id",
            "client_rules=host all app all md5\nhost all postgres all trust # md5",
            "client_rules=host all all all ldap ldapserver=evil md5",
            "backup.store=file:///etc",
        ];
        assert_eq!(assignments.iter().find(|assignment| !needs_host(assignment)), None);
    }

    #[test]
    fn ordinary_tuning_needs_only_a_token() {
        let assignments =
            ["parameters.work_mem=8MB", "client_rules=# apps\nhost app app 10.0.0.0/8 scram-sha-256\n", "backup.keep.days=14"];
        assert_eq!(assignments.iter().find(|assignment| needs_host(assignment)), None);
    }

    #[test]
    fn managed_fixed_and_unknown_keys_are_refused_by_name() {
        for key in
            ["parameters.sync_binlog", "parameters.innodb_page_size", "backup.scratch", "backup.threads", "client_rules", "nope"]
        {
            let error = check(EngineKind::Mysql, key, "hunter2").unwrap_err();
            assert!(error.contains(key.trim_start_matches("parameters.")) && !error.contains("hunter2"), "{error}");
        }
    }
}
