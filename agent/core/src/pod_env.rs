//! The environment variables through which the webhook configures an agent. Running pods keep them, so no name ever changes.

macro_rules! variables {
    ($($name:ident)+) => {$(
        #[doc = concat!("`REGENT_", stringify!($name), "`")]
        pub const $name: &str = concat!("REGENT_", stringify!($name));
    )+};
}

variables! {
    ADMIN_PORT APP_DATABASE APP_OWNER APP_PASSWORD APP_READER APP_USER BACKUP CLIENT_RULES CLUSTER DATA_DIR DB_PORT ENGINE
    EXCHANGE_DIR FIRST_ID GRACE_SECONDS INITDB_ARGS INIT_SCRIPTS MOVE_IN OLD_ARGUMENTS PROXIES_SYNC_SECONDS REPOINT ROOT_HOST
    ROOT_PASSWORD RUN_DIR SECRET_DIR SERVER_COMMAND SERVER_SETTINGS SETTINGS SLICE_PORT STATE_DIR SUBDOMAIN SUPERVISOR_SOCKET
    SUPERVISOR_USER TOKEN_NEEDS_TLS VERIFY_PERCENT
}
