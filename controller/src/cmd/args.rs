//! What can be said on the command line; everything for `run` by environment as well.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Parser, Subcommand};
use regent_controller::inject::{Options, SlicePort};

use super::logs::LogFormat;

/// Injects the Regent agent into database pods, and keeps the Services, rights and secrets of each cluster.
#[derive(Debug, Parser)]
#[command(name = "regent-controller", version, args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Serve the webhook and reconcile; what happens without a command.
    Run(Box<RunArgs>),
    /// See to the objects of kind Database; a process of its own, with rights of its own.
    Databases(Box<DatabasesArgs>),
    /// Serve databases by HTTP (/api/v1/databases), each caller with the rights of his own Kubernetes token.
    Rest(Box<RestArgs>),
    /// Print the kinds that Kubernetes must know for that (CustomResourceDefinition).
    Kinds,
    /// Say the version.
    Version,
    /// Ask an HTTP address for its health: exit code 0 if it answers 200.
    Check(CheckArgs),
    /// Change the token of a cluster's API: kubectl get secret NAME-regent -o json | regent-controller token | kubectl replace -f -
    ///
    /// Twice, three minutes apart: a new token beside the old one, then the new one alone.
    Token(TokenArgs),
    /// Show what the webhook would make of a pod or StatefulSet in a JSON file; needs no cluster.
    Inject(InjectArgs),
}

