//! A database that is made by `kubectl apply`, and when its first write through the Service was acknowledged.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::time::sleep;

use super::Options;
use super::kubectl::Kubectl;
use super::setting::Setting;
use crate::verdict::Timeout;
use crate::workload::prepare_table;

/// Longest time until somebody takes writes.
const FIRST_WRITE: Duration = Duration::from_secs(300);
/// Pause between two looks.
const POLL: Duration = Duration::from_millis(100);

/// Applies `file`, and waits for the first write.
pub(super) async fn make(kubectl: Kubectl, file: &Path, options: &Options) -> Result<Setting> {
    let began = Instant::now();
    let path = file.to_str().context("use the name of the file")?;
    kubectl.text(&["apply", "-f", path]).await.context("make the database")?;
    let setting = loop {
        match Setting::find(kubectl.clone(), options).await {
            Ok(setting) => break setting,
            Err(error) if began.elapsed() > FIRST_WRITE => {
                bail!(Timeout(format!("wait for what the controllers make: {error:#}")))
            }
            Err(_) => sleep(POLL).await,
        }
    };
    prepare_table(&setting.door(), FIRST_WRITE).await?;
    println!("The first write through the Service was acknowledged {:.1} s after kubectl apply.", began.elapsed().as_secs_f64());
    Ok(setting)
}
