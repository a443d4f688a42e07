//! Rotates a cluster's API token. Runs with access to the controller's token key, reads the cluster's Secret from stdin and
//! prints the updated Secret. So only the invoking user needs access to that Secret.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context, bail};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use regent_controller::client::Clients;
use regent_controller::cluster::secrets::Tokens;
use regent_controller::names::{self, ClusterName};
use regent_controller::webhook::certificates::Lifetimes;
use regent_controller::webhook::store::Store;

use super::args::TokenArgs;

/// Limit on stdin. Kubernetes accepts no larger Secret.
const MAX_SECRET_BYTES: u64 = 4 << 20;
/// The token's key in the Secret.
const TOKEN: &str = "token";
/// Annotation: the time of the last rotation step.
const ROTATED_AT: &str = "regent.dev/token-changed";
/// Every kubelet delivers a changed Secret to its pods within this time.
const KUBELET_DELAY: Duration = Duration::from_secs(180);

/// Runs the next rotation step: adds a new token, or removes the old one.
pub(crate) async fn rotate(args: &TokenArgs) -> anyhow::Result<()> {
    let mut text = String::new();
    std::io::stdin().take(MAX_SECRET_BYTES).read_to_string(&mut text).context("read the Secret from stdin")?;
    let usage = "kubectl get secret NAME-regent -o json | regent-controller token | kubectl replace -f -";
    let mut secret: Secret = serde_json::from_str(&text).with_context(|| format!("stdin is not a Secret in JSON: {usage}"))?;
    let clients = Clients::from_environment().await.context("find the API server")?;
    let store = Store::new(clients.acting, &args.namespace, &args.webhook_secret, Vec::new(), Lifetimes::default());
    let tokens = Tokens::new(&store.token_key().await.context("read the API token key")?);
    let message = advance_rotation(&mut secret, &tokens, Timestamp::now())?;
    let mut stdout = std::io::stdout();
    writeln!(stdout, "{}", serde_json::to_string(&secret)?).and_then(|()| stdout.flush()).context("write the Secret")?;
    eprintln!("regent-controller: {message}");
    Ok(())
}

fn advance_rotation(secret: &mut Secret, tokens: &Tokens, now: Timestamp) -> anyhow::Result<&'static str> {
    let (name, namespace) = (secret.name_any(), secret.namespace().unwrap_or_default());
    let label = secret.labels().get(names::CLUSTER).cloned().unwrap_or_default();
    let cluster =
        ClusterName::parse(&label).with_context(|| format!("Secret {name} does not belong to a cluster: pass NAME-regent"))?;
    let data = secret.data.get_or_insert_default();
    let Some(current) = data.get(TOKEN).and_then(|token| String::from_utf8(token.0.clone()).ok()) else {
        bail!("Secret {name} has no '{TOKEN}': pass the cluster's Secret, NAME-regent");
    };
    let lines: Vec<&str> = current.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let (text, message) = match lines[..] {
        [new, _, ..] => {
            let since = secret.metadata.annotations.as_ref().and_then(|all| all.get(ROTATED_AT)?.parse::<Timestamp>().ok());
            let remaining =
                since.map(|since| KUBELET_DELAY.saturating_sub(now.duration_since(since).unsigned_abs())).unwrap_or_default();
            if !remaining.is_zero() {
                bail!("some members may not have the new token yet: repeat this command in {} s", remaining.as_secs() + 1);
            }
            (new.to_owned(), "the old token is revoked as soon as the kubelets have delivered this Secret")
        }
        _ => {
            let next = tokens.next(&namespace, &cluster, lines.first().copied().unwrap_or_default());
            let next =
                next.context("this cluster's token was rotated too often: the controller would not recognize the next one")?;
            (
                format!("{next}\n{current}"),
                "the new token and the old one are both valid; repeat this command in three minutes to revoke the old one",
            )
        }
    };
    data.insert(TOKEN.to_owned(), ByteString(text.into_bytes()));
    secret.annotations_mut().insert(ROTATED_AT.to_owned(), now.to_string());
    Ok(message)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kube::api::ObjectMeta;

    use super::*;

    #[test]
    fn rotation_takes_two_steps_and_yields_a_token_that_the_controller_can_derive() {
        let (tokens, cluster) = (Tokens::new(b"key"), ClusterName::parse("shop").unwrap());
        let old = tokens.of("prod", &cluster);
        let metadata = ObjectMeta {
            name: Some("shop-regent".to_owned()),
            namespace: Some("prod".to_owned()),
            labels: Some(BTreeMap::from([(names::CLUSTER.to_owned(), "shop".to_owned())])),
            ..ObjectMeta::default()
        };
        let data = BTreeMap::from([(TOKEN.to_owned(), ByteString(old.clone().into_bytes()))]);
        let mut secret = Secret { metadata, data: Some(data), ..Secret::default() };
        let text = |secret: &Secret| String::from_utf8(secret.data.as_ref().unwrap()[TOKEN].0.clone()).unwrap();
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        advance_rotation(&mut secret, &tokens, start).unwrap();
        let both = text(&secret);
        let new = both.lines().next().unwrap().to_owned();
        assert_eq!(both, format!("{new}\n{old}"));
        assert!(
            advance_rotation(&mut secret, &tokens, start + Duration::from_secs(60)).unwrap_err().to_string().contains("in 121 s")
        );
        advance_rotation(&mut secret, &tokens, start + Duration::from_secs(200)).unwrap();
        assert_eq!(text(&secret), new);
        assert_eq!(tokens.all("prod", &cluster).nth(1), Some(new));
    }
}
