//! Database parameters that Regent's first release accepted stay accepted, because refusing one would stop an upgrade halfway.
//! The lists below are the parameters that the first release refused. Never add to them.

use regent_core::EngineKind;
use regent_core::server_settings::{check_value, is_applied, managed_mysql_family, managed_postgres};

const REFUSED_MYSQL_FAMILY: &str = "bind_address binlog_format datadir defaults_extra_file defaults_file grant_tables init_file \
    innodb_flush_log_at_trx_commit log_bin log_bin_index log_replica_updates log_slave_updates networking \
    pid_file port read_only relay_log relay_log_index relay_log_purge relay_log_recovery secure_file_priv \
    server_id slave_net_timeout slave_start socket sync_binlog sync_relay_log user";
const REFUSED_MYSQL: &str = "admin_address admin_port basedir binlog_error_action binlog_order_commits binlog_row_image \
    disabled_storage_engines enforce_gtid_consistency gtid_mode initialize initialize_insecure \
    innodb_doublewrite innodb_read_only mysqlx offline_mode performance_schema plugin_load plugin_load_add \
    replica_net_timeout replica_preserve_commit_order replica_start rpl_stop_replica_timeout super_read_only";
const REFUSED_MARIADB: &str = "binlog_row_event_max_size extra_max_connections extra_port gtid_domain_id gtid_strict_mode init_connect \
    init_rpl_role master_retry_count name_resolve relay_log_info_file report_host report_port \
    require_secure_transport slave_parallel_mode slave_parallel_threads slave_skip_errors sql_log_bin \
    sync_master_info sync_relay_log_info";
const REFUSED_POSTGRES: &str = "allow_alter_system cluster_name config_file data_directory external_pid_file fsync full_page_writes hba_file \
    hot_standby ident_file lc_messages listen_addresses log_destination logging_collector max_replication_slots \
    max_wal_senders password_encryption port primary_conninfo primary_slot_name promote_trigger_file \
    recovery_end_command recovery_min_apply_delay recovery_target recovery_target_action \
    recovery_target_inclusive recovery_target_lsn recovery_target_name recovery_target_time \
    recovery_target_timeline recovery_target_xid reserved_connections restart_after_crash restore_command \
    superuser_reserved_connections synchronous_commit synchronous_standby_names unix_socket_directories \
    unix_socket_permissions wal_level wal_log_hints wal_receiver_status_interval wal_receiver_timeout \
    wal_retrieve_retry_interval wal_sender_timeout";
const REFUSED_PREFIXES: &str = "rpl_semi_sync replicate_ binlog_do_ binlog_ignore_ group_replication";

#[test]
fn mysql_family_accepts_but_ignores_managed_parameters_that_the_first_release_allowed() {
    for (engine, specific) in [(EngineKind::Mysql, REFUSED_MYSQL), (EngineKind::Mariadb, REFUSED_MARIADB)] {
        let refused: Vec<&str> =
            [REFUSED_MYSQL_FAMILY, specific, REFUSED_PREFIXES].into_iter().flat_map(str::split_whitespace).collect();
        for managed in managed_mysql_family(engine) {
            let abbreviations = (1..=managed.trim_end_matches('*').len()).map(|end| &managed[..end]);
            for name in abbreviations.filter(|name| !refused.iter().any(|refused| refused.starts_with(name))) {
                for name in [name.to_owned(), format!("loose-skip-{name}")] {
                    assert_eq!(check_value(engine, &name, "OFF"), Ok(()), "{engine}");
                    assert!(!is_applied(engine, &name, "OFF"), "{engine}: {name} reaches the server");
                }
            }
        }
        for name in ["sync_binlog", "binlog_d", "rpl_semi_sync_source_timeout"] {
            assert!(check_value(engine, name, "0").is_err(), "{engine}: {name}");
        }
    }
}

#[test]
fn postgres_refuses_exactly_the_parameters_that_the_first_release_refused() {
    for name in managed_postgres() {
        let was_refused = REFUSED_POSTGRES.split_whitespace().any(|refused| refused == name);
        assert_eq!(check_value(EngineKind::Postgres, name, "off").is_err(), was_refused, "{name}");
    }
}
