//! The command line of `regent-controller`. Every option of `run` can also be set by an environment variable.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Parser, Subcommand};
use regent_controller::inject::{Options, SlicePort};

use super::logs::LogFormat;

/// Inject the Regent agent into database pods, and manage each cluster's Services, RBAC objects and Secrets.
#[derive(Debug, Parser)]
#[command(name = "regent-controller", version = crate::VERSION.as_str(), args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Serve the webhook and reconcile clusters. This is the default command.
    Run(Box<RunArgs>),
    /// Reconcile Database resources. Runs as a separate process with its own permissions.
    Databases(Box<DatabasesArgs>),
    /// Serve the Database API (/api/v1/databases). Each caller has the permissions of their own Kubernetes token.
    Rest(Box<RestArgs>),
    /// Connect the web console to the agents, within each caller's Kubernetes permissions.
    Gateway(Box<GatewayArgs>),
    /// Print the CustomResourceDefinitions.
    Kinds,
    /// Print the version.
    Version,
    /// Probe an HTTP health endpoint. Exit with code 0 if it returns 200.
    Check(CheckArgs),
    /// Rotate a cluster's API token: kubectl get secret NAME-regent -o json | regent-controller token | kubectl replace -f -
    ///
    /// Run it twice, three minutes apart. The first run adds the new token, and the second removes the old one.
    Token(TokenArgs),
    /// Show how the webhook would change a pod or StatefulSet in a JSON file. Needs no cluster.
    Inject(InjectArgs),
}