/// What is the same in all injected pods.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PodArgs {
    /// Image with `/regent`, put into the pods.
    #[arg(long, env = "REGENT_IMAGE", default_value = "regent:dev")]
    image: String,
    /// When that image is pulled: Always, IfNotPresent, Never.
    #[arg(long, env = "REGENT_IMAGE_PULL_POLICY", default_value = "IfNotPresent")]
    image_pull_policy: String,
    /// Resources of the injected containers, JSON.
    #[arg(long, env = "REGENT_AGENT_RESOURCES")]
    agent_resources: Option<String>,
    /// Port of the primary's pod that its Service names, where a pod does not say.
    #[arg(long, value_enum, env = "REGENT_SLICE_PORT", default_value = "database")]
    slice_port: SlicePort,
    /// Least termination grace of injected pods, seconds.
    #[arg(long, env = "REGENT_GRACE_SECONDS", default_value_t = 120, value_parser = clap::value_parser!(i64).range(30..=86_400))]
    grace_seconds: i64,
    /// How often kube-proxies carry out changes (`minSyncPeriod`), seconds; as Kubernetes does it if nothing is said.
    #[arg(long, env = "REGENT_PROXIES_SYNC_SECONDS", value_parser = clap::value_parser!(u16).range(1..=30))]
    proxies_sync_seconds: Option<u16>,
    /// Kubernetes gives each pod a user (OpenShift): a pod template without one is no mistake.
    #[arg(long, env = "REGENT_ASSIGNED_USERS")]
    assigned_users: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) pods: PodArgs,
    /// Namespaces to look at, separated by commas; all if there are none.
    #[arg(long, env = "REGENT_WATCH_NAMESPACES", value_delimiter = ',')]
    pub(crate) watch_namespaces: Vec<String>,
    /// Port of the webhook.
    #[arg(long, env = "REGENT_WEBHOOK_PORT", default_value_t = 9443)]
    pub(crate) webhook_port: u16,
    /// Port of /metrics, /healthz and /readyz.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// MutatingWebhookConfiguration that gets the CA bundle; none if somebody else sees to that.
    #[arg(long, env = "REGENT_WEBHOOK_CONFIGURATION")]
    pub(crate) webhook_configuration: Option<String>,
    /// Service of the webhook: the certificate is for <service>.<namespace>.svc.
    #[arg(long, env = "REGENT_WEBHOOK_SERVICE", default_value = "regent-webhook")]
    pub(crate) webhook_service: String,
    /// More names or addresses for the certificate, separated by commas.
    #[arg(long, env = "REGENT_WEBHOOK_HOSTS", value_delimiter = ',')]
    pub(crate) webhook_hosts: Vec<String>,
    /// Secret with the certificates and the key of the clusters' tokens, made and renewed by the controller.
    #[arg(long, env = "REGENT_WEBHOOK_SECRET", default_value = "regent-webhook")]
    pub(crate) webhook_secret: String,
    /// Secret with the certificate of `regent-controller rest`, made and renewed by the controller; none if somebody else does that.
    #[arg(long, env = "REGENT_REST_SECRET")]
    pub(crate) rest_secret: Option<String>,
    /// Names and addresses that it is for, separated by commas.
    #[arg(long, env = "REGENT_REST_HOSTS", value_delimiter = ',')]
    pub(crate) rest_hosts: Vec<String>,
    /// Directory with tls.crt and tls.key that somebody else renews (cert-manager).
    #[arg(long, env = "REGENT_WEBHOOK_CERT_DIR")]
    pub(crate) webhook_cert_dir: Option<PathBuf>,
    /// Look for the admission policies that refuse older epochs, and say when they are missing.
    #[arg(long, env = "REGENT_WATCH_POLICIES")]
    pub(crate) watch_policies: bool,
    /// Lease that says which replica reconciles.
    #[arg(long, env = "REGENT_LEASE", default_value = "regent-controller")]
    pub(crate) lease: String,
    /// Namespace of the controller.
    #[arg(long, env = "POD_NAMESPACE", default_value = "regent-system")]
    pub(crate) namespace: String,
    /// Name of this replica.
    #[arg(long, env = "POD_NAME", default_value = "regent-controller")]
    pub(crate) name: String,
    /// How log lines look.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DatabasesArgs {
    /// Namespaces to look at, separated by commas; all if there are none.
    #[arg(long, env = "REGENT_WATCH_NAMESPACES", value_delimiter = ',')]
    pub(crate) watch_namespaces: Vec<String>,
    /// Port of /healthz and /metrics.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// Where the backups of databases go that name no store: s3://bucket/path, gs://bucket/path or az://container/path.
    #[arg(long, env = "REGENT_BACKUP_STORE", default_value = "")]
    pub(crate) backup_store: String,
    /// Name of the Secret with that store's options, which each namespace has of its own.
    #[arg(long, env = "REGENT_BACKUP_SECRET")]
    pub(crate) backup_secret: Option<String>,
    /// Name of the Secret with the key by which everything is encrypted there, of each namespace as well.
    #[arg(long, env = "REGENT_BACKUP_KEY_SECRET")]
    pub(crate) backup_key_secret: Option<String>,
    /// Lease that says which replica works.
    #[arg(long, env = "REGENT_LEASE", default_value = "regent-databases")]
    pub(crate) lease: String,
    /// Namespace of this process.
    #[arg(long, env = "POD_NAMESPACE", default_value = "regent-system")]
    pub(crate) namespace: String,
    /// Name of this replica.
    #[arg(long, env = "POD_NAME", default_value = "regent-databases")]
    pub(crate) name: String,
    /// How log lines look.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RestArgs {
    /// Port of the API, TLS.
    #[arg(long, env = "REGENT_REST_PORT", default_value_t = 8443)]
    pub(crate) port: u16,
    /// Port of /healthz and /readyz.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// Directory with tls.crt and tls.key, read again when they change.
    #[arg(long, env = "REGENT_REST_CERT_DIR")]
    pub(crate) cert_dir: PathBuf,
    /// The API server that callers are known to: https://host:port; that of the own cluster if nothing is said.
    #[arg(long, env = "REGENT_API_SERVER")]
    pub(crate) api_server: Option<hyper::Uri>,
    /// File with the CA of the API server.
    #[arg(long, env = "REGENT_API_SERVER_CA")]
    pub(crate) api_server_ca: Option<PathBuf>,
    /// How log lines look.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TokenArgs {
    /// Secret with the key that tokens are derived from.
    #[arg(long, env = "REGENT_WEBHOOK_SECRET", default_value = "regent-webhook")]
    pub(crate) webhook_secret: String,
    /// Namespace of the controller.
    #[arg(long, env = "POD_NAMESPACE", default_value = "regent-system")]
    pub(crate) namespace: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// For example http://127.0.0.1:8080/readyz
    #[arg(long)]
    pub(crate) url: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InjectArgs {
    /// The file; - for standard input.
    #[arg(long, short)]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) pods: PodArgs,
}

// === impl PodArgs ===

impl PodArgs {
    /// Checked.
    pub(crate) fn options(&self) -> anyhow::Result<Options> {
        let mut options = Options::new(&self.image);
        options.pull_policy.clone_from(&self.image_pull_policy);
        options.slice_port = self.slice_port;
        options.grace_seconds = self.grace_seconds;
        options.proxies_sync_seconds = self.proxies_sync_seconds;
        options.assigns_users = self.assigned_users;
        if let Some(text) = self.agent_resources.as_deref().filter(|text| !text.trim().is_empty()) {
            options.resources =
                serde_json::from_str(text).context("the resources of the agent are no JSON (REGENT_AGENT_RESOURCES)")?;
        }
        Ok(options)
    }
}
