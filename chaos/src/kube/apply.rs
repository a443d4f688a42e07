//! Creates a database with `kubectl apply`, and measures the time to its first write through the Service.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::time::sleep;

use super::Options;
use super::kubectl::Kubectl;
use super::testbed::Testbed;
use crate::verdict::Timeout;
use crate::workload::prepare_table;

const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Applies `file`, and waits for the first write.
pub(super) async fn create_database(kubectl: Kubectl, file: &Path, options: &Options) -> Result<Testbed> {
    let started = Instant::now();
    let path = file.to_str().context("use the name of the file")?;
    kubectl.run(&["apply", "-f", path]).await.context("create the database")?;
    let testbed = loop {
        match Testbed::find(kubectl.clone(), options).await {
            Ok(testbed) => break testbed,
            Err(error) if started.elapsed() > FIRST_WRITE_TIMEOUT => {
                bail!(Timeout(format!("wait for the controllers' objects: {error:#}")))
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    prepare_table(&testbed.service_targets(), FIRST_WRITE_TIMEOUT).await?;
    println!(
        "The first write through the Service was acknowledged {:.1} s after kubectl apply.",
        started.elapsed().as_secs_f64()
    );
    Ok(testbed)
}
