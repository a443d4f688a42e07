//! Prevents accidents: faults need confirmation on any cluster that the repository's scripts did not create.

use std::io::{IsTerminal as _, Write as _, stdin, stdout};

use anyhow::{Context, Result, bail};

use super::kubectl::Kubectl;
use super::{Fault, Options};

/// Returns the faults that this cluster supports, after the user has confirmed them.
///
/// # Errors
/// If a requested fault is unsupported, or the user does not confirm.
pub(super) async fn confirmed_faults(kubectl: &Kubectl, options: &Options) -> Result<Vec<Fault>> {
    let wanted = &options.faults.0;
    if kubectl.local_cluster().is_some() {
        return Ok(wanted.clone());
    }
    let (supported, unsupported): (Vec<Fault>, Vec<Fault>) =
        wanted.iter().partition(|fault| missing_flag(**fault, options).is_none());
    if !unsupported.is_empty() {
        let reasons: Vec<String> =
            unsupported.iter().filter_map(|fault| Some(format!("{fault} needs {}", missing_flag(*fault, options)?))).collect();
        let reasons = format!("{} (see --help)", reasons.join(", "));
        if *wanted != Fault::ALL || supported.is_empty() {
            let rest = supported.iter().map(Fault::to_string).collect::<Vec<_>>().join(",");
            let rest = if rest.is_empty() { rest } else { format!("; without them: --faults {rest}") };
            bail!("on a cluster that chaos/kube/up.sh did not create, {reasons}{rest}");
        }
        println!("Left out: {reasons}.");
    }
    if !options.dry_run && !options.yes {
        confirm(kubectl, &supported, options).await?;
    }
    Ok(supported)
}

/// The missing flag, if any, that this fault needs on an external cluster.
fn missing_flag(fault: Fault, options: &Options) -> Option<&'static str> {
    match fault {
        Fault::PowerOff | Fault::PowerCut => options.node_switch.is_none().then_some("--node-switch"),
        Fault::ApiDown | Fault::ApiDownKill => options.api_switch.is_none().then_some("--api-switch"),
        Fault::UpgradeAgent => options.next_image.is_none().then_some("--next-image"),
        _ => None,
    }
}

async fn confirm(kubectl: &Kubectl, faults: &[Fault], options: &Options) -> Result<()> {
    let Options { namespace, cluster, rounds, .. } = options;
    let server = kubectl.run(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"]).await;
    let server = server.unwrap_or_else(|_| "an unknown address".into());
    if !stdin().is_terminal() {
        bail!(
            "KUBECONFIG names a cluster ({server}) that chaos/kube/up.sh did not create: use --yes if {namespace}/{cluster} may be broken"
        );
    }
    println!("KUBECONFIG names the cluster at {server}, which chaos/kube/up.sh did not create.");
    println!("The primary of {namespace}/{cluster} will be lost {rounds} times by each of");
    faults.iter().for_each(|fault| println!("{}", fault.help_line()));
    print!("Type the name of the StatefulSet to go on: ");
    stdout().flush().context("ask")?;
    let line = tokio::task::spawn_blocking(|| {
        let mut line = String::new();
        stdin().read_line(&mut line).map(|_| line)
    });
    let line = line.await.context("wait for the answer")?.context("read the answer")?;
    if !is_confirmed(&line, cluster) {
        bail!("nothing was touched: '{}' is not '{cluster}'", line.trim());
    }
    Ok(())
}

/// Whether the typed line is the StatefulSet's name.
fn is_confirmed(line: &str, cluster: &str) -> bool {
    line.trim() == cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_requires_the_exact_statefulset_name() {
        assert!(is_confirmed("shop\n", "shop"));
        for input in ["\n", "y\n", "yes\n", "shop2\n", ""] {
            assert!(!is_confirmed(input, "shop"), "{input:?}");
        }
    }
}