/// Options that apply to all injected pods.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PodArgs {
    /// Inject this image, which contains `/regent`.
    #[arg(long, env = "REGENT_IMAGE", default_value = "regent:dev")]
    image: String,
    /// Set the injected image's pull policy: Always, IfNotPresent or Never.
    #[arg(long, env = "REGENT_IMAGE_PULL_POLICY", default_value = "IfNotPresent")]
    image_pull_policy: String,
    /// Set the resources of the injected containers, as JSON.
    #[arg(long, env = "REGENT_AGENT_RESOURCES")]
    agent_resources: Option<String>,
    /// Point the primary's Service at this port, unless the pod overrides it.
    #[arg(long, value_enum, env = "REGENT_SLICE_PORT", default_value = "database")]
    slice_port: SlicePort,
    /// Set the minimum termination grace period of injected pods, in seconds.
    #[arg(long, env = "REGENT_GRACE_SECONDS", default_value_t = 120, value_parser = clap::value_parser!(i64).range(30..=86_400))]
    grace_seconds: i64,
    /// Assume this kube-proxy `minSyncPeriod`, in seconds, instead of the Kubernetes default.
    #[arg(long, env = "REGENT_PROXIES_SYNC_SECONDS", value_parser = clap::value_parser!(u16).range(1..=30))]
    proxies_sync_seconds: Option<u16>,
    /// Accept pod templates without a user, because the platform assigns one (OpenShift).
    #[arg(long, env = "REGENT_ASSIGNED_USERS")]
    assigned_users: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) pods: PodArgs,
    /// Watch only these comma-separated namespaces instead of all.
    #[arg(long, env = "REGENT_WATCH_NAMESPACES", value_delimiter = ',')]
    pub(crate) watch_namespaces: Vec<String>,
    /// Serve the webhook on this port.
    #[arg(long, env = "REGENT_WEBHOOK_PORT", default_value_t = 9443)]
    pub(crate) webhook_port: u16,
    /// Serve /metrics, /healthz and /readyz on this port.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// Write the CA bundle to this MutatingWebhookConfiguration. Omit it if another tool injects the bundle.
    #[arg(long, env = "REGENT_WEBHOOK_CONFIGURATION")]
    pub(crate) webhook_configuration: Option<String>,
    /// Issue the webhook's certificate for this Service, as SERVICE.NAMESPACE.svc.
    #[arg(long, env = "REGENT_WEBHOOK_SERVICE", default_value = "regent-webhook")]
    pub(crate) webhook_service: String,
    /// Add these comma-separated names or addresses to the webhook's certificate.
    #[arg(long, env = "REGENT_WEBHOOK_HOSTS", value_delimiter = ',')]
    pub(crate) webhook_hosts: Vec<String>,
    /// Store the certificates and the key for the clusters' tokens in this Secret. The controller creates and renews it.
    #[arg(long, env = "REGENT_WEBHOOK_SECRET", default_value = "regent-webhook")]
    pub(crate) webhook_secret: String,
    /// Create and renew the certificate of `regent-controller rest` in this Secret. Omit it if another tool does that.
    #[arg(long, env = "REGENT_REST_SECRET")]
    pub(crate) rest_secret: Option<String>,
    /// Issue the Database API's certificate for these comma-separated names and addresses.
    #[arg(long, env = "REGENT_REST_HOSTS", value_delimiter = ',')]
    pub(crate) rest_hosts: Vec<String>,
    /// Create and renew the certificate of `regent-controller gateway` in this Secret.
    #[arg(long, env = "REGENT_GATEWAY_SECRET")]
    pub(crate) gateway_secret: Option<String>,
    /// Read tls.crt and tls.key from this directory. Another tool, such as cert-manager, must renew them.
    #[arg(long, env = "REGENT_WEBHOOK_CERT_DIR")]
    pub(crate) webhook_cert_dir: Option<PathBuf>,
    /// Report when the admission policies that reject older epochs are missing.
    #[arg(long, env = "REGENT_WATCH_POLICIES")]
    pub(crate) watch_policies: bool,
    /// Use this Lease for leader election.
    #[arg(long, env = "REGENT_LEASE", default_value = "regent-controller")]
    pub(crate) lease: String,
    /// Set the controller's namespace.
    #[arg(long, env = "POD_NAMESPACE", default_value = "regent-system")]
    pub(crate) namespace: String,
    /// Set this replica's name.
    #[arg(long, env = "POD_NAME", default_value = "regent-controller")]
    pub(crate) name: String,
    /// Set the log format.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DatabasesArgs {
    /// Watch only these comma-separated namespaces instead of all.
    #[arg(long, env = "REGENT_WATCH_NAMESPACES", value_delimiter = ',')]
    pub(crate) watch_namespaces: Vec<String>,
    /// Serve /healthz and /metrics on this port.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// Set the default backup repository: s3://bucket/path, gs://bucket/path or az://container/path.
    #[arg(long, env = "REGENT_BACKUP_STORE", default_value = "")]
    pub(crate) backup_store: String,
    /// Read the default repository's options from the Secret with this name in each database's namespace.
    #[arg(long, env = "REGENT_BACKUP_SECRET")]
    pub(crate) backup_secret: Option<String>,
    /// Read the default repository's encryption key from the Secret with this name in each database's namespace.
    #[arg(long, env = "REGENT_BACKUP_KEY_SECRET")]
    pub(crate) backup_key_secret: Option<String>,
    /// Run proxies from this image, which contains `/regent`.
    #[arg(long, env = "REGENT_IMAGE", default_value = "regent:dev")]
    pub(crate) image: String,
    /// Use this Lease for leader election.
    #[arg(long, env = "REGENT_LEASE", default_value = "regent-databases")]
    pub(crate) lease: String,
    /// Set the namespace of this process.
    #[arg(long, env = "POD_NAMESPACE", default_value = "regent-system")]
    pub(crate) namespace: String,
    /// Set this replica's name.
    #[arg(long, env = "POD_NAME", default_value = "regent-databases")]
    pub(crate) name: String,
    /// Set the log format.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RestArgs {
    /// Serve the API over TLS on this port.
    #[arg(long, env = "REGENT_REST_PORT", default_value_t = 8443)]
    pub(crate) port: u16,
    /// Serve /healthz and /readyz on this port.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// Read tls.crt and tls.key from this directory, and reload them when they change.
    #[arg(long, env = "REGENT_REST_CERT_DIR")]
    pub(crate) cert_dir: PathBuf,
    /// Authenticate callers with this Kubernetes API server (https://host:port) instead of the local cluster's.
    #[arg(long, env = "REGENT_API_SERVER")]
    pub(crate) api_server: Option<hyper::Uri>,
    /// Read the API server's CA certificate from this file.
    #[arg(long, env = "REGENT_API_SERVER_CA")]
    pub(crate) api_server_ca: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) console: ConsoleArgs,
    /// Set the log format.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ConsoleArgs {
    /// Also serve the web console, with live data from the gateway at this host:port.
    #[arg(long, env = "REGENT_GATEWAY", requires = "gateway_ca")]
    pub(crate) gateway: Option<String>,
    /// Read the gateway's CA certificate from this file.
    #[arg(long, env = "REGENT_GATEWAY_CA", requires = "gateway")]
    pub(crate) gateway_ca: Option<PathBuf>,
    /// Offer a login with this OpenID Connect issuer. The API server must trust it.
    #[arg(long, env = "REGENT_OIDC_ISSUER", requires_all = ["gateway", "oidc_client_id", "oidc_redirect_url"])]
    pub(crate) oidc_issuer: Option<String>,
    /// Use this client ID at the issuer.
    #[arg(long, env = "REGENT_OIDC_CLIENT_ID")]
    pub(crate) oidc_client_id: Option<String>,
    /// Set the console's URL, to which the issuer redirects browsers.
    #[arg(long, env = "REGENT_OIDC_REDIRECT_URL")]
    pub(crate) oidc_redirect_url: Option<String>,
    /// Request these space-separated scopes.
    #[arg(long, env = "REGENT_OIDC_SCOPES", default_value = "openid email profile")]
    pub(crate) oidc_scopes: String,
    /// Read the optional files client-secret and ca.crt from this directory.
    #[arg(long, env = "REGENT_OIDC_DIR")]
    pub(crate) oidc_dir: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GatewayArgs {
    /// Serve over TLS on this port.
    #[arg(long, default_value_t = 8443)]
    pub(crate) port: u16,
    /// Serve /healthz and /readyz on this port.
    #[arg(long, env = "REGENT_HTTP_PORT", default_value_t = 8080)]
    pub(crate) http_port: u16,
    /// Read tls.crt and tls.key from this directory, and reload them when they change.
    #[arg(long, env = "REGENT_GATEWAY_CERT_DIR")]
    pub(crate) cert_dir: PathBuf,
    /// Offer only these comma-separated namespaces instead of all.
    #[arg(long, env = "REGENT_WATCH_NAMESPACES", value_delimiter = ',')]
    pub(crate) watch_namespaces: Vec<String>,
    /// Set the log format.
    #[arg(long, value_enum, env = "REGENT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TokenArgs {
    /// Derive tokens from the key in this Secret.
    #[arg(long, env = "REGENT_WEBHOOK_SECRET", default_value = "regent-webhook")]
    pub(crate) webhook_secret: String,
    /// Set the controller's namespace.
    #[arg(long, env = "POD_NAMESPACE", default_value = "regent-system")]
    pub(crate) namespace: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// Probe this URL, for example http://127.0.0.1:8080/readyz
    #[arg(long)]
    pub(crate) url: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InjectArgs {
    /// Read this file, or standard input for -.
    #[arg(long, short)]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) pods: PodArgs,
}

impl PodArgs {
    /// Validates the arguments and converts them to injection options.
    pub(crate) fn options(&self) -> anyhow::Result<Options> {
        let mut options = Options::new(&self.image);
        options.pull_policy.clone_from(&self.image_pull_policy);
        options.slice_port = self.slice_port;
        options.grace_seconds = self.grace_seconds;
        options.proxies_sync_seconds = self.proxies_sync_seconds;
        options.assigns_users = self.assigned_users;
        if let Some(text) = self.agent_resources.as_deref().filter(|text| !text.trim().is_empty()) {
            options.resources =
                serde_json::from_str(text).context("the agent's resources are not valid JSON (REGENT_AGENT_RESOURCES)")?;
        }
        Ok(options)
    }
}
