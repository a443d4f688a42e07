//! User-defined `pg_hba.conf` rules: certificates, MD5 passwords, name maps, invalid files, restarts and a server closed to
//! clients.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use regent_core::{EngineKind, MemberId};
use regent_engine::client_rules::{RulesSource, TextSource};
use regent_engine::traits::{ClientControl as _, Lifecycle as _, Replication as _, Tls as _};
use regent_engine::{Config, Host as _, Postgres, SyncRule};
use regent_supervisor::protocol::{Rpc, StopMode};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};

use super::cluster::{config, connect_app, login, superuser};
use crate::support::ports::Ports;
use crate::support::wait::{TIMEOUT, until};
use crate::support::{TestDir, TestHost};

const HBA_RULES: &str = "\
hostssl  app  alice   all  cert map=names
host     app  legacy  all  md5
host     app  app     all  scram-sha-256
";

/// The account `legacy` has the password `oldpw` as an MD5 hash, as on old servers.
const CREATE_ROLES: &str = "DO $$ BEGIN EXECUTE format('CREATE ROLE legacy LOGIN PASSWORD %L', 'md5' || md5('oldpwlegacy')); END $$; \
    CREATE ROLE alice LOGIN; CREATE ROLE bob LOGIN PASSWORD 'bob'";

/// A new CA, a client certificate for `name`, and its key, all PEM.
fn certificate(name: &str) -> [String; 3] {
    let named = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let mut authority = named("people");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (ca_key, key) = (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
    let ca = authority.self_signed(&ca_key).expect("a CA").pem();
    let signed = named(name).signed_by(&key, &Issuer::new(authority, ca_key)).expect("a certificate");
    [ca, signed.pem(), key.serialize_pem()]
}

async fn cert_login(port: u16, [_, certificate, key]: &[String; 3]) -> Result<PgConnection, sqlx::Error> {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("alice").database("app");
    options.ssl_mode(PgSslMode::Require).ssl_client_cert_from_pem(certificate).ssl_client_key_from_pem(key).connect().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn custom_hba_rules_apply_only_if_valid_and_never_on_a_fenced_server() {
    let (dir, ports, files) =
        (TestDir::new(EngineKind::Postgres, "pg-client-auth"), Ports::reserve(), tempfile::tempdir().expect("files"));
    let (host, port, file) = (TestHost::new(&dir, "m1"), ports.server(0), files.path().join("rules"));
    let write_rules = |rules: &str| std::fs::write(&file, rules).expect("the rules");
    write_rules(HBA_RULES);
    let (alice, ca) = (certificate("alice@example.org"), host.data_dir().with_file_name("people.pem"));
    std::fs::write(host.real_path(&ca), &alice[0]).expect("the CA");
    let maps = Some(TextSource::Text("names /^(.*)@example\\.org$ \\1".to_owned()));
    let mut config = Config {
        client_rules: Some(RulesSource { rules: TextSource::File(file.clone()), maps }),
        ..config(&host, MemberId(1), port)
    };
    config.server_settings.push(("ssl_ca_file".to_owned(), ca.display().to_string()));
    let engine = Postgres::new(config.clone()).expect("an engine");
    let serve = async |engine: &Postgres| {
        host.start(engine).await;
        engine.recover(&host, TIMEOUT).await.expect("recover");
        engine.served_certificate_chain(&host, TIMEOUT).await.expect("offer TLS");
        engine.freeze_receiver(&host, None, TIMEOUT).await.expect("stop the receiver");
        assert!(connect_app(port).await.is_err(), "a fenced server admitted a client");
        engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
        connect_app(port).await.expect("log in once clients are admitted");
    };
    let apply_rules = async |engine: &Postgres| {
        engine.apply_client_rules(&host, TIMEOUT).await.expect("apply the rules").trouble.map(|error| error.to_string())
    };
    let rule_error = async || apply_rules(&engine).await;
    // A restarted agent finds the server running, and toggles the TLS requirement for members.
    let restart_agent = async || {
        let new = Postgres::new(config.clone()).expect("an engine");
        let message = until("a rule error", async || apply_rules(&new).await.ok_or_else(|| "no error".to_owned())).await;
        for required in [false, true] {
            new.set_tls_required(&host, required, TIMEOUT).await.expect("change the members' TLS requirement");
        }
        message
    };

    engine.initialise(&host, &[MemberId(1)]).await.expect("initialise");
    serve(&engine).await;
    assert_eq!(rule_error().await, None);
    sqlx::raw_sql(CREATE_ROLES).execute(&mut superuser(port).await).await.expect("accounts");
    cert_login(port, &alice).await.expect("log in with a client certificate");
    assert!(cert_login(port, &certificate("alice@example.org")).await.is_err(), "a certificate from an unknown CA");
    login(port, "legacy", "oldpw").await.expect("log in with an MD5 password");
    assert!(login(port, "bob", "bob").await.is_err(), "no rule matches the user");
    engine.set_tls_required(&host, true, TIMEOUT).await.expect("require TLS for members");
    connect_app(port).await.expect("the login still works");

    // The second line is invalid, so the first line, which admits every account, must not apply either.
    write_rules("host all all all md5\nhost all all nowhere//1 md5\n");
    let message = until("a rule error", async || rule_error().await.ok_or_else(|| "no error".to_owned())).await;
    assert!(message.contains("line 2: ") && message.contains("previous rules"), "{message}");
    assert!(restart_agent().await.contains("previous rules"));
    cert_login(port, &alice).await.expect("the login still works");
    assert!(login(port, "bob", "bob").await.is_err(), "an invalid file was applied");
    host.call_supervisor(Rpc::Stop { how: StopMode::Fast, kill_after_ms: 20_000 }, TIMEOUT).await.expect("stop");
    serve(&engine).await;
    assert!(login(port, "bob", "bob").await.is_err(), "an invalid file was applied");
    std::fs::remove_file(&file).expect("remove");
    assert!(rule_error().await.is_some_and(|message| message.contains("cannot be read")));
    connect_app(port).await.expect("the login still works");

    write_rules("host all all all md5\n");
    until("the new rules", async || {
        engine.apply_client_rules(&host, TIMEOUT).await.expect("apply the rules");
        login(port, "bob", "bob").await.map_err(|error| error.to_string())
    })
    .await;
    engine.admit_clients(false, TIMEOUT).await.expect("refuse clients");
    assert!(login(port, "bob", "bob").await.is_err(), "a fenced server refuses clients");

    // If the user's very first rules are invalid, the default rules stay in effect.
    host.call_supervisor(Rpc::Stop { how: StopMode::Fast, kill_after_ms: 20_000 }, TIMEOUT).await.expect("stop");
    serve(&Postgres::new(Config { client_rules: None, ..config.clone() }).expect("an engine")).await;
    write_rules("host all all nowhere//1 md5\n");
    assert!(restart_agent().await.contains("any client with a password"));
    login(port, "bob", "bob").await.expect("the login still works");
}
